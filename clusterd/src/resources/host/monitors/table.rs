//! The table of monitors, which tracks each one from its first reply until its process exits.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use cluster_model::{MigrationId, VmId};
use host_util::lock::MutexExt;
use proto::monitor as wire;
use proto::monitor::monitor_client::MonitorClient;
use tokio::task::JoinSet;
use tonic::transport::Channel;

use super::directory::{client, incoming_of, socket, vm_of};
use super::monitor::CALL_TIMEOUT;
use super::{KILL_TIMEOUT, Monitor, MonitorError, Monitors, Table};
use crate::resources::host::process;
use crate::resources::host::progress::Worker;

/// A monitor may take this long to end by itself before it is killed.
const QUIT_TIMEOUT: Duration = Duration::from_secs(2);
/// The delay before a broken watch is reopened.
const WATCH_PAUSE: Duration = Duration::from_millis(50);
/// Monitors report every second, so this much silence means a broken connection.
const WATCH_SILENCE: Duration = Duration::from_secs(5);
/// A silent monitor is hung after this much more time without progress. Killing it costs the guest its memory.
const HANG_TIMEOUT: Duration = Duration::from_secs(20);

const BLOCKED: &str = "its monitor process ended while blocked in the kernel";
const HUNG: &str = "its monitor process stopped responding, and was killed";

impl Monitors {
    /// One monitor for each VM. If a VM has two, this is the one that runs it and not the one that receives it.
    pub fn by_vm(&self) -> BTreeMap<VmId, Monitor> {
        let mut monitors: Vec<Monitor> = self.inner.table.borrow().values().cloned().collect();
        monitors.sort_by_key(|monitor| {
            let phase = monitor.status.phase();
            let is_arriving = matches!(phase, wire::Phase::Incoming | wire::Phase::Complete);
            (!is_arriving, monitor.token())
        });
        monitors.into_iter().map(|it| (it.vm(), it)).collect()
    }

    /// Enters a monitor into the table and follows it until its process is gone.
    pub(super) fn watch(
        &self,
        folder: Arc<Path>,
        pid: u32,
        mut status: wire::MonitorStatus,
        client: MonitorClient<Channel>,
    ) {
        process::reset_oom_score(pid);
        process::mark(pid, &folder);
        // Inside its PID namespace, the monitor is process 1.
        status.pid = pid;
        let monitor = Monitor {
            incoming: incoming_of(&folder),
            folder,
            pid,
            status: Arc::new(status),
            client,
        };
        let nonce = monitor.nonce();
        self.inner.table.send_modify(|table| {
            Arc::make_mut(table).insert(nonce, monitor.clone());
        });
        let monitors = self.clone();
        let mut watches = self.watches();
        // Reap finished tasks.
        while watches.try_join_next().is_some() {}
        watches.spawn(async move {
            while !monitor.is_gone() {
                monitors.follow(&monitor).await;
                if process::is_exiting(pid).unwrap_or(false)
                    && !process::wait_freed(pid, &monitor.folder, QUIT_TIMEOUT).await
                    && let Ok(last) = monitors.get(nonce)
                {
                    monitors
                        .update_status(killed(Arc::unwrap_or_clone(last.status), BLOCKED), nonce);
                }
                if !monitor.is_gone() {
                    monitors.inner.condition.locked().silent.insert(nonce);
                    monitors.kill_if_hung(&monitor).await;
                    monitors.inner.condition.locked().silent.remove(&nonce);
                    tokio::time::sleep(WATCH_PAUSE).await;
                }
            }
            monitors.remove(&monitor);
        });
    }

    /// Kills a hung monitor, and with it a QEMU whose disks are blocked and whose lease nothing enforces.
    async fn kill_if_hung(&self, monitor: &Monitor) {
        let (pid, nonce) = (monitor.pid, monitor.nonce());
        // The usual connection may be broken, and a monitor without a free descriptor accepts no new one.
        let (mut usual, mut fresh) = (monitor.client.clone(), client(&monitor.folder));
        let answer = async {
            tokio::select! {
                _ = usual.describe(wire::DescribeRequest {}) => {}
                _ = fresh.describe(wire::DescribeRequest {}) => {}
            }
        };
        if Worker::Process(pid)
            .timeout(HANG_TIMEOUT, answer)
            .await
            .is_some()
        {
            return;
        }
        let Ok(last) = self.get(nonce) else { return };
        // During post-copy, a destination's threads can sleep until its source sends a page.
        let lacks_memory = |it: &wire::MigrationProgress| {
            monitor.incoming == Some(MigrationId(it.migration_id)) && it.rest() != wire::Rest::Whole
        };
        if last.status.migration.as_ref().is_some_and(lacks_memory) {
            return;
        }
        tracing::error!(pid, vm = %monitor.vm(), "killing a hung monitor");
        process::kill(pid, &monitor.folder);
        self.update_status(killed(Arc::unwrap_or_clone(last.status), HUNG), nonce);
        // The agent reads the cause, and then removes the entry.
        let mut table = self.table();
        let removed = table.wait_for(|table| !table.contains_key(&nonce));
        let _ = tokio::time::timeout(KILL_TIMEOUT, removed).await;
    }

    /// Tracks a killed monitor that never reported to this daemon, so that its VM is not released before it exits.
    pub(super) fn watch_blocked(&self, folder: Arc<Path>, pid: u32) {
        let Some(vm) = vm_of(&folder) else { return };
        let status = wire::MonitorStatus {
            vm_id: vm.0,
            nonce: rand::random(),
            ..Default::default()
        };
        let client = client(&folder);
        self.watch(folder, pid, killed(status, BLOCKED), client);
    }

    fn watches(&self) -> std::sync::MutexGuard<'_, JoinSet<()>> {
        self.inner.watches.locked()
    }

    /// Stops watching the monitors, which keep running after the daemon exits.
    pub fn let_go(&self) {
        self.watches().abort_all();
    }

    /// Stores a monitor's status updates until the stream ends or times out.
    async fn follow(&self, monitor: &Monitor) {
        let (mut client, nonce) = (monitor.client.clone(), monitor.nonce());
        while let Ok(mut last) = self.get(nonce).map(|it| it.status) {
            let asked = tokio::time::timeout(CALL_TIMEOUT, client.watch(wire::WatchRequest {}));
            let Ok(Ok(stream)) = asked.await else { return };
            let (mut stream, mut is_overtaken) = (stream.into_inner(), false);
            while !is_overtaken {
                let status = match tokio::time::timeout(WATCH_SILENCE, stream.message()).await {
                    Ok(Ok(Some(status))) if is_of_monitor(&status, nonce) => status,
                    _ => return,
                };
                self.inner.table.send_if_modified(|table| {
                    let has_changed = store_streamed(table, &mut last, status);
                    is_overtaken = has_changed.is_none();
                    has_changed.unwrap_or(false)
                });
            }
        }
    }

    fn update_status(&self, status: wire::MonitorStatus, nonce: u64) {
        if is_of_monitor(&status, nonce) {
            (self.inner.table).send_if_modified(|table| store(table, status));
        }
    }

    /// Fetches and stores a monitor's status, so that the next decision sees the effect of the last call.
    pub async fn refresh(&self, nonce: u64) {
        let Ok(monitor) = self.get(nonce) else { return };
        match monitor.describe().await {
            Ok(status) => self.update_status(status, nonce),
            Err(error) => tracing::debug!(%error, "cannot refresh a monitor's status"),
        }
    }

    fn remove(&self, monitor: &Monitor) {
        let nonce = monitor.nonce();
        let removed = self.inner.table.send_if_modified(|table| {
            table.contains_key(&nonce) && Arc::make_mut(table).remove(&nonce).is_some()
        });
        if removed {
            tracing::info!(pid = monitor.pid, vm = %monitor.vm(), "a monitor has exited");
            let _ = std::fs::remove_file(socket(&monitor.folder));
            self.remove_groups(monitor.name().to_owned());
            self.forget_ended();
        }
    }

    /// Stops all monitors and returns their number. Failures are only logged.
    pub async fn end_all(&self, why: &str) -> usize {
        let table = self.table().borrow().clone();
        for nonce in table.keys() {
            if let Err(error) = self.end(*nonce, why).await {
                tracing::warn!(%error, "a monitor did not exit");
            }
        }
        table.len()
    }

    /// Asks a monitor to quit, kills it if necessary, and waits until it has exited.
    ///
    /// # Errors
    /// [`MonitorError::Immortal`]; a monitor that is gone already is no error.
    pub async fn end(&self, nonce: u64, reason: &str) -> Result<(), MonitorError> {
        let Ok(monitor) = self.get(nonce) else {
            return Ok(());
        };
        let request = wire::QuitRequest {
            token: monitor.status.token,
            reason: reason.to_owned(),
        };
        let quit = monitor
            .call("quit", QUIT_TIMEOUT, |mut client| async move {
                client.quit(request).await
            })
            .await;
        let asked = quit.is_ok();
        if !asked || !process::wait_freed(monitor.pid, &monitor.folder, QUIT_TIMEOUT).await {
            if let Err(error) = quit {
                tracing::debug!(%error, "killing a monitor");
            }
            process::kill(monitor.pid, &monitor.folder);
            if !process::wait_freed(monitor.pid, &monitor.folder, KILL_TIMEOUT).await {
                return Err(MonitorError::Immortal {
                    vm: monitor.vm(),
                    pid: monitor.pid,
                });
            }
        }
        self.remove(&monitor);
        Ok(())
    }
}

fn is_of_monitor(status: &wire::MonitorStatus, nonce: u64) -> bool {
    if status.nonce != nonce {
        tracing::warn!(
            vm = status.vm_id,
            "a different monitor answers on this monitor's socket"
        );
    }
    status.nonce == nonce
}

/// Like [`store`], for a stream that saw `last` in the table. Returns `None` if a refresh has replaced that: the stream's
/// reports may then be older than the table, so it must be reopened. A final report is never outdated.
fn store_streamed(
    table: &mut Table,
    last: &mut Arc<wire::MonitorStatus>,
    status: wire::MonitorStatus,
) -> Option<bool> {
    let nonce = status.nonce;
    let is_final = matches!(status.phase(), wire::Phase::Stopped | wire::Phase::Failed);
    if !Arc::ptr_eq(&table.get(&nonce)?.status, last) && !is_final {
        return None;
    }
    let has_changed = store(table, status);
    *last = table.get(&nonce)?.status.clone();
    Some(has_changed)
}

/// Stores a status, and returns whether to wake the table's watchers. Each of them reads the whole table, so waking them
/// for every periodic report would cost the square of the number of VMs.
fn store(table: &mut Table, mut status: wire::MonitorStatus) -> bool {
    let Some(monitor) = Arc::make_mut(table).get_mut(&status.nonce) else {
        return false;
    };
    status.pid = monitor.pid;
    let has_changed = without_counters(&monitor.status) != without_counters(&status);
    monitor.status = Arc::new(status);
    has_changed
}

fn without_counters(status: &wire::MonitorStatus) -> wire::MonitorStatus {
    wire::MonitorStatus {
        lease_deadline_ns: 0,
        guest: None,
        usage: None,
        disk_io: Vec::new(),
        ..status.clone()
    }
}

/// Returns the status of a monitor that has yet to finish exiting. The agent then waits for the exit, and reports `why`.
fn killed(mut status: wire::MonitorStatus, why: &str) -> wire::MonitorStatus {
    status.writes_unanswered = true;
    if !matches!(status.phase(), wire::Phase::Stopped | wire::Phase::Failed) {
        status.set_phase(wire::Phase::Failed);
        status.failure = why.to_owned();
    }
    status
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(nonce: u64, second: u64) -> wire::MonitorStatus {
        wire::MonitorStatus {
            nonce,
            lease_deadline_ns: second,
            guest: Some(wire::GuestReport {
                steps: second,
                ..Default::default()
            }),
            usage: Some(wire::Usage {
                cpu_ns: second,
                ..Default::default()
            }),
            disk_io: vec![wire::DiskIo {
                reads: second,
                ..Default::default()
            }],
            ..Default::default()
        }
    }

    fn monitor(nonce: u64) -> Monitor {
        let folder = Path::new("/nonexistent");
        Monitor {
            folder: folder.into(),
            pid: 0,
            status: Arc::new(report(nonce, 1)),
            incoming: None,
            client: client(folder),
        }
    }

    #[tokio::test]
    async fn a_late_report_does_not_undo_a_refresh() {
        use wire::Phase::{Failed, Ready, Running};
        let status = |phase: wire::Phase| wire::MonitorStatus {
            phase: phase.into(),
            ..report(0, 1)
        };
        let table: &mut Table = &mut Arc::new([(0, monitor(0))].into());
        let last = &mut table[&0].status.clone();
        assert_eq!(store_streamed(table, last, status(Ready)), Some(true));
        assert_eq!(store_streamed(table, last, status(Ready)), Some(false));
        store(table, status(Running));
        assert_eq!(store_streamed(table, last, status(Ready)), None);
        assert_eq!(table[&0].status.phase(), Running);
        assert_eq!(store_streamed(table, last, status(Failed)), Some(true));
    }

    #[tokio::test]
    async fn periodic_reports_cause_no_pass() {
        for count in [10, 100] {
            let mut table: Table = Arc::new((0..count).map(|it| (it, monitor(it))).collect());
            let passes = (0..count).filter(|it| store(&mut table, report(*it, 2)));
            assert_eq!(passes.count(), 0);
            assert_eq!(*table[&0].status, report(0, 2));
            let mut frozen = report(0, 2);
            frozen.set_phase(wire::Phase::Frozen);
            assert!(store(&mut table, frozen));
        }
    }
}
