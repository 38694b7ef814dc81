//! The state of one VM's monitor. The submodules implement its operations.
//!
//! `clusterd` calls the operations through the control service. The guest runs only under a *run permit* for the VM's
//! current *fencing token*, a number that grows with each change of ownership. A *re-key* switches the disks to a newer
//! token. *Quiet* is a migration source's promise not to resume the guest unless the cluster aborts the migration.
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
mod fill;
mod lease;
mod migration;
mod run;
mod shutdown;
mod snapshots;
mod status;
mod storage_lease;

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
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::time::{Duration, Instant};

use cluster_model::ids::{LogIndex, MigrationId, SnapshotId, Token};
use cluster_model::replicated::state::Quiesce;
use host_util::lock::MutexExt;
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

/// Controls one VM: tracks its phase and validates every request to run it.
#[derive(Debug)]
pub struct Monitor {
    config: MonitorConfig,
    machine: Arc<dyn Hypervisor>,
    nonce: u64,
    /// The TLS identity for migration connections. It exists only in this process.
    identity: Identity,
    state: Mutex<State>,
    operation: tokio::sync::Mutex<()>,
    /// Serializes power actions and device changes.
    actions: tokio::sync::Mutex<()>,
    events: events::EventSender,
    changed: watch::Sender<u64>,
    ended: CancellationToken,
}

#[derive(Debug)]
struct State {
    phase: Phase,
    failure: String,
    /// The highest token that any call has presented.
    highest_token: Token,
    /// The token that the disks are under.
    disk_token: Token,
    /// The token that this node has announced to replace. Its rejection is no sign of another owner.
    replaced_token: Option<Token>,
    /// Whether the VM may run on a storage lease.
    has_storage_lease: bool,
    /// Set from the *quiet* promise until the guest runs again, after a re-key and a permit.
    said_quiet: bool,
    /// The permit that the gate returned. It is kept only while the VM is stopping for a cutover.
    cutover_permit: Option<RunPermit>,
    incoming_addresses: Vec<String>,
    migration: Option<migration::Migration>,
    /// Serves post-copy memory until the migration is aborted or this process exits.
    serving: Option<Serving>,
    /// Writes the disks of an incoming storage migration.
    disk_receiver: Option<JoinHandle<()>>,
    /// The complete copies of a move in place, from *quiet* until the guest runs again.
    disk_copies: Vec<migration::DiskCopy>,
    /// The log entry of the last device that could not be added, and why.
    refused_device: Option<(LogIndex, String)>,
    /// The storage routes, once `clusterd` has sent any.
    routes: Option<StorageRoutes>,
    /// The snapshot files opened since the start. They need the routes even while no disk uses them.
    opened_files: Vec<Weak<dyn Disk>>,
    /// The log index behind the latest snapshot or device request. Older requests are rejected.
    disk_config_entry: u64,
    /// The snapshot whose memory is being saved. `saved` is the last one that succeeded.
    saving: Option<SnapshotId>,
    saved: Option<SnapshotId>,
    /// The last snapshot for which a memory save was attempted. There is only one attempt.
    save_attempted: Option<SnapshotId>,
    /// For the snapshots of the latest request, the size that each disk had at the time.
    snapshot_sizes: snapshots::SnapshotSizes,
    /// The log index of the last power actions that were applied.
    actions_applied: LogIndex,
    /// The error of the last requested action, or an empty string.
    could_not: String,
    /// The reason that the running VM lacks a part of its definition, until an attempt to apply it succeeds.
    unapplied: Option<String>,
    stop_asked: bool,
    /// The VM stopped without draining its disks.
    undrained: bool,
    shutdown: Shutdown,
    /// The time allowed for the guest to freeze its file systems. `quiesce` is the latest result.
    freeze_timeout: Duration,
    /// Whether the snapshots that are taken next need no freeze.
    skips_freeze: bool,
    quiesce: Option<Quiesce>,
    /// The number of guest reboots in this monitor.
    reboots: u32,
    /// The times of recent reboots.
    rebooted_at: VecDeque<Instant>,
    /// The VM stopped because it could not reboot in place, and must be restarted.
    to_restart: bool,
}

/// The part of the status that watchers act on. Any other change is only progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct WatchedState {
    phase: Phase,
    said_quiet: bool,
    disk_token: Token,
    has_storage_lease: bool,
    stop_asked: bool,
    reboots: u32,
    is_reachable: bool,
    migration: Option<(MigrationId, migration::Stage)>,
}

impl Monitor {
    /// Starts supervising `machine`, which reports to `events`. Fails if no TLS identity can be generated.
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
            replaced_token: None,
            has_storage_lease: false,
            said_quiet: false,
            cutover_permit: None,
            incoming_addresses: Vec::new(),
            migration: None,
            serving: None,
            disk_receiver: None,
            disk_copies: Vec::new(),
            refused_device: None,
            routes: None,
            opened_files: Vec::new(),
            disk_config_entry: 0,
            saving: None,
            saved: None,
            save_attempted: None,
            snapshot_sizes: Default::default(),
            actions_applied: config.wishes.since,
            could_not: String::new(),
            unapplied: None,
            stop_asked: false,
            undrained: false,
            shutdown: Shutdown::NotAsked,
            freeze_timeout: snapshots::FREEZE_TIMEOUT_UNSET,
            skips_freeze: false,
            quiesce: None,
            reboots: 0,
            rebooted_at: VecDeque::new(),
            to_restart: false,
        };
        // This cannot fail, because the gate is closed and no vCPU has to stop.
        let _ = machine
            .gate()
            .set_standstill(PauseReason::Paused, config.wishes.paused);
        let monitor = Arc::new(Monitor {
            nonce: random_nonce(),
            identity: Identity::draw()?,
            machine,
            config,
            state: Mutex::new(state),
            operation: tokio::sync::Mutex::default(),
            actions: tokio::sync::Mutex::default(),
            events: events.sender(),
            changed: watch::Sender::new(0),
            ended: CancellationToken::new(),
        });
        events.forward_to(&monitor);
        host_util::spawn(storage_lease::renew(Arc::downgrade(&monitor)));
        Ok(monitor)
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.locked()
    }

    /// Returns the NBD exports, if this monitor exports disks instead of running a guest.
    pub fn exports(&self) -> Option<Arc<[nbd::Export]>> {
        self.machine.exports()
    }

    /// Returns the runtime on which the exports are served.
    pub(crate) fn export_runtime(&self) -> tokio::runtime::Handle {
        self.machine.export_runtime()
    }

    pub fn console(&self) -> &Arc<Console> {
        self.machine.console()
    }

    /// Subscribes to status changes.
    pub fn watch(&self) -> watch::Receiver<u64> {
        self.changed.subscribe()
    }

    /// Returns a token that is cancelled when the process should exit.
    pub fn ended(&self) -> &CancellationToken {
        &self.ended
    }

    pub(crate) fn watched_state(&self) -> WatchedState {
        let state = self.lock();
        let migration = state.migration.as_ref();
        WatchedState {
            phase: state.phase,
            said_quiet: state.said_quiet,
            disk_token: state.disk_token,
            has_storage_lease: state.has_storage_lease,
            stop_asked: state.stop_asked,
            reboots: state.reboots,
            is_reachable: !state.incoming_addresses.is_empty(),
            migration: migration.map(|migration| (migration.id, migration.stage())),
        }
    }

    pub(crate) fn notify(&self) {
        self.changed.send_modify(|count| *count += 1);
    }

    /// Applies an event to the phase, and notifies watchers.
    pub(crate) fn step(&self, event: Event) -> Result<Phase, InvalidTransition> {
        let mut state = self.lock();
        let before = state.phase;
        state.phase = before.after(event)?;
        let after = state.phase;
        if after != Phase::Stopping {
            // The permit may only resume a guest whose cutover is abandoned while it is stopping.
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

    /// Updates the routes to the storage servers. Fails if the nonce is another monitor's.
    pub fn take_ways(&self, nonce: u64, routes: &StorageRoutes) -> Result<(), CallRejected> {
        if nonce != self.nonce {
            return Err(CallRejected::OtherMonitor);
        }
        self.lock().routes = Some(routes.clone());
        self.apply_routes();
        Ok(())
    }

    /// Gives the latest routes to all files in use. Call it after adding a file, which misses updates until then.
    fn apply_routes(&self) {
        // The lock keeps older routes from overtaking newer ones.
        let state = self.lock();
        let Some(routes) = &state.routes else { return };
        self.machine.take_ways(routes);
        for disk in self.machine.current_disks() {
            disk.take_ways(routes);
        }
        for file in state.opened_files.iter().filter_map(Weak::upgrade) {
            file.take_ways(routes);
        }
    }

    /// Closes the gate and applies `event` immediately, without taking the `operation` lock.
    fn freeze(&self, event: Event) {
        if let Err(error) = self.machine.gate().close() {
            self.fail(&error.to_string());
        }
        if let Err(error) = self.step(event) {
            tracing::error!(%error, "cannot record the freeze in this phase");
        }
    }

    /// Whether `id` is the current or latest migration.
    fn is_migration(&self, id: MigrationId) -> bool {
        self.lock()
            .migration
            .as_ref()
            .is_some_and(|migration| migration.id == id)
    }
}

impl State {
    /// Whether post-copy has yet to deliver some guest memory.
    fn misses_memory(&self) -> bool {
        let migration = self.migration.as_ref();
        migration.is_some_and(migration::Migration::misses_memory)
    }
}

fn wants_rekey(state: &DiskState) -> bool {
    matches!(state, DiskState::NeedsRekey { .. })
}

/// Runs blocking work off the async threads.
async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    match host_util::spawn_blocking(work).await {
        Ok(value) => value,
        Err(error) => std::panic::resume_unwind(error.into_panic()),
    }
}

fn random_nonce() -> u64 {
    // The standard hasher has random keys. That suffices, because a nonce distinguishes monitor processes and is not a
    // secret.
    use std::hash::{BuildHasher, RandomState};
    RandomState::new().hash_one((std::process::id(), clock::boottime_ns())) | 1
}

#[cfg(test)]
mod tests;
