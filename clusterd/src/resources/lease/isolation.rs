//! The leader reads the storage heartbeats of silent nodes, and takes VMs from isolated ones when that is due.
//! [`HeartbeatWatch`] makes the decisions.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use cluster_model::ownership::isolation::{HeartbeatWatch, heartbeat_volumes, read_pause_ms};
use cluster_model::{
    ClusterState, Command, Liveness, NodeId, NodeLoad, NodeRole, Volume, VolumeId,
};
use host_util::lock::MutexExt;
use proto::peer::StorageHeartbeatRequest;
use proto::peer::peer_client::PeerClient;
use tokio::time::{Instant, sleep, timeout};

use super::leader::Leader;
use super::report::{NodeReport, Reports};
use super::storage::Calls;
use super::storage_heartbeat;
use crate::base::log::Log;
use crate::resources::host::Host;
use crate::resources::net::Dialer;

const READ_INTERVAL: Duration = Duration::from_millis(150);
const PEER_TIMEOUT: Duration = Duration::from_millis(1_500);
/// The longest that a loss waits for the reads to show whether the node is alive.
const CONCLUSION_TIMEOUT: Duration = Duration::from_millis(2_200);

/// The observations of each silent node. Clones share them.
#[derive(Clone, Debug, Default)]
pub(super) struct Watches(Arc<Mutex<BTreeMap<NodeId, Watched>>>);

#[derive(Debug, Default)]
struct Watched {
    heartbeats: HeartbeatWatch,
    /// The counter and the faults of the last heartbeat on each volume that can be read.
    faults: BTreeMap<VolumeId, (u64, NodeLoad)>,
    isolated_since: Option<Instant>,
}

impl Watches {
    /// Returns the newest faults that each isolated node has written.
    pub(super) fn faults(&self, state: &ClusterState) -> BTreeMap<NodeId, NodeLoad> {
        let newest = |(node, watched): (&NodeId, &Watched)| {
            let (_, faults) = watched.faults.values().max_by_key(|(counter, _)| counter)?;
            state.is_isolated(*node).then(|| (*node, faults.clone()))
        };
        self.0.locked().iter().filter_map(newest).collect()
    }

    /// Returns the command to propose for the loss of a node.
    pub(super) async fn refine(&self, log: &Log, node: NodeId, loss: Command) -> Command {
        let until = Instant::now() + CONCLUSION_TIMEOUT;
        loop {
            let state = log.state();
            let heartbeats = self.0.locked().entry(node).or_default().heartbeats.clone();
            if heartbeats.is_conclusive(&state, node) || Instant::now() >= until {
                return heartbeats.loss(&state, loss);
            }
            sleep(READ_INTERVAL / 3).await;
        }
    }
}

/// Runs on every member until the task is dropped, and acts while it leads.
pub(crate) async fn watch(me: NodeId, log: Log, leader: Leader, host: Host, dialer: Dialer) {
    let (mut reads, mut proposals) = (Calls::new(), Calls::new());
    // The term, and when this task first saw it.
    let mut leading = None;
    loop {
        sleep(READ_INTERVAL).await;
        let leadership = log.raft.leadership().borrow().clone();
        let now_ns = host.clock.boottime_ns();
        let term = leadership.is_me.then_some(leadership.term);
        if leading.map(|(term, _)| term) != term {
            leading = term.map(|term| (term, now_ns));
            reads = Calls::new();
            leader.watches.0.locked().clear();
        }
        let Some((_, leading_ns)) = leading else {
            continue;
        };
        let (state, reports) = (log.state(), leader.reports().borrow().clone());
        let watched = to_watch(&state, &reports, leading_ns, now_ns);
        let mut watches = leader.watches.0.locked();
        watches.retain(|node, _| watched.contains(node));
        for node in watched {
            let known = watches.entry(node).or_default();
            let is_isolated = state.scheduling.isolated.contains_key(&node);
            known.isolated_since =
                is_isolated.then(|| known.isolated_since.unwrap_or_else(Instant::now));
            let isolated_ms = known
                .isolated_since
                .map_or(0, |since| since.elapsed().as_millis() as u64);
            if let Some(command) = known.heartbeats.update(&state, node, isolated_ms) {
                let log = log.clone();
                proposals.start(node, async move {
                    if let Err(error) = log.propose_own(command).await {
                        tracing::info!(%node, %error, "cannot update a node's isolation yet");
                    }
                });
            }
            for volume in heartbeat_volumes(&state, node) {
                let read = Read {
                    state: state.clone(),
                    volume: volume.clone(),
                    node,
                    through: reader(&state, &reports, me, volume, now_ns).filter(|it| *it != me),
                };
                let (host, dialer, watches) =
                    (host.clone(), dialer.clone(), leader.watches.clone());
                reads.start((node, volume.id), read.run(host, dialer, watches));
            }
        }
    }
}

/// Lists the isolated nodes, and those that may soon be declared lost.
fn to_watch(
    state: &ClusterState,
    reports: &Reports,
    leading_ns: u64,
    now_ns: u64,
) -> BTreeSet<NodeId> {
    let heartbeat_ms = state.settings.heartbeat_ms;
    let is_silent = |node: &NodeId| {
        let report = reports.get(node);
        let heard_ns = report.map_or(0, |it| it.received_ns).max(leading_ns);
        now_ns.saturating_sub(heard_ns) > u64::from(heartbeat_ms) * 1_500_000
            || report.is_some_and(|it| it.without_lease_ms.is_some())
    };
    let up = (state.nodes.values())
        .filter(|it| state.settings.storage_leases && it.liveness == Liveness::Up);
    let silent = up.map(|it| it.id).filter(is_silent);
    silent
        .chain(state.scheduling.isolated.keys().copied())
        .collect()
}

/// Chooses a node that reaches a volume, preferably the leader itself.
fn reader(
    state: &ClusterState,
    reports: &Reports,
    me: NodeId,
    volume: &Volume,
    now_ns: u64,
) -> Option<NodeId> {
    let recent_ns = now_ns.saturating_sub(u64::from(state.settings.heartbeat_ms) * 2_000_000);
    let reaches = |(id, report): &(&NodeId, &NodeReport)| {
        state
            .nodes
            .get(id)
            .is_some_and(|it| it.role != NodeRole::Witness)
            && volume.reaches(**id)
            && report.received_ns >= recent_ns
            && !report.volumes_down.contains(&volume.id)
    };
    let able = reports.iter().filter(reaches).map(|(id, _)| *id);
    able.min_by_key(|id| *id != me)
}

/// One read of a node's heartbeat.
struct Read {
    state: Arc<ClusterState>,
    volume: Volume,
    node: NodeId,
    /// The node that performs it, unless the leader does.
    through: Option<NodeId>,
}

impl Read {
    async fn run(self, host: Host, dialer: Dialer, watches: Watches) {
        let asked_ns = host.clock.boottime_ns();
        let bytes = match self.through {
            Some(peer) => self.through_peer(peer, &dialer).await,
            None => {
                let read = host
                    .broker
                    .read_heartbeat(&self.state, &self.volume, self.node)
                    .await;
                read.ok().map(Option::unwrap_or_default)
            }
        };
        let answered_ns = host.clock.boottime_ns();
        if let Some(Watched {
            heartbeats, faults, ..
        }) = watches.0.locked().get_mut(&self.node)
        {
            match bytes.map(|bytes| storage_heartbeat::decode(&self.state, self.node, &bytes)) {
                Some(read) => {
                    heartbeats.read(
                        self.volume.id,
                        read.as_ref().map(|it| &it.0),
                        asked_ns,
                        answered_ns,
                    );
                    faults.extend(
                        read.map(|(heartbeat, load)| (self.volume.id, (heartbeat.counter, load))),
                    );
                }
                None => {
                    heartbeats.read_failed(self.volume.id);
                    faults.remove(&self.volume.id);
                }
            }
        }
        if let Some(pause_ms) = read_pause_ms(&self.state, self.node) {
            sleep(Duration::from_millis(pause_ms)).await;
        }
    }

    async fn through_peer(&self, peer: NodeId, dialer: &Dialer) -> Option<Vec<u8>> {
        let channel = dialer.channel(&self.state.nodes.get(&peer)?.address).ok()?;
        let request = StorageHeartbeatRequest {
            volume: self.volume.id.0,
            node_id: self.node.0,
        };
        let reply = timeout(
            PEER_TIMEOUT,
            PeerClient::new(channel).storage_heartbeat(request),
        )
        .await;
        Some(reply.ok()?.ok()?.into_inner().heartbeat)
    }
}
