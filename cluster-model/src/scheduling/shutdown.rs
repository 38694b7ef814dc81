//! Carries out a cluster shutdown, and decides when it ends.
//!
//! ```text
//!  cluster shutdown ─► stop the unordered VMs ─► stop each start order, highest first ─► all VMs wait
//!  hosts have rebooted and reach the storage, or `cluster resume` ─► the scheduler starts the waiting VMs
//! ```

#[cfg(test)]
mod tests;

use crate::ids::VolumeId;
use crate::replicated::command::{Command, SchedulingCommand};
use crate::replicated::state::{ClusterShutdown, ClusterState, Desired, Liveness, Vm};
use crate::scheduling::failover::waiting;
use crate::scheduling::fleet::Observed;

/// Added to a guest's shutdown timeout. After that, a VM that cannot stop no longer delays the others.
const FLUSH_MS: u64 = 30_000;
/// The wait for the remaining hosts and volumes, which keeps the placement and the start order intact.
const RETURN_MS_MAX: u64 = 300_000;

/// The leader's part of a cluster shutdown. A new leader only begins the wait for the hosts again.
#[derive(Clone, Debug, Default)]
pub(super) struct Sequencer {
    /// The time since which most of the hosts that are up have been rebooted ones.
    returning_since_ms: Option<u64>,
}

impl Sequencer {
    /// Returns the command that is due, if any.
    pub(super) fn next(&mut self, state: &ClusterState, observed: &Observed) -> Option<Command> {
        let earlier_ms = self.returning_since_ms.take();
        let shutdown = state.scheduling.shutdown.as_ref()?;
        let (mut rebooted, mut still_on) = (0, 0);
        for node in state
            .nodes
            .values()
            .filter(|it| it.liveness == Liveness::Up)
        {
            match shutdown.hosts.get(&node.id) {
                Some(former) if *former == node.incarnation => still_on += 1,
                Some(_) => rebooted += 1,
                None => {}
            }
        }
        // The reboot of one host among several does not show that the power has returned.
        if rebooted > still_on {
            let since_ms = earlier_ms.unwrap_or(observed.at_ms);
            self.returning_since_ms = Some(since_ms);
            let is_complete = rebooted == shutdown.hosts.len() && has_storage(state, observed);
            if is_complete || observed.elapsed_ms(since_ms) >= RETURN_MS_MAX {
                let since = Some(shutdown.since);
                return Some(Command::Scheduling(SchedulingCommand::ResumeCluster {
                    since,
                }));
            }
        }
        next_stop(state, observed, shutdown).map(Command::Scheduling)
    }
}

fn has_storage(state: &ClusterState, observed: &Observed) -> bool {
    let is_reached =
        |volume: VolumeId| (observed.nodes.values()).any(|load| load.reaches(volume) == Some(true));
    let mut disks = waiting(state).into_iter().flat_map(|vm| &vm.disks);
    disks.all(|disk| is_reached(disk.volume))
}

fn next_stop(
    state: &ClusterState,
    observed: &Observed,
    shutdown: &ClusterShutdown,
) -> Option<SchedulingCommand> {
    let is_stopping = |vm: &Vm| {
        let timeout_ms = u64::from(vm.shutdown_timeout_s().unwrap_or(0)) * 1_000 + FLUSH_MS;
        vm.ownership.owner.is_some()
            && vm.desired == Desired::Stopped
            && observed.elapsed_ms(shutdown.stopping_at_ms) < timeout_ms
    };
    let mut asked = shutdown.stopping.iter().filter_map(|vm| state.vms.get(vm));
    if asked.any(is_stopping) {
        return None;
    }
    // Unordered VMs stop first, because they may use the services of the ordered ones.
    let rank = |vm: &Vm| {
        let order = vm.spec.scheduling.start_order;
        (order == 0, order)
    };
    let running = || state.vms.records().filter(|vm| state.needs_stop(vm));
    let highest = running().map(rank).max()?;
    let due = running().filter(|vm| rank(vm) == highest);
    let vms = due.map(|vm| vm.id).collect();
    Some(SchedulingCommand::StopForShutdown { vms })
}
