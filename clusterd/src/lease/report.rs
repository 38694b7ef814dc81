//! The status that a node sends with each heartbeat, and the leader's view of it. This is soft state: it is not
//! replicated, and safety does not depend on it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use cluster_model::access::Sha256;
use cluster_model::scheduling::fleet::Reported;
use cluster_model::{ClusterState, NodeId, Observed, VmId, VolumeId};
use proto::monitor::{MonitorStatus, Phase};
use serde::{Deserialize, Serialize};

use super::LeaseView;
use crate::host::retries::Retry;

/// Processor use is averaged over at least this long.
const CPU_WINDOW_NS: u64 = 1_000_000_000;

/// One node's report.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeReport {
    /// When the leader got it, ns of the leader's boot time.
    pub received_ns: u64,
    /// How long ago that was when the leader told it on, ms: clocks of two hosts are never compared.
    pub age_ms: u64,
    /// The time that was left of the lease at its last renewal, ms.
    pub lease_slack_ms: Option<u64>,
    /// The lease's time left when the report was made, ms.
    pub lease_left_ms: u64,
    /// Processor time its machines use, thousandths of what the node offers.
    pub cpu_permille: u16,
    /// Volumes that it does not reach at the moment.
    pub volumes_down: BTreeSet<VolumeId>,
    /// How full the disk is that its log lies on, thousandths.
    pub disk_permille: u16,
    /// Where it does not reach a volume: machines whose disks answer all the same.
    pub served: BTreeSet<VmId>,
    /// Whether it has no address on the networks that memory moves over.
    pub off_networks: bool,
    /// Processor time that each machine uses, thousandths of one processor.
    pub vm_cpu_milli: BTreeMap<VmId, u32>,
    /// Its monitors.
    pub monitors: Vec<MonitorStatus>,
    /// How far its trust is.
    pub trust: TrustReport,
    /// Operations that keep failing.
    pub retries: Vec<Retry>,
}

/// How far a node has followed a rotation of the certificate authority.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct TrustReport {
    /// Of the issuing CA that made its certificate.
    pub generation: u64,
    /// The fingerprint of the newest root that it believes.
    pub newest_root: Option<Sha256>,
}

/// Every node's last report, as the leader has them.
pub type Reports = Arc<BTreeMap<NodeId, NodeReport>>;

/// The reports with their ages at `now_ns` of the leader's boot time.
pub fn aged(reports: &Reports, now_ns: u64) -> Reports {
    let mut aged = Reports::clone(reports);
    for report in Arc::make_mut(&mut aged).values_mut() {
        report.age_ms = now_ns.saturating_sub(report.received_ns) / 1_000_000;
    }
    aged
}

/// What the planners are fed with; only the leader, who has the reports, makes it.
pub fn observed(state: &ClusterState, reports: &Reports) -> Observed {
    let reported = reports.iter().map(|(node, report)| {
        let report = Reported {
            cpu_permille: report.cpu_permille,
            volumes_down: &report.volumes_down,
            disk_permille: report.disk_permille,
            served: &report.served,
            off_networks: report.off_networks,
            vm_cpu_milli: &report.vm_cpu_milli,
        };
        (*node, report)
    });
    Observed::of(state, reported)
}

/// Makes a node's reports; remembers processor counters between them.
#[derive(Debug, Default)]
pub struct Reporter {
    counted_at_ns: u64,
    cpu_ns: BTreeMap<u64, u64>,
    milli: BTreeMap<VmId, u32>,
}

/// What a node sees of itself when it makes a report.
#[derive(Clone, Debug, Default)]
pub struct Seen {
    /// Its monotonic time, ns: processor use is counted by it.
    pub monotonic_ns: u64,
    /// Its boot time, ns: the lease is counted by it.
    pub boottime_ns: u64,
    /// Its lease.
    pub lease: LeaseView,
    /// Processors that it offers.
    pub cpus: u32,
    /// Volumes that it does not reach.
    pub volumes_down: BTreeSet<VolumeId>,
    /// How full the disk is that its log lies on, thousandths.
    pub disk_permille: u16,
    /// Whether it has no address on the networks that memory moves over.
    pub off_networks: bool,
    /// How its monitors last described themselves.
    pub monitors: Vec<Arc<MonitorStatus>>,
    /// How far its trust is.
    pub trust: TrustReport,
    /// Operations that keep failing.
    pub retries: Vec<Retry>,
}

impl Reporter {
    /// The report of what is seen.
    pub fn report(&mut self, seen: Seen) -> NodeReport {
        if seen.monotonic_ns.saturating_sub(self.counted_at_ns) >= CPU_WINDOW_NS {
            self.count(seen.monotonic_ns, &seen.monitors);
        }
        let used: u64 = self.milli.values().map(|&milli| u64::from(milli)).sum();
        let permille = used / u64::from(seen.cpus.max(1));
        let left_ns = seen.lease.deadline_ns.saturating_sub(seen.boottime_ns);
        NodeReport {
            received_ns: 0,
            age_ms: 0,
            lease_slack_ms: seen.lease.slack_ms,
            lease_left_ms: left_ns / 1_000_000,
            cpu_permille: u16::try_from(permille).unwrap_or(u16::MAX),
            served: match seen.volumes_down.is_empty() {
                true => BTreeSet::new(),
                false => seen.monitors.iter().filter_map(served).collect(),
            },
            volumes_down: seen.volumes_down,
            disk_permille: seen.disk_permille,
            off_networks: seen.off_networks,
            vm_cpu_milli: self.milli.clone(),
            monitors: seen
                .monitors
                .iter()
                .map(|status| MonitorStatus {
                    // Half of it all, and never another: who wants to know asks the node (`node check`).
                    measures: Vec::new(),
                    ..(**status).clone()
                })
                .collect(),
            trust: seen.trust,
            retries: seen.retries,
        }
    }

    fn count(&mut self, now_ns: u64, monitors: &[Arc<MonitorStatus>]) {
        let passed_ns = now_ns.saturating_sub(self.counted_at_ns).max(1);
        let mut counters = BTreeMap::new();
        self.milli.clear();
        for status in monitors {
            let Some(usage) = &status.usage else {
                continue;
            };
            counters.insert(status.nonce, usage.cpu_ns);
            if let Some(before) = self.cpu_ns.get(&status.nonce) {
                let spent = usage.cpu_ns.saturating_sub(*before);
                let milli = u128::from(spent) * 1_000 / u128::from(passed_ns);
                self.milli
                    .insert(VmId(status.vm_id), u32::try_from(milli).unwrap_or(u32::MAX));
            }
        }
        self.cpu_ns = counters;
        self.counted_at_ns = now_ns;
    }
}

/// The machine of a monitor that runs and whose disks answer.
fn served(monitor: &Arc<MonitorStatus>) -> Option<VmId> {
    let runs = monitor.phase() == Phase::Running;
    (runs && !monitor.storage_waits).then_some(VmId(monitor.vm_id))
}

#[cfg(test)]
mod tests {
    use proto::monitor::Usage;

    use super::*;

    const S: u64 = 1_000_000_000;

    fn monitor(nonce: u64, vm: u64, cpu_ns: u64) -> Arc<MonitorStatus> {
        Arc::new(MonitorStatus {
            nonce,
            vm_id: vm,
            usage: Some(Usage {
                cpu_ns,
                ..Usage::default()
            }),
            ..MonitorStatus::default()
        })
    }

    fn seen(monotonic_ns: u64, monitors: Vec<Arc<MonitorStatus>>) -> Seen {
        Seen {
            monotonic_ns,
            cpus: 4,
            monitors,
            ..Seen::default()
        }
    }

    #[test]
    fn processor_use_is_what_the_same_monitor_spent_between_two_reports() {
        let mut reporter = Reporter::default();
        let first = reporter.report(seen(10 * S, vec![monitor(1, 7, 3 * S), monitor(2, 8, S)]));
        assert!(first.vm_cpu_milli.is_empty(), "nothing to compare with yet");
        // Machine 7 has used one processor for two seconds, machine 8 has a new monitor, which counts anew.
        let then = vec![monitor(1, 7, 5 * S), monitor(3, 8, 9 * S)];
        let second = reporter.report(seen(12 * S, then));
        assert_eq!(second.vm_cpu_milli, BTreeMap::from([(VmId(7), 1_000)]));
        assert_eq!(second.cpu_permille, 250, "one of four processors");
        // Too soon to be counted anew: the same as before.
        let third = reporter.report(seen(12 * S + S / 2, vec![monitor(1, 7, 7 * S)]));
        assert_eq!(third.cpu_permille, 250);
    }

    #[test]
    fn the_lease_left_is_counted_on_boot_time_and_never_below_nothing() {
        let left_ms = |deadline_ns, boottime_ns| {
            let seen = Seen {
                boottime_ns,
                lease: LeaseView {
                    deadline_ns,
                    slack_ms: Some(9),
                },
                ..Seen::default()
            };
            let report = Reporter::default().report(seen);
            (report.lease_left_ms, report.lease_slack_ms)
        };
        assert_eq!(left_ms(5 * S, 3 * S), (2_000, Some(9)));
        assert_eq!(left_ms(3 * S, 5 * S), (0, Some(9)));
    }
}
