//! Assigns and validates a VM's UUID and device slots.

use std::collections::BTreeSet;

use super::specs::bad;
use crate::ids::VmId;
use crate::replicated::limits::NICS_MAX;
use crate::replicated::rejection::Rejection;
use crate::replicated::state::{Bus, ClusterState, Definition, DiskSpec, Key, VmSpec};
use crate::text::text;

impl ClusterState {
    /// Checks the UUID and slots that a definition states, and records them in it.
    pub(super) fn identify(
        &self,
        vm: VmId,
        wanted: &mut Definition,
        asked: &[DiskSpec],
    ) -> Result<(), Rejection> {
        self.assign_uuid(vm, &mut wanted.spec)?;
        let Some(pc) = wanted.spec.boot.pc() else {
            return Ok(());
        };
        if !self.vms.contains_key(&vm) {
            let slots = wanted.spec.nics.iter().filter_map(|nic| nic.slot);
            check_slots("nic_slots", slots, NICS_MAX)?;
        }
        if asked.iter().all(|disk| disk.slot.is_none()) {
            return Ok(());
        }
        for (disk, asked) in wanted.disks.iter_mut().zip(asked) {
            disk.slot = asked.slot.or(disk.slot).filter(|_| disk.bus != Bus::Nvram);
        }
        let slots = wanted.disks.iter().filter_map(|disk| disk.slot);
        check_slots("disks", slots, pc.hardware_revision.disks_max())
    }

    fn assign_uuid(&self, vm: VmId, spec: &mut VmSpec) -> Result<(), Rejection> {
        if let Some(known) = self.vms.get(&vm) {
            let (name, uuid) = (&known.name, known.uuid());
            if spec.uuid.is_some_and(|stated| stated != uuid) {
                return bad("uuid", text!(UuidFixed, name, uuid));
            }
            spec.uuid = known.spec.uuid;
        } else if let Some(uuid) = spec.uuid
            && let Some(other) = self
                .vms
                .with(Key::uuid(uuid))
                .find(|other| other.uuid() == uuid)
        {
            return bad("uuid", text!(UuidTaken, uuid, other = other.name));
        }
        Ok(())
    }
}

fn check_slots(
    field: &str,
    slots: impl Iterator<Item = u8>,
    count: usize,
) -> Result<(), Rejection> {
    let mut taken = BTreeSet::new();
    for slot in slots {
        if usize::from(slot) >= count {
            return bad(field, text!(NoSuchSlot, slot, last = count - 1));
        }
        if !taken.insert(slot) {
            return bad(field, text!(SlotTaken, slot));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::{NodeId, SnapshotId};
    use crate::replicated::command::{Command, ReleaseReason};
    use crate::replicated::state::{Desired, NicSpec, VmUuid};
    use crate::testing::{World, disk, name, pc, spec};

    fn create(label: &str, spec: VmSpec, slots: &[Option<u8>]) -> Command {
        let disks = slots.iter().enumerate().map(|(number, slot)| DiskSpec {
            slot: *slot,
            ..disk(&format!("{label}{number}"))
        });
        Command::CreateVm {
            name: name(label),
            spec,
            disks: disks.collect(),
            desired: Desired::Stopped,
        }
    }

    fn with_uuid(uuid: Option<VmUuid>) -> VmSpec {
        VmSpec { uuid, ..spec(64) }
    }

    #[test]
    fn a_chosen_uuid_claims_no_backup_of_another_vm() {
        let mut world = World::new(1, 1_024);
        let (before_ms, uuid) = (world.now_ms, VmUuid(7));
        world.now_ms += 60_000;
        let vm = world.create_with("new", with_uuid(Some(uuid)));
        let old = world.create_with("old", with_uuid(None));
        let (state, now_ms) = (&world.state, world.now_ms);
        for (uuid, origin, at_ms, expected) in [
            (uuid, state.backup_origin(vm), now_ms, Some(vm)),
            (uuid, state.backup_origin(vm), before_ms, None),
            (uuid, state.backup_origin(old), now_ms, None),
            (uuid, format!("elsewhere/{}", vm.0), now_ms, None),
            (
                VmUuid::derived(old),
                state.backup_origin(old),
                now_ms,
                Some(old),
            ),
            (
                VmUuid::derived(old),
                format!("elsewhere/{}", old.0),
                now_ms,
                None,
            ),
        ] {
            let found = state.vm_of_backup(uuid, &origin, at_ms);
            assert_eq!(found.map(|it| it.id), expected, "{origin} at {at_ms}");
        }
    }

    #[test]
    fn a_uuid_is_unique_and_never_changes() {
        let mut world = World::new(1, 1_024);
        for (label, uuid) in [("old", None), ("new", Some(VmUuid(7)))] {
            let vm = world.create_with(label, with_uuid(uuid));
            let shown = Some(world.vm(vm).uuid());
            let refused = world.refused(create("twin", with_uuid(shown), &[]));
            assert!(refused.to_string().contains(label), "{refused}");
            let define = |world: &World, uuid| Command::DefineVm {
                vm,
                expects: world.vm(vm).defined,
                name: name(label),
                spec: with_uuid(uuid),
                disks: vec![disk(label)],
            };
            for stated in [None, shown] {
                world.done(define(&world, stated));
                assert_eq!(
                    (world.vm(vm).spec.uuid, &world.vm(vm).pending),
                    (uuid, &None)
                );
            }
            world.refused(define(&world, Some(VmUuid(8))));
        }
    }

    #[test]
    fn unstated_slots_take_the_lowest_free() {
        let mut world = World::new(1, 1_024);
        let mut spec = pc(|_| ());
        spec.nics.push(NicSpec {
            bridge: "br0".into(),
            mac: "52:54:00:00:00:01".into(),
            slot: Some(2),
            ..NicSpec::default()
        });
        for slots in [[Some(1), Some(1)], [None, Some(8)]] {
            world.refused(create("a", spec.clone(), &slots));
        }
        let command = create("a", spec, &[Some(3), None, Some(0)]);
        assert_eq!(command.level(), 3);
        world.done(command);
        let vm = world.state.vm_named(&name("a")).unwrap();
        let slots: Vec<_> = vm.disks.iter().filter_map(|disk| disk.slot).collect();
        assert_eq!((slots, vm.spec.nics[0].slot), (vec![3, 1, 0], Some(2)));
    }

    #[test]
    fn device_options_need_level_3_and_a_bus_that_has_them() {
        let mut world = World::new(1, 1_024);
        let with_disk = |spec, bus, serial: Option<&str>, read_only| Command::CreateVm {
            name: name("a"),
            spec,
            disks: vec![DiskSpec {
                bus,
                serial: serial.map(str::to_owned),
                read_only,
                ..disk("a")
            }],
            desired: Desired::Stopped,
        };
        let long = "s".repeat(36);
        for (bus, serial, read_only) in [
            (Bus::Virtio, Some("a,drive=b"), false),
            (Bus::Virtio, Some(""), false),
            (Bus::Virtio, Some(&long[..21]), false),
            (Bus::Sata, None, true),
        ] {
            world.refused(with_disk(pc(|_| ()), bus, serial, read_only));
        }
        world.refused(with_disk(spec(64), Bus::Virtio, None, true));
        let with_serial = |serial: &str| {
            create(
                "b",
                pc(|pc| pc.smbios_serial = Some(serial.into())),
                &[None],
            )
        };
        world.refused(with_serial("a\nb"));
        for command in [
            with_serial("a,b"),
            with_disk(pc(|_| ()), Bus::Scsi, Some(&long), true),
        ] {
            assert_eq!(command.level(), 3);
            world.done(command);
        }
        let disk = &world.state.vm_named(&name("a")).unwrap().disks[0];
        assert_eq!((disk.serial.as_ref(), disk.read_only), (Some(&long), true));
    }

    #[test]
    fn only_a_revert_begins_a_new_generation() {
        let mut world = World::new(2, 1_024);
        let vm = world.running("a", 64, NodeId(1));
        let (migration, _) = world.migrate(vm, NodeId(2));
        world.cutover(migration);
        world.done(Command::Release {
            vm,
            node: NodeId(2),
            expects: world.token(vm),
            reason: ReleaseReason::Stopped,
        });
        assert_eq!(world.vm(vm).generation, None);
        world.state.vms.get_mut(&vm).unwrap().reverts_to = Some(SnapshotId(1));
        let token = world.start(vm, NodeId(1));
        world.state.vms.get_mut(&vm).unwrap().reverts_to = None;
        world.lose(NodeId(1));
        world.start(vm, NodeId(2));
        assert_eq!(world.vm(vm).generation, Some(token));
    }
}
