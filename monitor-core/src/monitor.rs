//! The monitor: one machine, what it has been told, and what it may do next.
//!
//! ```text
//!  control socket ─► run · extend · rekey · send · cancel · stop · quit ─┐
//!  deadline thread ─► lapsed ──────────┐                                 ├─► phase, gate, status
//!  guest, devices ─► shut down, failed ┼─► one task, in order ───────────┤
//!  disks ─► needs re-key ──────────────┘                                 │
//!  migration ─► stop · quiet · gave up · arrived ────────────────────────┘
//! ```
//!
//! What changes the machine's phase holds `operation`, so that one such step ends before the next
//! begins; the state's own lock is held for moments only and never across an await. The promise of
//! *quiet* alone takes just the state's lock, because it may neither wait nor fail.

mod migration;
mod shutdown;
mod snapshots;
mod status;
mod wishes;

pub(crate) use migration::MovedSnapshotFile;
pub use snapshots::{KeepError, KeptSnapshot};
pub use status::wire_phase;
pub use wishes::WishError;

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use cluster_model::ids::{LogIndex, MigrationId, SnapshotId, Token};
use cluster_model::state::{OnEnd, Quiesce};
use futures::future::try_join_all;
use migration_core::Serving;
use migration_core::tls::{DrawError, Identity};
use proto::failpoint::{self, Tripped};
use storage_disk::disk::Ways;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use self::shutdown::Shutdown;
use crate::clock;
use crate::console::Console;
use crate::gate::{EarlierLife, GateRefused, Lapsed, Standstill};
use crate::hypervisor::{
    Disk, DiskState, DrainError, Hypervisor, MachineEvent, PauseTimedOut, RekeyError,
};
use crate::permit::{Expected, Offered, PermitRefused, RunPermit};
use crate::phase::{Event, GuestEnd, NotNow, Phase};
use crate::told::Told;

pub(crate) use migration::FINGERPRINT_BYTES;
pub use migration::{CancelError, ExpectError, IncomingError, SendRefused, SendRequest};

/// Events of the guest, the disks and the deadline not looked at yet; a sender beyond it has said enough.
const HAPPENINGS_MAX: usize = 64;

/// For how long a server may take nothing of what is sent again when the disks are re-keyed.
const REKEY_TIMEOUT: Duration = Duration::from_secs(30);

/// The pauses between announcements where a guest begins to run: a port whose link has just come up forwards nothing for a
/// moment, and a frame may be lost.
const ANNOUNCED_AFTER: [Duration; 6] = [
    Duration::ZERO,
    Duration::from_millis(2),
    Duration::from_millis(50),
    Duration::from_millis(150),
    Duration::from_millis(250),
    Duration::from_millis(350),
];

/// Reboots within [`REBOOTS_WITHIN`] that an installation may need; a guest that does more of them never comes up, and
/// counts as crashed.
const REBOOTS_MAX: usize = 10;
const REBOOTS_WITHIN: Duration = Duration::from_secs(60);

/// How long a stop waits for the disks.
const STOP_TIMEOUT: Duration = Duration::from_secs(20);

/// One machine's monitor.
#[derive(Debug)]
pub struct Monitor {
    told: Told,
    machine: Arc<dyn Hypervisor>,
    nonce: u64,
    /// Who it is on memory channels: of this process alone, and of no use to anybody once it has ended.
    identity: Identity,
    state: Mutex<State>,
    operation: tokio::sync::Mutex<()>,
    /// Held while wishes are carried out.
    wishing: tokio::sync::Mutex<()>,
    changed: watch::Sender<u64>,
    ended: CancellationToken,
}

#[derive(Debug)]
struct State {
    phase: Phase,
    failure: String,
    /// The highest token that any call has shown.
    highest_token: Token,
    /// The token that the disks are under.
    disk_token: Token,
    /// From the promise until a re-key and a permit.
    said_quiet: bool,
    /// Handed back by the gate; kept exactly while the machine stops for its cutover.
    cutover_permit: Option<RunPermit>,
    incoming_addresses: Vec<String>,
    migration: Option<migration::Migration>,
    /// Serves memory that was left here, until the machine runs here again or this process ends.
    serving: Option<Serving>,
    /// Puts disks in their place that come along.
    taking: Option<JoinHandle<()>>,
    /// How the servers of its disks are reached, if anybody has said so.
    ways: Option<Ways>,
    /// What the log had when it was decided which snapshots its disks keep up.
    snapshots_by: u64,
    /// The snapshot for which its memory is being saved, and the last for which it was.
    saving: Option<SnapshotId>,
    saved: Option<SnapshotId>,
    /// The last for which that was tried: once is all.
    tried: Option<SnapshotId>,
    /// The entry of the last wishes that it has carried out.
    wishes_heard: LogIndex,
    /// What it could not do of what people wanted last.
    could_not: String,
    /// It was told to stop.
    stop_asked: bool,
    /// It stopped without its disks drained.
    undrained: bool,
    shutdown: Shutdown,
    /// How long the guest may take to freeze its file systems, and the result of the latest attempt.
    freeze_timeout: Duration,
    quiesce: Option<Quiesce>,
    /// How often the guest has rebooted here.
    reboots: u32,
    /// When it did, of late.
    rebooted_at: VecDeque<Instant>,
    /// It stopped for a reboot that was not possible here.
    to_restart: bool,
}

/// What whoever watches a monitor acts upon; what else changes in its status is progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Turn {
    phase: Phase,
    said_quiet: bool,
    disk_token: Token,
    stop_asked: bool,
    reboots: u32,
    is_reachable: bool,
    migration: Option<(MigrationId, migration::Stage)>,
}

/// Something that happened to the machine by itself.
#[derive(Debug)]
enum Happening {
    Lapsed(Lapsed),
    Guest,
    Disk(usize),
}

/// Where what happens to a machine by itself is told; made before the machine, and then given to its monitor.
#[derive(Debug)]
pub struct Happenings {
    happened: mpsc::Sender<Happening>,
    happenings: mpsc::Receiver<Happening>,
    guest_says: mpsc::Sender<MachineEvent>,
    guest: mpsc::Receiver<MachineEvent>,
}

impl Default for Happenings {
    fn default() -> Happenings {
        let (happened, happenings) = mpsc::channel(HAPPENINGS_MAX);
        let (guest_says, guest) = mpsc::channel(HAPPENINGS_MAX);
        Happenings {
            happened,
            happenings,
            guest_says,
            guest,
        }
    }
}

impl Happenings {
    /// Where the guest and the devices say what they want of the machine.
    pub fn guest(&self) -> mpsc::Sender<MachineEvent> {
        self.guest_says.clone()
    }

    /// What the gate calls, from its own thread, when it has closed by itself.
    pub fn lapsed(&self) -> impl Fn(Lapsed) + Send + 'static {
        let happened = self.happened.clone();
        move |lapsed| {
            if happened.blocking_send(Happening::Lapsed(lapsed)).is_err() {
                tracing::debug!("the lease lapsed as the monitor ended");
            }
        }
    }
}

/// A deadline as a life of `clusterd` moves it.
#[derive(Clone, Copy, Debug)]
pub struct NewDeadline {
    /// For which monitor.
    pub nonce: u64,
    /// CLOCK_BOOTTIME nanoseconds.
    pub deadline_ns: u64,
    /// Which life, by the entry that it registered by.
    pub session: u64,
}

/// Why the guest was not let go.
#[derive(Debug, thiserror::Error)]
pub enum RunError {
    /// The permit is not for this monitor now.
    #[error(transparent)]
    Permit(#[from] PermitRefused),
    /// The phase does not allow it.
    #[error(transparent)]
    NotNow(#[from] NotNow),
    /// The permit's lease ended on its way, or its life of `clusterd` has.
    #[error(transparent)]
    Gate(#[from] GateRefused),
    /// A test asked for it.
    #[error(transparent)]
    Tripped(#[from] Tripped),
}

/// A call carries a token or nonce that is not this monitor's.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NotForUs {
    /// Another life of the monitor.
    #[error(
        "the call carries the nonce of another monitor: ask this one for its own with Describe"
    )]
    OtherMonitor,
    /// An older token.
    #[error("the call carries {offered}, and this monitor has seen {highest}")]
    OlderToken {
        /// The call's.
        offered: Token,
        /// The highest seen.
        highest: Token,
    },
    /// A newer token than the disks'.
    #[error("the call carries {offered}, and the disks are under {disks}: re-key first")]
    NotRekeyed {
        /// The call's.
        offered: Token,
        /// The disks'.
        disks: Token,
    },
    /// A life of `clusterd` that has ended.
    #[error(transparent)]
    EarlierLife(#[from] EarlierLife),
}

/// Why a re-key did not complete.
#[derive(Debug, thiserror::Error)]
pub enum MonitorRekeyError {
    /// Not this monitor's token or nonce.
    #[error(transparent)]
    NotForUs(#[from] NotForUs),
    /// The phase does not allow it.
    #[error(transparent)]
    NotNow(#[from] NotNow),
    /// The machine ran, and its vCPUs did not stop.
    #[error(transparent)]
    Pause(#[from] PauseTimedOut),
    /// A disk did not take it up.
    #[error("disk {index}: {source}")]
    Disk {
        /// Which.
        index: usize,
        /// Why.
        source: RekeyError,
    },
}

/// Why a stop did not complete.
#[derive(Debug, thiserror::Error)]
pub enum StopError {
    /// An older token.
    #[error(transparent)]
    NotForUs(#[from] NotForUs),
    /// The phase does not allow it.
    #[error(transparent)]
    NotNow(#[from] NotNow),
    /// A vCPU does not stop.
    #[error(transparent)]
    Pause(#[from] PauseTimedOut),
    /// The disks do not complete their I/O.
    #[error(
        "the vCPUs are stopped, the disks do not drain: {0}; force the stop to leave unflushed writes behind"
    )]
    Drain(#[from] DrainError),
}

impl Monitor {
    /// Starts to watch over `machine`, which tells `happenings` what happens to it.
    ///
    /// # Errors
    /// When it would have nobody to be on its memory channels.
    pub fn start(
        told: Told,
        machine: Arc<dyn Hypervisor>,
        happenings: Happenings,
    ) -> Result<Arc<Monitor>, DrawError> {
        let Happenings {
            happened,
            happenings,
            guest_says: _,
            mut guest,
        } = happenings;
        let phase = if told.incoming.is_some() {
            Phase::Incoming
        } else {
            Phase::Ready
        };
        let state = State {
            phase,
            failure: String::new(),
            highest_token: told.token,
            disk_token: told.token,
            said_quiet: false,
            cutover_permit: None,
            incoming_addresses: Vec::new(),
            migration: None,
            serving: None,
            taking: None,
            ways: None,
            snapshots_by: 0,
            saving: None,
            saved: None,
            tried: None,
            wishes_heard: told.wishes.since,
            could_not: String::new(),
            stop_asked: false,
            undrained: false,
            shutdown: Shutdown::NotAsked,
            freeze_timeout: snapshots::FREEZE_TIMEOUT_UNSET,
            quiesce: None,
            reboots: 0,
            rebooted_at: VecDeque::new(),
            to_restart: false,
        };
        // Its gate is closed: there is nothing that could fail to stop.
        let _ = machine
            .gate()
            .set_standstill(Standstill::Paused, told.wishes.paused);
        let monitor = Arc::new(Monitor {
            nonce: draw_nonce(),
            identity: Identity::draw()?,
            machine,
            told,
            state: Mutex::new(state),
            operation: tokio::sync::Mutex::default(),
            wishing: tokio::sync::Mutex::default(),
            changed: watch::Sender::new(0),
            ended: CancellationToken::new(),
        });
        for (index, disk) in monitor.machine.disks().iter().enumerate() {
            let (mut watch, happened) = (disk.watch(), happened.clone());
            tokio::spawn(async move {
                while watch.changed().await.is_ok() {
                    if happened.send(Happening::Disk(index)).await.is_err() {
                        return;
                    }
                }
            });
        }
        tokio::spawn(async move {
            while guest.recv().await.is_some() {
                if happened.send(Happening::Guest).await.is_err() {
                    return;
                }
            }
        });
        tokio::spawn(attend(Arc::downgrade(&monitor), happenings));
        Ok(monitor)
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state
            .lock()
            .unwrap_or_else(|poisoned| poisoned.into_inner())
    }

    /// Its disks, where programs have them and there is no guest.
    pub fn exports(&self) -> Option<Arc<[nbd::Export]>> {
        self.machine.exports()
    }

    /// The serial console.
    pub fn console(&self) -> &Arc<Console> {
        self.machine.console()
    }

    /// Tells of every change of the status.
    pub fn watch(&self) -> watch::Receiver<u64> {
        self.changed.subscribe()
    }

    /// Ends when the process should.
    pub fn ended(&self) -> &CancellationToken {
        &self.ended
    }

    /// What a watcher would act upon now.
    pub(crate) fn turn(&self) -> Turn {
        let state = self.lock();
        let migration = state.migration.as_ref();
        Turn {
            phase: state.phase,
            said_quiet: state.said_quiet,
            disk_token: state.disk_token,
            stop_asked: state.stop_asked,
            reboots: state.reboots,
            is_reachable: !state.incoming_addresses.is_empty(),
            migration: migration.map(|migration| (migration.id, migration.stage())),
        }
    }

    pub(crate) fn tell(&self) {
        self.changed.send_modify(|count| *count += 1);
    }

    /// Applies an event to the phase, and tells of it.
    pub(crate) fn step(&self, event: Event) -> Result<Phase, NotNow> {
        let mut state = self.lock();
        let before = state.phase;
        state.phase = before.after(event)?;
        let after = state.phase;
        if after != Phase::Stopping {
            // It was good for going on where the cutover is given up, and for nothing later.
            state.cutover_permit = None;
        }
        drop(state);
        if before != after {
            tracing::info!(%before, %after, %event, "phase");
        }
        self.tell();
        Ok(after)
    }

    fn fail(&self, reason: &str) {
        tracing::error!(reason, "the machine has failed");
        self.lock().failure = reason.to_owned();
        // A failure is possible in every phase.
        if let Err(error) = self.step(Event::Failed) {
            tracing::error!(%error, "a failure in a phase that knows none");
        }
    }

    /// Lets the guest run: start, resume, thaw, go on after a cancel. Answers since when (CLOCK_MONOTONIC ns).
    ///
    /// # Errors
    /// See [`RunError`].
    pub async fn run(&self, offered: &Offered) -> Result<u64, RunError> {
        let _operation = self.operation.lock().await;
        failpoint::reach("run.before").await?;
        // Its disks rest then. A frozen one's are held until it is let go, and its hypervisor may wait for them.
        if matches!(self.lock().phase, Phase::Quiet { .. }) {
            self.machine.settled().await;
        }
        let permit_ns = clock::monotonic_ns();
        let (permit, was) = {
            let mut state = self.lock();
            let expected = Expected {
                vm: self.told.vm,
                nonce: self.nonce,
                highest_token: state.highest_token,
                disk_token: state.disk_token,
            };
            let made = RunPermit::new(offered, &expected, clock::boottime_ns());
            if offered.vm == expected.vm && offered.nonce == expected.nonce {
                state.highest_token = state.highest_token.max(offered.token);
            }
            let made = made?;
            state.phase.after(Event::Permitted)?;
            (made, state.phase)
        };
        let log_index = permit.log_index();
        let running_ns = self.machine.gate().run(permit)?;
        {
            let mut state = self.lock();
            state.said_quiet = false;
            state.serving = None;
            if let Some(migration) = &mut state.migration {
                migration.ran(was, permit_ns, running_ns);
            }
        }
        self.step(Event::Permitted)?;
        tracing::info!(%log_index, from = %was, "the guest runs");
        self.announce();
        self.check_disks();
        failpoint::reach("run.after").await?;
        Ok(running_ns)
    }

    /// Tells the networks where the machine is now, as long as it is here: it came, or its links were down while it stood still, and
    /// bridges have forgotten it.
    fn announce(&self) {
        let machine = self.machine.clone();
        tokio::spawn(async move {
            for pause in ANNOUNCED_AFTER {
                tokio::time::sleep(pause).await;
                if !machine.gate().is_open() || machine.gate().stands_still() {
                    return;
                }
                machine.announce().await;
            }
        });
    }

    /// A disk may have wanted a re-key before the machine ran, when that did not count yet.
    fn check_disks(&self) {
        let refused = self
            .machine
            .disks()
            .iter()
            .any(|disk| wants_rekey(&disk.watch().borrow().state));
        if refused {
            tracing::warn!("a disk wants a re-key");
            self.freeze(Event::DiskRefused);
        }
    }

    /// Moves the lease's deadline; answers the phase.
    ///
    /// # Errors
    /// When the call is not for this monitor or its token.
    pub fn extend(&self, token: Token, moved: NewDeadline) -> Result<Phase, NotForUs> {
        self.check_call(token, Some(moved.nonce), true)?;
        let gate = self.machine.gate();
        gate.extend(moved.deadline_ns, moved.session)?;
        Ok(self.lock().phase)
    }

    /// Moves the lease's deadline back, and obeys no earlier life of `clusterd` from now on.
    ///
    /// # Errors
    /// When the call is not for this monitor, or of an earlier life itself.
    pub fn shorten(&self, moved: NewDeadline) -> Result<(), NotForUs> {
        if moved.nonce != self.nonce {
            return Err(NotForUs::OtherMonitor);
        }
        let gate = self.machine.gate();
        gate.shorten(moved.deadline_ns, moved.session)?;
        Ok(())
    }

    /// Compares a call's token and nonce with this monitor's, and notes a higher token.
    fn check_call(
        &self,
        token: Token,
        nonce: Option<u64>,
        under_disks: bool,
    ) -> Result<(), NotForUs> {
        if nonce.is_some_and(|nonce| nonce != self.nonce) {
            return Err(NotForUs::OtherMonitor);
        }
        let mut state = self.lock();
        if token < state.highest_token {
            return Err(NotForUs::OlderToken {
                offered: token,
                highest: state.highest_token,
            });
        }
        state.highest_token = token;
        if under_disks && token != state.disk_token {
            return Err(NotForUs::NotRekeyed {
                offered: token,
                disks: state.disk_token,
            });
        }
        Ok(())
    }

    /// From now on the servers of its disks are reached so.
    ///
    /// # Errors
    /// When the call is not for this monitor.
    pub fn take_ways(&self, nonce: u64, ways: &Ways) -> Result<(), NotForUs> {
        if nonce != self.nonce {
            return Err(NotForUs::OtherMonitor);
        }
        self.lock().ways = Some(ways.clone());
        self.machine.take_ways(ways);
        for disk in self.machine.disks() {
            disk.take_ways(ways);
        }
        Ok(())
    }

    /// Puts the disks under a newer token, already claimed and confirmed. A permit for it may follow. A machine
    /// that runs under the older one is frozen first.
    ///
    /// # Errors
    /// See [`MonitorRekeyError`].
    pub async fn rekey(&self, token: Token, nonce: u64) -> Result<(), MonitorRekeyError> {
        let _operation = self.operation.lock().await;
        self.check_call(token, Some(nonce), false)?;
        let (present, running) = {
            let state = self.lock();
            (state.disk_token, state.phase == Phase::Running)
        };
        if running && present < token {
            let gate = self.machine.gate().clone();
            blocking(move || gate.close()).await?;
            self.step(Event::LeaseLapsed)?;
        }
        self.lock().phase.after(Event::Rekeyed)?;
        let disks = self.machine.disks().iter().enumerate();
        try_join_all(disks.map(|(index, disk)| async move {
            let under = disk.watch().borrow().token;
            let settled = under == token && !wants_rekey(&disk.watch().borrow().state);
            if settled {
                // A repeated call, or one that another disk's failure cut short.
                return Ok(());
            }
            disk.rekey(token, REKEY_TIMEOUT)
                .await
                .map_err(|source| MonitorRekeyError::Disk { index, source })
        }))
        .await?;
        self.lock().disk_token = token;
        tracing::info!(%present, %token, "re-keyed");
        self.step(Event::Rekeyed)?;
        Ok(())
    }

    /// Stops vCPUs; drains where the lease still lets the machine write.
    async fn shut_down(&self, phase: Phase, force: bool) -> Result<(), StopError> {
        let gate = self.machine.gate().clone();
        let drains = phase.is_running() && !force;
        if !drains {
            self.lock().undrained = true;
            blocking(move || gate.close()).await?;
            return Ok(());
        }
        blocking(move || gate.stop_vcpus()).await?;
        let drained = self.machine.drain(STOP_TIMEOUT).await;
        self.machine.gate().hold();
        Ok(drained?)
    }

    /// Ends the process, unless the caller's token is older than any seen.
    ///
    /// # Errors
    /// When it is.
    pub fn quit(&self, token: Token, reason: &str) -> Result<(), NotForUs> {
        self.check_call(token, None, false)?;
        tracing::info!(%token, reason, "told to quit");
        self.ended.cancel();
        Ok(())
    }

    /// Closes the gate for good, at the end of the process.
    pub async fn end(&self) {
        let gate = self.machine.gate().clone();
        if let Err(error) = blocking(move || gate.close()).await {
            tracing::error!(%error, "the machine ends with its process");
        }
    }

    /// Closes the gate and steps; for what cannot wait for anything.
    fn freeze(&self, event: Event) {
        if let Err(error) = self.machine.gate().close() {
            self.fail(&error.to_string());
        }
        if let Err(error) = self.step(event) {
            tracing::error!(%error, "a freeze in a phase that knows none");
        }
    }

    /// Takes up what happened by itself.
    async fn happened(&self, happening: Happening) {
        let _operation = self.operation.lock().await;
        match happening {
            Happening::Lapsed(lapsed) => {
                // A permit may have opened the gate again since.
                if self.machine.gate().is_open() {
                    return;
                }
                if let Err(error) = lapsed.stopped {
                    if !self.lock().misses_memory() {
                        self.fail(&format!("the lease ran out and {error}"));
                        return;
                    }
                    // It waits for a page, in the kernel or in a device, and finds the deadline when that has come.
                    tracing::warn!(%error, "a vCPU waits for memory");
                }
                tracing::warn!("the lease ran out: frozen");
                if let Err(error) = self.step(Event::LeaseLapsed) {
                    tracing::error!(%error, "a lapse in a phase that knows none");
                }
            }
            // What was said may be of a life that is over by now: only what the guest still asks for is acted on.
            Happening::Guest => {
                if let Some(event) = self.machine.asked() {
                    self.guest_ended(event).await;
                }
            }
            Happening::Disk(index) => self.disk_changed(index),
        }
    }

    async fn guest_ended(&self, event: MachineEvent) {
        let phase = self.lock().phase;
        match (phase.guest_end(), event) {
            (GuestEnd::Over, _) => {}
            // The machine remembers it, saves it, and says it again when the guest is let go.
            (GuestEnd::WhereItRunsNext, event) => {
                tracing::info!(?event, %phase, "what the guest asked for waits for the cutover's end");
            }
            (GuestEnd::Now, MachineEvent::Failed(reason)) => {
                self.freeze(Event::Failed);
                self.fail(&reason);
            }
            (GuestEnd::Now, MachineEvent::Reset) if self.told.on_reboot == OnEnd::Restart => {
                self.guest_reset(phase).await;
            }
            (GuestEnd::Now, MachineEvent::ShutDown | MachineEvent::Reset) => {
                self.guest_shut_down(phase).await;
            }
        }
    }

    /// The guest begins anew where it is, under the permit that it has; one that is frozen begins when it thaws.
    async fn guest_reset(&self, phase: Phase) {
        if self.lock().reboots_too_often() {
            self.freeze(Event::Failed);
            self.fail(&format!(
                "the guest reboots again and again: {REBOOTS_MAX} times within {} s",
                REBOOTS_WITHIN.as_secs()
            ));
            return;
        }
        let gate = self.machine.gate().clone();
        let misses_memory = self.lock().misses_memory();
        let permit = match blocking(move || gate.stop_vcpus()).await {
            Ok((permit, _)) => permit,
            Err(error) => return self.fail(&format!("the guest asked for a reset, and {error}")),
        };
        let machine = self.machine.clone();
        // What is still on its way belongs to the guest as it was.
        let reset = match misses_memory {
            true => Err("not all of its memory is here".into()),
            false => blocking(move || machine.reset()).await,
        };
        if let Err(error) = reset {
            tracing::warn!(
                error = &*error,
                "the guest cannot reboot here; it is to be started anew"
            );
            self.lock().to_restart = true;
            return self.guest_shut_down(phase).await;
        }
        self.lock().reboots += 1;
        tracing::info!("the guest reboots");
        if let Some(permit) = permit
            && let Err(error) = self.machine.gate().run(permit)
        {
            tracing::warn!(%error, "frozen as its guest was to reboot");
            self.machine.gate().hold();
            if let Err(error) = self.step(Event::LeaseLapsed) {
                tracing::error!(%error, "a lapse in a phase that knows none");
            }
        }
        self.tell();
    }

    async fn guest_shut_down(&self, phase: Phase) {
        if phase.after(Event::ShutDown).is_err() {
            return;
        }
        tracing::info!("the guest has shut down");
        if let Err(error) = self.shut_down(phase, false).await {
            self.fail(&format!("the guest has shut down, and {error}"));
        } else if let Err(error) = self.step(Event::ShutDown) {
            tracing::error!(%error, "a shutdown in a phase that knows none");
        }
    }

    fn disk_changed(&self, index: usize) {
        let Some(disk) = self.machine.disks().get(index) else {
            return;
        };
        let state = disk.watch().borrow().state.clone();
        match state {
            DiskState::Ready => self.tell(),
            DiskState::Reconnecting { error } => {
                tracing::warn!(
                    index,
                    error,
                    "a disk's server cannot be reached; its requests wait"
                );
            }
            DiskState::Stalled { reason, .. } => {
                tracing::warn!(
                    index,
                    reason,
                    "a disk's server cannot do what is asked; its requests wait"
                );
            }
            DiskState::NeedsRekey {
                reason,
                writes_unanswered,
            } => {
                tracing::warn!(index, %reason, writes_unanswered, "a disk wants a re-key");
                let counts = !matches!(self.lock().phase, Phase::Incoming | Phase::Complete);
                if counts {
                    self.freeze(Event::DiskRefused);
                }
            }
            DiskState::Failed { reason } => {
                self.freeze(Event::Failed);
                self.fail(&format!("disk {index} has failed: {reason}"));
            }
        }
    }

    /// The migration under way or last, if it is `id`.
    fn is_migration(&self, id: MigrationId) -> bool {
        self.lock()
            .migration
            .as_ref()
            .is_some_and(|migration| migration.id == id)
    }
}

impl State {
    /// Whether a part of the guest's memory has not come yet.
    fn misses_memory(&self) -> bool {
        let migration = self.migration.as_ref();
        migration.is_some_and(migration::Migration::misses_memory)
    }

    /// Counts a reboot, and answers whether it is one too many for a guest that works.
    fn reboots_too_often(&mut self) -> bool {
        let now = Instant::now();
        self.rebooted_at
            .retain(|at| now.duration_since(*at) < REBOOTS_WITHIN);
        self.rebooted_at.push_back(now);
        self.rebooted_at.len() > REBOOTS_MAX
    }
}

fn wants_rekey(state: &DiskState) -> bool {
    matches!(state, DiskState::NeedsRekey { .. })
}

/// Takes up what happens, in order, until the monitor is gone.
async fn attend(monitor: std::sync::Weak<Monitor>, mut happenings: mpsc::Receiver<Happening>) {
    while let Some(happening) = happenings.recv().await {
        let Some(monitor) = monitor.upgrade() else {
            return;
        };
        monitor.happened(happening).await;
    }
}

/// Runs what waits for threads where it holds up no task.
async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    match tokio::task::spawn_blocking(work).await {
        Ok(value) => value,
        Err(error) => std::panic::resume_unwind(error.into_panic()),
    }
}

fn draw_nonce() -> u64 {
    // The standard hasher's keys are the system's random numbers. A nonce tells lives of a monitor apart, it is no secret.
    use std::hash::{BuildHasher, RandomState};
    RandomState::new().hash_one((std::process::id(), clock::boottime_ns())) | 1
}

#[cfg(test)]
mod tests;
