//! A VM's desired state is the one last requested. Simulated guests never shut themselves down.

use cluster_model::{ClusterState, Command};

use crate::world::World;

/// Checks the entry that was just committed.
pub fn check(world: &mut World, before: &ClusterState, command: &Command) {
    if matches!(
        command,
        Command::SetDesired { .. } | Command::ExportDisks { .. }
    ) {
        return;
    }
    let state = &world.truth.state;
    let changed = state.vms.records().find(|vm| {
        let known = before.vms.get(&vm.id);
        // A disk export ends with the monitor that serves it.
        known.is_some_and(|known| known.desired != vm.desired && !known.exported)
    });
    if let Some(vm) = changed {
        let what = format!("{} should be {:?} though nobody asked", vm.id, vm.desired);
        world.violate("what was asked last stands", what);
    }
}
