//! A node's remaining monitors end soon after the log marks it as drained.

use cluster_model::{ClusterState, MaintenanceState};

use crate::world::{World, node_id};

/// The limit in daemon ticks, of which there are ten per second.
const TICKS_MAX: u32 = 150;

/// Counts the ticks for which the current daemon has known that it is drained and still has monitors.
pub fn check(world: &mut World, node: usize) {
    let host = &world.hosts[node];
    let Some(daemon) = &host.daemon else {
        return;
    };
    let is_drained = |state: &ClusterState| {
        let known = state.nodes.get(&node_id(node));
        known.is_some_and(|known| known.duty == MaintenanceState::Drained)
    };
    // A daemon that restarts without a quorum can lag behind the end of the drain, and must keep its newer monitors.
    let keeps =
        is_drained(&daemon.state) && is_drained(&world.truth.state) && !host.monitors.is_empty();
    let life = daemon.life;
    let (of, looks) = world.truth.kept.entry(node).or_default();
    *looks = if keeps && *of == life { *looks + 1 } else { 0 };
    *of = life;
    if *looks > TICKS_MAX {
        let monitors = world.hosts[node].monitors.values();
        let left: Vec<_> = monitors
            .map(|monitor| (monitor.vm, monitor.phase))
            .collect();
        let what = format!("n{} is drained, and has {left:?}", node + 1);
        world.violate("a drained node has no process", what);
    }
}
