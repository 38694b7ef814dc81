//! Decides whether a node may recover the cluster after a permanent loss of quorum.
//!
//! Without a majority, no voter can be removed through the log. An administrator names the nodes that are gone, and
//! one survivor continues from its own log. That survivor must have the most recent log, which then contains every
//! committed entry that any survivor has seen (Raft, section 5.4.1). Entries that only the lost nodes had are gone,
//! so [`crate::Command::Recover`] skips the tokens that they may have issued and restarts every VM.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::ABSENT_MS_MAX;
use crate::ids::NodeId;
use crate::replicated::state::ClusterState;
pub use crate::replicated::state::recovery::{RecoveryNode, TOKENS_LEFT_OUT, UnknownTokens};

/// Scales the wait for leases, because the clocks of other hosts may run slow.
const SLOW_PERCENT: u64 = 130;

/// Returns the longest time that guests can keep running on unreachable hosts before their leases expire. It allows for
/// an absence that was committed but is missing from this log.
pub fn leases_end_ms(state: &ClusterState) -> u64 {
    let lost_ms = state.settings.lost_ms.max(state.lost_ms_longest);
    let announced = state
        .nodes
        .values()
        .filter_map(|node| Some(node.absence?.duration_ms));
    let disarmed = state.scheduling.disarmed.as_ref().map(|it| it.duration_ms);
    let absent_ms = announced.chain(disarmed).fold(ABSENT_MS_MAX, u32::max);
    (u64::from(lost_ms) + u64::from(absent_ms)) * SLOW_PERCENT / 100
}

/// Suspends all access in a state that is restored from a backup, because any of it may have been revoked since. Users
/// are disabled, and tokens stay listed as expired, so that an administrator sees what to enable or create again.
pub fn suspend_access(state: &mut ClusterState) {
    for id in std::mem::take(&mut state.sign_in.sessions).keys() {
        state.trust.access_tokens.remove(id);
    }
    for token in state.trust.access_tokens.values_mut() {
        token.expires_at_ms = token.made_at_ms;
    }
    state.trust.join_tokens.clear();
    for record in state.sign_in.users.values_mut() {
        std::sync::Arc::make_mut(record).user.disabled = true;
    }
}

/// The end of a node's Raft log. A greater value is more recent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LogEnd {
    /// The term of the last entry.
    pub term: u64,
    /// The index of the last entry.
    pub index: u64,
}

/// The report of a node that responds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Survivor {
    /// The end of the node's log, or `None` if it was not reported.
    pub end: Option<LogEnd>,
    /// The leader that the node follows, which implies a quorum.
    pub leader: Option<NodeId>,
}

/// Caps the reports collected after the leases expired at each node's earlier log position. Nothing can have committed
/// in between, so entries that a leader without a quorum appended do not make its log more recent.
pub fn asked_again(
    before: &BTreeMap<NodeId, Survivor>,
    mut now: BTreeMap<NodeId, Survivor>,
) -> BTreeMap<NodeId, Survivor> {
    for (node, said) in &mut now {
        if let Some(known) = before.get(node).and_then(|before| before.end) {
            said.end = said.end.map(|end| end.min(known));
        }
    }
    now
}

/// The reason why a node may not recover the cluster.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RecoveryRefusal {
    /// This node is listed as gone, or may not vote.
    #[error("cannot recover on {0}: {1}")]
    NotThisOne(String, &'static str),
    /// A listed node does not exist.
    #[error("there is no node {0} in this cluster")]
    Unknown(String),
    /// The cluster still has a leader.
    #[error(
        "{0} follows the leader {1}, so the cluster has a quorum; restore this node's connection to it instead"
    )]
    Led(String, String),
    /// A node that is listed as gone responds.
    #[error("{0} still responds; remove it from --gone, or power it off permanently and try again")]
    Answers(String),
    /// An unresponsive node is not listed as gone.
    #[error(
        "{0} does not respond and is not listed in --gone; bring it back, or add it to the list"
    )]
    Silent(String),
    /// A node responds without its log position.
    #[error(
        "{0} responds but does not report its log position; this node may have been removed, or runs another version. Run the recovery on that node"
    )]
    SaysNothing(String),
    /// The survivors form a quorum.
    #[error(
        "{0} are reachable and form a quorum, so no recovery is needed; start clusterd on each and wait"
    )]
    Majority(String),
    /// Another survivor has a more recent log.
    #[error(
        "{0} has a more recent Raft log (entry {1}; this node has {2}); run the recovery there. If it was removed from the cluster, power it off permanently and list it in --gone"
    )]
    KnowsMore(String, u64, u64),
}

/// Checks that `me`, whose log ends at `end`, may recover the cluster without `gone`. `voters` is the last membership
/// in its log: one set, or two during joint consensus, when a quorum needs a majority of each (Raft, section 6).
/// `answers` has the reports of the nodes that respond.
pub fn check_recovery(
    state: &ClusterState,
    (me, end): (NodeId, LogEnd),
    voters: &[BTreeSet<NodeId>],
    gone: &BTreeSet<NodeId>,
    answers: &BTreeMap<NodeId, Survivor>,
) -> Result<(), RecoveryRefusal> {
    let label = |node: NodeId| state.node_label(node);
    if gone.contains(&me) {
        return Err(RecoveryRefusal::NotThisOne(
            label(me),
            "it is listed in --gone",
        ));
    }
    if !state
        .nodes
        .get(&me)
        .is_some_and(|node| node.role.may_lead())
    {
        return Err(RecoveryRefusal::NotThisOne(
            label(me),
            "it was never a voter; use a former voter, or restore a backup: clusterctl cluster backup restore",
        ));
    }
    if let Some(unknown) = gone.iter().find(|node| !state.nodes.contains_key(node)) {
        return Err(RecoveryRefusal::Unknown(unknown.to_string()));
    }
    let led = answers
        .iter()
        .find_map(|(node, said)| Some((*node, said.leader?)));
    if let Some((node, leader)) = led {
        return Err(RecoveryRefusal::Led(label(node), label(leader)));
    }
    if let Some(node) = gone.iter().find(|node| answers.contains_key(node)) {
        return Err(RecoveryRefusal::Answers(label(*node)));
    }
    if let Some((node, _)) = answers.iter().find(|(_, said)| said.end.is_none()) {
        return Err(RecoveryRefusal::SaysNothing(label(*node)));
    }
    let there = |node: &NodeId| *node == me || answers.contains_key(node);
    if let Some(node) = state
        .nodes
        .keys()
        .find(|node| !there(node) && !gone.contains(node))
    {
        return Err(RecoveryRefusal::Silent(label(*node)));
    }
    // Compare logs before counting votes. If only a removed voter has the entry that removed it, that node neither
    // leads nor votes for a node with an older log.
    let best = answers.iter().max_by_key(|(_, said)| said.end);
    if let Some((node, said)) = best
        && said.end > Some(end)
    {
        let theirs = said.end.unwrap_or_default().index;
        return Err(RecoveryRefusal::KnowsMore(label(*node), theirs, end.index));
    }
    let most = |voters: &BTreeSet<NodeId>| {
        voters.iter().filter(|&node| there(node)).count() * 2 > voters.len()
    };
    if !voters.is_empty() && voters.iter().all(most) {
        let all: BTreeSet<NodeId> = voters.iter().flatten().copied().collect();
        let left: Vec<String> = all.into_iter().filter(there).map(label).collect();
        return Err(RecoveryRefusal::Majority(left.join(", ")));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::World;

    fn end(term: u64, index: u64) -> LogEnd {
        LogEnd { term, index }
    }

    fn said(term: u64, index: u64) -> Survivor {
        Survivor {
            end: Some(end(term, index)),
            leader: None,
        }
    }

    #[test]
    fn recovery_needs_newest_log_and_no_quorum() {
        let world = World::new(5, 1_024);
        let nodes: Vec<NodeId> = world.state.nodes.keys().copied().collect();
        let voters = [nodes.iter().copied().collect()];
        let state = &world.state;
        let gone = BTreeSet::from([nodes[2], nodes[3], nodes[4]]);
        let ask = |end, gone: &BTreeSet<NodeId>, answers: &[(NodeId, Survivor)]| {
            check_recovery(
                state,
                (nodes[0], end),
                &voters,
                gone,
                &answers.iter().copied().collect(),
            )
        };
        let other = nodes[1];
        assert_eq!(ask(end(3, 9), &gone, &[(other, said(3, 9))]), Ok(()));
        assert_eq!(
            ask(end(4, 8), &gone, &[(other, said(3, 9))]),
            Ok(()),
            "a later term knows more"
        );
        let more = ask(end(3, 9), &gone, &[(other, said(4, 8))]);
        assert!(
            matches!(more, Err(RecoveryRefusal::KnowsMore(..))),
            "{more:?}"
        );
        let silent = ask(end(3, 9), &gone, &[]);
        assert!(
            matches!(silent, Err(RecoveryRefusal::Silent(_))),
            "{silent:?}"
        );
        let back = ask(
            end(3, 9),
            &gone,
            &[(other, said(3, 9)), (nodes[2], said(1, 1))],
        );
        assert!(matches!(back, Err(RecoveryRefusal::Answers(_))), "{back:?}");
        let most = BTreeSet::from([nodes[3], nodes[4]]);
        let most = ask(
            end(3, 9),
            &most,
            &[(other, said(3, 9)), (nodes[2], said(1, 1))],
        );
        assert!(
            matches!(most, Err(RecoveryRefusal::Majority(_))),
            "{most:?}"
        );
        // Joint consensus needs a majority of both sets, and only the first set has one here.
        let both = [
            BTreeSet::from([nodes[0], nodes[1], nodes[2]]),
            BTreeSet::from([nodes[0], nodes[3], nodes[4]]),
        ];
        let answers = BTreeMap::from([(other, said(3, 9)), (nodes[2], said(1, 1))]);
        let gone_two = BTreeSet::from([nodes[3], nodes[4]]);
        let me = (nodes[0], end(3, 9));
        assert_eq!(
            check_recovery(state, me, &both, &gone_two, &answers),
            Ok(())
        );
        let refuses = Survivor {
            end: None,
            leader: None,
        };
        let refuses = ask(end(3, 9), &gone, &[(other, refuses)]);
        assert!(
            matches!(refuses, Err(RecoveryRefusal::SaysNothing(_))),
            "{refuses:?}"
        );
        let led = Survivor {
            leader: Some(nodes[4]),
            ..said(3, 9)
        };
        let led = ask(end(3, 9), &gone, &[(other, led)]);
        assert!(matches!(led, Err(RecoveryRefusal::Led(..))), "{led:?}");
        // During the wait, a leader without a quorum appends entries, or an unresponsive node returns.
        let before = BTreeMap::from([(other, said(3, 9))]);
        let again =
            |now: &[(NodeId, Survivor)]| asked_again(&before, now.iter().copied().collect());
        let wrote_on = ask(
            end(3, 9),
            &gone,
            &Vec::from_iter(again(&[(other, said(3, 99))])),
        );
        assert_eq!(wrote_on, Ok(()));
        let came = again(&[(other, said(3, 9)), (nodes[2], said(4, 1))]);
        let came = ask(end(3, 9), &gone, &Vec::from_iter(came));
        assert!(matches!(came, Err(RecoveryRefusal::Answers(_))), "{came:?}");
        let all = BTreeSet::from_iter(nodes.clone());
        assert!(matches!(
            ask(end(3, 9), &all, &[]),
            Err(RecoveryRefusal::NotThisOne(..))
        ));
    }
}
