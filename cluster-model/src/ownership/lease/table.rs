//! Records when the leader last replied to each node, and finds the nodes that are lost.

use std::collections::BTreeMap;

use super::{ANSWER_NS, Grant, Heartbeat, LeaseRefusal, NS_IN_MS};
use crate::ids::{Incarnation, LogIndex, NodeId};
use crate::replicated::command::Command;
use crate::replicated::event::Why;
use crate::replicated::state::{Absence, ClusterState, Liveness, Node};
use crate::safeguards::{Safeguard, Safeguards};

/// A quorum that confirms nothing for this long is away, whatever the heartbeat.
const QUORUM_SILENT_NS: u64 = 1_000 * NS_IN_MS;

/// The leader's memory of its replies. Made anew by every new leader, and not replicated.
#[derive(Clone, Debug)]
pub(super) struct LeaseTable {
    safeguards: Safeguards,
    /// When this leader took over.
    since_ns: u64,
    /// Whether it has looked at the nodes since.
    looked: bool,
    /// When the quorum last confirmed this leader.
    confirmed_ns: u64,
    /// The quorum has been silent: no time counts against anybody.
    quorum_away: bool,
    /// The entry that made leases shorter, and when to say that no longer one runs.
    shorter: Option<(LogIndex, u64)>,
    leases: BTreeMap<NodeId, NodeLease>,
}

#[derive(Clone, Copy, Debug)]
struct NodeLease {
    incarnation: Incarnation,
    /// The entry by which the node came up: an older seat says nothing of it.
    up_since: LogIndex,
    /// When the last reply was sent; before the first, when the leader first saw the node up.
    replied_ns: u64,
    /// Until when what this leader granted may be used. Neither a setting made since nor a shorter lease that follows
    /// cuts one that runs: the node and its monitors go by the latest deadline that they were given.
    leased_until_ns: u64,
    /// The announced absence that this leader saw last, and until when monitors may go by it.
    absence: Option<(LogIndex, u64)>,
    /// The oldest grant that the node has not shown to have been able to use.
    owes: Option<UnacknowledgedGrant>,
}

/// A grant of which the node has to show that it could use it: that the reply came, and that the log reaches as far.
/// Either may be cut off alone, and a log that rests shows nothing of what reaches whom.
#[derive(Clone, Copy, Debug)]
struct UnacknowledgedGrant {
    /// The heartbeat that it was given to.
    sequence: u64,
    /// What the node must have applied.
    needs: LogIndex,
    /// When it was given.
    since_ns: u64,
}

impl UnacknowledgedGrant {
    /// Whether that heartbeat leaves nothing to show: the node had this or a later reply, and has applied enough; or it
    /// counts from the beginning again, so that what an earlier life of `clusterd` was granted says nothing of this one,
    /// whatever it has heard by now: its first replies may have been refusals.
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

/// How long monitors may go by an absence, as this clock may count it: the two clocks' rates differ by what
/// the margin between the freeze and the loss allows, over this longer time too.
fn absence_ns(state: &ClusterState, absence: &Absence) -> u64 {
    let (lost_ms, freeze_ms) = (state.settings.lost_ms, state.settings.freeze_ms.max(1));
    let scaled_ms = u64::from(absence.duration_ms) * u64::from(lost_ms) / u64::from(freeze_ms);
    scaled_ms.max(u64::from(absence.duration_ms)) * NS_IN_MS
}

impl LeaseTable {
    /// A new leader's table: every node has the full time from now on, whatever the last leader knew.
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

    /// A heartbeat came, whoever's: the quorum has confirmed this leader since.
    pub(super) fn confirmed(&mut self, heartbeat: &Heartbeat, now_ns: u64) {
        if heartbeat.confirmed_ns >= heartbeat.received_ns {
            self.confirmed_ns = self.confirmed_ns.max(now_ns);
        }
    }

    /// Grants a lease in answer to a heartbeat, and counts the lost-time from now.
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

    /// From when the node's time counts, and until when it may use a lease, whoever granted that.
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

    /// When a node is to be declared lost: the last reply (or the leader's beginning) and the lost-time, not before
    /// every lease has run out that it was granted, nor before an announced absence has passed.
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

    /// Counts an absence from the last reply before this leader saw it: what was replied since, to the life
    /// that came back, gives its monitors no more of it.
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

    /// Seats every node that came up since the last look, with the full time from now on: it has yet to ask,
    /// and what was replied to it before it was lost counts no more.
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

    /// Whether the quorum has been silent for longer than its confirms are apart: the leader's own node asks
    /// for its lease every heartbeat. When it is back everybody gets the full time again, since nobody could
    /// have been granted anything meanwhile.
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

    /// What ends the time of leases under longer settings: every one had been granted before this leader saw the present
    /// ones in the log, and has run out since.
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

    /// The nodes to declare lost now; to be asked regularly, since a node that comes up has its time from
    /// the next look on.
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
