//! The status that a node sends with each heartbeat, and the leader's view of it.
//!
//! The heartbeat loop turns a sample of the node ([`Seen`]) into a [`NodeReport`]. The leader uses reports for
//! scheduling, alerts and API views. They are soft state: they are not replicated, and safety does not depend on them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use cluster_model::access::Sha256;
use cluster_model::ceph::hosts::HostIdentity;
use cluster_model::cluster::divergence::{self, StateDigest};
use cluster_model::cluster::links::{self, LinkReport};
use cluster_model::replicated::level::HEARTBEAT_FAULTS;
use cluster_model::scheduling::demand::Average;
use cluster_model::scheduling::observed::{Processes, Reported};
use cluster_model::scheduling::osd_memory::osd_reserve_mib;
use cluster_model::{ClusterState, LogIndex, NodeId, Observed, VmId, VolumeId};
use prost::Message;
use proto::monitor::{MonitorStatus, Phase};
use serde::{Deserialize, Serialize};

use super::cpu_histories::CpuHistories;
use crate::resources::host::pressure::Pressure;
use crate::resources::host::retries::Retry;
use crate::resources::host::uplinks::echo;
pub use crate::resources::host::uplinks::echo::Echo;
use crate::resources::node_lease::LeaseView;

/// The shortest interval over which CPU use is averaged.
const CPU_WINDOW_NS: u64 = 1_000_000_000;
/// A heartbeat that is later than its interval by this much counts as missed.
const LATE_MS: u64 = 250;

/// One node's report.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeReport {
    /// The arrival time on the leader's CLOCK_BOOTTIME.
    pub received_ns: u64,
    /// The age when the leader passed the report on. Clocks of different hosts are never compared.
    pub age_ms: u64,
    /// The time that was left of the lease at its last renewal, ms.
    pub lease_slack_ms: Option<u64>,
    /// The lease's time left when the report was made, ms.
    pub lease_left_ms: u64,
    /// For how long the node has been up and has reported no lease. The leader sets it.
    pub without_lease_ms: Option<u64>,
    /// The smoothed CPU demand of its VMs, in thousandths of what the node offers.
    pub cpu_permille: u16,
    /// The same for the host's other programs.
    pub other_cpu_permille: u16,
    /// The share of time in which tasks on the host wait for memory, in thousandths.
    pub memory_pressure_permille: u16,
    /// Volumes that the node cannot reach.
    pub volumes_down: BTreeSet<VolumeId>,
    /// Volumes that have answered since the daemon started; `None` in the reports of older releases.
    pub volumes_reached: Option<BTreeSet<VolumeId>>,
    /// The usage of the Raft log's file system.
    pub disk_permille: u16,
    /// While a volume is unreachable, the running VMs whose disks still respond.
    pub served: BTreeSet<VmId>,
    /// Whether the node lacks an address on the migration networks.
    pub off_networks: bool,
    /// Each VM's smoothed run time plus wait time, in thousandths of one CPU.
    pub vm_cpu_milli: BTreeMap<VmId, u32>,
    /// The host memory that each VM uses.
    pub vm_memory_mib: BTreeMap<VmId, u32>,
    pub monitors: Vec<MonitorStatus>,
    /// Identifies `monitors`, apart from their counters and deadlines; 0 in the reports of older releases.
    pub monitors_digest: u64,
    /// Whether `monitors` is left out because the leader has acknowledged the digest.
    pub monitors_omitted: bool,
    /// The disarming of failover for which all its monitors have extended their deadlines.
    pub disarmed_since: Option<LogIndex>,
    pub trust: TrustReport,
    /// Operations that keep failing.
    pub retries: Vec<Retry>,
    /// The node's links to the peers that it probes.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub links: Vec<LinkReport>,
    /// For each bridge that VMs use and that has an uplink here: for how long the uplink has been down, or `None`.
    /// An uplink that has only just returned counts as down for 0 ms.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub uplinks: BTreeMap<String, Option<u64>>,
    /// Volumes that answer, but refuse this node's writes.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub unwritable: BTreeSet<VolumeId>,
    /// For each bridge, whether other nodes answer on it.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub echoes: BTreeMap<String, Echo>,
    pub processes: Processes,
    /// The cause and the remedy for each broken optional part, by its name.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub failing_parts: BTreeMap<String, String>,
    /// The date and the remedy for each certificate that expires soon, by its name.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub expiring_certificates: BTreeMap<String, String>,
    pub host: Arc<HostIdentity>,
    /// All of the host's memory; `None` in the reports of older releases.
    pub memory_total_mib: Option<u64>,
    /// The latest hash of the node's state; `None` before the first, and in the reports of older releases.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub state_digest: Option<raft::DigestAt>,
}

impl NodeReport {
    fn writes(&self, volume: VolumeId) -> bool {
        self.volumes_reached
            .as_ref()
            .is_some_and(|it| it.contains(&volume))
            && !self.volumes_down.contains(&volume)
            && !self.unwritable.contains(&volume)
    }

    /// Whether the node has missed two heartbeats.
    pub fn is_late(&self, heartbeat_ms: u32) -> bool {
        self.age_ms > two_heartbeats_ms(heartbeat_ms)
    }

    /// Whether two heartbeats have brought the node no lease, as happens when the leader cannot replicate the log to it.
    pub fn cannot_renew(&self, heartbeat_ms: u32) -> bool {
        self.without_lease_ms > Some(two_heartbeats_ms(heartbeat_ms))
    }
}

fn two_heartbeats_ms(heartbeat_ms: u32) -> u64 {
    2 * u64::from(heartbeat_ms) + LATE_MS
}

/// A node's progress in a CA rotation.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct TrustReport {
    /// The generation of the CA that issued the node's certificate.
    pub generation: u64,
    /// The fingerprint of the newest trusted root.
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

/// Converts the leader's reports to the planners' input.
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
    let mut observed = Observed::of(state, reported);
    for (node, load) in &mut observed.nodes {
        load.volumes_reached
            .clone_from(&reports[node].volumes_reached);
        load.other_cpu_permille = reports[node].other_cpu_permille;
        load.memory_pressure_permille = reports[node].memory_pressure_permille;
        load.osd_reserve_mib = (reports[node].memory_total_mib)
            .map_or(0, |total_mib| osd_reserve_mib(state, *node, total_mib));
        load.uplinks.clone_from(&reports[node].uplinks);
        load.processes.clone_from(&reports[node].processes);
        load.failing_parts.clone_from(&reports[node].failing_parts);
        load.expiring_certificates
            .clone_from(&reports[node].expiring_certificates);
    }
    let digests = reports.iter().filter_map(|(node, report)| {
        report.state_digest.map(|it| StateDigest {
            node: *node,
            index: LogIndex(it.index),
            digest: it.digest,
        })
    });
    divergence::add_failures(state, &mut observed, &Vec::from_iter(digests));
    // The last report of a node that has just returned shows the links that failed before its isolation.
    let newest_ns = reports.values().map(|it| it.received_ns).max().unwrap_or(0);
    let age_ns_max = two_heartbeats_ms(state.settings.heartbeat_ms) * 2_000_000;
    let recent = (reports.iter()).filter(|(_, it)| newest_ns - it.received_ns <= age_ns_max);
    // A volume that refuses only some hosts is a lost path for them. Older nodes would all seem able to write.
    let is_written = |id: &&VolumeId| {
        state.level >= HEARTBEAT_FAULTS && recent.clone().any(|(_, it)| it.writes(**id))
    };
    for (node, load) in &mut observed.nodes {
        for volume in reports[node].unwritable.iter().filter(is_written) {
            load.volumes_down.insert(*volume);
            let blocked = &load.processes.blocked;
            let running = state.owned_by(*node).filter(|vm| vm.ownership.activated);
            load.served
                .extend(running.map(|vm| vm.id).filter(|vm| !blocked.contains(vm)));
        }
    }
    let echoes = recent.clone().map(|(node, report)| (*node, &report.echoes));
    echo::add_failures(state, &mut observed, &echoes.collect());
    let links = recent.map(|(node, report)| (*node, &report.links[..]));
    observed.link_trouble = links::trouble(state, links);
    observed
}

/// Builds a node's reports, and keeps the CPU counters between them.
#[derive(Debug, Default)]
pub struct Reporter {
    counted_at_ns: u64,
    cpu_ns: BTreeMap<u64, u64>,
    demand: BTreeMap<VmId, Average>,
    other: Average,
    histories: CpuHistories,
}

/// A sample of the node's status, from which a report is built.
#[derive(Clone, Debug, Default)]
pub struct Seen {
    /// The time base for CPU use.
    pub monotonic_ns: u64,
    /// The time base for the lease.
    pub boottime_ns: u64,
    pub lease: LeaseView,
    /// CPUs offered to VMs.
    pub cpus: u32,
    /// Volumes that the node cannot reach.
    pub volumes_down: BTreeSet<VolumeId>,
    /// The usage of the Raft log's file system.
    pub disk_permille: u16,
    /// Whether the node lacks an address on the migration networks.
    pub off_networks: bool,
    pub monitors: Vec<Arc<MonitorStatus>>,
    pub trust: TrustReport,
    /// Operations that keep failing.
    pub retries: Vec<Retry>,
    /// The latest sample of the host's contention.
    pub pressure: Arc<Pressure>,
    /// The vCPUs of its VMs, which bound their demand.
    pub vcpus: BTreeMap<VmId, u32>,
    /// The time over which demand is smoothed.
    pub window_ms: u64,
    /// See [`NodeReport::disarmed_since`].
    pub disarmed_since: Option<LogIndex>,
    /// The digest of monitors that the leader last acknowledged.
    pub acknowledged_digest: u64,
}

impl Reporter {
    /// Creates a reporter that adds its samples to these histories.
    pub(crate) fn recording(histories: CpuHistories) -> Reporter {
        Reporter {
            histories,
            ..Reporter::default()
        }
    }

    pub fn report(&mut self, seen: Seen) -> NodeReport {
        if seen.monotonic_ns.saturating_sub(self.counted_at_ns) >= CPU_WINDOW_NS {
            self.count(&seen);
        }
        let vm_cpu_milli: BTreeMap<VmId, u32> = self
            .demand
            .iter()
            .map(|(vm, demand)| (*vm, demand.value()))
            .collect();
        let permille =
            |milli: u64| u16::try_from(milli / u64::from(seen.cpus.max(1))).unwrap_or(u16::MAX);
        let resident = seen
            .monitors
            .iter()
            .filter(|status| !is_arriving(status))
            .filter_map(|status| {
                let mib = status.usage.as_ref()?.memory_resident_bytes >> 20;
                (mib > 0).then(|| (VmId(status.vm_id), u32::try_from(mib).unwrap_or(u32::MAX)))
            });
        let monitors = seen.monitors.iter().map(|status| MonitorStatus {
            // Confinement measures are half of a status and never change; `node check` fetches them directly.
            measures: Vec::new(),
            // Only this node's history uses these counters.
            disk_io: Vec::new(),
            ..(**status).clone()
        });
        let monitors: Vec<MonitorStatus> = monitors.collect();
        let monitors_digest = digest(&monitors);
        let monitors_omitted = monitors_digest == seen.acknowledged_digest;
        let left_ns = seen.lease.deadline_ns.saturating_sub(seen.boottime_ns);
        NodeReport {
            received_ns: 0,
            age_ms: 0,
            lease_slack_ms: seen.lease.slack_ms,
            lease_left_ms: left_ns / 1_000_000,
            without_lease_ms: None,
            cpu_permille: permille(vm_cpu_milli.values().map(|milli| u64::from(*milli)).sum()),
            other_cpu_permille: permille(self.other.value().into()),
            memory_pressure_permille: seen.pressure.memory_permille,
            vm_memory_mib: resident.collect(),
            served: if seen.volumes_down.is_empty() {
                BTreeSet::new()
            } else {
                seen.monitors.iter().filter_map(served).collect()
            },
            volumes_down: seen.volumes_down,
            volumes_reached: None,
            disk_permille: seen.disk_permille,
            off_networks: seen.off_networks,
            vm_cpu_milli,
            monitors: if monitors_omitted {
                Vec::new()
            } else {
                monitors
            },
            monitors_digest,
            monitors_omitted,
            disarmed_since: seen.disarmed_since,
            trust: seen.trust,
            retries: seen.retries,
            links: Vec::new(),
            uplinks: BTreeMap::new(),
            echoes: BTreeMap::new(),
            unwritable: BTreeSet::new(),
            processes: Processes::default(),
            failing_parts: BTreeMap::new(),
            expiring_certificates: BTreeMap::new(),
            host: Arc::default(),
            memory_total_mib: None,
            state_digest: None,
        }
    }

    fn count(&mut self, seen: &Seen) {
        let passed_ns = seen.monotonic_ns.saturating_sub(self.counted_at_ns).max(1);
        let passed_ms = passed_ns / 1_000_000;
        let (counters, averages) = (
            std::mem::take(&mut self.cpu_ns),
            std::mem::take(&mut self.demand),
        );
        let (mut running_milli, mut samples) = (0u32, BTreeMap::new());
        for status in &seen.monitors {
            let Some(usage) = &status.usage else {
                continue;
            };
            self.cpu_ns.insert(status.nonce, usage.cpu_ns);
            let Some(before) = counters.get(&status.nonce) else {
                continue;
            };
            let run =
                u128::from(usage.cpu_ns.saturating_sub(*before)) * 1_000 / u128::from(passed_ns);
            let (vm, run) = (VmId(status.vm_id), u32::try_from(run).unwrap_or(u32::MAX));
            running_milli = running_milli.saturating_add(run);
            if !is_arriving(status) {
                // Several threads can wait at once, but the guest could use no more than its vCPUs.
                let most = seen
                    .vcpus
                    .get(&vm)
                    .map_or(run, |vcpus| run.max(vcpus.saturating_mul(1_000)));
                let wait = seen
                    .pressure
                    .wait_milli
                    .get(&status.nonce)
                    .copied()
                    .unwrap_or(0);
                let mut average = averages.get(&vm).copied().unwrap_or_default();
                let milli = run.saturating_add(wait).min(most);
                average.record(milli, passed_ms, seen.window_ms);
                self.demand.insert(vm, average);
                // The monitor of a migration's source outlives the cutover.
                if status.phase() == Phase::Running && seen.vcpus.contains_key(&vm) {
                    samples.insert(vm, milli);
                }
            }
        }
        if self.counted_at_ns > 0 {
            self.histories.record(&samples, passed_ms);
            // CPUs that the node does not offer are there for the other programs.
            let reserved_milli = seen
                .pressure
                .cpus
                .saturating_sub(seen.cpus)
                .saturating_mul(1_000);
            let other = seen
                .pressure
                .busy_milli
                .saturating_sub(running_milli)
                .saturating_sub(reserved_milli);
            self.other.record(other, passed_ms, seen.window_ms);
        }
        self.counted_at_ns = seen.monotonic_ns;
    }
}

/// Whether a monitor is still receiving its VM, whose demand it does not show yet.
fn is_arriving(status: &MonitorStatus) -> bool {
    matches!(status.phase(), Phase::Incoming | Phase::Complete)
}

fn digest(monitors: &[MonitorStatus]) -> u64 {
    let mut bytes = Vec::new();
    for status in monitors {
        let stable = MonitorStatus {
            usage: None,
            lease_deadline_ns: 0,
            ..status.clone()
        };
        bytes.extend(stable.encode_length_delimited_to_vec());
    }
    xxhash_rust::xxh3::xxh3_64(&bytes).max(1)
}

/// Returns the monitor's VM if it runs and its disks respond.
pub(super) fn served(monitor: &Arc<MonitorStatus>) -> Option<VmId> {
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
    fn cpu_use_is_counted_per_monitor() {
        let mut reporter = Reporter::default();
        let first = reporter.report(seen(10 * S, vec![monitor(1, 7, 3 * S), monitor(2, 8, S)]));
        assert!(first.vm_cpu_milli.is_empty(), "nothing to compare with yet");
        // VM 7 has used one CPU for two seconds. VM 8 has a new monitor, and so no earlier counter.
        let then = vec![monitor(1, 7, 5 * S), monitor(3, 8, 9 * S)];
        let second = reporter.report(seen(12 * S, then));
        assert_eq!(second.vm_cpu_milli, BTreeMap::from([(VmId(7), 1_000)]));
        assert_eq!(second.cpu_permille, 250, "one of four processors");
        // The averaging interval has not passed yet.
        let third = reporter.report(seen(12 * S + S / 2, vec![monitor(1, 7, 7 * S)]));
        assert_eq!(third.cpu_permille, 250);
    }

    #[test]
    fn demand_is_capped_and_smoothed() {
        let mut reporter = Reporter::default();
        let mut report = |second: u64, cpu_ns, wait_milli| {
            let pressure = Pressure {
                wait_milli: [(1, wait_milli)].into(),
                busy_milli: 2_250,
                cpus: 4,
                memory_permille: 0,
            };
            reporter.report(Seen {
                pressure: Arc::new(pressure),
                vcpus: [(VmId(7), 1)].into(),
                window_ms: 180_000,
                ..seen(second * S, vec![monitor(1, 7, cpu_ns)])
            })
        };
        report(1, 0, 0);
        let starved = report(2, S / 4, 3_000);
        assert_eq!(
            (starved.vm_cpu_milli[&VmId(7)], starved.other_cpu_permille),
            (1_000, 500)
        );
        assert_eq!(report(3, S / 4, 0).vm_cpu_milli[&VmId(7)], 500);
    }

    #[test]
    fn remaining_lease_is_never_negative() {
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
