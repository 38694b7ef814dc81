//! Tests individual rules. `command_line.rs` checks that each is necessary.

use protocol_model::{Mutant, Protocol, SMALL, explore, hunt};

#[test]
fn every_mutant_is_listed_once() {
    use clap::ValueEnum;
    let listed = [&Mutant::ALL[..], &Mutant::SPARE[..]].concat();
    assert_eq!(Mutant::value_variants(), listed);
}

#[test]
fn disk_is_safe_without_rekey_after_abort() {
    for rule in Mutant::SPARE {
        let protocol = Protocol {
            bounds: SMALL[0],
            mutant: Some(rule),
        };
        let outcome = explore(protocol, 2);
        assert!(outcome.broken.is_empty(), "{rule:?}: {:?}", outcome.broken);
    }
}

/// The settle time closes this gap: the server accepts the old owner's WRITE before the new owner's SETATTR, and
/// applies it after the new owner has started.
#[test]
fn without_settle_a_write_lands_late() {
    let found = hunt(Mutant::NoSettle).expect("a history");
    let history: Vec<String> = found.steps.iter().map(ToString::to_string).collect();
    assert_eq!(
        history,
        [
            "S's guest writes",
            "S's monitor dies",
            "log: Release by S",
            "log: StartVm on T",
            "T sends the SETATTR of its token",
            "server: checks the WRITE of S under 1",
            "server: SETATTR of 3 is executed",
            "T's claim is acknowledged",
            "T has settled",
            "T confirms its token in the log",
            "T runs under its token",
            "server: the WRITE of S under 1 lands",
        ]
    );
}
