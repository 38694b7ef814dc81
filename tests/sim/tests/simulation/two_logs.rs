//! Moves between two clusters satisfy the invariants, and mutants violate them.

use sim::two_logs::{History, Mutant};

/// The number of seeds; `BATON_SEEDS` overrides it.
fn seeds() -> u64 {
    let asked = std::env::var("BATON_SEEDS").ok();
    asked.and_then(|seeds| seeds.parse().ok()).unwrap_or(600)
}

#[test]
fn vm_has_one_owner_in_a_sample() {
    for seed in 1..=12 {
        History::run(seed, None).unwrap();
    }
}

#[test]
#[ignore = "slow unless optimized; run `cargo xtask sim --tests`"]
fn vm_always_has_one_owner() {
    let (mut commits, mut holds) = (0, 0);
    for seed in 1..=seeds() {
        let history = History::run(seed, None).unwrap();
        commits += u64::from(history.commits);
        holds += u64::from(history.holds);
    }
    println!("{commits} moves and {holds} holds in {} histories", seeds());
    assert!(commits > seeds() && holds > seeds() / 20);
}

#[test]
#[ignore = "slow unless optimized; run `cargo xtask sim --tests`"]
fn mutants_are_caught() {
    for mutant in Mutant::ALL {
        let violation = (1..=600).find_map(|seed| History::run(seed, Some(mutant)).err());
        println!(
            "{mutant:?}: {}",
            violation.unwrap_or_else(|| panic!("{mutant:?} survived"))
        );
    }
}
