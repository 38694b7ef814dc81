//! A model of a VM and its replica at two sites, whose logs can each be restored from a backup or rebuilt by a scan.
//!
//! ```text
//!  a role change   log ► stop the guest ► record on the volume ► answer the peer, run the guest or accept data
//!  a pass          start a tracker ► take a snapshot ► send the blocks in order ► the disk has a new base
//!                  if every block came from the snapshot, the receiver also keeps its disk as the newest point
//!  a verification  read a block ► read the base's tracker ► compare with the replica ► a difference drops the base
//! ```
//!
//! One number, the *term*, decides the roles: the first site is the primary in even terms, and the second in odd ones.
//! A failover raises it at the replica, a switch at the primary, and a site that hears a higher term follows it. Two
//! sites therefore never claim the same term. A primary follows only with its own consent, which a failover withdraws,
//! so that a compromised first site cannot stop the recovered VM.
//!
//! Every step can wait for any length of time, which is how a link fails. A block can arrive late and repeatedly.
//!
//! **Assumptions:** a restore ends the site's guest, and leaves its volume, its snapshots and a pending revert as they are.
//! The VM's definition on the volume is current. Each site has one writer at a time, which the other models establish
//! with tokens and fences.
//!
//! **Not modeled:** several disks, older points, and retention. Liveness is not checked, apart from the reachability of goals.

mod data;
mod properties;
mod recovery;
mod roles;
mod rules;
mod scenarios;
mod state;
mod step;
mod verification;

use stateright::{Model, Property};

pub(crate) use rules::Rule;
use scenarios::Scenario;
use state::{Record, SITES, State};
use step::{Action, Step};

use crate::suite::Suite;

/// The model's parameters.
#[derive(Clone, Copy)]
pub(crate) struct Replicas {
    scenario: Scenario,
    /// The rule that is left out.
    without: Option<Rule>,
}

impl Replicas {
    fn keeps(&self, rule: Rule) -> bool {
        self.without != Some(rule)
    }

    /// Whether a step may proceed as far as one rule is concerned.
    fn obeys(&self, rule: Rule, is_met: bool) -> bool {
        is_met || !self.keeps(rule)
    }
}

impl Suite for Replicas {
    type Rule = Rule;

    const HEADING: &'static str = "replica scenario";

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

impl Model for Replicas {
    type State = State;
    type Action = Step;

    fn init_states(&self) -> Vec<State> {
        vec![State::new(self.scenario.budget, self.scenario.consents)]
    }

    fn actions(&self, _: &State, steps: &mut Vec<Step>) {
        for site in SITES {
            steps.extend(Action::ALL.map(|action| Step { site, action }));
        }
    }

    fn next_state(&self, state: &State, Step { site, action }: Step) -> Option<State> {
        let mut next = *state;
        let has_record = state.sites[site].log.record == Record::Replicated;
        require(has_record || action.needs_no_record())?;
        match action {
            Action::Start => self.start(&mut next, site),
            Action::Stop => next.stop(site),
            Action::FailOver => self.fail_over(&mut next, site),
            Action::Switch => self.switch(&mut next, site),
            Action::Consent => next.consent(site),
            Action::Record => self.record(&mut next, site),
            Action::Hear if has_record => self.hear(&mut next, site),
            Action::Hear => self.hear_of_primary(&mut next, site),
            Action::HearForgery => self.hear_forgery(&mut next, site),
            Action::GiveUp => next.give_up(site),
            Action::LosePower => self.lose_power(&mut next, site),
            Action::BackUp => next.back_up(site),
            Action::Restore => self.restore(&mut next, site),
            Action::RestoreEarlier => next.lose_record(site, Record::Restored),
            Action::Scan => next.lose_record(site, Record::Scanned),
            Action::ReadDefinition => self.read_definition(&mut next, site),
            Action::Accept => self.accept(&mut next, site),
            Action::Write(block) => next.write(site, block),
            Action::Capture => self.capture(&mut next, site),
            Action::Release => next.release(site),
            Action::Begin => self.begin(&mut next, site),
            Action::Send => next.send(site),
            Action::Receive(slot) => self.receive(&mut next, site, slot),
            Action::Acknowledge => next.acknowledge(site),
            Action::Damage => next.damage(site),
            Action::Sample => next.sample(site),
            Action::Compare => self.compare(&mut next, site),
            Action::Revert => self.revert(&mut next, site),
        }?;
        (next != *state).then_some(next)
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

/// Ends a step that is not possible.
fn require(is_met: bool) -> Option<()> {
    is_met.then_some(())
}

/// Takes one event from a budget.
fn spend(left: &mut u8) -> Option<()> {
    *left = left.checked_sub(1)?;
    Some(())
}
