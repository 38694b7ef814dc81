mod same_node;

use std::collections::BTreeSet;

use super::StorageMove;
use crate::ids::{Incarnation, LogIndex, MigrationId, NodeId, Token, VmId, VolumeId};
use crate::node::agent::{
    Act, Arrival, MonitorMigration, MonitorPhase, MonitorView, NodeView, Side, decide,
};
use crate::replicated::command::Command;
use crate::replicated::command::operations::OperationCommand;
use crate::replicated::rejection::Rejection;
use crate::replicated::reply::Outcome;
use crate::replicated::state::operations::{Retention, ScheduleSpec};
use crate::replicated::state::{
    Desired, DiskSpec, FenceClass, Leftover, MigrationCause, MigrationOptions, MigrationState,
};
use crate::scheduling::drain::{self, Step};
use crate::scheduling::fleet::Observed;
use crate::testing::{World, disk, name, spec};

const S: NodeId = NodeId(1);
const D: NodeId = NodeId(2);

/// Three nodes, each with a directory of its own beside the shared volume.
fn world() -> World {
    let mut world = World::new(3, 4_096);
    for node in 1..=3 {
        add_volume(&mut world, &format!("local-{node}"), 1 << 40, NodeId(node));
    }
    world
}

fn add_volume(world: &mut World, label: &str, size_bytes: u64, node: NodeId) {
    world.done(Command::AddVolume {
        name: name(label),
        url: format!("dir:/{label}"),
        uuid: label.into(),
        fence: FenceClass::None,
        settle_ms: 0,
        size_bytes,
        nodes: BTreeSet::from([node]),
        tls_ca: None,
    });
}

fn volume(world: &World, label: &str) -> VolumeId {
    world.state.volume_named(&name(label)).expect(label).id
}

/// Starts a VM on the source, with a local and a shared disk.
fn running(world: &mut World) -> VmId {
    let local = DiskSpec {
        volume: name("local-1"),
        path: String::new(),
        ..disk("db")
    };
    let created = world.done(Command::CreateVm {
        name: name("db"),
        spec: spec(64),
        disks: vec![local, disk("db")],
        desired: Desired::Running,
    });
    let Outcome::Vm(vm) = created else {
        panic!("{created:?}");
    };
    let token = world.start(vm, S);
    world.done(Command::DisksMade { vm, token });
    world.activate(vm);
    vm
}

fn queue(vm: VmId, to: NodeId, storage: Option<StorageMove>) -> Command {
    let mut command = World::queue_command(vm, to, MigrationCause::Asked);
    if let Command::QueueMigration { options, .. } = &mut command {
        *options = MigrationOptions {
            storage,
            ..MigrationOptions::default()
        };
    }
    command
}

/// Starts a storage migration, and returns it with its reserved token.
fn begun(world: &mut World, vm: VmId) -> (MigrationId, Token) {
    let queued = world.done(queue(vm, D, Some(StorageMove::default())));
    let Outcome::Migration(migration) = queued else {
        panic!("{queued:?}");
    };
    match world.done(world.start_command(migration)) {
        Outcome::Token(token) => (migration, token),
        other => panic!("{other:?}"),
    }
}

#[test]
fn local_disks_need_storage_migration() {
    let mut world = world();
    let vm = running(&mut world);
    let refused = world.refused(queue(vm, D, None));
    assert!(
        matches!(refused, Rejection::VolumeUnreachable { .. }),
        "{refused}"
    );
    begun(&mut world, vm);
}

#[test]
fn old_disks_are_deleted_after_activation() {
    let mut world = world();
    let vm = running(&mut world);
    let old = world.vm(vm).disks.clone();
    let (migration, reserved) = begun(&mut world, vm);
    let coming = world.state.migrations[&migration].disks.clone();
    assert_eq!(coming[0].volume, volume(&world, "local-2"));
    assert_eq!((coming[0].made, coming[0].since), (false, reserved));
    assert_eq!(coming[1], old[1], "the destination reaches it");
    assert_eq!(world.vm(vm).disks, old, "nothing has changed yet");
    let in_use = world.refused(Command::RemoveVolume {
        volume: coming[0].volume,
    });
    assert!(matches!(in_use, Rejection::VolumeInUse { .. }), "{in_use}");

    world.cutover(migration);
    let now = world.vm(vm);
    assert_eq!(now.disks[0].path, coming[0].path);
    assert!(now.disks_made() && now.has_generated_disk_names() == old[1].path.starts_with("db-"));
    assert!(
        world.state.leftovers.is_empty(),
        "it does not run there yet"
    );
    world.activate(vm);
    let left: Vec<&Leftover> = world.state.leftovers.values().collect();
    assert_eq!(left.len(), 1);
    assert_eq!(
        (left[0].volume, &left[0].path, left[0].keep),
        (old[0].volume, &old[0].path, false)
    );
    // Migrating back uses a new name, because the first file may still exist.
    let queued = world.done(queue(vm, S, Some(StorageMove::default())));
    let Outcome::Migration(back) = queued else {
        panic!("{queued:?}");
    };
    world.done(world.start_command(back));
    let coming = &world.state.migrations[&back].disks[0];
    assert_eq!(coming.volume, old[0].volume);
    assert_ne!(coming.path, old[0].path);
}

#[test]
fn loss_after_cutover_keeps_the_new_disks() {
    let mut world = world();
    let vm = running(&mut world);
    let (migration, _) = begun(&mut world, vm);
    world.cutover(migration);
    world.lose(D);
    assert_eq!(world.vm(vm).disks[0].volume, volume(&world, "local-2"));
    assert_eq!(world.state.leftovers.len(), 1, "the old one");
}

#[test]
fn aborted_copies_wait_for_the_destination() {
    let mut world = world();
    let vm = running(&mut world);
    let old = world.vm(vm).disks.clone();
    let (migration, _) = begun(&mut world, vm);
    let copy = world.state.migrations[&migration].disks[0].clone();
    let early = world.refused(Command::LeaveCopies { migration });
    assert!(matches!(early, Rejection::MigrationState { .. }), "{early}");
    world.abort(migration);
    assert_eq!(world.vm(vm).disks, old);
    let view = |monitors: Vec<MonitorView>| NodeView {
        me: D,
        incarnation: Incarnation(1),
        session_since: Some(LogIndex(6)),
        lease_valid: true,
        monitors,
        ..NodeView::default()
    };
    let mut busy = view(Vec::new());
    busy.flows.insert(vm, crate::FlowKind::PrepareIncoming);
    assert_eq!(
        decide(&world.state, &busy),
        vec![],
        "it may still make files"
    );
    let acts = decide(&world.state, &view(Vec::new()));
    assert_eq!(acts, vec![Act::LeaveCopies { vm, migration }]);
    for _ in 0..2 {
        world.done(Command::LeaveCopies { migration });
        let left: Vec<&Leftover> = world.state.leftovers.values().collect();
        assert_eq!(left.len(), 1);
        assert_eq!((left[0].volume, &left[0].path), (copy.volume, &copy.path));
    }
    assert_eq!(decide(&world.state, &view(Vec::new())), vec![]);
}

#[test]
fn removing_a_node_releases_its_copies() {
    let mut world = world();
    let vm = running(&mut world);
    let (migration, _) = begun(&mut world, vm);
    world.lose(D);
    let aborted = &world.state.migrations[&migration];
    assert!(
        matches!(aborted.state, MigrationState::Aborted { .. }),
        "{aborted:?}"
    );
    assert!(world.state.leftovers.is_empty(), "it may come back");
    world.done(Command::RemoveNode { node: D });
    assert_eq!(world.state.leftovers.len(), 1);
    assert!(world.state.migrations[&migration].disks.is_empty());
}

#[test]
fn disks_go_to_named_or_most_similar_volume() {
    let mut world = world();
    let vm = running(&mut world);
    add_volume(&mut world, "larger", 1 << 41, D);
    let on = |storage: &StorageMove| {
        let node = &world.state.nodes[&D];
        let along = world
            .state
            .along(world.vm(vm), node, Some(storage), MigrationId(7));
        along
            .disks
            .iter()
            .map(|disk| disk.volume)
            .collect::<Vec<_>>()
    };
    let shared = world.volume();
    assert_eq!(
        on(&StorageMove::default()),
        [volume(&world, "larger"), shared]
    );
    let named = |label| StorageMove {
        volume: Some(volume(&world, label)),
        in_place: false,
    };
    let small = volume(&world, "local-2");
    assert_eq!(on(&named("local-2")), [small, small]);
    assert_eq!(on(&named("shared")), [shared, shared]);
}

#[test]
fn disks_avoid_the_volume_of_a_backup_schedule() {
    let mut world = world();
    let vm = running(&mut world);
    add_volume(&mut world, "backups", 1 << 41, D);
    let schedule = OperationCommand::SetSchedule {
        name: name("nightly"),
        spec: Some(ScheduleSpec {
            vms: BTreeSet::from([vm]),
            tags: BTreeSet::new(),
            volume: volume(&world, "backups"),
            every_s: 86_400,
            offset_s: 0,
            retention: Retention {
                last: 1,
                ..Retention::default()
            },
            verify_every_s: 0,
            options: Default::default(),
        }),
    };
    world.done(Command::Operation(Box::new(schedule)));
    for (level, chosen) in [(5, "local-2"), (4, "backups")] {
        world.state.level = level;
        let (node, storage) = (&world.state.nodes[&D], StorageMove::default());
        let along = (world.state).along(world.vm(vm), node, Some(&storage), MigrationId(7));
        assert_eq!(along.disks[0].volume, volume(&world, chosen));
    }
}

#[test]
fn drain_with_storage_counts_and_moves_disks() {
    let mut world = world();
    let vm = running(&mut world);
    let rate = 1 << 20;
    let step = |storage: Option<&StorageMove>| {
        let plan = drain::plan(&world.state, S, &Observed::default(), rate, storage);
        plan.expect("a node").machines.remove(0).step
    };
    assert!(matches!(step(None), Step::Stays { .. }));
    let along = step(Some(&StorageMove::default()));
    assert!(
        // 64 MiB of memory and a disk of 1 MiB.
        matches!(
            along,
            Step::Move {
                to: D,
                predicted_ms: 65_000,
                ..
            }
        ),
        "{along:?}"
    );
    world.done(Command::StartDrain {
        node: S,
        reason: String::new(),
        with_storage: true,
    });
    let asked = drain::next(&world.state, &Observed::default());
    assert!(
        matches!(&asked[..], [Command::QueueMigration { options, .. }] if options.storage.is_some()),
        "{asked:?}"
    );
    world.done(asked[0].clone());
    let migration = world.state.open_migration(vm).expect("queued").id;
    world.done(world.start_command(migration));
    world.cutover(migration);
    world.activate(vm);
    world.done(Command::EndDrain { node: S });
    // The failback also migrates the disks.
    world.done(Command::Uncordon {
        node: S,
        failback: true,
    });
    let back = crate::scheduling::failback::next(&world.state, &Observed::default());
    assert!(
        matches!(&back[..], [Command::QueueMigration { to: S, options, .. }] if options.storage.is_some()),
        "{back:?}"
    );
}

#[test]
fn similar_disk_names_never_share_a_file() {
    use crate::replicated::rules::file_names::shared_file;
    use crate::replicated::state::{SnapshotChange, SnapshotKind};

    let long = "x".repeat(120);
    for (other_volume, first, second) in [
        ("local-1", "db.raw", "db.raw"),
        ("shared", "a", "a.raw"),
        ("shared", "a.raw", "a.m7.raw"),
        ("shared", &format!("{long}1.raw"), &format!("{long}2.raw")),
    ] {
        let mut world = world();
        let on = |volume, path: &str| DiskSpec {
            volume: name(volume),
            path: path.into(),
            ..disk("db")
        };
        let Outcome::Vm(vm) = world.done(Command::CreateVm {
            name: name("db"),
            spec: spec(64),
            disks: vec![on("shared", first), on(other_volume, second)],
            desired: Desired::Running,
        }) else {
            panic!("no VM");
        };
        let token = world.start(vm, S);
        world.done(Command::DisksMade { vm, token });
        world.activate(vm);
        let to = |label| StorageMove {
            volume: Some(volume(&world, label)),
            in_place: false,
        };
        let moves = [to("local-2"), to("local-3")];
        let change = SnapshotChange::Take {
            name: name("s"),
            keeps: SnapshotKind::Contents,
        };
        let snapshot = Command::Snapshot { vm, change };

        world.state.level = 2;
        assert!(
            world
                .state
                .may_write(&queue(vm, D, Some(moves[0].clone())))
                .is_err()
        );
        assert!(first != "a" || world.state.may_write(&snapshot).is_err());

        world.state.level = 3;
        let mut moved = world.vm(vm).clone();
        for (number, storage) in (0..100).zip(moves.iter().cycle()) {
            let node = &world.state.nodes[&D];
            moved = world
                .state
                .along(&moved, node, Some(storage), MigrationId(number))
                .into_owned();
            assert_eq!(shared_file(&moved.disks), None);
            assert_eq!(moved.disks[0].path.matches(".d").count(), 1);
        }
        world.done(snapshot);
        assert_eq!(shared_file(&world.vm(vm).snapshots[0].files), None);
    }
}

#[test]
fn snapshot_files_follow_their_disk() {
    use crate::replicated::state::{SnapshotChange, SnapshotKind};

    let mut world = world();
    let vm = running(&mut world);
    let change = |change| Command::Snapshot { vm, change };
    for label in ["a", "b"] {
        let (name, keeps) = (name(label), SnapshotKind::Contents);
        world.done(change(SnapshotChange::Take { name, keeps }));
    }
    let (token, until) = (world.token(vm), world.state.applied);
    world.done(change(SnapshotChange::Made { token, until }));
    let along = || queue(vm, D, Some(StorageMove::default()));
    let refused = world.refused(along()).to_string();
    assert!(refused.contains("still being taken"), "{refused}");
    world.done(change(SnapshotChange::Kept {
        token,
        snapshots: world.vm(vm).kept_up(),
        saved: None,
        quiesce: None,
    }));
    world.state.level = 2;
    assert_eq!(world.refused(along()), Rejection::HasSnapshots { vm });
    world.state.level = 3;
    let start = |world: &mut World| {
        let Outcome::Migration(migration) = world.done(along()) else {
            panic!("no migration");
        };
        world.done(world.start_command(migration));
        migration
    };
    let left_on = |world: &World, label| {
        let left = world.state.leftovers.values();
        left.filter(|it| it.volume == volume(world, label)).count()
    };
    let before = world.vm(vm).snapshots.clone();
    let migration = start(&mut world);
    world.abort(migration);
    world.done(Command::LeaveCopies { migration });
    assert_eq!(left_on(&world, "local-2"), 3);
    assert_eq!(world.vm(vm).snapshots, before);

    let migration = start(&mut world);
    let received = world.state.as_received(vm, Some(migration)).unwrap();
    assert_eq!(received.written().count(), 6);
    world.cutover(migration);
    world.activate(vm);
    assert_eq!(
        (left_on(&world, "local-1"), left_on(&world, "shared")),
        (3, 0)
    );
    for (now, before) in world.vm(vm).snapshots.iter().zip(&before) {
        assert!(now.is_made() && now.files[0].volume == volume(&world, "local-2"));
        assert_eq!(now.files[1], before.files[1]);
    }
    assert_eq!(world.vm(vm).written().count(), 4);
}
