//! Tests that the trash keeps files for the promised time, and that a VM returns with its snapshots and rules.

use std::collections::BTreeMap;

use super::*;
use crate::replicated::rules::placement::may_run;
use crate::replicated::settings::Settings;
use crate::replicated::state::{Rule, Vm};
use crate::storage::trash::{Deletion, InvalidRetention, NoRoom, check_retention};

fn pass(world: &mut World, elapsed_s: u32) {
    let since = world.state.applied;
    age(world, since, elapsed_s);
}

fn take_snapshot(world: &mut World, vm: VmId, label: &str, keeps: SnapshotKind) {
    let name = name(label);
    let change = SnapshotChange::Take { name, keeps };
    world.done(Command::Snapshot { vm, change });
}

/// Creates a VM with two disks, a snapshot and a change tracker.
fn with_snapshot(world: &mut World) -> VmId {
    let vm = made(world, creation("db", vec![disk("a"), disk("b")]));
    take_snapshot(world, vm, "before", SnapshotKind::Contents);
    take_snapshot(world, vm, "tracker", SnapshotKind::Changes);
    vm
}

fn set_rule(world: &mut World, label: &str, rule: Option<Rule>) {
    let name = name(label);
    world.done(Command::SetRule { name, rule });
}

#[test]
fn a_later_retention_extends_the_promise_but_never_shortens_it() {
    for (later_s, kept_s) in [(3, RETENTION_S), (2 * RETENTION_S, 2 * RETENTION_S)] {
        let mut world = with_trash(FenceClass::GidToken);
        create_and_delete(&mut world, "db");
        world.settings(|it| it.trash_retention_s = later_s);
        pass(&mut world, kept_s - 1);
        assert_eq!(trash(&world), ["db.raw"]);
        pass(&mut world, 1);
        assert_eq!(doomed(&world), ["db.raw"]);
    }
}

#[test]
fn the_trash_cannot_be_turned_off() {
    let mut world = with_trash(FenceClass::GidToken);
    assert_eq!(
        check_retention(&world.state, 0),
        Err(InvalidRetention::Zero)
    );
    let settings = Settings {
        trash_retention_s: 0,
        ..world.state.settings.clone()
    };
    assert_refused(&mut world, Command::SetSettings { settings }, "--purge");
}

#[test]
fn finalizing_protects_the_files_in_the_trash() {
    let mut world = with_trash(FenceClass::GidToken);
    world.state.level = 5;
    create_and_delete(&mut world, "db");
    assert_eq!(
        check_retention(&world.state, 3),
        Err(InvalidRetention::Shortens)
    );
    world.done(Command::RaiseLevel { to: 6 });
    assert_eq!(check_retention(&world.state, 3), Ok(()));
    world.settings(|it| it.trash_retention_s = 3);
    pass(&mut world, RETENTION_S - 1);
    assert_eq!(trash(&world), ["db.raw"]);
}

#[test]
fn finalizing_gives_a_cluster_a_trash() {
    let mut world = World::new(1, 1_024);
    world.state.level = 5;
    world.settings(|it| (it.full_copies, it.skip_space_check) = (true, true));
    let vm = made(&mut world, creation("db", vec![disk("db")]));
    let deletion = Deletion::of_vm(&world.state, world.vm(vm));
    assert_eq!(
        deletion.check(&world.state, &BTreeMap::new()),
        Err(NoRoom::NoTrash)
    );
    world.done(Command::RaiseLevel { to: 6 });
    let settings = &world.state.settings;
    assert_eq!(settings.trash_retention_s, 3 * 86_400);
    assert!(!settings.full_copies && !settings.skip_space_check);
}

#[test]
fn a_deletion_needs_room_and_displaces_no_file() {
    let mut world = with_trash(FenceClass::GidToken);
    let vm = made(&mut world, creation("db", vec![disk("db")]));
    let check = |world: &World, free_bytes| {
        let space = BTreeMap::from([(world.volume(), (100, free_bytes))]);
        Deletion::of_vm(&world.state, world.vm(vm)).check(&world.state, &space)
    };
    assert_eq!(check(&world, 5), Ok(()));
    assert!(matches!(check(&world, 4), Err(NoRoom::AlmostFull { .. })));

    create_and_delete(&mut world, "z");
    let (key, file) = world.state.leftovers.pop_last().unwrap();
    let copies = (0..=TRASH_FILES_MAX).map(|number| (format!("{key}{number}"), file.clone()));
    world.state.leftovers.extend(copies);
    assert_eq!(check(&world, 5), Err(NoRoom::TooManyFiles));
    pass(&mut world, 1);
    assert!(doomed(&world).is_empty());
}

#[test]
fn snapshots_and_a_pending_revert_return_with_their_vm() {
    let mut world = with_trash(FenceClass::GidToken);
    let vm = with_snapshot(&mut world);
    let known = world.state.vms.get_mut(&vm).unwrap();
    known.reverts_to = Some(known.snapshots[0].id);
    let snapshot = known.snapshots[0].clone();
    let deletion = delete(&mut world, vm);
    assert_eq!((trash(&world).len(), doomed(&world).len()), (4, 2));
    let alone = restore_file(&world, &snapshot.files[0].path);
    assert_refused(&mut world, alone, "restore --vm db");

    let vm = made(&mut world, restore(deletion, "db"));
    assert_eq!(world.vm(vm).reverts_to, Some(snapshot.id));
    assert_eq!(world.vm(vm).snapshots, [snapshot]);
    assert!(trash(&world).is_empty());
}

#[test]
fn the_snapshots_of_kept_disks_go_to_the_trash() {
    let mut world = with_trash(FenceClass::GidToken);
    let (vm, keep_disks) = (with_snapshot(&mut world), true);
    world.done(Command::DeleteVm { vm, keep_disks });
    assert_eq!(trash(&world).len(), 2);
    let deletion = world.state.applied;
    let vm = made(&mut world, restore(deletion, "db"));
    assert_eq!(world.vm(vm).snapshots.len(), 1);
}

#[test]
fn another_vm_gets_a_disk_only_after_its_snapshots_are_purged() {
    let mut world = with_trash(FenceClass::GidToken);
    let vm = with_snapshot(&mut world);
    let snapshot = world.vm(vm).snapshots[0].files[0].path.clone();
    let deletion = delete(&mut world, vm);
    world.done(restore_file(&world, "b.raw"));
    let existing = DiskSpec {
        source: DiskSource::Existing,
        ..disk("b")
    };
    let other = creation("other", vec![existing]);
    assert_refused(&mut world, other.clone(), &snapshot);
    world.done(empty(&world, Some(&snapshot)));
    let (vm, keep_disks) = (made(&mut world, other), true);
    world.done(Command::DeleteVm { vm, keep_disks });
    let vm = made(&mut world, restore(deletion, "db"));
    assert!(world.vm(vm).snapshots.is_empty());
    world.done(Command::Trash(TrashCommand::PurgeVm { vm }));
    assert!(trash(&world).is_empty());
}

#[test]
fn a_restored_vm_has_its_rules() {
    let mut world = with_trash(FenceClass::GidToken);
    let [db, web] = ["db", "web"].map(|it| made(&mut world, creation(it, vec![disk(it)])));
    let licensed = |vm| Rule::PossibleOwners {
        vm,
        nodes: [NodeId(2)].into(),
    };
    let apart = |vm| Rule::AntiAffinity {
        vms: [vm, web].into(),
    };
    set_rule(&mut world, "licensed", Some(licensed(db)));
    set_rule(&mut world, "apart", Some(apart(db)));
    let record = world.vm(db).clone();
    let deletion = delete(&mut world, db);
    set_rule(&mut world, "apart", Some(apart(db)));
    assert_eq!(world.state.member_name(db), "db");

    // A VM that arrives from another cluster is placed before it has a record.
    let arriving = Vm {
        id: VmId(u64::MAX),
        spec: crate::VmSpec {
            uuid: Some(record.uuid()),
            ..record.spec.clone()
        },
        ..record
    };
    let allows = |node| may_run(&world.state, &arriving, &world.state.nodes[&NodeId(node)]).is_ok();
    assert_eq!([allows(1), allows(2)], [false, true]);

    made(&mut world, creation("db", Vec::new()));
    let restored = made(&mut world, restore(deletion, "old"));
    let rules: Vec<_> = world.state.rules.values().cloned().collect();
    assert_eq!(rules, [apart(restored), licensed(restored)]);
    assert!(world.state.scheduling.absent_members.is_empty());
}

#[test]
fn an_absent_vm_is_forgotten_with_its_last_rule() {
    let mut world = with_trash(FenceClass::GidToken);
    let vm = made(&mut world, creation("db", vec![disk("db")]));
    let nodes = [NodeId(2)].into();
    set_rule(
        &mut world,
        "near",
        Some(Rule::PreferredOwners { vm, nodes }),
    );
    delete(&mut world, vm);
    set_rule(&mut world, "near", None);
    assert!(world.state.scheduling.absent_members.is_empty());
}

#[test]
fn a_kept_disk_that_is_deleted_later_returns_with_its_vm() {
    let mut world = with_trash(FenceClass::GidToken);
    let (vm, keep_disks) = (with_snapshot(&mut world), true);
    let (disk, token) = (world.vm(vm).disks[0].clone(), world.token(vm));
    world.done(Command::DeleteVm { vm, keep_disks });
    let deletion = world.state.applied;
    world.done(Command::LeaveFile {
        volume: disk.volume,
        path: disk.path.clone(),
        size_bytes: disk.size_bytes,
        token,
        keep: false,
    });
    assert!(trash(&world).contains(&disk.path.as_str()));
    let vm = made(&mut world, restore(deletion, "db"));
    assert_eq!(world.vm(vm).snapshots.len(), 1);
}

#[test]
fn a_vm_whose_network_was_removed_returns_disconnected() {
    let mut world = with_trash(FenceClass::GidToken);
    let set = |network| Command::SetNetwork {
        name: name("prod"),
        network,
    };
    world.done(set(Some(crate::testing::network(Some(20)))));
    let nic = |bridge: &str, number: u8| crate::replicated::state::NicSpec {
        bridge: bridge.into(),
        mac: format!("52:54:00:00:00:0{number}"),
        ..Default::default()
    };
    let create = Command::CreateVm {
        name: name("db"),
        spec: crate::VmSpec {
            nics: vec![nic("prod", 1), nic("br1", 2)],
            ..pc(|_| {})
        },
        disks: vec![disk("db")],
        desired: Desired::Stopped,
    };
    let vm = made(&mut world, create);
    let deletion = delete(&mut world, vm);
    world.done(set(None));
    let vm = made(&mut world, restore(deletion, "db"));
    let nics = &world.vm(vm).spec.nics;
    assert_eq!([nics[0].link_down, nics[1].link_down], [true, false]);
}
