//! Starts, reconnects to, watches and stops this node's monitor processes.
//!
//! Each monitor has a directory `<data>/vms/<name>/` with its configuration, log and control socket. The path is on its
//! command line, so a restarted daemon can find it in `/proc`. A monitor is gone only when its process has exited; an
//! unresponsive one keeps its last reported status until it is killed as hung.
//!
//! ```text
//!  monitor     the calls to one monitor
//!  start_queue limits how many start at once
//!  spawn       starts its process
//!  table       tracks it until it exits, and stops it
//!  condition   which ones are starting, silent or waiting for storage
//!  shutdown    stops the guests without the daemon
//!  directory   its directory
//! ```

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use tokio::sync::{RwLock, watch};
use tokio::task::JoinSet;

use self::directory::{client, private_directory};
use self::spawn::{NoStatus, first_status};
use super::confine::Confiner;
use super::port_security::PortFilter;
use super::process;
use super::progress::Worker;
use super::reserved_ports::ReservedPorts;

mod condition;
mod devices;
mod directory;
mod monitor;
mod shutdown;
mod snapshots;
mod spawn;
mod start_queue;
mod table;

pub(crate) use devices::CopyTargets;
pub use directory::{name_of_incoming, name_of_start};
pub use monitor::{Monitor, MonitorError};

pub(crate) use shutdown::shut_down_guests;
pub(crate) use spawn::{HelperError, detect_qemu, missing_certificates, qemu_probe_with_cpu};
pub use spawn::{cpu_features, migration_support, qemu_facts, qemu_probe};
pub(crate) use start_queue::Turn;

/// A monitor found at startup is killed if it does not answer within this time, because its state is unknown.
const FOUND_TIMEOUT: Duration = Duration::from_secs(10);
/// The limit for such a monitor that is busy. No VM starts or stops here meanwhile, and systemd waits 90 s for the daemon.
const FOUND_BUSY_TIMEOUT: Duration = Duration::from_secs(60);
/// A killed process is gone within this time, unless it hangs in the kernel or has much memory to free.
const KILL_TIMEOUT: Duration = Duration::from_secs(10);

/// Every monitor of this node, by nonce.
pub type Table = Arc<BTreeMap<u64, Monitor>>;

/// The monitors of this node. Clones share the state.
#[derive(Clone, Debug)]
pub struct Monitors {
    inner: Arc<Inner>,
}

#[derive(Debug)]
struct Inner {
    program: PathBuf,
    folder: PathBuf,
    confiner: Confiner,
    table: watch::Sender<Table>,
    watches: Mutex<JoinSet<()>>,
    reserved_ports: OnceLock<ReservedPorts>,
    taps: RwLock<()>,
    port_filter: PortFilter,
    condition: Mutex<condition::Condition>,
    start_queue: start_queue::StartQueue,
    are_all_known: OnceLock<()>,
}

impl Monitors {
    /// Reconnects to the monitors that an earlier daemon left running. Returns when each has reported its status or was
    /// killed.
    pub async fn recover(
        program: PathBuf,
        data_dir: &Path,
        confiner: Confiner,
    ) -> std::io::Result<Monitors> {
        let monitors = Monitors::new(program, data_dir, confiner)?;
        monitors.discover(true).await;
        Ok(monitors)
    }

    /// Creates an empty table, which [`Monitors::discover`] fills.
    pub(crate) fn new(
        program: PathBuf,
        data_dir: &Path,
        confiner: Confiner,
    ) -> std::io::Result<Monitors> {
        let folder = data_dir.join("vms");
        private_directory(&folder)?;
        Ok(Monitors {
            inner: Arc::new(Inner {
                program,
                folder,
                confiner,
                table: watch::channel(Table::default()).0,
                watches: Mutex::default(),
                reserved_ports: OnceLock::new(),
                taps: RwLock::default(),
                port_filter: PortFilter::new(data_dir),
                condition: Mutex::default(),
                start_queue: start_queue::StartQueue::new(),
                are_all_known: OnceLock::new(),
            }),
        })
    }

    /// A hardware watchdog is not fed until this ends, so a busy monitor then gets no extra time.
    pub(crate) async fn discover(&self, has_watchdog: bool) {
        let limit = if has_watchdog {
            FOUND_TIMEOUT
        } else {
            FOUND_BUSY_TIMEOUT
        };
        let found = process::of_subfolders(&self.inner.folder).into_iter();
        let found: Vec<_> = found
            .map(|(pid, folder)| self.reconnect(folder.into(), pid, limit))
            .collect();
        futures::future::join_all(found).await;
        self.forget_ended();
        // None is being started yet, so a group without a process is a leftover.
        self.inner.confiner.groups.sweep();
        let _ = self.inner.are_all_known.set(());
    }

    /// Whether the table has every monitor that an earlier daemon left running.
    pub(crate) fn are_all_known(&self) -> bool {
        self.inner.are_all_known.get().is_some()
    }

    async fn reconnect(&self, folder: Arc<Path>, pid: u32, limit: Duration) {
        if process::is_exiting(pid).unwrap_or(false) {
            // It cannot answer.
            return self.watch_blocked(folder, pid);
        }
        let client = client(&folder);
        let is_alive = || !process::is_gone(pid, &folder);
        let status = first_status(&client, is_alive, Worker::Process(pid), FOUND_TIMEOUT);
        let timed_out = |_| {
            Err(NoStatus::TimedOut {
                within: limit,
                last_error: "no answer".into(),
            })
        };
        match tokio::time::timeout(limit, status)
            .await
            .unwrap_or_else(timed_out)
        {
            Ok(status) => {
                tracing::info!(pid, vm = status.vm_id, phase = ?status.phase(), "reconnected to a monitor");
                self.watch(folder, pid, status, client);
            }
            Err(why) => {
                tracing::warn!(pid, folder = %folder.display(), why = why.to_string(), "stopping a monitor that does not answer");
                process::kill(pid, &folder);
                if !process::wait_gone(pid, &folder, KILL_TIMEOUT).await {
                    self.watch_blocked(folder, pid);
                }
            }
        }
    }

    /// Provides storage connections to the running monitors and to all that start later. Does nothing without root.
    pub fn provide(&self, ports: ReservedPorts) {
        if nix::unistd::geteuid().is_root() && self.inner.reserved_ports.set(ports).is_ok() {
            for monitor in self.inner.table.borrow().values() {
                self.serve_reserved_ports(&monitor.folder, Duration::ZERO);
            }
        }
    }

    fn serve_reserved_ports(&self, folder: &Path, startup: Duration) {
        if let Some(ports) = self.inner.reserved_ports.get() {
            // The task ends when the monitor exits.
            host_util::spawn(ports.clone().serve(directory::socket(folder), startup));
        }
    }

    /// Changes the limits of a monitor's control groups, as far as it has any.
    pub(crate) fn set_limits(&self, monitor: &Monitor, limits: &super::cgroups::Limits) {
        let had =
            |name: &str| (monitor.status.measures.iter()).any(|it| it.name == name && it.applied);
        for measure in self.inner.confiner.groups.make(monitor.name(), limits) {
            if !measure.applied && had(&measure.name) {
                tracing::warn!(
                    limit = measure.name,
                    why = measure.detail,
                    "cannot change a monitor's limit"
                );
            }
        }
    }

    /// The lock that keeps a repair of taps from undoing a change. Changes share it, since each VM has one at a time.
    pub(crate) fn tap_lock(&self) -> &RwLock<()> {
        &self.inner.taps
    }

    pub(crate) fn port_filter(&self) -> &PortFilter {
        &self.inner.port_filter
    }

    pub fn confiner(&self) -> &Confiner {
        &self.inner.confiner
    }

    /// Watches the table of this node's monitors. Counters and lease deadlines are current, but wake no watcher.
    pub fn table(&self) -> watch::Receiver<Table> {
        self.inner.table.subscribe()
    }

    pub fn get(&self, nonce: u64) -> Result<Monitor, MonitorError> {
        let table = self.inner.table.borrow();
        table
            .get(&nonce)
            .cloned()
            .ok_or(MonitorError::Gone { nonce })
    }
}
