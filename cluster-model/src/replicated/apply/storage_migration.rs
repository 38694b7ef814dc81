//! Applies the storage part of a migration; see [`crate::storage::migration`].
//!
//! The start of a migration names the copies, and its cutover makes them the VM's disks. Files become *leftovers*,
//! which nodes delete, only when unused: the originals once the VM runs on the copies or changes owner again, and an
//! aborted migration's copies once the destination has finished with them.

use std::borrow::Cow;

use super::migrations::wrong_state;
use super::snapshots::left_files;
use super::{Applied, Entry};
use crate::ids::{MigrationId, NodeId, Token, VmId};
use crate::replicated::event::{Object, Severity, counted};
use crate::replicated::rejection::Rejection;
use crate::replicated::reply::Outcome;
use crate::replicated::state::{
    ClusterState, Disk, LEFTOVERS_MAX, Leftover, MigrationState, OwnershipCause, TrashOrigin,
};
use crate::text::text;

impl ClusterState {
    /// Returns the VM's disks after the migration, followed by its new snapshot files. Empty if no disk is copied.
    pub(super) fn destination_disks(&self, id: MigrationId) -> Result<Vec<Disk>, Rejection> {
        let migration = self.migration(id)?;
        let (vm, node) = (self.vm(migration.vm)?, self.node(migration.to)?);
        let storage = migration.options.storage.as_ref();
        let Cow::Owned(along) = self.along(vm, node, storage, id) else {
            return Ok(Vec::new());
        };
        self.check_snapshots_can_move(&along)?;
        let files = [along.disks.clone(), self.destination_snapshot_files(&along)].concat();
        let moved: Vec<&Disk> = files.iter().filter(|disk| !disk.made).collect();
        if self.leftovers.len() + moved.len() > LEFTOVERS_MAX {
            return Err(Rejection::TooLarge {
                what: text!(LimitLeftovers).into(),
                max: LEFTOVERS_MAX as u64,
            });
        }
        for disk in moved {
            let left = Leftover::key(disk.volume, &disk.path);
            if self.disk_user(disk.volume, &disk.path).is_some()
                || self.leftovers.contains_key(&left)
            {
                return Err(Rejection::BadSpec {
                    field: "storage".into(),
                    problem: text!(FileExists, left),
                });
            }
        }
        Ok(files)
    }

    /// Replaces the VM's disks with their copies at the cutover.
    pub(super) fn adopt_destination_disks(
        &mut self,
        entry: &mut Entry<'_>,
        id: MigrationId,
        token: Token,
    ) -> Result<(), Rejection> {
        let Some(migration) = self.migrations.get_mut(&id) else {
            return Ok(());
        };
        let vm = migration.vm;
        let files = std::mem::take(&mut migration.disks);
        if files.is_empty() {
            return Ok(());
        }
        let mut left = Vec::new();
        let trashed = self.trash_record(entry, TrashOrigin::MovedDisk { vm });
        let known = self.vm_mut(vm)?;
        let mut moved = known.with_moved_files(&files);
        let new = moved.snapshots.iter_mut().flat_map(|it| &mut it.files);
        let old = known.snapshots.iter().flat_map(|it| &it.files);
        for (new, old) in moved
            .disks
            .iter_mut()
            .chain(new)
            .zip(known.disks.iter().chain(old))
        {
            if !new.made {
                new.made = true;
                let mut original = Leftover {
                    volume: old.volume,
                    path: old.path.clone(),
                    backing: old.backing.clone(),
                    size_bytes: old.size_bytes,
                    of: known.name.to_string(),
                    since: old.since,
                    token,
                    at_ms: entry.at_ms,
                    keep: false,
                    trash: None,
                    retained: None,
                    tags: Default::default(),
                };
                original.move_to_trash(trashed.clone().filter(|_| known.disks.contains(old)));
                left.push(original);
            }
        }
        // Change trackers of the old disks do not apply to the copies.
        for snapshot in known
            .snapshots
            .iter()
            .filter(|_| moved.snapshots.is_empty())
        {
            left.extend(left_files(
                snapshot,
                known.name.as_str(),
                token,
                entry.at_ms,
            ));
        }
        (known.disks, known.snapshots) = (moved.disks, moved.snapshots);
        known.left_behind = left;
        Ok(())
    }

    /// Ends a move in place. The guest is paused and its disks are flushed, so the new token needs no settle time.
    pub(super) fn switch_disks(
        &mut self,
        entry: &mut Entry<'_>,
        id: MigrationId,
        expects: Token,
    ) -> Applied {
        let migration = self.migration(id)?;
        let (vm, node) = (migration.vm, migration.from);
        if !migration.is_active() || !migration.options.is_in_place() {
            let cannot = text!(CannotSwitchDisks);
            return Err(wrong_state(migration, cannot));
        }
        self.check_owner(vm, node, expects)?;
        let token = self.change_owner(entry, vm, Some(node), OwnershipCause::Rekey, false)?;
        if let Some(migration) = self.migrations.get_mut(&id) {
            let at = entry.index;
            migration.state = MigrationState::CutOver { at, expects, token };
            migration.ended_at_ms = entry.at_ms;
        }
        self.adopt_destination_disks(entry, id, expects)?;
        let objects = vec![Object::Migration(id), Object::Vm(vm), Object::Node(node)];
        let label = self.vm_label(vm);
        let detail = text!(DisksSwitched, label, expects, token);
        let kind = "migration.cut-over";
        self.note(entry, Severity::Info, objects, kind, detail, None);
        self.forget_old_migrations();
        Ok(Outcome::Token(token))
    }

    /// Schedules the originals of migrated disks for deletion, or for the trash.
    pub(super) fn leave_old_disks(&mut self, vm: VmId) {
        let Some(known) = self.vms.get_mut(&vm) else {
            return;
        };
        for left in std::mem::take(&mut known.left_behind) {
            let key = Leftover::key(left.volume, &left.path);
            self.leftovers.insert(key, left);
        }
    }

    /// Schedules an aborted migration's copies for deletion. Idempotent.
    pub(super) fn leave_copies(&mut self, entry: &mut Entry<'_>, id: MigrationId) -> Applied {
        let migration = self.migration(id)?;
        if !matches!(migration.state, MigrationState::Aborted { .. }) {
            return Err(wrong_state(migration, text!(CopiesInUse)));
        }
        let (vm, to, token) = (migration.vm, migration.to, self.token_last);
        let [of, ..] = self.migration_labels(migration);
        let disks = match self.migrations.get_mut(&id) {
            Some(migration) => std::mem::take(&mut migration.disks),
            None => Vec::new(),
        };
        let mut count = 0;
        for disk in disks.into_iter().filter(|disk| !disk.made) {
            count += 1;
            let left = Leftover {
                volume: disk.volume,
                size_bytes: disk.size_bytes,
                of: of.clone(),
                since: disk.since,
                // The names are unique to this migration, so the files may be deleted under any token.
                token,
                at_ms: entry.at_ms,
                keep: false,
                trash: None,
                retained: None,
                tags: Default::default(),
                backing: None,
                path: disk.path,
            };
            let key = Leftover::key(left.volume, &left.path);
            self.leftovers.insert(key, left);
        }
        if count > 0 {
            let objects = vec![Object::Migration(id), Object::Vm(vm), Object::Node(to)];
            let detail = text!(
                CopiesDeleted,
                disks = counted(count, "disk"),
                of,
                node = self.node_label(to)
            );
            let kind = "migration.copies-left";
            self.note(entry, Severity::Info, objects, kind, detail, None);
        }
        Ok(Outcome::Nothing)
    }

    /// Releases the copies of a removed node, which can no longer report them.
    pub(super) fn leave_copies_on(&mut self, entry: &mut Entry<'_>, node: NodeId) {
        let migrations = self.migrations.values();
        let left = migrations.filter(|known| known.to == node && !known.disks.is_empty());
        for id in left.map(|known| known.id).collect::<Vec<_>>() {
            // Open migrations end before their node can be removed.
            let _ = self.leave_copies(entry, id);
        }
    }
}
