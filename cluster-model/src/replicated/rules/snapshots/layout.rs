//! Decides how a VM's disks may change while it has snapshots.
//!
//! A snapshot keeps the disks and sizes that the VM had when it was taken. Disks only grow, and one that a snapshot
//! includes cannot be removed. Each snapshot therefore covers a part of what the next one covers, and a merge simply
//! drops the rest. The first disk stays first, because older monitors report its snapshots as those of the VM.
//!
//! A replica must follow any change of its primary, so it *detaches* a disk instead, and no later snapshot includes that.

use crate::feature_levels::{SAFE_DEFAULTS, SNAPSHOT_LAYOUTS};
use crate::replicated::rejection::Rejection;
use crate::replicated::state::{ClusterState, DetachedDisk, Disk, Snapshot, SnapshotKind, Vm};
use crate::text::text;

impl Snapshot {
    fn is_readable_contents(&self) -> bool {
        self.keeps == SnapshotKind::Contents && !self.deleted
    }

    /// Whether the VM has none of its disks any more, so that a monitor has nothing to preserve for it.
    pub(super) fn is_wholly_detached(&self) -> bool {
        !self.detached.is_empty() && self.detached.len() == self.disk_bytes.len()
    }
}

impl Vm {
    /// Whether the pending revert fills new disks from detached ones. Each disk then has its index in that snapshot.
    pub(crate) fn revert_copies_disks(&self) -> bool {
        let snapshot = self.reverts_to.and_then(|id| self.snapshot(id));
        snapshot.is_some_and(|it| !it.detached.is_empty())
    }

    /// Refuses to move a VM's files while a snapshot needs a detached disk, which no move copies.
    pub(crate) fn check_no_detached_disk(&self) -> Result<(), Rejection> {
        match self.snapshots.iter().find(|it| !it.detached.is_empty()) {
            Some(snapshot) => Err(Rejection::BadSpec {
                field: "storage".into(),
                problem: text!(
                    SnapshotHasDetachedDisk,
                    snapshot = snapshot.name,
                    vm = self.name
                ),
            }),
            None => Ok(()),
        }
    }

    /// Whether a backup, clone or new image is reading the VM. These rely on its present disks.
    pub(crate) fn is_being_copied(&self) -> bool {
        let mut snapshots = self.snapshots.iter();
        snapshots.any(|it| it.is_readable_contents() && it.temporary && !it.is_capture())
    }

    /// Whether a disk can grow, come or go now. Change trackers must be gone first, and a requested snapshot must be taken
    /// while the disks still match it. If all snapshots are deleted, they are about to be gone.
    pub(crate) fn snapshots_are_settled(&self) -> bool {
        let is_settled = |it: &Snapshot| {
            let has_files = it.is_made() || self.ownership.owner.is_none();
            it.keeps == SnapshotKind::Contents && it.taken && has_files
        };
        self.snapshots.is_empty()
            || (self.snapshots.iter().any(Snapshot::is_readable_contents)
                && self.snapshots.iter().all(is_settled))
    }

    /// Whether a snapshot has all of the VM's disks, at the sizes that they have or are growing to.
    pub(crate) fn matches_snapshot(&self, snapshot: &Snapshot) -> bool {
        self.disks.iter().enumerate().all(|(number, disk)| {
            let then_bytes = snapshot.file_of(number).map(|(_, bytes)| bytes);
            then_bytes == Some(disk.grows_to.unwrap_or(disk.size_bytes))
        })
    }

    /// Whether a snapshot with contents, even a deleted one, constrains the disks. That of a replica's pass gives way.
    pub(crate) fn has_lasting_contents(&self) -> bool {
        let mut snapshots = self.snapshots.iter();
        snapshots.any(|it| it.keeps == SnapshotKind::Contents && !it.is_capture())
    }

    /// Marks the change trackers as deleted, and with them a replica's pass. They cover only the present disks and sizes.
    pub(crate) fn delete_trackers(&mut self) {
        for snapshot in &mut self.snapshots {
            snapshot.deleted |= snapshot.keeps == SnapshotKind::Changes || snapshot.is_capture();
        }
    }

    /// Updates the snapshots after the list of disks has changed from `before`.
    pub(crate) fn renumber_snapshots(&mut self, before: &[Disk]) {
        let disks = &self.disks;
        if (disks.iter().map(|it| it.id)).eq(before.iter().map(|it| it.id)) {
            return;
        }
        let snapshots = self.snapshots.iter_mut();
        for snapshot in snapshots.filter(|it| it.keeps == SnapshotKind::Contents) {
            let number = |index| {
                let number = snapshot.disk_number(index)?;
                if number >= DetachedDisk::NUMBER_MIN as usize {
                    return Some(number as u32);
                }
                let id = before.get(number)?.id;
                Some(disks.iter().position(|disk| disk.id == id)? as u32)
            };
            let numbers: Option<Vec<u32>> = (0..snapshot.disk_bytes.len()).map(number).collect();
            if let Some(numbers) = numbers {
                snapshot.disk_numbers = numbers;
            }
        }
    }

    /// Returns the snapshots that a monitor opens for one disk, as [`Vm::written_snapshots`] orders them, each with its
    /// file and the disk's size at the time.
    pub fn written_snapshots_of(&self, number: usize) -> Vec<(&Snapshot, &Disk, u64)> {
        let has_contents = |it: &Snapshot| it.keeps == SnapshotKind::Contents;
        let written = self.written_snapshots().filter(|it| has_contents(it));
        let written = written.filter(|it| it.merge.is_none()).last();
        // Without the snapshot that they are merged into, a monitor would write the retired ones.
        let is_uncovered = written.is_some_and(|it| it.disk_index(number).is_none());
        let snapshots = self.written_snapshots();
        let snapshots = snapshots.filter(|it| !(is_uncovered && has_contents(it)));
        let files = snapshots.filter_map(|snapshot| {
            let (file, disk_bytes) = snapshot.file_of(number)?;
            Some((snapshot, file, disk_bytes))
        });
        files.collect()
    }
}

impl ClusterState {
    /// Whether a revert to the snapshot also restores its list of disks and their sizes.
    pub fn restores_disks(&self, vm: &Vm, snapshot: &Snapshot) -> bool {
        let is_exact = snapshot.point().is_some() || !snapshot.detached.is_empty();
        self.level >= SAFE_DEFAULTS && (is_exact || vm.revert_copies_disks())
    }

    /// Whether the VM's snapshots allow it to have these disks.
    pub(crate) fn snapshots_allow(&self, vm: &Vm, disks: &[Disk]) -> bool {
        let stays = |(number, disk): (usize, &Disk)| {
            let mut snapshots = vm.snapshots.iter();
            disks.iter().any(|it| it.id == disk.id)
                || snapshots
                    .all(|it| it.keeps == SnapshotKind::Changes || it.file_of(number).is_none())
        };
        let keeps_first = disks.first().map(|it| it.id) == vm.disks.first().map(|it| it.id);
        !vm.has_lasting_contents()
            || (self.level >= SNAPSHOT_LAYOUTS
                && vm.snapshots.iter().any(Snapshot::is_readable_contents)
                && !vm.is_being_copied()
                && !vm.revert_copies_disks()
                && (keeps_first || (vm.is_replica() && self.level >= SAFE_DEFAULTS))
                && vm.disks.iter().enumerate().all(stays))
    }
}

#[cfg(test)]
mod tests;
