//! Checks a model's scenarios, finds a counterexample without each rule, and reports both.

use std::fmt;
use std::hash::Hash;
use std::time::Instant;

use clap::ValueEnum;
use serde_json::{Value, json};
use stateright::{Checker, Expectation, HasDiscoveries, Model};

/// A model with scenarios that must hold, and rules that can be left out.
pub(crate) trait Suite:
    Model<
        State: Clone + Hash + PartialEq + Send + Sync + 'static,
        Action: Clone + PartialEq + fmt::Display,
    > + Copy
    + Send
    + Sync
    + 'static
{
    type Rule: ValueEnum + Copy + fmt::Debug;

    /// The heading of the scenarios' column.
    const HEADING: &'static str;

    fn scenarios() -> Vec<(&'static str, Self)>;

    /// Returns the model without a rule. Its only property is the invariant that must fail.
    fn without(rule: Self::Rule) -> Self;
}

/// The result of the whole check.
pub(crate) struct Report {
    heading: &'static str,
    outcomes: Vec<Outcome>,
    rules: Vec<(String, Option<Counterexample>)>,
    seconds: f64,
}

struct Outcome {
    scenario: &'static str,
    states: usize,
    broken: Vec<Counterexample>,
    unreached: Vec<&'static str>,
}

/// A history that breaks an invariant.
pub(crate) struct Counterexample {
    property: &'static str,
    steps: Vec<String>,
}

impl Report {
    pub(crate) fn run<M: Suite>(threads: usize) -> Report {
        let begun = Instant::now();
        let outcomes = M::scenarios().into_iter();
        let outcomes = outcomes.map(|(name, model)| exhaust(name, model, threads));
        let rules = M::Rule::value_variants().iter();
        let rules = rules.map(|&rule| (format!("{rule:?}"), hunt::<M>(rule)));
        Report {
            heading: M::HEADING,
            outcomes: outcomes.collect(),
            rules: rules.collect(),
            seconds: begun.elapsed().as_secs_f64(),
        }
    }

    /// Whether every scenario holds and every rule is needed.
    pub(crate) fn holds(&self) -> bool {
        self.outcomes.iter().all(Outcome::holds) && self.rules.iter().all(|(_, it)| it.is_some())
    }

    pub(crate) fn json(&self) -> Value {
        let scenarios = self.outcomes.iter().map(|it| {
            let broken = Value::from_iter(it.broken.iter().map(Counterexample::json));
            json!({ "scenario": it.scenario, "states": it.states, "broken": broken, "unreached": it.unreached })
        });
        let rules = self.rules.iter().map(|(rule, found)| {
            json!({ "rule": rule, "counterexample": found.as_ref().map(Counterexample::json) })
        });
        json!({
            "holds": self.holds(),
            "seconds": self.seconds,
            "scenarios": Value::from_iter(scenarios),
            "rules": Value::from_iter(rules),
        })
    }
}

impl Outcome {
    fn holds(&self) -> bool {
        self.broken.is_empty() && self.unreached.is_empty()
    }
}

impl Counterexample {
    fn of<M: Suite>(checker: &impl Checker<M>, property: &'static str) -> Option<Counterexample> {
        let steps = checker.discovery(property)?.into_actions();
        let steps = steps.iter().map(ToString::to_string).collect();
        Some(Counterexample { property, steps })
    }

    pub(crate) fn json(&self) -> Value {
        json!({ "property": self.property, "length": self.steps.len(), "steps": self.steps })
    }
}

fn search<M: Suite>(model: M, threads: usize) -> impl Checker<M> {
    let builder = model.checker().threads(threads);
    let builder = builder.finish_when(HasDiscoveries::AnyFailures);
    builder.spawn_bfs().join()
}

fn exhaust<M: Suite>(scenario: &'static str, model: M, threads: usize) -> Outcome {
    let checker = search(model, threads);
    let properties = model.properties().into_iter();
    let (invariants, goals): (Vec<_>, Vec<_>) =
        properties.partition(|it| matches!(it.expectation, Expectation::Always));
    let broken = invariants
        .iter()
        .map(|it| Counterexample::of(&checker, it.name));
    let broken = Vec::from_iter(broken.flatten());
    // A violation ends the search early, so a missing goal then means nothing.
    let goals = goals.iter().map(|it| it.name);
    let unreached = goals.filter(|name| broken.is_empty() && checker.discovery(name).is_none());
    Outcome {
        scenario,
        states: checker.unique_state_count(),
        unreached: unreached.collect(),
        broken,
    }
}

/// Finds a history that does harm without the rule. One thread always finds the same one.
pub(crate) fn hunt<M: Suite>(rule: M::Rule) -> Option<Counterexample> {
    let model = M::without(rule);
    Counterexample::of(&search(model, 1), model.properties()[0].name)
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{:<32} {:>8}  result", self.heading, "states")?;
        for it in &self.outcomes {
            let result = if it.holds() { "holds" } else { "BROKEN" };
            writeln!(f, "{:<32} {:>8}  {result}", it.scenario, it.states)?;
            for broken in &it.broken {
                writeln!(f, "{broken}")?;
            }
            for name in &it.unreached {
                writeln!(f, "     never reached: {name}")?;
            }
        }
        writeln!(f, "{:<32} {:>8}  what breaks", "without rule", "steps")?;
        for (name, found) in &self.rules {
            match found {
                Some(it) => writeln!(f, "{name:<32} {:>8}  {}", it.steps.len(), it.property)?,
                None => writeln!(f, "{name}: MISSED")?,
            }
        }
        write!(
            f,
            "{} of {} scenarios hold, {} of {} rules are needed: {} states in {:.1} s",
            self.outcomes.iter().filter(|it| it.holds()).count(),
            self.outcomes.len(),
            self.rules.iter().filter(|(_, it)| it.is_some()).count(),
            self.rules.len(),
            self.outcomes.iter().map(|it| it.states).sum::<usize>(),
            self.seconds,
        )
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
