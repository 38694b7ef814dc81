//! Changes a volume's address, after its server was renumbered or replaced by a copy.
//!
//! The two addresses may lead to different servers, and a fence on one does not stop writes to the other. The change
//! therefore needs an idle volume.

use super::specs::bad;
use super::volumes::check_limits;
use super::{Applied, Entry};
use crate::feature_levels::VOLUME_ADDRESSES;
use crate::ids::{NodeId, SnapshotId, VmId, VolumeId};
use crate::replicated::event::{Object, Severity};
use crate::replicated::rejection::Rejection;
use crate::replicated::reply::Outcome;
use crate::replicated::state::{
    ClusterState, FenceClass, OnIsolation, SnapshotChange, SnapshotKind, Vm, Volume,
};
use crate::text::text;

/// The number of VMs that a refusal names.
const NAMED_MAX: usize = 10;

impl ClusterState {
    /// Checks that a volume can get the address `url` now. A device can only turn its reservations on or off.
    pub fn check_new_address(&self, volume: &Volume, url: &str) -> Result<(), Rejection> {
        let moved = Volume {
            url: url.to_owned(),
            ..volume.clone()
        };
        let changes_fence = volume.is_same_device(&moved)
            && volume.device_path() == moved.device_path()
            && volume.kind().has_lun_server() != moved.kind().has_lun_server();
        if volume.is_device() && !changes_fence {
            return bad(
                text!(FieldVolume),
                text!(DeviceHasNoAddress, name = volume.name),
            );
        }
        if let Some(problem) = self.passed_lun_conflict(url) {
            return bad("url", problem);
        }
        self.check_relocatable(volume)
    }

    /// Whether a VM has a disk or an image on the volume, or is moving a disk there.
    pub(crate) fn uses_volume(&self, vm: &Vm, volume: VolumeId) -> bool {
        let arriving = self.active_migration(vm.id).into_iter();
        let mut disks = vm.held_disks().chain(arriving.flat_map(|it| &it.disks));
        disks.any(|disk| disk.volume == volume) || self.filled_from(vm).any(|it| it.id == volume)
    }

    /// Checks that nothing has the volume open under its current address.
    pub(crate) fn check_relocatable(&self, volume: &Volume) -> Result<(), Rejection> {
        let refuse = |problem: String| bad(text!(FieldVolume), problem);
        let name = &volume.name;
        if self.is_shared(volume.id) {
            return refuse(text!(SharedVolumeKeepsAddress, name));
        }
        let uses = |vm: &Vm| self.uses_volume(vm, volume.id);
        let former = (self.scheduling.former_owners.keys()).filter_map(|vm| self.vms.get(vm));
        let former = former.filter_map(|vm| Some((self.former_node(vm)?, vm)));
        if let Some((host, vm)) = self.lost_writers().chain(former).find(|(_, vm)| uses(vm)) {
            let node = self.node_label(host);
            return refuse(text!(VolumeHasLostWriter, name, vm = vm.name, node));
        }
        let is_active = |vm: &&Vm| {
            let may_be_written = vm.ownership.owner.is_some()
                || self.preparation_runner(vm).is_some()
                || self.remotes.import_of(vm.id).is_some()
                || self.open_migration(vm.id).is_some();
            may_be_written && uses(vm)
        };
        let active = self.vms.records().filter(is_active).take(NAMED_MAX);
        let active: Vec<&str> = active.map(|vm| vm.name.as_str()).collect();
        if !active.is_empty() {
            return refuse(text!(VolumeHasActiveVms, name, vms = active.join(", ")));
        }
        match self.open_operations().next() {
            Some(open) => refuse(text!(VolumeAwaitsOperation, name, operation = open.id)),
            None => Ok(()),
        }
    }

    /// Records a VM that the expiry of its lost owner's lease does not stop from writing.
    pub(super) fn record_lost_writer(&mut self, vm: VmId, node: NodeId) -> Result<(), Rejection> {
        let known = self.vm(vm)?;
        let may_write = known.spec.on_isolation == OnIsolation::RunUntilFenced
            || !self.fence_allows_failover(known);
        if may_write && self.level >= VOLUME_ADDRESSES {
            let writers = self.scheduling.lost_writers.entry(node).or_default();
            writers.insert(vm);
        }
        Ok(())
    }

    /// Lists the VMs that may still write on a lost host. A loss below level 4 is recorded only in `unfenced`.
    fn lost_writers(&self) -> impl Iterator<Item = (NodeId, &Vm)> {
        let recorded = self.scheduling.lost_writers.iter();
        let recorded = recorded.flat_map(|(node, vms)| vms.iter().map(move |vm| (*node, vm)));
        let recorded = recorded.filter_map(|(node, vm)| Some((node, self.vms.get(vm)?)));
        let unfenced = self.vms.records();
        let unfenced = unfenced.filter_map(|vm| Some((vm.unfenced?, vm)));
        // A node that is back has ended the monitor, and a removed one cannot be confirmed off any more.
        let unfenced = unfenced.filter(|(host, _)| self.is_lost(host));
        recorded.chain(unfenced.map(|(host, vm)| (host.node, vm)))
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
        self.check_new_address(&before, url)?;
        let volume = Volume {
            url: url.to_owned(),
            tls_ca: tls_ca.clone(),
            fence,
            settle_ms,
            redirected: Default::default(),
            risks: None,
            ..before.clone()
        };
        check_limits(&volume)?;
        self.volumes.insert(id, volume);
        self.rescan_lun(entry.index, id);
        self.distrust_changes(entry, id)?;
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

    /// Makes the next backups and passes of a volume's VMs read everything, because a copy may lack writes.
    fn distrust_changes(
        &mut self,
        entry: &mut Entry<'_>,
        volume: VolumeId,
    ) -> Result<(), Rejection> {
        let is_on_volume = |vm: &&Vm| vm.disks.iter().any(|disk| disk.volume == volume);
        let vms: Vec<VmId> = self
            .vms
            .records()
            .filter(is_on_volume)
            .map(|it| it.id)
            .collect();
        for vm in vms {
            let live = self.vm(vm)?.snapshots.iter().filter(|it| !it.deleted);
            let trackers = live.filter(|it| it.keeps == SnapshotKind::Changes);
            let trackers: Vec<SnapshotId> = trackers.map(|it| it.id).collect();
            for snapshot in trackers {
                self.change_snapshots(entry, vm, &SnapshotChange::Delete { snapshot })?;
            }
            self.distrust_base(entry, vm)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::Incarnation;
    use crate::replicated::command::Command;
    use crate::replicated::state::{Desired, VmSpec};
    use crate::testing::{World, spec};

    const LOST: NodeId = NodeId(2);

    fn refusal(world: &mut World) -> String {
        let command = world.relocation(world.volume());
        world.refused(command).in_words(&world.state)
    }

    #[test]
    fn change_waits_for_a_lost_host_that_may_still_write() {
        let ends: [fn(&mut World); 3] = [
            |world| {
                world.done(Command::HostOff {
                    node: LOST,
                    incarnation: Incarnation(1),
                    says: String::new(),
                });
            },
            |world| world.register(LOST, Incarnation(2), 1_024),
            |world| {
                // From level 6, a removal waits for the confirmation if the storage has no fence.
                world.state.level = 5;
                world.done(Command::RemoveNode { node: LOST });
            },
        ];
        for (fence, on_isolation, failover) in [
            (FenceClass::GidToken, OnIsolation::RunUntilFenced, true),
            (FenceClass::None, OnIsolation::Freeze, true),
            (FenceClass::None, OnIsolation::Freeze, false),
        ] {
            for end in ends {
                let mut world = World::with_fence(3, 1_024, fence);
                let spec = VmSpec {
                    on_isolation,
                    failover,
                    ..spec(64)
                };
                let vm = world.running_with("db", spec, LOST);
                assert!(refusal(&mut world).contains("in use by db"));
                world.lose(LOST);
                world.desire(vm, Desired::Stopped);
                let why = refusal(&mut world);
                assert!(why.contains("confirm-off n2"), "{why}");
                end(&mut world);
                world.done(world.relocation(world.volume()));
            }
        }
    }

    #[test]
    fn frozen_vm_on_a_lost_host_is_no_obstacle() {
        let mut world = World::new(3, 1_024);
        world.running("db", 64, LOST);
        world.lose(LOST);
        world.done(world.relocation(world.volume()));
    }

    #[test]
    fn change_waits_for_disks_that_arrive() {
        let mut world = World::new(2, 1_024);
        let vm = world.running("db", 64, NodeId(1));
        let local = world.add_local_volume("local", NodeId(2));
        let migration = world.move_storage(vm, NodeId(2), local);
        let refused = world.refused(world.relocation(local));
        assert!(refused.to_string().contains("in use by db"), "{refused}");
        world.abort(migration);
        world.done(world.relocation(local));
    }
}
