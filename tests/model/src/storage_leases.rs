//! A model of storage leases, which let a VM run without its node lease for as long as its disks accept its token.
//!
//! ```text
//!  old copy    send probes ► every disk accepts ► reply ► deadline = time of sending + storage lease
//!
//!  new copy    new token ► claim every disk ► wait ► confirm ► run
//!  revocation  new token ► claim every disk ► wait ► commit, after which the VM's disks may change
//! ```
//!
//! | Module | What it models |
//! |---|---|
//! | `time` | Timers and clock drift |
//! | `monitor` | The gate, its probes, the guest's writes and the storage |
//! | `agent` | Node leases, and the flows of `cluster-model/src/node/flow/program.rs` |
//! | `log` | The entries that change the owner, the token or the disks |
//!
//! Every step can wait for any length of time, which is how messages are delayed and processes are suspended. The source
//! of a migration never exits by itself, as in a post-copy that does not end. A live move between clusters is a migration,
//! because the source's log decides it.
//!
//! **Not modeled:** the time that the gate needs to stop a guest; several rounds of probes at once; refusals, which only
//! close a gate earlier; writes that land after the storage has accepted them; delays between a confirmation, its permit and
//! `Activated`; and heartbeats on storage, because a VM can be taken from a lost node at any time. Liveness is not checked,
//! apart from the reachability of goals.

mod agent;
mod log;
mod monitor;
mod properties;
mod rules;
mod scenarios;
mod state;
mod step;
mod time;

use stateright::{Model, Property};

pub(crate) use rules::Rule;
use scenarios::Scenario;
use state::State;
use step::Step;

use crate::suite::Suite;

/// The model's parameters.
#[derive(Clone, Copy)]
pub(crate) struct StorageLeases {
    scenario: Scenario,
    /// The rule that is left out.
    without: Option<Rule>,
}

impl StorageLeases {
    fn keeps(&self, rule: Rule) -> bool {
        self.without != Some(rule)
    }
}

impl Suite for StorageLeases {
    type Rule = Rule;

    const HEADING: &'static str = "storage lease scenario";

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

impl Model for StorageLeases {
    type State = State;
    type Action = Step;

    fn init_states(&self) -> Vec<State> {
        let mut state = State::new(self.scenario.budget, self.scenario.disks);
        self.admit(&mut state, 0);
        vec![state]
    }

    fn actions(&self, state: &State, steps: &mut Vec<Step>) {
        steps.push(Step::Tick);
        self.offer_entries(state, &mut |entry| steps.push(Step::Log(entry)));
        for id in 0..self.scenario.hosts {
            self.offer_agent(state, id, &mut |step| steps.push(Step::Agent(id, step)));
            self.offer_monitor(state, id, &mut |step| steps.push(Step::Monitor(id, step)));
        }
    }

    fn next_state(&self, state: &State, step: Step) -> Option<State> {
        let mut next = *state;
        match step {
            Step::Tick => self.tick(&mut next),
            Step::Log(entry) => self.apply(&mut next, entry),
            Step::Agent(id, step) => self.step_agent(&mut next, id, step),
            Step::Monitor(id, step) => self.step_monitor(&mut next, id, step),
        }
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
