//! Applies snapshot commands; see [`crate::storage::snapshots`].

mod detached;
mod memory;
mod merge;

use super::ownership::stale;
use super::{Applied, Entry, REASON_BYTES_MAX, clip};
use crate::feature_levels::{REFUSED_SNAPSHOTS, SNAPSHOT_MERGES};
use crate::ids::{DiskId, LogIndex, Name, SnapshotId, Token, VmId};
use crate::replicated::event::{Object, Severity};
use crate::replicated::limits::DISK_BYTES;
use crate::replicated::rejection::Rejection;
use crate::replicated::reply::Outcome;
use crate::replicated::rules::snapshots::{
    SNAPSHOTS_MAX, TEMPORARY_SNAPSHOTS_MAX, TRACKERS_MAX, USER_SNAPSHOTS_MAX, check_description,
    snapshot_file,
};
use crate::replicated::state::replicas::ReplicaSnapshot;
use crate::replicated::state::{
    ClusterState, Disk, LEFTOVERS_MAX, Leftover, Snapshot, SnapshotChange, SnapshotKind, Vm, Volume,
};
use crate::text::text;

/// Precedes the VM's name in the record of a replica's deleted file, whose removal needs no event.
pub(super) const OF_REPLICA: &str = "replica/";

fn bad<T>(problem: impl Into<String>) -> Result<T, Rejection> {
    Err(Rejection::BadSpec {
        field: "snapshot".into(),
        problem: problem.into(),
    })
}

impl Vm {
    pub(super) fn check_not_partly_reverted(&self) -> Result<(), Rejection> {
        if self.revert_begun || self.revert_copies_disks() {
            bad(text!(RevertBegun, vm = self.name))
        } else {
            Ok(())
        }
    }
}

impl ClusterState {
    /// The VM that has left this file to be deleted, if it still exists.
    pub fn former_vm_of(&self, file: &crate::Leftover) -> Option<&Vm> {
        self.vm_named(&Name::new(file.of.trim_start_matches(OF_REPLICA)).ok()?)
    }

    /// Keeps [`ClusterState::former_vm_of`] right after a rename.
    pub(super) fn rename_former_vm(&mut self, old: &Name, new: &Name) {
        for file in self.leftovers.values_mut().filter(|it| !it.keep) {
            if let Some(prefix @ ("" | OF_REPLICA)) = file.of.strip_suffix(old.as_str()) {
                file.of = format!("{prefix}{new}");
            }
        }
    }

    pub(super) fn change_snapshots(
        &mut self,
        entry: &mut Entry<'_>,
        vm: VmId,
        change: &SnapshotChange,
    ) -> Applied {
        match change {
            SnapshotChange::Take { name, keeps } => {
                self.take_snapshot(entry, vm, name, (*keeps, false), None)
            }
            SnapshotChange::TakeTemporary { name } => {
                self.take_snapshot(entry, vm, name, (SnapshotKind::Contents, true), None)
            }
            SnapshotChange::Merge(change) => self.change_merge(entry, vm, change),
            SnapshotChange::Delete { snapshot } => self.delete_snapshot(entry, vm, *snapshot),
            SnapshotChange::Revert { snapshot } => self.revert(entry, vm, *snapshot),
            SnapshotChange::TakeWithMemory { name } => self.take_with_memory(entry, vm, name),
            SnapshotChange::Resume { snapshot } => self.resume(entry, vm, *snapshot),
            SnapshotChange::Resumed { token } => {
                self.under(vm, *token)?.resumes_from = None;
                Ok(Outcome::Nothing)
            }
            SnapshotChange::Describe {
                snapshot,
                description,
            } => self.describe_snapshot(vm, *snapshot, description),
            SnapshotChange::Stay => self.cancel_revert(entry, vm),
            SnapshotChange::Made { token, until } => self.snapshots_made(vm, *token, *until),
            SnapshotChange::Kept {
                token,
                snapshots,
                saved,
                quiesce,
            } => {
                let known = self.under(vm, *token)?;
                if let Some(quiesce) = quiesce {
                    quiesce.record(&mut known.snapshots);
                }
                self.miss_memory(entry, vm, snapshots, *saved);
                self.snapshots_kept(entry, vm, *token, snapshots)
            }
            SnapshotChange::Reverted { token } => self.reverted(entry, vm, *token),
            SnapshotChange::Refused {
                token,
                snapshot,
                why,
            } => self.snapshot_refused(entry, vm, *token, *snapshot, why),
        }
    }

    /// Refuses another snapshot of this kind if the VM has too many.
    fn check_limits(
        &self,
        vm: &Vm,
        (keeps, temporary): (SnapshotKind, bool),
        is_replicas: bool,
    ) -> Result<(), Rejection> {
        let too_many = |what: &str, max: usize| {
            Err(Rejection::TooLarge {
                what: what.into(),
                max: max as u64,
            })
        };
        let files_fit = self.leftovers.len() + vm.disks.len() * USER_SNAPSHOTS_MAX <= LEFTOVERS_MAX;
        if self.level < SNAPSHOT_MERGES {
            let what = text!(LimitSnapshotChain);
            return if files_fit && vm.snapshots.len() < USER_SNAPSHOTS_MAX {
                Ok(())
            } else {
                too_many(what, USER_SNAPSHOTS_MAX)
            };
        }
        let (what, max) = match (keeps, temporary) {
            (SnapshotKind::Changes, _) => (text!(LimitTrackers), TRACKERS_MAX),
            (SnapshotKind::Contents, true) => {
                (text!(LimitTemporarySnapshots), TEMPORARY_SNAPSHOTS_MAX)
            }
            (SnapshotKind::Contents, false) => (text!(LimitSnapshots), USER_SNAPSHOTS_MAX),
        };
        // The retention limits recovery points.
        let is_point = is_replicas && keeps == SnapshotKind::Contents && !temporary;
        let same_kind = |known: &&Snapshot| {
            let is_counted = !known.deleted && known.point().is_none();
            is_counted && known.keeps == keeps && known.temporary == temporary
        };
        if !is_point && vm.snapshots.iter().filter(same_kind).count() >= max {
            too_many(what, max)
        } else if vm.snapshots.len() >= SNAPSHOTS_MAX {
            let what = text!(LimitUnmergedSnapshots);
            too_many(what, SNAPSHOTS_MAX)
        } else if !files_fit {
            too_many(text!(LimitFilesToDelete), LEFTOVERS_MAX)
        } else {
            Ok(())
        }
    }

    /// Requests a snapshot for a replica. It gets no events.
    pub(super) fn take_replica_snapshot(
        &mut self,
        entry: &mut Entry<'_>,
        vm: VmId,
        name: &Name,
        purpose: ReplicaSnapshot,
    ) -> Result<(), Rejection> {
        let kind = match purpose {
            ReplicaSnapshot::Tracker(_) => (SnapshotKind::Changes, false),
            ReplicaSnapshot::Capture(_) => (SnapshotKind::Contents, true),
            ReplicaSnapshot::Point { .. } => (SnapshotKind::Contents, false),
        };
        self.take_snapshot(entry, vm, name, kind, Some(purpose))
            .map(drop)
    }

    fn take_snapshot(
        &mut self,
        entry: &mut Entry<'_>,
        vm: VmId,
        name: &Name,
        (keeps, temporary): (SnapshotKind, bool),
        replica: Option<ReplicaSnapshot>,
    ) -> Applied {
        let known = self.vm(vm)?;
        let mut named = known.snapshots.iter().filter(|known| !known.deleted);
        if named.any(|known| known.name == *name) {
            return bad(text!(SnapshotNameTaken, vm = known.name, name));
        }
        if known.saving().is_some() {
            return Err(Rejection::Saving { vm });
        }
        known.check_not_attaching()?;
        self.check_limits(known, (keeps, temporary), replica.is_some())?;
        self.check_disks_prepared(known)?;
        if known.disks.is_empty() || !known.disks_made() {
            return bad(text!(SnapshotWithoutDisks, vm = known.name));
        }
        let volumes = known.disks.iter().map(|disk| &disk.volume);
        let mut volumes = volumes.filter_map(|volume| self.volumes.get(volume));
        if let Some(device) = volumes.find(|volume| Volume::is_device(volume)) {
            return bad(text!(
                SnapshotOfDevice,
                vm = known.name,
                device = device.name
            ));
        }
        let moves = self.open_migration(vm);
        if moves.is_some_and(|migration| migration.options.storage.is_some()) {
            return bad(text!(SnapshotWhileMoving, vm = known.name));
        }
        if known.reverts_to.is_some() {
            return bad(text!(SnapshotWhileReverting, vm = known.name));
        }
        if known.disks.iter().any(|disk| disk.grows_to.is_some()) {
            return bad(text!(SnapshotWhileResizing, vm = known.name));
        }
        let is_too_large = |disk: &Disk| keeps.file_bytes(disk.size_bytes) > *DISK_BYTES.end();
        if self.level >= REFUSED_SNAPSHOTS && known.disks.iter().any(is_too_large) {
            return bad(text!(SnapshotTooLarge, vm = known.name));
        }
        let id = SnapshotId::of(entry.index);
        let since = known.ownership.token;
        let file = |(number, disk): (usize, &Disk)| Disk {
            id: DiskId::of(entry.index, number),
            volume: disk.volume,
            path: snapshot_file(&self.base_name(disk), id, since),
            size_bytes: keeps.file_bytes(disk.size_bytes),
            made: false,
            image: None,
            origin: None,
            grows_to: None,
            grown_under: None,
            backing: None,
            since,
            bus: Default::default(),
            slot: None,
            serial: None,
            read_only: false,
            limits: Default::default(),
        };
        let snapshot = Snapshot {
            id,
            name: name.clone(),
            keeps,
            temporary,
            at_ms: entry.at_ms,
            files: known.disks.iter().enumerate().map(file).collect(),
            disk_bytes: known.disks.iter().map(|disk| disk.size_bytes).collect(),
            // A stopped VM's disks have no writer.
            taken: known.ownership.owner.is_none(),
            deleted: false,
            memory: None,
            quiesced: None,
            merge: None,
            claimed_under: None,
            disk_numbers: Vec::new(),
            detached: Vec::new(),
            description: String::new(),
            schedule: None,
            replica,
            suspect: false,
        };
        let taken = snapshot.taken;
        self.vm_mut(vm)?.snapshots.push(snapshot);
        if taken && replica.is_none() {
            self.note_taken(entry, vm, name);
        }
        Ok(Outcome::Nothing)
    }

    fn note_taken(&mut self, entry: &mut Entry<'_>, vm: VmId, name: &Name) {
        let detail = text!(SnapshotTaken, name, vm = self.vm_label(vm));
        let objects = vec![Object::Vm(vm)];
        self.note(entry, Severity::Info, objects, "vm.snapshot", detail, None);
    }

    pub(super) fn wanted_snapshot(&self, vm: VmId, id: SnapshotId) -> Result<&Snapshot, Rejection> {
        let known = self.vm(vm)?;
        let wanted = known.snapshot(id).filter(|known| !known.deleted);
        wanted.ok_or_else(|| Rejection::Unknown {
            kind: "snapshot".into(),
            what: id.to_string(),
        })
    }

    fn describe_snapshot(&mut self, vm: VmId, id: SnapshotId, description: &str) -> Applied {
        self.wanted_snapshot(vm, id)?;
        check_description(description)?;
        let snapshots = self.vm_mut(vm)?.snapshots.iter_mut();
        for snapshot in snapshots.filter(|known| known.id == id) {
            description.clone_into(&mut snapshot.description);
        }
        Ok(Outcome::Nothing)
    }

    fn delete_snapshot(&mut self, entry: &mut Entry<'_>, vm: VmId, id: SnapshotId) -> Applied {
        let name = self.wanted_snapshot(vm, id)?.name.clone();
        let known = self.vm_mut(vm)?;
        if known.reverts_to == Some(id) || known.resumes_from == Some(id) {
            return bad(text!(SnapshotNeededByRevert, vm = known.name, name));
        }
        let vm_name = known.name.clone();
        self.drop_snapshots(entry.at_ms, vm, |it| it.id == id);
        self.note(
            entry,
            Severity::Info,
            vec![Object::Vm(vm)],
            "vm.snapshot-deleted",
            text!(SnapshotDeleted, name, vm_name),
            None,
        );
        Ok(Outcome::Nothing)
    }

    fn snapshot_refused(
        &mut self,
        entry: &mut Entry<'_>,
        vm: VmId,
        token: Token,
        id: SnapshotId,
        why: &str,
    ) -> Applied {
        let known = self.under(vm, token)?;
        if known.snapshot(id).is_some_and(Snapshot::can_be_given_up) {
            let why = clip(why.to_owned(), REASON_BYTES_MAX);
            let detail = text!(SnapshotRefused, vm = known.name, why);
            self.drop_snapshots(entry.at_ms, vm, |it| it.id == id);
            let (objects, kind) = (vec![Object::Vm(vm)], "vm.snapshot-failed");
            self.note(entry, Severity::Warn, objects, kind, detail, None);
        }
        Ok(Outcome::Nothing)
    }

    /// Deletes the matching snapshots without an event.
    pub(super) fn drop_snapshots(
        &mut self,
        at_ms: u64,
        vm: VmId,
        matches: impl Fn(&Snapshot) -> bool,
    ) {
        let is_due = |it: &Snapshot| !it.deleted && matches(it);
        let has_any = (self.vms.get(&vm)).is_some_and(|it| it.snapshots.iter().any(is_due));
        let Some(known) = self.vms.get_mut(&vm).filter(|_| has_any) else {
            return;
        };
        for snapshot in known.snapshots.iter_mut().filter(|it| is_due(it)) {
            snapshot.deleted = true;
            snapshot.memory = None;
        }
        if known.ownership.owner.is_none() {
            self.forget_snapshots(at_ms, vm, &[]);
            self.advance_merges(at_ms, vm);
        }
    }

    fn revert(&mut self, entry: &mut Entry<'_>, vm: VmId, id: SnapshotId) -> Applied {
        let known = self.wanted_snapshot(vm, id)?;
        let name = known.name.clone();
        if known.keeps == SnapshotKind::Changes {
            return bad(text!(RevertToTracker, name));
        }
        let stopped = self.vm(vm)?;
        if let Some(owner) = stopped.ownership.owner {
            return Err(Rejection::Owned { vm, owner });
        }
        if self.restores_disks(stopped, known) {
            self.check_disks_can_return(stopped, known)?;
            self.restore_disks(entry, vm, id)?;
        }
        let known = self.vm_mut(vm)?;
        let differs = known.differs_from(id);
        known.reverts_to = differs.then_some(id);
        known.revert_begun &= differs;
        known.resumes_from = None;
        let when = if differs {
            text!(RevertsAtNextStart)
        } else {
            text!(RevertUnneeded)
        };
        let detail = text!(RevertRequested, name, vm = known.name, when);
        self.note(
            entry,
            Severity::Info,
            vec![Object::Vm(vm)],
            "vm.revert-asked",
            detail,
            None,
        );
        Ok(Outcome::Nothing)
    }

    fn cancel_revert(&mut self, entry: &mut Entry<'_>, vm: VmId) -> Applied {
        let known = self.vm_mut(vm)?;
        // This comes first, because stopping the VM would not make the cancellation possible.
        known.check_not_partly_reverted()?;
        if let Some(owner) = known.ownership.owner {
            return Err(Rejection::Owned { vm, owner });
        }
        known.resumes_from = None;
        if known.reverts_to.take().is_some() {
            let detail = text!(RevertCancelled, vm = known.name);
            let objects = vec![Object::Vm(vm)];
            self.note(entry, Severity::Info, objects, "vm.stays", detail, None);
        }
        Ok(Outcome::Nothing)
    }

    /// Returns the VM if it has an owner and `token` is current.
    pub(super) fn under(&mut self, vm: VmId, token: Token) -> Result<&mut Vm, Rejection> {
        let known = self.vm_mut(vm)?;
        if known.ownership.owner.is_none() || known.ownership.token != token {
            return Err(stale(known, text!(TokenLabel, token)));
        }
        Ok(known)
    }

    fn snapshots_made(&mut self, vm: VmId, token: Token, until: LogIndex) -> Applied {
        // The destination may claim from a state without this entry, and would then open a file that it has not claimed.
        if self.level >= SNAPSHOT_MERGES && self.active_migration(vm).is_some() {
            return bad(text!(SnapshotFilesDeferred));
        }
        let known = self.under(vm, token)?;
        let asked = known.snapshots.iter_mut();
        for snapshot in asked.filter(|known| known.id <= SnapshotId::of(until)) {
            for file in &mut snapshot.files {
                file.made = true;
            }
        }
        Ok(Outcome::Nothing)
    }

    fn snapshots_kept(
        &mut self,
        entry: &mut Entry<'_>,
        vm: VmId,
        token: Token,
        kept: &[SnapshotId],
    ) -> Applied {
        let at_ms = entry.at_ms;
        let merges = self.level >= SNAPSHOT_MERGES;
        let known = self.under(vm, token)?;
        if merges {
            known.record_claims(token);
        }
        let contents = known.snapshots.iter();
        let contents = contents.filter(|known| known.keeps == SnapshotKind::Contents);
        let newest = contents
            .map(|known| known.id)
            .filter(|id| kept.contains(id));
        let newest = newest.max();
        let mut taken = Vec::new();
        for snapshot in &mut known.snapshots {
            // Earlier pending snapshots are taken together with the newest one.
            let along = snapshot.keeps == SnapshotKind::Contents && Some(snapshot.id) <= newest;
            if (along || kept.contains(&snapshot.id)) && !snapshot.taken {
                snapshot.taken = true;
                snapshot.at_ms = at_ms;
                taken.extend(snapshot.replica.is_none().then(|| snapshot.name.clone()));
            }
        }
        // A migration's destination has the existing snapshots open. With merges the monitor also reads files that
        // `kept` omits, and `MergeChange::Release` removes snapshots.
        if !merges && self.active_migration(vm).is_none() {
            self.forget_snapshots(at_ms, vm, kept);
        }
        for name in taken {
            self.note_taken(entry, vm, &name);
        }
        Ok(Outcome::Nothing)
    }

    fn reverted(&mut self, entry: &mut Entry<'_>, vm: VmId, token: Token) -> Applied {
        let known = self.under(vm, token)?;
        known.revert_begun = false;
        let Some(id) = known.reverts_to.take() else {
            return Ok(Outcome::Nothing);
        };
        let name = known
            .snapshot(id)
            .map_or_else(|| id.to_string(), |known| known.name.to_string());
        let detail = text!(Reverted, vm = known.name, name);
        self.note(
            entry,
            Severity::Info,
            vec![Object::Vm(vm)],
            "vm.reverted",
            detail,
            None,
        );
        Ok(Outcome::Nothing)
    }

    /// Marks the pending snapshots of a VM that no longer runs as taken.
    pub(super) fn take_snapshots_at_rest(&mut self, at_ms: u64, vm: VmId) {
        let Some(known) = self.vms.get_mut(&vm) else {
            return;
        };
        for snapshot in known.snapshots.iter_mut().filter(|known| !known.taken) {
            snapshot.memory = None;
            snapshot.taken = true;
            snapshot.at_ms = at_ms;
        }
        self.forget_snapshots(at_ms, vm, &[]);
        self.retire_at_rest(at_ms, vm);
    }

    /// Discards a VM's snapshots and returns their number. After a recovery, unknown later snapshots or deletions may
    /// have invalidated them.
    pub(super) fn invalidate_snapshots(&mut self, at_ms: u64, vm: VmId) -> usize {
        let Some(known) = self.vms.get_mut(&vm) else {
            return 0;
        };
        known.resumes_from = None;
        known.revert_begun = false;
        if known.reverts_to.take().is_some() {
            known.held = Some(text!(HeldAfterPartialRevert, vm = known.name));
        }
        for snapshot in &mut known.snapshots {
            snapshot.deleted = true;
        }
        let count = known.snapshots.len();
        self.forget_snapshots(at_ms, vm, &[]);
        count
    }

    /// Removes unneeded snapshots. `kept` lists those that the monitor still writes.
    fn forget_snapshots(&mut self, at_ms: u64, vm: VmId, kept: &[SnapshotId]) {
        let gone = self.outlived(vm, kept);
        self.remove_snapshots(at_ms, vm, &gone);
    }

    /// Removes these snapshots and schedules their files for deletion.
    fn remove_snapshots(&mut self, at_ms: u64, vm: VmId, gone: &[SnapshotId]) {
        let Some(known) = self.vms.get_mut(&vm) else {
            return;
        };
        let snapshots = std::mem::take(&mut known.snapshots).into_iter();
        let (gone, left): (Vec<_>, Vec<_>) = snapshots.partition(|known| gone.contains(&known.id));
        known.snapshots = left;
        // Use the newest token, because an aborted migration's destination may have claimed the files.
        let (of, token) = (known.name.to_string(), self.token_last);
        let needed: Vec<Disk> = known.detached_disks().cloned().collect();
        let is_unneeded = |left: &Leftover| {
            (needed.iter()).all(|it| it.volume != left.volume || it.path != left.path)
        };
        for left in gone
            .iter()
            .flat_map(|gone| left_files(gone, &of, token, at_ms))
            .filter(is_unneeded)
        {
            self.leftovers
                .insert(Leftover::key(left.volume, &left.path), left);
        }
    }
}

/// A snapshot's files and detached disks, to be deleted.
pub(super) fn left_files(
    snapshot: &Snapshot,
    of: &str,
    token: Token,
    at_ms: u64,
) -> impl Iterator<Item = Leftover> {
    snapshot.all_files().map(move |file| Leftover {
        backing: file.backing.clone(),
        volume: file.volume,
        path: file.path.clone(),
        size_bytes: file.size_bytes,
        of: match snapshot.replica {
            Some(_) => format!("{OF_REPLICA}{of}"),
            None => of.to_owned(),
        },
        since: file.since,
        token,
        at_ms,
        keep: false,
        trash: None,
        retained: None,
        tags: Default::default(),
    })
}

#[cfg(test)]
mod tests;
