//! Maps the commands of operations and remotes to their API calls, and decides who may propose an operation.

use crate::access::authorization::authorise_tagged;
use crate::access::{Call, CallerIdentity, Denied};
use crate::ids::NodeId;
use crate::replicated::command::Command;
use crate::replicated::command::operations::{KeyCommand, OperationCommand};
use crate::replicated::command::remote::RemoteCommand;
use crate::replicated::command::replicas::ReplicaCommand;
use crate::replicated::state::operations::{Repository, Task, TrashAction};
use crate::replicated::state::{ClusterState, SnapshotChange};

impl Task {
    fn call(&self) -> Call {
        match self {
            Task::Clone { .. } => Call::VmClone,
            Task::Backup { .. } => Call::VmBackupCreate,
            Task::Restore { .. } => Call::VmRestore,
            Task::ImportVm { .. } => Call::VmImport,
            Task::Verify { .. } => Call::VmBackupVerify,
            Task::Prune { .. } => Call::VmBackupPrune,
            Task::DeleteBackup { .. } => Call::VmBackupDelete,
            Task::BackupTrash { action, .. } => match action {
                TrashAction::Undelete(_) => Call::VmBackupUndelete,
                TrashAction::Purge(_) | TrashAction::Expire => Call::VmBackupPurge,
            },
            Task::ImportImage { .. } => Call::ImageImport,
            Task::CreateImage { .. } if self.is_download() => Call::ImageDownload,
            Task::CreateImage { .. } if self.moved_image().is_some() => Call::ImageMove,
            Task::CreateImage { .. } => Call::ImageCreate,
            Task::MoveDisks { .. } => Call::VmMoveDisks,
            Task::Fill { .. } => Call::VmUnlink,
            Task::Shutdown { .. } => Call::VmShutdown,
            Task::Apply { .. } => Call::VmApply,
            Task::Validate { .. } => Call::ValidationStart,
        }
    }

    fn authorize(&self, state: &ClusterState, who: &CallerIdentity) -> Result<(), Denied> {
        if let Some((_, repository)) = self.backup_read() {
            repository.authorize(who)?;
        }
        let own_tags = match self {
            Task::Restore { target, .. }
            | Task::ImportVm { target }
            | Task::Apply { target, .. } => Some(&target.spec.tags),
            _ => None,
        };
        let tags = self.vm().map_or(own_tags, |vm| state.tags_of(vm));
        authorise_tagged(who, self.call(), tags)?;
        match self {
            Task::Clone { target, .. }
            | Task::Restore { target, .. }
            | Task::ImportVm { target }
            | Task::Validate { target, .. }
            | Task::Apply { target, .. } => {
                let existing = match self {
                    Task::Apply { existing, .. } => existing.and_then(|(vm, _)| state.vms.get(&vm)),
                    _ => None,
                };
                let disks = existing.map(|vm| state.new_disks(vm.id, &target.disks));
                let disks = disks.as_ref().unwrap_or(&target.disks);
                let before = existing.map(|vm| vm.wanted().spec);
                state.authorize_spec(who, before.as_ref(), &target.spec, disks)
            }
            _ => Ok(()),
        }
    }
}

impl Repository {
    /// Checks that the caller may make a node open this repository.
    ///
    /// # Errors
    /// If the repository is foreign and the caller may not add volumes.
    pub fn authorize(&self, who: &CallerIdentity) -> Result<(), Denied> {
        match self {
            Repository::Volume(_) => Ok(()),
            Repository::Foreign { .. } => authorise_tagged(who, Call::VolumeAdd, None),
        }
    }
}

impl KeyCommand {
    fn call(&self) -> Call {
        match self {
            KeyCommand::Add { .. } => Call::BackupKeyAdd,
            KeyCommand::Use { .. } => Call::BackupKeyUse,
            KeyCommand::Remove { .. } => Call::BackupKeyRemove,
        }
    }
}

impl OperationCommand {
    /// Whether this is a report about an operation that is assigned to `node`, or about backups that it inspects.
    pub(crate) fn is_report_from(&self, state: &ClusterState, node: NodeId) -> bool {
        match self {
            OperationCommand::Report { id, .. } => {
                let operation = state.operations.records.get(id);
                operation.is_some_and(|operation| operation.runner == Some(node))
            }
            OperationCommand::Start { task, .. } => {
                task.expires_trash_of()
                    .and_then(|it| state.backup_inspector(it))
                    == Some(node)
            }
            OperationCommand::BackupLost { name, .. } => {
                let schedule = state.operations.schedules.get(name);
                schedule.and_then(|it| it.inspector(state)) == Some(node)
            }
            _ => false,
        }
    }

    /// Returns the API call that proposes this command, or `None` if only the cluster does.
    pub(crate) fn call(&self) -> Option<Call> {
        match self {
            OperationCommand::Start { task, .. } => Some(task.call()),
            OperationCommand::Cancel { .. } => Some(Call::OperationCancel),
            OperationCommand::SetSchedule { .. } | OperationCommand::UpdateSchedule { .. } => {
                Some(Call::ScheduleSet)
            }
            OperationCommand::SetSnapshotSchedule { .. } => Some(Call::SnapshotScheduleSet),
            OperationCommand::RunSnapshotSchedule { .. }
            | OperationCommand::ExpireSnapshot { .. } => None,
            OperationCommand::BackupKey(command) => Some(command.call()),
            OperationCommand::RunSchedule { .. }
            | OperationCommand::RunVerification { .. }
            | OperationCommand::SetTimeZone { .. }
            | OperationCommand::Prepare { .. }
            | OperationCommand::Assign { .. }
            | OperationCommand::PowerOff { .. }
            | OperationCommand::RemoveTestVm { .. }
            | OperationCommand::BeginFill { .. }
            | OperationCommand::BackupLost { .. }
            | OperationCommand::End { .. }
            | OperationCommand::Report { .. } => None,
        }
    }

    /// Checks that a user may propose this command.
    pub fn authorize(&self, state: &ClusterState, who: &CallerIdentity) -> Result<(), Denied> {
        match self {
            OperationCommand::Start { task, .. } => task.authorize(state, who),
            OperationCommand::SetSnapshotSchedule { .. } => {
                authorise_tagged(who, Call::SnapshotScheduleSet, None)
            }
            OperationCommand::Cancel { id } => {
                let tags = state.operations.records.get(id).map(|it| &it.tags);
                authorise_tagged(who, Call::OperationCancel, tags)
            }
            OperationCommand::BackupKey(command) => authorise_tagged(who, command.call(), None),
            _ => authorise_tagged(who, Call::ScheduleSet, None),
        }
    }
}

impl RemoteCommand {
    /// The API call that proposes this command, if a user's request does.
    pub(crate) fn call(&self) -> Option<Call> {
        match self {
            RemoteCommand::Invite { .. } | RemoteCommand::Pair { .. } => Some(Call::RemoteAdd),
            RemoteCommand::Allow { .. } => Some(Call::RemoteSet),
            RemoteCommand::Remove { .. } => Some(Call::RemoteRemove),
            RemoteCommand::Lend { .. } => Some(Call::VolumeShare),
            RemoteCommand::Borrow { .. } => Some(Call::VolumeAddShared),
            RemoteCommand::Drain { .. } => Some(Call::NodeDrainRemote),
            RemoteCommand::Export { .. } => Some(Call::VmMigrateRemote),
            RemoteCommand::Resolve { .. } => Some(Call::MigrationResolve),
            RemoteCommand::ForgetVm { .. } => Some(Call::VmForget),
            RemoteCommand::AcquireVm { .. } | RemoteCommand::TakeOver { .. } => {
                Some(Call::RemoteTakeOver)
            }
            RemoteCommand::AdoptFile { .. } => Some(Call::VolumeFileLeave),
            RemoteCommand::Accept { .. }
            | RemoteCommand::ForgetFile { .. }
            | RemoteCommand::Update { .. }
            | RemoteCommand::Reserve { .. }
            | RemoteCommand::Copied { .. }
            | RemoteCommand::Commit { .. }
            | RemoteCommand::Forget { .. }
            | RemoteCommand::TakeBack { .. }
            | RemoteCommand::Confirm { .. }
            | RemoteCommand::Prepare { .. }
            | RemoteCommand::Complete { .. }
            | RemoteCommand::Decide { .. }
            | RemoteCommand::Abandon { .. }
            | RemoteCommand::Stall { .. } => None,
        }
    }
}

impl ReplicaCommand {
    /// The API call that proposes this command, if a user's request does.
    pub(crate) fn call(&self) -> Option<Call> {
        match self {
            ReplicaCommand::Create { .. } => Some(Call::ReplicaCreate),
            ReplicaCommand::Set { .. } => Some(Call::ReplicaSet),
            ReplicaCommand::Delete { .. } => Some(Call::ReplicaDelete),
            ReplicaCommand::Test { .. } => Some(Call::ReplicaTest),
            ReplicaCommand::Switch { .. } | ReplicaCommand::CancelSwitch { .. } => {
                Some(Call::ReplicaSwitch)
            }
            ReplicaCommand::FailOver { .. } => Some(Call::ReplicaFailover),
            ReplicaCommand::Verify { .. } => Some(Call::ReplicaVerify),
            ReplicaCommand::AdvanceSwitch { .. }
            | ReplicaCommand::Compared { .. }
            | ReplicaCommand::Heard { .. }
            | ReplicaCommand::Accept { .. }
            | ReplicaCommand::Define { .. }
            | ReplicaCommand::Begin { .. }
            | ReplicaCommand::Step { .. } => None,
        }
    }
}

impl ClusterState {
    /// Checks that a caller who deletes a replica's point may also change its retention.
    ///
    /// # Errors
    /// If the command deletes such a point, and the caller may not.
    pub fn authorize_point_deletion(
        &self,
        who: &CallerIdentity,
        command: &Command,
    ) -> Result<(), Denied> {
        match command {
            Command::Conditional(command) => {
                self.authorize_point_deletion(who, &command.unconditional())
            }
            Command::Snapshot {
                vm,
                change: SnapshotChange::Delete { snapshot },
            } if self
                .vms
                .get(vm)
                .is_some_and(|it| it.protects_point(*snapshot)) =>
            {
                super::authorise(who, Call::ReplicaSet, None)
            }
            _ => Ok(()),
        }
    }
}
