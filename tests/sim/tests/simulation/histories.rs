//! Seeded runs satisfy the invariants, and mutants violate them.

use sim::{Mutant, World};

const SEEDS: u64 = 300;

fn first_violation(seeds: u64, mutant: Option<Mutant>) -> Option<(u64, String)> {
    (1..=seeds).find_map(|seed| {
        let mut world = World::of(seed, mutant, false);
        world.run_caught();
        Some((seed, world.violation?))
    })
}

#[test]
fn invariants_hold_for_a_sample() {
    assert_eq!(first_violation(3, None), None);
}

#[test]
#[ignore = "slow unless optimized; run `cargo xtask sim --tests`"]
fn invariants_hold_for_300_seeds() {
    assert_eq!(first_violation(SEEDS, None), None);
}

#[test]
fn drained_node_that_lags_keeps_a_newer_monitor() {
    let mut world = World::of(1_025_202_940_570, None, false);
    world.run_caught();
    assert_eq!(world.violation, None);
}

#[test]
fn failover_may_take_the_destination_of_a_queued_migration() {
    let mut world = World::of(7_156_620_462, None, false);
    world.run_caught();
    assert_eq!(world.violation, None);
}

#[test]
fn seed_determines_the_history() {
    let timeline = |seed| {
        let mut world = World::new(seed, None, true);
        world.run();
        world.timeline
    };
    let first = timeline(9);
    assert!(first.len() > 100);
    assert_eq!(first, timeline(9));
    assert_ne!(first, timeline(8));
}

#[test]
#[ignore = "slow unless optimized; run `cargo xtask sim --tests`"]
fn histories_cover_all_features() {
    let mut cutovers = 0;
    let (mut losses, mut promises_kept) = (0, 0);
    let mut flushes = 0;
    let (mut in_part, mut replaced, mut failed) = (0, 0, 0);
    let (mut left, mut let_in, mut voters, mut installs, mut restarts) = (0, 0, 0, 0, 0);
    let (mut reverts, mut merges) = (0, 0);
    let (mut resumes, mut isolations, mut releases, mut revocations) = (0, 0, 0, 0);
    // Only every fifth seed uses snapshots, and one in six of those gets as far as a revert.
    for seed in (1..60).chain((60..400).step_by(5)) {
        let mut world = World::new(seed, None, false);
        world.run();
        resumes += world.counts.resumes;
        isolations += world.counts.isolations;
        releases += world.counts.releases;
        revocations += world.counts.revocations;
        reverts += world.counts.reverts;
        merges += world.counts.merges;
        cutovers += world.counts.cutovers;
        losses += world.counts.losses;
        promises_kept += world.counts.promises_kept;
        flushes += world.counts.flushes;
        in_part += world.counts.claims_in_part;
        replaced += world.counts.creates.min(world.counts.deletes);
        failed += world.counts.failed_monitors;
        left += world.counts.removals;
        let_in += world.counts.let_in;
        voters += world.counts.voter_changes;
        installs += world.counts.installs;
        restarts += world.counts.from_snapshot;
    }
    assert!(cutovers > 10 && losses > 5 && promises_kept > 0 && flushes > 1_000);
    assert!(resumes > 0 && isolations > 0 && releases > 0 && revocations > 0);
    assert!(reverts > 0 && merges > 0);
    assert!(in_part > 0 && replaced > 0 && failed > 0);
    assert!(left > 0 && let_in > 0 && voters > 10 && installs > 0 && restarts > 0);
}

#[test]
#[ignore = "slow unless optimized; run `cargo xtask sim --tests`"]
fn drills_pass_without_mutants() {
    let mutants = Mutant::ALL
        .into_iter()
        .filter(|it| !it.needs_storage_leases());
    for drill in mutants.filter_map(Mutant::drill) {
        for seed in 1..=20 {
            let mut world = World::drilled(seed, drill, None, false);
            world.run_caught();
            assert_eq!(world.violation, None, "{drill:?}, seed {seed}");
        }
    }
}

/// Covers the mutants that fail quickly. `cargo xtask sim --mutants` checks all of them.
#[test]
#[ignore = "slow unless optimized; run `cargo xtask sim --tests`"]
fn mutants_are_caught() {
    for mutant in [
        Mutant::LostTooEarly,
        Mutant::LeaseWithoutQuorum,
        Mutant::NoFreeze,
        Mutant::EntersPastDeadline,
        Mutant::RunWithoutCutover,
        Mutant::CutoverBeforeClaim,
        Mutant::QuietSourceThaws,
        Mutant::QuietWithWritesOut,
        Mutant::QuietWhileRunning,
        Mutant::NoSwallow,
        Mutant::CarrierLeftOn,
        Mutant::ContBeforeCompleted,
        Mutant::RunBeforeClaim,
        Mutant::OldTokensWrite,
        Mutant::FlushBeforeCommit,
        Mutant::VerifierIgnored,
        Mutant::VoidMonitorsStay,
        Mutant::StopTakenForShutDown,
        Mutant::DrainedTooEarly,
        Mutant::NoReason,
        Mutant::ApplyReadsClock,
        Mutant::SnapshotForgets,
        Mutant::LogForgotten,
        Mutant::LeasesStay,
        Mutant::CommitFallsBack,
        Mutant::RequestsForgotten,
        Mutant::FrozenEnded,
        Mutant::VolumesUnheard,
        Mutant::OneFileClaims,
        Mutant::OwnedDeleted,
        Mutant::RemovesByName,
        Mutant::PermitOutlivesLease,
        Mutant::BrokerOutlivesLease,
        Mutant::LeaseFromReceipt,
        Mutant::TokenSentAgain,
        Mutant::BehindIsGranted,
        Mutant::ResentInDisorder,
    ] {
        assert!(
            first_violation(SEEDS, Some(mutant)).is_some(),
            "{mutant:?} was not caught within {SEEDS} seeds"
        );
    }
}

#[test]
fn broker_deadline_stops_a_stalled_revert() {
    let run = |seed, mutant| {
        let mut world = World::drilled(seed, sim::Drill::StalledRevert, mutant, false);
        world.run_caught();
        world
    };
    // Some seeds have a VM that runs until it is fenced, and is never reverted.
    let seed = (1..=8).find(|seed| run(*seed, None).counts.reverts > 0);
    let seed = seed.expect("a history with a revert");
    let sound = run(seed, None);
    assert_eq!(sound.violation, None);
    assert!(sound.counts.merges > 0);
    let violation = run(seed, Some(Mutant::BrokerOutlivesLease)).violation;
    assert!(violation.is_some_and(|what| what.contains("only under a lease")));
}
