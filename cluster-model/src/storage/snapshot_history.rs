//! Decides which snapshots of a stored definition still describe the files on the volumes.
//!
//! A snapshot is valid only if every later write has preserved its blocks. Each owner claims the newest snapshot's files
//! together with the disks, so equal tokens show that the last owner knew that snapshot. A preparation claims only the
//! disks, so the definition of a stopped VM also records its token.

use std::collections::{BTreeMap, BTreeSet};

use crate::ids::{Name, SnapshotId, VolumeId};
use crate::replicated::command::VolumeChange;
use crate::replicated::rules::file_names::{is_snapshot_file_of, snapshot_file_age};
use crate::replicated::rules::snapshots::BLOCK_BYTES;
use crate::replicated::state::operations::NewVm;
use crate::replicated::state::{
    ClusterState, DetachedDisk, FoundSnapshots, ListedFiles, Snapshot, SnapshotHistory,
    SnapshotKind, Vm,
};

/// The state of a stored snapshot, judged by its files.
enum Condition {
    Usable(Box<Snapshot>),
    /// The snapshot is deleted, and older snapshots need none of its files.
    Merged,
    Lost,
}

impl SnapshotHistory {
    /// Describes a VM's snapshots; `None` if it has none of a user.
    pub fn of(vm: &Vm) -> Option<SnapshotHistory> {
        let is_kept = |it: &Snapshot| it.is_lasting() || vm.reverts_to == Some(it.id);
        let count = vm.snapshots.iter().filter(|it| is_kept(it)).count();
        if count == 0 {
            return None;
        }
        let all = vm.snapshots.iter();
        let snapshots: Vec<Snapshot> = all
            .filter(|it| it.keeps == SnapshotKind::Contents)
            .map(|it| Snapshot {
                claimed_under: None,
                merge: None,
                temporary: !is_kept(it),
                deleted: !is_kept(it),
                taken: true,
                ..it.clone()
            })
            .collect();
        let others = vm
            .snapshots
            .iter()
            .filter(|it| snapshots.iter().all(|kept| kept.id != it.id));

        Some(SnapshotHistory {
            count,
            disks: vm
                .disks
                .iter()
                .map(|it| (it.volume, it.path.clone()))
                .collect(),
            other_files: others
                .flat_map(|it| &it.files)
                .map(|it| it.path.clone())
                .collect(),
            token: vm.ownership.owner.is_none().then_some(vm.ownership.token),
            snapshots,
            reverts_to: vm.reverts_to,
            revert_begun: vm.revert_begun,
            resumes_from: vm.resumes_from,
        })
    }

    /// Whether a recovery would lose older snapshots without this file, because it would not know of its merge.
    pub fn needs_file(&self, path: &str) -> bool {
        let mut newer = self.snapshots.iter().filter(|it| it.is_lasting()).skip(1);
        newer.any(|it| it.all_files().any(|file| file.path == path))
    }

    /// The names of the listed snapshots that should return.
    pub(super) fn names(&self) -> BTreeSet<Name> {
        let lasting = self.snapshots.iter().filter(|it| it.is_lasting());
        lasting.map(|it| it.name.clone()).collect()
    }

    /// The number of older snapshots that the definition omits.
    pub(super) fn unlisted(&self) -> usize {
        let listed = self.snapshots.iter().filter(|it| !it.deleted);
        self.count.saturating_sub(listed.count())
    }

    /// The files of the disks that only its snapshots have.
    pub fn detached_files(&self) -> BTreeSet<String> {
        let detached = self.snapshots.iter().flat_map(|it| &it.detached);
        detached.map(|it| it.disk.path.clone()).collect()
    }

    /// Whether one of the VM's disks has another position here, so that the snapshots do not fit its record.
    pub(super) fn reorders(&self, vm: &Vm) -> bool {
        let mut pairs = self.disks.iter().zip(&vm.disks);
        pairs.any(|((_, path), own)| own.made && *path != own.path)
    }

    pub(super) fn has_points(&self) -> bool {
        self.snapshots.iter().any(|it| it.point().is_some())
    }

    /// The newest of the `found` snapshots, if it is a point behind which a replica's disks may be half-written.
    ///
    /// A takeover changes the token, so a VM that still has the token of its newest point is a replica.
    pub(super) fn point_of_replica(&self, found: &[Snapshot]) -> Option<SnapshotId> {
        let newest = found.last().filter(|it| it.is_lasting() && it.is_made())?;
        let is_replica =
            newest.point().is_some() && self.token == Some(newest.files.first()?.since);
        is_replica.then_some(newest.id)
    }

    /// Returns the change that creates `vm` with the snapshots that are intact, or `None` if a pending revert needs another.
    pub(crate) fn recovery(
        &self,
        state: &ClusterState,
        vm: &NewVm,
        files: &BTreeMap<VolumeId, ListedFiles>,
    ) -> Option<VolumeChange> {
        let disk_at = |number: usize| {
            let disk = vm.disks.get(number)?;
            Some((state.volume_named(&disk.volume)?.id, disk.path.as_str()))
        };
        let snapshots = self.intact(state, disk_at, files, None).unwrap_or_default();
        // A definition can lag, so a later owner may have completed the revert and written more.
        let tokens = vm.disks.iter().filter_map(|disk| {
            Some(
                files
                    .get(&state.volume_named(&disk.volume)?.id)?
                    .get(&disk.path)?
                    .1,
            )
        });
        let is_unclaimed = tokens.max() <= self.token;
        let can_revert = self
            .reverts_to
            .is_none_or(|id| is_unclaimed && snapshots.iter().any(|it| it.id == id && !it.deleted));
        can_revert.then(|| VolumeChange::RecoverVm {
            vm: Box::new(vm.clone()),
            snapshots,
            reverts_to: self.reverts_to,
            revert_begun: self.revert_begun,
            resumes_from: self.resumes_from.filter(|_| is_unclaimed),
            awaits_reports: false,
            replica: None,
        })
    }

    /// Returns what `volume`, which stores this history, confirms of it for a recovered VM.
    pub(super) fn found(
        &self,
        state: &ClusterState,
        vm: &Vm,
        volume: VolumeId,
        files: &BTreeMap<VolumeId, ListedFiles>,
    ) -> FoundSnapshots {
        let disk_at = |number: usize| vm.disks.get(number).map(|it| (it.volume, it.path.as_str()));
        let snapshots = self
            .intact(state, disk_at, files, Some(volume))
            .unwrap_or_default();
        let disks = vm
            .disks
            .iter()
            .filter_map(|it| files.get(&it.volume)?.get(&it.path));
        let lacks_target =
            (snapshots.iter()).any(|it| it.deleted && Some(it.id) == self.reverts_to);
        FoundSnapshots {
            snapshots,
            reverts_to: self.reverts_to,
            revert_begun: self.revert_begun,
            is_unclaimed: disks.map(|(_, token)| *token).max() <= self.token && !lacks_target,
            names: BTreeSet::new(),
        }
    }

    /// Returns the valid snapshots. With `only`, the files on other volumes are left to those volumes' reports.
    fn intact<'d>(
        &self,
        state: &ClusterState,
        disk_at: impl Fn(usize) -> Option<(VolumeId, &'d str)>,
        files: &BTreeMap<VolumeId, ListedFiles>,
        only: Option<VolumeId>,
    ) -> Option<Vec<Snapshot>> {
        let is_checked = |volume: VolumeId| only.is_none_or(|it| it == volume);
        let mut volumes = BTreeMap::new();
        for (number, (former, path)) in self.disks.iter().enumerate() {
            if self.snapshots.iter().all(|it| it.file_of(number).is_none()) {
                // Its volume may hold the detached disk that it has replaced.
                if let Some((volume, _)) = disk_at(number) {
                    volumes.entry(*former).or_insert(volume);
                }
                continue;
            }
            let (volume, _) = disk_at(number).filter(|(_, now)| *now == path.as_str())?;
            volumes.insert(*former, volume);
            if is_checked(volume) && !self.is_current(number, path, files.get(&volume)?) {
                return None;
            }
        }
        let checked = files.iter().filter(|(volume, _)| is_checked(**volume));
        let checked: BTreeMap<VolumeId, &ListedFiles> = checked.map(|(id, it)| (*id, it)).collect();
        let mut snapshots = Vec::new();
        // A snapshot is read through all newer ones.
        for stored in self.snapshots.iter().rev() {
            match examine(state, stored, &volumes, &checked) {
                Condition::Usable(snapshot) => snapshots.push(*snapshot),
                Condition::Merged => {}
                Condition::Lost => break,
            }
        }
        let oldest_first = snapshots.into_iter().rev();
        Some(oldest_first.skip_while(|it| it.deleted).collect())
    }

    /// Whether the last owner of a disk wrote the newest of these snapshots, and no later one.
    fn is_current(&self, number: usize, disk: &str, files: &ListedFiles) -> bool {
        let token_of = |path: &str| files.get(path).map(|(_, token)| *token);
        let is_known = |path: &String| {
            self.other_files.contains(path)
                || self
                    .snapshots
                    .iter()
                    .flat_map(|it| &it.files)
                    .any(|it| it.path == *path)
        };
        let own = self.snapshots.iter().filter_map(|it| it.file_of(number));
        let newest = own.filter_map(|(it, _)| snapshot_file_age(&it.path)).max();
        // The file of a merged snapshot is removed a moment after the definition has dropped it.
        let is_older = |path: &str| snapshot_file_age(path).is_some_and(|it| Some(it) < newest);
        let has_later = files.keys().any(|it| {
            is_snapshot_file_of(it, disk)
                && token_of(it) >= token_of(disk)
                && !is_known(it)
                && !is_older(it)
        });
        // An owner writes the newest lasting snapshot, or a deleted one after it.
        let lasting = self.snapshots.iter().rposition(Snapshot::is_lasting);
        let written = self.snapshots.iter().skip(lasting.unwrap_or(0));
        let claimed = written.filter_map(|it| token_of(&it.file_of(number)?.0.path));
        !has_later && claimed.max().max(self.token) >= token_of(disk)
    }
}

/// Checks a snapshot's files in the `listed` volumes. `volumes` maps the IDs in the definition to this cluster's.
fn examine(
    state: &ClusterState,
    stored: &Snapshot,
    volumes: &BTreeMap<VolumeId, VolumeId>,
    listed: &BTreeMap<VolumeId, &ListedFiles>,
) -> Condition {
    let mut snapshot = Box::new(stored.clone());
    let was_deleted = !stored.is_lasting();
    let mut is_deleted = was_deleted;
    // The definition records the creation of a point's or a copy's files a moment later.
    let may_be_made = was_deleted || stored.point().is_some();
    for (index, file) in snapshot.files.iter_mut().enumerate() {
        let Some(volume) = volumes.get(&file.volume) else {
            return Condition::Lost;
        };
        file.volume = *volume;
        if !state.is_adoptable(file.volume, &file.path) {
            return Condition::Lost;
        }
        let Some(listed) = listed.get(volume) else {
            file.made |= was_deleted;
            continue;
        };
        // A merge shortens a disk's file by whole blocks, and never its table. Saved memory is not needed any more.
        let is_merging = |bytes: u64| match stored.disk_bytes.get(index) {
            Some(disk) => {
                bytes >= SnapshotKind::blocks_at(*disk) && bytes.is_multiple_of(BLOCK_BYTES)
            }
            None => was_deleted,
        };
        match listed.get(&file.path).map(|(size_bytes, _)| *size_bytes) {
            // Its files are removed only after the merge, and are written only once they all exist.
            None if was_deleted => return Condition::Merged,
            None if !file.made => continue,
            Some(_) if !file.made && !may_be_made => return Condition::Lost,
            Some(bytes) if bytes >= file.size_bytes => {}
            Some(bytes) if (file.made || was_deleted) && is_merging(bytes) => is_deleted = true,
            Some(_) if was_deleted && !file.made => return Condition::Merged,
            Some(_) | None => return Condition::Lost,
        }
        file.made = true;
    }
    for DetachedDisk { disk, .. } in &mut snapshot.detached {
        let Some(volume) = volumes.get(&disk.volume) else {
            return Condition::Lost;
        };
        disk.volume = *volume;
        // Nothing writes or claims it, so its token proves nothing.
        let is_there = |files: &&ListedFiles| {
            (files.get(&disk.path)).is_some_and(|(size_bytes, _)| *size_bytes >= disk.size_bytes)
        };
        if !state.is_adoptable(*volume, &disk.path) || !listed.get(volume).is_none_or(is_there) {
            return Condition::Lost;
        }
    }
    if is_deleted {
        snapshot.resume_merge();
    }
    Condition::Usable(snapshot)
}

#[cfg(test)]
mod tests;
