//! Keeps a deleted VM's snapshots in the trash, and returns them with its disks.
//!
//! A snapshot is read through the disks and all newer snapshots. They therefore return together or not at all, and only if
//! no other VM can have written a disk since.

use std::sync::Arc;

use crate::feature_levels::SAFE_DEFAULTS;
use crate::ids::{LogIndex, VmId};
use crate::replicated::apply::Entry;
use crate::replicated::state::trash::TrashedSnapshots;
use crate::replicated::state::{
    ClusterState, Definition, Disk, Leftover, Snapshot, SnapshotKind, TrashOrigin, Vm,
};

impl TrashedSnapshots {
    fn files(&self) -> impl Iterator<Item = &Disk> {
        self.snapshots.iter().flat_map(Snapshot::all_files)
    }
}

impl ClusterState {
    /// Returns the snapshots that go to the trash with a VM's disks; `None` if no user could revert to any.
    pub(super) fn snapshots_to_trash(&self, vm: &Vm) -> Option<Arc<TrashedSnapshots>> {
        if self.level < SAFE_DEFAULTS || vm.has_unverified_files() {
            return None;
        }
        let all = vm.snapshots.iter();
        let contents = all.filter(|it| it.keeps == SnapshotKind::Contents);
        contents.clone().find(|it| !it.temporary && !it.deleted)?;
        Some(Arc::new(TrashedSnapshots {
            snapshots: contents.cloned().collect(),
            reverts_to: vm.reverts_to,
            revert_begun: vm.revert_begun,
        }))
    }

    /// Moves the files of these snapshots, which have just become leftovers, to the trash.
    pub(super) fn trash_snapshot_files(
        &mut self,
        entry: &Entry<'_>,
        vm: &Vm,
        snapshots: &TrashedSnapshots,
    ) {
        let record = self.trash_record(entry, TrashOrigin::Snapshot { vm: vm.id });
        let tags = self.charged_tags(&vm.spec.tags);
        for file in snapshots.files() {
            if let Some(left) = self
                .leftovers
                .get_mut(&Leftover::key(file.volume, &file.path))
            {
                (left.of, left.tags) = (vm.name.to_string(), tags.clone());
                left.move_to_trash(record.clone());
            }
        }
    }

    /// Returns the snapshots of a deletion, and whether they can be restored.
    pub(super) fn trashed_snapshots(
        &self,
        deletion: LogIndex,
        definition: &Definition,
    ) -> Option<(Arc<TrashedSnapshots>, bool)> {
        let mut records = self.deletions().filter(|(_, it)| it.deletion == deletion);
        let snapshots = records.find_map(|(_, it)| it.snapshots.clone())?;
        let is_untouched = |file: &Disk| {
            let left = self.leftovers.get(&Leftover::key(file.volume, &file.path));
            (left.and_then(Leftover::deletion)).is_some_and(|it| it.deletion == deletion)
        };
        let disks = definition.disks.iter().filter(|disk| disk.made);
        let are_intact = disks.chain(snapshots.files()).all(is_untouched);
        Some((snapshots, are_intact))
    }

    /// Returns a file of the snapshots in the trash that would be lost if another VM wrote to this disk.
    pub(in crate::replicated::apply) fn trashed_snapshot_of(
        &self,
        disk: &Leftover,
    ) -> Option<&Leftover> {
        let record = disk.deletion()?;
        let TrashOrigin::DeletedVm { definition, .. } = &record.origin else {
            return None;
        };
        let (snapshots, are_intact) = self.trashed_snapshots(record.deletion, definition)?;
        let first = snapshots.files().next().filter(|_| are_intact)?;
        let file = self
            .leftovers
            .get(&Leftover::key(first.volume, &first.path));
        file.filter(|it| it.is_trashed_snapshot())
    }

    /// Gives a VM that has just got its disks back their snapshots.
    pub(super) fn restore_snapshots(
        &mut self,
        entry: &Entry<'_>,
        vm: VmId,
        trashed: &TrashedSnapshots,
    ) {
        for file in trashed.files() {
            self.leftovers
                .remove(&Leftover::key(file.volume, &file.path));
        }
        let restored = trashed.snapshots.iter().map(|it| Snapshot {
            claimed_under: None,
            replica: None,
            ..it.clone()
        });
        if let Some(known) = self.vms.get_mut(&vm) {
            known.snapshots = restored.collect();
            (known.reverts_to, known.revert_begun) = (trashed.reverts_to, trashed.revert_begun);
        }
        // The operation that took a temporary snapshot has ended, but older snapshots are read through it.
        self.drop_snapshots(entry.at_ms, vm, |it| it.temporary);
    }
}
