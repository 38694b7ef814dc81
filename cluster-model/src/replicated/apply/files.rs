//! Tracks files that belong to no VM: those left by a deleted VM, and those that an administrator adopted.
//!
//! ```text
//!  VM deleted ──► awaiting deletion ──► deleted by a node that reaches the volume ──► FileGone
//!        └ with keep_disks ──► kept ──► attached to another VM
//!  adopted by an administrator ──► kept, or awaiting deletion
//! ```
//!
//! In a cluster that has a trash, a disk passes through [`super::trash`] before it awaits deletion.

use super::snapshots::left_files;
use super::{Applied, Entry};
use crate::feature_levels::REPLICAS;
use crate::ids::{DiskId, NodeId, Token, VolumeId};
use crate::replicated::event::{Object, Severity, counted};
use crate::replicated::rejection::Rejection;
use crate::replicated::reply::Outcome;
use crate::replicated::state::remotes::ExportState;
use crate::replicated::state::{
    ClusterState, Disk, DiskSpec, Key, LEFTOVERS_MAX, Leftover, Liveness, NodeRole, TrashOrigin,
    Vm, Volume, split_map_path,
};
use crate::text::text;

impl ClusterState {
    /// Keeps the files of removed disks for reuse.
    pub(super) fn keep_disks(&mut self, entry: &Entry<'_>, vm: &Vm, disks: &[Disk]) {
        self.leave_files_of(entry, vm, disks, true);
    }

    /// Removes the files that have become disks from the leftovers.
    pub(super) fn take_kept_files(&mut self, disks: &[Disk]) {
        for disk in disks.iter().filter(|disk| disk.made) {
            self.leftovers
                .remove(&Leftover::key(disk.volume, &disk.path));
            if let Some(map) = disk.map_file() {
                self.leftovers.remove(&Leftover::key(map.volume, &map.path));
            }
        }
    }

    pub(super) fn leave_files_of(
        &mut self,
        entry: &Entry<'_>,
        vm: &Vm,
        disks: &[Disk],
        keep: bool,
    ) {
        let anothers = vm.has_unverified_files();
        for disk in disks {
            // A device has no file to delete or keep.
            if self
                .volumes
                .get(&disk.volume)
                .is_some_and(Volume::is_device)
            {
                continue;
            }
            let leftover = Leftover {
                volume: disk.volume,
                path: disk.path.clone(),
                size_bytes: disk.size_bytes,
                of: vm.name.to_string(),
                since: disk.since,
                // A disk added after the VM's last token may carry any token issued so far.
                token: if disk.id.0 / DiskId::EACH == vm.id.0 {
                    vm.ownership.token
                } else {
                    self.token_last
                },
                at_ms: entry.at_ms,
                // A file whose creation never completed is deleted.
                keep: anothers || (keep && disk.made),
                trash: None,
                retained: None,
                tags: self.charged_tags(&vm.spec.tags),
                backing: disk.backing.clone(),
            };
            self.leftovers
                .insert(Leftover::key(disk.volume, &disk.path), leftover);
        }
    }

    /// Turns a deleted VM's files into leftovers.
    pub(super) fn leave_disks(&mut self, entry: &mut Entry<'_>, vm: &Vm, keep: bool) {
        // Keep disks pending removal, as promised, and those pending addition, which the VM does not own yet.
        let (wanted, mut disks) = (vm.wanted().disks, vm.disks.clone());
        let leaves = |disk: &mut Disk| wanted.iter().all(|it| it.id != disk.id);
        let kept: Vec<Disk> = disks
            .extract_if(.., leaves)
            .chain(vm.files_promised())
            .collect();
        self.leave_files_of(entry, vm, &disks, keep);
        self.keep_disks(entry, vm, &kept);
        let anothers = vm.has_unverified_files();
        let (of, token) = (vm.name.to_string(), self.token_last);
        for snapshot in &vm.snapshots {
            for mut left in left_files(snapshot, &of, token, entry.at_ms) {
                left.keep = anothers;
                self.leftovers
                    .insert(Leftover::key(left.volume, &left.path), left);
            }
        }
    }

    /// Keeps or deletes a file of no VM. `is_own` means that the volume records the file as this cluster's.
    pub(super) fn leave_file(
        &mut self,
        entry: &mut Entry<'_>,
        volume: VolumeId,
        path: &str,
        (size_bytes, token): (u64, Token),
        (keep, is_own): (bool, bool),
    ) -> Applied {
        let Some(name) = self.volumes.get(&volume).map(|known| known.name.clone()) else {
            return Err(Rejection::Unknown {
                kind: "volume".into(),
                what: volume.to_string(),
            });
        };
        if !super::specs::file_name_is_plain(path) {
            return Err(Rejection::BadSpec {
                field: "file".into(),
                problem: text!(InvalidFileName, path),
            });
        }
        if token.0 >= Token::LIMIT {
            return Err(Rejection::TokensUsedUp);
        }
        if let Some(vm) = self.disk_user(volume, path) {
            return Err(Rejection::BadSpec {
                field: "file".into(),
                problem: text!(FileIsDisk, path, name, vm = vm.name),
            });
        }
        self.check_not_a_map(volume, path)?;
        if let Some(image) = self.image_at(volume, path) {
            return Err(Rejection::BadSpec {
                field: "file".into(),
                problem: text!(FileIsImage, path, name, image),
            });
        }
        if let Some(operation) = self.operation_at(volume, path) {
            return Err(Rejection::BadSpec {
                field: "file".into(),
                problem: text!(FileBeingWritten, path, name, operation),
            });
        }
        let key = Leftover::key(volume, path);
        if self.is_shared(volume) && !is_own && !self.leftovers.contains_key(&key) {
            return Err(Rejection::Remote {
                problem: text!(FileMayBeForeign, name, path),
            });
        }
        let goes = self.leftovers.get(&key).is_some_and(|known| !known.keep);
        if keep && goes {
            return Err(Rejection::BadSpec {
                field: "file".into(),
                problem: text!(FileMayBeGone, path, name),
            });
        }
        if self.trashed(volume, path).is_some() {
            return if keep {
                self.restore_file(entry, volume, path)
            } else {
                Ok(Outcome::Nothing)
            };
        }
        if keep
            && self.leftovers.get(&key).is_some_and(|it| {
                it.retained.is_some() && it.size_bytes == size_bytes && token <= it.token
            })
        {
            return self
                .restore_image(entry, &key)
                .unwrap_or(Ok(Outcome::Nothing));
        }
        if self.leftovers.len() >= LEFTOVERS_MAX && !self.leftovers.contains_key(&key) {
            return Err(Rejection::TooLarge {
                what: text!(LimitUnusedFiles).into(),
                max: LEFTOVERS_MAX as u64,
            });
        }
        let (of, tags) = match self.leftovers.get(&key) {
            Some(known) => (known.of.clone(), known.tags.clone()),
            None => (entry.recorded_actor(), Default::default()),
        };
        let backing = (self.leftovers.get(&key)).and_then(|known| known.backing.clone());
        let unchanged = (self.leftovers.get(&key))
            .filter(|known| !keep && known.size_bytes == size_bytes && token <= known.token);
        let renewed = unchanged.and_then(|it| Some((it.since, self.renewed_record(entry, it)?)));
        // The next owner must claim the file with a higher token than it ever had.
        self.token_last = self.token_last.max(token);
        let mut left = Leftover {
            volume,
            path: path.to_owned(),
            size_bytes,
            of,
            since: token,
            token,
            at_ms: entry.at_ms,
            keep,
            trash: None,
            retained: None,
            tags,
            backing,
        };
        if let Some((since, record)) = renewed {
            (left.since, left.token) = (since, token.max(since));
            left.move_to_trash(Some(record));
        } else if !goes && !path.ends_with(".snap") && split_map_path(path).is_none() {
            // A snapshot's file is useless without its record, and a file that awaits deletion may be gone.
            left.move_to_trash(self.trash_record(entry, TrashOrigin::DeletedFile));
        }
        let is_trashed = left.trash.is_some();
        self.leftovers.insert(key, left);
        let (kind, words) = match keep {
            false if is_trashed => ("file.trashed", text!(FileTrashed)),
            true => ("file.kept", text!(FileKept)),
            false => ("file.to-delete", text!(FileToBeDeleted)),
        };
        self.note(
            entry,
            Severity::Info,
            vec![Object::Volume(volume)],
            kind,
            text!(FileLeft, path, name, words),
            None,
        );
        Ok(Outcome::Nothing)
    }

    pub(super) fn file_gone(
        &mut self,
        entry: &mut Entry<'_>,
        volume: VolumeId,
        path: &str,
        token: Token,
    ) -> Applied {
        let key = Leftover::key(volume, path);
        let same = |known: &Leftover| !known.keep && known.token == token;
        if !self.leftovers.get(&key).is_some_and(same) {
            return Ok(Outcome::Nothing);
        }
        if let Some(gone) = self.leftovers.remove(&key) {
            self.leave_map_of(&gone, entry.at_ms);
            self.release_retired_images(entry);
            if self.level >= REPLICAS && gone.of.starts_with(super::snapshots::OF_REPLICA) {
                return Ok(Outcome::Nothing);
            }
            self.note(
                entry,
                Severity::Info,
                vec![Object::Volume(volume)],
                "file.deleted",
                text!(
                    FileDeleted,
                    path,
                    volume = self.volume_label(volume),
                    owner = gone.of
                ),
                None,
            );
        }
        Ok(Outcome::Nothing)
    }

    /// Forgets the leftovers on a removed volume without deleting them.
    pub(super) fn forget_files_on(&mut self, volume: VolumeId) -> Option<String> {
        let before = self.leftovers.len();
        self.leftovers.retain(|_, known| known.volume != volume);
        let gone = before - self.leftovers.len();
        (gone > 0).then(|| text!(FilesLeftOnVolume, files = counted(gone, "file")))
    }

    /// Returns this node's turn, from 0, among the nodes that can delete the file. The leader goes first if it can.
    pub fn turn_to_delete(
        &self,
        me: NodeId,
        leader: Option<NodeId>,
        file: &Leftover,
    ) -> Option<u32> {
        let volume = self.volumes.get(&file.volume)?;
        let mut able: Vec<NodeId> = self
            .nodes
            .values()
            .filter(|node| {
                node.liveness == Liveness::Up
                    && node.role != NodeRole::Witness
                    && volume.reaches(node.id)
            })
            .map(|node| node.id)
            .collect();
        able.sort_by_key(|node| (Some(*node) != leader, *node));
        let turn = able.iter().position(|node| *node == me)?;
        u32::try_from(turn).ok()
    }

    /// Whether the file still awaits deletion, during which no VM can take its name. A caller that looks the file up
    /// and then finds this true in the current state has therefore found the deleted VM's file.
    pub fn is_to_delete(&self, file: &Leftover) -> bool {
        let known = self.leftovers.get(&Leftover::key(file.volume, &file.path));
        !file.keep && known == Some(file)
    }

    /// Returns the VM that uses the file, including as the source or destination of an unfinished migration.
    pub fn disk_user(&self, volume: VolumeId, path: &str) -> Option<&Vm> {
        let is_it = |disk: &Disk| disk.volume == volume && disk.path == path;
        let was_it = |left: &Leftover| left.volume == volume && left.path == path;
        let mut vms = self.vms.with(Key::file(volume, path));
        let user = vms.find(|vm| {
            let mut snapshots = vm.snapshots.iter().flat_map(|known| &known.files);
            let mut maps = vm.held_disks().filter_map(Disk::map_file);
            vm.held_disks().any(is_it)
                || maps.any(|map| is_it(&map))
                || vm.left_behind.iter().any(was_it)
                || snapshots.any(is_it)
        });
        user.or_else(|| {
            let mut migrations = self.migrations.values();
            let coming = migrations.find(|known| known.disks.iter().any(is_it));
            self.vms.get(&coming?.vm)
        })
        .or_else(|| {
            let mut exports = self.remotes.exports.values();
            exports.find_map(|export| match &export.state {
                ExportState::Committed { vm, .. } => {
                    export.files_left(vm).any(is_it).then_some(&**vm)
                }
                ExportState::Open | ExportState::Aborted => None,
            })
        })
    }

    /// Checks that a kept file can become this disk.
    pub(super) fn existing<'s>(
        &self,
        disk: &DiskSpec,
        left: Option<&'s Leftover>,
        field: &str,
    ) -> Result<&'s Leftover, Rejection> {
        let bad = |problem: String| {
            Err(Rejection::BadSpec {
                field: field.to_owned(),
                problem,
            })
        };
        match left {
            Some(known) if known.trash.is_some() => {
                bad(text!(FileInTrash, path = disk.path, volume = disk.volume))
            }
            Some(known) if known.deleted_image().is_some() => {
                bad(text!(FileWasImage, path = disk.path, volume = disk.volume))
            }
            Some(known) if !known.keep => bad(text!(
                FileBeingDeleted,
                path = disk.path,
                volume = disk.volume
            )),
            Some(known) if known.size_bytes != disk.size_bytes => bad(text!(
                FileSizeDiffers,
                path = disk.path,
                volume = disk.volume,
                actual = known.size_bytes,
                requested = disk.size_bytes
            )),
            Some(known) => match self.trashed_snapshot_of(known) {
                Some(snapshot) => bad(text!(
                    FileHasTrashedSnapshots,
                    path = disk.path,
                    vm = known.of,
                    volume = self.volume_label(snapshot.volume),
                    snapshot = snapshot.path
                )),
                None => Ok(known),
            },
            None => bad(text!(FileNotKept, path = disk.path, volume = disk.volume)),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::ids::VmId;
    use crate::replicated::command::Command;
    use crate::replicated::state::{Desired, DiskSource};
    use crate::testing::{World, disk, name, spec};

    fn create(label: &str, path: &str, source: DiskSource) -> Command {
        Command::CreateVm {
            name: name(label),
            spec: spec(64),
            disks: vec![DiskSpec {
                path: path.into(),
                source,
                ..disk(label)
            }],
            desired: Desired::Stopped,
        }
    }

    fn made(world: &mut World, command: Command) -> VmId {
        match world.done(command) {
            Outcome::Vm(vm) => vm,
            other => panic!("{other:?}"),
        }
    }

    /// Creates and deletes a VM, and returns its leftover file.
    fn deleted(world: &mut World, label: &str, keep_disks: bool) -> Leftover {
        let vm = made(world, create(label, "", DiskSource::Blank));
        let token = world.token(vm);
        world.done(Command::DisksMade { vm, token });
        world.done(Command::DeleteVm { vm, keep_disks });
        let left = world.state.leftovers.values();
        left.last().cloned().expect("a file")
    }

    #[test]
    fn vm_name_is_free_before_files_are_gone() {
        let mut world = World::new(2, 1_024);
        let left = deleted(&mut world, "web-1", false);
        assert!(!left.keep);
        // The new VM gets different file names.
        let vm = made(&mut world, create("web-1", "", DiskSource::Blank));
        assert_ne!(world.vm(vm).disks[0].path, left.path);
        let gone = |token| Command::FileGone {
            volume: left.volume,
            path: left.path.clone(),
            token,
        };
        // A report with another token concerns another file.
        world.done(gone(Token(left.token.0 + 1)));
        assert_eq!(world.state.leftovers.len(), 1);
        world.done(gone(left.token));
        assert!(world.state.leftovers.is_empty());
    }

    #[test]
    fn reused_disk_keeps_its_first_token() {
        let mut world = World::new(1, 1_024);
        let left = deleted(&mut world, "db-1", true);
        assert!(left.keep);
        let refused = world.refused(create("db-2", &left.path, DiskSource::Blank));
        assert!(refused.to_string().contains(":existing:"), "{refused}");
        let vm = made(&mut world, create("db-2", &left.path, DiskSource::Existing));
        assert!(world.state.leftovers.is_empty());
        let known = world.vm(vm);
        assert!(known.disks_made(), "there is nothing to make");
        assert_eq!(known.disks[0].since, left.since);
        // The leftover covers every token that the file ever had.
        world.done(Command::DeleteVm {
            vm,
            keep_disks: false,
        });
        let again = world.state.leftovers.values().next().unwrap();
        assert_eq!((again.since, again.keep), (left.since, false));
    }

    #[test]
    fn adopted_file_raises_the_token_counter() {
        let mut world = World::new(1, 1_024);
        let volume = world.state.volumes.keys().next().copied().unwrap();
        let leave = |path: &str, keep| Command::LeaveFile {
            volume,
            path: path.into(),
            size_bytes: 1 << 20,
            token: Token(5_000),
            keep,
        };
        let vm = made(&mut world, create("a", "a.raw", DiskSource::Blank));
        world.refused(leave("a.raw", false));
        world.refused(leave("../a.raw", true));
        world.done(leave("old.raw", true));
        let vm_of_it = made(&mut world, create("b", "old.raw", DiskSource::Existing));
        assert!(world.token(vm_of_it) > Token(5_000) && world.token(vm) < Token(5_000));
    }

    #[test]
    fn leader_deletes_first_if_it_can() {
        let mut world = World::new(3, 1_024);
        let left = deleted(&mut world, "a", false);
        let turn = |world: &World, me, leader| {
            world
                .state
                .turn_to_delete(NodeId(me), Some(NodeId(leader)), &left)
        };
        assert_eq!(turn(&world, 2, 2), Some(0));
        assert_eq!(turn(&world, 1, 2), Some(1));
        world.lose(NodeId(2));
        assert_eq!(turn(&world, 2, 2), None);
        let volume = world.state.volumes.get_mut(&left.volume).unwrap();
        volume.nodes = BTreeSet::from([NodeId(3)]);
        assert_eq!((turn(&world, 3, 1), turn(&world, 1, 1)), (Some(0), None));
    }

    #[test]
    fn deletion_is_final_and_reuse_settles() {
        let mut world = World::new(1, 1_024);
        let left = deleted(&mut world, "a", false);
        let refused = world.refused(Command::LeaveFile {
            volume: left.volume,
            path: left.path,
            size_bytes: left.size_bytes,
            token: left.token,
            keep: true,
        });
        assert!(refused.to_string().contains("being deleted"), "{refused}");
        let kept = deleted(&mut world, "b", true);
        let vm = made(&mut world, create("c", &kept.path, DiskSource::Existing));
        assert!(world.vm(vm).ownership.settle);
    }
}
