//! Checks the protocol within small bounds. `protocol-model` checks larger ones.

use protocol_model::{Bounds, Outcome, SMALL, exhaust};

/// Leaves CPUs for other tests.
const THREADS: usize = 2;

fn assert_holds(bounds: Bounds) -> Outcome {
    let outcome = exhaust(bounds, THREADS);
    for broken in &outcome.broken {
        println!("{broken}");
    }
    assert!(outcome.broken.is_empty());
    assert_eq!(outcome.unreached, Vec::<&str>::new());
    outcome
}

#[test]
fn properties_hold_within_small_bounds() {
    let outcome = assert_holds(SMALL[0]);
    assert!(outcome.states > 100_000, "{} states", outcome.states);
    assert_eq!(outcome.reached, 11);
}

#[test]
fn the_disk_is_safe_when_leases_do_not_hold() {
    let bounds = SMALL[1];
    assert!(!bounds.leases_hold);
    assert_holds(bounds);
}

#[test]
fn state_count_is_independent_of_threads() {
    let few = Bounds {
        renewals: 0,
        writes: 1,
        ..SMALL[0]
    };
    assert_eq!(exhaust(few, 1).states, exhaust(few, THREADS).states);
}
