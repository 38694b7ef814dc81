//! Tracks which monitors are starting, cannot start, are silent or wait for storage, for the node's reports.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use cluster_model::VmId;
use cluster_model::scheduling::observed::Processes;
use host_util::lock::MutexExt;
use proto::monitor::Phase;

use super::Monitors;
use super::start_queue::{StartSlot, Turn};

/// The time for which a failed start counts against this host. It outlasts the next attempt.
const FAILURE_DURATION: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
pub(super) struct Condition {
    pub(super) starting: BTreeSet<VmId>,
    /// The time of each VM's last start, if the host was to blame for its failure.
    pub(super) unstarted: BTreeMap<VmId, Instant>,
    /// By nonce.
    pub(super) silent: BTreeSet<u64>,
}

impl Monitors {
    pub(crate) fn condition(&self) -> Processes {
        let table = self.table().borrow().clone();
        let waiting = self.inner.start_queue.waiting();
        let mut known = self.inner.condition.locked();
        known
            .unstarted
            .retain(|_, at| at.elapsed() < FAILURE_DURATION);
        let mut processes = Processes::default();
        processes.starting = (known.starting.len() + waiting.len()) as u32;
        processes.unstarted = known.unstarted.keys().copied().collect();
        // One failure may be that VM's fault. After more, the queued VMs may leave without each failing first.
        if known.unstarted.len() > 1 {
            processes.unstarted.extend(waiting);
        }
        for (nonce, monitor) in table.iter() {
            let (vm, phase) = (monitor.vm(), monitor.status.phase());
            let is_blocked = phase == Phase::Refused
                || (phase == Phase::Running && monitor.status.storage_waits);
            processes.blocked.extend(is_blocked.then_some(vm));
            processes
                .silent
                .extend(known.silent.contains(nonce).then_some(vm));
        }
        processes
    }

    /// Waits until a monitor may start. After a failure of this host, monitors start one at a time.
    pub(crate) async fn start_slot(&self, turn: Turn, starts_max: u32) -> StartSlot<'_> {
        let limit = || {
            let is_healthy = self.inner.condition.locked().unstarted.is_empty();
            if is_healthy { starts_max } else { 1 }
        };
        self.inner.start_queue.enter(turn, limit).await
    }

    /// Whether a VM's last start failed for lack of time or of this host's resources.
    pub(crate) fn is_to_blame(&self, vm: VmId) -> bool {
        self.inner.condition.locked().unstarted.contains_key(&vm)
    }
}
