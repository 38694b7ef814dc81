//! A model of fencing a disk on an SMB share or in an RBD pool, where the server knows sessions and not tokens.
//!
//! ```text
//!  a claim   new token ► check the stored token ► lock, or check again and evict ► acknowledge ► run or re-key ► replay
//!
//!  a write   guest ► monitor ► broker, which locks if it must ► in progress ► server's cache ► flush ► stable storage
//!                       ▲                                                         │
//!                       └─────────────────── reply, then journal ◄────────────────┘
//! ```
//!
//! | Module | What it models |
//! |---|---|
//! | `broker` | `storage-broker/src/sessions/slot.rs`, and a server that keeps the contract of `session-store` |
//! | `monitor` | `storage/disk/src/disk/brokered/` |
//! | `steps` | The log, the faults, and the conditions of each step |
//!
//! The disk has one block, and each of the guest's writes stores a higher number in it. Every step can wait for any length
//! of time, which is how a host freezes. Leases are not assumed, so a former owner keeps running.
//!
//! **Not modeled:** the inside of `File::lock` and `Session::evict`, which are single steps; several disks on one session;
//! overlapping writes of the guest; a monitor whose claims go to another broker; growing and removing a disk; changed
//! credentials; the journal's size limit; and timeouts. Liveness is not checked, apart from the reachability of goals.

mod broker;
mod monitor;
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
pub(crate) struct Sessions {
    scenario: Scenario,
    /// The rule that is left out.
    without: Option<Rule>,
}

impl Sessions {
    fn keeps(&self, rule: Rule) -> bool {
        self.without != Some(rule)
    }
}

impl Suite for Sessions {
    type Rule = Rule;

    const HEADING: &'static str = "session scenario";

    fn scenarios() -> Vec<(&'static str, Self)> {
        let without = None;
        Vec::from(scenarios::ALL.map(|scenario| (scenario.name, Self { scenario, without })))
    }

    fn without(rule: Rule) -> Self {
        Self {
            scenario: rule.scenario(),
            without: Some(rule),
        }
    }
}

impl Model for Sessions {
    type State = State;
    type Action = Step;

    fn init_states(&self) -> Vec<State> {
        vec![State::new(self.scenario.budget)]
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
