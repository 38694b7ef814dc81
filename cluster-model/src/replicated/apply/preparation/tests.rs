//! Tests the preparation of stopped VMs' disks in the log.

use crate::ids::{NodeId, Token, VmId};
use crate::replicated::command::{Command, PreparationStep};
use crate::replicated::state::{
    Desired, DiskSpec, FenceClass, NodeRole, SnapshotChange, SnapshotKind, VolumeListing,
};
use crate::scheduling::failover;
use crate::scheduling::fleet::Observed;
use crate::testing::{World, disk, name};
use crate::{Incarnation, PreparationStatus};

fn stopped(nodes: u64) -> (World, VmId) {
    let mut world = World::new(nodes, 1_024);
    let vm = world.create_stopped("db", disk("db"));
    (world, vm)
}

fn preparer(world: &World, vm: VmId) -> Option<NodeId> {
    world.state.preparing_node(world.vm(vm))
}

fn obstacle(world: &World, vm: VmId) -> String {
    match world.state.preparation_status(world.vm(vm)) {
        Some(PreparationStatus::Blocked(why)) => crate::worded(&why),
        other => panic!("{other:?}"),
    }
}

/// Begins an attempt, and returns its node and the report of its success.
fn begin(world: &mut World, vm: VmId) -> (NodeId, Command) {
    let (node, expects) = (preparer(world, vm).unwrap(), world.token(vm));
    let above = None;
    let step = PreparationStep::Begin {
        node,
        expects,
        above,
    };
    world.done(Command::Prepare { vm, step });
    assert!(world.token(vm) > expects);
    let disks = world.vm(vm).disks.iter();
    let disks = disks.map(|it| {
        (
            it.id,
            it.grows_to.filter(|_| it.made).unwrap_or(it.size_bytes),
        )
    });
    let step = PreparationStep::Finish {
        node,
        expects: world.token(vm),
        disks: disks.collect(),
    };
    (node, Command::Prepare { vm, step })
}

fn complete(world: &mut World, vm: VmId) {
    let (_, finish) = begin(world, vm);
    world.done(finish);
}

fn request(world: &mut World, vm: VmId) {
    let step = PreparationStep::Request;
    world.done(Command::Prepare { vm, step });
}

fn grow(world: &mut World, vm: VmId, size_bytes: u64) {
    world.done(Command::GrowDisk {
        vm,
        disk: 0,
        size_bytes,
    });
}

fn add_disk(world: &World, vm: VmId) -> Command {
    let known = world.vm(vm);
    Command::DefineVm {
        vm,
        expects: known.defined,
        name: known.name.clone(),
        spec: known.spec.clone(),
        disks: vec![
            disk("db"),
            DiskSpec::new(name("shared"), String::new(), 1 << 20),
        ],
    }
}

#[test]
fn prepared_vm_takes_a_snapshot_without_a_start() {
    let (mut world, vm) = stopped(3);
    let (name, keeps) = (name("s"), SnapshotKind::Contents);
    let change = SnapshotChange::Take { name, keeps };
    let snapshot = Command::Snapshot { vm, change };
    let refused = world.refused(snapshot.clone()).to_string();
    assert!(refused.contains("clusterctl vm prepare db"), "{refused}");
    complete(&mut world, vm);
    assert_eq!(preparer(&world, vm), None);
    assert_eq!(world.vm(vm).ownership.owner, None);
    world.done(snapshot);
}

#[test]
fn report_covers_only_the_disks_of_its_attempt() {
    let (mut world, vm) = stopped(1);
    let (_, finish) = begin(&mut world, vm);
    world.done(add_disk(&world, vm));
    grow(&mut world, vm, 8 << 20);
    world.done(finish.clone());
    let disks = &world.vm(vm).disks;
    assert!(disks[0].made && !disks[1].made);
    assert_eq!(disks[0].size_bytes, 1 << 20);
    world.refused(finish);
    complete(&mut world, vm);
    assert_eq!(world.vm(vm).disks[0].size_bytes, 8 << 20);
    assert!(!world.vm(vm).has_unprepared_disks());
}

#[test]
fn interrupted_resize_is_void_and_must_settle() {
    let (mut world, vm) = stopped(3);
    complete(&mut world, vm);
    grow(&mut world, vm, 2 << 20);
    let (lost, late) = begin(&mut world, vm);
    assert!(!world.vm(vm).ownership.settle);
    let mut started = world.clone();
    world.lose(lost);
    let (other, finish) = begin(&mut world, vm);
    assert!(other != lost && world.vm(vm).ownership.settle);
    world.refused(late.clone());
    world.done(finish);

    started.desire(vm, Desired::Running);
    let starts = |world: &World| {
        let plan = failover::plan(&world.state, &Observed::default());
        (plan.iter()).any(|command| matches!(command, Command::StartVm { .. }))
    };
    assert!(!starts(&started), "a start waits for a live attempt");
    started.lose(lost);
    assert!(starts(&started));
    started.start(vm, other);
    assert!(started.vm(vm).ownership.settle);
    started.refused(late);
}

#[test]
fn every_node_tries_before_the_preparation_is_suspended() {
    for (nodes, attempts) in [(1, 3), (3, 3)] {
        let (mut world, vm) = stopped(nodes);
        let mut tried = Vec::new();
        while preparer(&world, vm).is_some() {
            let (node, _) = begin(&mut world, vm);
            let step = PreparationStep::Abandon {
                node,
                expects: world.token(vm),
                failure: Some("no space".into()),
            };
            world.done(Command::Prepare { vm, step });
            tried.push(node);
        }
        assert_eq!(tried.len(), attempts);
        assert!(world.state.nodes.keys().all(|node| tried.contains(node)));
        let why = obstacle(&world, vm);
        assert!(
            why.contains("no space") && why.contains("vm prepare db"),
            "{why}"
        );
        request(&mut world, vm);
        complete(&mut world, vm);
    }
}

#[test]
fn learner_does_not_replace_a_lost_voter() {
    let (mut world, vm) = stopped(1);
    let learner = world.let_in("l1", NodeRole::Learner);
    world.register(learner, Incarnation(1), 1_024);
    world.lose(NodeId(1));
    assert_eq!(preparer(&world, vm), None);
    world.add_local_volume("own", learner);
    let own = DiskSpec::new(name("own"), String::new(), 1 << 20);
    let local = world.create_stopped("local", own);
    assert_eq!(preparer(&world, local), Some(learner));
}

/// Recovers the cluster, and reports the VM's file under this token, if any.
fn recover(world: &mut World, vm: VmId, file: Option<Token>) {
    world.recover();
    let path = world.vm(vm).disks[0].path.clone();
    let listing = VolumeListing {
        files: (file.map(|token| (path, (1 << 20, token))).into_iter()).collect(),
        ..Default::default()
    };
    world.done(
        world
            .state
            .compare_volume(world.volume(), &listing, &Default::default()),
    );
}

#[test]
fn disks_from_before_a_recovery_or_upgrade_wait_for_a_request() {
    let (mut recovered, vm) = stopped(1);
    recover(&mut recovered, vm, None);
    grow(&mut recovered, vm, 2 << 20);
    assert!(obstacle(&recovered, vm).contains("--unused"));
    let mut upgraded = World::new(1, 1_024);
    upgraded.state.level = 3;
    let old = upgraded.create_stopped("db", disk("db"));
    assert_eq!(upgraded.state.preparation_status(upgraded.vm(old)), None);
    upgraded.done(Command::RaiseLevel { to: 4 });
    for (mut world, vm) in [(recovered, vm), (upgraded, old)] {
        assert!(obstacle(&world, vm).contains("vm prepare db"));
        request(&mut world, vm);
        complete(&mut world, vm);
    }
}

#[test]
fn recovered_vm_needs_acceptance_only_if_its_file_was_claimed() {
    let (mut world, vm) = stopped(1);
    complete(&mut world, vm);
    let (mut claimed, token) = (world.clone(), world.token(vm));
    recover(&mut world, vm, Some(token));
    world.done(add_disk(&world, vm));

    recover(&mut claimed, vm, token.next());
    let refused = claimed.refused(add_disk(&claimed, vm)).to_string();
    assert!(refused.contains("vm set db --accept-disks"), "{refused}");
    claimed.accept_disks(vm);
    claimed.done(add_disk(&claimed, vm));
}

#[test]
fn disks_without_a_fence_change_once_their_host_is_off() {
    let mut world = World::with_fence(3, 1_024, FenceClass::None);
    let (node, incarnation) = (NodeId(2), Incarnation(1));
    let vm = world.running("db", 64, node);
    let token = world.token(vm);
    world.done(Command::DisksMade { vm, token });
    world.lose(node);
    world.desire(vm, Desired::Stopped);
    grow(&mut world, vm, 2 << 20);
    world.accept_disks(vm);
    let refused = world.refused(add_disk(&world, vm)).to_string();
    for why in [refused, obstacle(&world, vm)] {
        assert!(why.contains("clusterctl node confirm-off"), "{why}");
    }
    world.done(Command::HostOff {
        node,
        incarnation,
        says: String::new(),
    });
    complete(&mut world, vm);
    assert_eq!(world.vm(vm).disks[0].size_bytes, 2 << 20);
}

#[test]
fn removing_a_lost_host_does_not_prove_that_it_is_off() {
    let mut world = World::with_fence(3, 1_024, FenceClass::None);
    let (node, mut pinned) = (NodeId(2), crate::testing::spec(64));
    pinned.failover = false;
    let vm = world.running_with("db", pinned, node);
    let token = world.token(vm);
    world.done(Command::DisksMade { vm, token });
    world.lose(node);
    world.desire(vm, Desired::Stopped);
    world.state.voters.remove(&node);
    // From level 6, the removal waits for the confirmation.
    world.state.level = 5;
    world.done(Command::RemoveNode { node });
    grow(&mut world, vm, 2 << 20);
    grow(&mut world, vm, 3 << 20);
    assert!(obstacle(&world, vm).contains("vm set db --accept-disks"));
    world.accept_disks(vm);
    complete(&mut world, vm);
}

#[test]
fn disk_stays_while_its_file_is_being_created() {
    let (mut world, vm) = stopped(1);
    let (_, finish) = begin(&mut world, vm);
    let mut removal = add_disk(&world, vm);
    if let Command::DefineVm { disks, .. } = &mut removal {
        disks.remove(0);
    }
    world.refused(removal.clone());
    world.done(finish);
    world.done(removal);
    assert!(world.state.leftovers.values().all(|file| file.keep));
}
