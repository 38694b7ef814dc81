//! The host's hardware watchdog, which fences VMs with disks in shared directories.
//!
//! A shared directory cannot reject a former owner's writes. Other nodes rely instead on this host being reset if a
//! monitor, the storage broker or the page cache could still write there after the node's lease has expired. Every
//! member runs [`keep`], and the agent waits for [`Watchdog::armed`] before it lets such a VM run.
//!
//! Every second the daemon checks that no VM can write without a lease, and reports a successful check to the [`holder`]
//! process, which feeds the device. `cluster_model::ownership::watchdog` has the rules and the timing.

mod broker_writes;
pub mod holder;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use cluster_model::ownership::watchdog::{WatchdogState, dog};
use cluster_model::{ClusterState, NodeId};
use tokio::sync::watch;
use tokio::task::JoinHandle;

use self::broker_writes::BrokerWrites;
use self::holder::Request;
use super::Host;
use super::broker::Broker;
use super::monitors::Monitor;
use crate::base::log::Log;
use crate::base::shortage::{boot_id, outlast};
use crate::base::watchdog_device::Device;
use crate::resources::node_lease::Lease;

pub use self::broker_writes::WatchedCall;

/// A fraction of the shortest device timeout.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Short, because a starting VM waits for the next check.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// If flushing a file system takes longer, the safety check fails.
const SYNC_TIMEOUT: Duration = Duration::from_secs(5);
/// The time that a writer waits for the watchdog to be armed.
const ARM_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Clone, Debug, thiserror::Error)]
#[error(
    "{} is not armed, and nothing else prevents this host from writing to a shared directory without a lease: {why}", path.display()
)]
pub struct NotArmed {
    path: PathBuf,
    why: String,
}

/// The host's watchdog, if it has one. Clones share the state.
#[derive(Clone, Debug, Default)]
pub struct Watchdog {
    path: Option<Arc<Path>>,
    /// A file that names the device while it is armed, so that a restarted daemon can take it over.
    marker: PathBuf,
    /// The holder's socket.
    socket: PathBuf,
    /// The reason that the watchdog is not armed; `None` while it is.
    idle: Arc<watch::Sender<Option<String>>>,
    broker_writes: BrokerWrites,
    /// This node and its broker, once [`keep`] runs.
    node: Arc<OnceLock<(NodeId, Broker)>>,
}

#[derive(Debug, thiserror::Error)]
#[error("cannot use the watchdog {}: {source}", path.display())]
pub struct Unusable {
    path: PathBuf,
    source: io::Error,
}

impl Watchdog {
    /// Adopts the device that an earlier daemon left armed, or else probes the one at `path`, if any.
    ///
    /// An unusable device is an error, because other nodes would rely on a reset that never comes.
    pub fn new(path: Option<&Path>, data_dir: &Path) -> Result<Watchdog, Unusable> {
        let marker = data_dir.join("watchdog");
        let armed = outlast(|| std::fs::read_to_string(&marker)).ok();
        // A reboot disarms the device.
        let armed = armed.and_then(|text| Some(text.strip_prefix(boot_id())?.into()));
        let armed: Option<PathBuf> = armed;
        let watchdog = Watchdog {
            path: armed.as_deref().or(path).map(Arc::from),
            marker,
            idle: Arc::new(watch::Sender::new(Some("no VM has needed it yet".into()))),
            socket: data_dir.join("watchdog.sock"),
            broker_writes: BrokerWrites::default(),
            node: Arc::default(),
        };
        let Some(path) = &watchdog.path else {
            return Ok(watchdog);
        };
        let unusable = |source| Unusable {
            path: path.to_path_buf(),
            source,
        };
        // A running timer is left alone until a safety check succeeds, so that a crash loop cannot postpone the reset.
        if armed.is_none() {
            watchdog.probe(path).map_err(unusable)?;
        }
        Ok(watchdog)
    }

    /// Arms, checks and disarms the device.
    fn probe(&self, path: &Path) -> io::Result<()> {
        self.mark_armed(path)?;
        let result = Device::open(path).and_then(|mut device| {
            let usable = device
                .check_driver(path)
                .and_then(|()| device.configure())
                .and_then(|_| device.feed());
            usable.and(device.disarm())
        });
        result.and(std::fs::remove_file(&self.marker))
    }

    /// Waits until the watchdog is armed. Returns at once on a host without one.
    pub async fn armed(&self) -> Result<(), NotArmed> {
        let Some(path) = &self.path else {
            return Ok(());
        };
        let mut idle = self.idle.subscribe();
        let armed = idle.wait_for(Option::is_none);
        if tokio::time::timeout(ARM_TIMEOUT, armed).await.is_ok() {
            return Ok(());
        }
        Err(NotArmed {
            path: path.to_path_buf(),
            why: self.idle.borrow().clone().unwrap_or_default(),
        })
    }

    /// Arms the watchdog for a broker call that writes to these shared directories. `None`: no watchdog is involved.
    pub async fn watch_broker(
        &self,
        directories: impl Iterator<Item = &str>,
    ) -> Result<Option<WatchedCall>, NotArmed> {
        let directories: BTreeSet<PathBuf> = directories.map(PathBuf::from).collect();
        let Some(path) = self.path.as_ref().filter(|_| !directories.is_empty()) else {
            return Ok(None);
        };
        let call = self.broker_writes.begin(directories);
        match tokio::time::timeout(ARM_TIMEOUT, self.broker_writes.guarded()).await {
            Ok(()) => Ok(Some(call)),
            Err(_) => Err(NotArmed {
                path: path.to_path_buf(),
                why: self.idle.borrow().clone().unwrap_or_default(),
            }),
        }
    }

    fn is_armed(&self) -> bool {
        self.path.is_some() && self.marker.exists()
    }

    /// Called before the device is opened, so that a daemon that restarts in between takes care of it.
    fn mark_armed(&self, path: &Path) -> io::Result<()> {
        let partial = self.marker.with_extension("new");
        std::fs::write(&partial, format!("{}{}", boot_id(), path.display()))?;
        std::fs::rename(partial, &self.marker)
    }

    async fn feed(&self, path: &Path, safe_at_ns: u64) -> io::Result<()> {
        if !self.is_armed() {
            self.mark_armed(path)?;
        }
        let request = Request::Feed { safe_at_ns };
        if holder::call(&self.socket, request).await? {
            return Ok(());
        }
        holder::start(&self.socket, path)?;
        if holder::call(&self.socket, request).await? {
            Ok(())
        } else {
            Err(io::Error::other("the watchdog holder exited"))
        }
    }

    async fn disarm(&self, path: &Path) -> io::Result<()> {
        if !holder::call(&self.socket, Request::Disarm).await? {
            Device::open(path)?.disarm()?;
        }
        std::fs::remove_file(&self.marker)
    }

    /// Applies the result of the safety check that began at `checked_at_ns`.
    async fn set(&self, wanted: WatchdogState, checked_at_ns: u64) {
        let Some(path) = &self.path else { return };
        let was_armed = self.is_armed();
        let done = match wanted {
            WatchdogState::Left => return,
            WatchdogState::Disarmed if !was_armed => return,
            WatchdogState::Disarmed => self
                .disarm(path)
                .await
                .map(|()| Some("no VM needs it".into())),
            WatchdogState::Fed => self.feed(path, checked_at_ns).await.map(|()| None),
        };
        if matches!(done, Ok(None)) {
            self.broker_writes.mark_guarded();
        }
        let idle = done.unwrap_or_else(|error| Some(error.to_string()));
        if was_armed != self.is_armed() {
            tracing::info!(path = %path.display(), armed = !was_armed, "the watchdog state changed");
        }
        self.idle.send_if_modified(|known| {
            let differs = *known != idle;
            if let (true, Some(why)) = (differs && wanted == WatchdogState::Fed, &idle) {
                tracing::error!(why, "cannot use the watchdog");
            }
            *known = idle;
            differs
        });
    }

    /// Waits briefly for the broker to end the calls that this daemon has abandoned.
    async fn broker_has_finished(&self) -> bool {
        let has_written = !self.broker_writes.current().directories.is_empty();
        let Some((_, broker)) = self.node.get().filter(|_| has_written) else {
            return true;
        };
        let finished = async {
            while !broker.is_idle().await {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        tokio::time::timeout(SYNC_TIMEOUT, finished).await.is_ok()
    }

    /// Disarms the watchdog if the stopping daemon leaves no writer behind. Otherwise the timer keeps running.
    pub async fn end(&self, monitors: usize, state: &ClusterState) {
        let node = self.node.get();
        if monitors == 0 && self.is_armed() && self.broker_has_finished().await {
            let mut syncs = PendingSyncs {
                dirty: all_shared(state, node.map(|(me, _)| *me)),
                ..PendingSyncs::default()
            };
            if syncs.flush_all().await {
                self.set(WatchdogState::Disarmed, host_util::clock::boottime_ns())
                    .await;
            }
        }
        if self.is_armed()
            && let Err(error) = holder::call(&self.socket, Request::Release).await
        {
            tracing::warn!(%error, "the watchdog holder did not release the device");
        }
    }
}

/// Directories whose writes may still be in this host's cache.
#[derive(Debug, Default)]
struct PendingSyncs {
    dirty: BTreeSet<PathBuf>,
    /// Only one sync runs at a time, because a hung file system blocks its thread.
    in_progress: Option<(BTreeSet<PathBuf>, JoinHandle<io::Result<()>>)>,
}

impl PendingSyncs {
    /// Flushes the dirty directories, and returns whether all are clean.
    async fn flush_all(&mut self) -> bool {
        if self.in_progress.is_none() && !self.dirty.is_empty() {
            let directories = std::mem::take(&mut self.dirty);
            let all = directories.clone();
            let syncing = tokio::task::spawn_blocking(move || {
                all.iter()
                    .try_for_each(|directory| Ok(nix::unistd::syncfs(File::open(directory)?)?))
            });
            self.in_progress = Some((directories, syncing));
        }
        let Some((directories, syncing)) = &mut self.in_progress else {
            return true;
        };
        let Ok(syncs) = tokio::time::timeout(SYNC_TIMEOUT, syncing).await else {
            tracing::error!("VM writes to a shared directory have not been flushed yet");
            return false;
        };
        let failed = match syncs {
            Ok(Ok(())) => None,
            Ok(Err(error)) => Some(error.to_string()),
            Err(error) => Some(error.to_string()),
        };
        let directories = std::mem::take(directories);
        self.in_progress = None;
        if let Some(error) = failed {
            tracing::error!(error, "cannot flush VM writes to a shared directory");
            self.dirty.extend(directories);
            return false;
        }
        self.dirty.is_empty()
    }
}

/// The shared directories that this node reaches. The others need not exist on this host.
fn all_shared(state: &ClusterState, me: Option<NodeId>) -> BTreeSet<PathBuf> {
    let volumes = state.volumes.values();
    let volumes = volumes.filter(|volume| me.is_none_or(|me| volume.reaches(me)));
    let directories = volumes.filter_map(|volume| state.shared_directory(volume));
    directories.map(PathBuf::from).collect()
}

/// Checks that nothing on this host can write to a shared directory without a lease.
struct SafetyCheck {
    me: NodeId,
    log: Log,
    host: Host,
    lease: Lease,
    /// Each monitor's shared directories at the last check, by nonce.
    known: BTreeMap<u64, BTreeSet<PathBuf>>,
    /// Monitors that have stopped writing without a lease, and whose directories were marked dirty afterwards.
    quiesced: BTreeSet<u64>,
    syncs: PendingSyncs,
    /// Whether the lease has lapsed since the broker was last seen idle.
    broker_outlived_lease: bool,
}

impl SafetyCheck {
    /// Whether this node owns the VM, and either the node's lease or the monitor's deadline is still valid.
    fn is_covered(&self, state: &ClusterState, monitor: &Monitor) -> bool {
        let owner = state.vms.get(&monitor.vm()).map(|vm| vm.ownership.owner);
        let now_ns = self.host.clock.boottime_ns();
        let within_deadline = monitor.status.lease_deadline_ns > now_ns;
        owner == Some(Some(self.me)) && (within_deadline || self.lease.is_valid(now_ns))
    }

    /// Whether the broker may be writing to a shared directory, and whether the lease covers that.
    async fn check_broker(&mut self) -> (bool, bool) {
        let tracked = &self.host.watchdog.broker_writes;
        let writes = tracked.current();
        if writes.directories.is_empty() {
            return (false, true);
        }
        self.broker_outlived_lease |= !self.lease.is_valid(self.host.clock.boottime_ns());
        let must_ask = writes.open_calls == 0 || self.broker_outlived_lease;
        if must_ask && self.host.broker.is_idle().await {
            // A call that is still on its way will find its deadline expired.
            self.broker_outlived_lease = false;
            self.syncs.dirty.extend(tracked.finish(&writes));
        }
        (true, !self.broker_outlived_lease)
    }

    async fn now(&mut self) -> WatchdogState {
        let state = self.log.state();
        let table = self.host.monitors.table().borrow().clone();
        // Until this daemon has registered, its state may be out of date.
        let is_new = self.lease.session_since().is_none() && self.host.watchdog.is_armed();
        let mut known = BTreeMap::new();
        for monitor in table.values() {
            let vm = state.vms.get(&monitor.vm()).into_iter();
            let directories = vm.flat_map(|vm| state.shared_directories(vm));
            let directories: BTreeSet<PathBuf> = directories.map(PathBuf::from).collect();
            // After a restart the state may not have caught up with the VM yet.
            let is_unknown = is_new && state.vms.get(&monitor.vm()).is_none();
            if !directories.is_empty() || is_unknown {
                known.insert(monitor.nonce(), directories);
            }
        }
        let before = std::mem::replace(&mut self.known, known);
        self.quiesced.retain(|nonce| self.known.contains_key(nonce));
        let gone = before
            .into_iter()
            .filter(|(nonce, _)| !self.known.contains_key(nonce));
        self.syncs
            .dirty
            .extend(gone.flat_map(|(_, directories)| directories));
        let mut monitors_safe = true;
        for nonce in self.known.keys() {
            let covered = |checker: &SafetyCheck| {
                let table = checker.host.monitors.table();
                let monitor = table.borrow().get(nonce).cloned();
                monitor.map_or((false, true), |monitor| {
                    (checker.is_covered(&state, &monitor), monitor.stands_still())
                })
            };
            if covered(self).0 {
                self.quiesced.remove(nonce);
                continue;
            }
            self.host.monitors.refresh(*nonce).await;
            let (covered, is_quiesced) = covered(self);
            monitors_safe &= covered || is_quiesced;
            // Flush only once for each pause, because other writers keep the file system busy and make syncs slow.
            if covered || !is_quiesced {
                self.quiesced.remove(nonce);
            } else if self.quiesced.insert(*nonce) {
                self.syncs.dirty.extend(self.known[nonce].clone());
            }
        }
        let (broker_writes, broker_covered) = self.check_broker().await;
        let safe = monitors_safe && broker_covered && self.syncs.flush_all().await;
        dog(!self.known.is_empty() || is_new || broker_writes, safe)
    }
}

/// Runs the safety check repeatedly, and feeds or disarms the watchdog accordingly.
pub async fn keep(me: NodeId, log: Log, host: Host, lease: Lease) {
    if host.watchdog.path.is_none() {
        return;
    }
    host.watchdog.node.get_or_init(|| (me, host.broker.clone()));
    let mut table = host.monitors.table();
    let mut checker = SafetyCheck {
        me,
        log,
        host,
        lease,
        known: BTreeMap::new(),
        quiesced: BTreeSet::new(),
        syncs: PendingSyncs::default(),
        broker_outlived_lease: false,
    };
    if checker.host.watchdog.is_armed() {
        // The previous daemon may have left unflushed writes, and its broker may still be writing.
        checker.syncs.dirty = all_shared(&checker.log.state(), Some(me));
        drop(
            checker
                .host
                .watchdog
                .broker_writes
                .begin(checker.syncs.dirty.clone()),
        );
    }
    let mut was = None;
    loop {
        let checked_at_ns = host_util::clock::boottime_ns();
        let wanted = checker.now().await;
        if wanted == WatchdogState::Left && was != Some(WatchdogState::Left) {
            tracing::error!(
                "a VM could write to a shared directory without a lease; the watchdog is no longer fed, and resets this host within a minute unless the condition clears"
            );
        }
        was = Some(wanted);
        checker.host.watchdog.set(wanted, checked_at_ns).await;
        tokio::select! {
            () = tokio::time::sleep(CHECK_INTERVAL) => {}
            () = checker.host.watchdog.broker_writes.begun() => {}
            changed = table.changed() => match changed {
                // The check's own refreshes change the table too, so pause to avoid a busy loop.
                Ok(()) => tokio::time::sleep(POLL_INTERVAL).await,
                Err(_) => return,
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::watchdog_device::check;

    #[tokio::test]
    async fn startup_probes_only_an_idle_watchdog() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("device");
        let new = |path| Watchdog::new(path, directory.path());
        let refused = new(Some(&path)).unwrap_err().to_string();
        assert!(refused.contains("No such file"), "{refused}");
        std::fs::write(&path, "").unwrap();
        let written = || std::fs::read(&path).unwrap();
        let dog = new(Some(&path)).unwrap();
        assert_eq!(written(), b"\nV", "tried, and disarmed");
        assert!(!dog.is_armed());
        dog.mark_armed(&path).unwrap();
        let state = ClusterState::default();
        dog.end(1, &state).await;
        // The next daemon takes over even if the device was removed from its configuration.
        let next = new(None).unwrap();
        assert!(next.is_armed());
        assert_eq!(written(), b"\nV");
        next.end(0, &state).await;
        assert_eq!(written(), b"\nVV");
        assert!(new(None).unwrap().path.is_none());
    }

    #[test]
    fn other_devices_are_refused() {
        for path in ["/dev/null", "/", "/dev/watchdog77"] {
            check(Path::new(path)).unwrap_err();
        }
    }
}
