//! Predictions follow used memory, the dirty rate, bandwidth limits and concurrency.

use super::*;
use crate::ids::VmId;
use crate::testing::World;

const FROM: NodeId = NodeId(1);

/// Migrates a VM to the other node with this copy time for 100 MiB, after 500 ms of setup.
fn measure(world: &mut World, vm: VmId, copy_ms: u64, dirtied_mib: u64) {
    let to = NodeId(3 - world.vm(vm).ownership.owner.unwrap().0);
    let (migration, _) = world.migrate(vm, to);
    world.cutover(migration);
    world.activate(vm);
    let round = Round {
        bytes: 100 << 20,
        duration_us: copy_ms * 1_000,
        dirty_pages_after: dirtied_mib * 256,
        ..Round::default()
    };
    let summary = MigrationSummary {
        total_us: (copy_ms + 500) * 1_000,
        blackout_us: 9_000,
        rounds: vec![round],
        ..MigrationSummary::default()
    };
    world.done(crate::Command::ReportMigration { migration, summary });
}

fn work(world: &World, observed: &Observed, vm: VmId) -> Work {
    Work::of(&world.state, observed, world.vm(vm), NodeId(2), None)
}

fn predicted_ms(world: &World, observed: &Observed, vm: VmId) -> u64 {
    Forecast::of(&world.state)
        .with_link_speed(observed)
        .migration_ms(&world.state, FROM, &work(world, observed, vm))
}

#[test]
fn a_prediction_follows_what_was_measured() {
    let mut world = World::new(2, 4_096);
    let mut observed = Observed::default();
    let (idle, busy) = (
        world.running("idle", 800, FROM),
        world.running("busy", 800, FROM),
    );
    assert_eq!(predicted_ms(&world, &observed, idle), 1_100);
    observed.link_bytes_s = Some(200 << 20);
    assert_eq!(predicted_ms(&world, &observed, idle), 4_100);
    assert!(Forecast::of(&world.state).basis().contains("estimate"));

    measure(&mut world, busy, 1_000, 50);
    assert_eq!(
        Forecast::of(&world.state).basis(),
        "based on the last migration, with a downtime of 9.0 ms"
    );
    assert_eq!(predicted_ms(&world, &observed, idle), 8_500);
    assert_eq!(
        predicted_ms(&world, &observed, busy),
        16_500,
        "it dirties half of what is copied"
    );
    observed.vm_memory_mib.insert(idle, 200);
    assert_eq!(predicted_ms(&world, &observed, idle), 2_500);
    world.settings(|settings| settings.migration_bandwidth_mib_s = 10);
    assert_eq!(predicted_ms(&world, &observed, idle), 20_500);
}

#[test]
fn migrations_under_a_former_limit_do_not_slow_the_prediction() {
    let mut world = World::new(2, 4_096);
    let vm = world.running("a", 100, FROM);
    for copy_ms in [1_000, 1_000, 1_000, 50_000, 50_000, 50_000, 50_000, 50_000] {
        measure(&mut world, vm, copy_ms, 0);
    }
    assert_eq!(predicted_ms(&world, &Observed::default(), vm), 1_500);
}

#[test]
fn concurrent_migrations_share_the_link() {
    let mut world = World::new(2, 4_096);
    let vm = world.running("a", 100, FROM);
    measure(&mut world, vm, 1_000, 0);
    let works = [work(&world, &Observed::default(), vm); 4];
    for (slots, expected_ms) in [(1, 6_000), (2, 5_000), (4, 4_500), (8, 4_500)] {
        world.settings(|settings| settings.migrations_out_max = slots);
        assert_eq!(
            Forecast::of(&world.state).batch_ms(&world.state, FROM, &works),
            expected_ms
        );
    }
}

#[test]
fn a_nearly_empty_guest_does_not_make_the_link_look_slow() {
    let mut world = World::new(2, 4_096);
    let vm = world.running("a", 800, FROM);
    measure(&mut world, vm, 2_000, 0);
    for migration in world.state.migrations.values_mut() {
        migration.summary.as_mut().unwrap().rounds[0].bytes = 1 << 20;
    }
    assert_eq!(predicted_ms(&world, &Observed::default(), vm), 3_500);
}

#[test]
fn a_short_pass_does_not_make_a_guest_look_busy() {
    let mut world = World::new(2, 4_096);
    let vm = world.running("a", 100, FROM);
    measure(&mut world, vm, 250, 1);
    assert_eq!(
        work(&world, &Observed::default(), vm).dirty_bytes_s,
        2 << 20
    );
}

#[test]
fn a_limited_migration_copies_at_most_twice_what_compression_leaves() {
    let mut world = World::new(2, 4_096);
    let vm = world.running("a", 800, FROM);
    measure(&mut world, vm, 100, 100);
    world.settings(|settings| settings.migration_bandwidth_mib_s = 10);
    let observed = Observed {
        at_ms: world.now_ms,
        ..Observed::default()
    };
    for (sent_mib, expected_ms) in [(200, 20_400), (100, 10_400)] {
        for migration in world.state.migrations.values_mut() {
            let summary = migration.summary.as_mut().unwrap();
            summary.rounds.resize(2, summary.rounds[0].clone());
            summary.sent_bytes = sent_mib << 20;
        }
        let predicted_ms = predicted_ms(&world, &observed, vm);
        assert!(predicted_ms.abs_diff(expected_ms) < 10, "{predicted_ms}");
    }
}

#[test]
fn a_recent_migration_bounds_the_memory_to_copy() {
    let mut world = World::new(2, 4_096);
    let vm = world.running("a", 800, FROM);
    measure(&mut world, vm, 1_000, 0);
    for (age_ms, mib) in [(0, 100), (RECENT_MS, 800)] {
        let observed = Observed {
            at_ms: world.now_ms + age_ms,
            ..Observed::default()
        };
        assert_eq!(work(&world, &observed, vm).bytes, mib << 20);
    }
}
