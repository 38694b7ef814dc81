//! The table of [operations](crate::operations), and queries on it.

mod calendar;
mod image_source;
mod keys;
mod record;
mod repositories;
mod schedule;
mod snapshot_schedule;
mod task;
mod time_zone;
mod verification;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

pub use self::image_source::ImageSource;
pub use self::keys::StoredKey;
pub(crate) use self::record::stamp;
pub use self::record::{
    BackedUpDisk, ENDED_MAX, Ending, Failure, OPEN_MAX, Operation, SourceFiles, TRACKERS_MAX,
    TargetFile,
};
pub use self::repositories::LastBackup;
pub use self::schedule::{
    CopyOptions, Retention, Schedule, ScheduleOptions, ScheduleRun, ScheduleSpec,
};
pub use self::snapshot_schedule::{SnapshotSchedule, SnapshotScheduleSpec};
pub use self::task::{NewVm, Repository, RestoreOptions, Task, TrashAction};
pub use self::time_zone::TimeZone;
pub use self::verification::Verification;
use super::qemu_config::is_default;
use super::{ClusterState, Snapshot, SnapshotKind, Vm};
use crate::ids::{Name, OperationId, VmId, VolumeId};

/// The cluster's operations and backup schedules.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Operations {
    /// Open and recently ended operations. Shared, because the state is cloned for every entry.
    pub records: BTreeMap<OperationId, Arc<Operation>>,
    /// Backup schedules, by name.
    pub schedules: BTreeMap<Name, Arc<Schedule>>,
    /// Snapshot schedules, by name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub snapshot_schedules: BTreeMap<Name, Arc<SnapshotSchedule>>,
    /// The keys of encrypted backups, by ID.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub keys: BTreeMap<String, StoredKey>,
    /// The last backup of each VM on each volume, until it is deleted or found to be damaged.
    #[serde(default, skip_serializing_if = "is_default")]
    pub last_backups: Arc<BTreeMap<VmId, Vec<LastBackup>>>,
}

impl ClusterState {
    /// The operations that are queued or running, oldest first.
    pub fn open_operations(&self) -> impl Iterator<Item = &Operation> {
        let records = self.operations.records.values();
        records.map(|record| &**record).filter(|it| it.is_open())
    }

    /// The VMs that validations have created.
    pub(crate) fn test_vms(&self) -> impl Iterator<Item = VmId> {
        self.operations.records.values().filter_map(|it| it.test_vm)
    }

    /// Whether a VM is still an isolated copy beside its original. Only the schedules that name it cover it, because
    /// its backups would fill their volume and never expire after its deletion.
    pub(crate) fn is_isolated_copy(&self, vm: &Vm) -> bool {
        vm.copy_of
            .is_some_and(|original| self.vms.contains_key(&original))
            && vm.spec.nics.iter().all(|nic| nic.link_down)
            && vm.spec.tags.iter().all(|tag| self.is_team_tag(tag))
    }

    /// The operation that is writing this file.
    pub fn operation_at(&self, volume: VolumeId, path: &str) -> Option<OperationId> {
        let is_it = |file: &TargetFile| file.volume == volume && file.path == path;
        let mut open = self.open_operations();
        open.find(|it| it.files.iter().any(is_it)).map(|it| it.id)
    }

    /// The operation that writes or removes the backups of that VM name on a volume. There is at most one.
    pub(crate) fn backup_writer(&self, vm: &Name, volume: VolumeId) -> Option<OperationId> {
        let writes = |operation: &&Operation| match &operation.task {
            Task::Backup { to, .. } => *to == Some(volume),
            Task::Prune { volume: on, .. }
            | Task::DeleteBackup { volume: on, .. }
            | Task::BackupTrash { volume: on, .. } => *on == volume,
            _ => false,
        };
        let mut writers = self.open_operations().filter(writes);
        writers.find(|it| it.subject == *vm).map(|it| it.id)
    }

    /// Whether a VM is idle enough for other disks to take the place of its own. `restore` is the operation that asks.
    pub(crate) fn can_replace_disks(&self, vm: &Vm, restore: Option<OperationId>) -> bool {
        let uses_disks = |it: &Operation| Some(it.id) != restore && it.task.vm() == Some(vm.id);
        vm.desired == super::Desired::Stopped
            && vm.ownership.owner.is_none()
            && vm.merge().is_none()
            && self.former_node(vm).is_none()
            && self.preparation_runner(vm).is_none()
            && !self.open_operations().any(uses_disks)
    }

    /// The open operation that fills a VM's disks. There is at most one.
    pub fn fill_of(&self, vm: VmId) -> Option<&Operation> {
        self.open_operations()
            .find(|it| it.task == Task::Fill { vm })
    }

    /// The VM that an operation works on, if it exists.
    pub fn vm_of_operation(&self, operation: &Operation) -> Option<&Vm> {
        self.vms.get(&operation.task.vm()?)
    }

    /// The temporary snapshot of an operation, once it can be read.
    pub fn snapshot_of_operation(&self, operation: &Operation) -> Option<&Snapshot> {
        let snapshot = self
            .vm_of_operation(operation)?
            .snapshot(operation.snapshot?)?;
        (snapshot.taken && !snapshot.deleted).then_some(snapshot)
    }

    /// Whether an open operation reads this snapshot of a VM.
    pub(crate) fn is_snapshot_read(&self, vm: VmId, snapshot: crate::ids::SnapshotId) -> bool {
        let mut own = self.open_operations().filter(|it| it.task.vm() == Some(vm));
        own.any(|it| {
            it.snapshot_read(0)
                .is_some_and(|(read, _)| read == snapshot)
        })
    }

    /// The change trackers that an operation's backup could be based on, oldest first.
    pub fn earlier_trackers(&self, operation: &Operation) -> Vec<&Snapshot> {
        let snapshots = self.vm_of_operation(operation).into_iter();
        let snapshots = snapshots.flat_map(|vm| &vm.snapshots);
        let usable = |it: &&Snapshot| it.keeps == SnapshotKind::Changes && it.taken && !it.deleted;
        let earlier = |it: &&Snapshot| Some(it.id) < operation.tracker && it.replica.is_none();
        snapshots.filter(usable).filter(earlier).collect()
    }

    pub(crate) fn tags_of(&self, vm: VmId) -> Option<&BTreeSet<Name>> {
        self.vms.get(&vm).map(|vm| &vm.spec.tags)
    }
}
