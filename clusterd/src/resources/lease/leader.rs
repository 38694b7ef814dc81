//! The leader's side of leases: answers heartbeats, stores their reports and proposes node losses.
//!
//! A lease lets a node run its VMs for a limited time. Two rules keep a VM from running twice:
//!
//! - [`answer`] grants a lease only after a quorum has confirmed this leader, so a deposed leader grants none.
//! - [`declare_lost`] lets a node's VMs fail over only after all its leases have expired.
//!
//! The peer service and the leader's own heartbeat loop call the former; the latter is a task on every member.
//! [`cluster_model::Term`] tracks the grants of one Raft term and makes both decisions.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use cluster_model::ownership::lease::ANSWER_NS;
use cluster_model::scheduling::decision;
use cluster_model::{
    ClusterState, Command, Envelope, Heartbeat, Incarnation, Liveness, LogIndex, Loss, LossOutcome,
    NodeId, Observed, Reply, Term, VmId,
};
use host_util::lock::MutexExt;
use proto::peer::{HeartbeatReply, HeartbeatRequest};
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::ceph_store::CephStore;
use super::isolation::Watches;
use super::load_store::LoadStore;
use super::report::{NodeReport, Reports};
use super::report_store::ReportStore;
use crate::base::clock::Clock;
use crate::base::log::Log;
use crate::raft::{Confirmed, ProposeError, ReadError, WaitError};

/// The time allowed for the leader's replica to apply the confirmed index.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);
/// After this time, [`Term`] treats a proposal's outcome as unknown.
const PROPOSAL_TIMEOUT: Duration = Duration::from_nanos(ANSWER_NS);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// A smaller cluster has too few heartbeats to share their confirmations.
const SHARED_ROUND_NODES_MIN: usize = 10;
/// The longest delay of a grant, which is small beside a lease.
const SHARED_ROUND_MS_MAX: u32 = 80;

/// The state that a node uses while it is the leader. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct Leader {
    term: Arc<Mutex<Option<Term>>>,
    reports: Arc<ReportStore>,
    pub(crate) loads: LoadStore,
    pub(crate) ceph: CephStore,
    pub(crate) replicas: Arc<Mutex<cluster_model::replica::Contacts>>,
    pub(super) watches: Watches,
}

/// The Raft operations that a grant needs. Tests substitute a fake.
pub trait Quorum: Sync {
    fn me(&self) -> NodeId;
    fn leader(&self) -> Option<NodeId>;
    /// The newest state applied here.
    fn state(&self) -> Arc<ClusterState>;
    /// Proves that a quorum followed this leader at some moment after the call began.
    fn confirm(&self) -> impl Future<Output = Result<Confirmed, ReadError>> + Send;
    /// Waits until this replica has applied the entry.
    fn applied(&self, index: u64) -> impl Future<Output = Result<(), WaitError>> + Send;
}

impl Quorum for Log {
    fn me(&self) -> NodeId {
        self.raft.node()
    }

    fn leader(&self) -> Option<NodeId> {
        self.raft.leader()
    }

    fn state(&self) -> Arc<ClusterState> {
        Log::state(self)
    }

    async fn confirm(&self) -> Result<Confirmed, ReadError> {
        self.raft.confirm_leadership().await
    }

    async fn applied(&self, index: u64) -> Result<(), WaitError> {
        self.raft.wait_applied(index, CATCH_UP_TIMEOUT).await
    }
}

impl Leader {
    /// Watches the nodes' reports, without the parts that describe single VMs.
    pub fn reports(&self) -> watch::Receiver<Reports> {
        self.reports.summaries()
    }

    /// The reports with their ages, and with the given VMs or all. VMs that migrate or wait for storage are always included.
    pub fn detailed_reports(&self, now_ns: u64, vms: Option<&BTreeSet<VmId>>) -> Reports {
        self.reports.detailed(now_ns, vms)
    }

    /// The planners' input. `with_vms` adds the load of each VM, which takes time in a large cluster.
    pub fn observed(&self, state: &ClusterState, clock: &Clock, with_vms: bool) -> Observed {
        let mut observed = self.reports.observed(state, clock, with_vms);
        self.loads.complete(&mut observed, clock.monotonic_ns());
        observed.isolated = self.watches.faults(state);
        observed.ceph = self.ceph.observations(state, clock.boottime_ns());
        observed.awaiting_peers =
            (self.replicas.locked()).awaited(state, clock.boottime_ns() / 1_000_000);
        observed
    }

    /// Runs `work` on the state of Raft term `number`. A newer term resets the state, and an older one returns `None`.
    fn with_term<T>(
        &self,
        number: u64,
        now_ns: u64,
        work: impl FnOnce(&mut Term) -> T,
    ) -> Option<T> {
        let mut term = self.term.locked();
        if term.as_ref().is_none_or(|known| known.number() < number) {
            *term = Some(Term::new(number, now_ns));
        }
        term.as_mut()
            .filter(|term| term.number() == number)
            .map(work)
    }
}

/// Answers a heartbeat. A grant requires a quorum confirmation that began after the heartbeat arrived.
pub async fn answer(
    log: &impl Quorum,
    leader: &Leader,
    clock: &Clock,
    request: HeartbeatRequest,
) -> HeartbeatReply {
    let received_ns = clock.boottime_ns();
    let node = NodeId(request.node_id);
    let mut monitors_digest = 0;
    let liveness = log.state().nodes.get(&node).map(|known| known.liveness);
    match serde_json::from_slice::<NodeReport>(&request.report) {
        Ok(mut report) if liveness.is_some() => {
            report.received_ns = received_ns;
            let lacks_lease = liveness == Some(Liveness::Up) && report.lease_left_ms == 0;
            report.without_lease_ms =
                lacks_lease.then(|| leader.reports.without_lease_ms(node, received_ns));
            monitors_digest = leader.reports.insert(node, report);
        }
        Ok(_) => {}
        Err(error) => tracing::debug!(%node, %error, "received a malformed node report"),
    }
    let refuse = |why: String| HeartbeatReply {
        refused: why,
        monitors_digest,
        leader_id: log.leader().map_or(0, |leader| leader.0),
        ..HeartbeatReply::default()
    };
    let (nodes, heartbeat_ms) = (log.state().nodes.len(), log.state().settings.heartbeat_ms);
    if let Some(wait) = until_shared_round(nodes, heartbeat_ms, clock.boottime_ns()) {
        tokio::time::sleep(wait).await;
    }
    let confirmed_ns = clock.boottime_ns();
    let confirmed = match log.confirm().await {
        Ok(confirmed) => confirmed,
        Err(error) => return refuse(error.to_string()),
    };
    if let Err(error) = log.applied(confirmed.index).await {
        return refuse(error.to_string());
    }
    let state = log.state();
    let now_ns = clock.boottime_ns();
    let heartbeat = Heartbeat {
        node,
        incarnation: Incarnation(request.incarnation),
        sequence: request.sequence,
        heard: request.heard,
        applied: LogIndex(request.applied),
        received_ns,
        confirmed_ns,
        needs: LogIndex(confirmed.index),
    };
    let granted = leader.with_term(confirmed.term, now_ns, |term| {
        term.grant(&state, &heartbeat, now_ns)
    });
    match granted {
        Some(Ok(grant)) => HeartbeatReply {
            lease_ms: grant.lease_ms,
            refused: String::new(),
            leader_id: log.me().0,
            read_index: confirmed.index,
            monitors_digest,
        },
        Some(Err(refusal)) => refuse(refusal.to_string()),
        None => refuse("this node has since become the leader of a newer term".to_owned()),
    }
}

/// Returns how long a heartbeat waits for others to share its confirmation. Each confirmation reaches every node, so one
/// per heartbeat would cost the square of the cluster's size. A lease counts from its heartbeat, so its end does not change.
fn until_shared_round(nodes: usize, heartbeat_ms: u32, now_ns: u64) -> Option<Duration> {
    let period_ms = (heartbeat_ms / 5).clamp(1, SHARED_ROUND_MS_MAX);
    let period_ns = u64::from(period_ms) * 1_000_000;
    (nodes >= SHARED_ROUND_NODES_MIN).then(|| Duration::from_nanos(period_ns - now_ns % period_ns))
}

/// Declares silent nodes lost while this node leads. Proposals run concurrently, so a stuck one delays no other.
pub async fn declare_lost(log: Log, leader: Leader, clock: Clock) {
    let mut losses = JoinSet::new();
    let mut ticks = tokio::time::interval(POLL_INTERVAL);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            _ = ticks.tick() => {}
            Some(_) = losses.join_next() => continue,
        }
        let leadership = log.raft.leadership().borrow().clone();
        if !leadership.is_me {
            continue;
        }
        let state = log.state();
        let now_ns = clock.boottime_ns();
        let look = leader
            .with_term(leadership.term, now_ns, |term| term.look(&state, now_ns))
            .unwrap_or_default();
        if look.stood_still {
            tracing::warn!("this leader was stalled; restarting every node's lease timeout");
        }
        for loss in look.losses {
            // `Term` repeats the proposal after the same timeout, so stuck tasks do not accumulate.
            let declaring = declare(
                log.clone(),
                leader.clone(),
                clock.clone(),
                leadership.term,
                loss,
            );
            losses.spawn(tokio::time::timeout(PROPOSAL_TIMEOUT, declaring));
        }
        if let Some(command) = look.longer_ended {
            let ending = record_longer_leases_expired(
                log.clone(),
                clock.wall_ms(),
                leadership.term,
                command,
            );
            losses.spawn(tokio::time::timeout(PROPOSAL_TIMEOUT, ending));
        }
    }
}

/// Records that all leases granted under earlier, longer settings have expired. `Term` retries after a failure.
async fn record_longer_leases_expired(log: Log, at_ms: u64, term: u64, command: Command) {
    let envelope = Envelope {
        request: decision::request_id("leases", &command, &log.state()),
        actor: "controller/leases".to_owned(),
        at_ms,
        asked: None,
        command,
    };
    if let Err(error) = log.raft.propose_in_term(term, &envelope).await {
        tracing::debug!(%error, "cannot record the expiry of the longer leases yet");
    }
}

async fn declare(log: Log, leader: Leader, clock: Clock, term: u64, loss: Loss) {
    let node = loss.node;
    tracing::warn!(%node, "declaring a node lost");
    let command = leader
        .watches
        .refine(&log, node, loss.command.clone())
        .await;
    // Propose only locally and in the deciding term, because another leader may have renewed the lease since.
    let envelope = Envelope {
        request: loss.request.clone(),
        actor: "controller/leases".to_owned(),
        at_ms: clock.wall_ms(),
        asked: None,
        command,
    };
    let outcome = match log.raft.propose_in_term(term, &envelope).await {
        Ok(applied) => match applied.reply {
            Reply::Done { .. } => {
                metrics::counter!("clusterd_nodes_lost_total").increment(1);
                LossOutcome::Recorded
            }
            Reply::Rejected(why) => {
                tracing::warn!(%node, %why, "the Raft log rejected a node loss");
                LossOutcome::Refused
            }
        },
        Err(
            error @ (ProposeError::Unknown { .. }
            | ProposeError::Malformed { .. }
            | ProposeError::Stopped { .. }),
        ) => {
            tracing::warn!(%node, %error, "the outcome of recording a node loss is unknown");
            LossOutcome::Unknown
        }
        // Nothing was written, so the loss can be decided again.
        Err(
            error @ (ProposeError::NotLeader { .. }
            | ProposeError::TooLarge { .. }
            | ProposeError::TooNew { .. }),
        ) => {
            tracing::warn!(%node, %error, "cannot record a node loss");
            LossOutcome::Refused
        }
    };
    let now_ns = clock.boottime_ns();
    leader.with_term(term, now_ns, |known| {
        known.loss_answered(&loss, outcome, now_ns);
    });
}

#[cfg(test)]
mod tests {
    #[test]
    fn confirmations_do_not_grow_with_the_cluster() {
        assert_eq!(super::until_shared_round(3, 400, 1), None);
        for nodes in [32, 1_000] {
            let arrivals_ns = (0..400_000_000).step_by(400_000_000 / nodes);
            let rounds = std::collections::BTreeSet::from_iter(arrivals_ns.map(|now_ns| {
                let wait = super::until_shared_round(nodes, 400, now_ns).unwrap();
                assert!(wait.as_millis() <= 80);
                u128::from(now_ns) + wait.as_nanos()
            }));
            assert_eq!(rounds.len(), 5);
        }
    }
}
