//! Simulates node leases: heartbeats, grants, monitor deadlines and planned absences. A node may run VMs only until its
//! lease expires. An absence is an announced daemon restart, for which the deadlines are extended.
//!
//! The event loop calls this module, and `cluster_model::ownership::lease` makes the decisions.

use std::collections::BTreeSet;
use std::sync::Arc;

use cluster_model::node::phase::Phase;
use cluster_model::ownership::lease::{is_monitor_renewed, registration_due};
use cluster_model::safeguards::Safeguards;
use cluster_model::{
    Command, Envelope, Grant, Heartbeat, Incarnation, LeaseRefusal, LogIndex, Reply, RequestId,
    Term, VmId,
};
use rand::RngExt;

use crate::invariants;
use crate::monitor::Monitor;
use crate::mutants;
use crate::raft::Role;
use crate::setup;
use crate::storage;
use crate::world::{Beat, Endpoint, Event, MS, Message, OwnProposal, S, World, node_id};

/// The retry interval of a registration.
const REGISTER_PAUSE: u64 = 700 * MS;
/// The time that a node waits for its replica to catch up with a grant.
const CATCH_UP: u64 = 2 * S;
/// The retry interval for ending an absence.
const RETURN_PAUSE: u64 = 2 * S;
/// The timeout of a planned stop.
const STOP_TIMEOUT: u64 = 8 * S;
/// The interval of volume probes.
const VOLUME_PROBE_INTERVAL: u64 = 1_500 * MS;
/// The number of consecutive failed probes after which a volume is unreachable.
const VOLUME_FAILURES: u32 = 2;
/// A disk with a call older than this counts as unresponsive.
const DISK_TIMEOUT: u64 = S;
const ABSENCE_MS: u32 = 60_000;

impl World {
    /// Answers a heartbeat after a quorum has confirmed the leader.
    pub fn answer_heartbeat(&mut self, node: usize, asked: Beat, index: usize) {
        // The confirmation was requested when the heartbeat arrived.
        let confirmed = (asked.received, index);
        if let Some(granted) = self.grant(node, asked, confirmed) {
            if let Some(daemon) = self.daemon(node) {
                daemon.confirmed = Some(confirmed);
            }
            self.reply_to(node, asked, granted.ok(), index);
        }
    }

    /// Tries to grant a lease on a confirmation that predates the heartbeat. Only a mutant succeeds.
    pub fn grants_unasked(&mut self, node: usize, asked: Beat) -> bool {
        let leads = self.hosts[node].raft.role == Role::Leader;
        let confirmed = self.daemon(node).and_then(|daemon| daemon.confirmed);
        let confirmed = confirmed.filter(|_| leads);
        let granted = confirmed.and_then(|confirmed| self.grant(node, asked, confirmed));
        let (Some((_, index)), Some(Ok(grant))) = (confirmed, granted) else {
            return false;
        };
        self.reply_to(node, asked, Some(grant), index);
        true
    }

    /// Decides on a heartbeat, given the request time and commit index of a confirmation.
    fn grant(
        &mut self,
        node: usize,
        asked: Beat,
        (confirmed, index): (u64, usize),
    ) -> Option<Result<Grant, LeaseRefusal>> {
        let now_ns = self.clock(node) * 1_000;
        let number = self.hosts[node].raft.vote.term;
        let safeguards = mutants::safeguards(self.mutant);
        let daemon = self.daemon(node)?;
        if daemon.applied < index {
            return None;
        }
        let state = daemon.state.clone();
        let heartbeat = Heartbeat {
            node: node_id(asked.node),
            incarnation: Incarnation(asked.incarnation),
            sequence: asked.sequence,
            heard: asked.heard,
            applied: LogIndex(asked.applied as u64),
            received_ns: asked.received * 1_000,
            confirmed_ns: confirmed * 1_000,
            needs: LogIndex(index as u64),
        };
        let term = term_of(&mut daemon.term, number, now_ns, safeguards);
        Some(term.grant(&state, &heartbeat, now_ns))
    }

    fn reply_to(&mut self, node: usize, asked: Beat, grant: Option<Grant>, index: usize) {
        let sequence = asked.sequence;
        let message = match grant {
            Some(grant) => {
                invariants::answers(self, node, asked.received);
                invariants::grants(self, node);
                Message::Granted {
                    sequence,
                    grant,
                    index,
                    until: self.now + CATCH_UP,
                }
            }
            None => Message::NotGranted { sequence },
        };
        self.send(
            Endpoint::Daemon(node),
            Endpoint::Daemon(asked.node),
            message,
        );
    }

    /// Sends a heartbeat to the last known leader.
    pub fn heartbeat(&mut self, node: usize) {
        let sent_ns = self.clock(node) * 1_000;
        let reaches: Vec<bool> = (0..self.servers.len())
            .map(|server| {
                let there = Endpoint::Server(server);
                self.reaches(Endpoint::Daemon(node), there) && self.servers[server].up
            })
            .collect();
        let now = self.now;
        self.update_paths(node);
        let monitors = self.hosts[node].monitors.values();
        let answers = |monitor: &&Monitor| {
            let mut calls = monitor.calls.values();
            monitor.phase == Phase::Running && calls.all(|(sent, ..)| sent + DISK_TIMEOUT > now)
        };
        let mut served: BTreeSet<VmId> =
            monitors.filter(answers).map(|monitor| monitor.vm).collect();
        let (leader, incarnation) = (self.hosts[node].raft.leader, self.hosts[node].incarnation);
        let Some(daemon) = self.daemon(node) else {
            return;
        };
        if daemon.leaving.is_some() {
            return;
        }
        let mut volumes_down = BTreeSet::new();
        for (server, reaches) in reaches.into_iter().enumerate() {
            let watch = &mut daemon.volume_watch[server];
            if now >= watch.next {
                watch.next = now + VOLUME_PROBE_INTERVAL;
                watch.failures = if reaches { 0 } else { watch.failures + 1 };
            }
            if watch.failures >= VOLUME_FAILURES {
                let volume = daemon.state.volume_named(&storage::volume(server));
                volumes_down.extend(volume.map(|volume| volume.id));
            }
        }
        if volumes_down.is_empty() {
            served.clear();
        }
        let life = daemon.life;
        let sequence = daemon.lease.sending(sent_ns);
        let heard = daemon.lease.heard();
        daemon.sent.insert(sequence, sent_ns / 1_000);
        let applied = daemon.applied;
        let interval = u64::from(daemon.state.settings.heartbeat_ms.max(300)) * MS;
        if let Some(leader) = leader {
            let message = Message::Heartbeat {
                sequence,
                heard,
                incarnation,
                applied,
                volumes_down,
                served,
            };
            self.send(Endpoint::Daemon(node), Endpoint::Daemon(leader), message);
        }
        let next = self.after(node, interval);
        self.at(next, Event::Beat { node, life });
    }

    /// Updates the storage paths of the broker and monitors from the log.
    fn update_paths(&mut self, node: usize) {
        let Some(state) = self.daemon(node).map(|daemon| daemon.state.clone()) else {
            return;
        };
        for server in 0..self.servers.len() {
            let volume = state.volume_named(&storage::volume(server));
            let way = volume.and_then(|volume| volume.redirected.get(&node_id(node)));
            let relay = way
                .and_then(|way| (0..self.hosts.len()).find(|other| node_id(*other) == way.through));
            if self.hosts[node].relays[server] != relay {
                self.hosts[node].relays[server] = relay;
                self.counts.path_changes += 1;
                self.trace(|| format!("n{}: server {server} through {relay:?}", node + 1));
            }
        }
    }

    /// Uses a grant once the replica has applied `index`.
    pub fn granted(&mut self, node: usize, sequence: u64, grant: Grant, index: usize, until: u64) {
        let now = self.now;
        let Some(daemon) = self.daemon(node) else {
            return;
        };
        if daemon.leaving.is_some() {
            return;
        }
        daemon.lease.answered(sequence);
        if daemon.applied < index {
            if now < until {
                let again = Message::Granted {
                    sequence,
                    grant,
                    index,
                    until,
                };
                self.later(node, again);
            }
            return;
        }
        let Some(deadline_ns) = daemon.lease.granted(sequence, grant) else {
            return;
        };
        // Track the lease on the node's clock for the invariants, independently of the production code.
        if let Some(sent) = daemon.sent.get(&sequence).copied() {
            let until = sent + u64::from(grant.lease_ms) * MS;
            daemon.booked_until = daemon.booked_until.max(until);
        }
        self.extend_monitors(node, deadline_ns / 1_000);
        self.come_back(node);
    }

    /// Extends the deadlines of the monitors whose VMs this node believes it owns.
    fn extend_monitors(&mut self, node: usize, deadline: u64) {
        let me = node_id(node);
        let Some(daemon) = self.daemon(node) else {
            return;
        };
        let (state, session) = (daemon.state.clone(), daemon.session());
        let monitors = self.hosts[node].monitors.values();
        let own: Vec<u64> = monitors
            .filter(|monitor| is_monitor_renewed(&state, me, monitor.vm, monitor.token))
            .map(|monitor| monitor.nonce)
            .collect();
        for nonce in own {
            let (from, to) = (Endpoint::Daemon(node), Endpoint::Monitor(node, nonce));
            self.send(from, to, Message::Extend { deadline, session });
        }
    }

    /// Returns from an absence: shortens the monitors' deadlines, and proposes the end once all have acknowledged.
    fn come_back(&mut self, node: usize) {
        let now_ns = self.clock(node) * 1_000;
        let (now, at_ms, number) = (self.now, self.wall_ms(node), self.number());
        // Only known monitors count. One that did not respond at startup has been ended.
        let known = self.daemon(node).map(|daemon| &daemon.sight);
        let nonces: Vec<u64> = known.map_or(Vec::new(), |sight| sight.keys().copied().collect());
        let leader = self.hosts[node].raft.leader;
        let Some(daemon) = self.daemon(node) else {
            return;
        };
        let (state, life) = (daemon.state.clone(), daemon.life);
        let (Some(me), Some(session)) = (state.nodes.get(&node_id(node)), daemon.session_since)
        else {
            return;
        };
        daemon.lease.retain(|nonce| nonces.contains(&nonce));
        let deadline = daemon.lease.shorten_to(me, now_ns).map(|ns| ns / 1_000);
        let end = daemon.lease.returned(me, nonces.iter().copied(), now_ns);
        let due: Vec<u64> = nonces
            .into_iter()
            .filter(|nonce| daemon.lease.is_to_shorten(*nonce))
            .collect();
        let asks = end.filter(|_| daemon.returning < now);
        if let (Some(command), Some(leader)) = (asks, leader) {
            daemon.returning = now + RETURN_PAUSE;
            let envelope = Arc::new(Envelope {
                request: RequestId(format!("n{}/{number}", node + 1)),
                actor: format!("node/n{}", node + 1),
                at_ms,
                asked: None,
                command,
            });
            let message = Message::Propose {
                rpc: number,
                envelope,
            };
            self.send(Endpoint::Daemon(node), Endpoint::Daemon(leader), message);
        }
        if let Some(deadline) = deadline {
            for nonce in due {
                let message = Message::Shorten {
                    deadline,
                    session: session.0,
                    life,
                };
                let (from, to) = (Endpoint::Daemon(node), Endpoint::Monitor(node, nonce));
                self.send(from, to, message);
            }
        }
    }

    /// Handles a monitor's acknowledgement of a shortened deadline.
    pub fn shortened(&mut self, node: usize, nonce: u64, asked_by: u64) {
        let Some(daemon) = self.daemon(node) else {
            return;
        };
        // A reply to an earlier daemon run is lost with its connection.
        if daemon.life == asked_by && daemon.leaving.is_none() {
            daemon.lease.shortened(nonce);
            self.come_back(node);
        }
    }

    /// Applies a deadline change in a monitor, unless its session predates the last one that shortened the deadline.
    /// Returns false for other messages.
    pub fn update_deadline(&mut self, node: usize, nonce: u64, message: &Message) -> bool {
        let (deadline, session, answers) = match *message {
            Message::Extend { deadline, session } => (deadline, session, None),
            Message::Shorten {
                deadline,
                session,
                life,
            } => (deadline, session, Some(life)),
            _ => return false,
        };
        let now_ns = self.clock(node) * 1_000;
        let Some(monitor) = self.hosts[node].monitors.get_mut(&nonce) else {
            return true;
        };
        let (deadline_ns, outlasts) = (deadline * 1_000, monitor.runs_until_fenced);
        let moved = match answers {
            Some(_) => monitor.lease_deadline.shorten(deadline_ns, session, now_ns),
            None => monitor
                .lease_deadline
                .extend(deadline_ns, session, now_ns, outlasts),
        };
        if moved.is_err() {
            return true;
        }
        let deadline = monitor.deadline();
        self.arm(node, nonce, deadline);
        if let Some(life) = answers {
            let (from, to) = (Endpoint::Monitor(node, nonce), Endpoint::Daemon(node));
            self.send(from, to, Message::Shortened { nonce, life });
        }
        true
    }

    /// Registers the daemon at startup, and again after it was declared lost.
    pub fn register(&mut self, node: usize) {
        let (now, incarnation) = (self.now, self.hosts[node].incarnation);
        let at_ms = self.wall_ms(node);
        let number = self.number();
        let Some(daemon) = self.daemon(node) else {
            return;
        };
        let registered = daemon.session_since.is_some();
        let incarnation = Incarnation(incarnation);
        let facts = setup::facts();
        let me = node_id(node);
        let due = registration_due(&daemon.state, me, incarnation, registered, &facts);
        // A daemon registers only after it has found its monitors.
        let Some(replaces) = due.filter(|_| daemon.finding.is_empty()) else {
            return;
        };
        if now < daemon.registering || daemon.leaving.is_some() {
            return;
        }
        daemon.registering = now + REGISTER_PAUSE;
        let envelope = Envelope {
            request: RequestId(format!("n{}/{number}", node + 1)),
            actor: format!("node/n{}", node + 1),
            at_ms,
            asked: None,
            command: Command::RegisterNode {
                node: node_id(node),
                incarnation,
                replaces,
                address: format!("127.0.0.{}:1", node + 1),
                facts,
            },
        };
        let rpc = number;
        daemon.own.insert(rpc, OwnProposal::Registration);
        if let Some(leader) = self.hosts[node].raft.leader {
            let message = Message::Propose {
                rpc,
                envelope: Arc::new(envelope),
            };
            self.send(Endpoint::Daemon(node), Endpoint::Daemon(leader), message);
        }
    }

    /// Handles the reply to one of the daemon's own proposals. Returns false for any other reply.
    pub fn own_answered(&mut self, node: usize, rpc: u64, answer: &Option<(usize, Reply)>) -> bool {
        let Some(own) = self.daemon(node).and_then(|daemon| daemon.own.remove(&rpc)) else {
            self.hand_on(node, rpc, answer.clone());
            return false;
        };
        match own {
            OwnProposal::Registration => self.registered(node, answer.clone()),
            OwnProposal::Absence => {
                if matches!(answer, Some((_, Reply::Done { .. }))) {
                    self.absence_committed(node);
                }
                self.leave(node);
            }
            OwnProposal::Loss { loss, term, .. } => {
                self.loss_answered(node, rpc, &loss, term, answer)
            }
        }
        true
    }

    fn registered(&mut self, node: usize, answer: Option<(usize, Reply)>) {
        let Some((index, Reply::Done { index: at, outcome })) = answer else {
            return;
        };
        let Some(daemon) = self.daemon(node) else {
            return;
        };
        if daemon.applied >= index {
            // Use the entry that took effect, because a repeated request gets its original reply.
            daemon.session_since.get_or_insert(at);
            return;
        }
        let rpc = self.number();
        if let Some(daemon) = self.daemon(node) {
            daemon.own.insert(rpc, OwnProposal::Registration);
        }
        let answer = Some((index, Reply::Done { index: at, outcome }));
        self.later(node, Message::Proposed { rpc, answer });
    }

    /// Starts a planned stop: cancels the daemon's work and announces an absence.
    pub fn stop_as_planned(&mut self, node: usize) {
        let (now, at_ms, rpc) = (self.now, self.wall_ms(node), self.number());
        let incarnation = Incarnation(self.hosts[node].incarnation);
        let leader = self.hosts[node].raft.leader;
        if self.hosts[node].paused_until > now {
            return;
        }
        let Some(daemon) = self.daemon(node) else {
            return;
        };
        if daemon.leaving.is_some() {
            return;
        }
        daemon.leaving = Some(now + STOP_TIMEOUT);
        daemon.flows.clear();
        daemon.rpcs.clear();
        daemon.own.clear();
        daemon.own.insert(rpc, OwnProposal::Absence);
        let envelope = Arc::new(Envelope {
            request: RequestId(format!("n{}/{rpc}", node + 1)),
            actor: format!("node/n{}", node + 1),
            at_ms,
            asked: None,
            command: Command::Absent {
                node: node_id(node),
                incarnation,
                duration_ms: ABSENCE_MS,
            },
        });
        self.trace(|| format!("clusterd of n{} is told to stop", node + 1));
        let from = Endpoint::Daemon(node);
        match leader {
            Some(leader) => self.send(
                from,
                Endpoint::Daemon(leader),
                Message::Propose { rpc, envelope },
            ),
            None => self.leave(node),
        }
    }

    fn absence_committed(&mut self, node: usize) {
        let now_ns = self.clock(node) * 1_000;
        let Some(daemon) = self.daemon(node) else {
            return;
        };
        if let Some(deadline_ns) = daemon.lease.absence_committed(now_ns, ABSENCE_MS) {
            self.trace(|| format!("n{} announced its absence", node + 1));
            self.extend_monitors(node, deadline_ns / 1_000);
        }
    }

    /// Stops without the announcement if it takes too long.
    pub fn leave_in_time(&mut self, node: usize) {
        let now = self.now;
        let late = self
            .daemon(node)
            .is_some_and(|daemon| daemon.leaving.is_some_and(|until| until < now));
        if late {
            self.leave(node);
        }
    }

    /// Ends the daemon and schedules its restart, which another failure may follow.
    fn leave(&mut self, node: usize) {
        self.end_daemon(node);
        let away = self.rng.random_range(200 * MS..9 * S);
        self.at(self.now + away, Event::StartDaemon { node });
        if self.rng.random_bool(0.6) {
            let again = self.now + away + self.rng.random_range(0..6 * S);
            self.at(again, Event::GoneAgain { node });
        }
    }
}

/// Returns the leader's lease table, and resets it if the term has changed.
pub fn term_of(
    known: &mut Option<Term>,
    number: u64,
    now_ns: u64,
    safeguards: Safeguards,
) -> &mut Term {
    if known.as_ref().is_none_or(|known| known.number() != number) {
        *known = None;
    }
    known.get_or_insert_with(|| Term::with(number, now_ns, safeguards))
}
