//! Plans storage migration, which moves a VM's disks to other volumes during a live migration.
//!
//! ```text
//!  start      the files on the new volumes are planned: Migration::disks
//!  prepare    the destination creates them under its reserved token
//!  copy       the source's monitor sends the disk contents and concurrent writes
//!  cutover    Vm::disks = Migration::disks; the old files are Vm::left_behind until the VM runs, then deleted
//!  abort      the destination ends its monitor, then its copies are deleted (Command::LeaveCopies)
//! ```
//!
//! A move *in place* has no second monitor. The VM's own monitor copies the disks, pauses the guest and reports *quiet*.
//! [`crate::Command::SwitchDisks`] then races with an abort, as a cutover does. Either is followed by a re-key, which
//! tells the monitor the files to continue with.
//!
//! If the VM has snapshots with contents, each snapshot's file follows its disk, and `Migration::disks` lists those
//! files after the disks. Change trackers alone are dropped.
//!
//! At every moment the log names one complete copy, and every other file is scheduled for deletion.

use std::borrow::Cow;
use std::cmp::Reverse;

use crate::feature_levels::{BACKUP_VOLUMES_LAST, SNAPSHOT_MERGES};
use crate::ids::{MigrationId, NodeId, Token, VmId};
use crate::replicated::rejection::Rejection;
use crate::replicated::rules::snapshots::snapshot_file;
pub use crate::replicated::state::StorageMove;
use crate::replicated::state::{ClusterState, Disk, Node, Vm, Volume, moved_file};
use crate::text::text;

impl ClusterState {
    /// Chooses a disk's destination volume; `None` if the disk stays.
    fn destination_volume(
        &self,
        disk: &Disk,
        node: NodeId,
        storage: &StorageMove,
    ) -> Option<&Volume> {
        let own = self.volumes.get(&disk.volume);
        // A pass-through device is never copied, so the destination must reach it.
        if own.is_some_and(Volume::is_device) {
            return None;
        }
        if let Some(asked) = storage.volume {
            return self.volumes.get(&asked).filter(|to| to.id != disk.volume);
        }
        if own.is_some_and(|own| own.reaches(node)) {
            return None;
        }
        let there = self.volumes.values();
        let there = there.filter(|volume| volume.reaches(node) && !volume.is_device());
        there.min_by_key(|volume| {
            let other_kind = own.is_none_or(|own| own.scheme() != volume.scheme());
            let mut schedules = self.operations.schedules.values();
            let holds_backups = schedules.any(|it| it.spec.volume == volume.id);
            (
                holds_backups && self.level >= BACKUP_VOLUMES_LAST,
                other_kind,
                volume.fence,
                Reverse(volume.size_bytes),
                volume.id,
            )
        })
    }

    /// Returns the VM as it will be on `node` after the storage migration. Disks that move are marked as not `made`.
    pub fn along<'v>(
        &self,
        vm: &'v Vm,
        node: &Node,
        storage: Option<&StorageMove>,
        migration: MigrationId,
    ) -> Cow<'v, Vm> {
        let Some(storage) = storage else {
            return Cow::Borrowed(vm);
        };
        let moved = vm.disks.iter().map(|disk| {
            let to = self.destination_volume(disk, node.id, storage)?;
            Some(Disk {
                volume: to.id,
                path: self.file_name(to.id, moved_file(&self.base_name(disk), migration)),
                made: false,
                image: None,
                backing: None,
                since: Token::NONE,
                ..disk.clone()
            })
        });
        let moved: Vec<Option<Disk>> = moved.collect();
        if moved.iter().all(Option::is_none) {
            return Cow::Borrowed(vm);
        }
        let disks = moved.into_iter().zip(&vm.disks);
        let disks = disks.map(|(moved, disk)| moved.unwrap_or_else(|| disk.clone()));
        Cow::Owned(Vm {
            disks: disks.collect(),
            ..vm.clone()
        })
    }

    /// Whether a VM's snapshots can follow its disks. `along` is what [`ClusterState::along`] made of it.
    pub(crate) fn check_snapshots_can_move(&self, along: &Vm) -> Result<(), Rejection> {
        if !along.has_contents_kept() {
            return Ok(());
        }
        if self.level < SNAPSHOT_MERGES {
            return Err(Rejection::HasSnapshots { vm: along.id });
        }
        along.check_no_detached_disk()?;
        let moves_memory = along.disks.first().is_some_and(|disk| !disk.made);
        for snapshot in &along.snapshots {
            let problem = if snapshot.deleted {
                text!(SnapshotBeingDeleted)
            } else if !snapshot.taken || !snapshot.is_made() {
                text!(SnapshotBeingTaken)
            } else if moves_memory && snapshot.memory_file().is_some() {
                text!(SnapshotIncludesMemory)
            } else {
                continue;
            };
            return Err(Rejection::BadSpec {
                field: "storage".into(),
                problem: text!(
                    SnapshotCannotMove,
                    snapshot = snapshot.name,
                    vm = along.name,
                    problem
                ),
            });
        }
        Ok(())
    }

    /// The new files of the snapshots that follow a VM's disks. Each keeps the id of the file that it replaces.
    pub(crate) fn destination_snapshot_files(&self, along: &Vm) -> Vec<Disk> {
        let mut files = Vec::new();
        for snapshot in along.snapshots.iter().filter(|_| along.has_contents_kept()) {
            let disks = along.disks.iter().enumerate();
            let moved = disks.filter_map(|(at, disk)| Some((disk, snapshot.file_of(at)?.0)));
            files.extend(
                moved
                    .filter(|(disk, _)| !disk.made)
                    .map(|(disk, file)| Disk {
                        volume: disk.volume,
                        path: snapshot_file(&self.base_name(disk), snapshot.id, self.token_last),
                        made: false,
                        ..file.clone()
                    }),
            );
        }
        files
    }

    /// Returns the VM with the disks that it will have at the migration's destination.
    pub fn as_received(&self, vm: VmId, migration: Option<MigrationId>) -> Option<Cow<'_, Vm>> {
        let known = self.vms.get(&vm)?;
        if let Some(export) = migration.and_then(|id| self.remotes.exports.get(&id)) {
            return Some(Cow::Owned(export.as_sent(known)));
        }
        let migration = migration.and_then(|id| self.migrations.get(&id));
        Some(match migration {
            Some(migration) if migration.vm == vm && !migration.disks.is_empty() => {
                Cow::Owned(known.with_moved_files(&migration.disks))
            }
            _ => Cow::Borrowed(known),
        })
    }
}

impl Vm {
    /// The VM after a storage move to `files`, which are the migration's.
    pub(crate) fn with_moved_files(&self, files: &[Disk]) -> Vm {
        let (disks, moved) = files.split_at(self.disks.len().min(files.len()));
        let mut vm = Vm {
            disks: disks.to_vec(),
            ..self.clone()
        };
        // A disk that was added after all snapshots moves without any of their files.
        if moved.is_empty() && vm.snapshots.iter().all(|it| it.disk_numbers.is_empty()) {
            vm.snapshots.clear();
        }
        for file in vm.snapshots.iter_mut().flat_map(|known| &mut known.files) {
            if let Some(new) = moved.iter().find(|new| new.id == file.id) {
                *file = new.clone();
            }
        }
        vm
    }
}

/// Returns the total size of the disks to copy. `along` is the result of [`ClusterState::along`].
pub fn bytes_moved(along: &Vm) -> u64 {
    let moved = along.disks.iter().filter(|disk| !disk.made);
    moved.map(|disk| disk.size_bytes).sum()
}

#[cfg(test)]
mod tests;
