//! Applies the storage part of a migration; see [`crate::storage::migration`].

use std::borrow::Cow;

use super::migrations::wrong_state;
use super::snapshots::left_files;
use super::{Applied, Entry};
use crate::ids::{MigrationId, NodeId, Token, VmId};
use crate::replicated::event::{Object, Severity, counted};
use crate::replicated::rejection::Rejection;
use crate::replicated::reply::Outcome;
use crate::replicated::state::{
    ClusterState, Disk, LEFTOVERS_MAX, Leftover, MigrationState, OwnershipCause,
};
use crate::text::text;

impl ClusterState {
    /// The disks that a machine will have after a migration, then its new snapshot files, where some go along; else none.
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

    /// The cutover: the machine's disks are those that came along.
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
                left.push(Leftover {
                    volume: old.volume,
                    path: old.path.clone(),
                    size_bytes: old.size_bytes,
                    of: known.name.to_string(),
                    since: old.since,
                    token,
                    at_ms: entry.at_ms,
                    keep: false,
                });
            }
        }
        // What was only noted of the old disks says nothing of the new ones.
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

    /// What a machine's disks were before they went along is nobody's from now on.
    pub(super) fn leave_old_disks(&mut self, vm: VmId) {
        let Some(known) = self.vms.get_mut(&vm) else {
            return;
        };
        for left in std::mem::take(&mut known.left_behind) {
            let key = Leftover::key(left.volume, &left.path);
            self.leftovers.insert(key, left);
        }
    }

    /// What a destination has of a machine's disks after an abort. Told twice, the second changes nothing.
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
                // Its names are this migration's alone, so whatever is under them goes.
                token,
                at_ms: entry.at_ms,
                keep: false,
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

    /// A node has left the cluster: it will not say that its part of a migration has ended.
    pub(super) fn leave_copies_on(&mut self, entry: &mut Entry<'_>, node: NodeId) {
        let migrations = self.migrations.values();
        let left = migrations.filter(|known| known.to == node && !known.disks.is_empty());
        for id in left.map(|known| known.id).collect::<Vec<_>>() {
            // One that is open ends before its node can leave.
            let _ = self.leave_copies(entry, id);
        }
    }
}
