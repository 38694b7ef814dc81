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
    check(1..=20);
}

#[test]
#[ignore = "slow unless optimized; run `cargo xtask sim --tests`"]
fn many_seeds_keep_the_invariants() {
    check(1..=500);
}

#[test]
fn a_seed_replays_its_history() {
    let timeline = || History::run(1, None, true).timeline;
    assert!(timeline() == timeline());
}

#[test]
fn mutants_are_caught() {
    for &mutant in Mutant::value_variants() {
        // These need rare histories, so their search starts near one.
        let first = match mutant {
            Mutant::NoConfirmAfterRegister => 60,
            Mutant::LateJoinRetires => 40,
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
