//! Decides whether something else may be using the disks of a VM that has no owner.

use crate::feature_levels::PREPARED_DISKS;
use crate::ids::NodeId;
use crate::replicated::state::{ClusterState, FormerOwner, Liveness, NodeRole, OwnershipCause, Vm};
use crate::text::text;

impl ClusterState {
    /// Whether a lost host may still write the VM's disks, because their storage cannot reject it, or does not yet.
    pub(crate) fn lost_host_may_write(&self, vm: &Vm) -> bool {
        let was_lost = vm.ownership.cause == OwnershipCause::NodeLost
            && !vm.lost_host_is_off
            && !self.fence_allows_failover(vm);
        let is_recorded = || vm.unfenced.is_some() || self.unconfirmed_host(vm).is_some();
        was_lost
            || self.former_node(vm).is_some()
            || (self.level >= PREPARED_DISKS && is_recorded())
    }

    /// The node that may still run a VM without an owner on a storage lease.
    pub fn former_owner(&self, vm: &Vm) -> Option<FormerOwner> {
        let former = self.scheduling.former_owners.get(&vm.id).copied();
        former.filter(|_| vm.ownership.owner.is_none())
    }

    /// The former owner, unless it was removed: it could then not be confirmed off.
    pub(crate) fn former_node(&self, vm: &Vm) -> Option<NodeId> {
        let node = self.former_owner(vm)?.node;
        self.nodes.contains_key(&node).then_some(node)
    }

    /// The nodes that may end a former owner's storage lease. Learners qualify only if no voter can.
    pub(crate) fn revokers(&self, vm: &Vm) -> Vec<NodeId> {
        let reaches = |node: NodeId| {
            let mut volumes = vm.disks.iter().map(|disk| self.volumes.get(&disk.volume));
            volumes.all(|volume| volume.is_some_and(|volume| volume.reaches(node)))
        };
        let able = |role: NodeRole| {
            let up =
                (self.nodes.values()).filter(|it| it.role == role && it.liveness == Liveness::Up);
            Vec::from_iter(up.map(|it| it.id).filter(|id| reaches(*id)))
        };
        Some(able(NodeRole::Voter))
            .filter(|it| !it.is_empty())
            .unwrap_or_else(|| able(NodeRole::Learner))
    }

    /// The lost node that ran the VM on storage without a fence, unless it is known to be off.
    pub(crate) fn unconfirmed_host(&self, vm: &Vm) -> Option<NodeId> {
        if vm.ownership.owner.is_some() || self.fence_allows_failover(vm) {
            return None;
        }
        let writers = self.scheduling.lost_writers.iter();
        let recorded = writers.filter(|(_, vms)| vms.contains(&vm.id));
        let mut hosts = (recorded.map(|(node, _)| *node)).chain(vm.unfenced.map(|host| host.node));
        hosts.find(|node| {
            let liveness = self.nodes.get(node).map(|node| node.liveness);
            matches!(liveness, Some(Liveness::Lost | Liveness::Quarantined))
        })
    }

    /// From level 4, explains why the VM's disks may not be changed or moved, and how to end that.
    pub(crate) fn disk_doubt(&self, vm: &Vm) -> Option<String> {
        let name = &vm.name;
        if self.level < PREPARED_DISKS {
            None
        } else if let Some(node) = self.unconfirmed_host(vm) {
            Some(text!(LostHostMayWrite, name, node = self.node_label(node)))
        } else if let Some(node) = self.former_node(vm) {
            Some(text!(FormerOwnerMayRun, name, node = self.node_label(node)))
        } else if self.lost_host_may_write(vm) {
            Some(text!(FormerHostMayWrite, name))
        } else {
            // A comparison or a corrected list of disks comes first, and may remove the doubt.
            (vm.unheard.is_some() && vm.stale.is_none()).then(|| text!(DisksMayBeReused, name))
        }
    }
}
