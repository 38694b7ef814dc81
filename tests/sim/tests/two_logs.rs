//! Moves between two clusters: histories that hold, and mutants that do not.

use sim::two_logs::{History, Mutant};

/// The number of seeds; `BATON_SEEDS` overrides it.
fn seeds() -> u64 {
    let asked = std::env::var("BATON_SEEDS").ok();
    asked.and_then(|seeds| seeds.parse().ok()).unwrap_or(600)
}

#[test]
fn a_vm_has_one_owner_in_every_history_of_two_clusters() {
    let commits = (1..=seeds()).map(|seed| History::run(seed, None).unwrap().commits);
    let commits: u32 = commits.sum();
    println!("{commits} moves in {} histories", seeds());
    assert!(u64::from(commits) > seeds());
}

#[test]
fn every_mutant_of_two_clusters_is_caught() {
    for mutant in Mutant::ALL {
        let violation = (1..=600).find_map(|seed| History::run(seed, Some(mutant)).err());
        println!(
            "{mutant:?}: {}",
            violation.unwrap_or_else(|| panic!("{mutant:?} survived"))
        );
    }
}
