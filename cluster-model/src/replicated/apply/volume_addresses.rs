//! Changes a volume's address, after its server was renumbered or replaced by a copy.
//!
//! The two addresses may lead to different servers, and a fence on one does not stop writes to the other. The change
//! therefore needs an idle volume.

use super::specs::bad;
use super::volumes::check_limits;
use super::{Applied, Entry};
use crate::ids::{SnapshotId, VmId, VolumeId};
use crate::replicated::event::{Object, Severity};
use crate::replicated::rejection::Rejection;
use crate::replicated::reply::Outcome;
use crate::replicated::state::{
    ClusterState, FenceClass, SnapshotChange, SnapshotKind, Vm, Volume,
};
use crate::text::text;

/// The number of VMs that a refusal names.
const NAMED_MAX: usize = 10;

impl ClusterState {
    /// Checks that nothing has the volume open under its current address.
    pub fn check_relocatable(&self, volume: &Volume) -> Result<(), Rejection> {
        let refuse = |problem: String| bad(text!(FieldVolume), problem);
        let name = &volume.name;
        if volume.is_device() {
            return refuse(text!(DeviceHasNoAddress, name));
        }
        if self.is_shared(volume.id) {
            return refuse(text!(SharedVolumeKeepsAddress, name));
        }
        let is_active = |vm: &&Vm| {
            let arriving = self.active_migration(vm.id).into_iter();
            let mut disks = vm.reserved_disks().chain(arriving.flat_map(|it| &it.disks));
            let uses = disks.any(|disk| disk.volume == volume.id)
                || self.filled_from(vm).any(|it| it.id == volume.id);
            let may_be_written = vm.ownership.owner.is_some()
                || vm.unfenced.is_some()
                || self.remotes.import_of(vm.id).is_some()
                || self.open_migration(vm.id).is_some();
            uses && may_be_written
        };
        let active = self.vms.values().filter(is_active).take(NAMED_MAX);
        let active: Vec<&str> = active.map(|vm| vm.name.as_str()).collect();
        if !active.is_empty() {
            return refuse(text!(VolumeHasActiveVms, name, vms = active.join(", ")));
        }
        match self.open_operations().next() {
            Some(open) => refuse(text!(VolumeAwaitsOperation, name, operation = open.id)),
            None => Ok(()),
        }
    }

    pub(super) fn relocate_volume(
        &mut self,
        entry: &mut Entry<'_>,
        id: VolumeId,
        (url, tls_ca): (&str, &Option<String>),
        (fence, settle_ms): (FenceClass, u32),
    ) -> Applied {
        let Some(before) = self.volumes.get(&id).cloned() else {
            return Err(Rejection::Unknown {
                kind: "volume".into(),
                what: id.to_string(),
            });
        };
        self.check_relocatable(&before)?;
        let volume = Volume {
            url: url.to_owned(),
            tls_ca: tls_ca.clone(),
            fence,
            settle_ms,
            redirected: Default::default(),
            ..before.clone()
        };
        check_limits(&volume)?;
        self.volumes.insert(id, volume);
        // A copy may lack writes that the last backup contains, so the next backup must be a full one.
        for (vm, snapshot) in self.trackers_on(id) {
            self.change_snapshots(entry, vm, &SnapshotChange::Delete { snapshot })?;
        }
        let class = fence.as_str();
        self.note(
            entry,
            Severity::Info,
            vec![Object::Volume(id)],
            "volume.relocated",
            text!(
                VolumeRelocated,
                name = before.name,
                from = before.url,
                url,
                class
            ),
            None,
        );
        Ok(Outcome::Volume(id))
    }

    /// Lists the change trackers of the VMs that have a disk on the volume.
    fn trackers_on(&self, volume: VolumeId) -> Vec<(VmId, SnapshotId)> {
        let is_on_volume = |vm: &&Vm| vm.disks.iter().any(|disk| disk.volume == volume);
        let mut trackers = Vec::new();
        for vm in self.vms.values().filter(is_on_volume) {
            let live = vm.snapshots.iter().filter(|it| !it.deleted);
            let live = live.filter(|it| it.keeps == SnapshotKind::Changes);
            trackers.extend(live.map(|it| (vm.id, it.id)));
        }
        trackers
    }
}
