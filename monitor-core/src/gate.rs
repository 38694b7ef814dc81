//! The gate: the only place that starts and stops the guest, and the holder of its lease deadline.
//!
//! The gate keeps two hosts from running one VM: it freezes the guest when this node's lease expires, before the
//! cluster may restart the VM elsewhere. A driver creates the gate, and the monitor calls it. A *run permit* proves
//! that this node owns the VM under its current fencing token. A *held* disk starts no I/O. A `session` identifies an
//! *incarnation*, which is one run of `clusterd`.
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
//! A gate that closed only because its deadline passed keeps the permit, and a *storage lease* can open it again.
//! An open gate holds its disks while they wait for a new token.
//!
//! A draining gate still writes to its disks, so the deadline applies as it does to an open gate: if only time protects
//! a disk (a `dir:` volume with a watchdog), another node may own it as soon as the lease ends. [`LeaseDeadline`]
//! defines how deadlines, extensions and permits interact.

use std::fmt;
use std::io;
use std::sync::atomic::{AtomicU8, AtomicU32, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::time::Duration;

use cluster_model::ownership::lease_deadline::LeaseDeadline;
pub use cluster_model::ownership::lease_deadline::{GateRefused, StaleIncarnation, TooLate};
use cluster_model::replicated::settings::MARGIN_MS_MIN;
use host_util::lock::MutexExt;
use nix::sys::time::TimeSpec;
use nix::sys::timerfd::{ClockId, Expiration, TimerFd, TimerFlags, TimerSetTimeFlags};

use crate::clock;
use crate::guest::{Disk, Guest, PauseTimedOut};
use crate::permit::RunPermit;

/// The timeout for stopping the vCPUs. It is hundreds of times the typical duration, but less than the smallest margin
/// between lease expiry and failover, so a monitor reports an unstoppable guest before another node may run it.
pub const PAUSE_TIMEOUT: Duration = Duration::from_millis(400);

const _: () = assert!(PAUSE_TIMEOUT.as_millis() < MARGIN_MS_MIN as u128);

/// The polling interval while a test shifts the clock, because kernel timers do not see such a step.
const CLOCK_STEP_POLL: Duration = Duration::from_millis(10);

/// The response to lease expiry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum OnLapse {
    /// The gate closes.
    #[default]
    Freeze,
    /// The guest keeps running until the storage server rejects its fencing token.
    RunUntilFenced,
}

/// A reason to keep the guest paused although its gate is open. Leases and migrations treat it as running.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PauseReason {
    /// A user has paused the guest.
    Paused = 1,
    /// The guest's memory is being saved for a snapshot.
    Saving = 2,
}

/// Allows or blocks the execution and disk I/O of one VM.
pub struct Gate {
    guest: Arc<dyn Guest>,
    /// Locked only while `lease` is locked.
    disks: Mutex<Vec<Arc<dyn Disk>>>,
    on_lapse: OnLapse,
    lease: Mutex<LeaseDeadline>,
    /// One bit per [`PauseReason`], changed only while `lease` is locked.
    pause_reasons: AtomicU8,
    timer: Arc<TimerFd>,
    /// The number of times that the deadline has closed the gate.
    expirations: AtomicU32,
}

/// Reports that the lease expired and the gate closed itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Lapsed {
    /// The time at which the last vCPU stopped (CLOCK_MONOTONIC ns).
    pub stopped: Result<u64, PauseTimedOut>,
}

impl fmt::Debug for Gate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Gate")
            .field("fuse", &self.lease)
            .finish_non_exhaustive()
    }
}

impl Gate {
    /// Creates a closed gate and starts its deadline thread, which calls `lapsed` after closing the gate on expiry.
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
            lease: Mutex::default(),
            pause_reasons: AtomicU8::new(0),
            timer: timer.clone(),
            expirations: AtomicU32::new(0),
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
        self.lease.locked()
    }

    fn disks(&self) -> MutexGuard<'_, Vec<Arc<dyn Disk>>> {
        self.disks.locked()
    }

    /// Puts one more disk under the gate's control, before the guest can reach it.
    pub(crate) fn add_disk(&self, disk: Arc<dyn Disk>) {
        let lease = self.lock();
        if !lease.is_open() || lease.awaits_token() {
            disk.hold();
        }
        self.disks().push(disk);
    }

    /// Holds a disk permanently and removes it from the gate.
    pub(crate) fn remove_disk(&self, disk: &Arc<dyn Disk>) {
        let _lease = self.lock();
        disk.hold();
        self.disks().retain(|known| !Arc::ptr_eq(known, disk));
    }

    /// Consumes the permit and opens the gate, or only updates the deadline if the gate is open. The guest runs unless
    /// a [`PauseReason`] applies. Returns the start time (CLOCK_MONOTONIC ns).
    pub fn run(&self, permit: RunPermit) -> Result<u64, GateRefused> {
        let mut lease = self.lock();
        let was_open = lease.is_open();
        lease.admit(permit, clock::boottime_ns())?;
        self.publish_deadline(&lease);
        Ok(match lease.permit().filter(|_| !was_open) {
            Some(permit) => self.open(permit),
            None => {
                self.release_disks();
                clock::monotonic_ns()
            }
        })
    }

    /// Starts the disks and the guest, and returns the start time. The caller has locked `lease`.
    fn open(&self, permit: &RunPermit) -> u64 {
        self.release_disks();
        if !self.stands_still() {
            return self.guest.let_go(permit);
        }
        if let Err(error) = self.guest.stand(permit, PAUSE_TIMEOUT) {
            tracing::warn!(%error, "cannot keep the guest paused");
        }
        clock::monotonic_ns()
    }

    /// Returns the time from which the VM needs a storage lease (CLOCK_BOOTTIME ns), if it can use one.
    pub(crate) fn probe_at_ns(&self) -> Option<u64> {
        (self.lock().probe_at_ns()).filter(|_| self.on_lapse == OnLapse::Freeze)
    }

    /// Extends the deadline, because all disks accepted probes that were sent at `sent_ns` or later. Returns whether
    /// the guest waits for [`Gate::resume`].
    pub(crate) fn probed(&self, sent_ns: u64) -> bool {
        let mut lease = self.lock();
        lease.probed(sent_ns, clock::boottime_ns());
        self.publish_deadline(&lease);
        lease.is_suspended()
    }

    /// After such probes, opens a gate that only its deadline has closed. Returns whether it did.
    pub(crate) fn resume(&self, sent_ns: u64) -> bool {
        let mut lease = self.lock();
        if !lease.resume(sent_ns, clock::boottime_ns()) {
            return false;
        }
        self.publish_deadline(&lease);
        lease.permit().map(|permit| self.open(permit)).is_some()
    }

    pub(crate) fn expirations(&self) -> u32 {
        self.expirations.load(Ordering::Relaxed)
    }

    /// Whether any [`PauseReason`] applies.
    pub fn stands_still(&self) -> bool {
        self.pause_reasons.load(Ordering::SeqCst) != 0
    }

    /// Whether a user has paused the guest.
    pub fn is_paused(&self) -> bool {
        self.pause_reasons.load(Ordering::SeqCst) & PauseReason::Paused as u8 != 0
    }

    /// Sets or clears a pause reason. Once none is left, the guest resumes under the open gate's permit, or else with
    /// the next permit.
    pub fn set_standstill(&self, why: PauseReason, holds: bool) -> Result<(), PauseTimedOut> {
        let lease = self.lock();
        let was_paused = self.stands_still();
        if holds {
            self.pause_reasons.fetch_or(why as u8, Ordering::SeqCst)
        } else {
            self.pause_reasons.fetch_and(!(why as u8), Ordering::SeqCst)
        };
        let lapsed = !self.outlasts(&lease) && lease.is_due(clock::boottime_ns());
        match (
            lease.permit().filter(|_| !lapsed),
            was_paused,
            self.stands_still(),
        ) {
            (Some(permit), false, true) => self.guest.stand(permit, PAUSE_TIMEOUT)?,
            (Some(permit), true, false) => drop(self.guest.let_go(permit)),
            _ => {}
        }
        Ok(())
    }

    /// Passes the deadline to the vCPUs and the timer.
    fn publish_deadline(&self, lease: &LeaseDeadline) {
        let deadline_ns = lease.deadline_ns();
        let outlasts = self.outlasts(lease);
        self.guest
            .set_deadline(if outlasts { u64::MAX } else { deadline_ns });
        self.arm(deadline_ns);
    }

    /// Extends the deadline. Never shortens it, and never resumes a stopped guest. Fails if an incarnation newer than
    /// `session` has called [`Gate::shorten`].
    pub fn extend(&self, deadline_ns: u64, session: u64) -> Result<(), StaleIncarnation> {
        let mut lease = self.lock();
        let outlasts = self.outlasts(&lease);
        let now_ns = clock::boottime_ns();
        lease.extend(deadline_ns, session, now_ns, outlasts)?;
        self.publish_deadline(&lease);
        Ok(())
    }

    /// Limits the deadline to `deadline_ns`, and rejects incarnations older than `session` from now on, because an
    /// extension from a dead daemon may still be in transit. Fails if `session` is itself stale.
    pub fn shorten(&self, deadline_ns: u64, session: u64) -> Result<(), StaleIncarnation> {
        let mut lease = self.lock();
        lease.shorten(deadline_ns, session, clock::boottime_ns())?;
        self.publish_deadline(&lease);
        Ok(())
    }

    /// Returns the deadline (CLOCK_BOOTTIME ns), or 0 if none was set.
    pub fn deadline_ns(&self) -> u64 {
        self.lock().deadline_ns()
    }

    /// Whether the guest is permitted to run.
    pub fn is_open(&self) -> bool {
        self.lock().is_open()
    }

    /// Stops the vCPUs but lets the disks drain. The caller follows with [`Gate::hold`].
    ///
    /// Returns the permit, or `None` if the gate was not open, and the time at which the last vCPU stopped
    /// (CLOCK_MONOTONIC ns). The caller can resume the guest with that permit as long as the lease has had no gap.
    ///
    /// # Errors
    /// If a vCPU does not stop in time. The permit is then lost.
    pub fn stop_vcpus(&self) -> Result<(Option<RunPermit>, u64), PauseTimedOut> {
        let mut lease = self.lock();
        let permit = lease.stop();
        let stopped_ns = self.guest.pause(PAUSE_TIMEOUT)?;
        // Time that the guest had already spent paused does not count as downtime.
        Ok(if self.stands_still() {
            (permit, clock::monotonic_ns())
        } else {
            (permit, stopped_ns)
        })
    }

    /// Holds the disks and returns `true`, unless the gate is open: the guest is then using them again.
    pub fn hold(&self) -> bool {
        let mut lease = self.lock();
        let closed = !lease.is_open();
        if closed {
            lease.rest();
            self.hold_disks();
        }
        closed
    }

    /// Holds the disks until the next permit, and returns whether the guest runs on. If not, call [`Gate::close`].
    pub(crate) fn await_token(&self) -> bool {
        let mut lease = self.lock();
        lease.await_token();
        self.hold_disks();
        self.publish_deadline(&lease);
        lease.is_open()
    }

    /// Whether the guest runs without its disks.
    pub(crate) fn awaits_token(&self) -> bool {
        self.lock().awaits_token()
    }

    /// Whether the guest may run past its deadline. Held disks would never show it that it has been fenced.
    fn outlasts(&self, lease: &LeaseDeadline) -> bool {
        self.on_lapse == OnLapse::RunUntilFenced && !lease.awaits_token()
    }

    fn release_disks(&self) {
        for disk in self.disks().iter() {
            disk.release();
        }
    }

    fn hold_disks(&self) {
        for disk in self.disks().iter() {
            disk.hold();
        }
    }

    /// Freezes the VM: holds the disks and stops the vCPUs.
    ///
    /// # Errors
    /// If a vCPU does not stop in time; the disks are held even so.
    pub fn close(&self) -> Result<u64, PauseTimedOut> {
        let mut lease = self.lock();
        lease.close();
        self.freeze()
    }

    /// The caller has locked `lease`.
    fn freeze(&self) -> Result<u64, PauseTimedOut> {
        // Hold the disks first, so that a vCPU that is slow to stop cannot write.
        self.hold_disks();
        self.guest.freeze(PAUSE_TIMEOUT)
    }

    fn arm(&self, deadline_ns: u64) {
        let mut at_ns = clock::kernel_boottime_ns(deadline_ns);
        if clock::may_step() {
            let poll_ns = clock::boottime_ns() + CLOCK_STEP_POLL.as_nanos() as u64;
            at_ns = at_ns.min(clock::kernel_boottime_ns(poll_ns));
        }
        let at = TimeSpec::from_duration(Duration::from_nanos(at_ns.max(1)));
        let armed = self.timer.set(
            Expiration::OneShot(at),
            TimerSetTimeFlags::TFD_TIMER_ABSTIME,
        );
        if let Err(error) = armed {
            // A valid time cannot fail. Without the timer, nothing would enforce the lease.
            tracing::error!(%error, "cannot set the lease timer; exiting");
            std::process::abort();
        }
    }

    /// Closes an open or draining gate if the deadline has passed.
    fn lapse(&self) -> Option<Lapsed> {
        let mut lease = self.lock();
        if self.outlasts(&lease) {
            return None;
        }
        if !lease.is_due(clock::boottime_ns()) {
            if lease.is_used() {
                // The timer fired early, to check for a clock step.
                self.arm(lease.deadline_ns());
            }
            return None;
        }
        lease.expire();
        self.expirations.fetch_add(1, Ordering::Relaxed);
        let stopped = self.freeze();
        if stopped.is_err() {
            // The monitor is about to fail.
            lease.close();
        }
        Some(Lapsed { stopped })
    }
}

/// Runs the deadline thread. It exits when the gate's `Drop` fires the timer.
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
