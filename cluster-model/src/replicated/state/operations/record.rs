//! Defines the record of one operation: its progress, its files and its result.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::ImageSource;
use super::{CopyOptions, Retention, Task};
use crate::ids::{LogIndex, Name, NodeId, OperationId, SnapshotId, Token, VmId, VolumeId};
use crate::replicated::state::qemu_config::is_default;
use crate::replicated::state::{Disk, Snapshot, SnapshotKind, Vm};

/// Operations that are queued or running. Far more than the nodes can work on at once.
pub const OPEN_MAX: usize = 256;

/// Ended operations that are remembered: a night of backups in a large cluster.
pub const ENDED_MAX: usize = 512;

/// Change trackers per VM, one for each destination that it is backed up to. Each slows the first write to a block.
pub const TRACKERS_MAX: usize = 4;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Operation {
    pub id: OperationId,
    pub task: Task,
    pub actor: String,
    /// The name of the VM or image that it creates or works on.
    pub subject: Name,
    /// The VM's tags, which decide who may see and cancel the operation.
    pub tags: BTreeSet<Name>,
    /// Identifies the client's side of a transfer, so that the client can find the operation again.
    pub client_key: Option<String>,
    /// The schedule that started it, and that schedule's retention.
    pub schedule: Option<(Name, Retention)>,
    /// That schedule's options at the start. All attempts must agree on them, because they reuse each other's files.
    #[serde(default, skip_serializing_if = "is_default")]
    pub copy: CopyOptions,
    /// Milliseconds since the Unix epoch.
    pub started_at_ms: u64,
    /// 0 while the operation is open.
    pub ended_at_ms: u64,
    /// `None` while the operation is open.
    pub ending: Option<Ending>,
    /// The node that works on it.
    pub runner: Option<NodeId>,
    /// The node that was assigned last.
    pub last_runner: Option<NodeId>,
    /// Counts assignments.
    pub attempt: u32,
    /// The last transient error, until there is progress again.
    pub last_error: Option<String>,
    /// Disk bytes covered so far, including holes.
    pub done_bytes: u64,
    /// Disk bytes in all; 0 if unknown.
    pub total_bytes: u64,
    /// The temporary snapshot that it reads.
    pub snapshot: Option<SnapshotId>,
    /// The change tracker for the next backup. It outlives a backup that succeeds.
    pub tracker: Option<SnapshotId>,
    /// The disk and snapshot files that it writes.
    pub files: Vec<TargetFile>,
    /// The disks that a backup has completed.
    pub backed_up: BTreeMap<u32, BackedUpDisk>,
    /// The stopped VM's files, as a storage move copies them.
    pub source: Option<SourceFiles>,
    /// The start of the guest that a shutdown addresses.
    pub guest_started: LogIndex,
    /// Whether a shutdown timed out and powered the VM off.
    pub forced: bool,
    /// Whether an unsuccessful backup may have left files on its volume.
    pub needs_cleanup: bool,
    /// The VM that a validation has created, until it is deleted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub test_vm: Option<VmId>,
    /// The log entry of the latest report of a validation or VM import, which shows that its client is alive.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub heartbeat: Option<LogIndex>,
}

/// The result of an operation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Ending {
    /// Success, with a summary.
    Succeeded(String),
    Failed(Failure),
    /// Cancellation, with a reason.
    Cancelled(String),
}

/// The error of a failed operation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Failure {
    /// The API's error code, such as `E-STORAGE`.
    pub code: String,
    /// The cause and the next step.
    /// Show it with [`crate::worded`].
    pub message: String,
}

impl Failure {
    pub fn new(code: &str, message: impl Into<String>) -> Failure {
        Failure {
            code: code.to_owned(),
            message: message.into(),
        }
    }
}

/// A file that an operation fills. No VM has its token, and it becomes a disk or an image only when it is complete.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TargetFile {
    pub volume: VolumeId,
    pub path: String,
    pub size_bytes: u64,
    /// The fencing token that it is created with.
    pub token: Token,
    /// Everything before this offset is on stable storage.
    pub checkpoint: u64,
    /// Whether the source was read and verified to its end.
    pub complete: bool,
}

/// A completed file of a backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackedUpDisk {
    pub file: String,
    pub file_bytes: u64,
    /// The amount of disk data in the file.
    pub copied_bytes: u64,
    pub checksum: String,
    /// The backing file; `None` for a full backup.
    pub based_on: Option<String>,
}

/// The files of a stopped VM. While this stays the same, nothing has written them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SourceFiles {
    token: Token,
    disks: Vec<Disk>,
    snapshots: Vec<Snapshot>,
}

impl SourceFiles {
    pub(crate) fn of(vm: &Vm) -> SourceFiles {
        SourceFiles {
            token: vm.ownership.token,
            disks: vm.disks.clone(),
            snapshots: vm.snapshots.clone(),
        }
    }

    /// The files that must be copied to be complete on a volume. Disks come first: a late write of the last owner saves the old
    /// block in a snapshot before it changes the disk.
    pub fn to_copy(&self, to: VolumeId) -> impl Iterator<Item = &Disk> {
        let snapshots = self.snapshots.iter();
        let snapshots = snapshots.filter(|snapshot| snapshot.keeps == SnapshotKind::Contents);
        let files = self.disks.iter().chain(snapshots.flat_map(|it| &it.files));
        files.filter(move |file| file.made && (file.volume != to || file.backing.is_some()))
    }
}

impl Operation {
    /// Whether it is queued or running.
    pub fn is_open(&self) -> bool {
        self.ending.is_none()
    }

    /// The snapshot that it reads for its file with that index, and the index of the disk in that snapshot.
    pub fn snapshot_read(&self, index: usize) -> Option<(SnapshotId, usize)> {
        match self.task {
            Task::CreateImage {
                source: ImageSource::Disk { snapshot, disk, .. },
                ..
            } => Some((snapshot.or(self.snapshot)?, disk as usize)),
            _ => Some((self.snapshot?, index)),
        }
    }

    /// The name of the backup that it creates: the VM's, then the start in UTC, to the millisecond.
    pub fn backup_name(&self) -> String {
        format!("{}-{}", self.subject, stamp(self.started_at_ms))
    }

    /// The name of its change tracker, by which the next backup finds this one.
    pub fn tracker_name(&self) -> String {
        format!("changes-{}", stamp(self.started_at_ms))
    }
}

/// `YYYYMMDDhhmmssmmm`.
pub(crate) fn stamp(at_ms: u64) -> String {
    /// The end of the year 9999.
    const LAST_MS: u64 = 253_402_300_799_999;
    let at_ms = at_ms.min(LAST_MS);
    let (mut days, ms) = (at_ms / 86_400_000, at_ms % 86_400_000);
    let is_leap = |year: u64| {
        year.is_multiple_of(4) && (!year.is_multiple_of(100) || year.is_multiple_of(400))
    };
    let mut year = 1970;
    while days >= 365 + u64::from(is_leap(year)) {
        days -= 365 + u64::from(is_leap(year));
        year += 1;
    }
    let february = 28 + u64::from(is_leap(year));
    let mut month = 1;
    for length in [31, february, 31, 30, 31, 30, 31, 31, 30, 31, 30] {
        if days < length {
            break;
        }
        days -= length;
        month += 1;
    }
    let (hour, minute) = (ms / 3_600_000, ms / 60_000 % 60);
    format!(
        "{year}{month:02}{:02}{hour:02}{minute:02}{:05}",
        days + 1,
        ms % 60_000
    )
}

#[cfg(test)]
mod tests {
    #[test]
    fn stamps_are_utc_and_sort_by_time() {
        assert_eq!(super::stamp(0), "19700101000000000");
        assert_eq!(super::stamp(1_709_251_199_999), "20240229235959999");
        assert_eq!(super::stamp(1_798_761_599_001), "20261231235959001");
        assert_eq!(super::stamp(u64::MAX), "99991231235959999");
    }
}
