//! Exchanges CPU histories with the leader, and saves them for the next start of the daemon.
//!
//! A VM's owner records its history. The leader's copy serves its plans, and brings the history to the next owner. None
//! of this touches the Raft log or the lease, and a lost history only makes the balancer use the current demand.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use cluster_model::NodeId;
use host_util::atomic_file;
use proto::peer::peer_client::PeerClient;
use proto::peer::{ShareLoadReply, ShareLoadRequest};
use serde::{Deserialize, Serialize};
use tonic::Status;

use super::link_test::LinkTest;
use crate::member::Member;
use crate::resources::lease::cpu_histories::{CpuHistories, HistoriesByVm};

/// The interval of checks for a new leader or a due link test. It also limits an exchange.
const TICK: Duration = Duration::from_secs(5);
/// Half a sample, so that the leader's copy is at most one sample behind.
const EXCHANGE_INTERVAL: Duration = Duration::from_secs(30);
const FILE: &str = "cpu-history.json";
/// An older file no longer describes the VMs.
const FILE_AGE_MS_MAX: u64 = 3_600_000;

#[derive(Debug, Serialize, Deserialize)]
struct Saved {
    at_ms: u64,
    histories: HistoriesByVm,
}

/// Runs until the task is dropped.
pub(crate) async fn run(member: Arc<Member>, histories: CpuHistories) {
    let path = member.me.config.data_dir.join(FILE);
    let mut saved = read(&path, member.host.clock.wall_ms());
    histories.adopt(saved.clone());
    let mut link = LinkTest::default();
    let mut last: Option<(Option<NodeId>, u64, Instant)> = None;
    loop {
        tokio::time::sleep(TICK).await;
        let (link_bytes_s, leader) = (link.bytes_s(&member).await, member.log.raft.leader());
        if last.is_some_and(|(to, sent, at)| {
            (to, sent) == (leader, link_bytes_s) && at.elapsed() < EXCHANGE_INTERVAL
        }) {
            continue;
        }
        last = Some((leader, link_bytes_s, Instant::now()));
        match exchange(&member, &histories.all(), link_bytes_s).await {
            Ok(longer) => histories.adopt(longer),
            // A leader of an older release does not have this call.
            Err(status) => tracing::debug!(%status, "cannot send the CPU histories to the leader"),
        }
        let current = histories.all();
        if current != saved {
            saved = current.clone();
            let (path, now_ms) = (path.clone(), member.host.clock.wall_ms());
            let writing = host_util::spawn_blocking(move || write(&path, current, now_ms));
            if let Ok(Err(error)) = writing.await {
                tracing::debug!(%error, "cannot save the CPU histories");
            }
        }
    }
}

async fn exchange(
    member: &Member,
    histories: &HistoriesByVm,
    link_bytes_s: u64,
) -> Result<HistoriesByVm, Status> {
    let request = ShareLoadRequest {
        node_id: member.me.node.0,
        histories: serde_json::to_vec(histories).unwrap_or_default(),
        link_bytes_s,
    };
    let leader = member.log.raft.leadership().borrow().clone();
    if leader.is_me {
        return decode(&answer(member, &request)?.histories);
    }
    let channel = (leader.address.as_deref())
        .and_then(|address| member.dialer.channel(address).ok())
        .ok_or_else(|| Status::unavailable("there is no leader"))?;
    let mut client = PeerClient::new(channel);
    let reply = tokio::time::timeout(TICK, client.share_load(request))
        .await
        .map_err(|_| Status::deadline_exceeded("the leader did not answer"))??;
    decode(&reply.get_ref().histories)
}

/// Handles a node's request on the leader.
pub(crate) fn answer(
    member: &Member,
    request: &ShareLoadRequest,
) -> Result<ShareLoadReply, Status> {
    let longer = member.leader.loads.exchange(
        &member.state(),
        NodeId(request.node_id),
        (&decode(&request.histories)?, request.link_bytes_s),
        member.host.clock.monotonic_ns(),
    );
    Ok(ShareLoadReply {
        histories: serde_json::to_vec(&longer).unwrap_or_default(),
    })
}

fn decode(json: &[u8]) -> Result<HistoriesByVm, Status> {
    serde_json::from_slice(json).map_err(|error| {
        Status::invalid_argument(format!("the CPU histories are malformed: {error}"))
    })
}

/// Returns the saved histories, or none if the file is missing, damaged or old.
fn read(path: &Path, now_ms: u64) -> HistoriesByVm {
    let json = std::fs::read(path).unwrap_or_default();
    match serde_json::from_slice::<Saved>(&json) {
        Ok(saved) if now_ms.abs_diff(saved.at_ms) <= FILE_AGE_MS_MAX => saved.histories,
        _ => HistoriesByVm::new(),
    }
}

fn write(path: &Path, histories: HistoriesByVm, at_ms: u64) -> std::io::Result<()> {
    let json = serde_json::to_vec(&Saved { at_ms, histories })?;
    atomic_file::write(path, &json, atomic_file::PRIVATE)
}

#[cfg(test)]
mod tests {
    use cluster_model::VmId;
    use cluster_model::scheduling::history::CpuHistory;

    use super::*;

    #[test]
    fn only_a_recent_and_intact_file_is_used() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join(FILE);
        assert!(read(&path, 0).is_empty());
        let mut history = CpuHistory::default();
        history.record(700);
        let histories = HistoriesByVm::from([(VmId(7), history)]);
        write(&path, histories.clone(), 5).unwrap();
        assert_eq!(read(&path, 5 + FILE_AGE_MS_MAX), histories);
        assert!(read(&path, 6 + FILE_AGE_MS_MAX).is_empty());
        std::fs::write(&path, "{").unwrap();
        assert!(read(&path, 5).is_empty());
    }
}
