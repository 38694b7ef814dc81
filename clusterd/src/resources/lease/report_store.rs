//! Stores the nodes' latest heartbeat reports on the leader, for the planners and the API. Leases do not depend on
//! them.
//!
//! The part that grows with a node's VMs is kept apart, so that heartbeats and node queries never copy it. A node omits
//! its monitors' statuses while the leader has acknowledged their digest.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use cluster_model::{ClusterState, Liveness, NodeId, Observed, VmId};
use host_util::lock::MutexExt;
use proto::monitor::MonitorStatus;
use tokio::sync::watch;

use super::report::{self, NodeReport, Reports};
use crate::base::clock::Clock;

#[derive(Debug, Default)]
struct Details {
    digest: u64,
    monitors: Arc<Vec<MonitorStatus>>,
    cpu_milli: BTreeMap<VmId, u32>,
    memory_mib: BTreeMap<VmId, u32>,
}

#[derive(Debug)]
pub(super) struct ReportStore {
    summaries: watch::Sender<Reports>,
    details: Mutex<BTreeMap<NodeId, Arc<Details>>>,
}

impl Default for ReportStore {
    fn default() -> ReportStore {
        ReportStore {
            summaries: watch::channel(Reports::default()).0,
            details: Mutex::default(),
        }
    }
}

impl ReportStore {
    /// Stores a report, and returns the digest of the monitors that the store now has of the node.
    pub(super) fn insert(&self, node: NodeId, mut report: NodeReport) -> u64 {
        let mut all = self.details.locked();
        let known = all.entry(node).or_default();
        let (digest, monitors) = if report.monitors_omitted {
            (known.digest, known.monitors.clone())
        } else {
            (
                report.monitors_digest,
                Arc::new(std::mem::take(&mut report.monitors)),
            )
        };
        *known = Arc::new(Details {
            digest,
            monitors,
            cpu_milli: std::mem::take(&mut report.vm_cpu_milli),
            memory_mib: std::mem::take(&mut report.vm_memory_mib),
        });
        drop(all);
        self.summaries
            .send_modify(|reports| drop(Arc::make_mut(reports).insert(node, report)));
        digest
    }

    /// For how long a node has had no lease, if it still has none at `now_ns`.
    pub(super) fn without_lease_ms(&self, node: NodeId, now_ns: u64) -> u64 {
        let summaries = self.summaries.borrow();
        let continued = |last: &NodeReport| {
            Some(last.without_lease_ms? + now_ns.saturating_sub(last.received_ns) / 1_000_000)
        };
        summaries.get(&node).and_then(continued).unwrap_or(0)
    }

    pub(super) fn summaries(&self) -> watch::Receiver<Reports> {
        self.summaries.subscribe()
    }

    fn details(&self) -> BTreeMap<NodeId, Arc<Details>> {
        self.details.locked().clone()
    }

    pub(super) fn detailed(&self, now_ns: u64, vms: Option<&BTreeSet<VmId>>) -> Reports {
        let summaries = self.summaries.borrow().clone();
        let mut reports = report::aged(&summaries, now_ns);
        let is_wanted = |vm: VmId| vms.is_none_or(|vms| vms.contains(&vm));
        for (node, details) in self.details() {
            let Some(report) = Arc::make_mut(&mut reports).get_mut(&node) else {
                continue;
            };
            let monitors = details.monitors.iter().filter(|status| {
                is_wanted(VmId(status.vm_id))
                    || status.migration.is_some()
                    || !status.storage_says.is_empty()
            });
            report.monitors = monitors.cloned().collect();
            report.monitors_omitted = false;
            for vm in report.monitors.iter().map(|status| VmId(status.vm_id)) {
                report
                    .vm_cpu_milli
                    .extend(details.cpu_milli.get(&vm).map(|milli| (vm, *milli)));
                report
                    .vm_memory_mib
                    .extend(details.memory_mib.get(&vm).map(|mib| (vm, *mib)));
            }
        }
        reports
    }

    pub(super) fn observed(&self, state: &ClusterState, clock: &Clock, with_vms: bool) -> Observed {
        let summaries = self.summaries.borrow().clone();
        let mut observed = report::observed(state, &summaries);
        observed.at_ms = clock.wall_ms();
        let expired_before_ns = clock
            .boottime_ns()
            .saturating_sub(u64::from(state.settings.freeze_ms) * 1_000_000);
        // Without any report, a node may just have joined, or this leader may be new. During a failover it is suspect.
        let is_failing_over = state
            .scheduling
            .failovers
            .iter()
            .any(|report| !report.closed);
        let is_silent = |node: &NodeId| {
            summaries.get(node).map_or(is_failing_over, |report| {
                report.received_ns < expired_before_ns
                    || report.cannot_renew(state.settings.heartbeat_ms)
            })
        };
        let up = state
            .nodes
            .values()
            .filter(|node| node.liveness == Liveness::Up);
        observed.silent = up.map(|node| node.id).filter(is_silent).collect();
        if !with_vms {
            return observed;
        }
        let (mut cpu, mut memory) = (Vec::new(), Vec::new());
        for (node, details) in self.details() {
            // During a migration both nodes report the VM, and its owner's figures count.
            let owned: BTreeSet<VmId> = state.vms.ids_owned_by(node).collect();
            cpu.extend(
                details
                    .cpu_milli
                    .iter()
                    .filter(|(vm, _)| owned.contains(vm))
                    .map(|(vm, milli)| (*vm, *milli)),
            );
            memory.extend(
                details
                    .memory_mib
                    .iter()
                    .filter(|(vm, _)| owned.contains(vm))
                    .map(|(vm, mib)| (*vm, *mib)),
            );
            let answering = details
                .monitors
                .iter()
                .filter(|status| status.agent)
                .map(|status| VmId(status.vm_id));
            observed
                .agents
                .extend(answering.filter(|vm| owned.contains(vm)));
        }
        observed.vm_cpu_milli = cpu.into_iter().collect();
        observed.vm_memory_mib = memory.into_iter().collect();
        observed
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::resources::lease::report::{Reporter, Seen};

    #[test]
    fn monitors_are_resent_only_after_a_change() {
        let status = |vm_id, reboots, lease_deadline_ns| {
            Arc::new(MonitorStatus {
                vm_id,
                reboots,
                lease_deadline_ns,
                ..MonitorStatus::default()
            })
        };
        let mut acknowledged_digest = 0;
        let mut beat = |store: &ReportStore, reboots, deadline_ns| {
            let monitors = vec![status(7, reboots, deadline_ns), status(8, 0, deadline_ns)];
            let report = Reporter::default().report(Seen {
                monitors,
                acknowledged_digest,
                ..Seen::default()
            });
            let sent = report.monitors.len();
            acknowledged_digest = store.insert(NodeId(1), report);
            let stored = store.detailed(0, Some(&[VmId(7)].into()));
            (
                sent,
                stored[&NodeId(1)]
                    .monitors
                    .iter()
                    .map(|status| status.reboots)
                    .collect::<Vec<_>>(),
            )
        };
        let (first, second) = (ReportStore::default(), ReportStore::default());
        assert_eq!(beat(&first, 0, 1), (2, vec![0]));
        assert_eq!(beat(&first, 0, 2), (0, vec![0]));
        assert_eq!(beat(&first, 1, 3), (2, vec![1]));
        assert_eq!(beat(&second, 1, 4), (0, vec![]));
        assert_eq!(beat(&second, 1, 5), (2, vec![1]));
    }
}
