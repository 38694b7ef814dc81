//! A model of fencing hosts from a shared LUN with SCSI-3 persistent reservations. The product shares its rules for
//! registration and eviction, but passes files on as `holders.rs` models. `rules.rs` lists the rules, and
//! docs/design/luns.md the model's assumptions and limits.
//!
//! ```text
//!  takeover   start ► revoke at the coordinator ► preempt ► read back ► settle ► confirm ► run
//!                                                                                  ▲        │
//!  any host                                           the REGISTER is answered ────┘        ▼
//!                                                              └──── drain, hold the disks, REGISTER
//!
//!  a write    guest ► (coordinator) ► queue of a host ► target's check ► accepted ► disk
//! ```
//!
//! The target sees neither tokens nor VMs: it accepts a write if its path has any registration. Every step can wait for any
//! length of time, which is how a host stalls. A crashed host is one that never takes another step.

mod properties;
mod rules;
mod scenarios;
mod state;
mod steps;

use stateright::{Model, Property};

pub(crate) use rules::Rule;
use scenarios::Scenario;
use state::State;
use steps::Step;

use crate::suite::Suite;

/// The model's parameters.
#[derive(Clone, Copy)]
pub(crate) struct Reservations {
    scenario: Scenario,
    /// The rule that is left out.
    without: Option<Rule>,
}

impl Reservations {
    fn keeps(&self, rule: Rule) -> bool {
        self.without != Some(rule)
    }
}

impl Suite for Reservations {
    type Rule = Rule;

    const HEADING: &'static str = "reservation scenario";

    fn scenarios() -> Vec<(&'static str, Self)> {
        let without = None;
        Vec::from(scenarios::ALL.map(|scenario| (scenario.name, Self { scenario, without })))
    }

    fn without(rule: Rule) -> Self {
        Self {
            // A history in which the VM changes hosts is easier to read.
            scenario: Scenario {
                restarts_in_place: false,
                ..rule.scenario()
            },
            without: Some(rule),
        }
    }
}

impl Model for Reservations {
    type State = State;
    type Action = Step;

    fn init_states(&self) -> Vec<State> {
        vec![State::new(&self.scenario)]
    }

    fn actions(&self, state: &State, steps: &mut Vec<Step>) {
        self.offer(state, steps);
    }

    fn next_state(&self, state: &State, step: Step) -> Option<State> {
        let mut next = *state;
        self.take(&mut next, step);
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        let always = |(name, holds)| Property::always(name, holds);
        let sometimes = |(name, holds)| Property::sometimes(name, holds);
        if let Some(rule) = self.without {
            return vec![always(rule.harm())];
        }
        let invariants = properties::INVARIANTS.into_iter().map(always);
        let goals = self.scenario.goals.iter().copied().map(sometimes);
        invariants.chain(goals).collect()
    }
}
