//! Defines copy-on-write snapshots of a VM's disks: their files, and when they are created and removed.
//!
//! ```text
//!  a block is written ──► since the newest snapshot for the first time? ── no ──────────────► written
//!                                └─ yes ─► its old content goes into that snapshot's file ──────┘
//!
//!  a disk as it was at snapshot 2: for each block the first that has it of file 2, file 3, …, the disk itself
//! ```
//!
//! A snapshot stores the blocks that changed before the next snapshot, so no block is copied twice. Older snapshots
//! are read through a deleted one, which stays hidden until it is [merged](merge) into its predecessor.
//!
//! ```text
//!  asked for ─► its files are made ─► the owner's monitor keeps what it writes over: taken ─► deleted ─► the monitor has let go ─► gone
//!  machine off: taken at once; its files are made before the machine runs again
//! ```
//!
//! The writer of a VM's disks also writes its snapshot files, so both are claimed and fenced together
//! ([`Vm::written`]).

mod layout;
pub mod merge;

use crate::feature_levels::SNAPSHOT_MERGES;
use crate::ids::{LogIndex, SnapshotId, Token, VmId};
use crate::replicated::rejection::Rejection;
use crate::replicated::state::{ClusterState, Disk, MergeStage, Snapshot, SnapshotKind, Vm};
use crate::text::text;

/// The copy-on-write unit. A small write copies little, and a 1 TiB disk needs a sparse table of 128 MiB.
pub const BLOCK_BYTES: u64 = 64 << 10;

/// The size of a block's entry in the table at the start of a snapshot file.
pub const ENTRY_BYTES: u64 = 8;

/// All snapshots of a VM, including trackers and deleted ones. Each may cost a monitor one open file per disk.
pub const SNAPSHOTS_MAX: usize = 128;

/// The snapshots that a user may keep of one VM. Below level 3, snapshots of every kind count towards this limit.
pub const USER_SNAPSHOTS_MAX: usize = 32;

/// The backups and clones that may read one VM at a time.
pub const TEMPORARY_SNAPSHOTS_MAX: usize = 16;

/// The change trackers of a VM. A monitor of level 2 writes at most 32 files per disk, one of which holds contents.
pub const TRACKERS_MAX: usize = 31;

/// A paragraph. Every node keeps the descriptions of all snapshots in memory.
const DESCRIPTION_BYTES_MAX: usize = 512;

/// A temporary snapshot of this age has lost its client: no backup or clone takes two days.
const ABANDONED_AFTER_MS: u64 = 2 * 86_400_000;

impl SnapshotKind {
    /// Returns the offset of the blocks in a snapshot file, after the table.
    pub fn blocks_at(disk_bytes: u64) -> u64 {
        let table = disk_bytes.div_ceil(BLOCK_BYTES) * ENTRY_BYTES;
        table.next_multiple_of(BLOCK_BYTES)
    }

    /// Returns the size of a snapshot file, including holes.
    pub fn file_bytes(self, disk_bytes: u64) -> u64 {
        match self {
            SnapshotKind::Contents => SnapshotKind::blocks_at(disk_bytes) + disk_bytes,
            SnapshotKind::Changes => SnapshotKind::blocks_at(disk_bytes),
        }
    }
}

/// Names the file of a snapshot that was requested under `token`. The token makes the name unique: a recovery can reuse
/// log indices, but not tokens.
pub fn snapshot_file(disk: &str, snapshot: SnapshotId, token: Token) -> String {
    /// Leaves space for the suffix within the file name limit.
    const KEPT_BYTES_MAX: usize = 80;
    let stem = disk.strip_suffix(".raw").unwrap_or(disk);
    let kept: String = stem.chars().take(KEPT_BYTES_MAX).collect();
    format!("{kept}.s{}-{token}.snap", snapshot.0)
}

/// Checks a snapshot's description.
///
/// # Errors
/// If it is too long, or has a control character other than a line break or tab.
pub fn check_description(description: &str) -> Result<(), Rejection> {
    let is_control = |it: char| it.is_control() && !matches!(it, '\n' | '\t');
    if description.len() > DESCRIPTION_BYTES_MAX || description.contains(is_control) {
        return Err(Rejection::BadSpec {
            field: "description".into(),
            problem: text!(InvalidDescription, bytes_max = DESCRIPTION_BYTES_MAX),
        });
    }
    Ok(())
}

impl Snapshot {
    /// Whether to delete it if the storage refuses its files. A user may rely on one that was reported as taken, and a
    /// running VM's replica would ask again at once.
    pub(crate) fn can_be_given_up(&self) -> bool {
        let is_expendable = if self.taken {
            self.temporary || self.keeps == SnapshotKind::Changes
        } else {
            self.replica.is_none()
        };
        is_expendable && !self.deleted && !self.is_made()
    }

    /// Whether its files may hold blocks that no older snapshot's files have.
    fn holds_blocks(&self) -> bool {
        self.keeps == SnapshotKind::Contents
            && self.is_made()
            && self.merge != Some(MergeStage::Merged)
    }
}

impl Vm {
    pub fn snapshot(&self, id: SnapshotId) -> Option<&Snapshot> {
        self.snapshots.iter().find(|known| known.id == id)
    }

    /// Temporary snapshots left by interrupted backups and clones, unless the VM is about to revert to one.
    pub fn abandoned_snapshots(&self, now_ms: u64) -> Vec<SnapshotId> {
        let abandoned = |known: &&Snapshot| {
            known.temporary
                && !known.deleted
                && self.reverts_to != Some(known.id)
                && now_ms.saturating_sub(known.at_ms) > ABANDONED_AFTER_MS
        };
        self.snapshots
            .iter()
            .filter(abandoned)
            .map(|known| known.id)
            .collect()
    }

    /// Whether the VM has a snapshot with contents, even a deleted one.
    pub fn has_contents_kept(&self) -> bool {
        let mut snapshots = self.snapshots.iter();
        snapshots.any(|known| known.keeps == SnapshotKind::Contents)
    }

    /// Whether the files of all its snapshots are there.
    pub fn snapshots_made(&self) -> bool {
        self.snapshots.iter().all(Snapshot::is_made)
    }

    /// Whether a snapshot is deleted, and no older one is read through it.
    pub(crate) fn is_outlived(&self, snapshot: &Snapshot) -> bool {
        let older =
            |other: &&Snapshot| other.keeps == SnapshotKind::Contents && other.id < snapshot.id;
        let mut older = self.snapshots.iter().filter(older);
        let is_alone = snapshot.keeps == SnapshotKind::Changes || older.all(|other| other.deleted);
        snapshot.deleted && (is_alone || snapshot.merge == Some(MergeStage::Merged))
    }

    /// Returns the snapshots that the monitor must write once their files exist: the newest with contents, and all
    /// change trackers.
    pub fn kept_up(&self) -> Vec<SnapshotId> {
        self.kept_up_before(None)
    }

    /// As [`Vm::kept_up`], ignoring the snapshots from `limit` on.
    pub(crate) fn kept_up_before(&self, limit: Option<SnapshotId>) -> Vec<SnapshotId> {
        let there = |known: &&Snapshot| {
            self.is_writable(known)
                && !known.is_wholly_detached()
                && limit.is_none_or(|limit| known.id < limit)
        };
        let there: Vec<&Snapshot> = self.snapshots.iter().filter(there).collect();
        let contents = there
            .iter()
            .filter(|known| known.keeps == SnapshotKind::Contents);
        let newest = contents.map(|known| known.id).max();
        let kept = there.iter().map(|known| (known.id, known.keeps));
        kept.filter(|(id, keeps)| *keeps == SnapshotKind::Changes || Some(*id) == newest)
            .map(|(id, _)| id)
            .collect()
    }

    /// Whether a monitor may be told to write this snapshot's files.
    fn is_writable(&self, snapshot: &Snapshot) -> bool {
        snapshot.is_made() && snapshot.merge.is_none() && !self.is_outlived(snapshot)
    }

    /// The oldest snapshot whose files exist and which the log does not yet record as taken.
    pub fn first_pending_snapshot(&self) -> Option<SnapshotId> {
        let mut snapshots = self.snapshots.iter();
        let pending = snapshots.find(|known| !known.taken && self.is_writable(known));
        pending.map(|known| known.id)
    }

    /// Snapshots whose files a monitor may have open: until the log says that a newer one has taken over, the one before it too.
    ///
    /// Retired snapshots come first, so the last one with contents is the one to write.
    pub fn written_snapshots(&self) -> impl Iterator<Item = &Snapshot> {
        let taken = |known: &&Snapshot| {
            known.keeps == SnapshotKind::Contents && known.taken && known.merge.is_none()
        };
        let newest = self.snapshots.iter().filter(taken).map(|known| known.id);
        // The destination of a storage move writes them all.
        let newest = newest.max().filter(|_| self.disks_made());
        let open = self.snapshots.iter().filter(move |known| {
            let is_there = known.taken || known.is_made();
            is_there && (known.keeps == SnapshotKind::Changes || Some(known.id) >= newest)
        });
        let retired = open.clone().filter(|known| known.merge.is_some());
        retired.chain(open.filter(|known| known.merge.is_none()))
    }

    /// Returns the files that are claimed together under the VM's token: its disks, then its snapshot files.
    pub fn written(&self) -> impl Iterator<Item = &Disk> {
        let snapshots = self.written_snapshots().flat_map(|known| &known.files);
        // Saved memory is only read, but reading needs the token too.
        let is_older = |known: &&Snapshot| self.written_snapshots().all(|it| it.id != known.id);
        let memory = self.resumed().filter(is_older);
        let memory = memory.and_then(Snapshot::memory_file);
        self.disks.iter().chain(snapshots).chain(memory)
    }

    /// Returns the snapshot whose memory the next start restores.
    pub fn resumed(&self) -> Option<&Snapshot> {
        self.snapshot(self.resumes_from?)
    }

    /// Returns the snapshot for which memory must be saved now.
    pub fn saving(&self) -> Option<&Snapshot> {
        let mut snapshots = self.snapshots.iter();
        snapshots.find(|known| known.memory.is_some() && !known.taken)
    }

    /// Returns the snapshots to consult, in order and before the disk itself, to read a disk as of `snapshot`. Returns
    /// `None` if it is unknown, deleted, not yet taken or a change tracker.
    pub fn read_through(&self, snapshot: SnapshotId) -> Option<Vec<&Snapshot>> {
        let known = self.snapshot(snapshot)?;
        let from = |other: &&Snapshot| other.id >= snapshot && other.holds_blocks();
        let through = self.snapshots.iter().filter(from);
        (known.keeps == SnapshotKind::Contents && known.taken && !known.deleted)
            .then(|| through.collect())
    }
}

impl ClusterState {
    /// Whether files must be created, or the monitor or log updated, given that the monitor writes `kept`. False during
    /// a migration, because the destination's monitor already has its list of snapshots.
    pub fn snapshots_due(&self, vm: &Vm, kept: &[SnapshotId]) -> bool {
        if vm.snapshots.is_empty() && kept.is_empty() || self.active_migration(vm.id).is_some() {
            return false;
        }
        if self.level >= SNAPSHOT_MERGES {
            let creates = !vm.snapshots_made() && !vm.must_merge_first();
            return creates || vm.kept_up() != kept || vm.first_pending_snapshot().is_some();
        }
        let unsaid = |known: &Snapshot| !known.taken || vm.is_outlived(known);
        !vm.snapshots_made() || vm.kept_up() != kept || vm.snapshots.iter().any(unsaid)
    }

    /// Returns the unneeded snapshots that are not among `kept`, which the monitor still writes.
    pub(crate) fn outlived(&self, vm: VmId, kept: &[SnapshotId]) -> Vec<SnapshotId> {
        let Some(vm) = self.vms.get(&vm) else {
            return Vec::new();
        };
        let gone = |known: &&Snapshot| vm.is_outlived(known) && !kept.contains(&known.id);
        vm.snapshots
            .iter()
            .filter(gone)
            .map(|known| known.id)
            .collect()
    }
}

impl SnapshotId {
    /// Returns the ID of the snapshot that `entry` requests.
    pub fn of(entry: LogIndex) -> SnapshotId {
        SnapshotId(entry.0)
    }
}
