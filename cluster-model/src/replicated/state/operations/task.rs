//! Defines the tasks that operations perform.

use serde::{Deserialize, Serialize};

use super::Retention;
use crate::ids::{LogIndex, Name, NodeId, VmId, VolumeId};
use crate::replicated::state::{Desired, DiskSpec, ImageKind, VmSpec};

/// The work of an operation.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Task {
    /// Creates a VM with copies of another's disks.
    Clone {
        /// The VM to copy.
        source: VmId,
        /// The copy.
        target: NewVm,
    },
    /// Backs a VM up.
    Backup {
        vm: VmId,
        /// The volume that receives the backup; `None` if the client does.
        to: Option<VolumeId>,
        /// Whether to start a new chain.
        full: bool,
    },
    /// Creates a VM from a backup.
    Restore {
        /// The backup's name.
        backup: String,
        /// `None` if the client uploads the disks.
        from: Option<Repository>,
        /// The new VM.
        target: NewVm,
    },
    /// Reads a backup and checks its checksums.
    Verify {
        vm: Name,
        /// The backup's name.
        backup: String,
        from: Repository,
    },
    /// Removes expired backups.
    Prune {
        vm: Name,
        volume: VolumeId,
        retention: Retention,
    },
    /// Creates an image from data that the client uploads.
    ImportImage {
        name: Name,
        kind: ImageKind,
        volume: VolumeId,
        size_bytes: u64,
    },
    /// Moves the disks and snapshots of a stopped VM.
    MoveDisks {
        vm: VmId,
        /// The destination.
        to: VolumeId,
    },
    /// Asks a guest to shut down, and waits for it.
    Shutdown {
        vm: VmId,
        timeout_s: u32,
        /// Whether to power the VM off after the timeout.
        force: bool,
    },
    /// Creates or updates a VM and resizes its disks in one entry, then waits until the disks have grown.
    Apply {
        /// The VM to update, and the revision that the caller saw; `None` creates one.
        existing: Option<(VmId, LogIndex)>,
        target: NewVm,
        /// The disks to grow: volume, file and new size.
        sizes: Vec<(VolumeId, String, u64)>,
    },
    /// Provides a test VM, whose disk the client uploads, and deletes the VM when the operation ends.
    Validate {
        /// The test VM.
        target: NewVm,
        /// The operation fails after this long without a report from the client.
        client_timeout_s: u32,
    },
    /// Removes one backup.
    DeleteBackup {
        vm: Name,
        volume: VolumeId,
        /// The backup's name.
        backup: String,
    },
    /// Creates a VM from disks that the client uploads.
    ImportVm {
        /// The new VM.
        target: NewVm,
    },
}

/// A VM that an operation creates.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct NewVm {
    pub name: Name,
    pub spec: VmSpec,
    /// A clone, restore or import specifies blank disks.
    pub disks: Vec<DiskSpec>,
    /// Whether it starts at once.
    pub desired: Desired,
}

/// A location that backups are read from.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Repository {
    /// A volume of this cluster.
    Volume(VolumeId),
    /// A volume of another cluster.
    Foreign {
        url: String,
        /// A node that is known to reach it.
        node: NodeId,
    },
}

impl Task {
    /// The name of this kind of operation in the API.
    pub fn kind(&self) -> &'static str {
        match self {
            Task::Clone { .. } => "clone",
            Task::Backup { .. } => "backup",
            Task::Restore { .. } => "restore",
            Task::Verify { .. } => "verify",
            Task::Prune { .. } => "prune",
            Task::ImportImage { .. } => "image-import",
            Task::MoveDisks { .. } => "move-storage",
            Task::Shutdown { .. } => "shutdown",
            Task::Apply { .. } => "apply",
            Task::Validate { .. } => "validate",
            Task::DeleteBackup { .. } => "backup-delete",
            Task::ImportVm { .. } => "vm-import",
        }
    }

    /// The existing VM that it works on.
    pub fn vm(&self) -> Option<VmId> {
        match self {
            Task::Clone { source: vm, .. }
            | Task::Backup { vm, .. }
            | Task::MoveDisks { vm, .. }
            | Task::Shutdown { vm, .. } => Some(*vm),
            Task::Apply { existing, .. } => existing.map(|(vm, _)| vm),
            Task::Restore { .. }
            | Task::Verify { .. }
            | Task::Prune { .. }
            | Task::DeleteBackup { .. }
            | Task::Validate { .. }
            | Task::ImportVm { .. }
            | Task::ImportImage { .. } => None,
        }
    }

    /// The VM that it creates when its disks are complete.
    pub fn target(&self) -> Option<&NewVm> {
        match self {
            Task::Clone { target, .. }
            | Task::Restore { target, .. }
            | Task::ImportVm { target }
            | Task::Validate { target, .. } => Some(target),
            _ => None,
        }
    }

    /// Whether the client sends or receives the data.
    pub fn needs_client(&self) -> bool {
        matches!(
            self,
            Task::Backup { to: None, .. }
                | Task::Restore { from: None, .. }
                | Task::Validate { .. }
                | Task::ImportVm { .. }
                | Task::ImportImage { .. }
        )
    }

    /// Whether it ends soon after its client does. The client's reports are heartbeats.
    pub fn has_heartbeat(&self) -> bool {
        matches!(self, Task::Validate { .. } | Task::ImportVm { .. })
    }

    /// The backup that it reads, and where that is.
    pub fn backup_read(&self) -> Option<(&str, &Repository)> {
        match self {
            Task::Restore { backup, from, .. } => Some((backup, from.as_ref()?)),
            Task::Verify { backup, from, .. } => Some((backup, from)),
            _ => None,
        }
    }
}
