//! At most one copy of a VM executes, and only on its committed owner. VMs with `run-until-fenced` are exempt.
//! A former owner may continue on its storage lease, but never beside another copy.

use super::storage_leases;
use crate::monitor::Monitor;
use crate::world::{World, node_id};

pub fn check(world: &mut World) {
    let mut executing = world.executing();
    let wrong = executing.find_map(|(node, monitor)| judge(world, node, monitor));
    drop(executing);
    if let Some((invariant, what)) = wrong {
        world.violate(invariant, what);
    }
}

/// Returns the violation, if any, for a guest that executes on `node`.
fn judge(world: &World, node: usize, monitor: &Monitor) -> Option<(&'static str, String)> {
    let vm = monitor.vm;
    let said_quiet = monitor.said_quiet.then(|| {
        let what = format!("{vm} executes on n{} and said quiet", node + 1);
        ("quiet binds", what)
    });
    // Such a guest may run beside its successor. The storage invariants check that it cannot write.
    if monitor.runs_until_fenced {
        return said_quiet;
    }
    let another = world
        .executing()
        .find(|(at, other)| other.vm == vm && (*at, other.nonce) != (node, monitor.nonce));
    if let Some((other, _)) = another {
        let what = format!("{vm} executes on n{} and on n{}", node + 1, other + 1);
        return Some(("one running copy", what));
    }
    if storage_leases::is_held(world, monitor) {
        return said_quiet;
    }
    let Some(record) = world.truth.state.vms.get(&vm) else {
        let what = format!("{vm} executes on n{} and is not in the log", node + 1);
        return Some(("only the owner runs", what));
    };
    let record = &record.ownership;
    let owner = record.owner == Some(node_id(node));
    if !owner || monitor.token > record.token || monitor.token < record.image {
        let what = format!(
            "{vm} executes on n{} under {}; the log says {:?} under {} since {}",
            node + 1,
            monitor.token,
            record.owner,
            record.token,
            record.since
        );
        return Some(("only the owner runs", what));
    }
    said_quiet
}
