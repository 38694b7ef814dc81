//! The log commands of operations and schedules.

use serde::{Deserialize, Serialize};

use crate::ids::SnapshotId;
use crate::ids::{DiskId, Name, NodeId, OperationId, Token, VmId, VolumeId};
use crate::replicated::state::operations::{BackedUpDisk, Ending, Failure, ScheduleSpec, Task};
use crate::replicated::state::operations::{SnapshotScheduleSpec, TimeZone};
use crate::replicated::state::{Account, ClusterState};
use crate::replicated::trust::Sha256;

/// A change to an operation or a schedule.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum OperationCommand {
    /// A user starts an operation.
    Start {
        task: Box<Task>,
        /// If the same user has an open operation with this key, that one is returned or replaced.
        client_key: Option<String>,
        /// Whether to return that operation instead of replacing it.
        resume: bool,
    },
    /// A user cancels an operation.
    Cancel { id: OperationId },
    /// A user adds, replaces or removes a backup schedule.
    SetSchedule {
        name: Name,
        /// `None` removes it.
        spec: Option<ScheduleSpec>,
    },
    /// A user changes a backup schedule, which keeps waiting for its absent VMs.
    UpdateSchedule { name: Name, spec: ScheduleSpec },
    /// The leader replaces the offsets of every backup schedule in this zone.
    SetTimeZone { zone: TimeZone },
    /// The leader starts a scheduled backup. A refusal is recorded in the schedule.
    RunSchedule { name: Name, vm: VmId },
    /// The leader starts a scheduled verification of a VM's backups.
    RunVerification { name: Name, vm: VmId },
    /// A user changes the backup keys.
    BackupKey(KeyCommand),
    /// A user adds, replaces or removes a snapshot schedule.
    SetSnapshotSchedule {
        name: Name,
        /// `None` removes it.
        spec: Option<SnapshotScheduleSpec>,
    },
    /// The leader takes a scheduled snapshot. A refusal is recorded in the schedule.
    RunSnapshotSchedule { name: Name, vm: VmId },
    /// The leader deletes a snapshot that the schedule `name` has taken and no longer keeps.
    ExpireSnapshot {
        name: Name,
        vm: VmId,
        snapshot: SnapshotId,
    },
    /// The leader fixes the moment that an operation copies.
    Prepare { id: OperationId },
    /// The leader chooses a runner.
    Assign {
        id: OperationId,
        /// The attempt that this one follows.
        after: u32,
        /// The runner.
        node: NodeId,
    },
    /// The leader powers off a VM whose shutdown has timed out.
    PowerOff { id: OperationId },
    /// The leader ends an operation that has no work left, or cannot continue.
    End { id: OperationId, ending: Ending },
    /// The runner reports.
    Report {
        id: OperationId,
        /// The runner's attempt.
        attempt: u32,
        report: Report,
    },
    /// The leader stops the test VM of a validation that has ended, or deletes it if it has stopped.
    RemoveTestVm { id: OperationId },
    /// The leader opens the fill of a running VM whose disks lack blocks of their images.
    BeginFill { vm: VmId },
    /// A node has found that a VM's last scheduled backup can no longer be restored.
    BackupLost {
        /// The schedule.
        name: Name,
        vm: VmId,
        /// The backup's name.
        backup: String,
        problem: String,
        /// The time of the VM's newest intact backup; 0 if there is none.
        intact_at_ms: u64,
    },
}

/// A change to the keys that encrypt VM backups.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum KeyCommand {
    /// Stores a key, or replaces the stored copy.
    Add { id: String, secret: Account },
    /// Selects the key that encrypts new backups on a volume.
    Use {
        volume: VolumeId,
        /// `None` turns encryption off.
        id: Option<String>,
    },
    /// Forgets a key that no volume uses.
    Remove { id: String },
}

/// A runner's report.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Report {
    /// Progress that cannot be resumed from.
    Progress {
        /// Disk bytes covered so far.
        done_bytes: u64,
        /// Disk bytes in all.
        total_bytes: u64,
    },
    /// A target file is on stable storage up to an offset.
    Checkpoint {
        /// The index in [`crate::operations::Operation::files`].
        file: u32,
        offset: u64,
        /// Whether the file is complete.
        complete: bool,
    },
    /// A download has found the size of its image, and needs a target file.
    Allocate { size_bytes: u64 },
    /// One disk of a backup is on stable storage.
    BackedUp { disk: u32, file: BackedUpDisk },
    /// A transient error: the leader assigns the operation again.
    Retry(String),
    /// A permanent error.
    Fail(Failure),
    /// All data is copied.
    Finish {
        /// The result, for the user.
        summary: String,
        /// The change tracker of the backup that this one follows.
        replaces: Option<Name>,
        /// The checksum of an image.
        content: Option<Sha256>,
    },
    /// The files of an unsuccessful backup are removed.
    CleanedUp,
    /// Whether the VM's expired backups can be removed.
    Pruned { error: Option<String> },
    /// The monitor that runs under `token` has completed a disk, and closed its image and block map.
    Filled { disk: DiskId, token: Token },
}

impl OperationCommand {
    /// Names the command's object, for the audit log.
    pub(crate) fn object(&self, state: &ClusterState) -> String {
        match self {
            OperationCommand::Start { task, .. } => match &**task {
                Task::ImportImage { name, .. } | Task::CreateImage { name, .. } => {
                    format!("image/{name}")
                }
                Task::Restore { target, .. }
                | Task::ImportVm { target }
                | Task::Validate { target, .. }
                | Task::Apply { target, .. } => {
                    format!("vm/{}", target.name)
                }
                Task::Verify { vm, .. }
                | Task::Prune { vm, .. }
                | Task::BackupTrash { vm, .. }
                | Task::DeleteBackup { vm, .. } => format!("vm/{vm}"),
                Task::Clone { source: vm, .. }
                | Task::Backup { vm, .. }
                | Task::MoveDisks { vm, .. }
                | Task::Fill { vm }
                | Task::Shutdown { vm, .. } => format!("vm/{}", state.vm_label(*vm)),
            },
            OperationCommand::SetSchedule { name, .. }
            | OperationCommand::UpdateSchedule { name, .. }
            | OperationCommand::BackupLost { name, .. }
            | OperationCommand::RunVerification { name, .. }
            | OperationCommand::RunSchedule { name, .. } => format!("schedule/{name}"),
            OperationCommand::BackupKey(KeyCommand::Add { id, .. } | KeyCommand::Remove { id }) => {
                format!("backup-key/{id}")
            }
            OperationCommand::BackupKey(KeyCommand::Use { volume, .. }) => {
                format!("volume/{}", state.volume_label(*volume))
            }
            OperationCommand::SetSnapshotSchedule { name, .. }
            | OperationCommand::RunSnapshotSchedule { name, .. }
            | OperationCommand::ExpireSnapshot { name, .. } => format!("snapshot-schedule/{name}"),
            OperationCommand::SetTimeZone { zone } => format!("time-zone/{}", zone.name),
            OperationCommand::BeginFill { vm } => format!("vm/{}", state.vm_label(*vm)),
            OperationCommand::Cancel { id }
            | OperationCommand::Prepare { id }
            | OperationCommand::Assign { id, .. }
            | OperationCommand::PowerOff { id }
            | OperationCommand::RemoveTestVm { id }
            | OperationCommand::End { id, .. }
            | OperationCommand::Report { id, .. } => format!("operation/{id}"),
        }
    }
}
