//! Defines what the planners know from heartbeats, in addition to the replicated state.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::ceph::CephObservation;
use crate::ids::{NodeId, VmId, VolumeId};
use crate::replicated::state::{ClusterState, Liveness, Node, Vm};
use crate::scheduling::history::CpuEstimate;
use crate::scheduling::redundancy::Redundancy;

/// A host is under memory pressure if its tasks wait for memory for this share of the time. The balancer then counts a
/// fifth of its memory as additional load.
pub(crate) const PRESSURE_PERMILLE: u16 = 100;
/// An overcommitted host is about to swap when its VMs use this much of its memory.
const MEMORY_FULL_PERCENT: u64 = 90;

/// The planners' input from heartbeats. This is soft state: it improves plans, and safety does not depend on it.
/// The leader builds it ([`Observed::of`]) for its own planners and for dry runs.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Observed {
    pub nodes: BTreeMap<NodeId, NodeLoad>,
    /// Each VM's CPU use, in thousandths of a CPU.
    pub vm_cpu_milli: BTreeMap<VmId, u32>,
    /// The host memory that each VM uses.
    #[serde(default)]
    pub vm_memory_mib: BTreeMap<VmId, u32>,
    /// The faults that isolated nodes report through shared storage.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub isolated: BTreeMap<NodeId, NodeLoad>,
    /// VMs whose guest agent answers.
    #[serde(default)]
    pub agents: BTreeSet<VmId>,
    /// Nodes that are up according to the log, but have missed heartbeats.
    #[serde(default)]
    pub silent: BTreeSet<NodeId>,
    /// The leader's wall clock, in ms since the Unix epoch; 0: unknown.
    #[serde(default)]
    pub at_ms: u64,
    /// Describes the failed links of the cluster networks, if there are any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub link_trouble: Option<String>,
    /// The expected CPU demand of the VMs that have a history.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub vm_cpu_estimates: BTreeMap<VmId, CpuEstimate>,
    /// The measured speed of the migration network, if a node has tested it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub link_bytes_s: Option<u64>,
    /// Like [`NodeLoad::expiring_certificates`], for the certificates in the replicated state.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub expiring_certificates: BTreeMap<String, String>,
    /// The latest report about each RBD volume. It is empty and outdated if Ceph stays silent to a new leader.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub ceph: BTreeMap<VolumeId, CephObservation>,
    /// The storage of an offline plan, which has no reports from Ceph.
    #[serde(skip)]
    pub described_storage: Vec<Redundancy>,
    /// The replicated VMs that wait for the other cluster's answer before they start.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub awaiting_peers: BTreeSet<VmId>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct NodeLoad {
    /// Processor load, thousandths of all its processors.
    pub cpu_permille: u16,
    /// Volumes that it does not reach at the moment.
    pub volumes_down: BTreeSet<VolumeId>,
    /// The usage of the disk that holds the Raft log.
    #[serde(default)]
    pub disk_permille: u16,
    /// VMs whose disks still respond, reported when a volume is unreachable.
    #[serde(default)]
    pub served: BTreeSet<VmId>,
    /// Whether the node lacks an address on the migration networks.
    #[serde(default)]
    pub off_networks: bool,
    /// The share of its offered CPUs that programs other than its VMs use, in thousandths.
    #[serde(default)]
    pub other_cpu_permille: u16,
    /// The share of time in which tasks on its host wait for memory, in thousandths.
    #[serde(default)]
    pub memory_pressure_permille: u16,
    /// Volumes that have answered it since its daemon started; `None` if it does not report them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub volumes_reached: Option<BTreeSet<VolumeId>>,
    /// For each bridge that VMs use and that has an uplink here: for how long the uplink has been down in ms, or
    /// `None` if it is up. 0 means that it has returned too recently to be trusted.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub uplinks: BTreeMap<String, Option<u64>>,
    #[serde(default, skip_serializing_if = "Processes::is_default")]
    pub processes: Processes,
    /// The cause and the remedy for each broken optional part, by its name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub failing_parts: BTreeMap<String, String>,
    /// The date and the remedy for each certificate that expires soon, by its name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub expiring_certificates: BTreeMap<String, String>,
    /// The part of its memory for VMs that Ceph's OSDs need.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub osd_reserve_mib: u64,
}

pub(super) fn is_zero(amount: &u64) -> bool {
    *amount == 0
}

/// The condition of the processes that a node's daemon supervises.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Processes {
    /// Whether the storage broker does not answer.
    pub is_broker_down: bool,
    /// The number of monitors that are starting.
    pub starting: u32,
    /// VMs whose last start failed recently, for lack of time or of the host's resources.
    pub unstarted: BTreeSet<VmId>,
    /// VMs whose monitor does not answer.
    pub silent: BTreeSet<VmId>,
    /// VMs whose disks wait for their storage.
    pub blocked: BTreeSet<VmId>,
}

impl Processes {
    fn is_default(&self) -> bool {
        *self == Processes::default()
    }
}

impl NodeLoad {
    /// Whether the host fails to meet a need that a VM may have.
    pub(crate) fn has_fault(&self) -> bool {
        self.uplinks.values().any(Option::is_some)
            || !self.volumes_down.is_empty()
            || self.processes.is_broker_down
            || !self.processes.unstarted.is_empty()
    }

    /// Whether the node reaches a volume; `None` until its probes have a result.
    pub(crate) fn reaches(&self, volume: VolumeId) -> Option<bool> {
        if self.volumes_down.contains(&volume) {
            return Some(false);
        }
        let reached = self.volumes_reached.as_ref();
        reached
            .is_none_or(|it| it.contains(&volume))
            .then_some(true)
    }
}

/// The parts of a node's last report that planners use.
#[derive(Clone, Copy, Debug)]
pub struct Reported<'r> {
    /// Processor load, thousandths of all its processors.
    pub cpu_permille: u16,
    /// Volumes that it does not reach.
    pub volumes_down: &'r BTreeSet<VolumeId>,
    /// The usage of the disk that holds the Raft log.
    pub disk_permille: u16,
    /// VMs whose disks still respond, reported when a volume is unreachable.
    pub served: &'r BTreeSet<VmId>,
    /// Whether the node lacks an address on the migration networks.
    pub off_networks: bool,
    /// Each VM's CPU use, in thousandths of a CPU.
    pub vm_cpu_milli: &'r BTreeMap<VmId, u32>,
}

impl Observed {
    /// Combines the nodes' latest reports.
    ///
    /// A report of any age counts until its node is lost or removed. Both ends report a migrating VM, but only the
    /// owner counts.
    pub fn of<'r>(
        state: &ClusterState,
        reports: impl IntoIterator<Item = (NodeId, Reported<'r>)>,
    ) -> Observed {
        let mut observed = Observed::default();
        for (id, report) in reports {
            let up = |node: &Node| node.liveness == Liveness::Up;
            if !state.nodes.get(&id).is_some_and(up) {
                continue;
            }
            observed.nodes.insert(
                id,
                NodeLoad {
                    cpu_permille: report.cpu_permille,
                    volumes_down: report.volumes_down.clone(),
                    disk_permille: report.disk_permille,
                    served: report.served.clone(),
                    off_networks: report.off_networks,
                    ..NodeLoad::default()
                },
            );
            for (vm, milli) in report.vm_cpu_milli {
                let owner = state.vms.get(vm).and_then(|vm| vm.ownership.owner);
                if owner == Some(id) {
                    observed.vm_cpu_milli.insert(*vm, *milli);
                }
            }
        }
        observed
    }

    /// A node's last report, by whichever way it came.
    pub(crate) fn report(&self, node: NodeId) -> Option<&NodeLoad> {
        self.nodes.get(&node).or_else(|| self.isolated.get(&node))
    }

    /// The time since an entry was proposed. If the clock was set back, a wait ends early instead of late.
    pub(crate) fn elapsed_ms(&self, since_ms: u64) -> u64 {
        match self.at_ms {
            0 => 0,
            now_ms => now_ms.abs_diff(since_ms),
        }
    }

    /// Whether overcommit is suspended on a node, because its VMs really use its memory or its host waits for memory.
    pub(crate) fn is_short_of_memory(&self, state: &ClusterState, node: &Node) -> bool {
        if state.settings.memory_overcommit_percent <= 100 {
            return false;
        }
        let measured = state
            .owned_by(node.id)
            .filter_map(|vm| self.vm_memory_mib.get(&vm.id));
        let used_mib: u64 = measured.map(|mib| u64::from(*mib)).sum();
        let load = self.nodes.get(&node.id);
        load.is_some_and(|load| load.memory_pressure_permille >= PRESSURE_PERMILLE)
            || used_mib * 100 / MEMORY_FULL_PERCENT >= state.memory_physical_mib(node)
    }

    pub(crate) fn has_osd_reserve(&self) -> bool {
        self.nodes.values().any(|load| load.osd_reserve_mib > 0)
    }

    /// Reduces a node's memory limit by the share of Ceph's OSDs; `None` if they need none of it.
    pub(crate) fn limit_beside_osds_mib(
        &self,
        state: &ClusterState,
        node: &Node,
        limit_mib: u64,
    ) -> Option<u64> {
        let load = self
            .nodes
            .get(&node.id)
            .filter(|it| it.osd_reserve_mib > 0)?;
        let physical_mib = state.memory_physical_mib(node);
        let left_mib = physical_mib.saturating_sub(load.osd_reserve_mib);
        // Overcommit applies only to what the OSDs leave.
        limit_mib.saturating_mul(left_mib).checked_div(physical_mib)
    }

    /// Describes why a redefinition may not add memory to a running VM now. `apply` cannot know the real usage.
    pub fn growth_obstacle(&self, state: &ClusterState, after: &Vm) -> Option<String> {
        let before = state.vms.get(&after.id)?;
        let node = state.nodes.get(&before.ownership.owner?)?;
        let added_mib = (state.footprint_mib(after)).saturating_sub(state.footprint_mib(before));
        let overcommits =
            state.memory_committed_mib(node.id) + added_mib > state.memory_physical_mib(node);
        let grows = after.spec.memory_mib > before.spec.memory_mib;
        (grows && overcommits && self.is_short_of_memory(state, node)).then(|| {
            format!(
                "{} is short of memory and cannot overcommit more; migrate {} or other VMs away first",
                node.name, before.name
            )
        })
    }

    /// The memory that a migration of the VM has to copy at least once.
    pub(crate) fn used_mib(&self, vm: &Vm) -> u64 {
        let measured = self.vm_memory_mib.get(&vm.id);
        measured.map_or(vm.spec.memory_mib, |mib| {
            u64::from(*mib).min(vm.spec.memory_mib)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::World;

    #[test]
    fn only_live_nodes_and_owners_count() {
        let mut world = World::new(3, 1_024);
        let vm = world.running("a", 64, NodeId(1));
        let down = BTreeSet::from([world.volume()]);
        let milli = |milli| BTreeMap::from([(vm, milli)]);
        let (at_home, elsewhere) = (milli(700), milli(20));
        let nobody = BTreeSet::new();
        let reports = [
            (NodeId(1), 100, &down, &at_home),
            (NodeId(2), 200, &down, &elsewhere),
            // A removed node.
            (NodeId(99), 300, &down, &elsewhere),
        ];
        let observed = |world: &World| {
            let reports = reports.map(|(node, cpu_permille, volumes_down, vm_cpu_milli)| {
                let report = Reported {
                    cpu_permille,
                    volumes_down,
                    disk_permille: 0,
                    served: &nobody,
                    off_networks: false,
                    vm_cpu_milli,
                };
                (node, report)
            });
            Observed::of(&world.state, reports)
        };
        let now = observed(&world);
        let nodes: Vec<NodeId> = now.nodes.keys().copied().collect();
        assert_eq!(nodes, [NodeId(1), NodeId(2)]);
        assert_eq!(now.nodes[&NodeId(2)].volumes_down, down);
        assert_eq!(now.nodes[&NodeId(2)].cpu_permille, 200);
        assert_eq!(now.vm_cpu_milli, at_home);

        world.lose(NodeId(1));
        let after = observed(&world);
        assert_eq!(after.nodes.keys().collect::<Vec<_>>(), [&NodeId(2)]);
        assert_eq!(after.vm_cpu_milli, BTreeMap::new(), "nobody owns it now");
    }
}
