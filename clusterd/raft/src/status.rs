//! The observable status of the Raft group: leadership, follower lag and failures.

use std::collections::BTreeMap;

use cluster_model::NodeId;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::{RaftMetrics, ServerState};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use super::latency::LatencySummary;
use super::machine::Machine;
use super::service::Raft;
use super::state::DigestAt;
use super::types::TypeConfig;

/// One node's view of the leadership.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Leadership {
    /// The newest term this node has seen.
    pub term: u64,
    /// The leader of that term, if known.
    pub leader: Option<NodeId>,
    /// The leader's `host:port`.
    pub address: Option<String>,
    /// Whether this node is the leader.
    pub is_me: bool,
    /// The number of leader changes since this node started.
    pub changes: u64,
}

/// A member of the Raft group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberStatus {
    pub name: String,
    /// `host:port`.
    pub address: String,
    pub voter: bool,
    /// The last entry it is known to have; on the leader only.
    pub matched: Option<u64>,
    /// Entries it is behind the leader; on the leader only.
    pub lag: Option<u64>,
}

/// The state of one node's log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RaftStatus {
    pub leadership: Leadership,
    /// The last entry in the log.
    pub last_log: Option<u64>,
    /// The last entry known to be committed.
    pub committed: Option<u64>,
    /// The last entry applied.
    pub applied: Option<u64>,
    /// The last entry in the newest snapshot.
    pub snapshot: Option<u64>,
    /// The last entry removed from the log.
    pub purged: Option<u64>,
    pub members: BTreeMap<NodeId, MemberStatus>,
    /// Whether a membership change is incomplete. The next change finishes it.
    pub joint: bool,
    /// The commit latency of this node's proposals.
    pub commit_latency: LatencySummary,
    /// The state's last checkpoint digest.
    pub digest: DigestAt,
    /// The reason, if the log has stopped.
    pub stopped: Option<String>,
}

/// Publishes the leadership from openraft's metrics.
pub(super) fn watch_leadership<M: Machine>(raft: Raft<M>) -> watch::Receiver<Leadership> {
    let mut metrics = raft.metrics();
    let mut last_seen = None;
    let first = read(&metrics.borrow_watched(), 0, &mut last_seen);
    let (published, receiver) = watch::channel(first);
    host_util::spawn(async move {
        // Ends with openraft.
        while metrics.changed().await.is_ok() {
            let changes = published.borrow().changes;
            let next = read(&metrics.borrow_watched(), changes, &mut last_seen);
            published.send_if_modified(|current| {
                let differs = *current != next;
                *current = next;
                differs
            });
        }
        published.send_modify(|current| {
            current.is_me = false;
            current.leader = None;
            current.address = None;
        });
    });
    receiver
}

/// `last_seen` is the last leader and its term: the same node in a newer term is another leader.
fn read(
    metrics: &RaftMetrics<TypeConfig>,
    changes: u64,
    last_seen: &mut Option<(u64, u64)>,
) -> Leadership {
    let term = metrics.current_term;
    let leader = metrics
        .running_state
        .is_ok()
        .then_some(metrics.current_leader)
        .flatten();
    let seen = leader.map(|leader| (term, leader));
    let another = seen.is_some() && last_seen.is_some() && seen != *last_seen;
    *last_seen = seen.or(*last_seen);
    Leadership {
        term,
        leader: leader.map(NodeId),
        address: leader
            .and_then(|leader| metrics.membership_config.membership().get_node(&leader))
            .map(|member| member.address.clone()),
        is_me: leader == Some(metrics.id) && metrics.state == ServerState::Leader,
        changes: changes + u64::from(another),
    }
}
