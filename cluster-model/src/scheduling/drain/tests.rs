//! Tests drain plans, retries and leader changes.

use super::*;
use crate::ids::MigrationId;
use crate::migration::queue;
use crate::replicated::state::MaintenanceState;
use crate::testing::{World, spec};

const NODE: NodeId = NodeId(1);
const RATE: u64 = 1 << 30;

fn drain(world: &mut World) {
    world.done(Command::StartDrain {
        node: NODE,
        reason: "new fan".into(),
        with_storage: false,
    });
}

/// Runs the drain and the queue once. `through` decides whether each migration succeeds.
fn turn(world: &mut World, through: &mut impl FnMut(&World, MigrationId) -> bool) -> bool {
    let observed = Observed::default();
    let commands = next(&world.state, &observed);
    let mut moved = !commands.is_empty();
    for command in commands {
        world.done(command);
    }
    for step in queue::next(&world.state, &observed) {
        moved = true;
        match step {
            queue::Next::Start { migration, .. } => {
                let command = world.start_command(migration);
                world.done(command);
            }
            queue::Next::Abort { migration, .. } => world.abort(migration),
        }
    }
    let active: Vec<MigrationId> = world
        .state
        .migrations
        .values()
        .filter(|migration| migration.is_active())
        .map(|migration| migration.id)
        .collect();
    for migration in active {
        moved = true;
        if through(world, migration) {
            world.cutover(migration);
            let vm = world.state.migrations[&migration].vm;
            world.activate(vm);
        } else {
            world.abort(migration);
        }
    }
    moved
}

fn run(world: &mut World, mut through: impl FnMut(&World, MigrationId) -> bool) {
    for _ in 0..200 {
        if !turn(world, &mut through) {
            return;
        }
        // Another leader: it knows the log, and nothing else.
        let bytes = serde_json::to_vec(&world.state).expect("a snapshot");
        world.state = serde_json::from_slice(&bytes).expect("a snapshot");
    }
    panic!("the drain never ended");
}

#[test]
fn plan_lists_destinations_and_times() {
    let mut world = World::new(3, 4_096);
    let small = world.running("small", 1_024, NODE);
    let mut asked = spec(2_048);
    asked.priority = 900;
    let big = world.create_with("big", asked);
    world.start(big, NODE);
    world.activate(big);
    let starting = world.create("starting", 64);
    world.start(starting, NODE);
    let planned = plan(&world.state, NODE, &Observed::default(), RATE, None).expect("a node");
    let vms: Vec<VmId> = planned.machines.iter().map(|machine| machine.vm).collect();
    assert_eq!(vms, vec![big, small, starting]);
    assert!(
        matches!(
            &planned.machines[0].step,
            Step::Move {
                to: NodeId(2),
                predicted_ms: 2_000,
                ..
            }
        ),
        "{planned:?}"
    );
    assert!(matches!(
        &planned.machines[1].step,
        Step::Move { to: NodeId(3), .. }
    ));
    assert!(matches!(&planned.machines[2].step, Step::Later { .. }));
    assert_eq!(planned.predicted_ms, 3_000);
    assert!(plan(&world.state, NodeId(99), &Observed::default(), RATE, None).is_err());
}

#[test]
fn plan_explains_unmovable_vms() {
    let mut world = World::new(2, 1_000);
    let fits = world.running("a", 600, NODE);
    let stays = world.running("b", 300, NODE);
    world.running("c", 300, NodeId(2));
    let planned = plan(&world.state, NODE, &Observed::default(), RATE, None).expect("a node");
    assert!(matches!(planned.machines[0].step, Step::Move { .. }));
    assert_eq!(
        (planned.machines[0].vm, planned.machines[1].vm),
        (fits, stays)
    );
    match &planned.machines[1].step {
        Step::Stays { reason } => assert!(reason.contains("insufficient memory"), "{reason}"),
        other => panic!("{other:?}"),
    }
}

#[test]
fn drain_survives_leader_changes() {
    let mut world = World::new(3, 4_096);
    for number in 0..12 {
        world.running(&format!("v{number}"), 128, NODE);
    }
    drain(&mut world);
    run(&mut world, |_, _| true);
    assert_eq!(world.state.nodes[&NODE].duty, MaintenanceState::Drained);
    assert_eq!(world.state.owned_by(NODE).count(), 0);
    assert_eq!(world.state.owned_by(NodeId(2)).count(), 6, "evenly");
    // Each asked for its move once.
    assert_eq!(world.state.migrations.len(), 12);
}

#[test]
fn a_drain_keeps_a_bounded_number_of_migrations_open() {
    let mut world = World::new(3, 4_096);
    for number in 0..12 {
        world.running(&format!("v{number}"), 128, NODE);
    }
    drain(&mut world);
    let commands = next(&world.state, &Observed::default());
    assert_eq!(commands.len(), AHEAD_MAX);
    for command in commands {
        world.done(command);
    }
    assert_eq!(next(&world.state, &Observed::default()), vec![]);
}

#[test]
fn failed_migration_has_bounded_retries() {
    let mut world = World::new(3, 4_096);
    let stubborn = world.running("stubborn", 128, NODE);
    let other = world.running("other", 128, NODE);
    drain(&mut world);
    run(&mut world, |world, migration| {
        world.state.migrations[&migration].vm != stubborn
    });
    let tries: Vec<NodeId> = world
        .state
        .migrations
        .values()
        .filter(|migration| migration.vm == stubborn)
        .map(|migration| migration.to)
        .collect();
    assert_eq!(tries.len(), 3);
    assert_ne!(tries[0], tries[1]);
    let record = &world.state.drains[&NODE];
    assert!(record.stuck.contains_key(&stubborn) && record.ended_at_ms > 0);
    assert_eq!(
        world.state.nodes[&NODE].duty,
        MaintenanceState::Draining,
        "not empty, so not drained"
    );
    assert_ne!(world.vm(other).ownership.owner, Some(NODE));
}

#[test]
fn unplaceable_vm_is_stuck() {
    let mut world = World::new(2, 1_000);
    let vm = world.running("a", 600, NODE);
    world.running("b", 600, NodeId(2));
    drain(&mut world);
    run(&mut world, |_, _| true);
    let record = &world.state.drains[&NODE];
    assert!(
        record.stuck[&vm].contains("insufficient memory"),
        "{record:?}"
    );
    assert!(record.ended_at_ms > 0);
}

#[test]
fn an_empty_node_is_drained_at_once() {
    let mut world = World::new(2, 1_000);
    drain(&mut world);
    assert_eq!(
        next(&world.state, &Observed::default()),
        vec![Command::EndDrain { node: NODE }]
    );
}

#[test]
fn uncordon_takes_back_what_the_drain_had_queued() {
    let mut world = World::new(2, 1_000);
    world.running("a", 100, NODE);
    drain(&mut world);
    let command = next(&world.state, &Observed::default()).remove(0);
    world.done(command);
    world.done(Command::Uncordon {
        node: NODE,
        failback: false,
    });
    assert!(
        world
            .state
            .migrations
            .values()
            .all(|migration| !migration.is_open())
    );
    assert_eq!(next(&world.state, &Observed::default()), vec![]);
}

#[test]
fn a_cordoned_node_keeps_its_vms_and_receives_none() {
    let (mut world, node) = (World::new(2, 1_000), NodeId(2));
    world.running("a", 100, NODE);
    let stays = world.running("b", 100, node);
    drain(&mut world);
    let queue = next(&world.state, &Observed::default()).remove(0);
    world.done(queue);
    let cordon = Command::Scheduling(crate::SchedulingCommand::Cordon { node });
    assert_eq!(cordon.level(), 5);
    world.done(cordon);
    assert!(world.state.migrations.values().all(|it| !it.is_open()));
    assert_eq!(world.vm(stays).ownership.owner, Some(node));
    assert!(!world.state.accepts_vms(&world.state.nodes[&node]));
    world.done(Command::Uncordon {
        node,
        failback: false,
    });
    assert!(world.state.accepts_vms(&world.state.nodes[&node]));
}

#[test]
fn only_a_vm_that_can_run_nowhere_else_starts_on_a_cordoned_node() {
    for nodes in [1, 2] {
        let mut world = World::new(nodes, 1_000);
        let vm = world.running("a", 100, NODE);
        world.done(Command::Scheduling(crate::SchedulingCommand::Cordon {
            node: NODE,
        }));
        world.done(Command::Release {
            vm,
            node: NODE,
            expects: world.token(vm),
            reason: crate::ReleaseReason::GuestReset,
        });
        for command in crate::scheduling::failover::plan(&world.state, &Observed::default()) {
            world.done(command);
        }
        assert_eq!(world.vm(vm).ownership.owner, Some(NodeId(nodes)));
    }
}

/// Applies the drains' commands at a time until there are no more.
fn settle_at(world: &mut World, at_ms: u64) {
    let observed = Observed {
        at_ms,
        ..Observed::default()
    };
    for _ in 0..4 {
        for command in next(&world.state, &observed) {
            world.done(command);
        }
    }
    assert_eq!(next(&world.state, &observed), []);
}

#[test]
fn every_wait_has_a_reason_and_ends() {
    type Prepare = fn(&mut World, VmId);
    let cases: [(Prepare, &str); 3] = [
        (|_, _| (), "it is starting"),
        (
            |world, vm| world.desire(vm, Desired::Stopped),
            "it is stopping",
        ),
        // Nothing starts the queued migration.
        (|world, vm| world.activate(vm), "a migration slot"),
    ];
    for (prepare, words) in cases {
        let mut world = World::new(2, 1_024);
        let vm = world.create("db", 64);
        world.start(vm, NODE);
        prepare(&mut world, vm);
        drain(&mut world);
        let end_ms = world.state.drains[&NODE].started_at_ms + waits::WAIT_MS_MAX;
        settle_at(&mut world, end_ms - 1);
        let waiting = waits(&world.state, &world.state.drains[&NODE]);
        assert!(waiting[0].reason.contains(words), "{waiting:?}");
        assert_eq!(waiting[0].ends_at_ms, Some(end_ms));

        settle_at(&mut world, end_ms);
        let ended = &world.state.drains[&NODE];
        assert!(ended.ended_at_ms > 0 && ended.stuck[&vm].contains(words));
        assert_eq!(world.state.nodes[&NODE].duty, MaintenanceState::Draining);
        assert!(world.state.open_migration(vm).is_none());
    }
}

#[test]
fn migrations_prolong_a_wait() {
    let mut world = World::new(2, 1_024);
    let moving = world.running("moving", 64, NODE);
    let starting = world.create("starting", 64);
    world.start(starting, NODE);
    let (migration, _) = world.migrate(moving, NodeId(2));
    drain(&mut world);
    world.now_ms += 10 * waits::WAIT_MS_MAX;
    let now_ms = world.now_ms;
    settle_at(&mut world, now_ms);
    world.cutover(migration);
    settle_at(&mut world, now_ms + waits::WAIT_MS_MAX - 1);
    assert!(world.state.drains[&NODE].stuck.is_empty());
}
