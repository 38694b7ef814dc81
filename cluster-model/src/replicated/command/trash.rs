//! Defines the commands of the trash. All of them need level 4.

use serde::{Deserialize, Serialize};

use crate::ids::{LogIndex, Name, VmId, VolumeId};

/// A change of the trash. A *deletion* is the index of the entry that put files there.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum TrashCommand {
    /// Deletes a VM without using the trash, together with the originals of its moved disks.
    PurgeVm { vm: VmId },
    /// Recreates a deleted VM, stopped, with its disks.
    RestoreVm { deletion: LogIndex, name: Name },
    /// Turns a file in the trash into a kept file.
    RestoreFile { volume: VolumeId, path: String },
    /// Deletes the files of all deletions up to `through`, or only the one at `path`.
    Empty {
        volume: VolumeId,
        through: LogIndex,
        path: Option<String>,
    },
    /// Like `Empty`, proposed by a node that finds the volume almost full.
    Reclaim { volume: VolumeId, through: LogIndex },
    /// Reports that at least `elapsed_s` have passed since the entry `since` was applied, and deletes expired files.
    Age { since: LogIndex, elapsed_s: u32 },
}
