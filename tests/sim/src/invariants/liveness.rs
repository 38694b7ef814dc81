//! After the faults end, every VM that should run does, all migrations and drains finish, and no node keeps a monitor
//! of a VM that it does not own.

use cluster_model::{Desired, MaintenanceState};

use crate::world::{World, node_id};

/// Checks the world at its end.
pub fn check(world: &mut World) {
    let state = world.truth.state.clone();
    if let Some(migration) = state
        .migrations
        .values()
        .find(|migration| migration.is_open())
    {
        return world.violate("every migration ends", format!("{migration:?}"));
    }
    let drains = |node: &&cluster_model::Node| node.duty == MaintenanceState::Draining;
    if let Some(node) = state.nodes.values().find(drains) {
        let left: Vec<_> = state.owned_by(node.id).map(|vm| &vm.name).collect();
        let what = format!("{} is not empty yet: {left:?}", node.name);
        return world.violate("every drain ends", what);
    }
    if let Some(left) = state.leftovers.values().find(|left| !left.keep) {
        return world.violate("every deletion ends", format!("{left:?}"));
    }
    if let Some(node) = state.scheduling.isolated.keys().next() {
        return world.violate("every isolation ends", format!("{node} is still isolated"));
    }
    let void = world.hosts.iter().enumerate().find_map(|(node, host)| {
        // A removed node no longer receives the log.
        let is_member = state.nodes.contains_key(&node_id(node));
        let monitors = host.monitors.values().filter(|_| is_member);
        let owner = |vm| state.vms.get(&vm).and_then(|known| known.ownership.owner);
        let mut void = monitors.filter(|monitor| owner(monitor.vm) != Some(node_id(node)));
        void.next().map(|monitor| (node, monitor.vm, monitor.phase))
    });
    if let Some((node, vm, phase)) = void {
        let what = format!(
            "n{} has one of {vm}, which is not its own: it is {phase}",
            node + 1
        );
        return world.violate("void monitors end", what);
    }
    let undeleted = world.truth.undeleted.clone();
    for vm in state.vms.records().filter(|vm| !undeleted.contains(&vm.id)) {
        // A former owner that cannot reach its storage may still run a copy with `run-until-fenced`.
        let runs = world.executing().find(|(node, monitor)| {
            monitor.phase.is_running()
                && monitor.vm == vm.id
                && vm.ownership.owner == Some(node_id(*node))
        });
        if vm.desired == Desired::Running && vm.held.is_none() && runs.is_none() {
            let monitors: Vec<String> = world
                .hosts
                .iter()
                .enumerate()
                .flat_map(|(node, host)| {
                    host.monitors
                        .values()
                        .filter(|monitor| monitor.vm == vm.id)
                        .map(move |monitor| {
                            format!("n{}: {:?} under {}", node + 1, monitor.phase, monitor.token)
                        })
                })
                .collect();
            let what = format!(
                "{} does not run at the end, 60 s after the last trouble: {:?}; monitors {monitors:?}",
                vm.name, vm.ownership
            );
            return world.violate("every machine comes back", what);
        }
        if runs.is_some() && state.growth_due(vm) {
            let what = format!("{}: {:?}", vm.name, vm.disks);
            return world.violate("every disk grows to the size that was asked for", what);
        }
        let kept = runs.map(|(_, monitor)| monitor.snapshots.clone());
        if let Some(kept) = kept.filter(|kept| state.snapshots_due(vm, kept)) {
            let what = format!("{}: {:?}, and {kept:?} are kept up", vm.name, vm.snapshots);
            return world.violate("every snapshot is taken or goes", what);
        }
        let deleted = vm.snapshots.iter().find(|snapshot| snapshot.deleted);
        if let Some(deleted) = deleted.filter(|_| state.active_migration(vm.id).is_none()) {
            let what = format!("{}: {deleted:?}", vm.name);
            return world.violate("every deleted snapshot is merged", what);
        }
        if let Some(why) = &vm.held {
            return world.violate(
                "every machine comes back",
                format!("{} is held: {}", vm.name, cluster_model::worded(why)),
            );
        }
    }
}
