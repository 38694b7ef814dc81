//! A model of how one file of a shared LUN passes between two live hosts.
//!
//! ```text
//!  Lock ─► successor ─┬─ the holder drains and offers ─► Unlock ───────┬─► holder ─► open ─► write
//!                     └─ Expel ─► preempt ─► settle ─► Evicted ────────┘
//! ```
//!
//! A host acts on a view of the log that may be of any age. It may lock the file under any token at any time, which
//! covers late proposals, cutovers, merges and redirected I/O. An offer to unlock may commit late, twice or never. A
//! successor may expel the holder without waiting. An expelled host does not register again, which the model of
//! reservations covers.

#[cfg(test)]
mod tests;

use stateright::{Model, Property};

const TOKEN_MAX: u8 = 3;
/// Enough for a file to return to its first holder, and to leave again.
const TURNS_MAX: u8 = 4;

type HostId = usize;

/// The model's parameters.
#[derive(Clone, Copy, Debug)]
pub struct Holders {
    pub is_fenced: bool,
    /// The rule that is left out.
    pub without: Option<Rule>,
}

/// A rule that can be left out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rule {
    /// A holder drains its writes before it offers to unlock.
    DrainBeforeOffer,
    /// A holder writes nothing more in a turn that it has offered to end.
    OfferBinds,
    /// An offer ends only the turn that it names.
    UnlockNamesTurn,
    /// A holder drains its writes before it acknowledges a new token.
    DrainBeforeRekey,
    /// A lock under an old token is ignored.
    TokensRise,
    /// An expelled host is preempted before it is evicted.
    Preempt,
    /// An eviction waits for accepted writes.
    Settle,
    /// No host is expelled from a LUN without a fence.
    ExpelNeedsFence,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct State {
    log: Record,
    hosts: [Host; 2],
    /// The latest turn and the highest token under which a host has opened the file.
    opened: Right,
    has_late_write: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Record {
    right: Right,
    holder: Option<HostId>,
    successor: Option<HostId>,
    retired: Option<HostId>,
}

/// A turn counts the changes of the holder.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Right {
    turn: u8,
    token: u8,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Host {
    /// The right that the host holds according to its view.
    view: Option<Right>,
    open: Option<Right>,
    /// A bit for each turn that the host has offered to end.
    offers: u8,
    write: Option<(Right, Stage)>,
    is_preempted: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Stage {
    Queued,
    /// Past the array's reservation check.
    Accepted,
}

/// A step of one host.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    Learns,
    Locks {
        token: u8,
    },
    /// Opens the file or changes its token, and acknowledges a claim.
    Opens,
    Writes,
    WriteArrives,
    WriteLands,
    Offers,
    Unlocks {
        turn: u8,
    },
    Expels,
    Preempts,
    Evicts,
}

impl Holders {
    fn keeps(&self, rule: Rule) -> bool {
        self.without != Some(rule)
    }

    /// Takes a step, or returns `None` if it is not possible.
    fn take(&self, state: &mut State, id: HostId, step: Step) -> Option<()> {
        let require = |holds: bool| holds.then_some(());
        let (log, [first, second]) = (&mut state.log, &mut state.hosts);
        let (host, other) = if id == 0 {
            (first, second)
        } else {
            (second, first)
        };
        let is_member = log.retired != Some(id);
        let is_holder = is_member && log.holder == Some(id);
        match step {
            Step::Learns => host.view = is_holder.then_some(log.right),
            Step::Locks { token } => {
                require(is_member && (token >= log.right.token || !self.keeps(Rule::TokensRise)))?;
                log.successor.take_if(|_| token > log.right.token);
                log.right.token = token;
                if !is_holder {
                    log.successor = Some(id);
                }
                if log.holder.is_none() {
                    log.pass_on()?;
                }
            }
            Step::Opens => {
                let right = host.view?;
                require(host.write.is_none() || !self.keeps(Rule::DrainBeforeRekey))?;
                require(host.offers >> right.turn == 0 || !self.keeps(Rule::OfferBinds))?;
                host.open = Some(right);
                state.opened.turn = state.opened.turn.max(right.turn);
                state.opened.token = state.opened.token.max(right.token);
            }
            Step::Writes => {
                require(host.write.is_none() && host.open == host.view)?;
                host.write = Some((host.open?, Stage::Queued));
            }
            Step::WriteArrives => {
                let (right, _) = host.write.filter(|it| it.1 == Stage::Queued)?;
                host.write = (!host.is_preempted).then_some((right, Stage::Accepted));
            }
            Step::WriteLands => {
                let (right, _) = host.write.take_if(|it| it.1 == Stage::Accepted)?;
                state.has_late_write |=
                    right.turn < state.opened.turn || right.token < state.opened.token;
            }
            Step::Offers => {
                require(host.write.is_none() || !self.keeps(Rule::DrainBeforeOffer))?;
                host.offers |= 1 << host.view?.turn;
                host.open = None;
            }
            Step::Unlocks { turn } => {
                require(is_holder && host.offers >> turn & 1 == 1)?;
                require(turn == log.right.turn || !self.keeps(Rule::UnlockNamesTurn))?;
                log.pass_on()?;
            }
            Step::Expels => {
                require(log.successor == Some(id))?;
                require(self.is_fenced || !self.keeps(Rule::ExpelNeedsFence))?;
                log.retired = log.holder;
            }
            Step::Preempts => {
                require(self.is_fenced && log.retired == Some(1 - id))?;
                other.is_preempted = true;
            }
            Step::Evicts => {
                require(log.retired == Some(1 - id) && log.holder == log.retired)?;
                require(other.is_preempted || !self.is_fenced || !self.keeps(Rule::Preempt))?;
                let is_settled = other.write.is_none_or(|it| it.1 != Stage::Accepted);
                require(is_settled || !self.keeps(Rule::Settle))?;
                log.pass_on()?;
            }
        }
        Some(())
    }
}

impl Record {
    fn pass_on(&mut self) -> Option<()> {
        self.holder = self.successor.take();
        self.right.turn += 1;
        (self.right.turn <= TURNS_MAX).then_some(())
    }
}

impl State {
    /// Whether the array has accepted a write of the host in this turn.
    fn writes(&self, host: HostId, turn: u8) -> bool {
        let write = self.hosts[host].write;
        write.is_some_and(|(right, stage)| right.turn == turn && stage == Stage::Accepted)
    }
}

impl Model for Holders {
    type State = State;
    type Action = (HostId, Step);

    fn init_states(&self) -> Vec<State> {
        let right = Right { turn: 1, token: 1 };
        let host = Host {
            view: None,
            open: None,
            offers: 0,
            write: None,
            is_preempted: false,
        };
        let log = Record {
            right,
            holder: Some(0),
            successor: None,
            retired: None,
        };
        vec![State {
            log,
            hosts: [host; 2],
            opened: right,
            has_late_write: false,
        }]
    }

    fn actions(&self, _: &State, steps: &mut Vec<(HostId, Step)>) {
        let plain = [
            Step::Learns,
            Step::Opens,
            Step::Writes,
            Step::WriteArrives,
            Step::WriteLands,
            Step::Offers,
            Step::Expels,
            Step::Preempts,
            Step::Evicts,
        ];
        let locks = (1..=TOKEN_MAX).map(|token| Step::Locks { token });
        let unlocks = (1..=TURNS_MAX).map(|turn| Step::Unlocks { turn });
        let all = plain.into_iter().chain(locks).chain(unlocks);
        steps.extend(all.flat_map(|step| [(0, step), (1, step)]));
    }

    fn next_state(&self, state: &State, (host, step): (HostId, Step)) -> Option<State> {
        let mut next = *state;
        self.take(&mut next, host, step).map(|()| next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        let mut properties = vec![
            Property::always(
                "no write lands after the file was opened in a later turn or under a newer token",
                |_, state: &State| !state.has_late_write,
            ),
            Property::sometimes(
                "the file returns to its first holder",
                |_, state: &State| state.writes(0, 3) && state.log.retired.is_none(),
            ),
        ];
        if self.is_fenced {
            properties.push(Property::sometimes(
                "a successor writes while an expelled host has a write queued",
                |_, state: &State| state.writes(1, 2) && state.hosts[0].write.is_some(),
            ));
        }
        properties
    }
}
