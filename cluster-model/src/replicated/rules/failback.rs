//! Selects the VMs that a failback returns to their node.

use std::cmp::Reverse;

use crate::replicated::state::{ClusterState, Desired, Failback, Key, Vm};

/// Returns the VMs that have yet to return, highest priority first. Stopped, held and manually migrated VMs are
/// excluded.
pub fn away<'s>(state: &'s ClusterState, failback: &Failback) -> Vec<&'s Vm> {
    let mut away: Vec<&Vm> = state
        .vms
        .with(Key::Home(failback.node))
        .filter(|vm| {
            vm.ownership.owner != Some(failback.node)
                && vm.desired == Desired::Running
                && vm.held.is_none()
                && !failback.stays.contains_key(&vm.id)
        })
        .collect();
    away.sort_by_key(|vm| (Reverse(vm.spec.priority), vm.id));
    away
}
