//! Hosts that share a LUN satisfy the invariants, and mutants violate them.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use clap::ValueEnum;
use sim::lun::{Goal, History, Mutant};

fn check(seeds: RangeInclusive<u64>) {
    let mut reached = BTreeSet::new();
    for seed in seeds {
        let history = History::run(seed, None, false);
        if let Some(violation) = history.violation {
            panic!("{violation}");
        }
        reached.extend(history.goals);
    }
    assert_eq!(reached, Goal::ALL.into());
}

#[test]
fn a_sample_keeps_the_invariants_and_reaches_every_goal() {
    check(1..=10);
}

#[test]
#[ignore = "slow unless optimized; run `cargo xtask sim --tests`"]
fn many_seeds_keep_the_invariants() {
    check(1..=500);
}

#[test]
fn a_seed_replays_its_history() {
    let timeline = |seed| History::run(seed, None, true).timeline;
    let first = [1, 3].map(timeline);
    assert!(first[0].len() > 100 && first[0] != first[1]);
    assert!(first == [1, 3].map(timeline));
}

#[test]
fn mutants_are_caught() {
    for &mutant in Mutant::value_variants() {
        // These need rare histories, so their search starts at one. `sim --lun --mutants` prints the current seeds.
        let first = match mutant {
            Mutant::NoExclusiveOpen | Mutant::ResendsWithoutRekey => 5,
            Mutant::LateJoinRetires => 6,
            Mutant::NoSettleAfterError | Mutant::ReclaimsDuringDeletion => 7,
            Mutant::LockLowersToken => 11,
            Mutant::NoConfirmAfterRegister => 26,
            Mutant::UnlockIgnoresTurn => 35,
            Mutant::AbandonsPublishedFile => 60,
            _ => 1,
        };
        let violation = (first..first + 300).find_map(|seed| {
            let violation = History::run(seed, Some(mutant), false).violation;
            violation.filter(|it| mutant.harm().contains(&it.invariant))
        });
        println!(
            "{}",
            violation.unwrap_or_else(|| panic!("{mutant:?} survived"))
        );
    }
}
