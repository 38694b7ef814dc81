//! Applies changes to a VM's definition, immediately or at its next start.
//!
//! ```text
//!  redefinition ─► name, policies, tags, CDs, balloon, hot-added vCPUs and memory: applied immediately
//!              └─► other changes: Vm::pending ─► VM released or device hot-plugged ─► Vm::spec, Vm::disks
//! ```
//!
//! [`Vm::spec`] therefore always describes the running VM, and a migration's destination matches its source. A
//! failover or crash does not apply pending changes: capacity was reserved for the old definition, and the lost host
//! may still have the disks open.

#[cfg(test)]
mod tests;

use super::specs::bad;
use super::{Applied, Entry, name_taken};
use crate::SnapshotKind;
use crate::feature_levels::{FILE_RECORDS, PENDING_DISKS_FOLLOW, SNAPSHOT_MERGES, STORED_FACTS};
use crate::feature_levels::{SAFE_DEFAULTS, SNAPSHOT_LAYOUTS};
use crate::ids::{LogIndex, Name, VmId};
use crate::replicated::event::{Object, Severity};
use crate::replicated::rejection::Rejection;
use crate::replicated::reply::Outcome;
use crate::replicated::rules::placement;
use crate::replicated::state::team_shares::Table;
use crate::replicated::state::{
    ClusterState, Definition, Disk, DiskSpec, HardwareRevision, LEFTOVERS_MAX, Vm, VmSpec,
    own_ending,
};
use crate::text::{text, with_vm_renamed};

fn are_same_disks(one: &[Disk], other: &[Disk]) -> bool {
    one.iter()
        .map(|disk| disk.id)
        .eq(other.iter().map(|disk| disk.id))
}

fn not_among<'d>(disks: impl IntoIterator<Item = &'d Disk>, others: &[Disk]) -> Vec<Disk> {
    let goes = |disk: &&Disk| others.iter().all(|other| other.id != disk.id);
    disks.into_iter().filter(goes).cloned().collect()
}

impl Vm {
    /// Returns the pending disks that may already have files.
    pub(super) fn files_promised(&self) -> impl Iterator<Item = Disk> {
        let promised = self.reserved_disks().skip(self.disks.len());
        promised.filter(|disk| self.may_have_file(disk)).cloned()
    }

    /// A hot-added disk's file is created before the log records that.
    fn may_have_file(&self, disk: &Disk) -> bool {
        let revision = self.spec.boot.pc().map(|pc| pc.hardware_revision);
        disk.made || revision >= Some(HardwareRevision::V4)
    }
}

impl ClusterState {
    /// Returns the reason, if any, why the VM cannot switch to these disks now.
    pub(super) fn keeps_its_disks(&self, vm: &Vm, others: &[Disk]) -> Option<String> {
        let was_lost = self.lost_host_may_write(vm);
        let is_deleting = vm
            .snapshots
            .iter()
            .all(|it| it.deleted || it.keeps != SnapshotKind::Contents);
        // The administrator has to correct a list of disks that differs from the stored one before the VM can run.
        let must_run_first = (was_lost || vm.unheard.is_some()) && vm.disk_mismatch().is_none();
        // Only `--accept-disks` vouches for a host that cannot be confirmed off, and it would accept the wrong list too.
        let must_correct_first =
            vm.disk_mismatch().is_some() && self.unconfirmed_host(vm).is_none();
        // Merges wait for the same doubt, so advice to wait for them would never help.
        let has_merges = vm.snapshots.iter().any(|it| it.deleted);
        if self.level >= FILE_RECORDS
            && must_run_first
            && has_merges
            && let Some(doubt) = self.disk_doubt(vm)
        {
            Some(doubt)
        } else if vm.has_lasting_contents() && is_deleting && self.level >= SNAPSHOT_MERGES {
            Some(text!(SnapshotsBeingRemoved).into())
        } else if !self.snapshots_allow(vm, others) {
            Some(match self.level >= SNAPSHOT_LAYOUTS {
                true if vm.is_being_copied() => text!(DisksBeingCopied, vm = vm.name),
                true => text!(SnapshotsIncludeDisk).into(),
                false => text!(SnapshotsFixDisks).into(),
            })
        } else if self.preparation_runner(vm).is_some()
            && not_among(&vm.disks, others).iter().any(|disk| !disk.made)
        {
            // The attempt would still create the file.
            Some(text!(VmBusy, vm = vm.name, doing = text!(BusyPreparing)))
        } else if self.preparation_runner(vm).is_some()
            && !self.allows_stopped_fill(vm)
            && (not_among(&vm.disks, others).iter()).any(|disk| disk.backing.is_some())
        {
            // The volume may have lost its fence during the attempt, so nothing would protect the file's next VM.
            Some(text!(VmBusy, vm = vm.name, doing = text!(BusyFilling)))
        } else if must_run_first || (vm.unfenced.is_some() && !must_correct_first) {
            (self.disk_doubt(vm).or_else(|| self.comparison_wait(vm)))
                .or_else(|| Some(text!(DisksMayBeInUse).into()))
        } else if placement::possible_owners(self, vm.id, others)
            .next()
            .is_none()
        {
            Some(text!(NoNodeReachesDisks).into())
        } else {
            None
        }
    }

    /// Drops pending definitions after a recovery, because another VM may have taken their files.
    pub(super) fn forget_pending(&mut self, entry: &Entry<'_>) {
        let waiting = self.vms.records().filter(|vm| vm.pending.is_some());
        for vm in waiting.cloned().collect::<Vec<_>>() {
            let kept: Vec<Disk> = vm.files_promised().filter(|disk| disk.made).collect();
            self.keep_disks(entry, &vm, &kept);
            self.vms.insert(
                vm.id,
                Vm {
                    pending: None,
                    ..vm
                },
            );
        }
    }

    /// Returns the disks that are neither current nor pending disks of the VM.
    pub fn new_disks(&self, vm: VmId, disks: &[DiskSpec]) -> Vec<DiskSpec> {
        let is_new = |disk: &&DiskSpec| self.own_disk(vm, disk).is_none();
        disks.iter().filter(is_new).cloned().collect()
    }

    /// Returns the VM as the entry `index` would redefine it, with deferred changes in [`Vm::pending`].
    pub fn redefinition(
        &self,
        index: LogIndex,
        vm: VmId,
        name: &Name,
        asked: (&VmSpec, &[DiskSpec]),
    ) -> Result<Vm, Rejection> {
        let known = self.vm(vm)?;
        if self.vm_named(name).is_some_and(|other| other.id != vm) {
            return Err(name_taken(text!(NounVm), name));
        }
        let mut wanted = self.definition(index, (vm, name), asked)?;
        let before = known.wanted();
        if wanted.disks != before.disks || wanted.spec.nics != before.spec.nics {
            known.check_not_attaching()?;
        }
        if !are_same_disks(&wanted.disks, &before.disks)
            && !are_same_disks(&wanted.disks, &known.disks)
        {
            self.check_disk_change(known, &wanted.disks)?;
            if let Some(why) = self.keeps_its_disks(known, &wanted.disks) {
                return bad("disks", why);
            }
            if self.leftovers.len() + known.reserved_disks().count() > LEFTOVERS_MAX {
                return bad("disks", text!(TooManyLeftovers));
            }
        }
        let is_new = |disk: &&mut Disk| known.reserved_disks().all(|it| it.id != disk.id);
        for disk in wanted
            .disks
            .iter_mut()
            .filter(is_new)
            .filter(|disk| !disk.made)
        {
            // A file with an already issued token belongs to another VM, unless its name is generated.
            disk.since = if known.supports_hotplug() && disk.path.ends_with(&own_ending(disk.id)) {
                known.ownership.token
            } else {
                self.token_last.next().ok_or(Rejection::TokensUsedUp)?
            };
        }
        let mut changed = Vm {
            name: name.clone(),
            spec: known.spec.at_once(&wanted.spec),
            defined: index,
            ..known.clone()
        };
        changed.hotplug.failure = None;
        self.apply_live_device_changes(index, &mut changed, &wanted, &asked.0.nics)?;
        if known.ownership.owner.is_some() && known.pc().is_some() {
            self.hot_add(known, &wanted.spec, &mut changed)?;
            // A balloon cannot return parts of huge pages.
            let less = wanted.spec.memory_mib < known.spec.memory_mib
                && known.spec.compute().huge_page_mib.is_none();
            changed.wishes.balloon_mib = less.then_some(wanted.spec.memory_mib);
            let live = |vm: &Vm| vm.pc().map(|pc| (pc.cdroms.clone(), pc.agent_timeout_s));
            let share = |vm: &Vm| (vm.hotplug.added.clone(), vm.spec.compute().cpu_weight);
            if changed.wishes != known.wishes
                || share(&changed) != share(known)
                || live(&changed) != live(known)
            {
                self.check_accepts_power_action(known)?;
                self.reaches_images(&changed)?;
                changed.wishes.since = index;
            }
        }
        let waits = wanted.spec != changed.spec || wanted.disks != changed.disks;
        changed.pending = waits.then(|| Box::new(wanted));
        Ok(changed)
    }

    fn reaches_images(&self, vm: &Vm) -> Result<(), Rejection> {
        let Some(node) = vm.ownership.owner else {
            return Ok(());
        };
        match self.filled_from(vm).find(|volume| !volume.reaches(node)) {
            Some(volume) => Err(Rejection::VolumeUnreachable {
                node,
                volume: volume.id,
            }),
            None => Ok(()),
        }
    }

    pub(super) fn define_vm(
        &mut self,
        entry: &mut Entry<'_>,
        (vm, expects): (VmId, LogIndex),
        name: &Name,
        asked: (&VmSpec, &[DiskSpec]),
    ) -> Applied {
        let before = self.vm(vm)?.clone();
        if before.defined != expects {
            return bad(text!(FieldVm), text!(ConcurrentChange, vm = before.name));
        }
        let mut changed = self.redefinition(entry.index, vm, name, asked)?;
        if !not_among(&before.wanted().disks, &changed.wanted().disks).is_empty() {
            self.check_team_share(entry, Table::Leftovers)?;
        }
        if self.level >= STORED_FACTS && before.name != *name {
            // The old name may pass to another VM, which the advised commands would then act on.
            let (old, new) = (before.name.as_str(), name.as_str());
            changed.held = changed.held.map(|it| with_vm_renamed(&it, old, new));
        }
        if self.level >= SAFE_DEFAULTS && before.name != *name {
            self.rename_former_vm(&before.name, name);
        }
        let spoken_for: Vec<Disk> = changed.reserved_disks().cloned().collect();
        let mut given_back = not_among(before.reserved_disks(), &spoken_for);
        given_back.retain(|disk| before.may_have_file(disk));
        self.keep_disks(entry, &before, &given_back);
        self.take_kept_files(&spoken_for);
        let detail = describe_changes(&before, &changed);
        self.vms.insert(vm, changed);
        self.note(
            entry,
            Severity::Info,
            vec![Object::Vm(vm)],
            "vm.changed",
            detail,
            None,
        );
        self.apply_pending(entry, vm);
        Ok(Outcome::Nothing)
    }

    /// A disk that has no file yet joins the VM's other disks if those have moved out of reach of its volume.
    fn relocate_new_disks(&self, vm: &Vm, disks: &mut [Disk]) {
        let has_host = |disks: &[Disk]| {
            placement::possible_owners(self, vm.id, disks)
                .next()
                .is_some()
        };
        let mut volumes = vm
            .disks
            .iter()
            .filter_map(|disk| self.volumes.get(&disk.volume));
        let Some(volume) = volumes.find(|volume| !volume.is_device()) else {
            return;
        };
        for disk in disks {
            // Only a generated name is known to be free on every volume.
            let is_movable = !disk.made
                && disk.path.ends_with(&own_ending(disk.id))
                && vm.disks.iter().all(|known| known.id != disk.id);
            if is_movable && !has_host(&[&vm.disks[..], std::slice::from_ref(disk)].concat()) {
                disk.volume = volume.id;
                disk.path = self.file_name(volume.id, std::mem::take(&mut disk.path));
            }
        }
    }

    /// Applies the pending definition if the VM has no guest state.
    pub(super) fn apply_pending(&mut self, entry: &mut Entry<'_>, vm: VmId) {
        let Some(known) = self
            .vms
            .get(&vm)
            .filter(|it| it.pending.is_some() && !it.has_guest_state())
        else {
            return;
        };
        let Definition { spec, mut disks } = known.wanted();
        if self.level >= PENDING_DISKS_FOLLOW {
            self.relocate_new_disks(known, &mut disks);
        }
        let other_disks = !are_same_disks(&disks, &known.disks);
        let other_luns = spec.boot.pc().map(|pc| &pc.san) != known.pc().map(|pc| &pc.san);
        let for_disks = other_disks
            .then(|| self.keeps_its_disks(known, &disks))
            .flatten();
        if let Some(why) = for_disks.or_else(|| self.keeps_its_luns(known).filter(|_| other_luns)) {
            let detail = text!(ChangesPending, vm = known.name, why);
            return self.note(
                entry,
                Severity::Warn,
                vec![Object::Vm(vm)],
                "vm.change-waits",
                detail,
                None,
            );
        }
        let Some(known) = self.vms.get_mut(&vm) else {
            return;
        };
        let gone = not_among(&known.disks, &disks);
        // The server may still hold unstable writes from a kept file's last owner.
        known.ownership.settle |= not_among(&disks, &known.disks).iter().any(|disk| disk.made);
        let is_missing = |disk: &Disk| !disk.made && disks.iter().any(|it| it.id == disk.id);
        known.preparation.may_have_moved &= known.disks.iter().any(is_missing);
        if other_disks {
            known.request_preparation();
        }
        let former_disks = known.disks.clone();
        (known.spec, known.disks, known.pending) = (spec, disks, None);
        if other_disks {
            known.delete_trackers();
            known.renumber_snapshots(&former_disks);
            let before = known.clone();
            known.review_staleness();
            self.keep_disks(entry, &before, &gone);
            self.take_snapshots_at_rest(entry.at_ms, vm);
        } else if !replica_keys(&known.disks).eq(replica_keys(&former_disks)) {
            // Each disk now has another counterpart in the replica.
            self.drop_snapshots(entry.at_ms, vm, |it| {
                it.replica.is_some() && it.point().is_none()
            });
        }
    }
}

fn replica_keys(disks: &[Disk]) -> impl Iterator<Item = Option<usize>> {
    (disks.iter().enumerate()).map(|(number, it)| it.replica_key(number))
}

impl Vm {
    /// Whether its next stop gives it other disks, or gives them other counterparts in a replica.
    pub(super) fn has_pending_disk_change(&self) -> bool {
        let disks = self.wanted().disks;
        !are_same_disks(&disks, &self.disks) || !replica_keys(&disks).eq(replica_keys(&self.disks))
    }

    /// Whether a running guest or saved memory depends on the current hardware.
    pub fn has_guest_state(&self) -> bool {
        self.ownership.owner.is_some() || self.resumes_from.is_some()
    }
}

/// Summarizes the changes, such as `web: memory_mib 512, nics`.
fn describe_changes(before: &Vm, after: &Vm) -> String {
    let (was, is) = (before.wanted(), after.wanted());
    let fields = |spec| match serde_json::to_value(spec) {
        Ok(serde_json::Value::Object(fields)) => fields,
        _ => serde_json::Map::new(),
    };
    let (old, new) = (fields(&was.spec), fields(&is.spec));
    let changed = new
        .iter()
        .filter(|(field, value)| old.get(*field) != Some(value));
    let mut words: Vec<String> = changed
        .map(|(field, value)| {
            if value.is_object() || value.is_array() || field == "notes" {
                field.clone()
            } else {
                text!(FieldSet, field, value = value.to_string().trim_matches('"'))
            }
        })
        .collect();
    words.extend(
        old.keys()
            .filter(|field| !new.contains_key(*field))
            .cloned(),
    );
    words.extend((was.disks != is.disks).then(|| "disks".to_owned()));
    words.extend((before.name != after.name).then(|| text!(Renamed, name = after.name)));
    if words.is_empty() {
        words.push(text!(Unchanged).into());
    }
    text!(VmRedefined, vm = before.name, changes = words.join(", "))
}
