//! Whatever a hypervisor lets run, the network hears a machine's owner alone, and not after *quiet*: the successor would know
//! nothing of what was said. And it takes a fault of the hypervisor's own for that to depend on the carrier.

use crate::hypervisor::Cause;
use crate::monitor::Monitor;
use crate::world::{World, node_id};

/// What is wrong with a frame of that guest that has got out.
pub fn on_the_network(
    world: &World,
    node: usize,
    monitor: &Monitor,
) -> Option<(&'static str, String)> {
    let vm = monitor.vm;
    let record = world.truth.state.vms.get(&vm);
    let owner = record.and_then(|record| record.ownership.owner);
    let why = match (owner == Some(node_id(node)), monitor.said_quiet) {
        (false, _) => "does not own it",
        (true, true) => "said quiet",
        (true, false) => return None,
    };
    let what = format!("a frame of {vm} leaves n{}, which {why}", node + 1);
    Some(("only the owner sends", what))
}

/// What is wrong with one that found no carrier.
pub fn kept_in(node: usize, monitor: &Monitor, cause: Cause) -> Option<(&'static str, String)> {
    (cause != Cause::Fault).then(|| {
        let (vm, node) = (monitor.vm, node + 1);
        let what = format!("only its tap keeps a frame of {vm} on n{node} in: {cause:?}");
        ("gates are the second line", what)
    })
}
