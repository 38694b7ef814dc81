//! Decides which scheduled verifications start.

use std::collections::BTreeSet;

use super::{OPEN_MAX, OperationCommand, Repository};
use crate::ids::VolumeId;
use crate::replicated::state::ClusterState;

/// Returns the verifications to start, the longest due first. Each volume has one at a time, so that backups and restores
/// still find a runner and bandwidth.
pub(super) fn due(state: &ClusterState, wall_ms: u64) -> Vec<OperationCommand> {
    let tasks = state.open_operations().map(|it| &it.task);
    let running = tasks.filter(|task| task.is_scheduled_verification());
    let volumes = running.filter_map(|task| match task.backup_read() {
        Some((_, Repository::Volume(volume))) => Some(*volume),
        _ => None,
    });
    let mut busy: BTreeSet<VolumeId> = volumes.collect();
    let mut due = Vec::new();
    for (name, schedule) in &state.operations.schedules {
        let volume = schedule.spec.volume;
        if schedule.verify_every_ms(state.level) == 0 || busy.contains(&volume) {
            continue;
        }
        for vm in schedule.vms(state) {
            let since_ms = schedule.verification_due_since(vm, state.level, wall_ms);
            due.extend(since_ms.map(|since_ms| (since_ms, vm.id, name, volume)));
        }
    }
    due.sort();
    due.retain(|(.., volume)| busy.insert(*volume));
    due.truncate(OPEN_MAX.saturating_sub(state.open_operations().count()));
    let commands = due
        .into_iter()
        .map(|(_, vm, name, _)| OperationCommand::RunVerification {
            name: name.clone(),
            vm,
        });
    commands.collect()
}
