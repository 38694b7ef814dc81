//! The gate: the only place that starts and stops the guest, and the holder of its lease deadline.
//!
//! [`Gate::run`] takes a [`RunPermit`] by value, and nothing else can start vCPUs. A dedicated thread watches the deadline on
//! CLOCK_BOOTTIME and closes the gate without the async runtime: it stops the vCPUs and holds the disks. Drivers whose vCPUs can
//! check the deadline themselves also receive it.
//!
//! ```text
//!            run (permit)                   stop_vcpus
//!   closed ───────────────► open ────────────────────────► draining: vCPUs stopped, disks complete their I/O
//!     ▲                      │ deadline, close                │ deadline, hold, close
//!     └──────────────────────┴────────────────────────────────┘
//! ```
//!
//! A draining gate still writes to its disks, so the deadline applies as it does to an open gate: if only time protects a disk
//! (a `dir:` volume with a watchdog), another node may own it as soon as the lease ends. [`Fuse`] defines how deadlines, extensions
//! and permits interact.

use std::fmt;
use std::io;
use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::time::Duration;

#[doc(hidden)]
pub use cluster_model::ownership::lease_deadline::EarlierLife;
use cluster_model::ownership::lease_deadline::LeaseDeadline;
pub use cluster_model::ownership::lease_deadline::{GateRefused, StaleIncarnation, TooLate};
use cluster_model::replicated::settings::MARGIN_MS_MIN;
use nix::sys::time::TimeSpec;
use nix::sys::timerfd::{ClockId, Expiration, TimerFd, TimerFlags, TimerSetTimeFlags};

use crate::clock;
use crate::guest::{Disk, Guest, PauseTimedOut};
use crate::permit::RunPermit;

// Former name, kept for compatibility.
#[doc(hidden)]
pub use self::PauseReason as Standstill;

/// How long vCPUs may take to stop: hundreds of times what is usual, and less than the smallest margin between a freeze
/// and a loss, so that a monitor that cannot stop its guest says so before another node may run it.
pub const PAUSE_TIMEOUT: Duration = Duration::from_millis(400);

const _: () = assert!(PAUSE_TIMEOUT.as_millis() < MARGIN_MS_MIN as u128);

/// How late a step of a clock that a test shifts is seen: the kernel's timers know nothing of it.
const STEP_LOOK: Duration = Duration::from_millis(10);

/// What follows when the lease runs out.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum OnLapse {
    /// The gate closes.
    #[default]
    Freeze,
    /// The guest runs on until the storage server refuses it.
    RunUntilFenced,
}

/// Why a guest is paused although its gate is open. Leases and migrations treat it as running.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PauseReason {
    /// Somebody has paused it.
    Paused = 1,
    /// Its memory is being saved.
    Saving = 2,
}

/// The gate of one machine.
pub struct Gate {
    guest: Arc<dyn Guest>,
    /// Locked only with the fuse.
    disks: Mutex<Vec<Arc<dyn Disk>>>,
    on_lapse: OnLapse,
    fuse: Mutex<LeaseDeadline>,
    /// A bit for each [`PauseReason`]; changed with the fuse locked.
    standstills: AtomicU8,
    timer: Arc<TimerFd>,
}

/// The lease ran out and the gate closed by itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Lapsed {
    /// When the last vCPU stopped (CLOCK_MONOTONIC ns), or why not all did.
    pub stopped: Result<u64, PauseTimedOut>,
}

impl fmt::Debug for Gate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Gate")
            .field("fuse", &self.fuse)
            .finish_non_exhaustive()
    }
}

impl Gate {
    /// A closed gate; `lapsed` is called, from the deadline's thread, after the gate closed by itself.
    ///
    /// # Errors
    /// When the host has no timer or no thread left.
    pub fn new(
        guest: Arc<dyn Guest>,
        disks: Vec<Arc<dyn Disk>>,
        on_lapse: OnLapse,
        lapsed: impl Fn(Lapsed) + Send + 'static,
    ) -> io::Result<Arc<Gate>> {
        for disk in &disks {
            disk.hold();
        }
        let timer = Arc::new(TimerFd::new(
            ClockId::CLOCK_BOOTTIME,
            TimerFlags::TFD_CLOEXEC,
        )?);
        let gate = Arc::new(Gate {
            guest: guest.clone(),
            disks: Mutex::new(disks),
            on_lapse,
            fuse: Mutex::default(),
            standstills: AtomicU8::new(0),
            timer: timer.clone(),
        });
        let watched = Arc::downgrade(&gate);
        std::thread::Builder::new()
            .name("lease".into())
            .spawn(move || {
                guest.lease_thread_begins();
                drop(guest);
                watch(&watched, &timer, lapsed);
            })?;
        Ok(gate)
    }

    fn lock(&self) -> MutexGuard<'_, LeaseDeadline> {
        self.fuse
            .lock()
            .unwrap_or_else(|poisoned| poisoned.into_inner())
    }

    fn disks(&self) -> MutexGuard<'_, Vec<Arc<dyn Disk>>> {
        self.disks
            .lock()
            .unwrap_or_else(|poisoned| poisoned.into_inner())
    }

    /// Puts one more disk under the gate's control, before the guest can reach it.
    pub(crate) fn add_disk(&self, disk: Arc<dyn Disk>) {
        let fuse = self.lock();
        if !fuse.is_open() {
            disk.hold();
        }
        self.disks().push(disk);
    }

    /// Holds a disk for good, and forgets it.
    pub(crate) fn remove_disk(&self, disk: &Arc<dyn Disk>) {
        let _fuse = self.lock();
        disk.hold();
        self.disks().retain(|known| !Arc::ptr_eq(known, disk));
    }

    /// Lets the guest run, and uses the permit up; answers when (CLOCK_MONOTONIC ns). With the gate
    /// open already it moves the deadline.
    ///
    /// # Errors
    /// See [`GateRefused`].
    pub fn run(&self, permit: RunPermit) -> Result<u64, GateRefused> {
        let mut fuse = self.lock();
        let was_open = fuse.is_open();
        fuse.admit(permit, clock::boottime_ns())?;
        self.show_deadline(&fuse);
        let Some(permit) = fuse.permit().filter(|_| !was_open) else {
            return Ok(clock::monotonic_ns());
        };
        for disk in self.disks().iter() {
            disk.release();
        }
        if !self.stands_still() {
            return Ok(self.guest.let_go(permit));
        }
        if let Err(error) = self.guest.stand(permit, PAUSE_TIMEOUT) {
            tracing::warn!(%error, "cannot keep the guest paused");
        }
        Ok(clock::monotonic_ns())
    }

    /// Whether the guest is not let go when the gate is open.
    pub fn stands_still(&self) -> bool {
        self.standstills.load(Ordering::SeqCst) != 0
    }

    /// Whether a user has paused the guest.
    pub fn is_paused(&self) -> bool {
        self.standstills.load(Ordering::SeqCst) & PauseReason::Paused as u8 != 0
    }

    /// Has the guest stand still for that reason, or no longer. It goes on under the permit of an open gate, or with the next.
    ///
    /// # Errors
    /// When a vCPU does not stop in time.
    pub fn set_standstill(&self, why: PauseReason, holds: bool) -> Result<(), PauseTimedOut> {
        let fuse = self.lock();
        let stood = self.stands_still();
        match holds {
            true => self.standstills.fetch_or(why as u8, Ordering::SeqCst),
            false => self.standstills.fetch_and(!(why as u8), Ordering::SeqCst),
        };
        let lapsed = self.on_lapse == OnLapse::Freeze && fuse.is_due(clock::boottime_ns());
        match (
            fuse.permit().filter(|_| !lapsed),
            stood,
            self.stands_still(),
        ) {
            (Some(permit), false, true) => self.guest.stand(permit, PAUSE_TIMEOUT)?,
            (Some(permit), true, false) => drop(self.guest.let_go(permit)),
            _ => {}
        }
        Ok(())
    }

    /// Shows the deadline to the timer and to the vCPUs.
    fn show_deadline(&self, fuse: &LeaseDeadline) {
        let deadline_ns = fuse.deadline_ns();
        self.guest.set_deadline(match self.on_lapse {
            OnLapse::Freeze => deadline_ns,
            OnLapse::RunUntilFenced => u64::MAX,
        });
        self.arm(deadline_ns);
    }

    /// Moves the deadline; never lets a stopped guest run, and never moves it back.
    ///
    /// # Errors
    /// When a later life of `clusterd` than `session` has moved the deadline back.
    pub fn extend(&self, deadline_ns: u64, session: u64) -> Result<(), StaleIncarnation> {
        let mut fuse = self.lock();
        let outlasts = self.on_lapse == OnLapse::RunUntilFenced;
        let now_ns = clock::boottime_ns();
        fuse.extend(deadline_ns, session, now_ns, outlasts)?;
        self.show_deadline(&fuse);
        Ok(())
    }

    /// Moves the deadline back to `deadline_ns`, if it is later, and from now on obeys no earlier life of
    /// `clusterd` than `session`: one that has ended may have more time for the guest on its way.
    ///
    /// # Errors
    /// When it obeys a later one already.
    pub fn shorten(&self, deadline_ns: u64, session: u64) -> Result<(), StaleIncarnation> {
        let mut fuse = self.lock();
        fuse.shorten(deadline_ns, session, clock::boottime_ns())?;
        self.show_deadline(&fuse);
        Ok(())
    }

    /// The deadline, CLOCK_BOOTTIME nanoseconds; 0 before the first.
    pub fn deadline_ns(&self) -> u64 {
        self.lock().deadline_ns()
    }

    /// Whether the guest is let go.
    pub fn is_open(&self) -> bool {
        self.lock().is_open()
    }

    /// Stops the vCPUs and leaves the disks as they are, so that they can drain; [`Gate::hold`] follows.
    ///
    /// The permit comes back, so that who gives up what it stopped the guest for can use it again,
    /// while the gate's lease lasts without a gap; with the time when the last vCPU stopped (CLOCK_MONOTONIC ns).
    /// `None`: the gate was closed already.
    ///
    /// # Errors
    /// When a vCPU does not stop in time; the permit is gone then.
    pub fn stop_vcpus(&self) -> Result<(Option<RunPermit>, u64), PauseTimedOut> {
        let mut fuse = self.lock();
        let permit = fuse.stop();
        let stopped_ns = self.guest.pause(PAUSE_TIMEOUT)?;
        // For how long somebody had paused it is no part of a blackout.
        Ok(match self.stands_still() {
            true => (permit, clock::monotonic_ns()),
            false => (permit, stopped_ns),
        })
    }

    /// Holds the disks of a closed gate; answers whether it is. Those of an open one are the guest's.
    pub fn hold(&self) -> bool {
        let mut fuse = self.lock();
        let closed = !fuse.is_open();
        if closed {
            fuse.rest();
            self.hold_disks();
        }
        closed
    }

    fn hold_disks(&self) {
        for disk in self.disks().iter() {
            disk.hold();
        }
    }

    /// Stops vCPUs and holds disks: a freeze.
    ///
    /// # Errors
    /// When a vCPU does not stop in time; the disks are held even so.
    pub fn close(&self) -> Result<u64, PauseTimedOut> {
        self.close_locked(&mut self.lock())
    }

    fn close_locked(&self, fuse: &mut LeaseDeadline) -> Result<u64, PauseTimedOut> {
        fuse.close();
        // The disks first: a vCPU that is slow to stop writes no more.
        self.hold_disks();
        self.guest.freeze(PAUSE_TIMEOUT)
    }

    fn arm(&self, deadline_ns: u64) {
        let mut at_ns = clock::kernel_boottime_ns(deadline_ns);
        if clock::may_step() {
            let look_ns = clock::boottime_ns() + STEP_LOOK.as_nanos() as u64;
            at_ns = at_ns.min(clock::kernel_boottime_ns(look_ns));
        }
        let at = TimeSpec::from_duration(Duration::from_nanos(at_ns.max(1)));
        let armed = self.timer.set(
            Expiration::OneShot(at),
            TimerSetTimeFlags::TFD_TIMER_ABSTIME,
        );
        if let Err(error) = armed {
            // Cannot happen with a valid time; without a timer there is no lease.
            tracing::error!(%error, "cannot set the lease timer; exiting");
            std::process::abort();
        }
    }

    /// Closes the gate if the deadline has passed and it is open or drains.
    fn lapse(&self) -> Option<Lapsed> {
        let mut fuse = self.lock();
        if self.on_lapse == OnLapse::RunUntilFenced {
            return None;
        }
        if !fuse.is_due(clock::boottime_ns()) {
            if fuse.is_used() {
                // The timer came early, to look for a step of the clock.
                self.arm(fuse.deadline_ns());
            }
            return None;
        }
        Some(Lapsed {
            stopped: self.close_locked(&mut fuse),
        })
    }
}

/// The deadline's thread: ends with its gate, whose `Drop` fires the timer.
fn watch(gate: &Weak<Gate>, timer: &TimerFd, lapsed: impl Fn(Lapsed)) {
    loop {
        match timer.wait() {
            Ok(()) | Err(nix::errno::Errno::EINTR) => {}
            Err(error) => {
                tracing::error!(%error, "the lease timer failed; exiting");
                std::process::abort();
            }
        }
        let Some(gate) = gate.upgrade() else {
            return;
        };
        if let Some(event) = gate.lapse() {
            lapsed(event);
        }
    }
}

impl Drop for Gate {
    fn drop(&mut self) {
        self.arm(1);
    }
}
