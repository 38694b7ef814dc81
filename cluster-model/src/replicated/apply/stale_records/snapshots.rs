//! Gives a recovered VM the snapshots and the pending revert on which all of its volumes agree.
//!
//! Different nodes may reach those volumes, so the stale record collects their reports until the last comparison.

use crate::feature_levels::FILE_RECORDS;
use crate::ids::{LogIndex, VmId, VolumeId};
use crate::replicated::apply::Entry;
use crate::replicated::apply::snapshots::OF_REPLICA;
use crate::replicated::event::{Object, Severity, counted};
use crate::replicated::rejection::Rejection;
use crate::replicated::state::{ClusterState, Disk, FoundSnapshots, Snapshot, SnapshotSearch, Vm};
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
            (vm.id, search)
        };
        let vms = self.vms.records().filter(|_| self.level >= FILE_RECORDS);
        vms.map(search_of).collect()
    }

    pub(in crate::replicated::apply) fn record_found_snapshots(
        &mut self,
        vm: VmId,
        volume: VolumeId,
        as_of: LogIndex,
        found: &FoundSnapshots,
    ) {
        if let Some(stale) = self.vms.get_mut(&vm).and_then(|vm| vm.stale.as_deref_mut())
            && as_of >= stale.since
            && stale.unchecked.contains(&volume)
            && let Some(search) = &mut stale.search
        {
            stale.lacks_revert |= found.reverts_to.is_some();
            search.found.insert(volume, found.clone());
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
            && stale.changes.is_empty()
        {
            self.recover_snapshots(entry, id, &search)?;
            if let Some(how) = self.vm(id)?.disk_mismatch() {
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
        let snapshots = search.confirmed();
        if snapshots.is_empty() || self.check_found_snapshots(entry.index, snapshots).is_err() {
            return Ok(());
        }
        let reports = || search.found.values();
        let mut ids = snapshots.iter().map(|it| it.id);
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
        let count = counted(snapshots.len(), "snapshot");
        let detail = text!(SnapshotsRecovered, vm = vm.name, snapshots = count);
        let objects = vec![Object::Vm(id)];
        self.note(entry, Severity::Info, objects, "vm.changed", detail, None);
        Ok(())
    }
}

impl SnapshotSearch {
    /// Returns the newest snapshots, as far back as every report lists them and each file's volume has reported.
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
