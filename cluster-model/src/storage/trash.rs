//! Decides which deletions the trash can keep, and when its files age, make room for guests, and are fenced.

use std::collections::{BTreeMap, BTreeSet};

use crate::feature_levels::{FILE_RECORDS, SAFE_DEFAULTS};
use crate::ids::{LogIndex, VolumeId};
use crate::replicated::command::{Command, TrashCommand};
use crate::replicated::state::trash::TRASH_FILES_MAX;
use crate::replicated::state::{
    ClusterState, Desired, DiskSource, DiskSpec, Image, ImageFault, Leftover, SnapshotKind, Vm,
    split_map_path,
};

/// Bounds the time that a file's age loses when the leader changes.
const AGE_INTERVAL_S_MAX: u32 = 600;
/// The trash yields when less than this share of a volume is free. The alert for a full volume comes first, at 10%.
const RESERVE_PERCENT: u64 = 5;
/// More than guests write while space is being reclaimed, however large the volume is.
const RESERVE_BYTES_MAX: u64 = 100 << 30;

/// The reason that the trash cannot keep a deletion.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NoRoom {
    #[error("the cluster has no trash for it until its upgrade is finalized")]
    NoTrash,
    #[error("the trash has reached its limit of {TRASH_FILES_MAX} files")]
    TooManyFiles,
    #[error("volume {volume} is almost full")]
    AlmostFull { volume: String },
}

/// The files that a request would put into the trash.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Deletion {
    /// The volume of each file.
    files: Vec<VolumeId>,
    /// The lowest format level whose trash keeps such files, if it has a retention.
    level: u32,
}

impl Deletion {
    /// The deletion of a VM with its disks.
    pub fn of_vm(state: &ClusterState, vm: &Vm) -> Deletion {
        if vm.has_unverified_files() {
            return Deletion::default();
        }
        let snapshots = vm.snapshots.iter();
        let snapshots = snapshots.filter(|it| it.keeps == SnapshotKind::Contents);
        let disks = vm.disks.iter().filter(|disk| disk.made);
        let files = disks.chain(snapshots.flat_map(|it| &it.files));
        let files = files.chain(vm.detached_disks());
        let holds_files = |id: &VolumeId| state.volumes.get(id).is_some_and(|it| !it.is_device());
        Deletion {
            files: files.map(|it| it.volume).filter(holds_files).collect(),
            level: 0,
        }
    }

    /// The deletion of an image.
    pub fn of_image(image: &Image) -> Deletion {
        let has_data = image.content.is_some() && image.fault != Some(ImageFault::Missing);
        Deletion {
            files: Vec::from_iter(has_data.then_some(image.volume)),
            level: FILE_RECORDS,
        }
    }

    /// The deletion of a file that belongs to no VM. A snapshot's file or a block map is useless alone.
    pub fn of_file(state: &ClusterState, volume: VolumeId, path: &str) -> Deletion {
        let left = state.leftovers.get(&Leftover::key(volume, path));
        let is_deleted = left.is_some_and(|it| !it.keep || it.trash.is_some());
        let is_disk = !path.ends_with(".snap") && split_map_path(path).is_none();
        Deletion {
            files: Vec::from_iter((is_disk && !is_deleted).then_some(volume)),
            level: 0,
        }
    }

    /// The volumes whose free space [`Deletion::check`] needs.
    pub fn volumes(&self) -> BTreeSet<VolumeId> {
        self.files.iter().copied().collect()
    }

    /// Checks that the trash can keep the files. `space` has the size and the free bytes of each volume that answered.
    pub fn check(
        &self,
        state: &ClusterState,
        space: &BTreeMap<VolumeId, (u64, u64)>,
    ) -> Result<(), NoRoom> {
        let is_full = |volume: &&VolumeId| {
            (space.get(*volume)).is_some_and(|(size, free)| *free < reserve_bytes(*size))
        };
        if self.files.is_empty() {
            Ok(())
        } else if state.settings.trash_retention_s == 0 || state.level < self.level {
            Err(NoRoom::NoTrash)
        } else if state.trash().count() + self.files.len() > TRASH_FILES_MAX {
            Err(NoRoom::TooManyFiles)
        } else if let Some(volume) = self.files.iter().find(is_full) {
            let volume = state.volume_label(*volume);
            Err(NoRoom::AlmostFull { volume })
        } else {
            Ok(())
        }
    }
}

/// A value of `trash_retention_s` that would break the promise of the trash.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidRetention {
    #[error(
        "trash_retention_s must be at least 1, because the trash cannot be turned off; to delete a VM permanently, use --purge"
    )]
    Zero,
    #[error(
        "a shorter trash_retention_s would delete the files in the trash early; empty the trash first, or run: clusterctl cluster upgrade finalize"
    )]
    Shortens,
}

/// Checks a requested retention. Below level 6, a file has no retention of its own.
pub fn check_retention(state: &ClusterState, retention_s: u32) -> Result<(), InvalidRetention> {
    if retention_s >= state.settings.trash_retention_s {
        Ok(())
    } else if retention_s == 0 {
        Err(InvalidRetention::Zero)
    } else if state.level < SAFE_DEFAULTS && state.trash().next().is_some() {
        Err(InvalidRetention::Shortens)
    } else {
        Ok(())
    }
}

/// Returns the command that ages the trash, if it is due. `elapsed_s` is the time since the caller saw the entry
/// `since`. It must come from a monotonic clock, so that no step of the wall clock shortens the retention.
pub fn ageing(state: &ClusterState, since: LogIndex, elapsed_s: u32) -> Option<Command> {
    let retention_s = state.settings.trash_retention_s;
    let periods = state.trash().map(|(_, it)| it.promised_s.max(retention_s));
    let mut interval_s = (periods.min()? / 10).clamp(1, AGE_INTERVAL_S_MAX);
    if state.level < SAFE_DEFAULTS && state.trash().count() > TRASH_FILES_MAX {
        interval_s = 1;
    }
    (elapsed_s >= interval_s).then_some(Command::Trash(TrashCommand::Age { since, elapsed_s }))
}

/// Returns the newest deletion whose files a volume must give up, if it is almost full and guests need the space.
///
/// A sparse file frees less than its size, so this never selects too much, and may have to be repeated.
pub fn to_reclaim(
    state: &ClusterState,
    volume: VolumeId,
    size_bytes: u64,
    free_bytes: u64,
) -> Option<LogIndex> {
    if free_bytes >= reserve_bytes(size_bytes) || !has_guests(state, volume) {
        return None;
    }
    let (reserve_bytes, pending_bytes) = (reserve_bytes(size_bytes), pending_bytes(state, volume));
    let mut lacking_bytes = reserve_bytes.saturating_sub(free_bytes.saturating_add(pending_bytes));
    let files = state.trash_on(volume);
    let mut files: Vec<_> = files
        .map(|(file, it)| (it.deletion, file.size_bytes))
        .collect();
    files.sort_unstable();
    let mut through = None;
    for (deletion, file_bytes) in files {
        if lacking_bytes == 0 {
            break;
        }
        through = Some(deletion);
        lacking_bytes = lacking_bytes.saturating_sub(file_bytes);
    }
    through
}

/// Whether a guest runs on a volume, or is about to. Those of another cluster are unknown, so a shared volume may have some.
fn has_guests(state: &ClusterState, volume: VolumeId) -> bool {
    let runs = |vm: &&Vm| {
        vm.ownership.owner.is_some() || (vm.desired == Desired::Running && !vm.is_held())
    };
    let mut disks = state.vms.records().filter(runs).flat_map(|vm| &vm.disks);
    state.is_shared(volume) || disks.any(|disk| disk.volume == volume)
}

/// Lists the files to claim under their newest token, which their lost writer does not hold. On a shared volume, the
/// claim could lock out another cluster's VM instead.
pub fn to_fence(state: &ClusterState) -> impl Iterator<Item = &Leftover> {
    let files = state.trash().filter(|(_, trashed)| trashed.writer_lost);
    files.map(|(file, _)| file).filter(|file| {
        let volume = state.volumes.get(&file.volume);
        volume.is_some_and(|it| it.fence.stores_tokens() && !state.is_shared(it.id))
    })
}

/// The free space below which a volume of that size deletes its trash early.
pub(crate) fn reserve_bytes(size_bytes: u64) -> u64 {
    (size_bytes / 100 * RESERVE_PERCENT).min(RESERVE_BYTES_MAX)
}

/// The most that the deletions in progress can free.
fn pending_bytes(state: &ClusterState, volume: VolumeId) -> u64 {
    let pending = (state.leftovers.values()).filter(|file| file.volume == volume && !file.keep);
    pending.map(|file| file.size_bytes).sum()
}

/// Whether one of these new disks asks for the name of a file that is being deleted, and so will be free in a moment.
pub fn awaits_name(state: &ClusterState, disks: &[DiskSpec]) -> bool {
    let mut new = disks.iter().filter(|it| it.source != DiskSource::Existing);
    new.any(|disk| {
        let volume = state.volume_named(&disk.volume);
        let left = volume.and_then(|it| state.leftovers.get(&Leftover::key(it.id, &disk.path)));
        left.is_some_and(|file| !file.keep)
    })
}
