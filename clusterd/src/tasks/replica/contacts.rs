//! The leader's part: exchanges the roles of replicas with the paired clusters, and advances the switches.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use cluster_model::remote::{ReplicaRequest, ReplicaResponse, Request, Response};
use cluster_model::replica::{Contacts, ReplicaReport, protocol};
use host_util::lock::MutexExt;
use tokio_util::task::AbortOnDropHandle;

use super::{BATCH_TIME, POLL_INTERVAL, ReplicaError};
use crate::member::Member;
use crate::tasks::remote::client::exchange;

/// The interval between exchanges while nothing changes here.
const INTERVAL: Duration = Duration::from_secs(5);
/// Enough for the longest report on each of the most replicas.
const NEWS_ENTRIES_MAX: usize = 200;

/// The latest exchange with one cluster.
struct Exchange {
    began: Instant,
    sent: Vec<ReplicaReport>,
    task: AbortOnDropHandle<()>,
}

pub(super) async fn run(member: Arc<Member>) {
    let (mut states, mut leadership) = (member.log.raft.state(), member.log.raft.leadership());
    let mut exchanges: BTreeMap<String, Exchange> = BTreeMap::new();
    loop {
        let state = states.borrow_and_update().clone();
        let leads = leadership.borrow_and_update().is_me;
        let replicas = state.replicated().filter(|_| leads);
        let clusters: BTreeSet<&String> = replicas.map(|(_, it)| &it.target.cluster).collect();
        exchanges.retain(|cluster, _| clusters.contains(cluster));
        if !leads {
            *member.leader.replicas.locked() = Contacts::default();
        }
        for cluster in clusters {
            let sent = protocol::reports(&state, cluster);
            let is_due = |last: &Exchange| {
                last.task.is_finished() && (last.began.elapsed() >= INTERVAL || last.sent != sent)
            };
            if exchanges.get(cluster).is_none_or(is_due) {
                let task = host_util::spawn(ask(member.clone(), cluster.clone()));
                let (began, task) = (Instant::now(), AbortOnDropHandle::new(task));
                exchanges.insert(cluster.clone(), Exchange { began, sent, task });
            }
        }
        for command in protocol::switch_steps(&state).into_iter().filter(|_| leads) {
            if let Err(error) = member.log.propose_own(command).await {
                tracing::warn!(%error, "cannot advance the switch of a replica");
            }
        }
        drop(state);
        tokio::time::sleep(BATCH_TIME).await;
        tokio::select! {
            changed = states.changed() => if changed.is_err() { return },
            changed = leadership.changed() => if changed.is_err() { return },
            () = tokio::time::sleep(POLL_INTERVAL), if !exchanges.is_empty() => {}
        }
    }
}

async fn ask(member: Arc<Member>, cluster: String) {
    let now_ms = member.host.clock.boottime_ns() / 1_000_000;
    member.leader.replicas.locked().asks(&cluster, now_ms);
    if let Err(error) = exchange_reports(&member, &cluster).await {
        tracing::debug!(cluster, %error, "cannot exchange the roles of replicas");
    }
}

async fn exchange_reports(member: &Member, cluster: &str) -> Result<(), ReplicaError> {
    let asked = member.state();
    let request = Request::Replica(ReplicaRequest::Reports(protocol::reports(&asked, cluster)));
    let response = exchange(&member.dialer, &asked, cluster, &request).await?;
    let Response::Replica(ReplicaResponse::Reports(reports)) = response else {
        return Err(ReplicaError::Invalid("it lists no replicas"));
    };
    for _ in 0..NEWS_ENTRIES_MAX {
        let Some(command) = protocol::news(&member.state(), cluster, &reports, Some(&asked)) else {
            break;
        };
        member.log.propose_own(command).await?;
    }
    member
        .leader
        .replicas
        .locked()
        .heard(&member.state(), cluster, &reports);
    Ok(())
}
