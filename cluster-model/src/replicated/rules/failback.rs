//! Selects the VMs that a failback returns to their node.

use std::cmp::Reverse;

use crate::feature_levels::FAILBACK_IN_FLIGHT;
use crate::replicated::state::{ClusterState, Desired, Failback, Key, MigrationCause, Vm};

/// Returns the VMs that have yet to return, highest priority first. Stopped, held and manually migrated VMs are
/// excluded.
pub fn away<'s>(state: &'s ClusterState, failback: &Failback) -> Vec<&'s Vm> {
    let mut away: Vec<&Vm> = state
        .vms
        .with(Key::Home(failback.node))
        .filter(|vm| {
            (vm.ownership.owner != Some(failback.node) || is_leaving(state, vm))
                && vm.desired == Desired::Running
                && vm.held.is_none()
                && !failback.stays.contains_key(&vm.id)
        })
        .collect();
    away.sort_by_key(|vm| (Reverse(vm.spec.priority), vm.id));
    away
}

/// Whether the cluster is migrating the VM to another of its nodes. An uncordon does not cancel an active migration.
fn is_leaving(state: &ClusterState, vm: &Vm) -> bool {
    state.level >= FAILBACK_IN_FLIGHT
        && state.active_migration(vm.id).is_some_and(|migration| {
            migration.cause != MigrationCause::Asked
                && migration.to != migration.from
                && !migration.is_export()
        })
}
