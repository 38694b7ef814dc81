//! Records when the leader last granted a lease to each node, and finds the nodes that are lost.
//!
//! [`super::Term`] calls this table for every heartbeat and periodic check. A node pauses its VMs `freeze_ms` after it
//! sent its last granted heartbeat; the leader waits for the longer `lost_ms`. A lost node's VMs may restart elsewhere,
//! so a loss must follow the end of every lease, including those granted by an earlier leader, under longer settings,
//! or extended by a planned *absence* such as a daemon restart.

use std::collections::BTreeMap;

use super::{ANSWER_NS, Grant, Heartbeat, LeaseRefusal, NS_IN_MS};
use crate::ids::{Incarnation, LogIndex, NodeId};
use crate::replicated::command::Command;
use crate::replicated::event::Why;
use crate::replicated::state::{Absence, ClusterState, Liveness, Node};
use crate::safeguards::{Safeguard, Safeguards};

/// The minimum time without a confirmation before the quorum counts as absent.
const QUORUM_SILENT_NS: u64 = 1_000 * NS_IN_MS;

/// The leader's record of its grants. Not replicated: each new leader starts empty.
#[derive(Clone, Debug)]
pub(super) struct LeaseTable {
    safeguards: Safeguards,
    /// The time of the takeover, or of the last reset after a stall or an absent quorum.
    since_ns: u64,
    /// Whether the nodes have been checked since `since_ns`.
    looked: bool,
    /// The time of the quorum's last confirmation of this leader.
    confirmed_ns: u64,
    /// The quorum is silent, so no node can be declared lost.
    quorum_away: bool,
    /// The log entry that shortened leases, and the time to report that all longer ones have expired.
    shorter: Option<(LogIndex, u64)>,
    leases: BTreeMap<NodeId, NodeLease>,
}

#[derive(Clone, Copy, Debug)]
struct NodeLease {
    incarnation: Incarnation,
    /// The log entry at which the node came up. This record is void once the node comes up again.
    up_since: LogIndex,
    /// The time of the last grant, or before any grant, the time at which the leader first saw the node up.
    replied_ns: u64,
    /// The time by which all of this leader's grants have expired. A new setting or a shorter grant never reduces it,
    /// because the node and its monitors keep their latest deadline.
    leased_until_ns: u64,
    /// The log entry of the last absence seen, and the time until which monitors may rely on it.
    absence: Option<(LogIndex, u64)>,
    /// The oldest grant that the node has not acknowledged.
    owes: Option<UnacknowledgedGrant>,
}

/// A grant for which the node must still show that it received the reply and applied the required log entry. Either
/// path can fail alone, and an idle log reveals nothing about connectivity.
#[derive(Clone, Copy, Debug)]
struct UnacknowledgedGrant {
    /// The heartbeat that received the grant.
    sequence: u64,
    /// The log entry that the node must have applied.
    needs: LogIndex,
    /// The time of the grant.
    since_ns: u64,
}

impl UnacknowledgedGrant {
    /// Returns whether the heartbeat acknowledges the grant, or shows that `clusterd` has restarted. A new run owes
    /// nothing for an earlier run's grant, regardless of `heard`: its first replies may have been refusals.
    fn is_settled(&self, heartbeat: &Heartbeat) -> bool {
        let has_restarted = heartbeat.sequence <= self.sequence;
        let used = heartbeat.heard >= self.sequence && heartbeat.applied >= self.needs;
        has_restarted || used
    }

    fn refusal(&self, heartbeat: &Heartbeat) -> LeaseRefusal {
        let node = heartbeat.node;
        if heartbeat.applied < self.needs {
            LeaseRefusal::Behind {
                node,
                applied: heartbeat.applied,
                owed: self.needs,
            }
        } else {
            LeaseRefusal::Unheard {
                node,
                heard: heartbeat.heard,
                owed: self.sequence,
            }
        }
    }
}

impl NodeLease {
    fn is_of(&self, node: &Node) -> bool {
        self.incarnation == node.incarnation && self.up_since == node.up_since
    }
}

/// Returns an absence's duration on the leader's clock, scaled by `lost_ms / freeze_ms` to tolerate the same difference
/// in clock rates as a normal lease.
fn absence_ns(state: &ClusterState, absence: &Absence) -> u64 {
    let (lost_ms, freeze_ms) = (state.settings.lost_ms, state.settings.freeze_ms.max(1));
    let scaled_ms = u64::from(absence.duration_ms) * u64::from(lost_ms) / u64::from(freeze_ms);
    scaled_ms.max(u64::from(absence.duration_ms)) * NS_IN_MS
}

impl LeaseTable {
    /// Creates a table in which every node has the full timeout from `now_ns`.
    pub(super) fn new(now_ns: u64, safeguards: Safeguards) -> LeaseTable {
        LeaseTable {
            safeguards,
            since_ns: now_ns,
            looked: false,
            confirmed_ns: now_ns,
            quorum_away: false,
            shorter: None,
            leases: BTreeMap::new(),
        }
    }

    /// Records contact with the quorum, if it confirmed this leader after the heartbeat arrived.
    pub(super) fn confirmed(&mut self, heartbeat: &Heartbeat, now_ns: u64) {
        if heartbeat.confirmed_ns >= heartbeat.received_ns {
            self.confirmed_ns = self.confirmed_ns.max(now_ns);
        }
    }

    /// Grants a lease in reply to a heartbeat, and restarts the node's loss timeout.
    pub(super) fn grant(
        &mut self,
        state: &ClusterState,
        heartbeat: &Heartbeat,
        now_ns: u64,
    ) -> Result<Grant, LeaseRefusal> {
        let node = heartbeat.node;
        let known = state
            .nodes
            .get(&node)
            .ok_or(LeaseRefusal::Unknown { node })?;
        if known.incarnation != heartbeat.incarnation {
            return Err(LeaseRefusal::OtherIncarnation { node });
        }
        let is = match known.liveness {
            Liveness::Up => None,
            Liveness::Joining => Some("joining"),
            Liveness::Lost => Some("lost"),
            Liveness::Quarantined => Some("quarantined"),
        };
        if let Some(is) = is {
            return Err(LeaseRefusal::NotUp {
                node,
                is: is.into(),
            });
        }
        if heartbeat.confirmed_ns < heartbeat.received_ns
            && self.safeguards.hold(Safeguard::ConfirmAfterHeartbeat)
        {
            return Err(LeaseRefusal::Unconfirmed { node });
        }
        self.note_absence(state, known);
        let lease = self
            .leases
            .get_mut(&node)
            .filter(|lease| lease.is_of(known));
        let owes = match lease {
            Some(lease) => {
                lease.owes = lease
                    .owes
                    .filter(|unacknowledged| !unacknowledged.is_settled(heartbeat));
                lease.owes
            }
            None => None,
        };
        let patience_ns = u64::from(state.settings.freeze_ms) * NS_IN_MS;
        if let Some(unacknowledged) = owes
            && now_ns.saturating_sub(unacknowledged.since_ns) > patience_ns
            && self.safeguards.hold(Safeguard::GrantsAreUsed)
        {
            return Err(unacknowledged.refusal(heartbeat));
        }
        let absence = self.leases.get(&node).and_then(|lease| lease.absence);
        let lost_at_ns = now_ns.saturating_add(u64::from(state.settings.lost_ms) * NS_IN_MS);
        let (_, leased_until_ns) = self.counted(state, known);
        self.leases.insert(
            node,
            NodeLease {
                incarnation: known.incarnation,
                up_since: known.up_since,
                replied_ns: now_ns,
                leased_until_ns: leased_until_ns.max(lost_at_ns),
                absence,
                owes: owes.or(Some(UnacknowledgedGrant {
                    sequence: heartbeat.sequence,
                    needs: heartbeat.needs,
                    since_ns: now_ns,
                })),
            },
        );
        Ok(Grant {
            lease_ms: state.settings.freeze_ms,
        })
    }

    /// Returns the start of the node's timeout, and the time by which its leases from any leader have expired.
    fn counted(&self, state: &ClusterState, node: &Node) -> (u64, u64) {
        let after = |since_ns: u64, ms: u32| since_ns.saturating_add(u64::from(ms) * NS_IN_MS);
        // An earlier leader may have granted under a longer setting.
        let earlier_ns = after(self.since_ns, state.lost_ms_longest);
        let renews = self.safeguards.hold(Safeguard::RepliesRenew);
        let lease = self.leases.get(&node.id);
        match lease.filter(|lease| lease.is_of(node) && renews) {
            Some(lease) => {
                // Under a longer setting the node asks less often.
                let lost_at_ns = after(lease.replied_ns, state.settings.lost_ms);
                let until_ns = lease.leased_until_ns.max(lost_at_ns).max(earlier_ns);
                (lease.replied_ns, until_ns)
            }
            None => (self.since_ns, earlier_ns),
        }
    }

    /// Returns the time at which the node is lost: `lost_ms` after the last grant or the takeover, but not before all
    /// its leases and any planned absence have expired.
    pub(super) fn lost_at_ns(&self, state: &ClusterState, node: &Node) -> u64 {
        let (_, lost_at_ns) = self.counted(state, node);
        let Some(absence) = &node.absence else {
            return lost_at_ns;
        };
        let seen = self.leases.get(&node.id).filter(|lease| lease.is_of(node));
        let until_ns = match seen.and_then(|lease| lease.absence) {
            Some((since, until_ns)) if since == absence.since => until_ns,
            _ => lost_at_ns.saturating_add(absence_ns(state, absence)),
        };
        lost_at_ns.max(until_ns)
    }

    /// Fixes the end of an absence when the leader first sees it. Later grants to the restarted daemon do not extend
    /// the absence.
    fn note_absence(&mut self, state: &ClusterState, node: &Node) {
        let Some(absence) = &node.absence else {
            return;
        };
        let (_, lost_at_ns) = self.counted(state, node);
        let until_ns = lost_at_ns.saturating_add(absence_ns(state, absence));
        if let Some(lease) = self.leases.get_mut(&node.id)
            && lease.is_of(node)
            && lease
                .absence
                .is_none_or(|(since, _)| since != absence.since)
        {
            lease.absence = Some((absence.since, until_ns));
        }
    }

    /// Starts the full timeout for each node that came up since the last check. Such a node has yet to request a lease,
    /// and grants from before its loss no longer count.
    fn track_new_nodes(&mut self, state: &ClusterState, now_ns: u64) {
        let replied_ns = if self.looked { now_ns } else { self.since_ns };
        self.looked = true;
        for node in state
            .nodes
            .values()
            .filter(|node| node.liveness == Liveness::Up)
        {
            if !self
                .leases
                .get(&node.id)
                .is_some_and(|lease| lease.is_of(node))
            {
                let lease = NodeLease {
                    incarnation: node.incarnation,
                    up_since: node.up_since,
                    replied_ns,
                    leased_until_ns: 0,
                    absence: None,
                    owes: None,
                };
                self.leases.insert(node.id, lease);
            }
            self.note_absence(state, node);
        }
    }

    /// Returns whether confirmations have stopped; the leader's own node triggers one with every heartbeat. When the
    /// quorum returns, all timeouts restart, because no node could renew its lease meanwhile.
    pub(super) fn quorum_is_absent(&mut self, state: &ClusterState, now_ns: u64) -> bool {
        let heartbeats_ns = u64::from(state.settings.heartbeat_ms) * NS_IN_MS * 5 / 2;
        let silent_ns = now_ns.saturating_sub(self.confirmed_ns);
        let away = silent_ns > heartbeats_ns.max(QUORUM_SILENT_NS);
        if self.quorum_away && !away {
            *self = LeaseTable::new(now_ns, self.safeguards);
        }
        self.quorum_away = away;
        away
    }

    /// Returns the command that records the expiry of all leases under longer settings, once it is due. All of them
    /// were granted before this leader saw the current settings, so the wait counts from then.
    pub(super) fn longer_ended(&mut self, state: &ClusterState, now_ns: u64) -> Option<Command> {
        if state.lost_ms_longest <= state.settings.lost_ms {
            return None;
        }
        let since = state.lost_ms_since;
        let longest_ns = u64::from(state.lost_ms_longest) * NS_IN_MS;
        let (_, due_ns) = self
            .shorter
            .filter(|(known, _)| *known == since)
            .unwrap_or((since, now_ns.saturating_add(longest_ns)));
        let due = now_ns >= due_ns;
        let next_ns = if due { now_ns + ANSWER_NS } else { due_ns };
        self.shorter = Some((since, next_ns));
        due.then_some(Command::LongerLeasesEnded { since })
    }

    /// Returns the nodes to declare lost. Call it regularly: a new node's timeout starts at the next call.
    pub(super) fn lost(&mut self, state: &ClusterState, now_ns: u64) -> Vec<(NodeId, Command)> {
        self.track_new_nodes(state, now_ns);
        if state.scheduling.disarmed.is_some() {
            return Vec::new();
        }
        state
            .nodes
            .values()
            .filter(|node| node.liveness == Liveness::Up)
            .filter(|node| now_ns >= self.lost_at_ns(state, node))
            .map(|node| (node.id, self.loss(state, node, now_ns)))
            .collect()
    }

    fn loss(&self, state: &ClusterState, node: &Node, now_ns: u64) -> Command {
        let (since_ns, _) = self.counted(state, node);
        let absence_ms = node.absence.map_or(0, |absence| absence.duration_ms);
        Command::NodeLost {
            node: node.id,
            incarnation: node.incarnation,
            why: Why::rule("the leader answered no heartbeat from the node within lost_ms")
                .with(
                    "last reply, ms ago",
                    now_ns.saturating_sub(since_ns) / NS_IN_MS,
                )
                .with("lost_ms", state.settings.lost_ms)
                .with("announced absence, ms", absence_ms),
        }
    }
}
