//! Defines the records of nodes that may run VMs on storage leases after their node lease has expired.

use serde::{Deserialize, Serialize};

use super::{ClusterState, FenceClass, Vm, Volume};
use crate::ids::{LogIndex, NodeId, Token};

/// A lost node that is alive on shared storage, or that still owns VMs because their storage cannot be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Isolation {
    /// The entry that began it.
    pub(crate) since: LogIndex,
    /// Whether the node's heartbeat on shared storage continues.
    pub(crate) is_alive: bool,
    /// Whether it has counted as a loss towards a quarantine.
    pub(crate) is_counted: bool,
}

/// A node that had the right to run a VM on a storage lease when it lost the VM.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FormerOwner {
    pub node: NodeId,
    /// The newest token that a former owner has held.
    pub token: Token,
    /// Whether the VM was taken from another node too, so that the end of this one proves nothing.
    pub(crate) has_others: bool,
}

impl Volume {
    /// Whether nodes write their heartbeats to this volume.
    pub fn takes_heartbeats(&self) -> bool {
        self.fence.is_enforced() && self.capabilities().has_files
    }
}

impl ClusterState {
    /// Whether a node is silent on the cluster networks, but alive on shared storage.
    pub fn is_isolated(&self, node: NodeId) -> bool {
        (self.scheduling.isolated.get(&node)).is_some_and(|it| it.is_alive)
    }

    /// Whether a VM may run on a storage lease: every next owner must claim its disks, and their storage enforces that.
    pub fn allows_storage_lease(&self, vm: &Vm) -> bool {
        self.settings.storage_leases && !vm.exported && self.has_only_fenced_disks(vm)
    }

    pub(crate) fn has_only_fenced_disks(&self, vm: &Vm) -> bool {
        !vm.disks.is_empty() && self.every_fence(vm, FenceClass::is_enforced)
    }
}
