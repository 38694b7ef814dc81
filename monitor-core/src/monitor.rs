//! The state of one VM's monitor. The submodules implement its operations.
//!
//! ```text
//!  control socket ─► run · extend · rekey · send · cancel · stop · quit ─┐
//!  deadline thread ─► lease expired ───┐                                 ├─► phase, gate, status
//!  guest, devices ─► shut down, failed ┼─► one task, in order ───────────┤
//!  disks ─► needs re-key ──────────────┘                                 │
//!  migration ─► stop · quiet · aborted · arrived ────────────────────────┘
//! ```
//!
//! Each operation that changes the phase holds the `operation` lock, so they run one at a time. The state lock is held only briefly
//! and never across an await. The *quiet* promise takes only the state lock, because it must neither wait nor fail.

mod actions;
mod devices;
mod events;
mod lease;
mod migration;
mod run;
mod shutdown;
mod snapshots;
mod status;

pub use actions::ActionError;
pub(crate) use devices::DeviceError;
pub use events::EventChannels;
pub use lease::{CallRejected, MonitorRekeyError, NewDeadline};
pub use migration::{CancelError, ExpectError, IncomingError, SendRefused, SendRequest};
pub(crate) use migration::{CopyRequest, FINGERPRINT_BYTES, MovedSnapshotFile};
pub use run::RunError;
pub use shutdown::StopError;
pub use snapshots::{ActiveSnapshot, SnapshotError};
pub use status::wire_phase;

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use cluster_model::ids::{LogIndex, MigrationId, SnapshotId, Token};
use cluster_model::replicated::state::Quiesce;
use migration_core::Serving;
use migration_core::tls::{Identity, IdentityError};
use storage_disk::disk::StorageRoutes;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use self::shutdown::Shutdown;
use crate::clock;
use crate::config::MonitorConfig;
use crate::console::Console;
use crate::gate::PauseReason;
use crate::hypervisor::{Disk, DiskState, Hypervisor};
use crate::permit::RunPermit;
use crate::phase::{Event, InvalidTransition, Phase};

// Former names, kept for compatibility.
#[doc(hidden)]
pub use self::{
    actions::ActionError as WishError, events::EventChannels as Happenings,
    lease::CallRejected as NotForUs, snapshots::ActiveSnapshot as KeptSnapshot,
    snapshots::SnapshotError as KeepError,
};

/// One machine's monitor.
#[derive(Debug)]
pub struct Monitor {
    config: MonitorConfig,
    machine: Arc<dyn Hypervisor>,
    nonce: u64,
    /// Who it is on memory channels: of this process alone, and of no use to anybody once it has ended.
    identity: Identity,
    state: Mutex<State>,
    operation: tokio::sync::Mutex<()>,
    /// Held while wishes are carried out.
    wishing: tokio::sync::Mutex<()>,
    events: events::EventSender,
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
    /// The complete copies of a move in place, from *quiet* until the guest runs again.
    disk_copies: Vec<migration::DiskCopy>,
    /// The log entry of the last device that could not be added, and why.
    refused_device: Option<(LogIndex, String)>,
    /// How the servers of its disks are reached, if anybody has said so.
    ways: Option<StorageRoutes>,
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

/// The part of the status that watchers act on. Any other change is only progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct WatchedState {
    phase: Phase,
    said_quiet: bool,
    disk_token: Token,
    stop_asked: bool,
    reboots: u32,
    is_reachable: bool,
    migration: Option<(MigrationId, migration::Stage)>,
}

impl Monitor {
    /// Starts to watch over `machine`, which tells `events` what happens to it.
    ///
    /// # Errors
    /// When it would have nobody to be on its memory channels.
    pub fn start(
        config: MonitorConfig,
        machine: Arc<dyn Hypervisor>,
        events: EventChannels,
    ) -> Result<Arc<Monitor>, IdentityError> {
        let phase = if config.incoming.is_some() {
            Phase::Incoming
        } else {
            Phase::Ready
        };
        let state = State {
            phase,
            failure: String::new(),
            highest_token: config.token,
            disk_token: config.token,
            said_quiet: false,
            cutover_permit: None,
            incoming_addresses: Vec::new(),
            migration: None,
            serving: None,
            taking: None,
            disk_copies: Vec::new(),
            refused_device: None,
            ways: None,
            snapshots_by: 0,
            saving: None,
            saved: None,
            tried: None,
            wishes_heard: config.wishes.since,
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
            .set_standstill(PauseReason::Paused, config.wishes.paused);
        let monitor = Arc::new(Monitor {
            nonce: draw_nonce(),
            identity: Identity::draw()?,
            machine,
            config,
            state: Mutex::new(state),
            operation: tokio::sync::Mutex::default(),
            wishing: tokio::sync::Mutex::default(),
            events: events.sender(),
            changed: watch::Sender::new(0),
            ended: CancellationToken::new(),
        });
        events.forward_to(&monitor);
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

    /// Returns the current [`WatchedState`].
    pub(crate) fn watched_state(&self) -> WatchedState {
        let state = self.lock();
        let migration = state.migration.as_ref();
        WatchedState {
            phase: state.phase,
            said_quiet: state.said_quiet,
            disk_token: state.disk_token,
            stop_asked: state.stop_asked,
            reboots: state.reboots,
            is_reachable: !state.incoming_addresses.is_empty(),
            migration: migration.map(|migration| (migration.id, migration.stage())),
        }
    }

    pub(crate) fn notify(&self) {
        self.changed.send_modify(|count| *count += 1);
    }

    /// Applies an event to the phase, and tells of it.
    pub(crate) fn step(&self, event: Event) -> Result<Phase, InvalidTransition> {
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
        self.notify();
        Ok(after)
    }

    fn fail(&self, reason: &str) {
        tracing::error!(reason, "the VM has failed");
        self.lock().failure = reason.to_owned();
        // A failure is possible in every phase.
        if let Err(error) = self.step(Event::Failed) {
            tracing::error!(%error, "cannot record the failure in this phase");
        }
    }

    /// From now on the servers of its disks are reached so.
    ///
    /// # Errors
    /// When the call is not for this monitor.
    pub fn take_ways(&self, nonce: u64, ways: &StorageRoutes) -> Result<(), CallRejected> {
        if nonce != self.nonce {
            return Err(CallRejected::OtherMonitor);
        }
        self.lock().ways = Some(ways.clone());
        self.machine.take_ways(ways);
        for disk in self.machine.current_disks() {
            disk.take_ways(ways);
        }
        Ok(())
    }

    /// Closes the gate and steps; for what cannot wait for anything.
    fn freeze(&self, event: Event) {
        if let Err(error) = self.machine.gate().close() {
            self.fail(&error.to_string());
        }
        if let Err(error) = self.step(event) {
            tracing::error!(%error, "cannot record the freeze in this phase");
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
}

fn wants_rekey(state: &DiskState) -> bool {
    matches!(state, DiskState::NeedsRekey { .. })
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
