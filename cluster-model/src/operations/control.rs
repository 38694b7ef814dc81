//! Decides, on the leader, which operations start, which nodes run them, and when they time out.

mod fills;

use std::collections::{BTreeMap, BTreeSet};

use super::{
    Ending, Failure, OPEN_MAX, Operation, OperationCommand, Repository, SourceFiles, Task,
};
use crate::ids::{LogIndex, NodeId, NodeRole, OperationId, VolumeId};
use crate::replicated::command::Command;
use crate::replicated::state::{
    ClusterState, Desired, Liveness, Node, Snapshot, SnapshotKind, Teams, Vm,
};
use crate::scheduling::fairness::TeamSlots;
use crate::scheduling::fleet::Observed;

/// An operation fails after this long without progress, unless it is only waiting for its turn.
pub const STALL_MS: u64 = 600_000;

/// A VM import fails after this long without a report. Nothing resumes it, so it need not wait for a killed client.
const IMPORT_SILENCE_MS: u64 = 60_000;

/// Copies that one node runs at a time, so that they leave bandwidth for its VMs.
const COPIES_PER_NODE_MAX: usize = 2;

/// Scheduled backups that are open at a time. Each holds a snapshot, so the others wait without one.
const SCHEDULED_MAX: usize = 8;

/// Ends an operation that makes some progress in each attempt and then starts over.
const ATTEMPTS_MAX: u32 = 200;

/// Decides the next steps of all operations.
///
/// Timeouts are measured on the leader's monotonic clock, so a wrong wall clock never ends anything early, and a new leader
/// counts from zero.
#[derive(Debug, Default)]
pub struct Controller {
    /// Each open operation's progress, and the time at which it last changed.
    seen: BTreeMap<OperationId, (u64, u64)>,
    /// The last heartbeat of each VM import that waits for its client, and the time at which it was first seen.
    heard: BTreeMap<OperationId, (Option<LogIndex>, u64)>,
}

/// The next step for an operation.
enum Next {
    Do(OperationCommand),
    End(Ending),
    /// The operation should be making progress. The text explains a stall.
    Progress(&'static str),
    /// The operation has its own timeout.
    Wait,
    /// The operation waits for a free runner or a merge, and does not time out.
    Turn,
}

fn failed(code: &str, message: impl Into<String>) -> Next {
    Next::End(Ending::Failed(Failure::new(code, message)))
}

impl Controller {
    /// Returns the commands that are due.
    pub fn look(
        &mut self,
        state: &ClusterState,
        observed: &Observed,
        wall_ms: u64,
        steady_ms: u64,
    ) -> Vec<Command> {
        let mut look = ControlPass {
            state,
            observed,
            copies: BTreeMap::new(),
            fills: BTreeMap::new(),
            shares: TeamSlots::new(state),
        };
        for operation in state.open_operations().filter(|it| !it.task.needs_client()) {
            if let Some(runner) = operation.runner {
                let counts = if fills::is_fill(operation) {
                    &mut look.fills
                } else {
                    &mut look.copies
                };
                *counts.entry(runner).or_default() += 1;
                if !fills::is_fill(operation) && operation.schedule.is_none() {
                    look.shares.take(runner, &operation.tags);
                }
            }
        }
        let mut commands = scheduled(state, wall_ms);
        commands.extend(fills::due(state));
        commands.extend(super::scheduled_snapshots::commands(state, wall_ms));
        commands.extend(super::verification::due(state, wall_ms));
        let (mut seen, mut heard) = (BTreeMap::new(), BTreeMap::new());
        for operation in state.operations.records.values() {
            let id = operation.id;
            if !operation.is_open() {
                if operation.needs_cleanup
                    && let Next::Do(command) = look.run(operation)
                {
                    commands.push(command);
                }
                commands.extend(test_vm_removal(state, operation));
                continue;
            }
            if awaits_importer(state, operation) {
                let before = self.heard.get(&id).filter(|it| it.0 == operation.heartbeat);
                let since_ms = before.map_or(steady_ms, |it| it.1);
                heard.insert(id, (operation.heartbeat, since_ms));
                if steady_ms.saturating_sub(since_ms) >= IMPORT_SILENCE_MS {
                    let ending = client_is_silent(IMPORT_SILENCE_MS / 1_000);
                    commands.push(OperationCommand::End { id, ending });
                    continue;
                }
            }
            let before = self.seen.get(&id);
            let progress = match (&operation.task, operation.heartbeat) {
                (Task::Validate { .. }, Some(index)) => index.0,
                _ => operation.done_bytes,
            };
            let before = before.filter(|(seen, _)| *seen == progress);
            let mut since_ms = before.map_or(steady_ms, |(_, since_ms)| *since_ms);
            let waited_ms = steady_ms.saturating_sub(since_ms);
            match look.next(operation, waited_ms) {
                Next::Do(OperationCommand::Assign { .. }) if operation.attempt >= ATTEMPTS_MAX => {
                    let cause = operation
                        .last_error
                        .as_deref()
                        .unwrap_or("its node was lost");
                    let message = format!("gave up after {ATTEMPTS_MAX} attempts: {cause}");
                    let ending = Ending::Failed(Failure::new("E-FAILED", message));
                    commands.push(OperationCommand::End { id, ending });
                }
                Next::Progress(waits) if waited_ms >= STALL_MS => {
                    commands.push(stalled(operation, waits));
                }
                Next::Progress(_) | Next::Wait => {}
                Next::Do(command) => commands.push(command),
                Next::End(ending) => commands.push(OperationCommand::End { id, ending }),
                Next::Turn => since_ms = steady_ms,
            }
            seen.insert(id, (progress, since_ms));
        }
        (self.seen, self.heard) = (seen, heard);
        let commands = commands.into_iter().map(Box::new);
        commands.map(Command::Operation).collect()
    }
}

/// Whether a VM import needs more data, and has a node that could record its client's reports.
fn awaits_importer(state: &ClusterState, operation: &Operation) -> bool {
    let runner = operation.runner.and_then(|node| state.nodes.get(&node));
    matches!(operation.task, Task::ImportVm { .. })
        && runner.is_some_and(|node| node.liveness == Liveness::Up)
        && operation.files.iter().any(|file| !file.complete)
}

fn client_is_silent(seconds: u64) -> Ending {
    let message = format!("the client has not reported for {seconds} s");
    Ending::Failed(Failure::new("E-TIMEOUT", message))
}

/// The next step in removing the test VM of an ended validation, unless the VM is being powered off.
fn test_vm_removal(state: &ClusterState, operation: &Operation) -> Option<OperationCommand> {
    let id = operation.test_vm?;
    let is_stopping = |vm: &Vm| vm.ownership.owner.is_some() && vm.stop_forced;
    let waits = state.vms.get(&id).is_some_and(is_stopping) || state.locked_by_remote(id).is_some();
    (!waits).then_some(OperationCommand::RemoveTestVm { id: operation.id })
}

fn is_merging(snapshot: &Snapshot) -> bool {
    snapshot.deleted && snapshot.keeps == SnapshotKind::Contents
}

fn stalled(operation: &Operation, waits: &str) -> OperationCommand {
    let cause = operation.last_error.as_deref().unwrap_or(waits);
    let message = format!("no progress for {} minutes: {cause}", STALL_MS / 60_000);
    OperationCommand::End {
        id: operation.id,
        ending: Ending::Failed(Failure::new("E-TIMEOUT", message)),
    }
}

/// Returns the scheduled backups to start, the longest waiting of each team first.
fn scheduled(state: &ClusterState, wall_ms: u64) -> Vec<OperationCommand> {
    let mut due = Vec::new();
    for (name, schedule) in &state.operations.schedules {
        for vm in schedule
            .vms(state)
            .filter(|vm| schedule.is_due(vm.id, wall_ms))
        {
            let is_busy = vm.saving().is_some()
                || state
                    .backup_writer(&vm.name, schedule.spec.volume)
                    .is_some();
            if !is_busy && state.locked_by_remote(vm.id).is_none() {
                let last_ms = schedule.runs.get(&vm.id).map(|run| run.started_at_ms);
                due.push((last_ms, vm.id, name));
            }
        }
    }
    due.sort();
    let running = || state.open_operations().filter(|it| it.schedule.is_some());
    let due = due.into_iter().map(|it| (&state.vms[&it.1].spec.tags, it));
    let due = Teams::new(state).take_turns(running().map(|it| &it.tags), due);
    let room = SCHEDULED_MAX.saturating_sub(running().count());
    let room = room.min(OPEN_MAX.saturating_sub(state.open_operations().count()));
    let open = state
        .open_operations()
        .filter_map(|it| it.schedule.as_ref());
    let mut active: BTreeSet<&crate::Name> = open.map(|(name, _)| name).collect();
    let mut started = BTreeSet::new();
    let due = due.into_iter().filter(|&(_, vm, name)| {
        // Under a bandwidth limit, more backups would finish no sooner, and would keep other copies waiting.
        let copy = &state.operations.schedules[name].spec.options.copy;
        let waits = copy.bandwidth_max_bytes_s > 0 && active.contains(name);
        // Two backups of a VM in the same millisecond would have the same name.
        let starts = !waits && started.insert(vm);
        if starts {
            active.insert(name);
        }
        starts
    });
    let run = |(_, vm, name): (_, _, &crate::Name)| OperationCommand::RunSchedule {
        name: name.clone(),
        vm,
    };
    due.take(room).map(run).collect()
}

struct ControlPass<'s> {
    state: &'s ClusterState,
    observed: &'s Observed,
    /// The number of copies per runner, including those assigned in this pass.
    copies: BTreeMap<NodeId, usize>,
    /// The same for fills, which would otherwise delay backups.
    fills: BTreeMap<NodeId, usize>,
    /// The copies that no schedule has started.
    shares: TeamSlots<'s>,
}

impl ControlPass<'_> {
    fn next(&mut self, operation: &Operation, waited_ms: u64) -> Next {
        if let Task::Validate {
            client_timeout_s, ..
        } = operation.task
        {
            if waited_ms >= u64::from(client_timeout_s) * 1_000 {
                return Next::End(client_is_silent(client_timeout_s.into()));
            }
            if operation
                .test_vm
                .is_some_and(|vm| !self.state.vms.contains_key(&vm))
            {
                return failed("E-NOTFOUND", "the test VM was deleted");
            }
        }
        let Some(vm) = operation.task.vm() else {
            return self.run(operation);
        };
        let Some(vm) = self.state.vms.get(&vm) else {
            return failed("E-NOTFOUND", "the VM was deleted");
        };
        match &operation.task {
            Task::Shutdown {
                timeout_s, force, ..
            } => shutdown(operation, vm, (*timeout_s, *force), waited_ms),
            Task::Fill { .. } => self.fill(operation, vm, waited_ms),
            Task::Apply { .. } => {
                let grows = vm.disks.iter().any(|disk| disk.grows_to.is_some());
                if grows && vm.ownership.owner.is_some() {
                    Next::Progress("a disk has not grown yet; the resize continues")
                } else {
                    Next::End(Ending::Succeeded("updated".into()))
                }
            }
            Task::Restore { .. } if vm.desired == Desired::Running => {
                failed("E-FAILED", "the VM was started; it keeps its disks")
            }
            Task::Restore { .. } if vm.ownership.owner.is_some() => {
                Next::Progress("the VM has not stopped")
            }
            Task::Restore { .. }
                if operation.files.iter().all(|file| file.complete)
                    && !self.state.can_replace_disks(vm, Some(operation.id)) =>
            {
                Next::Turn
            }
            Task::Restore { .. } => self.run(operation),
            Task::MoveDisks { .. } if vm.desired == Desired::Running => failed(
                "E-FAILED",
                "the VM was started; its disks stay where they were",
            ),
            Task::MoveDisks { .. } if vm.ownership.owner.is_some() => {
                Next::Progress("the VM has not stopped")
            }
            _ if self.state.scheduling.former_owners.contains_key(&vm.id) => {
                Next::Progress("the VM's former host may still write its disks")
            }
            Task::MoveDisks { .. } if self.state.preparation_runner(vm).is_some() => Next::Turn,
            // A merge writes and truncates snapshot files.
            Task::MoveDisks { .. } if vm.merge().is_some() => Next::Turn,
            Task::MoveDisks { .. } if vm.snapshots.iter().any(is_merging) => {
                Next::Progress("a deleted snapshot has not been merged")
            }
            Task::MoveDisks { .. } if operation.source != Some(SourceFiles::of(vm)) => {
                Next::Do(OperationCommand::Prepare { id: operation.id })
            }
            Task::MoveDisks { .. } => self.run(operation),
            _ => self.copy_snapshot(operation, vm),
        }
    }

    fn copy_snapshot(&mut self, operation: &Operation, vm: &Vm) -> Next {
        let read = operation.snapshot_read(0).map(|(snapshot, _)| snapshot);
        for id in operation.tracker.into_iter().chain(read) {
            match vm.snapshot(id).filter(|snapshot| !snapshot.deleted) {
                None => {
                    let why = "its snapshot was refused or deleted, or a disk changed";
                    return failed("E-SNAPSHOT", format!("{why}; see: clusterctl events"));
                }
                Some(snapshot) if !snapshot.taken => {
                    return Next::Progress("its snapshot was not taken; see: clusterctl status");
                }
                Some(_) => {}
            }
        }
        match read {
            Some(_) => self.run(operation),
            None if vm.saving().is_some() => Next::Progress("the VM's memory is being saved"),
            // The tracker is active by now, so the next backup misses no write after this moment.
            None => Next::Do(OperationCommand::Prepare { id: operation.id }),
        }
    }

    /// Keeps the operation assigned to a live node that reaches the volumes that it writes.
    fn run(&mut self, operation: &Operation) -> Next {
        let state = self.state;
        let is_up = |node: &&Node| node.liveness == Liveness::Up && node.role != NodeRole::Witness;
        let runner = operation.runner.and_then(|node| state.nodes.get(&node));
        if runner.filter(is_up).is_some() {
            return Next::Progress(if operation.task.needs_client() {
                "the client stopped transferring data"
            } else {
                "the storage does not respond"
            });
        }
        let Some(volumes) = self.volumes(operation) else {
            return failed("E-NOTFOUND", "its volume was removed");
        };
        let only = match &operation.task {
            Task::Verify {
                from: Repository::Foreign { node, .. },
                ..
            } => Some(*node),
            _ => None,
        };
        let reaches = |node: &&Node| {
            let mut volumes = volumes.iter().filter_map(|id| state.volumes.get(id));
            only.is_none_or(|only| only == node.id) && volumes.all(|it| it.reaches(node.id))
        };
        let able: Vec<&Node> = state.nodes.values().filter(is_up).filter(reaches).collect();
        if able.is_empty() {
            return Next::Progress("no node that is up reaches its volumes");
        }
        let is_copy = operation.is_open() && !operation.task.needs_client();
        let copies = |node: &Node| self.copies.get(&node.id).copied().unwrap_or(0);
        let is_requested = is_copy && operation.schedule.is_none();
        let has_share = |node| {
            self.shares
                .has_room(node, &operation.tags, COPIES_PER_NODE_MAX)
        };
        let has_room = |node: &&Node| {
            (!is_copy || copies(node) < COPIES_PER_NODE_MAX)
                && (!is_requested || has_share(node.id))
        };
        let owner = state
            .vm_of_operation(operation)
            .and_then(|vm| vm.ownership.owner);
        let backup_volume = match operation.task.backup_read() {
            Some((_, Repository::Volume(volume))) => state.volumes.get(volume),
            _ => None,
        };
        let rank = |node: &&Node| {
            let load = self.observed.nodes.get(&node.id);
            let is_cut_off = |volume| load.is_some_and(|load| load.volumes_down.contains(volume));
            (
                volumes.iter().any(is_cut_off),
                state.drains.contains_key(&node.id),
                // Only the same node can resume a file on a volume without a fence.
                operation.last_runner != Some(node.id),
                // A node that also reaches the backup copies it inside its broker.
                backup_volume.is_some_and(|volume| !volume.reaches(node.id)),
                owner != Some(node.id),
                copies(node),
                node.id,
            )
        };
        let Some(node) = able.into_iter().filter(has_room).min_by_key(rank) else {
            return Next::Turn;
        };
        *self.copies.entry(node.id).or_default() += usize::from(is_copy);
        if is_requested {
            self.shares.take(node.id, &operation.tags);
        }
        Next::Do(OperationCommand::Assign {
            id: operation.id,
            after: operation.attempt,
            node: node.id,
        })
    }

    /// The volumes that the runner must reach; `None` if one no longer exists.
    fn volumes(&self, operation: &Operation) -> Option<Vec<VolumeId>> {
        let volumes = match &operation.task {
            // After the upload, the runner only relays the client's reports.
            Task::Validate { .. } if operation.test_vm.is_some() => Vec::new(),
            Task::Clone { target, .. }
            | Task::Restore { target, .. }
            | Task::ImportVm { target }
            | Task::Validate { target, .. } => {
                let named =
                    |disk: &crate::DiskSpec| Some(self.state.volume_named(&disk.volume)?.id);
                target.disks.iter().map(named).collect::<Option<_>>()?
            }
            Task::Backup { to, .. } => to.iter().copied().collect(),
            Task::Verify {
                from: Repository::Volume(volume),
                ..
            }
            | Task::Prune { volume, .. }
            | Task::DeleteBackup { volume, .. }
            | Task::BackupTrash { volume, .. }
            | Task::ImportImage { volume, .. }
            | Task::CreateImage { volume, .. }
            | Task::MoveDisks { to: volume, .. } => vec![*volume],
            Task::Verify { .. }
            | Task::Shutdown { .. }
            | Task::Apply { .. }
            | Task::Fill { .. } => Vec::new(),
        };
        let exist = volumes.iter().all(|id| self.state.volumes.contains_key(id));
        exist.then_some(volumes)
    }
}

fn shutdown(
    operation: &Operation,
    vm: &Vm,
    (timeout_s, force): (u32, bool),
    waited_ms: u64,
) -> Next {
    let name = &vm.name;
    if vm.desired == Desired::Stopped && vm.ownership.owner.is_none() {
        let summary = if operation.forced {
            "did not shut down in time, and was powered off"
        } else {
            "shut down"
        };
        return Next::End(Ending::Succeeded(summary.into()));
    }
    if vm.started != operation.guest_started {
        return failed(
            "E-FAILED",
            format!("{name} was restarted meanwhile, and keeps running"),
        );
    }
    match (waited_ms >= u64::from(timeout_s) * 1_000, force) {
        (true, true) if !operation.forced => {
            Next::Do(OperationCommand::PowerOff { id: operation.id })
        }
        (true, false) => failed(
            "E-TIMEOUT",
            format!(
                "the guest of {name} has not shut down within {timeout_s} s, and keeps running; see its screen: clusterctl vm screenshot {name}, or power it off: clusterctl vm stop {name} --force"
            ),
        ),
        _ => Next::Wait,
    }
}
