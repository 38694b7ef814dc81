//! A model of two clusters that both list one VM on a shared file. See docs/design/migration.md.
//!
//! Both administrators start the VM, and take it from each other, at any time. Monitors die or are refused at any step.
//! The storage does not compare tokens, so a claim can lower the file's token.
//!
//! **Assumption:** reading the owner record and the claim that follows are one step. Without a record, a whole re-key is
//! one step. In practice, the other cluster would have to claim, settle and write in between.

use stateright::{Model, Property};

const TOKEN_MAX: Token = 10;
const WRITES_MAX: u8 = 3;

/// A rule that can be left out, to show that it is needed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rule {
    /// A start yields to another cluster's record.
    CheckAtStart,
    /// A start replaces an outdated record before it claims the file.
    RecordBeforeClaim,
    /// A re-key reads the record again before it claims the file.
    CheckAtRekey,
    /// Only a cluster without a monitor acquires the VM.
    AcquireWhenIdle,
    /// A refused guest is held if the file has a higher token.
    HoldAtForeignToken,
    /// A start takes a token above the file's.
    StartAboveFile,
}

/// The model's parameters.
#[derive(Clone, Copy, Debug)]
pub struct Duplicate {
    /// Whether the volume has an owner record, as it does from format level 4.
    pub has_record: bool,
    /// The rule that is left out.
    pub without: Option<Rule>,
}

type Token = u8;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Phase {
    Off,
    Held,
    Running,
    Refused,
    /// Refused, and found nothing foreign.
    Rekeying,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Cluster {
    phase: Phase,
    token: Token,
    last_token: Token,
    acquired: Token,
    /// The number of writes that the guest's memory expects on the disk.
    sees: u8,
}

/// The state of both clusters and the storage.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct State {
    clusters: [Cluster; 2],
    /// The file's token.
    fence: Token,
    written: u8,
    /// The owning cluster, and the token with which it acquired the VM.
    record: Option<(usize, Token)>,
    has_stale_write: bool,
}

/// A step of one cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    Start,
    Write,
    /// A write has no answer.
    Doubt,
    Look,
    Rekey,
    Crash,
    UpdateRecord,
    Acquire,
}

impl State {
    fn is_foreign(&self, side: usize) -> bool {
        let acquired = self.clusters[side].acquired;
        self.record
            .is_some_and(|(owner, since)| owner != side && acquired <= since)
    }

    fn update_record(&mut self, side: usize) {
        if !self.is_foreign(side) {
            let acquired = self.clusters[side].acquired;
            self.record = self.record.map(|(_, since)| (side, since.max(acquired)));
        }
    }

    fn claim_and_run(&mut self, side: usize, above: Token) {
        let cluster = &mut self.clusters[side];
        cluster.last_token = cluster.last_token.max(above) + 1;
        (cluster.token, cluster.phase) = (cluster.last_token, Phase::Running);
        self.fence = cluster.token;
    }
}

impl Duplicate {
    fn keeps(&self, rule: Rule) -> bool {
        self.without != Some(rule)
    }

    fn start(&self, state: &mut State, side: usize) {
        if state.is_foreign(side) && self.keeps(Rule::CheckAtStart) {
            state.clusters[side].phase = Phase::Held;
            return;
        }
        if self.keeps(Rule::RecordBeforeClaim) {
            state.update_record(side);
        }
        state.clusters[side].sees = state.written;
        let is_above = self.keeps(Rule::StartAboveFile);
        state.claim_and_run(side, if is_above { state.fence } else { 0 });
    }

    fn look(&self, state: &mut State, side: usize) {
        let is_higher = state.fence > state.clusters[side].token;
        if state.is_foreign(side) || (is_higher && self.keeps(Rule::HoldAtForeignToken)) {
            state.clusters[side].phase = Phase::Held;
        } else if self.has_record {
            state.clusters[side].phase = Phase::Rekeying;
        } else {
            state.claim_and_run(side, 0);
        }
    }
}

impl Model for Duplicate {
    type State = State;
    type Action = (usize, Action);

    /// The first cluster runs the VM. The second was restored, or has taken the VM back.
    fn init_states(&self) -> Vec<State> {
        let first = Cluster {
            phase: Phase::Running,
            token: 3,
            last_token: 3,
            acquired: 1,
            sees: 0,
        };
        let states = [(1, 0), (2, 2), (4, 0), (4, 4)].map(|(last_token, acquired)| State {
            clusters: [
                first,
                Cluster {
                    phase: Phase::Off,
                    last_token,
                    acquired,
                    ..first
                },
            ],
            fence: first.token,
            written: 0,
            record: self.has_record.then_some((0, first.acquired)),
            has_stale_write: false,
        });
        states.into()
    }

    fn actions(&self, state: &State, actions: &mut Vec<Self::Action>) {
        for (side, cluster) in state.clusters.iter().enumerate() {
            let is_idle = matches!(cluster.phase, Phase::Off | Phase::Held);
            let of_phase: &[Action] = match cluster.phase {
                Phase::Off | Phase::Held => &[Action::Start],
                Phase::Running => &[Action::Write, Action::Doubt, Action::Crash],
                Phase::Refused => &[Action::Look, Action::Crash],
                Phase::Rekeying => &[Action::Rekey, Action::Crash],
            };
            actions.extend(of_phase.iter().map(|action| (side, *action)));
            actions.push((side, Action::UpdateRecord));
            if state.is_foreign(side) && (is_idle || !self.keeps(Rule::AcquireWhenIdle)) {
                actions.push((side, Action::Acquire));
            }
        }
    }

    fn next_state(&self, state: &State, (side, action): Self::Action) -> Option<State> {
        let (mut next, cluster) = (*state, state.clusters[side]);
        match action {
            Action::Start => self.start(&mut next, side),
            Action::Write if state.fence == cluster.token => {
                next.has_stale_write |= cluster.sees != state.written;
                next.written += 1;
                next.clusters[side].sees = next.written;
            }
            Action::Write | Action::Doubt => next.clusters[side].phase = Phase::Refused,
            Action::Look => self.look(&mut next, side),
            Action::Rekey if state.is_foreign(side) && self.keeps(Rule::CheckAtRekey) => {
                next.clusters[side].phase = Phase::Held;
            }
            Action::Rekey => next.claim_and_run(side, 0),
            Action::Crash => next.clusters[side].phase = Phase::Off,
            Action::UpdateRecord => next.update_record(side),
            Action::Acquire => {
                let token = cluster.last_token.max(state.record?.1) + 1;
                next.clusters[side].last_token = token;
                next.clusters[side].acquired = token;
            }
        }
        Some(next)
    }

    fn within_boundary(&self, state: &State) -> bool {
        state.written <= WRITES_MAX && state.clusters.iter().all(|it| it.last_token <= TOKEN_MAX)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::<Self>::always("no guest writes after another one has", |_, state| {
                !state.has_stale_write
            }),
            Property::<Self>::sometimes("the second cluster takes the VM", |_, state| {
                state.clusters.map(|it| it.phase) == [Phase::Held, Phase::Running]
            }),
        ]
    }
}

#[cfg(test)]
mod tests {
    use stateright::{Checker, Model};

    use super::{Duplicate, Rule};

    #[test]
    fn stale_memory_never_writes() {
        for has_record in [true, false] {
            let model = Duplicate {
                has_record,
                without: None,
            };
            model.checker().spawn_bfs().join().assert_properties();
        }
    }

    #[test]
    fn each_rule_is_needed() {
        for (rule, has_record) in [
            (Rule::CheckAtStart, true),
            (Rule::RecordBeforeClaim, true),
            (Rule::CheckAtRekey, true),
            (Rule::AcquireWhenIdle, true),
            (Rule::HoldAtForeignToken, false),
            (Rule::StartAboveFile, false),
        ] {
            let model = Duplicate {
                has_record,
                without: Some(rule),
            };
            let checker = model.checker().spawn_bfs().join();
            let violation = checker.discovery("no guest writes after another one has");
            assert!(violation.is_some(), "{rule:?} is not needed");
        }
    }
}
