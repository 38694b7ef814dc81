//! Handles a VM's record that may be older than its files: after a recovery, or when a move is reversed.
//!
//! ```text
//!  distrust_record ─► unchecked ─► a node has listed each volume ─┬► current
//!                                                                 └► other disks: held ─► --accept-disks ─► current
//! ```
//!
//! Snapshots and change trackers are discarded at once. After a recovery, the intact [`snapshots`] return.
//! The comparison adopts the files that were created or have grown. Until the record is current, the VM is neither
//! started nor copied, none of its files is deleted, and its definition on the storage is not replaced.

mod comparison;
mod older_levels;
mod snapshots;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use super::Entry;
use super::specs::bad;
use crate::feature_levels::{COMPARED_RECORDS, SAFE_DEFAULTS};
use crate::ids::{VmId, VolumeId};
use crate::replicated::command::{Command, VolumeChange};
use crate::replicated::event::{Object, Severity};
use crate::replicated::rejection::Rejection;
use crate::replicated::state::{
    ClusterState, Comparison, Desired, Disk, DiskSource, DiskSpec, Leftover, SnapshotKind,
    StaleRecord, Vm,
};
use crate::text::text;

impl Vm {
    /// Whether its files may hold unknown data or belong to another VM, so that none of them may be deleted.
    pub(crate) fn has_unverified_files(&self) -> bool {
        self.unheard.is_some() || self.stale.is_some()
    }

    /// Removes the mark once nothing is left to compare or to accept.
    pub(super) fn review_staleness(&mut self) {
        let disks = &self.disks;
        self.stale.take_if(|stale| {
            let is_used = |volume: &VolumeId| disks.iter().any(|disk| disk.volume == *volume);
            stale.unchecked.retain(is_used);
            // The definition beside any existing disk lists all the others.
            if disks.iter().any(|disk| disk.made) || !stale.changes.is_empty() {
                stale.unsearched.clear();
            }
            let is_compared = stale.unchecked.is_empty() && stale.unsearched.is_empty();
            let is_held = stale.lacks_revert || stale.role_doubt.is_some();
            is_compared && stale.changes.is_empty() && !is_held
        });
    }

    /// Returns the mark, which is created if the record has none.
    pub(super) fn mark_stale(&mut self, entry: &Entry<'_>) -> &mut StaleRecord {
        self.stale.get_or_insert_with(|| {
            Box::new(StaleRecord {
                since: entry.index,
                at_ms: entry.at_ms,
                ..StaleRecord::default()
            })
        })
    }

    /// Records an administrator's confirmation that the list of disks is right. It replaces no comparison.
    pub(super) fn accept_disk_list(&mut self) {
        if let Some(stale) = &mut self.stale {
            // The reasons are shown in turn, and each can be accepted only then.
            let shows_revert = stale.changes.is_empty() && stale.role_doubt.take().is_none();
            stale.lacks_revert &= !(stale.unchecked.is_empty() && shows_revert);
            stale.changes = Default::default();
            // A volume that holds none of the disks may be gone for good.
            if stale.unchecked.is_empty() {
                stale.unsearched.clear();
            }
        }
        self.review_staleness();
    }
}

impl ClusterState {
    /// Stops trusting the record of a VM that has no owner, and returns the number of discarded snapshots.
    pub(super) fn distrust_record(&mut self, entry: &Entry<'_>, id: VmId) -> usize {
        let snapshots = self.vms.get(&id).into_iter().flat_map(|vm| &vm.snapshots);
        let files: Vec<String> = snapshots
            .filter(|snapshot| snapshot.keeps == SnapshotKind::Contents)
            .flat_map(crate::Snapshot::all_files)
            .map(|file| Leftover::key(file.volume, &file.path))
            .collect();
        let discarded = self.invalidate_snapshots(entry.at_ms, id);
        if self.level >= COMPARED_RECORDS {
            for key in files {
                self.leftovers.entry(key).and_modify(|it| it.keep = true);
            }
            self.require_comparison(entry, id);
        }
        discarded
    }

    /// Lets a VM that a scan has just created wait for its volumes' reports.
    pub(super) fn await_reports(&mut self, entry: &Entry<'_>, id: VmId) {
        self.require_comparison(entry, id);
        if let Some(stale) = self.vms.get_mut(&id).and_then(|vm| vm.stale.as_mut()) {
            stale.search = Some(Default::default());
        }
    }

    fn require_comparison(&mut self, entry: &Entry<'_>, id: VmId) {
        let Some(vm) = self.vms.get_mut(&id) else {
            return;
        };
        let has_files = |id: &VolumeId| self.volumes.get(id).is_some_and(|it| !it.is_device());
        let volumes = vm.disks.iter().map(|disk| disk.volume);
        let unchecked: BTreeSet<VolumeId> = volumes.filter(has_files).collect();
        self.unmeasured_volumes.extend(&unchecked);
        vm.stale = Some(Box::new(StaleRecord {
            since: entry.index,
            at_ms: entry.at_ms,
            unchecked,
            unsearched: BTreeSet::new(),
            changes: Default::default(),
            may_be_claimed: vm.disks.iter().any(|disk| !has_files(&disk.volume)),
            search: None,
            lacks_revert: vm.stale.as_ref().is_some_and(|it| it.lacks_revert),
            role_doubt: vm.stale.as_ref().and_then(|it| it.role_doubt.clone()),
        }));
        vm.distrust_preparation();
        vm.review_staleness();
    }

    /// Makes each recovered VM without a created disk wait for all unmeasured volumes, so that it cannot start blank.
    pub(super) fn search_for_uncreated_disks(&mut self) {
        if self.level < SAFE_DEFAULTS {
            return;
        }
        for vm in self.vms.values_mut() {
            if let Some(stale) = vm.stale.as_deref_mut() {
                stale.unsearched = &self.unmeasured_volumes - &stale.unchecked;
            }
            vm.review_staleness();
        }
    }

    /// Keeps files that only a stale record describes. Those on shared volumes may belong to another cluster, and are
    /// forgotten.
    pub(super) fn keep_unverified_files(&mut self, entry: &Entry<'_>, vm: &Vm, files: &[Disk]) {
        for file in files {
            if self.is_shared(file.volume) || !self.volumes.contains_key(&file.volume) {
                continue;
            }
            let kept = Leftover {
                volume: file.volume,
                path: file.path.clone(),
                size_bytes: file.size_bytes,
                of: vm.name.to_string(),
                since: file.since,
                token: self.token_last,
                at_ms: entry.at_ms,
                keep: true,
                trash: None,
                retained: None,
                tags: self.charged_tags(&vm.spec.tags),
                backing: file.backing.clone(),
            };
            self.leftovers
                .insert(Leftover::key(file.volume, &file.path), kept);
            self.unmeasured_volumes.insert(file.volume);
        }
    }

    /// Applies a volume's comparison to the records that waited for it, and returns their VMs for
    /// [`ClusterState::conclude_comparison`].
    pub(super) fn compare_records(
        &mut self,
        entry: &mut Entry<'_>,
        volume: VolumeId,
        comparison: Option<&Comparison>,
    ) -> BTreeSet<VmId> {
        let (mut compared, mut held) = (BTreeSet::new(), Vec::new());
        for vm in self.vms.values_mut() {
            let waits = vm.unchecked_volumes().any(|it| it == volume);
            let Some(stale) = vm.stale.as_mut().filter(|_| waits) else {
                continue;
            };
            let Some(comparison) = comparison.filter(|it| it.as_of >= stale.since) else {
                self.unmeasured_volumes.insert(volume);
                continue;
            };
            stale.unchecked.remove(&volume);
            stale.unsearched.remove(&volume);
            stale.may_be_claimed |= !comparison.unclaimed.contains(&vm.id);
            if stale.unchecked.is_empty() && !stale.may_be_claimed {
                vm.unheard = None;
            }
            let before = stale.changes.clone();
            if let Some(changes) = comparison.changed.get(&vm.id) {
                stale.changes.added.extend(changes.added.clone());
                stale.changes.removed.extend(changes.removed.clone());
            }
            if stale.changes != before {
                let reason = vm.disk_mismatch().unwrap_or_default();
                held.push((vm.id, text!(VmNotStarted, name = vm.name, how = reason)));
            }
            for disk in &mut vm.disks {
                if disk.volume == volume && comparison.created.contains(&disk.path) {
                    (disk.made, disk.image) = (true, None);
                    // The comparison omits the map if the lost log has completed the fill.
                    if (disk.map_file()).is_some_and(|map| !comparison.created.contains(&map.path))
                    {
                        disk.backing = None;
                    }
                }
            }
            if vm.preparation.may_have_moved {
                vm.distrust_preparation();
            }
            compared.insert(vm.id);
        }
        for (vm, detail) in held {
            let objects = vec![Object::Vm(vm)];
            self.note(entry, Severity::Error, objects, "vm.held", detail, None);
        }
        compared
    }

    /// Returns the reason that a VM waits for a comparison, if it does.
    pub fn comparison_wait(&self, vm: &Vm) -> Option<String> {
        let volume = self.volume_label(vm.unchecked_volumes().next()?);
        Some(if vm.stale.as_ref()?.unchecked.is_empty() {
            text!(DisksMayHaveMoved, vm = vm.name, volume)
        } else {
            text!(RecordUnchecked, vm = vm.name, volume)
        })
    }

    /// Explains why a stale record cannot be used yet.
    pub(super) fn record_doubt(&self, vm: &Vm) -> Option<String> {
        self.comparison_wait(vm).or_else(|| vm.disk_mismatch())
    }

    fn check_compared(&self, vm: &Vm) -> Result<(), Rejection> {
        self.comparison_wait(vm)
            .map_or(Ok(()), |why| bad("disks", why))
    }

    /// Refuses to snapshot, copy or move a VM whose record may not describe its files.
    pub(super) fn check_record(&self, vm: &Vm) -> Result<(), Rejection> {
        match self.record_doubt(vm) {
            Some(why) => bad("disks", why),
            None => self.check_sizes(vm).and_then(|()| self.check_images(vm)),
        }
    }

    fn check_images(&self, vm: &Vm) -> Result<(), Rejection> {
        let lost = vm
            .disks
            .iter()
            .find_map(|disk| self.lost_image(&disk.path, disk.backing.as_deref()?));
        lost.map_or(Ok(()), |why| bad("disks", why))
    }

    /// Refuses other disks before the comparison, unless they are all on other volumes: the unchecked one may be lost.
    pub(super) fn check_disk_change(&self, vm: &Vm, disks: &[Disk]) -> Result<(), Rejection> {
        let is_used = |volume| disks.iter().any(|disk| disk.volume == volume);
        if vm.unchecked_volumes().any(is_used) {
            self.check_compared(vm)
        } else {
            Ok(())
        }
    }

    /// Explains that one of these disks is a kept file whose size or block map may be recorded wrongly, if it is.
    pub fn attachment_wait(&self, disks: &[DiskSpec]) -> Option<String> {
        let mut existing = disks.iter().filter(|it| it.source == DiskSource::Existing);
        existing.find_map(|disk| {
            let volume = self.volume_named(&disk.volume)?.id;
            let is_kept = (self.leftovers).contains_key(&Leftover::key(volume, &disk.path));
            (is_kept && self.unmeasured_volumes.contains(&volume))
                .then(|| text!(KeptFileUnchecked, path = disk.path, volume = disk.volume))
        })
    }

    /// Refuses to attach a kept file before its volume has been compared.
    pub(crate) fn check_attachments(&self, command: &Command) -> Result<(), Rejection> {
        let disks = match command {
            Command::CreateVm { disks, .. } | Command::DefineVm { disks, .. } => disks,
            Command::Volume {
                change: VolumeChange::RecoverVm { vm, .. },
                ..
            } => &vm.disks,
            _ => return Ok(()),
        };
        self.attachment_wait(disks)
            .map_or(Ok(()), |why| bad("disks", why))
    }

    /// Refuses the commands that act on a stale record without copying its disks.
    pub(super) fn check_record_for(&self, command: &Command) -> Result<(), Rejection> {
        match command {
            Command::DeleteVm {
                vm,
                keep_disks: true,
            } => (self.vms.get(vm)).map_or(Ok(()), |vm| self.check_compared(vm)),
            Command::ExportDisks {
                vm, ends: false, ..
            }
            | Command::SetDesired {
                vm,
                desired: Desired::Running,
                ..
            } => self.vms.get(vm).map_or(Ok(()), |vm| {
                check_disk_list(vm).and_then(|()| self.check_images(vm))
            }),
            _ => Ok(()),
        }
    }
}

fn check_disk_list(vm: &Vm) -> Result<(), Rejection> {
    vm.disk_mismatch().map_or(Ok(()), |why| bad("disks", why))
}
