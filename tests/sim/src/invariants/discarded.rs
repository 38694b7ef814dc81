//! A monitor that the log lets run is not ended: only what the log has given elsewhere, has told to leave, or stopped, is.

use cluster_model::node::phase::Phase;
use cluster_model::{ClusterState, Desired, Liveness, Vm};

use crate::world::{World, node_id};

/// Takes down whom the log tells to end a guest at once: also when it has thought better of it, before it is done.
pub fn note(world: &mut World) {
    let truth = &mut world.truth;
    let at_once = truth.state.vms.values().filter(|vm| {
        vm.leaves
            || vm.stop_forced && vm.desired == Desired::Stopped
            || memory_lost(&truth.state, vm)
    });
    truth
        .to_end
        .extend(at_once.map(|vm| (vm.id, vm.ownership.token)));
}

/// Whether who has memory of a machine that runs elsewhere has died, or is taken for dead.
fn memory_lost(state: &ClusterState, vm: &Vm) -> bool {
    vm.remainder.as_ref().is_some_and(|left| {
        let node = state.nodes.get(&left.with);
        left.lost.is_some() || node.is_none_or(|node| node.liveness != Liveness::Up)
    })
}

/// Checks a monitor that its node is about to end, as it believes, by the log.
pub fn check(world: &mut World, node: usize, nonce: u64) {
    let Some(monitor) = world.hosts[node].monitors.get(&nonce) else {
        return;
    };
    let Some(record) = world.truth.state.vms.get(&monitor.vm) else {
        return;
    };
    let has_guest = matches!(
        monitor.phase,
        Phase::Running | Phase::Frozen | Phase::Stopping | Phase::Quiet { .. } | Phase::Complete
    );
    let told = world.truth.to_end.contains(&(monitor.vm, monitor.token));
    let owner = record.ownership.owner == Some(node_id(node));
    let current = monitor.token == record.ownership.token;
    if has_guest && owner && current && !told && record.desired == Desired::Running {
        let what = format!(
            "{} is {:?} on n{} under {}, the log's token, and is ended",
            monitor.vm,
            monitor.phase,
            node + 1,
            monitor.token
        );
        world.violate("ended by the log only", what);
    }
}
