//! Tracks the leases that a leader grants, and the losses that it declares, during one term.
//!
//! ```text
//!  heartbeat, confirmed ─► grant ─► Grant | LeaseRefusal
//!  every 100 ms         ─► look  ─► losses: each goes into the log by itself, none waits for another
//!                                     └─► loss_answered(Recorded | Refused | Unknown)
//! ```
//!
//! Once a check finds a node lost, the node is *condemned* until the log records the loss or the proposal is known to
//! have failed. A condemned node gets no lease, because the loss may be applied at any moment.

use std::collections::BTreeMap;

use super::table::LeaseTable;
use super::{Grant, LeaseRefusal, NS_IN_MS};
use crate::ids::{Incarnation, LogIndex, NodeId, RequestId};
use crate::replicated::command::Command;
use crate::replicated::state::{ClusterState, Liveness};
use crate::safeguards::Safeguards;

/// A leader that did not look for this long stood still itself, and everybody gets the full time again: the
/// heartbeats of meanwhile may be waiting to be answered.
pub const STOOD_STILL_NS: u64 = 1_500 * NS_IN_MS;
/// A loss whose fate is unknown, or that was refused, is asked for again after this.
pub const REASK_NS: u64 = 1_000 * NS_IN_MS;
/// A loss that nobody has answered for this long, or that was recorded and is not seen in the log, is of unknown fate.
/// A proposal is given up before that; what remains is whoever asked and never came back. Without a bound its node
/// would be granted nothing and lost never, for as long as the term lasts.
pub const ANSWER_NS: u64 = 8_000 * NS_IN_MS;

/// A node's heartbeat as the leader answers it.
#[derive(Clone, Copy, Debug)]
pub struct Heartbeat {
    /// Whose.
    pub node: NodeId,
    /// The life of its host.
    pub incarnation: Incarnation,
    /// Its number among this life of `clusterd`'s, from 1.
    pub sequence: u64,
    /// The newest of them whose reply, of whatever kind, had come when it sent; 0 before the first.
    pub heard: u64,
    /// The last entry that it had applied when it sent.
    pub applied: LogIndex,
    /// When it came, on the leader's clock.
    pub received_ns: u64,
    /// When the leader asked the quorum that then confirmed it: not before it came. The leader's own node
    /// asks by the same rule.
    pub confirmed_ns: u64,
    /// What the quorum had committed then: the node must have applied it to use the grant.
    pub needs: LogIndex,
}

/// A node to be declared lost.
#[derive(Clone, Debug, PartialEq)]
pub struct Loss {
    /// Which.
    pub node: NodeId,
    /// The entry by which it came up: another life of it is not lost.
    pub up_since: LogIndex,
    /// One for one loss: an answer that was lost may be asked for again.
    pub request: RequestId,
    /// [`Command::NodeLost`]; to be written in the term in which it was seen, or not at all.
    pub command: Command,
}

/// What came of proposing a loss.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LossOutcome {
    /// It is applied.
    Recorded,
    /// The log refused it, or it was not written: the node may be granted a lease again.
    Refused,
    /// It may be in the log.
    Unknown,
}

/// What a look found.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct LeaseReview {
    /// To be proposed, each by itself: those that are lost since the last look, and those to ask for again.
    pub losses: Vec<Loss>,
    /// To be proposed too, in this term: no lease under longer settings than the present ones runs any more.
    pub longer_ended: Option<Command>,
    /// This leader stood still: every node has the full time again.
    pub stood_still: bool,
}

#[derive(Clone, Debug)]
struct PendingNodeLoss {
    loss: Loss,
    proposal: ProposalState,
}

#[derive(Clone, Copy, Debug)]
enum ProposalState {
    Proposed { until_ns: u64 },
    Unknown { again_ns: u64 },
    Refused { again_ns: u64 },
}

impl ProposalState {
    fn proposed(now_ns: u64) -> ProposalState {
        ProposalState::Proposed {
            until_ns: now_ns.saturating_add(ANSWER_NS),
        }
    }
}

/// A leader's term, from when it took over. Not replicated; every new leader begins anew.
#[derive(Clone, Debug)]
pub struct Term {
    safeguards: Safeguards,
    number: u64,
    pub(super) table: LeaseTable,
    looked_ns: u64,
    /// By node and the entry by which it came up.
    pending: BTreeMap<(NodeId, LogIndex), PendingNodeLoss>,
    /// Losses that were asked for: each has a number of its own.
    losses: u64,
}

impl Term {
    /// A term that begins: every node has the full time from now on, whatever the last leader knew.
    ///
    /// `now_ns` must lie after the quorum elected this leader.
    pub fn new(number: u64, now_ns: u64) -> Term {
        Term::with(number, now_ns, Safeguards::ALL)
    }

    /// The same under these safeguards; a daemon's terms have all of them.
    pub fn with(number: u64, now_ns: u64, safeguards: Safeguards) -> Term {
        Term {
            safeguards,
            number,
            table: LeaseTable::new(now_ns, safeguards),
            looked_ns: now_ns,
            pending: BTreeMap::new(),
            losses: 0,
        }
    }

    /// Which.
    pub fn number(&self) -> u64 {
        self.number
    }

    /// Grants a lease in answer to a heartbeat, and counts the lost-time from now.
    ///
    /// Call it just before the reply is handed to the network: whatever delays the reply after that only makes
    /// the node's lease shorter than the leader believes.
    ///
    /// # Errors
    /// Why it gets none. Not to grant is always safe: the node's time goes on from the last reply.
    pub fn grant(
        &mut self,
        state: &ClusterState,
        heartbeat: &Heartbeat,
        now_ns: u64,
    ) -> Result<Grant, LeaseRefusal> {
        let node = heartbeat.node;
        self.table.confirmed(heartbeat, now_ns);
        let up_since = state.nodes.get(&node).map(|known| known.up_since);
        if up_since.is_some_and(|since| self.has_pending_loss(node, since)) {
            return Err(LeaseRefusal::Condemned { node });
        }
        let grant = self.table.grant(state, heartbeat, now_ns)?;
        // A loss that was refused is over when the node has its lease again.
        if let Some(up_since) = up_since {
            self.pending.remove(&(node, up_since));
        }
        Ok(grant)
    }

    /// Whether a node's loss may be in the log or on its way there.
    fn has_pending_loss(&self, node: NodeId, up_since: LogIndex) -> bool {
        self.pending
            .get(&(node, up_since))
            .is_some_and(|pending| !matches!(pending.proposal, ProposalState::Refused { .. }))
    }

    /// Looks for lost nodes; to be called regularly while this node leads. Nothing that was found before has
    /// to be answered first.
    pub fn look(&mut self, state: &ClusterState, now_ns: u64) -> LeaseReview {
        let stood_still = now_ns.saturating_sub(self.looked_ns) > STOOD_STILL_NS;
        self.looked_ns = now_ns;
        if stood_still {
            self.table = LeaseTable::new(now_ns, self.safeguards);
        }
        // The log has decided: the node is not up by that entry any more.
        self.pending.retain(|(node, up_since), _| {
            state
                .nodes
                .get(node)
                .is_some_and(|known| known.up_since == *up_since && known.liveness == Liveness::Up)
        });
        let mut losses = Vec::new();
        let mut longer_ended = None;
        if !self.table.quorum_is_absent(state, now_ns) {
            for (node, command) in self.table.lost(state, now_ns) {
                losses.extend(self.propose_loss(state, node, command, now_ns));
            }
            losses.extend(self.retry_unanswered_losses(now_ns));
            longer_ended = self.table.longer_ended(state, now_ns);
        }
        LeaseReview {
            losses,
            longer_ended,
            stood_still,
        }
    }

    /// A node is lost: a loss to propose, unless that is done or was refused a moment ago.
    fn propose_loss(
        &mut self,
        state: &ClusterState,
        node: NodeId,
        command: Command,
        now_ns: u64,
    ) -> Option<Loss> {
        let known = state.nodes.get(&node)?;
        let key = (node, known.up_since);
        let due = self.pending.get(&key).is_none_or(
            |pending| matches!(pending.proposal, ProposalState::Refused { again_ns } if again_ns <= now_ns),
        );
        if !due {
            return None;
        }
        self.losses += 1;
        let (term, number) = (self.number, self.losses);
        let request = format!("lost/{node}/{}/term-{term}/{number}", known.incarnation);
        let loss = Loss {
            node,
            up_since: known.up_since,
            request: RequestId(request),
            command,
        };
        let pending = PendingNodeLoss {
            loss: loss.clone(),
            proposal: ProposalState::proposed(now_ns),
        };
        self.pending.insert(key, pending);
        Some(loss)
    }

    /// The losses that may be in the log and are to be asked for again, under the same ids.
    fn retry_unanswered_losses(&mut self, now_ns: u64) -> Vec<Loss> {
        let due = |pending: &&mut PendingNodeLoss| match pending.proposal {
            ProposalState::Proposed { until_ns } => until_ns <= now_ns,
            ProposalState::Unknown { again_ns } => again_ns <= now_ns,
            ProposalState::Refused { .. } => false,
        };
        let again = self.pending.values_mut().filter(due).map(|pending| {
            pending.proposal = ProposalState::proposed(now_ns);
            pending.loss.clone()
        });
        again.collect()
    }

    /// A loss was answered, or its answer was given up.
    pub fn loss_answered(&mut self, loss: &Loss, outcome: LossOutcome, now_ns: u64) {
        let Some(pending) = self.pending.get_mut(&(loss.node, loss.up_since)) else {
            return;
        };
        if pending.loss.request != loss.request {
            return;
        }
        let again_ns = now_ns.saturating_add(REASK_NS);
        pending.proposal = match outcome {
            // The next look sees it in the log.
            LossOutcome::Recorded => ProposalState::proposed(now_ns),
            LossOutcome::Unknown => ProposalState::Unknown { again_ns },
            LossOutcome::Refused => ProposalState::Refused { again_ns },
        };
    }

    /// When a node is to be declared lost, as things stand.
    pub fn lost_at_ns(&self, state: &ClusterState, node: NodeId) -> Option<u64> {
        let known = state.nodes.get(&node)?;
        Some(self.table.lost_at_ns(state, known))
    }
}
