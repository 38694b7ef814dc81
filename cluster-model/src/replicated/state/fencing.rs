//! Tracks VMs on unfenced storage, which fail over only once their lost host is known to be off.
//!
//! ```text
//!  node lost, volume of fence class none ─► held; Vm::unfenced names the host and its incarnation
//!      a fence agent powers the host off and verifies it ─┐
//!      an administrator confirms that it is off ──────────┼─► HostOff ─► started elsewhere
//!      the host returns with a new incarnation ───────────┘
//! ```

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::ids::{Incarnation, NodeId};
use crate::replicated::state::{ClusterState, Key, Liveness};

/// An incarnation (one boot) of a host that may still run a VM and write its disks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Unfenced {
    pub node: NodeId,
    pub incarnation: Incarnation,
}

impl ClusterState {
    /// Returns the lost hosts that must be powered off before their VMs can fail over.
    pub fn to_switch_off(&self) -> BTreeSet<Unfenced> {
        let waits = self.vms.with(Key::Unfenced).filter_map(|vm| vm.unfenced);
        waits.filter(|host| self.is_lost(host)).collect()
    }

    /// Whether this incarnation is the host's latest one, and is lost.
    pub(crate) fn is_lost(&self, host: &Unfenced) -> bool {
        self.nodes.get(&host.node).is_some_and(|node| {
            node.incarnation == host.incarnation
                && matches!(node.liveness, Liveness::Lost | Liveness::Quarantined)
        })
    }
}
