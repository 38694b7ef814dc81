//! The nodes' soft state from their heartbeats, which API views add to the replicated state.

use std::collections::{BTreeMap, BTreeSet};

use cluster_model::cluster::alert::{ActiveAlert, Reader};
use cluster_model::{
    ClusterState, LogIndex, NodeId, NodeLoad, Object, Observed, Vm, VmId, VolumeId,
};
use proto::monitor::{MonitorStatus, Phase};

use crate::resources::host::retries::Retry;

/// The soft state of every node that has sent a heartbeat recently.
#[derive(Clone, Debug, Default)]
pub struct SoftState {
    pub nodes: BTreeMap<NodeId, NodeSoftState>,
    /// The reason that the leader's reports, and so all other nodes, are missing.
    pub unknown: Option<String>,
}

/// The soft state of one node.
#[derive(Clone, Debug, Default)]
pub struct NodeSoftState {
    /// The monitors' last reported statuses.
    pub monitors: Vec<MonitorStatus>,
    /// The remaining lease time, if known.
    pub lease_left_ms: Option<i64>,
    /// The lease time that was left at the last renewal.
    pub lease_slack_ms: Option<i64>,
    /// The CPU load, where 1 is all offered CPUs.
    pub cpu_load: f64,
    /// Whether the node has missed renewals but is not yet lost.
    pub suspect: bool,
    /// Whether the node is suspect although its heartbeats arrive.
    pub cannot_renew: bool,
    /// Operations that keep failing.
    pub retries: Vec<Retry>,
    /// The CPU demand of each VM in `monitors`, in thousandths of one CPU.
    pub vm_cpu_milli: BTreeMap<VmId, u32>,
    /// The host memory that each VM in `monitors` uses.
    pub vm_memory_mib: BTreeMap<VmId, u32>,
    /// The volumes that it does not reach.
    pub volumes_down: BTreeSet<VolumeId>,
    /// The disarming of failover that it has followed.
    pub disarmed_since: Option<LogIndex>,
}

impl SoftState {
    /// The part of the planners' input that needs no further request to the leader.
    pub fn observed(&self) -> Observed {
        let load = |node: &NodeSoftState| NodeLoad {
            volumes_down: node.volumes_down.clone(),
            ..NodeLoad::default()
        };
        Observed {
            nodes: self
                .nodes
                .iter()
                .map(|(id, node)| (*id, load(node)))
                .collect(),
            vm_memory_mib: self
                .nodes
                .values()
                .flat_map(|node| node.vm_memory_mib.clone())
                .collect(),
            silent: self.suspect_nodes(),
            ..Observed::default()
        }
    }

    /// The nodes that miss heartbeats or cannot renew their leases.
    pub fn suspect_nodes(&self) -> BTreeSet<NodeId> {
        let suspect = self.nodes.iter().filter(|(_, node)| node.suspect);
        suspect.map(|(id, _)| *id).collect()
    }

    /// A VM's CPU demand, where 1 is all its vCPUs.
    pub fn cpu_load(&self, vm: &Vm) -> f64 {
        let node = vm.ownership.owner.and_then(|owner| self.nodes.get(&owner));
        let milli = node
            .and_then(|node| node.vm_cpu_milli.get(&vm.id))
            .copied()
            .unwrap_or(0);
        f64::from(milli) / 1_000.0 / f64::from(vm.spec.vcpus.max(1))
    }

    /// The monitor of a VM on a node.
    pub fn monitor(&self, node: NodeId, vm: VmId) -> Option<&MonitorStatus> {
        self.nodes
            .get(&node)?
            .monitors
            .iter()
            .filter(|monitor| monitor.vm_id == vm.0)
            // A storage migration within the node has a second, incoming monitor.
            .max_by_key(|monitor| {
                let arrives = matches!(monitor.phase(), Phase::Incoming | Phase::Complete);
                (!arrives, monitor.token)
            })
    }

    /// The last error of an operation that the VM's node keeps retrying.
    pub fn retrying(&self, vm: &Vm) -> Option<&str> {
        let retries = &self.nodes.get(&vm.ownership.owner?)?.retries;
        let retry = retries.iter().find(|retry| retry.vm == Some(vm.id))?;
        Some(&retry.error)
    }

    /// The alert for the operations that a node keeps retrying. A reader with tags sees only those of its VMs.
    pub(super) fn failing_operations(
        &self,
        state: &ClusterState,
        node: NodeId,
        reader: &dyn Reader,
    ) -> Option<ActiveAlert> {
        let is_seen = |retry: &&Retry| match retry.vm {
            Some(vm) => reader.sees_object(state, Object::Vm(vm)),
            None => reader.tags().is_none(),
        };
        let retries = Vec::from_iter(self.nodes.get(&node)?.retries.iter().filter(is_seen));
        let first = retries.first()?;
        let vm = first.vm.and_then(|vm| state.vms.get(&vm));
        let says = format!(
            "{} keeps retrying {}; {}{}",
            state.node_label(node),
            cluster_model::counted(retries.len(), "operation"),
            vm.map(|vm| format!("VM {}: ", vm.name)).unwrap_or_default(),
            reader.quote(&first.error)
        );
        let mut objects = vec![Object::Node(node)];
        objects.extend(retries.iter().filter_map(|it| it.vm.map(Object::Vm)));
        Some(ActiveAlert::new("operation-failing", &objects, says))
    }

    /// Explains why a guest is waiting for storage, with volume names in place of URLs.
    pub fn storage_says(&self, state: &ClusterState, vm: &Vm) -> Option<String> {
        let monitor = self.monitor(vm.ownership.owner?, vm.id)?;
        let volumes = vm
            .disks
            .iter()
            .filter_map(|disk| state.volumes.get(&disk.volume));
        let said = volumes.fold(monitor.storage_says.clone(), |said, volume| {
            said.replace(&volume.url, volume.name.as_str())
        });
        (!said.is_empty()).then_some(said)
    }
}
