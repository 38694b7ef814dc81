use crate::ids::{NodeId, SnapshotId, VmId};
use crate::replicated::command::Command;
use crate::replicated::state::{
    Device, HardwareRevision, HotplugStep, SnapshotChange, SnapshotKind,
};
use crate::testing::{World, disk, name, pc, qemu};

const HERE: NodeId = NodeId(1);

fn running() -> (World, VmId) {
    let mut world = World::with_qemus(&[Some(qemu(10)), Some(qemu(10))]);
    let spec = pc(|pc| pc.hardware_revision = HardwareRevision::V4);
    let vm = world.running_with("a", spec, HERE);
    let token = world.token(vm);
    world.done(Command::DisksMade { vm, token });
    (world, vm)
}

fn request(world: &mut World, vm: VmId, label: &str) -> SnapshotId {
    let (name, keeps) = (name(label), SnapshotKind::Contents);
    let change = SnapshotChange::Take { name, keeps };
    world.done(Command::Snapshot { vm, change });
    SnapshotId::of(world.state.applied)
}

/// Reports, as the owner, that the requested snapshots are taken.
fn confirm(world: &mut World, vm: VmId) {
    let (token, until) = (world.token(vm), world.state.applied);
    let change = SnapshotChange::Made { token, until };
    world.done(Command::Snapshot { vm, change });
    let change = SnapshotChange::Kept {
        token,
        snapshots: world.vm(vm).kept_up(),
        saved: None,
        quiesce: None,
    };
    world.done(Command::Snapshot { vm, change });
}

fn take(world: &mut World, vm: VmId, label: &str) -> SnapshotId {
    let id = request(world, vm, label);
    confirm(world, vm);
    id
}

fn define(world: &World, vm: VmId, disks: &[&str]) -> Command {
    let known = world.vm(vm);
    Command::DefineVm {
        vm,
        expects: known.defined,
        name: known.name.clone(),
        spec: known.wanted().spec,
        disks: disks.iter().map(|label| disk(label)).collect(),
    }
}

/// Hot-adds the one disk of `disks` that the VM lacks.
fn hot_add(world: &mut World, vm: VmId, disks: &[&str]) {
    world.done(define(world, vm, disks));
    let changes = world.state.device_changes(world.vm(vm));
    let device: Device = changes.next_addition(world.vm(vm)).unwrap();
    let defined = world.vm(vm).defined;
    let attach = HotplugStep::Attach { device, defined };
    for step in [HotplugStep::Prepare, attach, HotplugStep::Attached] {
        let token = world.token(vm);
        world.done(Command::Hotplug { vm, token, step });
    }
    world.activate(vm);
}

#[test]
fn growth_waits_for_a_requested_snapshot_and_keeps_it() {
    let (mut world, vm) = running();
    let before = world.vm(vm).disks[0].size_bytes;
    let id = request(&mut world, vm, "s");
    let (disk, size_bytes) = (0, 2 * before);
    world.done(Command::GrowDisk {
        vm,
        disk,
        size_bytes,
    });
    assert_eq!(world.vm(vm).growth(), None);
    confirm(&mut world, vm);
    assert_eq!(world.vm(vm).growth().unwrap().sizes, [size_bytes]);
    let snapshot = world.vm(vm).snapshot(id).unwrap();
    assert!(!snapshot.deleted && !world.vm(vm).matches_snapshot(snapshot));
    assert_eq!(snapshot.file_of(0).unwrap().1, before);
}

#[test]
fn snapshots_follow_their_disks_when_one_is_inserted() {
    let (mut world, vm) = running();
    hot_add(&mut world, vm, &["a", "c"]);
    let id = take(&mut world, vm, "s");
    hot_add(&mut world, vm, &["a", "b", "c"]);
    let snapshot = world.vm(vm).snapshot(id).unwrap();
    let first_letter = |number| snapshot.file_of(number).map(|(file, _)| &file.path[..1]);
    assert_eq!([0, 1, 2].map(first_letter), [Some("a"), None, Some("c")]);

    for disks in [&["a", "b"][..], &["b", "a", "c"]] {
        let refused = world.refused(define(&world, vm, disks)).to_string();
        assert!(refused.contains("a snapshot includes"), "{refused}");
    }
    world.done(define(&world, vm, &["a", "c"]));
}

#[test]
fn later_disk_does_not_write_a_retired_snapshot() {
    let (mut world, vm) = running();
    let old = take(&mut world, vm, "old");
    hot_add(&mut world, vm, &["a", "b"]);
    let new = take(&mut world, vm, "new");
    let token = world.token(vm);
    let retire = crate::replicated::state::MergeChange::Retire {
        token,
        snapshots: vec![new],
    };
    let delete = SnapshotChange::Delete { snapshot: new };
    for change in [delete, SnapshotChange::Merge(retire)] {
        world.done(Command::Snapshot { vm, change });
    }
    let opened = |number| -> Vec<SnapshotId> {
        let files = world.vm(vm).written_snapshots_of(number);
        files.iter().map(|(snapshot, ..)| snapshot.id).collect()
    };
    assert_eq!((opened(0), opened(1)), (vec![new, old], vec![]));
}

#[test]
fn moving_only_a_later_disk_keeps_the_snapshots() {
    let (mut world, vm) = running();
    take(&mut world, vm, "s");
    hot_add(&mut world, vm, &["a", "b"]);
    let mut along = world.vm(vm).clone();
    along.disks[1].made = false;
    assert_eq!(world.state.destination_snapshot_files(&along), []);
    let moved = world.vm(vm).with_moved_files(&along.disks);
    assert_eq!(moved.snapshots, world.vm(vm).snapshots);
}

#[test]
fn disks_stay_as_they_are_while_they_are_copied() {
    let (mut world, vm) = running();
    let change = SnapshotChange::TakeTemporary { name: name("t") };
    world.done(Command::Snapshot { vm, change });
    confirm(&mut world, vm);
    let grow = Command::GrowDisk {
        vm,
        disk: 0,
        size_bytes: 2 * world.vm(vm).disks[0].size_bytes,
    };
    for command in [grow, define(&world, vm, &["a", "b"])] {
        let refused = world.refused(command).to_string();
        assert!(refused.contains("is reading the disks"), "{refused}");
    }
}
