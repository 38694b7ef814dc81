//! Decides which snapshots of a stored definition still describe the files on the volumes.
//!
//! A snapshot is valid only if every later write has preserved its blocks. Each owner claims the newest snapshot's files
//! together with the disks, so equal tokens show that the last owner knew that snapshot. A preparation claims only the
//! disks, so the definition of a stopped VM also records its token.

use std::collections::BTreeMap;

use crate::ids::VolumeId;
use crate::replicated::command::VolumeChange;
use crate::replicated::rules::file_names::is_snapshot_file_of;
use crate::replicated::state::operations::NewVm;
use crate::replicated::state::{
    ClusterState, Disk, FoundSnapshots, ListedFiles, Snapshot, SnapshotHistory, SnapshotKind, Vm,
};

/// The snapshots of one report, as JSON. A learner may propose 32 KiB, including the envelope.
const REPORT_BYTES_MAX: usize = 30 * 1024;

impl SnapshotHistory {
    /// Describes a VM's snapshots; `None` if it has none of a user.
    pub fn of(vm: &Vm) -> Option<SnapshotHistory> {
        let all = vm
            .snapshots
            .iter()
            .filter(|it| it.keeps == SnapshotKind::Contents);
        all.clone().find(|it| !it.temporary && !it.deleted)?;
        let count = all.clone().filter(|it| !it.deleted).count();
        // A replica deletes a point in every cycle, and the older ones are read through it until it is merged.
        let is_settled = |(age, it): &(usize, &Snapshot)| {
            it.taken && (!it.deleted || (*age > 0 && it.point().is_some()))
        };
        let settled = all.rev().enumerate().take_while(is_settled);
        let mut snapshots: Vec<Snapshot> = settled
            .map(|(_, it)| Snapshot {
                claimed_under: None,
                merge: None,
                ..it.clone()
            })
            .collect();
        snapshots.reverse();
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

    /// The number of snapshots that the VM had.
    pub fn count(&self) -> usize {
        self.count
    }

    /// Returns the change that creates `vm` with the snapshots that are intact, or `None` if a pending revert needs another.
    pub fn recovery(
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
            .is_none_or(|id| is_unclaimed && snapshots.iter().any(|it| it.id == id));
        can_revert.then(|| VolumeChange::RecoverVm {
            vm: Box::new(vm.clone()),
            snapshots,
            reverts_to: self.reverts_to,
            revert_begun: self.revert_begun,
            resumes_from: self.resumes_from.filter(|_| is_unclaimed),
        })
    }

    /// Returns the reports about a recovered VM that must precede the comparison of `volume`, which stores this history.
    pub fn reports(
        &self,
        state: &ClusterState,
        vm: &Vm,
        volume: VolumeId,
        files: &BTreeMap<VolumeId, ListedFiles>,
    ) -> Vec<VolumeChange> {
        let is_awaited = vm
            .stale
            .as_ref()
            .is_some_and(|it| it.search.is_some() && it.unchecked.contains(&volume));
        if !is_awaited {
            return Vec::new();
        }
        let disk_at = |number: usize| vm.disks.get(number).map(|it| (it.volume, it.path.as_str()));
        let mut snapshots = self
            .intact(state, disk_at, files, Some(volume))
            .unwrap_or_default();
        while crate::json::encode(&snapshots).is_ok_and(|it| it.len() > REPORT_BYTES_MAX) {
            snapshots.remove(0);
        }
        let disks = vm
            .disks
            .iter()
            .filter_map(|it| files.get(&it.volume)?.get(&it.path));
        // The log can be too short to number the snapshots, and is padded with repetitions.
        let count = 1 + snapshots.len().saturating_sub(state.applied.0 as usize);
        let found = FoundSnapshots {
            snapshots,
            reverts_to: self.reverts_to,
            revert_begun: self.revert_begun,
            is_unclaimed: disks.map(|(_, token)| *token).max() <= self.token,
        };
        let (vm, as_of) = (vm.id, state.applied);
        vec![VolumeChange::SnapshotsFound { vm, as_of, found }; count]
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
                continue;
            }
            let (volume, _) = disk_at(number).filter(|(_, now)| *now == path.as_str())?;
            volumes.insert(*former, volume);
            if is_checked(volume) && !self.is_current(number, path, files.get(&volume)?) {
                return None;
            }
        }
        let found = |file: &Disk, is_point: bool| {
            let volume = *volumes.get(&file.volume)?;
            let made = match files.get(&volume).map(|it| it.get(&file.path)) {
                _ if !is_checked(volume) => file.made,
                // The next pass creates a point's files, and the definition records that a moment later.
                Some(Some((size_bytes, _)))
                    if *size_bytes >= file.size_bytes && (file.made || is_point) =>
                {
                    true
                }
                Some(None) if !file.made => false,
                _ => return None,
            };
            state.is_adoptable(volume, &file.path).then(|| Disk {
                volume,
                made,
                ..file.clone()
            })
        };
        // The files of a deleted point are removed only after the merge.
        let is_removed = |file: &Disk| {
            let listed = volumes.get(&file.volume).filter(|it| is_checked(**it));
            let listed = listed.and_then(|it| files.get(it));
            file.made && listed.is_some_and(|it| !it.contains_key(&file.path))
        };
        let needed = self
            .snapshots
            .iter()
            .filter(|it| !it.deleted || !it.files.iter().any(is_removed));
        // A snapshot is read through all newer ones.
        let newest = needed.rev().map_while(|it| {
            let files = it
                .files
                .iter()
                .map(|file| found(file, it.point().is_some()));
            Some(Snapshot {
                files: files.collect::<Option<_>>()?,
                deleted: false,
                ..it.clone()
            })
        });
        let mut snapshots: Vec<Snapshot> = newest.collect();
        snapshots.reverse();
        Some(snapshots)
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
        let has_later = files.keys().any(|it| {
            is_snapshot_file_of(it, disk) && token_of(it) >= token_of(disk) && !is_known(it)
        });
        let newest = self.snapshots.last().and_then(|it| it.file_of(number));
        let claimed = newest
            .filter(|(file, _)| file.made)
            .and_then(|(file, _)| token_of(&file.path));
        !has_later && claimed.max(self.token) >= token_of(disk)
    }
}

#[cfg(test)]
mod tests;
