//! Reconciles the Raft group with the cluster's node list: adds new nodes, chooses voters and drops removed nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use cluster_model::cluster::membership::{MemberChange, RaftView, VoteStep, members, plan, record};
use cluster_model::{ClusterState, Command, NodeId};

use super::{leads, propose};
use crate::base::clock::Clock;
use crate::base::log::Log;
use crate::raft::{MembershipError, RaftStatus};
use crate::resources::lease::leader::Leader;
use crate::resources::lease::report::{self, Reports};

/// Polling is needed because no log entry records that a follower has failed or returned.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The time for a new voter to catch up before the plan is reconsidered.
const CATCH_UP: Duration = Duration::from_secs(2);
/// The timeout of a leadership transfer.
const HAND_OVER: Duration = Duration::from_secs(3);
/// The largest lag of a healthy follower, in entries.
const LAG_MAX: u64 = 1_000;
/// A node whose last report is older counts as unresponsive.
const REPORT_AGE_MAX_MS: u64 = 5_000;

/// Makes one membership change at a time while this node leads.
pub async fn run(log: Log, leader: Leader, clock: Clock) {
    let mut state = log.raft.state();
    let mut led = 0;
    let mut changed = false;
    loop {
        if !changed {
            tokio::select! {
                changed = state.changed() => if changed.is_err() { return },
                () = tokio::time::sleep(POLL_INTERVAL) => {}
            }
        }
        state.mark_unchanged();
        changed = false;
        if !leads(&log, &mut led).await {
            continue;
        }
        match step(&log, &leader, &clock, led).await {
            Ok(more) => changed = more,
            Err(error) => {
                tracing::info!(%error, "cannot change the Raft membership");
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        }
    }
}

/// Makes the next due change, and returns whether there was one.
async fn step(
    log: &Log,
    leader: &Leader,
    clock: &Clock,
    term: u64,
) -> Result<bool, MembershipError> {
    let state = log.state();
    if state.cluster.is_none() {
        return Ok(false);
    }
    let raft = log.raft.metrics();
    let reports = report::aged(&leader.reports().borrow(), clock.boottime_ns());
    let view = view(log.raft.node(), &reports, &raft);
    if let Some(change) = members(&state, &view, &addresses(&raft)) {
        carry_out(log, &state, change).await?;
        return Ok(true);
    }
    if let Some(command) = record(&state, &view) {
        propose(log, term, &state, "membership", command).await;
    }
    let change = plan(&state, &view);
    match change.and_then(|change| change.steps.first().copied()) {
        None => return Ok(false),
        Some(VoteStep::Give(node)) => {
            // Record the voter first, so that a concurrent removal knows that the node must give up a vote.
            let voters = view.voters.iter().copied().chain([node]).collect();
            propose(log, term, &state, "membership", Command::Voters { voters }).await;
            log.raft.promote(node, CATCH_UP).await?;
        }
        Some(VoteStep::Take(node)) => log.raft.demote(node).await?,
    }
    Ok(true)
}

async fn carry_out(
    log: &Log,
    state: &ClusterState,
    change: MemberChange,
) -> Result<(), MembershipError> {
    let raft = &log.raft;
    let known = |id: &NodeId| state.nodes.get(id);
    match change {
        MemberChange::LetIn(id) => {
            if let Some(node) = known(&id) {
                raft.add_learner(id, node.name.as_str(), &node.address)
                    .await?;
                tracing::info!(node = %id, name = %node.name, address = node.address, "added to the Raft group");
            }
        }
        MemberChange::HandOver(id) => {
            raft.transfer_leadership(id, HAND_OVER).await?;
            tracing::info!(to = %id, "transferred the leadership, because this node is being removed");
        }
        MemberChange::TakeOut(id) => {
            raft.remove(id).await?;
            tracing::info!(node = %id, "removed from the Raft group");
        }
        MemberChange::Readdress(id) => {
            if let Some(node) = known(&id) {
                raft.readdress(id, node.name.as_str(), &node.address)
                    .await?;
                tracing::info!(node = %id, address = node.address, "updated the node's address in the Raft group");
            }
        }
    }
    Ok(())
}

fn addresses(raft: &RaftStatus) -> BTreeMap<NodeId, String> {
    let members = raft.members.iter();
    members
        .map(|(id, status)| (*id, status.address.clone()))
        .collect()
}

fn view(me: NodeId, reports: &Reports, raft: &RaftStatus) -> RaftView {
    let voters: BTreeSet<NodeId> = raft
        .members
        .iter()
        .filter(|(_, status)| status.voter)
        .map(|(id, _)| *id)
        .collect();
    let answers = |id: &NodeId| {
        reports
            .get(id)
            .is_some_and(|report| report.age_ms <= REPORT_AGE_MAX_MS)
    };
    let following = raft
        .members
        .iter()
        .filter(|(id, status)| {
            **id == me
                || (status.matched.is_some()
                    && status.lag.is_some_and(|lag| lag <= LAG_MAX)
                    && answers(id))
        })
        .map(|(id, _)| *id)
        .collect();
    RaftView {
        leader: me,
        voters,
        following,
    }
}
