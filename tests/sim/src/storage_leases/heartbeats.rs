//! Nodes write heartbeats to the storage servers, and the leader reads those of silent nodes.
//! `cluster_model::ownership::isolation` decides which VMs such a node keeps.

use std::collections::BTreeMap;
use std::sync::Arc;

use cluster_model::ownership::isolation::{
    HEARTBEAT_INTERVAL_MS, HeartbeatWatch, StorageHeartbeat, heartbeat_volumes,
};
use cluster_model::scheduling::decision;
use cluster_model::{
    ClusterState, Command, Envelope, Liveness, LogIndex, Loss, MonitorPhase, NodeId, VolumeId,
};
use rand::RngExt;

use crate::world::{Endpoint, Event, MS, Message, S, World, node_id};

/// The leader starts reading this long before a node's lease expires.
const WATCH_AHEAD: u64 = 2_500 * MS;
const READ_INTERVAL: u64 = 300 * MS;
const READ_TIMEOUT: u64 = S;
/// The longest that a loss waits for conclusive reads.
const LOSS_WAIT: u64 = 2 * S;

/// A daemon's state for heartbeats on storage. Times are on the host's clock.
#[derive(Debug, Default)]
pub struct Heartbeats {
    write_at: u64,
    /// The term to which `watched` belongs.
    term: u64,
    watched: BTreeMap<NodeId, Watched>,
}

/// A node whose heartbeats the leader reads.
#[derive(Debug, Default)]
struct Watched {
    up_since: LogIndex,
    watch: HeartbeatWatch,
    read_at: u64,
    /// The outstanding reads: RPC number and send time.
    reads: BTreeMap<VolumeId, (u64, u64)>,
    /// A loss that waits for conclusive reads, and the end of that wait.
    loss: Option<(Loss, u64)>,
    /// The time at which this leader first saw the node isolated.
    isolated_at: Option<u64>,
}

impl World {
    pub(super) fn write_heartbeats(&mut self, node: usize) {
        let (clock, host) = (self.clock(node), &mut self.hosts[node]);
        let Some(daemon) = &mut host.daemon else {
            return;
        };
        if clock < daemon.heartbeats.write_at || !daemon.state.settings.storage_leases {
            return;
        }
        daemon.heartbeats.write_at = clock + HEARTBEAT_INTERVAL_MS * MS;
        let is_allowed = |nonce| (host.monitors.get(nonce)).is_some_and(|it| it.probes.allowed);
        let running = (daemon.sight.iter())
            .filter(|(nonce, (_, view))| view.phase == MonitorPhase::Running && is_allowed(*nonce))
            .map(|(_, (_, view))| view.token)
            .collect();
        let state = daemon.state.clone();
        let counter = self.number();
        let heartbeat = StorageHeartbeat { counter, running };
        for volume in heartbeat_volumes(&state, node_id(node)) {
            let (of, heartbeat) = (node_id(node), heartbeat.clone());
            let (from, to) = (
                Endpoint::Daemon(node),
                Endpoint::Server(self.server(volume.id)),
            );
            self.send(from, to, Message::WriteHeartbeat { of, heartbeat });
        }
    }

    /// Reads the heartbeats of silent nodes on the leader, and proposes the losses and updates that are due.
    pub(crate) fn watch_heartbeats(&mut self, node: usize, term: u64, losses: Vec<Loss>) {
        let clock = self.clock(node);
        let Some(daemon) = self.daemon(node) else {
            return;
        };
        let state = daemon.state.clone();
        let mut known = std::mem::take(&mut daemon.heartbeats.watched);
        if std::mem::replace(&mut daemon.heartbeats.term, term) != term {
            known.clear();
        }
        let mut watched = BTreeMap::new();
        for peer in state.nodes.values() {
            let is_same = |it: &Watched| it.up_since == peer.up_since;
            let mut it = known.remove(&peer.id).filter(is_same).unwrap_or_default();
            it.up_since = peer.up_since;
            if let Some(loss) = losses.iter().find(|loss| loss.node == peer.id) {
                it.loss = Some((loss.clone(), clock + LOSS_WAIT));
            }
            let lost_at_ns = (daemon.term.as_ref()).and_then(|it| it.lost_at_ns(&state, peer.id));
            let is_silent = peer.liveness == Liveness::Up
                && state.settings.storage_leases
                && lost_at_ns.is_some_and(|ns| ns / 1_000 <= clock + WATCH_AHEAD);
            if is_silent || it.loss.is_some() || state.scheduling.isolated.contains_key(&peer.id) {
                watched.insert(peer.id, it);
            }
        }
        for (&peer, it) in &mut watched {
            let is_conclusive = it.watch.is_conclusive(&state, peer);
            if let Some((mut loss, _)) = it.loss.take_if(|(_, end)| is_conclusive || clock >= *end)
            {
                // A retry may carry another command under the same request ID. The log then rejects it.
                loss.command = it.watch.loss(&state, loss.command);
                self.propose_loss(node, term, loss);
            }
            if clock < it.read_at {
                continue;
            }
            it.read_at = clock + READ_INTERVAL;
            self.read_heartbeats(node, &state, peer, it);
            if state.scheduling.isolated.contains_key(&peer) {
                let isolated_ms = (clock - *it.isolated_at.get_or_insert(clock)) / MS;
                if let Some(command) = it.watch.update(&state, peer, isolated_ms) {
                    self.propose_update(node, &state, command);
                }
            }
        }
        if let Some(daemon) = self.daemon(node) {
            daemon.heartbeats.watched = watched;
        }
    }

    fn read_heartbeats(&mut self, node: usize, state: &ClusterState, of: NodeId, it: &mut Watched) {
        let clock = self.clock(node);
        for volume in heartbeat_volumes(state, of).map(|volume| volume.id) {
            match it.reads.get(&volume) {
                Some((_, asked)) if clock < asked + READ_TIMEOUT => continue,
                Some(_) => it.watch.read_failed(volume),
                None => {}
            }
            let rpc = self.number();
            it.reads.insert(volume, (rpc, clock));
            let (from, to) = (
                Endpoint::Daemon(node),
                Endpoint::Server(self.server(volume)),
            );
            self.send(from, to, Message::ReadHeartbeat { rpc, of });
        }
    }

    /// Handles the reply to a read of a heartbeat.
    pub(crate) fn heartbeat_read(
        &mut self,
        node: usize,
        rpc: u64,
        found: Option<&StorageHeartbeat>,
    ) {
        let clock = self.clock(node);
        let Some(daemon) = self.daemon(node) else {
            return;
        };
        for it in daemon.heartbeats.watched.values_mut() {
            let read = it.reads.iter().find(|(_, (open, _))| *open == rpc);
            if let Some((&volume, &(_, asked))) = read {
                it.reads.remove(&volume);
                it.watch.read(volume, found, asked * 1_000, clock * 1_000);
            }
        }
    }

    /// Proposes an `UpdateIsolation`. It sometimes arrives seconds later, and at another node.
    fn propose_update(&mut self, node: usize, state: &ClusterState, command: Command) {
        let envelope = Arc::new(Envelope {
            request: decision::request_id("isolation", &command, state),
            actor: "controller/leases".into(),
            at_ms: self.wall_ms(node),
            asked: None,
            command,
        });
        let (from, rpc) = (Endpoint::Daemon(node), self.number());
        let message = Message::Propose { rpc, envelope };
        if self.now < self.calm_at && self.rng.random_ratio(1, 3) {
            let late = self.now + self.rng.random_range(0..10 * S);
            let to = Endpoint::Daemon(self.rng.random_range(0..self.hosts.len()));
            return self.at(late, Event::Arrive { from, to, message });
        }
        self.send(from, from, message);
    }
}
