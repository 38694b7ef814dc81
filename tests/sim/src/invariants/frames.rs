//! Only a VM's owner sends network frames, and none after *quiet*, because the destination would not know about them.
//! This may depend on the tap's carrier only if the hypervisor is faulty.

use crate::hypervisor::Cause;
use crate::monitor::Monitor;
use crate::world::{World, node_id};

/// Returns the violation, if any, for a frame that reached the network.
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

/// Returns the violation, if any, for a frame that the missing carrier blocked.
pub fn kept_in(node: usize, monitor: &Monitor, cause: Cause) -> Option<(&'static str, String)> {
    (cause != Cause::Fault).then(|| {
        let (vm, node) = (monitor.vm, node + 1);
        let what = format!("only its tap keeps a frame of {vm} on n{node} in: {cause:?}");
        ("gates are the second line", what)
    })
}
