use std::collections::BTreeMap;

use crate::ids::{Incarnation, NodeId, SnapshotId, Token, VmId};
use crate::node::agent::{Act, MonitorPhase, MonitorView, NodeView, decide};
use crate::replicated::command::Command;
use crate::replicated::rejection::Rejection;
use crate::replicated::state::{Desired, SnapshotChange, SnapshotKind};
use crate::testing::{World, name};

fn change(vm: VmId, change: SnapshotChange) -> Command {
    Command::Snapshot { vm, change }
}

fn take(vm: VmId, label: &str, keeps: SnapshotKind) -> Command {
    let name = name(label);
    change(vm, SnapshotChange::Take { name, keeps })
}

fn taken(world: &mut World, vm: VmId, label: &str, keeps: SnapshotKind) -> SnapshotId {
    world.done(take(vm, label, keeps));
    world.vm(vm).snapshots.last().expect("a snapshot").id
}

fn delete(vm: VmId, snapshot: SnapshotId) -> Command {
    change(vm, SnapshotChange::Delete { snapshot })
}

fn made(world: &mut World, vm: VmId) {
    let (token, until) = (world.token(vm), world.state.applied);
    world.done(Command::DisksMade { vm, token });
    world.done(change(vm, SnapshotChange::Made { token, until }));
}

#[test]
fn a_refusal_deletes_only_snapshots_that_nobody_relies_on() {
    let mut world = World::new(2, 1_024);
    let vm = world.running("db", 64, NodeId(1));
    made(&mut world, vm);
    let refuse = |world: &mut World| {
        for snapshot in Vec::from_iter(world.vm(vm).snapshots.iter().map(|it| it.id)) {
            let (token, why) = (world.token(vm), "too large".to_owned());
            world.done(change(
                vm,
                SnapshotChange::Refused {
                    token,
                    snapshot,
                    why,
                },
            ));
        }
        let left = world.vm(vm).snapshots.iter().filter(|it| !it.deleted);
        Vec::from_iter(left.map(|it| it.name.to_string()))
    };
    taken(&mut world, vm, "has-files", SnapshotKind::Contents);
    made(&mut world, vm);
    taken(&mut world, vm, "pending", SnapshotKind::Contents);
    assert_eq!(refuse(&mut world), ["has-files"]);

    taken(&mut world, vm, "at-rest", SnapshotKind::Contents);
    taken(&mut world, vm, "tracker", SnapshotKind::Changes);
    let name = name("backup");
    world.done(change(vm, SnapshotChange::TakeTemporary { name }));
    world.lose(NodeId(1));
    world.start(vm, NodeId(2));
    assert_eq!(refuse(&mut world), ["has-files", "at-rest"]);
}

/// Reports the snapshots that the monitor should maintain as maintained.
fn kept(world: &mut World, vm: VmId) -> Vec<SnapshotId> {
    let (token, snapshots) = (world.token(vm), world.vm(vm).kept_up());
    let said = snapshots.clone();
    world.done(change(
        vm,
        SnapshotChange::Kept {
            token,
            snapshots,
            saved: None,
            quiesce: None,
        },
    ));
    said
}

#[test]
fn a_revert_that_has_begun_is_finished_or_accepted() {
    let mut world = World::new(3, 1_024);
    let vm = running(&mut world);
    let snapshot = taken(&mut world, vm, "s", SnapshotKind::Contents);
    made(&mut world, vm);
    kept(&mut world, vm);
    world.lose(NodeId(1));
    let revert = change(vm, SnapshotChange::Revert { snapshot });
    world.done(revert.clone());
    world.start(vm, NodeId(2));
    let cancel = change(vm, SnapshotChange::Stay);
    let refusal = world.refused(cancel.clone()).to_string();
    assert!(refusal.contains("clusterctl vm start db"), "{refusal}");
    assert_eq!(world.vm(vm).revert_advice(), None);
    world.lose(NodeId(2));
    assert!(world.vm(vm).revert_advice().is_some());
    // A repeated request does not undo the copying.
    world.done(revert);
    let refusal = world.refused(cancel.clone()).to_string();
    assert!(refusal.contains("partly reverted"), "{refusal}");

    let mut finished = world.clone();
    let token = finished.start(vm, NodeId(3));
    finished.done(change(vm, SnapshotChange::Reverted { token }));
    assert!(!finished.vm(vm).revert_begun);

    world.accept_disks(vm);
    world.done(cancel);
    assert_eq!(world.vm(vm).reverts_to, None);
}

fn running(world: &mut World) -> VmId {
    let vm = world.running("db", 64, NodeId(1));
    made(world, vm);
    vm
}

fn written(world: &World, vm: VmId) -> Vec<&str> {
    let written = world.vm(vm).written();
    written.map(|file| file.path.as_str()).collect()
}

/// Returns the agent's actions when the monitor maintains `snapshots`.
fn acts(world: &World, vm: VmId, snapshots: &[SnapshotId]) -> Vec<Act> {
    let view = NodeView {
        me: NodeId(1),
        incarnation: Incarnation(1),
        session_since: Some(crate::ids::LogIndex(1)),
        lease_valid: true,
        monitors: vec![MonitorView {
            vm,
            token: world.token(vm),
            nonce: 7,
            phase: MonitorPhase::Running,
            said_quiet: false,
            writes_unanswered: false,
            write_latency_p999_us: 0,
            stop_asked: false,
            undrained: false,
            reboots: 0,
            to_restart: false,
            snapshots: snapshots.to_vec(),
            migration: None,
            failure: None,
            lease_deadline_passed: false,
            attends: Default::default(),
        }],
        flows: BTreeMap::new(),
        ..NodeView::default()
    };
    decide(&world.state, &view)
}

#[test]
fn live_snapshot_waits_for_the_monitor() {
    let mut world = World::new(1, 1_024);
    let vm = running(&mut world);
    assert_eq!(acts(&world, vm, &[]), []);
    let first = taken(&mut world, vm, "one", SnapshotKind::Contents);
    let keep = [Act::KeepSnapshots {
        vm,
        token: world.token(vm),
        nonce: 7,
    }];
    assert_eq!(acts(&world, vm, &[]), keep, "its file is to be made");
    assert_eq!(written(&world, vm), ["db.raw"], "nobody writes it yet");
    made(&mut world, vm);
    assert_eq!(acts(&world, vm, &[]), keep, "its monitor is to be told");
    assert!(!world.vm(vm).snapshots[0].taken);
    assert_eq!(acts(&world, vm, &[first]), keep, "the log is to be told");
    assert_eq!(kept(&mut world, vm), [first]);
    assert!(world.vm(vm).snapshots[0].taken);
    assert_eq!(acts(&world, vm, &[first]), []);
    // The first stays writable until the monitor confirms the second.
    let second = taken(&mut world, vm, "two", SnapshotKind::Contents);
    let notes = taken(&mut world, vm, "notes", SnapshotKind::Changes);
    made(&mut world, vm);
    let token = world.token(vm);
    let disk = world.vm(vm).disks[0].id.0;
    let files = |ids: &[SnapshotId]| {
        let files = ids
            .iter()
            .map(|id| format!("db.d{disk}.s{}-{token}.snap", id.0));
        [vec!["db.raw".to_owned()], files.collect()].concat()
    };
    assert_eq!(written(&world, vm), files(&[first, second, notes]));
    assert_eq!(kept(&mut world, vm), [second, notes]);
    assert_eq!(written(&world, vm), files(&[second, notes]));
    let through = world.vm(vm).read_through(first).expect("a snapshot");
    let through: Vec<SnapshotId> = through.iter().map(|known| known.id).collect();
    assert_eq!(through, [first, second]);
    assert_eq!(world.vm(vm).read_through(notes), None);
}

#[test]
fn pending_snapshots_are_taken_together() {
    let mut world = World::new(1, 1_024);
    let vm = running(&mut world);
    let first = taken(&mut world, vm, "one", SnapshotKind::Contents);
    let second = taken(&mut world, vm, "two", SnapshotKind::Contents);
    made(&mut world, vm);
    assert_eq!(kept(&mut world, vm), [second]);
    let known = &world.vm(vm).snapshots;
    assert!(known.iter().all(|known| known.taken) && known[0].at_ms == known[1].at_ms);
    assert_eq!(acts(&world, vm, &[second]), []);
    assert_eq!(world.vm(vm).read_through(first).map(|it| it.len()), Some(2));
}

#[test]
fn level_2_defers_deletion_in_migration() {
    let mut world = World::new(2, 1_024);
    world.state.level = 2;
    let vm = running(&mut world);
    let snapshot = taken(&mut world, vm, "a", SnapshotKind::Contents);
    made(&mut world, vm);
    kept(&mut world, vm);
    world.done(delete(vm, snapshot));
    let (migration, _) = world.migrate(vm, NodeId(2));
    kept(&mut world, vm);
    assert_eq!(world.vm(vm).snapshots.len(), 1);
    world.abort(migration);
    kept(&mut world, vm);
    assert_eq!(world.vm(vm).snapshots.len(), 0);
}

#[test]
fn offline_snapshot_is_immediate() {
    let mut world = World::new(1, 1_024);
    let vm = running(&mut world);
    let waits = taken(&mut world, vm, "waits", SnapshotKind::Contents);
    world.desire(vm, Desired::Stopped);
    let (expects, node) = (world.token(vm), NodeId(1));
    let reason = crate::ReleaseReason::Stopped;
    world.done(Command::Release {
        vm,
        node,
        expects,
        reason,
    });
    let snapshot = world.vm(vm).snapshot(waits).expect("it is there");
    assert!(snapshot.taken && !snapshot.is_made(), "its moment is now");
    let second = taken(&mut world, vm, "off", SnapshotKind::Contents);
    assert_eq!(world.vm(vm).read_through(second), Some(Vec::new()));
    assert!(!world.vm(vm).snapshots_made());
    // Nothing was written since: there is nothing to go back to.
    world.done(change(vm, SnapshotChange::Revert { snapshot: waits }));
    assert_eq!(world.vm(vm).reverts_to, None);
    world.desire(vm, Desired::Running);
    world.start(vm, node);
    assert_eq!(
        written(&world, vm).len(),
        2,
        "the newest one alone is written"
    );
}

#[test]
fn level_2_keeps_needed_deleted_snapshots() {
    let mut world = World::new(1, 1_024);
    world.state.level = 2;
    let vm = running(&mut world);
    let ids = ["a", "b", "c"].map(|label| {
        let id = taken(&mut world, vm, label, SnapshotKind::Contents);
        made(&mut world, vm);
        kept(&mut world, vm);
        id
    });
    world.done(delete(vm, ids[1]));
    assert!(matches!(
        world.refused(delete(vm, ids[1])),
        Rejection::Unknown { .. }
    ));
    kept(&mut world, vm);
    assert_eq!(world.vm(vm).snapshots.len(), 3, "`a` needs it");
    // Its name is free.
    let again = taken(&mut world, vm, "b", SnapshotKind::Changes);
    made(&mut world, vm);
    world.done(delete(vm, ids[0]));
    assert_eq!(kept(&mut world, vm), [ids[2], again]);
    let left: Vec<SnapshotId> = world
        .vm(vm)
        .snapshots
        .iter()
        .map(|known| known.id)
        .collect();
    assert_eq!(left, [ids[2], again]);
    assert_eq!(
        world.state.leftovers.len(),
        2,
        "their files are to be deleted"
    );
    // The newest is written until its monitor has let go of it.
    world.done(delete(vm, ids[2]));
    assert!(written(&world, vm).len() == 3 && world.vm(vm).kept_up() == [again]);
    kept(&mut world, vm);
    assert_eq!(written(&world, vm).len(), 2);
}

#[test]
fn revert_uses_its_own_token() {
    let mut world = World::new(1, 1_024);
    let vm = running(&mut world);
    let snapshot = taken(&mut world, vm, "good", SnapshotKind::Contents);
    made(&mut world, vm);
    kept(&mut world, vm);
    let revert = change(vm, SnapshotChange::Revert { snapshot });
    assert!(matches!(
        world.refused(revert.clone()),
        Rejection::Owned { .. }
    ));
    world.lose(NodeId(1));
    world.done(revert);
    assert_eq!(world.vm(vm).reverts_to, Some(snapshot));
    world.refused(delete(vm, snapshot));
    world.refused(take(vm, "now", SnapshotKind::Contents));
    world.done(change(vm, SnapshotChange::Stay));
    assert_eq!(world.vm(vm).reverts_to, None);
    world.done(change(vm, SnapshotChange::Revert { snapshot }));
    world.register(NodeId(1), Incarnation(2), 1_024);
    let token = world.start(vm, NodeId(1));
    let view = NodeView {
        me: NodeId(1),
        incarnation: Incarnation(2),
        session_since: Some(crate::ids::LogIndex(1)),
        lease_valid: true,
        ..NodeView::default()
    };
    let settle = true;
    assert_eq!(
        decide(&world.state, &view),
        [Act::Revert { vm, token, settle }]
    );
    world.refused(change(vm, SnapshotChange::Reverted { token: Token(1) }));
    world.done(change(vm, SnapshotChange::Reverted { token }));
    assert_eq!(world.vm(vm).reverts_to, None);
    // After copying for a revert, the start needs a new token.
    let begun = [(vm, token)].into();
    let acts = decide(&world.state, &NodeView { begun, ..view });
    assert!(
        matches!(acts[..], [Act::Rekey { settle: true, .. }]),
        "{acts:?}"
    );
}

#[test]
fn invalid_snapshots_are_rejected() {
    let mut world = World::new(1, 1_024);
    let never_ran = world.create("new", 64);
    let refused = world.refused(take(never_ran, "a", SnapshotKind::Contents));
    assert!(
        refused.to_string().contains("not been created yet"),
        "{refused}"
    );
    let vm = running(&mut world);
    taken(&mut world, vm, "a", SnapshotKind::Contents);
    let refused = world.refused(take(vm, "a", SnapshotKind::Contents));
    assert!(refused.to_string().contains("already"), "{refused}");
    for number in 1..crate::replicated::rules::snapshots::USER_SNAPSHOTS_MAX {
        taken(
            &mut world,
            vm,
            &format!("s{number}"),
            SnapshotKind::Contents,
        );
    }
    let refused = world.refused(take(vm, "more", SnapshotKind::Contents));
    assert!(matches!(refused, Rejection::TooLarge { .. }), "{refused}");
}

#[test]
fn deleting_a_vm_deletes_its_snapshots() {
    let mut world = World::new(1, 1_024);
    let vm = running(&mut world);
    taken(&mut world, vm, "a", SnapshotKind::Contents);
    made(&mut world, vm);
    let file = world.vm(vm).snapshots[0].files[0].clone();
    assert_eq!(
        world
            .state
            .disk_user(file.volume, &file.path)
            .map(|vm| vm.id),
        Some(vm)
    );
    world.lose(NodeId(1));
    world.desire(vm, Desired::Stopped);
    let keep_disks = true;
    world.done(Command::DeleteVm { vm, keep_disks });
    let keeps = world
        .state
        .leftovers
        .values()
        .map(|left| (left.path.as_str(), left.keep));
    assert_eq!(
        keeps.collect::<Vec<_>>(),
        [(file.path.as_str(), false), ("db.raw", true)]
    );
}

#[test]
fn migration_defers_snapshot_files() {
    let mut world = World::new(2, 1_024);
    let vm = running(&mut world);
    taken(&mut world, vm, "late", SnapshotKind::Contents);
    let (token, until) = (world.token(vm), world.state.applied);
    let (migration, _) = world.migrate(vm, NodeId(2));
    world.refused(change(vm, SnapshotChange::Made { token, until }));
    world.cutover(migration);
    assert!(world.vm(vm).kept_up().is_empty());
    made(&mut world, vm);
    assert_eq!(world.vm(vm).kept_up().len(), 1);
}

#[test]
fn the_largest_disk_has_no_room_for_a_snapshot() {
    for (size_bytes, fits) in [((64 << 40) - (8 << 30), true), (64 << 40, false)] {
        let mut world = World::new(1, 1_024);
        let vm = world.running("db", 64, NodeId(1));
        made(&mut world, vm);
        world.state.vms.get_mut(&vm).unwrap().disks[0].size_bytes = size_bytes;
        let request = take(vm, "first", SnapshotKind::Contents);
        if fits {
            world.done(request);
        } else {
            assert!(world.refused(request).to_string().contains("too large"));
        }
    }
}
