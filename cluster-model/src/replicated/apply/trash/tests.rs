//! Tests the ways into and out of the trash.

mod promises;

use crate::ids::{Incarnation, LogIndex, NodeId, Token, VmId};
use crate::replicated::command::{Command, ReleaseReason, TrashCommand};
use crate::replicated::reply::Outcome;
use crate::replicated::state::trash::TRASH_FILES_MAX;
use crate::replicated::state::{
    Desired, DiskSource, DiskSpec, FenceClass, Leftover, SnapshotChange, SnapshotKind,
};
use crate::storage::trash::{ageing, to_fence, to_reclaim};
use crate::testing::{World, disk, name, pc, spec};

const RETENTION_S: u32 = 1_000;

fn with_trash(fence: FenceClass) -> World {
    let mut world = World::with_fence(3, 1_024, fence);
    world.settings(|it| it.trash_retention_s = RETENTION_S);
    world
}

fn creation(label: &str, disks: Vec<DiskSpec>) -> Command {
    Command::CreateVm {
        name: name(label),
        spec: spec(64),
        disks,
        desired: Desired::Stopped,
    }
}

/// Applies a command that creates a VM, and records that its disks exist.
fn made(world: &mut World, command: Command) -> VmId {
    let Outcome::Vm(vm) = world.done(command) else {
        panic!("no VM")
    };
    let token = world.token(vm);
    world.done(Command::DisksMade { vm, token });
    vm
}

fn delete(world: &mut World, vm: VmId) -> LogIndex {
    let keep_disks = false;
    world.done(Command::DeleteVm { vm, keep_disks });
    world.state.applied
}

fn create_and_delete(world: &mut World, label: &str) -> LogIndex {
    let vm = made(world, creation(label, vec![disk(label)]));
    delete(world, vm)
}

fn restore(deletion: LogIndex, label: &str) -> Command {
    let name = name(label);
    Command::Trash(TrashCommand::RestoreVm { deletion, name })
}

fn restore_file(world: &World, path: &str) -> Command {
    let (volume, path) = (world.volume(), path.into());
    Command::Trash(TrashCommand::RestoreFile { volume, path })
}

fn empty(world: &World, path: Option<&str>) -> Command {
    Command::Trash(TrashCommand::Empty {
        volume: world.volume(),
        through: world.state.applied,
        path: path.map(Into::into),
    })
}

fn age(world: &mut World, since: LogIndex, elapsed_s: u32) {
    world.done(Command::Trash(TrashCommand::Age { since, elapsed_s }));
}

fn trash(world: &World) -> Vec<&str> {
    world.state.trash().map(|(file, _)| &*file.path).collect()
}

fn doomed(world: &World) -> Vec<&str> {
    let files = world.state.leftovers.values();
    let files = files.filter(|file| world.state.is_to_delete(file));
    files.map(|file| &*file.path).collect()
}

fn assert_refused(world: &mut World, command: Command, words: &str) {
    let before = world.state.leftovers.clone();
    let refused = world.refused(command).to_string();
    assert!(refused.contains(words), "{refused}");
    assert_eq!(world.state.leftovers, before);
}

#[test]
fn a_restored_vm_has_its_definition_and_a_newer_token() {
    let mut world = with_trash(FenceClass::GidToken);
    let create = Command::CreateVm {
        name: name("db"),
        spec: pc(|pc| pc.tpm = true),
        disks: vec![disk("a"), disk("b")],
        desired: Desired::Stopped,
    };
    let mut vm = made(&mut world, create);
    let identity = |world: &World, vm| {
        let vm = world.vm(vm);
        let disks = vm.disks.iter();
        let disks = disks.map(|it| (it.path.clone(), it.bus, it.slot, it.since, it.made));
        (vm.uuid(), vm.spec.boot.clone(), disks.collect::<Vec<_>>())
    };
    let before = identity(&world, vm);
    for _ in 0..100 {
        let token = world.token(vm);
        let deletion = delete(&mut world, vm);
        assert_eq!((trash(&world).len(), doomed(&world).len()), (3, 0));
        let Outcome::Vm(restored) = world.done(restore(deletion, "db")) else {
            panic!("no VM")
        };
        vm = restored;
        assert_eq!(identity(&world, vm), before);
        assert!(world.token(vm) > token && world.vm(vm).ownership.settle);
        assert!(world.state.leftovers.is_empty());
        assert_refused(&mut world, restore(deletion, "twin"), "no longer");
    }
}

#[test]
fn only_disks_with_data_go_to_a_configured_trash() {
    let mut world = World::new(1, 1_024);
    create_and_delete(&mut world, "early");
    world.settings(|it| it.trash_retention_s = RETENTION_S);
    let Outcome::Vm(vm) = world.done(creation("unmade", vec![disk("unmade")])) else {
        panic!("no VM")
    };
    delete(&mut world, vm);
    let vm = made(&mut world, creation("purged", vec![disk("purged")]));
    world.done(Command::Trash(TrashCommand::PurgeVm { vm }));
    assert_eq!(doomed(&world), ["early.raw", "purged.raw", "unmade.raw"]);

    let vm = made(&mut world, creation("db", vec![disk("db")]));
    let change = SnapshotChange::Take {
        name: name("s"),
        keeps: SnapshotKind::Contents,
    };
    world.done(Command::Snapshot { vm, change });
    world.state.level = 5;
    delete(&mut world, vm);
    assert_eq!((trash(&world), doomed(&world).len()), (vec!["db.raw"], 4));
}

#[test]
fn the_setting_needs_level_4() {
    let settings = with_trash(FenceClass::GidToken).state.settings;
    assert_eq!(Command::SetSettings { settings }.level(), 4);
}

#[test]
fn a_file_is_neither_used_in_the_trash_nor_restored_after_it() {
    let mut world = with_trash(FenceClass::GidToken);
    let vm = made(&mut world, creation("db", vec![disk("a"), disk("b")]));
    let deletion = delete(&mut world, vm);
    let attach = |label| {
        let source = DiskSource::Existing;
        creation(
            label,
            vec![DiskSpec {
                source,
                ..disk(label)
            }],
        )
    };
    assert_refused(&mut world, attach("a"), "trash restore shared a.raw");
    let same_name = || creation("a", vec![disk("a")]);
    assert_refused(&mut world, same_name(), "trash empty shared a.raw");
    create_and_delete(&mut world, "db");
    made(&mut world, creation("db", Vec::new()));
    assert_refused(&mut world, restore(deletion, "db"), "db");

    world.done(empty(&world, Some("a.raw")));
    assert_eq!(doomed(&world), ["a.raw"]);
    let too_late = restore_file(&world, "a.raw");
    assert_refused(&mut world, too_late, "not in the trash");
    assert_refused(&mut world, restore(deletion, "old"), "a.raw");

    // Another disk of the same name does not complete the VM.
    let (volume, path) = (world.volume(), "a.raw".to_owned());
    let token = world.state.leftovers[&Leftover::key(volume, &path)].token;
    world.done(Command::FileGone {
        volume,
        path,
        token,
    });
    create_and_delete(&mut world, "a");
    assert_refused(&mut world, restore(deletion, "old"), "a.raw");
    world.done(restore_file(&world, "b.raw"));
    world.done(attach("b"));
}

#[test]
fn delayed_commands_spare_a_later_deletion() {
    let mut world = with_trash(FenceClass::GidToken);
    let through = create_and_delete(&mut world, "db");
    let volume = world.volume();
    let delayed = [
        empty(&world, None),
        Command::Trash(TrashCommand::Reclaim { volume, through }),
        Command::Trash(TrashCommand::Age {
            since: through,
            elapsed_s: RETENTION_S,
        }),
    ];
    let vm = made(&mut world, restore(through, "db"));
    delete(&mut world, vm);
    for command in delayed {
        world.done(command);
        assert_eq!(trash(&world), ["db.raw"]);
    }
}

#[test]
fn files_expire_by_measured_time_only() {
    let mut world = with_trash(FenceClass::GidToken);
    assert_eq!(ageing(&world.state, LogIndex(1), u32::MAX), None);
    let since = create_and_delete(&mut world, "a");
    assert_eq!(ageing(&world.state, since, 99), None);
    create_and_delete(&mut world, "b");
    // Two leaders report the same period, with clocks that are years ahead and behind.
    for now_ms in [u64::MAX / 2, 0] {
        world.now_ms = now_ms;
        world.done(ageing(&world.state, since, RETENTION_S - 1).unwrap());
        assert_eq!(trash(&world), ["a.raw", "b.raw"]);
    }
    let since = world.state.applied;
    age(&mut world, since, 1);
    assert_eq!(
        (doomed(&world), trash(&world)),
        (vec!["a.raw"], vec!["b.raw"])
    );
}

#[test]
fn a_full_volume_gives_up_its_oldest_files() {
    let mut world = with_trash(FenceClass::GidToken);
    let [c, b, a] = ["c", "b", "a"].map(|label| {
        world.now_ms /= 2;
        create_and_delete(&mut world, label)
    });
    let volume = world.volume();
    assert_eq!(to_reclaim(&world.state, volume, 100 << 20, 0), None);
    world.running("guest", 64, NodeId(1));
    for (size_mib, free_mib, expected) in [
        (100, 5, None),
        (100, 4, Some(c)),
        (100, 3, Some(b)),
        (100, 0, Some(a)),
        (0, 0, None),
        (100 << 20, 200 << 10, None),
    ] {
        let through = to_reclaim(&world.state, volume, size_mib << 20, free_mib << 20);
        assert_eq!(through, expected, "{free_mib} of {size_mib}");
    }
    world.done(Command::Trash(TrashCommand::Reclaim { volume, through: b }));
    assert_eq!(trash(&world), ["a.raw"]);
}

#[test]
fn the_number_of_files_is_bounded_below_level_6() {
    let mut world = with_trash(FenceClass::GidToken);
    world.state.level = 5;
    create_and_delete(&mut world, "oldest");
    let since = create_and_delete(&mut world, "z");
    let (key, file) = world.state.leftovers.pop_last().unwrap();
    let copies = (0..TRASH_FILES_MAX).map(|number| (format!("{key}{number}"), file.clone()));
    world.state.leftovers.extend(copies);
    world.done(ageing(&world.state, since, 1).unwrap());
    assert_eq!(doomed(&world), ["oldest.raw"]);
    assert_eq!(trash(&world).len(), TRASH_FILES_MAX);
}

#[test]
fn a_team_that_fills_the_trash_loses_its_own_files() {
    for (level, expected) in [(4, "oldest.raw"), (5, "y.raw")] {
        let mut world = with_trash(FenceClass::GidToken);
        let [_, _, since] = ["oldest", "y", "z"].map(|vm| create_and_delete(&mut world, vm));
        for file in world.state.leftovers.values_mut() {
            if !file.path.starts_with("oldest") {
                file.tags.insert(name("shop"));
            }
        }
        let (key, file) = world.state.leftovers.pop_last().unwrap();
        let copies = (1..TRASH_FILES_MAX).map(|number| (format!("{key}{number}"), file.clone()));
        world.state.leftovers.extend(copies);
        world.state.level = level;
        age(&mut world, since, 1);
        assert_eq!(doomed(&world), [expected]);
    }
}

#[test]
fn a_recovery_keeps_the_files_of_the_trash() {
    let mut world = with_trash(FenceClass::GidToken);
    create_and_delete(&mut world, "db");
    world.recover();
    let since = world.state.applied;
    age(&mut world, since, RETENTION_S);
    world.done(empty(&world, None));
    assert!(trash(&world).is_empty() && doomed(&world).is_empty());
    let owners = world.state.leftovers.values().map(|file| &*file.of);
    assert_eq!(owners.collect::<Vec<_>>(), ["trash/db"]);
}

#[test]
fn a_deleted_file_goes_to_the_trash_once() {
    let mut world = with_trash(FenceClass::GidToken);
    let volume = world.volume();
    let leave = |path: &str, keep| Command::LeaveFile {
        volume,
        path: path.into(),
        size_bytes: 1 << 20,
        token: Token(5),
        keep,
    };
    for path in ["old.raw", "old.raw", "old.s1-t5.snap"] {
        world.done(leave(path, false));
    }
    assert_eq!(trash(&world), ["old.raw"]);
    world.done(leave("old.raw", true));
    assert_eq!((trash(&world).len(), doomed(&world).len()), (0, 1));

    // A node may be deleting the file already.
    world.done(leave("old.raw", false));
    world.done(empty(&world, None));
    world.done(leave("old.raw", false));
    assert!(trash(&world).is_empty());
}

#[test]
fn the_original_of_a_moved_disk_stays_until_its_vm_is_purged() {
    let mut world = with_trash(FenceClass::GidToken);
    let vm = world.running("db", 64, NodeId(1));
    let local = world.add_local_volume("local", NodeId(2));
    let migration = world.move_storage(vm, NodeId(2), local);
    world.cutover(migration);
    assert!(trash(&world).is_empty());
    world.activate(vm);
    assert_eq!((trash(&world), doomed(&world)), (vec!["db.raw"], vec![]));
    let purge = || Command::Trash(TrashCommand::PurgeVm { vm });
    world.refused(purge());
    assert_eq!(trash(&world), ["db.raw"]);
    world.lose(NodeId(2));
    world.done(purge());
    assert_eq!((trash(&world).len(), doomed(&world).len()), (0, 2));
}

#[test]
fn a_purge_finds_the_originals_of_a_restored_vm() {
    let mut world = with_trash(FenceClass::GidToken);
    let vm = world.running("db", 64, NodeId(1));
    let local = world.add_local_volume("local", NodeId(2));
    let migration = world.move_storage(vm, NodeId(2), local);
    world.cutover(migration);
    world.activate(vm);
    world.done(Command::Release {
        vm,
        node: NodeId(2),
        expects: world.token(vm),
        reason: ReleaseReason::Stopped,
    });
    let deletion = delete(&mut world, vm);
    let vm = made(&mut world, restore(deletion, "db"));
    world.done(Command::Trash(TrashCommand::PurgeVm { vm }));
    assert_eq!((trash(&world).len(), doomed(&world).len()), (0, 2));
}

/// Deletes a VM whose node was lost while it ran.
fn delete_after_loss(fence: FenceClass) -> (World, LogIndex, Token) {
    let mut world = with_trash(fence);
    create_and_delete(&mut world, "clean");
    let vm = world.running("db", 64, NodeId(2));
    let token = world.token(vm);
    world.done(Command::DisksMade { vm, token });
    world.lose(NodeId(2));
    let deletion = delete(&mut world, vm);
    (world, deletion, token)
}

#[test]
fn a_lost_writer_is_fenced() {
    let (mut world, deletion, token) = delete_after_loss(FenceClass::GidToken);
    let files = to_fence(&world.state).map(|file| (&*file.path, file.token > token));
    assert_eq!(files.collect::<Vec<_>>(), [("db.raw", true)]);
    world.done(restore(deletion, "db"));
}

#[test]
fn a_writer_that_cannot_be_fenced_must_be_off() {
    let (mut world, deletion, _) = delete_after_loss(FenceClass::None);
    assert_eq!(to_fence(&world.state).count(), 0);
    for command in [restore(deletion, "db"), restore_file(&world, "db.raw")] {
        assert_refused(&mut world, command, "node confirm-off n2");
    }
    world.done(restore_file(&world, "clean.raw"));
    world.done(Command::HostOff {
        node: NodeId(2),
        incarnation: Incarnation(1),
        says: String::new(),
    });
    world.done(restore(deletion, "db"));
}

#[test]
fn retained_disk_still_restores_its_vm_from_level_5() {
    for level in [4, 5] {
        let mut world = with_trash(FenceClass::GidToken);
        world.state.level = level;
        let deletion = create_and_delete(&mut world, "db");
        world.done(restore_file(&world, "db.raw"));
        assert!(trash(&world).is_empty());
        let restored = world.ask(restore(deletion, "db")).into_result();
        assert_eq!(restored.is_ok(), level == 5);
    }
}
