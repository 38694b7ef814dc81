//! The leader's side of leases: answers heartbeats, stores their reports and proposes node losses.
//! [`cluster_model::Term`] decides what to grant and which nodes are lost.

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

use super::report::{NodeReport, Reports};
use super::report_store::ReportStore;
use crate::clock::Clock;
use crate::log::Log;
use crate::raft::{Confirmed, ProposeError, ReadError, WaitError};

/// How long the leader's own replica may take to catch up with its confirm.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);
/// A loss that is not answered by then is given up; the term takes it for one of unknown fate.
const PROPOSAL_TIMEOUT: Duration = Duration::from_nanos(ANSWER_NS);
/// The leader looks for lost nodes this often.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// What a node keeps for when it leads. Clones are the same.
#[derive(Clone, Debug, Default)]
pub struct Leader {
    term: Arc<Mutex<Option<Term>>>,
    reports: Arc<ReportStore>,
}

/// What the leader asks of the log before it grants.
pub trait Quorum: Sync {
    /// This node.
    fn me(&self) -> NodeId;
    /// Who leads, as far as is known here.
    fn leader(&self) -> Option<NodeId>;
    /// The newest state applied here.
    fn state(&self) -> Arc<ClusterState>;
    /// Proof that a quorum followed this leader at some moment after the call.
    fn confirm(&self) -> impl Future<Output = Result<Confirmed, ReadError>> + Send;
    /// Returns when that entry is applied here.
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
    /// What nodes reported while this one led, without the parts that describe single VMs.
    pub fn reports(&self) -> watch::Receiver<Reports> {
        self.reports.summaries()
    }

    /// The reports with their ages, and with the given VMs or all. VMs that migrate or wait for storage are always included.
    pub fn detailed_reports(&self, now_ns: u64, vms: Option<&BTreeSet<VmId>>) -> Reports {
        self.reports.detailed(now_ns, vms)
    }

    /// The planners' input. `with_vms` adds the load of each VM, which takes time in a large cluster.
    pub fn observed(&self, state: &ClusterState, clock: &Clock, with_vms: bool) -> Observed {
        self.reports.observed(state, clock, with_vms)
    }

    /// Works on what is known in a term, made anew for a newer term than before; `None` for an older one.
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

/// Answers a heartbeat: grants only after a quorum has confirmed this leader since it came.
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

/// Declares nodes lost while this node leads. Losses go into the log side by side: one without an answer
/// keeps nobody from looking.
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
            // The term asks for it anew after as long, so that one that never returns is one task and not many.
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

/// Has the log forget the longer settings that no lease rests on any more; what fails is asked for again by the term.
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
    // Here alone, and in the term in which it was seen: another leader may have renewed that lease since.
    let envelope = Envelope {
        request: loss.request.clone(),
        actor: "controller/leases".to_owned(),
        at_ms: clock.wall_ms(),
        asked: None,
        command: loss.command.clone(),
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
        // Another leader looks anew.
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
