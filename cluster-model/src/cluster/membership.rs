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

/// The maximum number of voters. More would slow every commit and add little protection.
pub const VOTERS_MAX: usize = 5;

/// The leader's view of the Raft group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RaftView {
    /// Always one of the voters.
    pub leader: NodeId,
    pub voters: BTreeSet<NodeId>,
    /// The nodes that respond and are caught up enough to vote without delay, including the leader.
    pub following: BTreeSet<NodeId>,
}

/// A change of the Raft group's members.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum MemberChange {
    /// Adds a cluster node without a vote, at the address in the state.
    LetIn(NodeId),
    /// Removes a node that has left the cluster.
    TakeOut(NodeId),
    /// Updates a member's address. The member keeps its vote.
    Readdress(NodeId),
    /// Transfers leadership to this voter, because the leader is leaving.
    HandOver(NodeId),
}

/// Returns the next membership change, if one is due and safe. `addresses` has each member's address in the Raft group.
/// A node that restarts at another address registers it in the log, which its peers consult first.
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
            // The remaining voters must be able to commit, including this change. If a replacement can get the vote,
            // wait for that: with an even number of voters, the next loss could cost the quorum.
            let mut left = raft.voters.clone();
            let is_replaced = left.remove(id)
                && plan(state, raft).is_some_and(|change| !change.voters.is_subset(&raft.voters));
            !is_replaced && majority_follows(raft, &raft.voters) && majority_follows(raft, &left)
        }
    });
    change.or_else(successor)
}

/// Whether a node is being removed or has been removed.
fn is_leaving(state: &ClusterState, node: NodeId) -> bool {
    let known = state.nodes.get(&node);
    known.is_none_or(|node| node.duty == MaintenanceState::Leaving)
}

/// Returns the command that records the current voters, if the state is out of date.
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
    /// Changes of one vote each. A majority is healthy after every step, so each can commit.
    pub steps: Vec<VoteStep>,
    pub why: Why,
}

/// The addition or removal of one vote.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum VoteStep {
    Give(NodeId),
    Take(NodeId),
}

/// Whether a node is up and follows the leader, as a voter must.
fn is_healthy(state: &ClusterState, raft: &RaftView, id: NodeId) -> bool {
    let is_up = || {
        let known = state.nodes.get(&id);
        known.is_some_and(|node| node.liveness == Liveness::Up)
    };
    id == raft.leader || raft.following.contains(&id) && is_up()
}

/// Adds the new voters first, then removes unhealthy voters before healthy ones. Another order could leave two voters
/// of which one is dead, and nothing could ever commit again.
fn steps(state: &ClusterState, raft: &RaftView, voters: &BTreeSet<NodeId>) -> Vec<VoteStep> {
    let given = voters.difference(&raft.voters).copied();
    let mut taken: Vec<NodeId> = raft.voters.difference(voters).copied().collect();
    taken.sort_by_key(|&id| is_healthy(state, raft, id));
    let taken = taken.into_iter().map(VoteStep::Take);
    given.map(VoteStep::Give).chain(taken).collect()
}

/// Returns the next change of the voters, if one is due and safe.
///
/// A majority of the current voters must be healthy to commit the change, and a majority of the new voters to commit
/// anything after it.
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

    // Order of preference: the leader, healthy voters, other healthy nodes, drained nodes (which may be powered off
    // soon), and unhealthy voters (which may return). Nodes that are leaving or may not vote are never chosen.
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
        // Add the new voters before the leadership transfer. The next leader removes the old ones.
        voters.extend(&raft.voters);
    }

    let most = |set: &BTreeSet<NodeId>| set.iter().filter(|id| healthy(id)).count() * 2 > set.len();
    // Do not shrink the set merely for lack of healthy candidates. A voter that may return still protects the log.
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
