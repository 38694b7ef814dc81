//! Puts disks into the [trash](crate::replicated::state::trash), and deletes them from there.

mod restore;
mod snapshots;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::specs::bad;
use super::vms::Disposal;
use super::{Applied, Entry};
use crate::feature_levels::{SAFE_DEFAULTS, TEAM_ISOLATION};
use crate::ids::{LogIndex, Name, VmId, VolumeId};
use crate::replicated::command::TrashCommand;
use crate::replicated::event::{Object, Severity, counted};
use crate::replicated::reply::Outcome;
use crate::replicated::settings::DEFAULT_RETENTION_S;
use crate::replicated::state::fencing::Unfenced;
use crate::replicated::state::trash::TRASH_FILES_MAX;
use crate::replicated::state::{
    ClusterState, FenceClass, Leftover, NicSpec, OwnershipCause, TrashOrigin, Trashed, Vm,
};
use crate::text::text;

impl Leftover {
    /// Puts the file into the trash instead of deleting it, if there is a record for that. A kept file stays as it is.
    pub(super) fn move_to_trash(&mut self, record: Option<Trashed>) {
        if !self.keep && record.is_some() {
            (self.keep, self.trash) = (true, record.map(Box::new));
        }
    }
}

impl ClusterState {
    pub(super) fn apply_trash(&mut self, entry: &mut Entry<'_>, command: &TrashCommand) -> Applied {
        match command {
            TrashCommand::PurgeVm { vm } => return self.purge_vm(entry, *vm),
            TrashCommand::RestoreVm { deletion, name } => {
                return self.restore_vm(entry, *deletion, name);
            }
            TrashCommand::RestoreFile { volume, path } => {
                return self.restore_file(entry, *volume, path);
            }
            TrashCommand::Empty {
                volume,
                through,
                path,
            } => {
                if let Some(path) = path
                    && self.trashed(*volume, path).is_none()
                {
                    return self.not_in_trash(*volume, path);
                }
                let reason = (Severity::Info, text!(TrashEmptiedByUser));
                self.delete_trash(entry, reason, |file, trashed| {
                    let is_named = path.as_ref().is_none_or(|path| *path == file.path);
                    file.volume == *volume && trashed.deletion <= *through && is_named
                });
            }
            TrashCommand::Reclaim { volume, through } => {
                let reason = (Severity::Warn, text!(TrashReclaimed));
                self.delete_trash(entry, reason, |file, trashed| {
                    file.volume == *volume && trashed.deletion <= *through
                });
            }
            TrashCommand::Age { since, elapsed_s } => self.age_trash(entry, *since, *elapsed_s),
        }
        Ok(Outcome::Nothing)
    }

    /// Returns the record for files that this entry deletes, or `None` if the cluster has no trash. The setting needs
    /// level 4, so older entries always get `None`.
    pub(super) fn trash_record(&self, entry: &Entry<'_>, origin: TrashOrigin) -> Option<Trashed> {
        let retention_s = self.settings.trash_retention_s;
        (retention_s > 0).then(|| Trashed {
            promised_s: if self.level >= SAFE_DEFAULTS {
                retention_s
            } else {
                0
            },
            ..Trashed::new(entry.index, origin)
        })
    }

    /// Gives the cluster a trash if it has none, fixes the retention of the files in it, and ends the two settings that
    /// could empty it or stood in for it.
    pub(super) fn guarantee_trash(&mut self) {
        let settings = &mut self.settings;
        if settings.trash_retention_s == 0 {
            settings.trash_retention_s = DEFAULT_RETENTION_S;
        }
        (settings.full_copies, settings.skip_space_check) = (false, false);
        for trashed in self.leftovers.values_mut().flat_map(|it| &mut it.trash) {
            trashed.promised_s = settings.trash_retention_s;
        }
    }

    /// Disconnects deleted VMs from a removed network. After a restore, its name would mean a bare bridge, or a new network.
    pub(super) fn disconnect_trashed_nics(&mut self, network: &Name) {
        if self.level < SAFE_DEFAULTS {
            return;
        }
        let is_on_it = |nic: &NicSpec| nic.bridge == network.as_str();
        let files = self.leftovers.values_mut();
        for record in files.flat_map(|it| it.trash.iter_mut().chain(&mut it.retained)) {
            if let TrashOrigin::DeletedVm { definition, .. } = &mut record.origin
                && definition.spec.nics.iter().any(is_on_it)
            {
                Arc::make_mut(definition).spec.disconnect_nics(is_on_it);
            }
        }
    }

    /// Returns the record with which a kept disk of a deleted VM goes to the trash, so that the VM can still be restored.
    pub(super) fn renewed_record(&self, entry: &Entry<'_>, file: &Leftover) -> Option<Trashed> {
        let retained = file.retained.as_deref()?;
        let is_vm = matches!(retained.origin, TrashOrigin::DeletedVm { .. });
        (self.level >= SAFE_DEFAULTS && file.keep && is_vm).then(|| Trashed {
            age_s: 0,
            aged_at: entry.index,
            promised_s: self.settings.trash_retention_s,
            ..retained.clone()
        })
    }

    pub(super) fn trashed(&self, volume: VolumeId, path: &str) -> Option<&Trashed> {
        let file = self.leftovers.get(&Leftover::key(volume, path))?;
        file.trash.as_deref()
    }

    fn not_in_trash(&self, volume: VolumeId, path: &str) -> Applied {
        let volume = self.volume_label(volume);
        bad("file", text!(FileNotInTrash, path, volume))
    }

    /// Moves the disks and snapshots that a deleted VM has just left to the trash. Returns whether any disk went there.
    pub(super) fn trash_disks_of(&mut self, entry: &Entry<'_>, vm: &Vm) -> bool {
        let snapshots = self.snapshots_to_trash(vm);
        let mut definition = vm.wanted();
        // Snapshots refer to the disks by their current numbers.
        if snapshots.is_some()
            && !(definition.disks.iter().map(|it| it.id)).eq(vm.disks.iter().map(|it| it.id))
        {
            (definition.spec, definition.disks) = (vm.spec.clone(), vm.disks.clone());
        }
        definition.spec.uuid = Some(vm.uuid());
        let origin = TrashOrigin::DeletedVm {
            vm: vm.id,
            definition: Arc::new(definition),
        };
        let Some(record) = self.trash_record(entry, origin) else {
            return false;
        };
        let (mut is_trashed, mut unrecorded) = (false, snapshots.clone());
        for disk in vm.disks.iter().filter(|disk| disk.made) {
            let mut record = record.clone();
            if vm.ownership.cause == OwnershipCause::NodeLost {
                record.writer_lost = true;
                record.unfenced = self.unfenced_hosts(disk.volume);
            }
            let key = Leftover::key(disk.volume, &disk.path);
            let Some(file) = self.leftovers.get_mut(&key) else {
                continue;
            };
            record.snapshots = unrecorded.take();
            if file.keep {
                // A kept disk stays out of the trash, but the snapshots can return only with it.
                if snapshots.is_some() {
                    file.retained = Some(Box::new(record));
                }
                continue;
            }
            file.move_to_trash(Some(record));
            is_trashed = true;
            // The file grows before the log records its new size.
            if disk.grows_to.is_some() {
                self.unmeasured_volumes.insert(disk.volume);
            }
        }
        if let Some(snapshots) = snapshots {
            self.trash_snapshot_files(entry, vm, &snapshots);
        }
        is_trashed
    }

    /// Lists the lost hosts that nothing keeps from writing to a volume.
    fn unfenced_hosts(&self, volume: VolumeId) -> BTreeSet<Unfenced> {
        let volume = self.volumes.get(&volume);
        let Some(volume) = volume.filter(|it| self.fence_of(it) == FenceClass::None) else {
            return BTreeSet::new();
        };
        let nodes = self.nodes.values().filter(|node| volume.reaches(node.id));
        let hosts = nodes.map(|node| Unfenced {
            node: node.id,
            incarnation: node.incarnation,
        });
        hosts.filter(|host| self.is_lost(host)).collect()
    }

    fn purge_vm(&mut self, entry: &mut Entry<'_>, vm: VmId) -> Applied {
        self.check_unlocked(vm)?;
        self.delete_vm(entry, vm, Disposal::Delete)?;
        let reason = (Severity::Info, text!(TrashEmptiedByUser));
        self.delete_trash(entry, reason, |_, trashed| {
            matches!(trashed.origin,
                TrashOrigin::MovedDisk { vm: of }
                | TrashOrigin::Snapshot { vm: of }
                | TrashOrigin::DeletedVm { vm: of, .. } if of == vm)
        });
        Ok(Outcome::Nothing)
    }

    fn age_trash(&mut self, entry: &mut Entry<'_>, since: LogIndex, elapsed_s: u32) {
        for trashed in self.leftovers.values_mut().flat_map(|it| &mut it.trash) {
            // Otherwise the period began before the deletion, or another report has counted a part of it.
            if trashed.aged_at <= since {
                trashed.age_s = trashed.age_s.saturating_add(elapsed_s);
                trashed.aged_at = entry.index;
            }
        }
        let retention_s = self.settings.trash_retention_s;
        let reason = (Severity::Info, text!(TrashExpired));
        self.delete_trash(entry, reason, |_, trashed| {
            trashed.time_left_s(retention_s) == 0
        });
        if self.level < SAFE_DEFAULTS {
            self.trim_trash(entry);
        }
    }

    /// Deletes the oldest files of the team that has the most, if there are too many. The files of no team count as one
    /// more team. The leader repeats this until the rest fit.
    fn trim_trash(&mut self, entry: &mut Entry<'_>) {
        let excess = self.trash().count().saturating_sub(TRASH_FILES_MAX);
        let has_shares = self.level >= TEAM_ISOLATION;
        let team_of = |file: &Leftover| has_shares.then(|| file.tags.clone());
        let mut teams: BTreeMap<_, Vec<LogIndex>> = BTreeMap::new();
        for (file, trashed) in self.trash() {
            teams
                .entry(team_of(file))
                .or_default()
                .push(trashed.deletion);
        }
        let largest = teams.into_iter().max_by_key(|(_, files)| files.len());
        let (team, mut deletions) = largest.unwrap_or_default();
        deletions.sort_unstable();
        deletions.truncate(excess);
        if let Some(&through) = deletions.last() {
            let reason = (Severity::Warn, text!(TrashOverflowed));
            self.delete_trash(entry, reason, |file, trashed| {
                trashed.deletion <= through && team_of(file) == team
            });
        }
    }

    /// Schedules the selected files for deletion, with one event for each volume.
    fn delete_trash(
        &mut self,
        entry: &mut Entry<'_>,
        (severity, reason): (Severity, &str),
        is_selected: impl Fn(&Leftover, &Trashed) -> bool,
    ) {
        let mut counts: BTreeMap<VolumeId, usize> = BTreeMap::new();
        for file in self.leftovers.values_mut() {
            if (file.trash.as_deref()).is_some_and(|trashed| is_selected(file, trashed)) {
                (file.keep, file.trash) = (false, None);
                *counts.entry(file.volume).or_default() += 1;
            }
        }
        for (id, count) in counts {
            let (files, volume) = (counted(count, "file"), self.volume_label(id));
            let detail = text!(TrashEmptied, files, volume, reason);
            let objects = vec![Object::Volume(id)];
            self.note(entry, severity, objects, "trash.emptied", detail, None);
        }
    }
}
