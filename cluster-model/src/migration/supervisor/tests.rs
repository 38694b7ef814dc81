//! Tests the aborts after a timeout or the loss of a node.

use super::*;
use crate::replicated::state::MigrationCause;
use crate::testing::World;

fn aborts(state: &ClusterState, wall_ms: u64) -> Vec<Command> {
    Supervisor::default().aborts(state, wall_ms, 0)
}

#[test]
fn progress_resets_the_timeout() {
    let mut world = World::new(2, 1 << 20);
    let vm = world.running("a", 256 << 10, NodeId(1));
    let (migration, _) = world.migrate(vm, NodeId(2));
    let started = world.state.migrations[&migration].started_at_ms;
    let limit = u64::from(world.state.settings.migration_timeout_s) * 1_000;
    let mut supervisor = Supervisor::default();
    let mut look = |state: &ClusterState, sent_bytes, after_ms| {
        supervisor.note_progress(migration, sent_bytes, after_ms);
        supervisor.aborts(state, started + after_ms, after_ms)
    };
    for step in 0..=10 {
        assert_eq!(look(&world.state, step, step * limit), vec![]);
    }
    assert_eq!(look(&world.state, 10, 11 * limit), vec![]);
    let found = look(&world.state, 10, 11 * limit + 1);
    assert!(
        matches!(&found[..], [Command::AbortMigration { migration: id, .. }] if *id == migration)
    );
    assert_eq!(
        aborts(&world.state, started + 11 * limit),
        vec![],
        "a new leader"
    );
    world.cutover(migration);
    assert_eq!(look(&world.state, 10, 12 * limit), vec![]);
}

#[test]
fn queued_migration_has_a_longer_timeout() {
    let mut world = World::new(2, 1_024);
    let vm = world.running("a", 64, NodeId(1));
    let migration = world.queue(vm, NodeId(2), MigrationCause::Asked);
    let queued = world.state.migrations[&migration].queued_at_ms;
    let limit = u64::from(world.state.settings.migration_timeout_s) * 1_000;
    assert_eq!(aborts(&world.state, queued + limit + 1), vec![]);
    assert_eq!(
        aborts(&world.state, queued + QUEUE_TIMEOUTS * limit + 1).len(),
        1
    );
}

#[test]
fn a_lost_side_ends_a_migration() {
    let mut world = World::new(2, 1_024);
    let vm = world.running("a", 64, NodeId(1));
    world.queue(vm, NodeId(2), MigrationCause::Asked);
    // Simulate a node loss that did not abort the migration.
    world
        .state
        .nodes
        .get_mut(&NodeId(2))
        .expect("a node")
        .liveness = Liveness::Lost;
    let found = aborts(&world.state, 0);
    assert!(
        matches!(&found[..], [Command::AbortMigration { reason, .. }] if reason.contains("n2"))
    );
}

#[test]
fn slow_wall_clock_does_not_delay_abort() {
    let mut world = World::new(2, 1_024);
    let vm = world.running("a", 64, NodeId(1));
    world.migrate(vm, NodeId(2));
    let limit = u64::from(world.state.settings.migration_timeout_s) * 1_000;
    let mut supervisor = Supervisor::default();
    assert_eq!(supervisor.aborts(&world.state, 0, 5_000), vec![]);
    assert_eq!(supervisor.aborts(&world.state, 0, 5_000 + limit), vec![]);
    assert_eq!(supervisor.aborts(&world.state, 0, 5_001 + limit).len(), 1);
}
