//! Measures this host's speed, so that the CPU seconds in `.ci/budgets` stand for the same work everywhere.
//!
//! The same build can take twice the CPU time on another host, because of an older CPU, page table isolation or cache
//! contention.

use std::collections::BTreeMap;
use std::hint::black_box;
use std::time::Instant;

/// The duration of [`work`] on the budgets' reference host. Derived from 1.1 s on a host where the build and the guest
/// kernel took 2.0 and 2.1 times their budgets.
const REFERENCE_S: f64 = 0.54;
/// The largest factor. A slower result means a disturbed measurement or a host unfit for CI.
const SLOWEST: f64 = 3.0;
/// The number of measurements, of which the fastest counts.
const TRIES: usize = 5;

/// Returns this host's slowdown relative to the reference host, at least 1.
pub fn of_this_machine() -> f64 {
    let tries = (0..TRIES).map(|_| {
        let begun = Instant::now();
        black_box(work());
        begun.elapsed().as_secs_f64()
    });
    (tries.fold(f64::INFINITY, f64::min) / REFERENCE_S).clamp(1.0, SLOWEST)
}

/// Imitates a compiler: short strings, trees and scattered small allocations.
fn work() -> usize {
    let mut names = BTreeMap::new();
    let mut number: u64 = 1;
    for round in 0..200_000_u64 {
        // Knuth's multiplier (The Art of Computer Programming, volume 2, section 3.3.4).
        number = number
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1_442_695_040_888_963_407);
        names.insert(format!("{number:x}"), round);
    }
    names.keys().map(String::len).sum()
}
