//! Runs the checker and collects its results.

use std::collections::BTreeSet;
use std::fmt;
use std::time::Instant;

use stateright::{Checker, Expectation, HasDiscoveries, Model, Path};

use crate::bounds::Bounds;
use crate::mutants::Mutant;
use crate::properties;
use crate::protocol::Protocol;
use crate::state::State;
use crate::step::Step;

/// A history that breaks a property, step by step.
#[derive(Clone, Debug)]
pub struct Counterexample {
    pub property: &'static str,
    pub steps: Vec<Step>,
}

impl Counterexample {
    fn new(property: &'static str, path: Path<State, Step>) -> Counterexample {
        Counterexample {
            property,
            steps: path.into_actions(),
        }
    }
}

impl fmt::Display for Counterexample {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (at, step) in self.steps.iter().enumerate() {
            writeln!(f, "{:>3}  {step}", at + 1)?;
        }
        write!(f, "     broken: {}", self.property)
    }
}

/// The result of a bounded check.
#[derive(Clone, Debug)]
pub struct Outcome {
    pub bounds: Bounds,
    /// The number of distinct states.
    pub states: usize,
    /// The number of transitions explored.
    pub steps: usize,
    /// The depth of the breadth-first search.
    pub depth: usize,
    pub seconds: f64,
    pub broken: Vec<Counterexample>,
    /// The coverage goals that were not reached.
    pub unreached: Vec<&'static str>,
    /// The number of coverage goals that were reached.
    pub reached: usize,
}

impl Outcome {
    /// Whether everything holds and everything was reached.
    pub fn holds(&self) -> bool {
        self.broken.is_empty() && self.unreached.is_empty()
    }
}

/// Checks every history of the correct protocol within `bounds`.
pub fn exhaust(bounds: Bounds, threads: usize) -> Outcome {
    explore(
        Protocol {
            bounds,
            mutant: None,
        },
        threads,
    )
}

/// Checks every history of a protocol, which may be a mutant.
pub fn explore(protocol: Protocol, threads: usize) -> Outcome {
    let begun = Instant::now();
    let checker = protocol
        .checker()
        .threads(threads)
        .finish_when(HasDiscoveries::AnyFailures)
        .spawn_bfs()
        .join();
    let mut found = checker.discoveries();
    let mut broken = Vec::new();
    let mut unreached = Vec::new();
    let mut reached = 0;
    for property in properties::of(&protocol) {
        match (property.expectation, found.remove(property.name)) {
            (Expectation::Always, Some(path)) => {
                broken.push(Counterexample::new(property.name, path));
            }
            (Expectation::Sometimes, None) => unreached.push(property.name),
            (Expectation::Sometimes, Some(_)) => reached += 1,
            (Expectation::Always | Expectation::Eventually, _) => {}
        }
    }
    Outcome {
        bounds: protocol.bounds,
        states: checker.unique_state_count(),
        steps: checker.state_count(),
        depth: checker.max_depth(),
        seconds: begun.elapsed().as_secs_f64(),
        broken,
        unreached,
        reached,
    }
}

/// Finds the shortest history in which a mutant violates its property.
///
/// The checker processes states in batches and keeps the last counterexample of a batch, so the search repeats with a
/// lower depth limit until it finds none.
pub fn hunt(mutant: Mutant) -> Option<Counterexample> {
    let mut best = hunt_shorter(mutant, None)?;
    while let Some(shorter) = hunt_shorter(mutant, Some(best.steps.len())) {
        best = shorter;
    }
    Some(best)
}

fn hunt_shorter(mutant: Mutant, than: Option<usize>) -> Option<Counterexample> {
    let protocol = Protocol {
        bounds: mutant.bounds(),
        mutant: Some(mutant),
    };
    let harm = mutant.harm();
    let mut builder = protocol
        .checker()
        .finish_when(HasDiscoveries::AllOf(BTreeSet::from([harm])));
    if let Some(steps) = than {
        // The first state has depth 1, and states at the maximum depth are not checked.
        builder = builder.target_max_depth(steps + 1);
    }
    let path = builder.spawn_bfs().join().discovery(harm)?;
    Some(Counterexample::new(harm, path))
}
