//! Decides how a deleted snapshot is merged into its predecessor.
//!
//! ```text
//!  deleted ─► Retired ─────────────► Sealed ────────► Copying ───────► Merged ────────► files deleted
//!             the monitor writes     its files get    one at a time,   the monitor
//!             the predecessor again  no new blocks    in short steps   closes its files
//! ```
//! A copy gives the predecessor the blocks that it lacks, with the contents that they had when it was taken. Those contents
//! never change, and a monitor writes only blocks that neither file has. A copy therefore needs no ownership of the VM: it
//! runs beside a guest, a revert or a reader, and a repeated or delayed step writes the same bytes again. Space is freed
//! only after the log has recorded that the predecessor has the blocks.

use crate::feature_levels::SNAPSHOT_MERGES;
use crate::ids::{NodeId, SnapshotId};
use crate::replicated::rules::preparation::spread;
use crate::replicated::state::{
    ClusterState, Desired, Disk, Liveness, MergeStage, NodeRole, Snapshot, SnapshotKind, Vm,
};

/// With this many merges outstanding, a running VM's next snapshot waits, so that backups cannot outrun the merges.
const BACKLOG_MAX: usize = 8;

/// The same for an export that has to create a snapshot's files first. It waits only when a refusal is near.
const EXPORT_BACKLOG_MAX: usize = 32;

/// The copy that is in progress for a VM.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Merge<'v> {
    /// The deleted snapshot.
    pub source: &'v Snapshot,
    /// Its predecessor.
    pub target: &'v Snapshot,
    /// See [`MergeStage::Copying`].
    pub remaining: &'v [u64],
}

impl Vm {
    /// The copy in progress. It may write snapshot files at any time, even while the VM is stopped.
    pub fn merge(&self) -> Option<Merge<'_>> {
        self.snapshots.iter().find_map(|source| {
            let Some(MergeStage::Copying { remaining }) = &source.merge else {
                return None;
            };
            Some(Merge {
                source,
                target: self.predecessor(source)?,
                remaining,
            })
        })
    }

    /// The snapshot that inherits this one's blocks; `None` if nobody needs them.
    pub(crate) fn predecessor(&self, snapshot: &Snapshot) -> Option<&Snapshot> {
        let mut older = self.snapshots.iter().rev();
        let older = older.find(|other| other.id < snapshot.id && other.holds_blocks());
        older.filter(|_| !self.is_outlived(snapshot))
    }

    /// The retired snapshots whose blocks a monitor must skip while it writes the files of `kept`.
    pub fn retired_after<'v>(&'v self, kept: &[SnapshotId]) -> impl Iterator<Item = &'v Snapshot> {
        let kept = kept.iter().filter_map(|id| self.snapshot(*id));
        let contents = kept.filter(|known| known.keeps == SnapshotKind::Contents);
        let written = contents.map(|known| known.id).max();
        self.snapshots.iter().filter(move |known| {
            known.merge.is_some() && known.holds_blocks() && written.is_some_and(|id| id < known.id)
        })
    }

    /// The deleted snapshots that can be retired. A monitor without `can_resume` must keep writing the newest one.
    pub(crate) fn retirable(&self, can_resume: bool) -> Vec<SnapshotId> {
        let written = self.written_snapshots();
        let written = written.filter(|known| known.keeps == SnapshotKind::Contents);
        let written = written.map(|known| known.id).min();
        self.snapshot_ids(|known| {
            known.deleted && self.is_writable(known) && (can_resume || Some(known.id) < written)
        })
    }

    /// The retired snapshots that a monitor may still be writing.
    pub(crate) fn unsealed(&self) -> Vec<SnapshotId> {
        self.snapshot_ids(|known| known.merge == Some(MergeStage::Retired))
    }

    /// The deleted snapshots whose files were never created.
    pub(crate) fn deleted_without_files(&self) -> Vec<SnapshotId> {
        self.snapshot_ids(|known| known.deleted && !known.is_made())
    }

    /// The snapshots whose files can be deleted as soon as no monitor has them open.
    pub(crate) fn unneeded(&self) -> Vec<SnapshotId> {
        self.snapshot_ids(|known| self.is_outlived(known))
    }

    fn snapshot_ids(&self, matches: impl Fn(&Snapshot) -> bool) -> Vec<SnapshotId> {
        let matching = self.snapshots.iter().filter(|known| matches(known));
        matching.map(|known| known.id).collect()
    }

    /// Whether new snapshot files must wait for the outstanding merges.
    pub(crate) fn must_merge_first(&self) -> bool {
        let is_queued = |known: &&Snapshot| {
            let stage = &known.merge;
            matches!(stage, Some(MergeStage::Sealed | MergeStage::Copying { .. }))
        };
        let backlog_max = if self.exported {
            EXPORT_BACKLOG_MAX
        } else {
            BACKLOG_MAX
        };
        self.snapshots.iter().filter(is_queued).count() >= backlog_max
    }
}

impl ClusterState {
    /// The node that merges a VM's snapshots: the owner, or else one that reaches its disks.
    pub fn merging_node(&self, vm: &Vm) -> Option<NodeId> {
        vm.ownership.owner.or_else(|| {
            let able = self.nodes.values().filter(|node| {
                let reaches = |disk: &Disk| {
                    let volume = self.volumes.get(&disk.volume);
                    volume.is_some_and(|volume| volume.reaches(node.id))
                };
                node.liveness == Liveness::Up
                    && node.role != NodeRole::Witness
                    && vm.disks.iter().all(reaches)
            });
            let chosen =
                able.min_by_key(|node| (node.role != NodeRole::Voter, spread(vm, node.id)));
            chosen.map(|node| node.id)
        })
    }

    /// Whether a stopped VM has deleted snapshots that can be sealed once its last owner is locked out.
    pub(crate) fn sealing_due(&self, vm: &Vm) -> bool {
        let is_unsealed = |known: &Snapshot| {
            known.deleted && matches!(known.merge, None | Some(MergeStage::Retired))
        };
        let may_still_run = || vm.unheard.is_some() || self.lost_host_may_write(vm);
        vm.snapshots.iter().any(is_unsealed)
            && self.level >= SNAPSHOT_MERGES
            && vm.ownership.owner.is_none()
            && vm.desired == Desired::Stopped
            && !may_still_run()
    }

    /// Whether writing the newest remaining snapshot again needs files that are not claimed under the VM's token.
    pub(crate) fn resuming_needs_claim(&self, vm: &Vm) -> bool {
        let contents = || vm.snapshots.iter().filter(|known| known.holds_blocks());
        let remaining = contents().rfind(|known| known.taken && !known.deleted);
        contents().any(|known| {
            remaining.is_some_and(|remaining| remaining.id <= known.id)
                && known.claimed_under != Some(vm.ownership.token)
                && vm.written_snapshots().all(|open| open.id != known.id)
                && known.files.iter().any(|file| self.checks_tokens(file))
        })
    }

    /// The files that must be claimed before a stopped VM's retired snapshots are sealed.
    pub fn files_to_seal<'v>(&self, vm: &'v Vm) -> Vec<&'v Disk> {
        let retired = vm.snapshots.iter();
        let retired = retired.filter(|known| known.merge == Some(MergeStage::Retired));
        let files = retired.flat_map(|known| &known.files);
        files.filter(|file| self.checks_tokens(file)).collect()
    }

    /// Whether the file's storage refuses access under any token but the claimed one.
    pub(crate) fn checks_tokens(&self, file: &Disk) -> bool {
        let volume = self.volumes.get(&file.volume);
        volume.is_some_and(|volume| volume.capabilities().checks_tokens)
    }
}
