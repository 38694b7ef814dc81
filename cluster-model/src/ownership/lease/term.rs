//! Tracks the leases that a leader grants, and the losses that it declares, during one Raft term.
//!
//! The leader's `clusterd` drives [`Term`]. A lost node's VMs may restart elsewhere, so a node is declared lost only
//! after every lease granted to it has expired.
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

/// A longer gap between checks means that the leader itself stalled. Every node's timeout then restarts, because its
/// heartbeats may still be queued.
pub const STOOD_STILL_NS: u64 = 1_500 * NS_IN_MS;
/// The delay before a loss is proposed again after a refusal or an unknown outcome.
pub const REASK_NS: u64 = 1_000 * NS_IN_MS;
/// The time after which a loss that is unanswered, or recorded but not visible in the state, is proposed again.
/// Proposals time out sooner, so this covers a caller that never reports back. Without the limit, the node would
/// neither get a lease nor be declared lost for the rest of the term.
pub const ANSWER_NS: u64 = 8_000 * NS_IN_MS;

/// A node's heartbeat as the leader answers it.
#[derive(Clone, Copy, Debug)]
pub struct Heartbeat {
    pub node: NodeId,
    pub incarnation: Incarnation,
    /// The heartbeat's number within this run of `clusterd`, from 1.
    pub sequence: u64,
    /// The newest heartbeat to which the node had received any reply; 0 before the first.
    pub heard: u64,
    /// The last log entry that the node had applied.
    pub applied: LogIndex,
    /// The arrival time, on the leader's clock.
    pub received_ns: u64,
    /// The time at which the leader asked the quorum that then confirmed it. Must not precede `received_ns`, even for
    /// the leader's own node.
    pub confirmed_ns: u64,
    /// The commit index at that confirmation. The node must apply it before using the grant.
    pub needs: LogIndex,
}

/// A node to be declared lost.
#[derive(Clone, Debug, PartialEq)]
pub struct Loss {
    pub node: NodeId,
    /// The log entry at which the node came up, which distinguishes this loss from a later one.
    pub up_since: LogIndex,
    /// Identifies the loss, so that a proposal can be repeated if its reply is lost.
    pub request: RequestId,
    /// The [`Command::NodeLost`], which may be written only in the term that detected the loss.
    pub command: Command,
}

/// The result of proposing a loss.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LossOutcome {
    /// The loss was applied.
    Recorded,
    /// The log refused it, or it was not written: the node may be granted a lease again.
    Refused,
    /// The loss may be in the log, so the node still gets no lease.
    Unknown,
}

/// The result of one check for lost nodes.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct LeaseReview {
    /// New and retried losses, each to be proposed independently.
    pub losses: Vec<Loss>,
    /// A command to propose in this term once all leases under earlier, longer settings have expired.
    pub longer_ended: Option<Command>,
    /// The leader stalled, so every node's timeout has restarted.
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

/// The lease state of one leader's term. Not replicated: each new leader starts empty.
#[derive(Clone, Debug)]
pub struct Term {
    safeguards: Safeguards,
    number: u64,
    pub(super) table: LeaseTable,
    looked_ns: u64,
    /// Keyed by the node and the log entry at which it came up.
    pending: BTreeMap<(NodeId, LogIndex), PendingNodeLoss>,
    /// Counts proposed losses, to give each a unique request ID.
    losses: u64,
}

impl Term {
    /// Starts a term. Every node gets the full timeout, since the previous leader may just have granted it a lease.
    ///
    /// `now_ns` must lie after the quorum elected this leader.
    pub fn new(number: u64, now_ns: u64) -> Term {
        Term::with(number, now_ns, Safeguards::ALL)
    }

    /// Starts a term with selected safeguards, for the simulation. A daemon enables all of them.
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

    pub fn number(&self) -> u64 {
        self.number
    }

    /// Grants a lease in reply to a heartbeat, and restarts the node's loss timeout.
    ///
    /// Call it just before the reply is handed to the network: whatever delays the reply after that only makes
    /// the node's lease shorter than the leader believes.
    ///
    /// Refusing is always safe: the timeout keeps running from the last grant.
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

    /// Checks for lost nodes. Call it regularly while leading, without waiting for earlier proposals.
    pub fn look(&mut self, state: &ClusterState, now_ns: u64) -> LeaseReview {
        let stood_still = now_ns.saturating_sub(self.looked_ns) > STOOD_STILL_NS;
        self.looked_ns = now_ns;
        if stood_still {
            self.table = LeaseTable::new(now_ns, self.safeguards);
        }
        // Forget a pending loss once the log shows that the node is no longer up, or has come up again.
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

    /// Returns a loss to propose, unless one is pending or was refused recently.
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

    /// Returns the losses with an unknown outcome that are due for a retry, under their original request IDs.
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

    /// Records the outcome of proposing `loss`.
    pub fn loss_answered(&mut self, loss: &Loss, outcome: LossOutcome, now_ns: u64) {
        let Some(pending) = self.pending.get_mut(&(loss.node, loss.up_since)) else {
            return;
        };
        if pending.loss.request != loss.request {
            return;
        }
        let again_ns = now_ns.saturating_add(REASK_NS);
        pending.proposal = match outcome {
            // The node stays condemned until a check sees the loss in the state.
            LossOutcome::Recorded => ProposalState::proposed(now_ns),
            LossOutcome::Unknown => ProposalState::Unknown { again_ns },
            LossOutcome::Refused => ProposalState::Refused { again_ns },
        };
    }

    /// Returns the time at which the node is lost unless it renews its lease.
    pub fn lost_at_ns(&self, state: &ClusterState, node: NodeId) -> Option<u64> {
        let known = state.nodes.get(&node)?;
        Some(self.table.lost_at_ns(state, known))
    }
}
