//! A monitor is ended only if the log has moved, evicted or stopped its VM.

use cluster_model::node::phase::Phase;
use cluster_model::{ClusterState, Desired, Liveness, Vm};

use crate::world::{World, node_id};

/// Records the guests that the log orders to end immediately. The order counts even if it is withdrawn before it
/// executes.
pub fn note(world: &mut World) {
    let truth = &mut world.truth;
    let at_once = truth.state.vms.records().filter(|vm| {
        vm.leaves
            || vm.stop_forced && vm.desired == Desired::Stopped
            || memory_lost(&truth.state, vm)
    });
    truth
        .to_end
        .extend(at_once.map(|vm| (vm.id, vm.ownership.token)));
}

/// Whether a post-copy source has died or was declared lost.
fn memory_lost(state: &ClusterState, vm: &Vm) -> bool {
    vm.remainder.as_ref().is_some_and(|left| {
        let node = state.nodes.get(&left.with);
        left.lost.is_some() || node.is_none_or(|node| node.liveness != Liveness::Up)
    })
}

/// Checks a monitor that its node is about to end because of the log.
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
    let is_requested = world.truth.to_end.contains(&(monitor.vm, monitor.token));
    let owner = record.ownership.owner == Some(node_id(node));
    let current = monitor.token == record.ownership.token;
    if has_guest && owner && current && !is_requested && record.desired == Desired::Running {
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
