//! Checks the outcome of each fault at each point of a migration.

use sim::Mutant;
use sim::matrix::{Cell, Fault, MATRIX, may};

/// Runs every `step`th cell once, and describes the outcomes that the matrix does not allow.
fn wrong(mutant: Option<Mutant>, step: usize) -> impl Iterator<Item = String> {
    Cell::all()
        .step_by(step)
        .filter_map(move |(cell, letters)| match cell.play(1, mutant) {
            Ok(played) if may(letters, played.outcome) => None,
            Ok(played) => Some(format!(
                "{cell}: {:?} is not one of {letters}",
                played.outcome
            )),
            Err(why) => Some(why),
        })
}

#[test]
fn sampled_cells_match_the_matrix() {
    // A row has 20 cells, so this step varies both the point and the fault.
    assert_eq!(wrong(None, 83).next(), None);
}

#[test]
#[ignore = "slow unless optimized; run `cargo xtask sim --tests`"]
fn all_cells_match_the_matrix() {
    let cells = Cell::all().count();
    assert_eq!(cells, MATRIX.len() * Fault::ALL.len() * 2);
    assert!(cells >= 504, "every step by every fault: {cells}");
    assert_eq!(
        wrong(None, 1).collect::<Vec<String>>(),
        Vec::<String>::new()
    );
}

#[test]
#[ignore = "slow unless optimized; run `cargo xtask sim --tests`"]
fn matrix_catches_mutants() {
    for mutant in [
        Mutant::RunWithoutCutover,
        Mutant::QuietSourceThaws,
        Mutant::AbortsIgnored,
    ] {
        assert!(wrong(Some(mutant), 1).next().is_some(), "{mutant:?}");
    }
}
