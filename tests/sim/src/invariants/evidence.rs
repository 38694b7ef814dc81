//! A node is declared lost only when its lease has expired, and so has every monitor's deadline that no storage lease
//! has set. The lease is tracked independently of the production code.

use cluster_model::node::phase::Phase;
use cluster_model::{ClusterState, Command, Liveness, SchedulingCommand};

use crate::world::{MS, World, node_of};

/// Checks the entry that was just committed, if it declares a node lost or takes VMs from an isolated one.
pub fn check(world: &mut World, before: &ClusterState, command: &Command) {
    let (Command::NodeLost { node, .. }
    | Command::Scheduling(
        SchedulingCommand::NodeIsolated { node, .. }
        | SchedulingCommand::UpdateIsolation { node, .. },
    )) = command
    else {
        return;
    };
    let state = &world.truth.state;
    let (Some(known), Some(now)) = (before.nodes.get(node), state.nodes.get(node)) else {
        return;
    };
    let at = node_of(*node);
    let host = &world.hosts[at];
    let is_lost = known.liveness == Liveness::Up && now.liveness != Liveness::Up;
    let loses_vms = state.owned_by(*node).count() < before.owned_by(*node).count();
    if !(is_lost || loses_vms) || host.incarnation != known.incarnation.0 {
        return;
    }
    let clock = world.clock(at);
    let ahead = host.monitors.values().find(|monitor| {
        let vm = before.vms.get(&monitor.vm);
        let owned = vm.is_some_and(|vm| vm.ownership.owner == Some(*node));
        let freezes = !monitor.runs_until_fenced && monitor.deadline() > monitor.probes.until;
        owned && freezes && monitor.phase == Phase::Running && clock < monitor.deadline()
    });
    let valid = host
        .daemon
        .as_ref()
        .is_some_and(|daemon| clock < daemon.booked_until);
    let what = match ahead {
        Some(monitor) => format!(
            "n{} is lost, and its monitor of {} may run for {} ms more",
            at + 1,
            monitor.vm,
            (monitor.deadline() - clock) / MS
        ),
        None if valid => format!("n{} is lost while its lease is valid", at + 1),
        None => return,
    };
    world.violate("lost only without a lease", what);
}
