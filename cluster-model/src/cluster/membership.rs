//! Plans the Raft membership: the members, their addresses, and an odd number of voters up to five.
//!
//! Two voters are worse than one, because either loss stops both, and four are no better than three. A lost voter is
//! replaced, not just removed. Each plan makes one change, and the next plan sees its result.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::ids::NodeId;
use crate::replicated::command::Command;
use crate::replicated::event::Why;
pub use crate::replicated::rules::membership::list_has_room;
use crate::replicated::state::{ClusterState, Liveness, MaintenanceState, Node};

/// Votes at most: more make every commit slower and protect little more.
pub const VOTERS_MAX: usize = 5;

/// What the leader sees of Raft.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RaftView {
    /// The leader: always among the voters.
    pub leader: NodeId,
    /// Who has a vote now.
    pub voters: BTreeSet<NodeId>,
    /// Who answers the leader and is close enough behind it to vote without delay. The leader counts.
    pub following: BTreeSet<NodeId>,
}

/// A change of who is in the group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum MemberChange {
    /// It belongs to the cluster: let it in without a vote, at the address that the log has for it.
    LetIn(NodeId),
    /// It left the cluster.
    TakeOut(NodeId),
    /// It is reached elsewhere: the group is to say so too. It keeps its vote.
    Readdress(NodeId),
    /// The leader itself is to leave: this voter leads next.
    HandOver(NodeId),
}

/// The next change of who is in the group, if one is due and safe. `addresses`: where the group reaches each of its
/// members; a node that was started at another address has registered that in the log, where its peers look first.
pub fn members(
    state: &ClusterState,
    raft: &RaftView,
    addresses: &BTreeMap<NodeId, String>,
) -> Option<MemberChange> {
    let changes = state.nodes.values().filter_map(|node| {
        let known = addresses.get(&node.id);
        match known {
            None => Some(MemberChange::LetIn(node.id)),
            Some(known) if *known == node.address => None,
            Some(_) => Some(MemberChange::Readdress(node.id)),
        }
    });
    let gone = addresses
        .keys()
        .filter(|id| !state.nodes.contains_key(id) && **id != raft.leader)
        .map(|id| MemberChange::TakeOut(*id));
    let successor = || {
        let mut others = raft.voters.iter().filter(|id| **id != raft.leader);
        let fit = |id: &&NodeId| raft.following.contains(id) && !is_leaving(state, **id);
        (is_leaving(state, raft.leader) && plan(state, raft).is_none())
            .then(|| others.find(fit))
            .flatten()
            .map(|id| MemberChange::HandOver(*id))
    };
    let change = changes.chain(gone).find(|change| match change {
        MemberChange::LetIn(_) | MemberChange::Readdress(_) | MemberChange::HandOver(_) => true,
        MemberChange::TakeOut(id) => {
            // Not if the votes that are left could commit nothing, the change among it; nor before another has its vote, where
            // one can: of an even number that is left, the next loss may stop all.
            let mut left = raft.voters.clone();
            let is_replaced = left.remove(id)
                && plan(state, raft).is_some_and(|change| !change.voters.is_subset(&raft.voters));
            !is_replaced && majority_follows(raft, &raft.voters) && majority_follows(raft, &left)
        }
    });
    change.or_else(successor)
}

/// Whether a node is on its way out, or out already.
fn is_leaving(state: &ClusterState, node: NodeId) -> bool {
    let known = state.nodes.get(&node);
    known.is_none_or(|node| node.duty == MaintenanceState::Leaving)
}

/// What the log is to be told of the votes, if it says something else.
pub fn record(state: &ClusterState, raft: &RaftView) -> Option<Command> {
    let leaves =
        |node: &Node| node.duty == MaintenanceState::Leaving && !raft.voters.contains(&node.id);
    let due = state.voters != raft.voters || state.nodes.values().any(leaves);
    due.then(|| Command::Voters {
        voters: raft.voters.clone(),
    })
}

fn majority_follows(raft: &RaftView, voters: &BTreeSet<NodeId>) -> bool {
    let follows = |id: &&NodeId| **id == raft.leader || raft.following.contains(id);
    voters.iter().filter(follows).count() * 2 > voters.len()
}

/// A change of the set of voters.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VoterChange {
    /// The whole new set.
    pub voters: BTreeSet<NodeId>,
    /// The way there, a vote at a time: most of the voters are well after each step, so that each can be agreed on.
    pub steps: Vec<VoteStep>,
    /// Why.
    pub why: Why,
}

/// One vote more, or one less.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum VoteStep {
    /// This node gets one.
    Give(NodeId),
    /// This node's goes.
    Take(NodeId),
}

/// Whether a node answers the leader, as a voter has to.
fn is_healthy(state: &ClusterState, raft: &RaftView, id: NodeId) -> bool {
    let is_up = || {
        let known = state.nodes.get(&id);
        known.is_some_and(|node| node.liveness == Liveness::Up)
    };
    id == raft.leader || raft.following.contains(&id) && is_up()
}

/// New votes first, then those of nodes that are away: the other way round, two voters could be left of whom one is dead,
/// and nothing would ever be agreed on again.
fn steps(state: &ClusterState, raft: &RaftView, voters: &BTreeSet<NodeId>) -> Vec<VoteStep> {
    let given = voters.difference(&raft.voters).copied();
    let mut taken: Vec<NodeId> = raft.voters.difference(voters).copied().collect();
    taken.sort_by_key(|&id| is_healthy(state, raft, id));
    let taken = taken.into_iter().map(VoteStep::Take);
    given.map(VoteStep::Give).chain(taken).collect()
}

/// The next change of the voters, if one is due and safe.
///
/// It is safe when most of the present voters follow (or nothing could be committed) and most of the new
/// ones do (or nothing could be committed after it).
pub fn plan(state: &ClusterState, raft: &RaftView) -> Option<VoterChange> {
    let healthy = |id: &NodeId| is_healthy(state, raft, *id);
    let eligible: BTreeSet<NodeId> = state
        .nodes
        .values()
        .filter(|node| node.role.may_lead() && node.duty != MaintenanceState::Leaving)
        .map(|node| node.id)
        .collect();
    let leader_leaves = !eligible.is_empty() && is_leaving(state, raft.leader);
    let target = odd_at_most(eligible.len().min(VOTERS_MAX)).max(1);

    // Kept in this order: the leader, voters that are well, others that are well, then those that are drained, since they
    // are about to be switched off; voters that are not well (a vote that is only missing for a while is better than none),
    // never one that is gone or may not vote.
    let drained = |id: &NodeId| {
        let known = state.nodes.get(id);
        known.is_some_and(|node| node.duty == MaintenanceState::Drained)
    };
    let mut ranked: Vec<(u8, NodeId)> = eligible
        .iter()
        .chain((!leader_leaves).then_some(&raft.leader))
        .map(|id| {
            let rank = match (raft.voters.contains(id), healthy(id)) {
                _ if *id == raft.leader => 0,
                (votes, true) if drained(id) => 4 - u8::from(votes),
                (true, true) => 1,
                (false, true) => 2,
                (true, false) => 5,
                (false, false) => 6,
            };
            (rank, *id)
        })
        .filter(|(rank, _)| *rank < 6)
        .collect();
    ranked.sort_unstable();
    ranked.dedup();
    let wanted = odd_at_most(ranked.len().min(target)).max(1);
    let mut voters = spread(state, ranked, wanted);
    if leader_leaves {
        // Those who stay have their votes before it hands over; its successor sees to the rest.
        voters.extend(&raft.voters);
    }

    let most = |set: &BTreeSet<NodeId>| set.iter().filter(|id| healthy(id)).count() * 2 > set.len();
    // A set that only shrinks because nobody healthy is there to fill it keeps its size: a vote that may
    // come back still protects the log.
    let only_waits = voters.len() < raft.voters.len()
        && raft.voters.iter().all(|id| eligible.contains(id))
        && raft.voters.len() <= target;
    if voters == raft.voters || only_waits || !most(&raft.voters) || !most(&voters) {
        return None;
    }
    let names = |set: &BTreeSet<NodeId>| {
        set.iter()
            .map(|&id| state.node_label(id))
            .collect::<Vec<_>>()
            .join(", ")
    };
    let why =
        Why::rule("keep an odd number of healthy voters, at most five, and replace lost ones")
            .with("before", names(&raft.voters))
            .with("after", names(&voters))
            .with("nodes that may vote", eligible.len());
    let steps = steps(state, raft, &voters);
    Some(VoterChange { voters, steps, why })
}

/// Takes the best-ranked nodes. Among healthy ones, a fault domain with fewer votes comes before a present voter.
fn spread(state: &ClusterState, mut ranked: Vec<(u8, NodeId)>, wanted: usize) -> BTreeSet<NodeId> {
    let mut voters = BTreeSet::new();
    for _ in 0..wanted {
        let best = ranked.iter().enumerate().min_by_key(|(_, (rank, id))| {
            let shares = |voter: &&NodeId| state.scheduling.share_domain(**voter, *id);
            (
                rank.div_ceil(2),
                voters.iter().filter(shares).count(),
                *rank,
                *id,
            )
        });
        if let Some((at, _)) = best {
            voters.insert(ranked.swap_remove(at).1);
        }
    }
    voters
}

fn odd_at_most(count: usize) -> usize {
    if count.is_multiple_of(2) {
        count.saturating_sub(1)
    } else {
        count
    }
}
