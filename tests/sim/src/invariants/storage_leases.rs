//! A guest outlives its ownership only for as long as all its disks accept its probes. A probe never resumes a guest
//! that was stopped, and a revoked copy cannot renew its lease.

use cluster_model::{ClusterState, Command, SchedulingCommand};

use crate::monitor::Monitor;
use crate::world::{MS, World, node_id};

/// The real time that a guest may run after an accepted probe: the lease on the slowest clock, and one guest step.
const RUNS_MAX: u64 = 1_700 * MS;

/// Whether the storage servers have recently accepted a probe of each of the monitor's disks.
pub fn is_held(world: &World, monitor: &Monitor) -> bool {
    monitor.files.iter().all(|file| {
        let accepted = world.truth.probed.get(&(*file, monitor.token));
        accepted.is_some_and(|at| world.now < at + RUNS_MAX)
    })
}

/// Checks a guest that a probe has just resumed.
pub fn resumed(world: &mut World, node: usize, nonce: u64) {
    let monitor = world.hosts[node].monitors.get(&nonce);
    if let Some(monitor) = monitor.filter(|it| it.stop_asked || it.rekeying.is_some()) {
        let what = format!("a probe resumes {} on n{}", monitor.vm, node + 1);
        world.violate("a stopped guest stays stopped", what);
    }
}

/// Counts the entry that was just committed, and checks it if it records a revocation.
pub fn committed(world: &mut World, before: &ClusterState, command: &Command) {
    let state = &world.truth.state;
    match command {
        Command::Scheduling(SchedulingCommand::NodeIsolated { node, .. }) => {
            world.counts.isolations +=
                u64::from(state.is_isolated(*node) && !before.is_isolated(*node));
        }
        Command::Scheduling(SchedulingCommand::UpdateIsolation { node, .. }) => {
            let taken = before.owned_by(*node).count() - state.owned_by(*node).count();
            world.counts.releases += taken as u64;
        }
        Command::Scheduling(SchedulingCommand::LeaseRevoked { vm, token, .. }) => {
            let is_recorded =
                |state: &ClusterState| state.scheduling.former_owners.contains_key(vm);
            if !is_recorded(before) || is_recorded(state) {
                return;
            }
            world.counts.revocations += 1;
            let mut monitors = world.hosts.iter().flat_map(|host| host.monitors.values());
            let renews = |it: &Monitor| {
                let accepts = |file: &_| world.accepts(*file, it.token);
                let owner = state.vms.get(vm).and_then(|vm| vm.ownership.owner);
                let has_lease = it.in_guest && it.probes.allowed && !it.runs_until_fenced;
                it.vm == *vm && owner.is_none() && has_lease && it.files.iter().all(accepts)
            };
            if monitors.any(renews) {
                let what =
                    format!("{token} of {vm} is revoked, and a copy can still renew its lease");
                world.violate("a taken VM stops", what);
            }
        }
        _ => {}
    }
}

/// Checks that only owners run, after the cluster has had enough time for every revocation.
pub fn all_revoked(world: &mut World) {
    let owner = |it: &Monitor| world.truth.state.vms.get(&it.vm)?.ownership.owner;
    let former = (world.executing()).find(|(node, it)| owner(it) != Some(node_id(*node)));
    if let Some((node, monitor)) = former {
        let what = format!("{} still executes on n{}", monitor.vm, node + 1);
        world.violate("a taken VM stops", what);
    }
}
