//! Disks that go along with their machine, to volumes that its new node reaches: migration where nothing is shared.
//!
//! ```text
//!  start      files on the new volumes are planned: Migration::disks
//!  prepare    the destination makes them, under the token that is reserved for it
//!  copy       the source's monitor sends what is on its disks, and what is written meanwhile
//!  cutover    Vm::disks = Migration::disks; the old files are Vm::left_behind until the machine runs, then nobody's
//!  abort      the destination ends its part, then what it has of the disks is nobody's (Command::LeaveCopies)
//! ```
//! So at every moment the log names one whole copy, and each other file has somebody who deletes it.

use std::borrow::Cow;
use std::cmp::Reverse;

use serde::{Deserialize, Serialize};

use crate::ids::{MigrationId, NodeId, Token, VmId, VolumeId};
use crate::state::{ClusterState, Disk, Node, Vm, Volume, moved_file};

/// Which disks of a machine go along with it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct StorageMove {
    /// All, to this volume; `None`: those that the new node does not reach, each to the volume there that is most like its own.
    pub volume: Option<VolumeId>,
}

/// `dir` of `dir:/…`.
fn kind(volume: &Volume) -> &str {
    volume.url.split(':').next().unwrap_or_default()
}

impl ClusterState {
    /// The volume that a disk goes to, if it goes.
    fn goes_to(&self, disk: &Disk, node: NodeId, storage: &StorageMove) -> Option<&Volume> {
        let own = self.volumes.get(&disk.volume);
        // A device stays what it is: its machine goes only where it is reached.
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
            let other_kind = own.is_none_or(|own| kind(own) != kind(volume));
            (
                other_kind,
                volume.fence,
                Reverse(volume.size_bytes),
                volume.id,
            )
        })
    }

    /// A machine as it will be on `node` when `storage` has gone along; itself where nothing has to.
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
            let to = self.goes_to(disk, node.id, storage)?;
            Some(Disk {
                volume: to.id,
                path: moved_file(&self.base_name(disk), migration),
                made: false,
                image: None,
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

    /// A machine as whoever receives it by that migration has it: on the disks that it will have there.
    pub fn as_received(&self, vm: VmId, migration: Option<MigrationId>) -> Option<Cow<'_, Vm>> {
        let known = self.vms.get(&vm)?;
        let migration = migration.and_then(|id| self.migrations.get(&id));
        Some(match migration {
            Some(migration) if migration.vm == vm && !migration.disks.is_empty() => {
                Cow::Owned(Vm {
                    disks: migration.disks.clone(),
                    // They are of the disks that stay behind.
                    snapshots: Vec::new(),
                    ..known.clone()
                })
            }
            _ => Cow::Borrowed(known),
        })
    }
}

/// Bytes of the disks that a machine would not find where it goes: `along` is what [`ClusterState::along`] made of it.
pub fn bytes_moved(along: &Vm) -> u64 {
    let moved = along.disks.iter().filter(|disk| !disk.made);
    moved.map(|disk| disk.size_bytes).sum()
}

#[cfg(test)]
mod tests;
