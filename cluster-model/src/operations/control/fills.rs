//! Starts the fills of running VMs, keeps each on its VM's node, and ends them.

use super::{ControlPass, Next, failed};
use crate::operations::{Ending, OPEN_MAX, Operation, OperationCommand, Task};
use crate::replicated::rules::preparation::PreparationStatus;
use crate::replicated::state::{ClusterState, Desired, Key, Teams, Vm};
use crate::text::worded;

/// Fills that are open at a time. The rest of the table stays free for the operations that users start.
const FILLS_MAX: usize = 64;

/// Fills that one node runs at a time, so that they leave bandwidth for its guests.
const FILLS_PER_NODE_MAX: usize = 2;

/// A fill waits this long for a VM that should run, which is enough for a failover.
const RESTART_WAIT_MS: u64 = 120_000;

pub(super) fn is_fill(operation: &Operation) -> bool {
    matches!(operation.task, Task::Fill { .. })
}

/// Returns the fills to start.
pub(super) fn due(state: &ClusterState) -> Vec<OperationCommand> {
    let fills = || state.open_operations().filter(|it| is_fill(it));
    let room = OPEN_MAX.saturating_sub(state.open_operations().count());
    let vms = state.vms.with(Key::Unfilled);
    let running = vms.filter(|vm| vm.ownership.owner.is_some() && vm.ownership.activated);
    let due = running.filter(|vm| state.fill_of(vm.id).is_none());
    let due = due.map(|vm| (&vm.spec.tags, vm));
    let due = Teams::new(state).take_turns(fills().map(|it| &it.tags), due);
    let room = room.min(FILLS_MAX.saturating_sub(fills().count()));
    let due = due.into_iter().take(room);
    due.map(|vm| OperationCommand::BeginFill { vm: vm.id })
        .collect()
}

impl ControlPass<'_> {
    pub(super) fn fill(&mut self, operation: &Operation, vm: &Vm, waited_ms: u64) -> Next {
        if vm.unfilled_disks().next().is_none() {
            return Next::End(Ending::Succeeded("the disks are independent".into()));
        }
        let Some(owner) = vm.ownership.owner else {
            if vm.desired == Desired::Running && vm.held.is_none() && waited_ms < RESTART_WAIT_MS {
                return Next::Wait;
            }
            // No monitor has worked on this fill, so it follows the VM's preparation.
            if operation.attempt == 0 && self.state.can_unlink_stopped(vm) {
                return match self.state.preparation_status(vm) {
                    Some(PreparationStatus::Blocked(why)) => failed("E-FAILED", worded(&why)),
                    _ => Next::Turn,
                };
            }
            let reason = "the VM has stopped; the fill continues without an operation";
            return Next::End(Ending::Cancelled(reason.into()));
        };
        if !vm.ownership.activated || self.state.migration_pauses_fill(vm.id) {
            return Next::Turn;
        }
        if operation.runner == Some(owner) {
            return Next::Progress("the storage does not respond");
        }
        let running = self.fills.entry(owner).or_default();
        if *running >= FILLS_PER_NODE_MAX {
            return Next::Turn;
        }
        *running += 1;
        Next::Do(OperationCommand::Assign {
            id: operation.id,
            after: operation.attempt,
            node: owner,
        })
    }
}
