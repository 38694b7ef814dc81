//! Defines the records of snapshots; [`crate::storage::snapshots`] describes their life cycle.

use serde::{Deserialize, Serialize};

use super::Disk;
use super::compute::Additions;
use super::hardware::CpuExtras;
use super::qemu_config::{Qemu, is_default};
use crate::ids::{LogIndex, Name, SnapshotId, Token};
use crate::replicated::cpu::CpuFeatures;

/// The data that a snapshot records as its disk is written.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum SnapshotKind {
    /// The previous contents of overwritten blocks.
    #[default]
    Contents,
    /// Only the positions of written blocks: a change tracker for incremental backups.
    Changes,
}

/// The state of a VM's disks at one point in time.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Snapshot {
    pub id: SnapshotId,
    /// Unique within the VM.
    pub name: Name,
    pub keeps: SnapshotKind,
    /// Whether it was created for one backup or clone. Only such snapshots are ever deleted automatically.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub temporary: bool,
    /// The time taken, or until then the time requested, in ms since the Unix epoch.
    pub at_ms: u64,
    /// One file for each disk that the VM had at the time, followed by the memory file if requested.
    pub files: Vec<Disk>,
    /// The size of each disk at the time.
    pub disk_bytes: Vec<u64>,
    /// False while the snapshot is only requested.
    pub taken: bool,
    /// Whether deletion was requested. Older snapshots may still need the files.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub deleted: bool,
    /// Set if memory is saved, or will be when the snapshot is taken.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub memory: Option<Box<SavedMemory>>,
    /// Whether the guest's file systems were frozen; `None` if no freeze was attempted or recorded.
    #[serde(default, skip_serializing_if = "is_default")]
    pub quiesced: Option<bool>,
    /// The progress of a deleted snapshot's merge into its predecessor.
    #[serde(default, skip_serializing_if = "is_default")]
    pub merge: Option<MergeStage>,
    /// The latest token under which its files are known to have been claimed.
    #[serde(default, skip_serializing_if = "is_default")]
    pub claimed_under: Option<Token>,
    /// The present number of each of its disks. Empty until the VM's list of disks changes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub disk_numbers: Vec<u32>,
    /// Those of its disks that the VM no longer has.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub detached: Vec<DetachedDisk>,
    /// A user's text.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub description: String,
    /// The schedule that took it, and that deletes it when it expires.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub schedule: Option<Name>,
    /// Set if it belongs to the VM's replica.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replica: Option<super::replicas::ReplicaSnapshot>,
    /// Set on a recovery point that may differ from the VM that it was taken of.
    #[serde(default, skip_serializing_if = "is_default")]
    pub suspect: bool,
}

/// A disk that has left its VM. Nothing writes the file, which lasts as long as a snapshot is read through it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DetachedDisk {
    /// Its entry in [`Snapshot::disk_numbers`], which is the same in every snapshot and never changes.
    pub number: u32,
    pub disk: Disk,
}

impl DetachedDisk {
    /// Exceeds the number of every disk that a VM has.
    pub(crate) const NUMBER_MIN: u32 = 1 << 16;
}

/// The stages of a merge, in order; see [`crate::storage::snapshots::merge`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum MergeStage {
    /// No monitor starts to write its files again. The current one may still do so.
    Retired,
    /// No monitor adds blocks to its files any more.
    Sealed,
    /// The blocks are being copied, starting at the end of each disk.
    Copying {
        /// For each disk, the offset from which the predecessor has all blocks on stable storage.
        remaining: Vec<u64>,
    },
    /// The predecessor has all of its blocks.
    Merged,
}

/// A node's report that advances the merges of a VM's deleted snapshots.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum MergeChange {
    /// Retires deleted snapshots, so that their predecessor is written in their place.
    Retire {
        /// The VM's token.
        token: Token,
        snapshots: Vec<SnapshotId>,
    },
    /// Records which files have no writer any more.
    Release {
        /// The VM's token.
        token: Token,
        /// Retired snapshots that nobody writes.
        sealed: Vec<SnapshotId>,
        /// Unneeded snapshots that nobody has open. Their files are deleted.
        closed: Vec<SnapshotId>,
    },
    /// Records the progress of a copy.
    Copied {
        /// The deleted snapshot.
        snapshot: SnapshotId,
        /// See [`MergeStage::Copying`].
        remaining: Vec<u64>,
    },
}

/// The result of one attempt to freeze a guest's file systems.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Quiesce {
    /// The first snapshot that was taken after the attempt.
    pub first: SnapshotId,
    /// The last one: snapshots that are due together share a freeze.
    pub last: SnapshotId,
    /// Whether the file systems were frozen.
    pub frozen: bool,
}

impl Quiesce {
    pub(crate) fn record(self, snapshots: &mut [Snapshot]) {
        for snapshot in snapshots {
            if (self.first..=self.last).contains(&snapshot.id)
                && !snapshot.taken
                && snapshot.keeps == SnapshotKind::Contents
            {
                snapshot.quiesced = Some(self.frozen);
            }
        }
    }
}

/// The requirements for restoring a snapshot's memory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedMemory {
    /// A description of the virtual hardware, which is equal for identical hardware.
    pub hardware: String,
    /// The QEMU that saved the memory.
    pub qemu: Qemu,
    /// See [`crate::Vm::cpu`].
    pub cpu: CpuFeatures,
    /// See [`crate::Vm::qemu_cpu`].
    pub qemu_cpu: Option<String>,
    /// See [`crate::Vm::qemu_cpu_extras`].
    #[serde(default, skip_serializing_if = "is_default")]
    pub qemu_cpu_extras: CpuExtras,
    /// The vCPUs and memory that had been added to the running guest.
    #[serde(default, skip_serializing_if = "is_default")]
    pub added: Additions,
}

impl Snapshot {
    /// The file of its memory, where that was asked for.
    pub fn memory_file(&self) -> Option<&Disk> {
        self.files.get(self.disk_bytes.len())
    }

    /// The VM's present number for the snapshot's disk with that index.
    pub fn disk_number(&self, index: usize) -> Option<usize> {
        if self.disk_numbers.is_empty() {
            (index < self.disk_bytes.len()).then_some(index)
        } else {
            self.disk_numbers.get(index).map(|number| *number as usize)
        }
    }

    /// The snapshot's index for the VM's disk with that number; `None` if the disk was added later.
    pub fn disk_index(&self, number: usize) -> Option<usize> {
        (0..self.disk_bytes.len()).find(|index| self.disk_number(*index) == Some(number))
    }

    /// The file for the VM's disk with that number, and the disk's size at the time; `None` if the disk was added later.
    pub fn file_of(&self, number: usize) -> Option<(&Disk, u64)> {
        let index = self.disk_index(number)?;
        Some((self.files.get(index)?, *self.disk_bytes.get(index)?))
    }

    /// Its own files, and those of its detached disks, which other snapshots may list too.
    pub fn all_files(&self) -> impl Iterator<Item = &Disk> {
        let detached = self.detached.iter().map(|it| &it.disk);
        self.files.iter().chain(detached)
    }

    /// Whether all of the snapshot's files exist.
    pub fn is_made(&self) -> bool {
        self.files.iter().all(|file| file.made)
    }
}

/// A change to a VM's snapshots.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum SnapshotChange {
    /// Requests a snapshot.
    Take {
        name: Name,
        keeps: SnapshotKind,
    },
    /// Takes a snapshot for one backup or clone.
    TakeTemporary {
        name: Name,
    },
    /// Requests a snapshot of a running VM, including its memory.
    TakeWithMemory {
        name: Name,
    },
    /// Like [`SnapshotChange::Revert`], but also restores the saved memory.
    Resume {
        snapshot: SnapshotId,
    },
    /// Records that the monitor has loaded the saved memory. The disks may now diverge from it, so a later start must
    /// not load it again.
    Resumed {
        token: Token,
    },
    Delete {
        snapshot: SnapshotId,
    },
    /// Reverts the disks to a snapshot at the next start.
    Revert {
        snapshot: SnapshotId,
    },
    /// Cancels a pending revert.
    Stay,
    /// Records that the owner has created the files of all snapshots requested up to `until`.
    Made {
        token: Token,
        /// The last entry that the owner had seen.
        until: LogIndex,
    },
    /// Records that the monitor writes exactly these snapshots.
    Kept {
        token: Token,
        snapshots: Vec<SnapshotId>,
        /// The snapshot whose memory the monitor has saved.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        saved: Option<SnapshotId>,
        /// The latest attempt to quiesce the guest.
        #[serde(default, skip_serializing_if = "is_default")]
        quiesce: Option<Quiesce>,
    },
    /// Records that the owner has reverted the disks.
    Reverted {
        token: Token,
    },
    /// Advances the merges of deleted snapshots.
    Merge(MergeChange),
    /// Replaces a snapshot's description.
    Describe {
        snapshot: SnapshotId,
        description: String,
    },
    /// Reports that the storage does not create a snapshot's file. Deletes the snapshot if it can be given up.
    Refused {
        token: Token,
        snapshot: SnapshotId,
        why: String,
    },
}

impl SnapshotChange {
    /// Whether a node reports this change, rather than a user requesting it.
    pub fn is_owners(&self) -> bool {
        match self {
            SnapshotChange::Made { .. }
            | SnapshotChange::Kept { .. }
            | SnapshotChange::Resumed { .. }
            | SnapshotChange::Merge(_)
            | SnapshotChange::Refused { .. }
            | SnapshotChange::Reverted { .. } => true,
            SnapshotChange::Take { .. }
            | SnapshotChange::Delete { .. }
            | SnapshotChange::TakeTemporary { .. }
            | SnapshotChange::TakeWithMemory { .. }
            | SnapshotChange::Resume { .. }
            | SnapshotChange::Revert { .. }
            | SnapshotChange::Describe { .. }
            | SnapshotChange::Stay => false,
        }
    }
}
