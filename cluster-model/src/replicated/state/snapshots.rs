//! Defines the records of snapshots; [`crate::storage::snapshots`] describes their life cycle.

use serde::{Deserialize, Serialize};

use super::Disk;
use super::hardware::CpuExtras;
use super::qemu_config::{Qemu, is_default};
use crate::ids::{LogIndex, Name, SnapshotId, Token};
use crate::replicated::cpu::CpuFeatures;

/// What a snapshot keeps of a disk that goes on being written.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum SnapshotKind {
    /// What was there before.
    #[default]
    Contents,
    /// Only where something was written: what the next backup has to take.
    Changes,
}

/// What a machine's disks held at a moment.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Snapshot {
    /// Number.
    pub id: SnapshotId,
    /// Its name, among the machine's.
    pub name: Name,
    /// What it keeps.
    pub keeps: SnapshotKind,
    /// Whether it was created for one backup or clone. Only such snapshots are ever deleted automatically.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub temporary: bool,
    /// When it was taken; until it is, when it was asked for. Ms since the Unix epoch.
    pub at_ms: u64,
    /// A file for each of the machine's disks, in their order; then one for its memory, where that was asked for.
    pub files: Vec<Disk>,
    /// How large each disk was.
    pub disk_bytes: Vec<u64>,
    /// Whether its moment has come.
    pub taken: bool,
    /// Whether people want it no more.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub deleted: bool,
    /// What ran at that moment, where it is kept too; until the snapshot is taken, where it is to be.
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
}

/// The stages of a merge, in order; see [`crate::storage::snapshots::merge`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum MergeStage {
    /// No monitor starts to write its files again. The current one may still do so.
    Retired,
    /// No monitor adds blocks to its files any more.
    Sealed,
    /// Its blocks are being copied, starting at the end of each disk.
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
        /// The snapshots.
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

/// What a snapshot's memory can go on in.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedMemory {
    /// What the machine was made of, in words: another that is made so has the same.
    pub hardware: String,
    /// What saved it.
    pub qemu: Qemu,
    /// What its guest was told of its processor: see [`crate::Vm::cpu`].
    pub cpu: CpuFeatures,
    /// See [`crate::Vm::qemu_cpu`].
    pub qemu_cpu: Option<String>,
    /// See [`crate::Vm::qemu_cpu_extras`].
    #[serde(default, skip_serializing_if = "is_default")]
    pub qemu_cpu_extras: CpuExtras,
}

impl Snapshot {
    /// The file of its memory, where that was asked for.
    pub fn memory_file(&self) -> Option<&Disk> {
        self.files.get(self.disk_bytes.len())
    }

    /// Whether its files are there.
    pub fn is_made(&self) -> bool {
        self.files.iter().all(|file| file.made)
    }
}

/// A change of a machine's snapshots.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum SnapshotChange {
    /// One is to be taken.
    Take {
        /// Its name.
        name: Name,
        /// What it keeps.
        keeps: SnapshotKind,
    },
    /// Takes a snapshot for one backup or clone.
    TakeTemporary {
        /// The snapshot's name.
        name: Name,
    },
    /// One is to be taken of a machine that runs, with its memory.
    TakeWithMemory {
        /// Its name.
        name: Name,
    },
    /// As [`SnapshotChange::Revert`], and the machine goes on with the memory that it had then.
    Resume {
        /// Which.
        snapshot: SnapshotId,
    },
    /// The owner's monitor has the memory that the machine goes on with. From now on the disks may be otherwise than that
    /// remembers them, so nobody goes on with it a second time.
    Resumed {
        /// Under which token.
        token: Token,
    },
    /// One is not wanted any more.
    Delete {
        /// Which.
        snapshot: SnapshotId,
    },
    /// The disks are to be as they were at one, when the machine starts next.
    Revert {
        /// Which.
        snapshot: SnapshotId,
    },
    /// The disks stay as they are, after all.
    Stay,
    /// The owner has made the files of all that were asked for until then.
    Made {
        /// Under which token.
        token: Token,
        /// The entry that it had seen.
        until: LogIndex,
    },
    /// The owner's monitor keeps these up, and no others.
    Kept {
        /// Under which token.
        token: Token,
        /// Which.
        snapshots: Vec<SnapshotId>,
        /// The one whose memory it has saved.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        saved: Option<SnapshotId>,
        /// The latest attempt to quiesce the guest.
        #[serde(default, skip_serializing_if = "is_default")]
        quiesce: Option<Quiesce>,
    },
    /// The owner has put the disks back.
    Reverted {
        /// Under which token.
        token: Token,
    },
    /// Advances the merges of deleted snapshots.
    Merge(MergeChange),
}

impl SnapshotChange {
    /// Whether it is the owner that says so, and not a person who asks.
    pub fn is_owners(&self) -> bool {
        match self {
            SnapshotChange::Made { .. }
            | SnapshotChange::Kept { .. }
            | SnapshotChange::Resumed { .. }
            | SnapshotChange::Merge(_)
            | SnapshotChange::Reverted { .. } => true,
            SnapshotChange::Take { .. }
            | SnapshotChange::Delete { .. }
            | SnapshotChange::TakeTemporary { .. }
            | SnapshotChange::TakeWithMemory { .. }
            | SnapshotChange::Resume { .. }
            | SnapshotChange::Revert { .. }
            | SnapshotChange::Stay => false,
        }
    }
}
