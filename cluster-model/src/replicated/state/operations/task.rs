//! Defines the tasks that operations perform.

use serde::{Deserialize, Serialize};

use super::ImageSource;
use super::Retention;
use crate::ids::{LogIndex, Name, NodeId, VmId, VolumeId};
use crate::replicated::state::qemu_config::is_default;
use crate::replicated::state::{Account, Desired, DiskSpec, ImageKind, VmSpec};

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
    /// Creates a VM from a backup, or replaces the disks of one.
    Restore {
        /// The backup's name.
        backup: String,
        /// `None` if the client uploads the disks.
        from: Option<Repository>,
        /// The new VM.
        target: NewVm,
        #[serde(default, skip_serializing_if = "is_default")]
        options: RestoreOptions,
    },
    /// Reads a backup and checks its checksums.
    Verify {
        vm: Name,
        /// The backup's name. A schedule leaves it empty, to verify all backups of the VM.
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
    /// Creates an image from a VM's disk or from a URL.
    CreateImage {
        name: Name,
        kind: ImageKind,
        volume: VolumeId,
        source: ImageSource,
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
    /// Restores or permanently deletes backups that are in the trash.
    BackupTrash {
        vm: Name,
        volume: VolumeId,
        action: TrashAction,
    },
    /// Copies the rest of their images into the disks of a VM. A user who starts it also unlinks them.
    Fill { vm: VmId },
    /// Creates a VM from disks that the client uploads.
    ImportVm {
        /// The new VM.
        target: NewVm,
    },
}

/// A change to the backups of one VM in a volume's trash.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum TrashAction {
    /// Takes this backup out of the trash.
    Undelete(String),
    /// Permanently deletes these backups.
    Purge(Vec<String>),
    /// Permanently deletes the backups whose time in the trash is over.
    Expire,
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

/// The optional parts of a restore.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreOptions {
    /// The VM that receives the target's disks and hardware. No VM is then created.
    pub replaces: Option<VmId>,
    /// The key of an encrypted backup, until the operation ends.
    pub key: Option<Box<Account>>,
    /// Whether the restore may use the space that is reserved for guests and the trash.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub skips_space_check: bool,
    /// The VM beside which the new one is an isolated copy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub copy_of: Option<VmId>,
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
            Task::CreateImage { source, .. } => match source {
                ImageSource::Disk { .. } => "image-create",
                ImageSource::Url { .. } => "image-download",
                ImageSource::Moved => "image-move",
            },
            Task::MoveDisks { .. } => "move-storage",
            Task::Shutdown { .. } => "shutdown",
            Task::Apply { .. } => "apply",
            Task::Validate { .. } => "validate",
            Task::DeleteBackup { .. } => "backup-delete",
            Task::BackupTrash { action, .. } => match action {
                TrashAction::Undelete(_) => "backup-undelete",
                TrashAction::Purge(_) | TrashAction::Expire => "backup-purge",
            },
            Task::ImportVm { .. } => "vm-import",
            Task::Fill { .. } => "fill",
        }
    }

    /// The existing VM that it works on.
    pub fn vm(&self) -> Option<VmId> {
        match self {
            Task::Clone { source: vm, .. }
            | Task::Backup { vm, .. }
            | Task::MoveDisks { vm, .. }
            | Task::Fill { vm }
            | Task::Shutdown { vm, .. } => Some(*vm),
            Task::CreateImage { source, .. } => source.vm(),
            Task::Apply { existing, .. } => existing.map(|(vm, _)| vm),
            Task::Restore { options, .. } => options.replaces,
            Task::Verify { .. }
            | Task::Prune { .. }
            | Task::DeleteBackup { .. }
            | Task::BackupTrash { .. }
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

    /// Whether it fetches an image from a URL.
    pub(crate) fn is_download(&self) -> bool {
        matches!(self, Task::CreateImage { source, .. } if source.shown_url().is_some())
    }

    /// The image that it moves to another volume.
    pub fn moved_image(&self) -> Option<&Name> {
        match self {
            Task::CreateImage {
                name,
                source: ImageSource::Moved,
                ..
            } => Some(name),
            _ => None,
        }
    }

    /// Whether it ends soon after its client does. The client's reports are heartbeats.
    pub fn has_heartbeat(&self) -> bool {
        matches!(self, Task::Validate { .. } | Task::ImportVm { .. })
    }

    /// Whether it verifies all backups of a VM for a schedule.
    pub fn is_scheduled_verification(&self) -> bool {
        matches!(self, Task::Verify { backup, .. } if backup.is_empty())
    }

    /// The volume whose expired backups it removes from the trash.
    pub fn expires_trash_of(&self) -> Option<VolumeId> {
        match self {
            Task::BackupTrash {
                volume,
                action: TrashAction::Expire,
                ..
            } => Some(*volume),
            _ => None,
        }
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
