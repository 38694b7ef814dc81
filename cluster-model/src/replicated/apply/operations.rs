//! Applies the commands of [operations](crate::operations).

mod fill;
mod finish;
mod images;
mod keys;
mod last_backups;
mod schedules;
mod snapshot_schedules;
mod start;
mod test_vm;
#[cfg(test)]
mod tests;
mod verification;

use std::sync::Arc;

use super::{Applied, DETAIL_BYTES_MAX, Entry, clip};
use crate::feature_levels::REPLICAS;
use crate::feature_levels::{BACKUP_HEALTH, DISCARDED_SECRETS};
use crate::ids::{MigrationId, Name, NodeId, OperationId, SnapshotId, VolumeId};
use crate::replicated::command::operations::{OperationCommand, Report};
use crate::replicated::event::{Object, Severity};
use crate::replicated::rejection::Rejection;
use crate::replicated::reply::Outcome;
use crate::replicated::rules::file_names::copy_file;
use crate::replicated::state::operations::{
    ENDED_MAX, Ending, Failure, Operation, SourceFiles, TargetFile, Task,
};
use crate::replicated::state::{ClusterState, Desired, Leftover, SnapshotChange};
use crate::text::text;

fn refuse<T>(problem: impl Into<String>) -> Result<T, Rejection> {
    Err(Rejection::BadSpec {
        field: "operation".into(),
        problem: problem.into(),
    })
}

fn unknown(kind: &str, what: impl ToString) -> Rejection {
    Rejection::Unknown {
        kind: kind.into(),
        what: what.to_string(),
    }
}

fn clipped(text: &str) -> String {
    clip(text.to_owned(), DETAIL_BYTES_MAX)
}

impl From<Rejection> for Ending {
    fn from(rejection: Rejection) -> Ending {
        Ending::Failed(Failure::new("E-FAILED", rejection.to_string()))
    }
}

impl ClusterState {
    pub(super) fn apply_operation(
        &mut self,
        entry: &mut Entry<'_>,
        command: &OperationCommand,
    ) -> Applied {
        match command {
            OperationCommand::Start {
                task,
                client_key,
                resume,
            } => {
                let id = self.start_or_resume(entry, task, client_key.as_deref(), *resume)?;
                return Ok(Outcome::Operation(id));
            }
            OperationCommand::Cancel { id } => {
                let operation = self.open_operation(*id)?;
                if matches!(operation.task, Task::Apply { .. }) || operation.forced {
                    return refuse(text!(OperationTookEffect, id));
                }
                // The leader would otherwise open the next fill at once.
                if let Task::Fill { vm } = operation.task {
                    // A queued move to another cluster would wait forever for a linked disk.
                    self.check_unlocked(vm)?;
                    self.check_may_link(vm)?;
                    self.set_linked(vm, true);
                }
                let reason = text!(CancelledBy, actor = entry.recorded_actor());
                self.end_operation(entry, *id, Ending::Cancelled(reason));
            }
            OperationCommand::SetSchedule { name, spec } => {
                self.set_schedule(entry, name, spec.as_ref(), Default::default())?;
            }
            OperationCommand::UpdateSchedule { name, spec } => {
                let schedule = self.operations.schedules.get(name);
                let followed = schedule
                    .ok_or_else(|| unknown("schedule", name))?
                    .followed
                    .clone();
                self.set_schedule(entry, name, Some(spec), followed)?;
            }
            OperationCommand::SetTimeZone { zone } => self.set_time_zone(zone),
            OperationCommand::RunSchedule { name, vm } => self.run_schedule(entry, name, *vm)?,
            OperationCommand::RunVerification { name, vm } => {
                self.run_verification(entry, name, *vm)?;
            }
            OperationCommand::BackupKey(command) => self.change_keys(entry, command)?,
            OperationCommand::SetSnapshotSchedule { name, spec } => {
                self.set_snapshot_schedule(entry, name, spec.as_ref())?;
            }
            OperationCommand::RunSnapshotSchedule { name, vm } => {
                self.run_snapshot_schedule(entry, name, *vm)?;
            }
            OperationCommand::ExpireSnapshot { name, vm, snapshot } => {
                self.expire_snapshot(entry, name, *vm, *snapshot)?;
            }
            OperationCommand::Prepare { id } => {
                let operation = self.open_operation(*id)?;
                if let Err(rejection) = self.prepare(entry, &operation) {
                    self.end_operation(entry, *id, rejection.into());
                }
            }
            OperationCommand::Assign { id, after, node } => {
                let operation = self.operation(*id)?;
                if operation.attempt != *after || !(operation.is_open() || operation.needs_cleanup)
                {
                    return refuse(text!(OperationMovedOn, id));
                }
                self.node(*node)?;
                if let Err(rejection) = self.assign(entry, &operation, *node) {
                    self.end_operation(entry, *id, rejection.into());
                }
            }
            OperationCommand::PowerOff { id } => {
                let operation = self.open_operation(*id)?;
                if let Err(rejection) = self.power_off(entry, &operation) {
                    self.end_operation(entry, *id, rejection.into());
                }
            }
            OperationCommand::End { id, ending } => {
                self.open_operation(*id)?;
                self.end_operation(entry, *id, ending.clone());
            }
            OperationCommand::Report {
                id,
                attempt,
                report,
            } => self.report_operation(entry, *id, *attempt, report)?,
            OperationCommand::BeginFill { vm } => self.begin_fill(entry, *vm)?,
            OperationCommand::RemoveTestVm { id } => self.remove_test_vm(entry, *id)?,
            OperationCommand::BackupLost {
                name,
                vm,
                backup,
                problem,
                intact_at_ms,
            } => self.record_lost(entry, (name, *vm), (backup, problem), *intact_at_ms)?,
        }
        Ok(Outcome::Nothing)
    }

    fn operation(&self, id: OperationId) -> Result<Arc<Operation>, Rejection> {
        let operation = self.operations.records.get(&id).cloned();
        operation.ok_or_else(|| unknown("operation", id))
    }

    fn open_operation(&self, id: OperationId) -> Result<Arc<Operation>, Rejection> {
        let operation = self.operation(id)?;
        if operation.is_open() {
            Ok(operation)
        } else {
            refuse(text!(OperationAlreadyEnded, id))
        }
    }

    fn update_operation(&mut self, id: OperationId, update: impl FnOnce(&mut Operation)) {
        if let Some(operation) = self.operations.records.get_mut(&id) {
            update(Arc::make_mut(operation));
        }
    }

    fn prepare(&mut self, entry: &mut Entry<'_>, operation: &Operation) -> Result<(), Rejection> {
        match operation.task {
            Task::Backup { vm, .. } if operation.snapshot.is_none() => {
                let snapshot = self.take_operation_snapshot(entry, vm, operation.id)?;
                self.update_operation(operation.id, |it| it.snapshot = Some(snapshot));
            }
            Task::MoveDisks { vm, to } if self.vm(vm)?.ownership.owner.is_none() => {
                let source = SourceFiles::of(self.vm(vm)?);
                if operation.source.as_ref() != Some(&source) {
                    self.leave_targets(entry, operation, &operation.files, false);
                    self.update_operation(operation.id, |it| {
                        it.total_bytes = source.to_copy(to).map(|file| file.size_bytes).sum();
                        (it.source, it.files) = (Some(source), Vec::new());
                        (it.runner, it.done_bytes) = (None, 0);
                    });
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn take_operation_snapshot(
        &mut self,
        entry: &mut Entry<'_>,
        vm: crate::VmId,
        id: OperationId,
    ) -> Result<SnapshotId, Rejection> {
        self.check_record(self.vm(vm)?)?;
        let name = Name::new(id.to_string()).or_else(|error| refuse(error.to_string()))?;
        self.change_snapshots(entry, vm, &SnapshotChange::TakeTemporary { name })?;
        Ok(SnapshotId::of(entry.index))
    }

    /// Starts a new attempt. A partial file is kept only if its former writer cannot harm the VM that gets it: because it is
    /// the same host, or because the storage rejects the file's token once the VM has claimed it.
    fn assign(
        &mut self,
        entry: &Entry<'_>,
        operation: &Operation,
        node: NodeId,
    ) -> Result<(), Rejection> {
        let mut files = operation.files.clone();
        if operation.task.is_download() {
            // The server may send other contents next time, so a partial file is never resumed.
            let partial: Vec<_> = files.extract_if(.., |file| !file.complete).collect();
            self.leave_targets(entry, operation, &partial, false);
        } else if operation.is_open() {
            let is_safe = |file: &TargetFile| {
                let volume = self.volumes.get(&file.volume);
                let is_fenced = volume.is_some_and(|it| it.fence.is_enforced());
                file.complete || is_fenced || operation.last_runner == Some(node)
            };
            let kept: Vec<bool> = files.iter().map(is_safe).collect();
            if files.is_empty() || kept.contains(&false) {
                let fresh = self.new_targets(entry, operation)?;
                for (index, fresh) in fresh.into_iter().enumerate() {
                    match files.get_mut(index) {
                        None => files.push(fresh),
                        Some(old) if !kept[index] => {
                            let old = std::mem::replace(old, fresh);
                            self.leave_targets(entry, operation, &[old], false);
                        }
                        Some(_) => {}
                    }
                }
            }
        }
        self.update_operation(operation.id, |it| {
            (it.runner, it.last_runner) = (Some(node), Some(node));
            it.attempt += 1;
            it.files = files;
        });
        Ok(())
    }

    /// Names the files that an operation fills. The fresh token makes each name unique, even after a recovery.
    fn new_targets(
        &mut self,
        entry: &Entry<'_>,
        operation: &Operation,
    ) -> Result<Vec<TargetFile>, Rejection> {
        let token = self.token_last.next().ok_or(Rejection::TokensUsedUp)?;
        let file = |volume: VolumeId, path: String, size_bytes: u64| TargetFile {
            volume,
            path: self.file_name(volume, path),
            size_bytes,
            token,
            checkpoint: 0,
            complete: false,
        };
        let mut files = Vec::new();
        match &operation.task {
            Task::Validate { .. } if operation.test_vm.is_some() => {}
            Task::Clone { target, .. }
            | Task::Restore { target, .. }
            | Task::ImportVm { target }
            | Task::Validate { target, .. } => {
                for (number, disk) in target.disks.iter().enumerate() {
                    let volume = self.volume_named(&disk.volume);
                    let volume = volume.ok_or_else(|| unknown("volume", &disk.volume))?;
                    let path = copy_file(&target.name, operation.id, number, token);
                    files.push(file(volume.id, path, disk.size_bytes));
                }
            }
            Task::ImportImage {
                name,
                volume,
                size_bytes,
                ..
            } => files.push(file(
                *volume,
                super::images::file_of(name, token),
                *size_bytes,
            )),
            Task::CreateImage { name, volume, .. } => {
                let path = super::images::file_of(name, token);
                files.push(file(*volume, path, operation.total_bytes));
            }
            Task::MoveDisks { vm, to } => {
                let vm = self.vm(*vm)?;
                for source in operation.source.iter().flat_map(|it| it.to_copy(*to)) {
                    let path = self.moved_file_name(vm, source, MigrationId(entry.index.0), token);
                    files.push(file(*to, path, source.size_bytes));
                }
            }
            Task::Backup { .. }
            | Task::Verify { .. }
            | Task::Prune { .. }
            | Task::DeleteBackup { .. }
            | Task::BackupTrash { .. }
            | Task::Shutdown { .. }
            | Task::Fill { .. }
            | Task::Apply { .. } => {}
        }
        if !files.is_empty() {
            self.take_token()?;
        }
        Ok(files)
    }

    /// Hands files over to the cluster: to be deleted, or kept for a VM.
    fn leave_targets(
        &mut self,
        entry: &Entry<'_>,
        operation: &Operation,
        files: &[TargetFile],
        keep: bool,
    ) {
        for file in files {
            if self.volumes.contains_key(&file.volume) {
                let leftover = Leftover {
                    volume: file.volume,
                    path: file.path.clone(),
                    size_bytes: file.size_bytes,
                    of: operation.subject.to_string(),
                    since: file.token,
                    token: file.token,
                    at_ms: entry.at_ms,
                    keep,
                    trash: None,
                    retained: None,
                    tags: self.charged_tags(&operation.tags),
                    backing: None,
                };
                let key = Leftover::key(file.volume, &file.path);
                self.leftovers.insert(key, leftover);
            }
        }
    }

    fn power_off(&mut self, entry: &mut Entry<'_>, operation: &Operation) -> Result<(), Rejection> {
        if let Task::Shutdown {
            vm, force: true, ..
        } = operation.task
            && self.vm(vm)?.started == operation.guest_started
            && (self.vm(vm)?.ownership.owner.is_some() || self.vm(vm)?.desired == Desired::Running)
        {
            self.set_desired(entry, vm, Desired::Stopped, true, None)?;
            self.update_operation(operation.id, |it| it.forced = true);
        }
        Ok(())
    }

    fn report_operation(
        &mut self,
        entry: &mut Entry<'_>,
        id: OperationId,
        attempt: u32,
        report: &Report,
    ) -> Result<(), Rejection> {
        let operation = self.operation(id)?;
        if operation.attempt != attempt || operation.runner.is_none() {
            return refuse(text!(AttemptOver, attempt, id));
        }
        if operation.is_open() == (*report == Report::CleanedUp) {
            return refuse(text!(UnexpectedReport, id));
        }
        match report {
            Report::Progress {
                done_bytes,
                total_bytes,
            } => self.update_operation(id, |it| {
                (it.done_bytes, it.total_bytes) = (*done_bytes, *total_bytes);
                it.last_error = None;
            }),
            Report::Checkpoint {
                file,
                offset,
                complete,
            } => self.update_operation(id, |it| {
                if let Some(file) = it.files.get_mut(*file as usize) {
                    file.checkpoint = file.checkpoint.max(*offset).min(file.size_bytes);
                    file.complete |= *complete;
                }
            }),
            Report::Allocate { size_bytes } => {
                if let Err(rejection) = self.allocate_image(entry, &operation, *size_bytes) {
                    self.end_operation(entry, id, rejection.into());
                }
            }
            Report::BackedUp { disk, file } => {
                let disks = self
                    .vm_of_operation(&operation)
                    .map_or(0, |vm| vm.disks.len());
                let texts = [&file.file, &file.checksum]
                    .into_iter()
                    .chain(&file.based_on);
                if *disk as usize >= disks || texts.into_iter().any(|text| text.len() > 255) {
                    return refuse(text!(OperationLacksDisk, id));
                }
                self.update_operation(id, |it| drop(it.backed_up.insert(*disk, file.clone())));
            }
            Report::Retry(error) => self.update_operation(id, |it| {
                (it.runner, it.last_error) = (None, Some(clipped(error)));
            }),
            Report::Fail(failure) => self.end_operation(entry, id, Ending::Failed(failure.clone())),
            Report::Finish {
                summary,
                replaces,
                content,
            } => match self.finish(entry, &operation, replaces.as_ref(), *content) {
                Ok(true) => self.end_operation(entry, id, Ending::Succeeded(summary.clone())),
                Ok(false) => self.update_operation(id, |it| it.runner = None),
                Err(rejection) => self.end_operation(entry, id, rejection.into()),
            },
            Report::Filled { disk, token } => {
                self.finish_fill(entry, &operation, (*disk, *token))?;
            }
            Report::Pruned { error } => self.record_pruned(&operation, error.as_deref()),
            Report::CleanedUp => self.update_operation(id, |it| {
                (it.runner, it.needs_cleanup) = (None, false);
            }),
        }
        if operation.task.has_heartbeat() && self.open_operation(id).is_ok() {
            self.update_operation(id, |it| it.heartbeat = Some(entry.index));
        }
        self.advance_validation(entry, id);
        Ok(())
    }

    /// Ends an open operation, and deletes everything that it still owns.
    fn end_operation(&mut self, entry: &mut Entry<'_>, id: OperationId, ending: Ending) {
        let Ok(operation) = self.open_operation(id) else {
            return;
        };
        let (ending, severity, kind, text) = match ending {
            Ending::Succeeded(summary) => {
                let text = clipped(&summary);
                (
                    Ending::Succeeded(text.clone()),
                    Severity::Info,
                    "operation.succeeded",
                    text,
                )
            }
            Ending::Failed(Failure { code, message }) => {
                let text = clipped(&message);
                let failure = Failure::new(&clip(code, 32), &text);
                (
                    Ending::Failed(failure),
                    Severity::Warn,
                    "operation.failed",
                    text,
                )
            }
            Ending::Cancelled(reason) => {
                let text = clipped(&reason);
                (
                    Ending::Cancelled(text.clone()),
                    Severity::Info,
                    "operation.cancelled",
                    text,
                )
            }
        };
        let succeeded = matches!(ending, Ending::Succeeded(_));
        let tracker = operation.tracker.filter(|_| !succeeded);
        // The test of a replica reads a snapshot that is not its own.
        let read = self.snapshot_of_operation(&operation);
        let is_borrowed = self.level >= REPLICAS && read.is_some_and(|it| !it.temporary);
        let own = operation.snapshot.filter(|_| !is_borrowed);
        for snapshot in own.into_iter().chain(tracker) {
            self.delete_operation_snapshot(entry, &operation, snapshot);
        }
        self.leave_targets(entry, &operation, &operation.files, false);
        self.record_scheduled(&operation, (!succeeded).then_some(text.as_str()));
        self.record_last_backup(&operation, &ending);
        self.record_verification(&operation, &ending, entry.at_ms);
        let wrote_backup = matches!(operation.task, Task::Backup { to: Some(_), .. });
        let at_ms = entry.at_ms;
        let forgets_query = self.level >= DISCARDED_SECRETS;
        self.update_operation(id, |it| {
            it.needs_cleanup = wrote_backup && !succeeded && it.attempt > 0;
            it.runner = it.runner.filter(|_| it.needs_cleanup);
            if succeeded {
                it.done_bytes = it.total_bytes;
            }
            (it.ending, it.ended_at_ms, it.last_error) = (Some(ending), at_ms, None);
            (it.files, it.source) = (Vec::new(), None);
            if let Task::Restore { options, .. } = &mut it.task {
                options.key = None;
            }
            if forgets_query && let Task::CreateImage { source, .. } = &mut it.task {
                source.forget_query();
            }
        });
        let vm = self.vm_of_operation(&operation);
        let vm = vm.or_else(|| {
            operation
                .task
                .target()
                .and_then(|it| self.vm_named(&it.name))
        });
        let object = vm.map_or(Object::Cluster, |vm| Object::Vm(vm.id));
        let detail = text!(
            OperationEnded,
            task = operation.task.kind(),
            subject = operation.subject,
            id,
            text
        );
        self.note(entry, severity, vec![object], kind, detail, None);
        self.forget_old_operations(entry.at_ms);
    }

    fn delete_operation_snapshot(
        &mut self,
        entry: &mut Entry<'_>,
        operation: &Operation,
        snapshot: SnapshotId,
    ) {
        if let Some(vm) = operation.task.vm() {
            // The snapshot or the VM may be gone already.
            let _ = self.change_snapshots(entry, vm, &SnapshotChange::Delete { snapshot });
        }
    }

    /// Operations that ended in the future go first, or else they would displace each new one before its client sees it.
    fn forget_old_operations(&mut self, now_ms: u64) {
        let ended = self.operations.records.values().filter(|it| !it.is_open());
        let mut ended: Vec<_> = ended
            .map(|it| {
                (
                    it.needs_cleanup || it.test_vm.is_some(),
                    it.ended_at_ms <= now_ms || self.level < BACKUP_HEALTH,
                    it.ended_at_ms,
                    it.id,
                )
            })
            .collect();
        ended.sort_unstable();
        while ended.len() > ENDED_MAX {
            let finished = ended.iter().take_while(|(is_needed, ..)| !*is_needed);
            let actors = finished.map(|(.., id)| self.operations.records[id].actor.as_str());
            let dropped = self.record_to_drop(actors, ENDED_MAX);
            let (.., id) = ended.remove(dropped);
            self.operations.records.remove(&id);
        }
    }

    /// After a recovery, an open operation may have completed without this log's knowledge. Its files are therefore kept.
    pub(super) fn abandon_operations(&mut self, entry: &mut Entry<'_>) {
        let open: Vec<Operation> = self.open_operations().cloned().collect();
        for operation in open {
            self.leave_targets(entry, &operation, &operation.files, true);
            self.update_operation(operation.id, |it| it.files.clear());
            let failure = Failure::new("E-FAILED", text!(OperationAbandoned));
            self.end_operation(entry, operation.id, Ending::Failed(failure));
        }
    }
}
