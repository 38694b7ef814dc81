//! Decides, on the leader, which scheduled snapshots are taken or deleted now.

use super::{OperationCommand, Task};
use crate::replicated::state::{ClusterState, Snapshot, Vm};

/// Scheduled snapshots that are requested and not taken yet. Each freezes a guest's file systems and flushes its disks, so
/// the VMs of a large schedule take turns. It also bounds the commands of one pass.
const CONCURRENT_MAX: usize = 16;

/// A snapshot that has been pending for this long waits for its storage, and no longer holds up other VMs.
const TURN_MS: u64 = 60_000;

/// Returns the commands that are due.
pub(super) fn commands(state: &ClusterState, wall_ms: u64) -> Vec<OperationCommand> {
    let (mut due, mut expired, mut pending) = (Vec::new(), Vec::new(), 0);
    for (name, schedule) in &state.operations.snapshot_schedules {
        for vm in schedule.vms(state) {
            let is_pending = |it: &&Snapshot| !it.taken && it.schedule.as_ref() == Some(name);
            let mut requested = vm.snapshots.iter().filter(is_pending);
            if let Some(requested) = requested.next() {
                pending += usize::from(wall_ms.abs_diff(requested.at_ms) < TURN_MS);
            } else if schedule.is_due(vm.id, wall_ms) && !must_wait(state, vm) {
                let last_ms = schedule.runs.get(&vm.id).map(|run| run.started_at_ms);
                due.push((last_ms, vm.id, name));
            }
            let mut unused = schedule.expired(name, vm).into_iter().filter(|id| {
                ![vm.reverts_to, vm.resumes_from].contains(&Some(*id))
                    && !state.is_snapshot_read(vm.id, *id)
            });
            if let Some(snapshot) = unused.next().filter(|_| !must_wait(state, vm)) {
                let (name, vm) = (name.clone(), vm.id);
                expired.push(OperationCommand::ExpireSnapshot { name, vm, snapshot });
            }
        }
    }
    due.sort();
    due.truncate(CONCURRENT_MAX.saturating_sub(pending));
    expired.truncate(CONCURRENT_MAX);
    let runs = due.into_iter().map(|(_, vm, name)| {
        let name = name.clone();
        OperationCommand::RunSnapshotSchedule { name, vm }
    });
    expired.into_iter().chain(runs).collect()
}

/// Whether the VM is in a transition that ends by itself, and that a change of its snapshots would disturb.
fn must_wait(state: &ClusterState, vm: &Vm) -> bool {
    let mut operations = state.open_operations();
    vm.saving().is_some()
        || vm.hotplug.attaching.is_some()
        || (vm.ownership.owner.is_some() && vm.reverts_to.is_some())
        || (state.preparing_node(vm).is_some() && !vm.preparation_fills())
        || state.open_migration(vm.id).is_some()
        || state.locked_by_remote(vm.id).is_some()
        || operations.any(|it| matches!(it.task, Task::MoveDisks { vm: id, .. } if id == vm.id))
}
