//! Tests redefinition, power actions, networks and memory snapshots.

use super::*;
use crate::ids::{NodeId, SnapshotId};
use crate::replicated::command::{Command, ReleaseReason};
use crate::replicated::state::{Bus, Desired, NicSpec, PowerAction, PowerRequests, SnapshotChange};
use crate::testing::{World, disk, name, network, pc, qemu};

const HERE: NodeId = NodeId(1);
const THERE: NodeId = NodeId(2);

fn running() -> (World, VmId) {
    let mut world = World::with_qemus(&[Some(qemu(10)), Some(qemu(10))]);
    let vm = world.running_with("a", pc(|pc| pc.tpm = true), HERE);
    let token = world.token(vm);
    world.done(Command::DisksMade { vm, token });
    (world, vm)
}

fn define(world: &World, vm: VmId, disks: &[&str], change: impl FnOnce(&mut VmSpec)) -> Command {
    let known = world.vm(vm);
    let mut spec = known.wanted().spec;
    change(&mut spec);
    Command::DefineVm {
        vm,
        expects: known.defined,
        name: known.name.clone(),
        spec,
        disks: disks.iter().copied().map(disk).collect(),
    }
}

fn release(world: &mut World, vm: VmId, reason: ReleaseReason) {
    let (expects, node) = (world.token(vm), world.vm(vm).ownership.owner.unwrap());
    world.done(Command::Release {
        vm,
        node,
        expects,
        reason,
    });
}

fn stop(world: &mut World, vm: VmId) {
    world.desire(vm, Desired::Stopped);
    release(world, vm, ReleaseReason::Stopped);
}

fn snapshot(vm: VmId, change: SnapshotChange) -> Command {
    Command::Snapshot { vm, change }
}

#[test]
fn hardware_changes_wait_for_a_stop() {
    let (mut world, vm) = running();
    world.done(define(&world, vm, &["a"], |spec| {
        (spec.priority, spec.vcpus, spec.memory_mib) = (7, 2, 128)
    }));
    let size = |world: &World| (world.vm(vm).spec.vcpus, world.vm(vm).spec.memory_mib);
    assert_eq!(
        (world.vm(vm).spec.priority, world.vm(vm).wishes.balloon_mib),
        (7, Some(128))
    );
    world.lose(HERE);
    world.start(vm, THERE);
    assert_eq!(
        size(&world),
        (1, 256),
        "a failover starts what room was kept for"
    );
    stop(&mut world, vm);
    assert_eq!((size(&world), &world.vm(vm).pending), ((2, 128), &None));
}

#[test]
fn the_advice_of_a_hold_follows_a_rename() {
    let (mut world, vm) = running();
    let reason = ReleaseReason::NotItsDisks("run: clusterctl vm forget a".into());
    release(&mut world, vm, reason);
    let mut rename = define(&world, vm, &["a"], |_| ());
    if let Command::DefineVm { name: new, .. } = &mut rename {
        *new = name("b");
    }
    world.done(rename);
    assert_eq!(world.vm(vm).hold().unwrap(), "run: clusterctl vm forget b");
}

#[test]
fn a_file_that_awaits_its_deletion_follows_a_rename() {
    let (mut world, vm, id) = remembered(true);
    world.settings(|it| it.trash_retention_s = 0);
    world.done(snapshot(vm, SnapshotChange::Delete { snapshot: id }));
    let mut rename = define(&world, vm, &["a"], |_| ());
    if let Command::DefineVm { name: new, .. } = &mut rename {
        *new = name("b");
    }
    world.done(rename);
    let mut files = world.state.leftovers.values();
    assert_ne!(files.len(), 0);
    assert!(files.all(|it| world.state.former_vm_of(it).map(|it| it.id) == Some(vm)));
}

#[test]
fn crash_leaves_changes_pending() {
    let (mut world, vm) = running();
    world.done(define(&world, vm, &["b"], |_| ()));
    world.desire(vm, Desired::Stopped);
    release(&mut world, vm, ReleaseReason::MonitorEnded("killed".into()));
    assert_eq!(world.vm(vm).disks[0].path, "a.raw");
    world.done(Command::DeleteVm {
        vm,
        keep_disks: false,
    });
    let kept = world.state.leftovers.values().filter(|left| left.keep);
    assert_eq!(kept.map(|left| &left.path).collect::<Vec<_>>(), ["a.raw"]);
}

#[test]
fn unfenced_loss_blocks_disk_changes() {
    let mut world = World::with_fence(2, 1_024, crate::FenceClass::None);
    let vm = world.running("a", 64, HERE);
    world.done(define(&world, vm, &["b"], |spec| spec.failover = false));
    world.lose(HERE);
    world.desire(vm, Desired::Stopped);
    assert_eq!(world.vm(vm).disks[0].path, "a.raw");
    world.done(Command::Recover {
        gone: Default::default(),
        heir: None,
        leaves_out: 0,
        says: "fire".into(),
    });
    assert_eq!(world.vm(vm).pending, None);
}

#[test]
fn concurrent_redefinition_is_rejected() {
    let (mut world, vm) = running();
    let late = define(&world, vm, &["a"], |spec| spec.vcpus = 2);
    world.done(define(&world, vm, &["a"], |spec| spec.priority = 7));
    assert!(world.refused(late).to_string().contains("another request"));
}

#[test]
fn removed_disk_is_kept_and_slots_stay() {
    let (mut world, vm) = running();
    let nvram = world.vm(vm).disks[1].clone();
    assert_eq!(nvram.bus, Bus::Nvram);
    world.done(define(&world, vm, &["a", "b"], |_| ()));
    let other = Command::CreateVm {
        name: name("other"),
        spec: pc(|_| ()),
        disks: vec![disk("b")],
        desired: Desired::Stopped,
    };
    assert!(
        world
            .refused(other)
            .to_string()
            .contains("already a disk of a")
    );
    world.done(define(&world, vm, &["b"], |spec| *spec = pc(|_| ())));
    assert!(world.state.leftovers.is_empty(), "its guest has it still");
    stop(&mut world, vm);
    let disks = &world.vm(vm).disks;
    assert_eq!(
        (disks[0].path.as_str(), disks[0].slot, disks[1].id),
        ("b.raw", Some(1), nvram.id)
    );
    let left: Vec<_> = world
        .state
        .leftovers
        .values()
        .map(|left| (left.path.as_str(), left.keep))
        .collect();
    assert_eq!(left, [("a.raw", true)]);
}

#[test]
fn pause_survives_migration_not_failover() {
    let (mut world, vm) = running();
    let request = |action| Command::Wish { vm, wish: action };
    world.done(request(PowerAction::Pause));
    let (migration, _) = world.migrate(vm, THERE);
    assert_eq!(
        world.refused(request(PowerAction::Reset)),
        Rejection::AlreadyMigrating { vm, migration }
    );
    world.cutover(migration);
    world.activate(vm);
    assert!(world.vm(vm).wishes.paused);
    world.lose(THERE);
    world.start(vm, HERE);
    assert_eq!(world.vm(vm).wishes, PowerRequests::default());
}

#[test]
fn only_recent_reboot_request_restarts() {
    for (action, after_ms, then) in [
        (PowerAction::Reboot, 0, Desired::Running),
        (PowerAction::Reboot, 86_400_000, Desired::Stopped),
        (PowerAction::Shutdown, 0, Desired::Stopped),
    ] {
        let (mut world, vm) = running();
        world.done(Command::Wish { vm, wish: action });
        world.now_ms += after_ms;
        release(&mut world, vm, ReleaseReason::GuestShutDown);
        assert_eq!(world.vm(vm).desired, then, "{action:?}, {after_ms} ms");
    }
}

#[test]
fn network_in_use_keeps_its_vlan() {
    let (mut world, _) = running();
    let set = |network| Command::SetNetwork {
        name: name("dmz"),
        network,
    };
    world.refused(set(Some(network(Some(4_095)))));
    world.done(set(Some(network(Some(7)))));
    let nic = NicSpec {
        bridge: "dmz".into(),
        mac: "52:54:00:00:00:01".into(),
        ..NicSpec::default()
    };
    world.running_with(
        "b",
        VmSpec {
            nics: vec![nic.clone()],
            ..pc(|_| ())
        },
        HERE,
    );
    world.refused(set(Some(network(Some(8)))));
    world.refused(set(None));
    let mut wider = network(Some(7));
    wider.elsewhere.insert(THERE, "vmbr1".into());
    world.done(set(Some(wider)));
    assert_eq!(
        [HERE, THERE].map(|node| world.state.port_of(&nic, node)),
        [("br0", Some(7)), ("vmbr1", Some(7))]
    );
}

/// Creates a stopped VM after requesting a memory snapshot.
fn remembered(is_saved: bool) -> (World, VmId, SnapshotId) {
    let (world, vm) = running();
    remember(world, vm, is_saved)
}

fn remember(mut world: World, vm: VmId, is_saved: bool) -> (World, VmId, SnapshotId) {
    world.done(snapshot(
        vm,
        SnapshotChange::TakeWithMemory { name: name("s") },
    ));
    assert_eq!(
        world.refused(Command::Wish {
            vm,
            wish: PowerAction::Reset
        }),
        Rejection::Saving { vm }
    );
    let (id, token, until) = (
        world.vm(vm).snapshots[0].id,
        world.token(vm),
        world.state.applied,
    );
    world.done(snapshot(vm, SnapshotChange::Made { token, until }));
    world.done(snapshot(
        vm,
        SnapshotChange::Kept {
            token,
            snapshots: vec![id],
            saved: is_saved.then_some(id),
            quiesce: None,
        },
    ));
    stop(&mut world, vm);
    (world, vm, id)
}

#[test]
fn memory_resumes_once_per_revert() {
    let (mut world, vm, id) = remembered(true);
    world.done(snapshot(vm, SnapshotChange::Resume { snapshot: id }));
    world.desire(vm, Desired::Running);
    let token = world.start(vm, HERE);
    world.done(snapshot(vm, SnapshotChange::Reverted { token }));
    world.lose(HERE);
    let next = world.start(vm, THERE);
    world.refused(snapshot(vm, SnapshotChange::Resumed { token }));
    assert_eq!(world.vm(vm).resumes_from, Some(id), "nothing has run yet");
    world.done(snapshot(vm, SnapshotChange::Resumed { token: next }));
    assert_eq!(world.vm(vm).resumes_from, None);
}

#[test]
fn resume_needs_memory_and_same_hardware() {
    for (is_saved, words) in [
        (false, "does not include memory"),
        (true, "has changed since"),
    ] {
        let (mut world, vm, id) = remembered(is_saved);
        world.done(define(&world, vm, &["a"], |spec| spec.vcpus = 2));
        let refused = world.refused(snapshot(vm, SnapshotChange::Resume { snapshot: id }));
        assert!(refused.to_string().contains(words), "{refused}");
        world.done(snapshot(vm, SnapshotChange::Revert { snapshot: id }));
    }
}

#[test]
fn a_refused_resume_hides_the_serial_number_from_level_5() {
    for (level, is_shown) in [(4, true), (5, false)] {
        let mut world = World::with_qemus(&[Some(qemu(10))]);
        let spec = pc(|pc| pc.smbios_serial = Some("planted".into()));
        let vm = world.running_with("a", spec, HERE);
        let token = world.token(vm);
        world.done(Command::DisksMade { vm, token });
        let (mut world, vm, id) = remember(world, vm, true);
        world.done(define(&world, vm, &["a"], |spec| spec.vcpus = 2));
        world.state.level = level;
        let refused = world.refused(snapshot(vm, SnapshotChange::Resume { snapshot: id }));
        let text = refused.to_string();
        assert!(text.contains("has changed since"), "{text}");
        assert_eq!(text.contains("planted"), is_shown, "{text}");
    }
}

#[test]
fn pending_disk_follows_storage_migration() {
    let mut world = World::new(2, 1_024);
    world.add_local_volume("here", HERE);
    let there = world.add_local_volume("there", THERE);
    let vm = world.running("a", 64, HERE);
    let mut command = define(&world, vm, &["a", "b"], |_| ());
    if let Command::DefineVm { disks, .. } = &mut command {
        (disks[1].volume, disks[1].path) = (name("here"), String::new());
    }
    world.done(command);
    let migration = world.move_storage(vm, THERE, there);
    world.cutover(migration);
    stop(&mut world, vm);
    let volumes: Vec<_> = world.vm(vm).disks.iter().map(|disk| disk.volume).collect();
    assert_eq!(volumes, [there, there]);
    let stranded = |node| world.state.stranded_without(node).count();
    assert_eq!((stranded(HERE), stranded(THERE)), (0, 1));
}
