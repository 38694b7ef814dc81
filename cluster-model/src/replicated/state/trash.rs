//! Defines the trash: deleted disks that stay on their volumes for a while, and can be restored.
//!
//! ```text
//!  VM deleted, disk moved, file deleted ─► in the trash ─┬► restored: a disk of its VM again, or a kept file
//!                                                        ├► expired, emptied or reclaimed: awaiting deletion
//!                                                        └► cluster recovered: a kept file
//! ```
//!
//! The trash is only a mark in the log. A file keeps its name and its fencing token, so every arrow is one entry. No
//! node begins to delete a file before it has left the trash, and from then on it cannot be restored.

use std::collections::BTreeSet;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::Image;
use super::fencing::Unfenced;
use super::qemu_config::is_default;
use super::{ClusterState, Definition, LEFTOVERS_MAX, Leftover, Snapshot};
use crate::ids::Name;
use crate::ids::{LogIndex, SnapshotId, VmId, VolumeId};

/// A deletion is refused beyond this number of files, because a full list of leftovers would block snapshots and backups.
/// Below level 6, the oldest files are deleted early if moves exceed it.
pub(crate) const TRASH_FILES_MAX: usize = LEFTOVERS_MAX / 2;

/// The record of a file in the trash.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Trashed {
    /// The entry that deleted the file. It orders the trash, whatever the clocks said.
    pub deletion: LogIndex,
    pub origin: TrashOrigin,
    /// The time that the file has spent in the trash, as leaders have measured it.
    pub age_s: u32,
    /// The entry up to which `age_s` counts.
    pub aged_at: LogIndex,
    /// Whether the file's last writer was lost, and may still hold the token that is set on it.
    #[serde(default, skip_serializing_if = "is_default")]
    pub writer_lost: bool,
    /// The lost hosts that may be that writer, if the volume cannot fence them.
    #[serde(default, skip_serializing_if = "is_default")]
    pub unfenced: BTreeSet<Unfenced>,
    /// The setting `trash_retention_s` at the deletion; 0 below level 6.
    #[serde(default, skip_serializing_if = "is_default")]
    pub promised_s: u32,
    /// The snapshots of a deleted VM, from level 6. Only the record of its first disk has them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub snapshots: Option<Arc<TrashedSnapshots>>,
}

/// The snapshots of a deleted VM, as its record had them.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct TrashedSnapshots {
    /// Without change trackers.
    pub snapshots: Vec<Snapshot>,
    /// See [`crate::Vm::reverts_to`].
    pub reverts_to: Option<SnapshotId>,
    /// See [`crate::Vm::revert_begun`].
    pub revert_begun: bool,
}

/// The reason that a file is in the trash.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum TrashOrigin {
    /// Its VM was deleted or, if that VM still exists, restored in place.
    DeletedVm {
        vm: VmId,
        definition: Arc<Definition>,
    },
    /// A snapshot's file, which can return only with the disks of the same deletion.
    Snapshot { vm: VmId },
    /// The original of a disk that has moved to another volume or cluster.
    MovedDisk { vm: VmId },
    /// A file that belonged to no VM.
    DeletedFile,
    /// A deleted image, with the name that it had.
    DeletedImage { name: Name, image: Image },
}

impl Trashed {
    pub(crate) fn new(deletion: LogIndex, origin: TrashOrigin) -> Trashed {
        Trashed {
            deletion,
            origin,
            age_s: 0,
            aged_at: deletion,
            writer_lost: false,
            unfenced: BTreeSet::new(),
            promised_s: 0,
            snapshots: None,
        }
    }

    /// The time until the file expires. The cluster's current `retention_s` can extend the promise, but not shorten it.
    pub fn time_left_s(&self, retention_s: u32) -> u32 {
        self.promised_s.max(retention_s).saturating_sub(self.age_s)
    }
}

impl TrashOrigin {
    /// The VM that the file belonged to.
    pub(crate) fn vm_mut(&mut self) -> Option<&mut VmId> {
        match self {
            TrashOrigin::DeletedVm { vm, .. }
            | TrashOrigin::Snapshot { vm }
            | TrashOrigin::MovedDisk { vm } => Some(vm),
            TrashOrigin::DeletedFile | TrashOrigin::DeletedImage { .. } => None,
        }
    }
}

impl Leftover {
    /// The record of the file's deletion, while that can be undone.
    pub fn deletion(&self) -> Option<&Trashed> {
        self.trash
            .as_deref()
            .or(self.retained.as_deref().filter(|_| self.keep))
    }

    /// Whether this is a snapshot's file in the trash.
    pub(crate) fn is_trashed_snapshot(&self) -> bool {
        (self.trash.as_ref()).is_some_and(|it| matches!(it.origin, TrashOrigin::Snapshot { .. }))
    }

    /// The image that this file was, with its name.
    pub(crate) fn deleted_image(&self) -> Option<(&Name, &Image)> {
        match &self.deletion()?.origin {
            TrashOrigin::DeletedImage { name, image } => Some((name, image)),
            _ => None,
        }
    }
}

impl ClusterState {
    /// Lists the files whose deletion can be undone: those in the trash, and those that were retained from it.
    pub fn deletions(&self) -> impl Iterator<Item = (&Leftover, &Trashed)> {
        self.leftovers
            .values()
            .filter_map(|file| Some((file, file.deletion()?)))
    }

    /// Lists the files in the trash of all volumes.
    pub fn trash(&self) -> impl Iterator<Item = (&Leftover, &Trashed)> {
        let files = self.leftovers.values();
        files.filter_map(|file| Some((file, file.trash.as_deref()?)))
    }

    /// Lists the files in one volume's trash.
    pub fn trash_on(&self, volume: VolumeId) -> impl Iterator<Item = (&Leftover, &Trashed)> {
        self.trash().filter(move |(file, _)| file.volume == volume)
    }
}
