//! Gives a recovered VM the replica, the snapshots and the pending revert on which all of its volumes agree.
//!
//! Different nodes may reach those volumes, so the stale record collects their reports until the last comparison.

use std::collections::{BTreeMap, BTreeSet};

use crate::feature_levels::{FILE_RECORDS, SAFE_DEFAULTS};
use crate::ids::{LogIndex, SnapshotId, VmId, VolumeId};
use crate::replicated::apply::Entry;
use crate::replicated::apply::snapshots::OF_REPLICA;
use crate::replicated::event::{Object, Severity, counted};
use crate::replicated::rejection::Rejection;
use crate::replicated::state::{
    ClusterState, Disk, FoundReplica, FoundSnapshots, Snapshot, SnapshotSearch, StaleRecord, Vm,
    names_of_lost,
};
use crate::text::{is_kind, text};

impl ClusterState {
    /// Returns the searches that a recovery begins. Call it before the recovery retains the deleted files.
    pub(in crate::replicated::apply) fn snapshot_searches(&self) -> Vec<(VmId, SnapshotSearch)> {
        let search_of = |vm: &Vm| {
            let earlier = vm.stale.as_ref().and_then(|it| it.search.clone());
            let mut search = earlier.unwrap_or_default();
            search.found.clear();
            let deleted = vm.snapshots.iter().filter(|it| it.deleted);
            let files = deleted.flat_map(|it| &it.files).map(|it| &it.path);
            let left = self
                .leftovers
                .values()
                .filter(|it| !it.keep && it.of.trim_start_matches(OF_REPLICA) == vm.name.as_str());
            search
                .deleted
                .extend(files.chain(left.map(|it| &it.path)).cloned());
            if self.level >= SAFE_DEFAULTS {
                let lasting = vm.snapshots.iter().filter(|it| it.is_lasting());
                search.names.extend(lasting.map(|it| it.name.clone()));
            }
            (vm.id, search)
        };
        let vms = self.vms.records().filter(|_| self.level >= FILE_RECORDS);
        vms.map(search_of).collect()
    }

    /// The mark of a VM that awaits a listing of this volume, if one as of that entry is recent enough.
    fn awaiting(
        &mut self,
        vm: VmId,
        volume: VolumeId,
        as_of: LogIndex,
    ) -> Option<&mut StaleRecord> {
        let stale = self.vms.get_mut(&vm)?.stale.as_deref_mut();
        stale.filter(|it| as_of >= it.since && it.unchecked.contains(&volume))
    }

    pub(in crate::replicated::apply) fn record_found_replica(
        &mut self,
        vm: VmId,
        volume: VolumeId,
        as_of: LogIndex,
        found: &FoundReplica,
    ) {
        let stale = self.awaiting(vm, volume, as_of);
        if let Some(search) = stale.and_then(|it| it.search.as_mut()) {
            search.add_replica(found);
        }
    }

    pub(in crate::replicated::apply) fn record_found_snapshots(
        &mut self,
        vm: VmId,
        volume: VolumeId,
        as_of: LogIndex,
        found: &FoundSnapshots,
    ) {
        let has_parts = self.level >= SAFE_DEFAULTS;
        if let Some(stale) = self.awaiting(vm, volume, as_of)
            && let Some(search) = &mut stale.search
        {
            stale.lacks_revert |= found.reverts_to.is_some();
            let mut found = found.clone();
            if !found.names.is_empty() {
                search.names = std::mem::take(&mut found.names);
            }
            // Several nodes may send the same parts at once.
            if let Some(earlier) = search.found.remove(&volume).filter(|_| has_parts) {
                found.snapshots.extend(earlier.snapshots);
                found.snapshots.sort_by_key(|it| it.id);
                found.snapshots.dedup_by_key(|it| it.id);
            }
            search.found.insert(volume, found);
        }
    }

    /// Ends the search after a VM's last comparison, when its disks have their real sizes.
    pub(in crate::replicated::apply) fn conclude_comparison(
        &mut self,
        entry: &mut Entry<'_>,
        id: VmId,
    ) -> Result<(), Rejection> {
        if let Some(stale) = self.vm_mut(id)?.stale.as_deref_mut()
            && stale.unchecked.is_empty()
            && let Some(search) = stale.search.take()
        {
            let has_same_disks = stale.changes.is_empty();
            let is_replica = match &search.replica {
                Some(stored) => !stored.is_primary(),
                // No volume of the record knows the role any more, so a primary may have become the replica.
                None => {
                    let vm = self.vm(id)?;
                    let is_unknown = vm.replica.is_some() && vm.has_lost_all_disks();
                    self.level >= SAFE_DEFAULTS && (vm.is_replica() || is_unknown)
                }
            };
            if is_replica && (!has_same_disks || search.is_reordered) {
                return self.forget_outdated_replica(entry, id);
            }
            self.recover_replica(id, &search)?;
            if has_same_disks {
                self.recover_snapshots(entry, id, &search)?;
            }
            let vm = self.vm(id)?;
            let hold = vm.disk_mismatch().filter(|_| has_same_disks);
            for detail in vm.describe_lost(&names_of_lost(&search.names, &vm.snapshots)) {
                let (objects, kind) = (vec![Object::Vm(id)], "vm.snapshots-lost");
                self.note(entry, Severity::Warn, objects, kind, detail, None);
            }
            if let Some(how) = hold {
                let detail = text!(VmNotStarted, name = self.vm_label(id), how);
                let objects = vec![Object::Vm(id)];
                self.note(entry, Severity::Error, objects, "vm.held", detail, None);
            }
        }
        self.vm_mut(id)?.review_staleness();
        Ok(())
    }

    fn recover_snapshots(
        &mut self,
        entry: &mut Entry<'_>,
        id: VmId,
        search: &SnapshotSearch,
    ) -> Result<(), Rejection> {
        let combines = self.level >= SAFE_DEFAULTS;
        let combined = combines.then(|| search.combined());
        let snapshots = combined.as_deref().unwrap_or_else(|| search.confirmed());
        if snapshots.is_empty() || self.check_found_snapshots(entry.index, snapshots).is_err() {
            return Ok(());
        }
        let reports = || search.found.values();
        let visible = || snapshots.iter().filter(|it| !combines || !it.deleted);
        let mut ids = visible().map(|it| it.id);
        let reverts_to =
            ids.find(|id| reports().all(|it| it.is_unclaimed && it.reverts_to == Some(*id)));
        let revert_begun = reports().any(|it| it.revert_begun);
        // The guest boots instead of resuming, because the record may have other hardware than the saved memory.
        self.adopt_snapshots(id, snapshots, (reverts_to, revert_begun), None)?;
        let is_confirmed = !self.remotes.unconfirmed.contains_key(&id);
        let vm = self.vm_mut(id)?;
        if let Some(stale) = vm.stale.as_mut().filter(|_| reverts_to.is_some()) {
            stale.lacks_revert = false;
            // The hold for the recovered log's own revert also stands for these two.
            if is_confirmed && vm.unfenced.is_none() {
                vm.held.take_if(|it| is_kind(it, "HeldAfterPartialRevert"));
            }
        }
        let count = counted(visible().count(), "snapshot");
        let detail = text!(SnapshotsRecovered, vm = vm.name, snapshots = count);
        let objects = vec![Object::Vm(id)];
        self.note(entry, Severity::Info, objects, "vm.changed", detail, None);
        Ok(())
    }
}

impl SnapshotSearch {
    /// Returns the newest snapshots, as far back as no report lacks one that older ones are read through.
    fn combined(&self) -> Vec<Snapshot> {
        let all = self.found.values().flat_map(|it| &it.snapshots);
        let ids: BTreeSet<SnapshotId> = all.map(|it| it.id).collect();
        let mut snapshots = Vec::new();
        for id in ids.into_iter().rev() {
            let listed = self.found.iter().filter_map(|(volume, found)| {
                Some((*volume, found.snapshots.iter().find(|it| it.id == id)?))
            });
            let versions: BTreeMap<VolumeId, &Snapshot> = listed.collect();
            let Some(mut snapshot) = versions.values().next().copied().cloned() else {
                break;
            };
            let mut files = snapshot.files.iter();
            if versions.values().any(|it| it.deleted)
                || files.any(|it| self.deleted.contains(&it.path))
            {
                snapshot.resume_merge();
            }
            // Only a file's own volume knows whether it exists.
            let confirm = |file: &Disk| {
                let mut own = versions.get(&file.volume)?.files.iter();
                own.find(|it| it.path == file.path).cloned()
            };
            let files: Option<Vec<Disk>> = snapshot.files.iter().map(confirm).collect();
            // A report omits a deleted snapshot whose merge has ended. If it refutes it, it omits the older ones too.
            let is_omitted = versions.len() < self.found.len();
            match files {
                Some(files) if !is_omitted => snapshots.push(Snapshot { files, ..snapshot }),
                _ if snapshot.deleted && is_omitted => {}
                _ => break,
            }
        }
        snapshots.retain(|it| !it.deleted || it.is_made());
        snapshots.reverse();
        snapshots.into_iter().skip_while(|it| it.deleted).collect()
    }

    /// The same below level 6, where all reports must be equal, and each file's volume must have reported.
    fn confirmed(&self) -> &[Snapshot] {
        let Some(first) = self.found.values().next() else {
            return &[];
        };
        let is_checked = |file: &Disk| {
            self.found.contains_key(&file.volume) && !self.deleted.contains(&file.path)
        };
        let mut tails = (0..first.snapshots.len()).map(|start| &first.snapshots[start..]);
        let longest = tails.find(|tail| {
            self.found.values().all(|it| it.snapshots.ends_with(tail))
                && tail.iter().flat_map(|it| &it.files).all(is_checked)
        });
        longest.unwrap_or_default()
    }
}
