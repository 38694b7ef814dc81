//! Simulates a node's `clusterd`: its Raft log, lease and agent, and on the leader the lease table and planners.
//!
//! `cluster_model` makes the decisions, as in production. This module executes them in the simulated world.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use cluster_model::migration::supervisor::Supervisor;
use cluster_model::node::agent::{Memory, NodeObservation};
use cluster_model::scheduling::ladder::Ladder;
use cluster_model::{Envelope, HeldLease, Incarnation, MonitorView};
use rand::RngExt;

use crate::invariants;
use crate::membership;
use crate::monitor::MonitorCall;
use crate::mutants::{self, Mutant};
use crate::raft::{Raft, RaftMessage, Role, Vote};
use crate::world::{
    Beat, ConfirmFor, Daemon, Endpoint, Event, MS, Message, S, VolumeWatch, World, node_id,
};

/// The interval of a daemon's periodic work.
const TICK: u64 = 100 * MS;

/// openraft's leader lease, as configured in production. A node that heard from a leader this recently neither votes
/// for another node nor starts an election.
const LEADER_LEASE: u64 = 750 * MS;
/// The additional wait after the leader lease, or after an election without a winner.
const ELECTION: std::ops::Range<u64> = 300 * MS..750 * MS;
/// The extra election delay of a node that has seen a longer log, so that the other node campaigns first.
const BEHIND: u64 = 1_500 * MS;

/// The time after which a restarted daemon ends a monitor that does not respond.
const FOUND_TIMEOUT: u64 = 10 * S;
/// On one tick in this many, all monitors report their status even if it is unchanged.
const STATUS_REFRESH_TICKS: u32 = 10;

/// The number of entries by which the commit index may regress at a restart.
const COMMITS_FORGOTTEN: usize = 12;

/// The number of entries that `Mutant::LogForgotten` loses.
const ENTRIES_FORGOTTEN: usize = 6;

impl World {
    /// Starts a daemon. Only its log and snapshot survive from the previous run.
    pub fn start_daemon(&mut self, node: usize) {
        let host = &self.hosts[node];
        if !host.up || host.daemon.is_some() || !self.recovery.may_start(node) {
            return;
        }
        let life = self.number();
        let election_at = self.election_due(node);
        let mutant = self.mutant;
        let forgets = self.mutant == Some(Mutant::LogForgotten);
        let host = &mut self.hosts[node];
        host.raft.restart();
        // The commit index is not synced, so a node may find an older one and reapply later entries.
        if self.rng.random_bool(0.5) {
            let back = self.rng.random_range(0..=COMMITS_FORGOTTEN);
            let raft = &mut self.hosts[node].raft;
            let least = raft.snapshot.len().max(1).min(raft.commit);
            raft.commit = raft.commit.saturating_sub(back).max(least);
            let commit = raft.commit;
            if let Some(promised) = self.truth.promised.get_mut(&node) {
                promised.1 = promised.1.min(commit);
            }
        }
        let host = &mut self.hosts[node];
        if forgets {
            host.raft.forget(ENTRIES_FORGOTTEN);
        }
        host.paused_until = 0;
        host.hangs_until = 0;
        let begins = host.snapshot.as_ref();
        let begins = begins.map(|(at, state)| (*at, membership::read_back(state, mutant)));
        self.counts.from_snapshot += u64::from(begins.is_some());
        let (applied, state) = begins.unwrap_or_default();
        host.daemon = Some(Daemon {
            life,
            state: Arc::new(state),
            applied,
            installing: None,
            reported: BTreeMap::new(),
            memory: Memory::with(mutants::safeguards(mutant)),
            lease: HeldLease::with(mutants::safeguards(mutant)),
            sent: BTreeMap::new(),
            booked_until: 0,
            session_since: None,
            registering: 0,
            sight: BTreeMap::new(),
            finding: BTreeSet::new(),
            flows: BTreeMap::new(),
            rpcs: BTreeMap::new(),
            waiting: BTreeMap::new(),
            own: BTreeMap::new(),
            leaving: None,
            returning: 0,
            handed_on: BTreeMap::new(),
            confirms: BTreeMap::new(),
            confirmed: None,
            term: None,
            volumes_down: BTreeMap::new(),
            served: BTreeMap::new(),
            removing: BTreeMap::new(),
            heartbeats: Default::default(),
            revocations: BTreeMap::new(),
            volume_watch: [VolumeWatch::default(); 2],
            election_at,
            heard_at: None,
            planned_at: 0,
            scheduler: Default::default(),
            optimizer: Default::default(),
            supervisor: Supervisor::default(),
            paths: Ladder::default(),
            redirects: Default::default(),
        });
        self.trace(|| format!("clusterd of n{} starts", node + 1));
        invariants::log_changed(self, node);
        self.find_monitors(node, life);
        self.apply(node);
        self.at(self.now, Event::Tick { node, life });
        self.at(self.now + 50 * MS, Event::Beat { node, life });
    }

    fn election_due(&mut self, node: usize) -> u64 {
        let follows = self.hosts[node].raft.vote.committed;
        let lease = if follows { LEADER_LEASE } else { 0 };
        let wait = lease + self.rng.random_range(ELECTION);
        self.after(node, wait)
    }

    pub fn daemon(&mut self, node: usize) -> Option<&mut Daemon> {
        self.hosts[node].daemon.as_mut()
    }

    /// Performs a daemon's periodic work.
    pub fn tick(&mut self, node: usize) {
        let Some(daemon) = self.hosts[node].daemon.as_ref() else {
            return;
        };
        let (life, election_at) = (daemon.life, daemon.election_at);
        let raft = &mut self.hosts[node].raft;
        let behind = if raft.is_behind() { BEHIND } else { 0 };
        let out = if raft.role == Role::Leader {
            raft.beat()
        } else if self.now >= election_at + behind {
            let due = self.election_due(node);
            if let Some(daemon) = self.daemon(node) {
                daemon.election_at = due;
            }
            let before = self.hosts[node].raft.vote;
            let out = self.hosts[node].raft.probe();
            invariants::log_changed(self, node);
            self.campaigned(node, before);
            out
        } else {
            Vec::new()
        };
        self.raft_out(node, out);
        self.apply(node);
        self.confirmed(node);
        self.lead(node);
        self.change_group(node);
        self.register(node);
        if self.rng.random_ratio(1, STATUS_REFRESH_TICKS) {
            let now = self.now;
            let monitors = self.hosts[node].monitors.values();
            let awake = monitors.filter(|monitor| monitor.paused_until <= now);
            let awake: Vec<u64> = awake.map(|monitor| monitor.nonce).collect();
            for nonce in awake {
                self.publish(node, nonce);
            }
        }
        self.remove_leftovers(node);
        self.tick_storage_leases(node);
        self.leave_in_time(node);
        self.look(node);
        invariants::ticked(self, node);
        let next = self.after(node, TICK);
        self.at(next, Event::Tick { node, life });
    }

    /// Whether the node recently heard from a leader, or leads and was recently confirmed. Such a node refuses votes,
    /// so that an isolated node cannot depose the leader.
    pub fn has_a_leader(&self, node: usize) -> bool {
        let (clock, host) = (self.clock(node), &self.hosts[node]);
        let heard = host.daemon.as_ref().and_then(|daemon| daemon.heard_at);
        host.raft.vote.committed
            && heard.is_some_and(|heard| clock.saturating_sub(heard) < LEADER_LEASE)
    }

    /// Records a campaign or an election win, by comparing the node's vote with `before`.
    fn campaigned(&mut self, node: usize, before: Vote) {
        let Raft { vote, role, .. } = &self.hosts[node].raft;
        let (now, leads) = (*vote, *role == Role::Leader);
        if now.node == node && now.leader() > before.leader() {
            self.trace(|| format!("n{} asks to lead in term {}", node + 1, now.term));
        }
        if leads && now > before {
            self.trace(|| format!("n{} leads in term {}", node + 1, now.term));
            invariants::elected(self, node);
        }
    }

    pub fn raft_out(&mut self, node: usize, out: Vec<(usize, RaftMessage)>) {
        for (peer, message) in out {
            let (from, to) = (Endpoint::Daemon(node), Endpoint::Daemon(peer));
            let snapshot = self.hosts[node].snapshot.clone();
            let message = match (message, snapshot) {
                (message @ RaftMessage::Snapshot { .. }, Some((at, state))) => {
                    Message::Install { message, at, state }
                }
                (message, _) => Message::Raft(message),
            };
            self.send(from, to, message);
        }
    }

    /// A message for the daemon.
    pub fn daemon_receives(&mut self, node: usize, from: Endpoint, message: Message) {
        match message {
            // A hung replica installs no snapshot, and keeps its log.
            Message::Install { .. } if self.hosts[node].hangs_until > self.now => {}
            Message::Install { message, at, state } => {
                if let Some(daemon) = self.daemon(node) {
                    daemon.installing = Some((at, state));
                }
                return self.daemon_receives(node, from, Message::Raft(message));
            }
            Message::Raft(message) => {
                let Endpoint::Daemon(peer) = from else { return };
                let leaders = match &message {
                    RaftMessage::Append { commit, .. } => Some(*commit),
                    RaftMessage::Snapshot { entries, .. } => Some(entries.len()),
                    _ => None,
                };
                let heard = leaders.is_some();
                let (commit, before) = (self.hosts[node].raft.commit, self.hosts[node].raft.vote);
                let out = match message {
                    RaftMessage::Vote { vote, probe, .. } if self.has_a_leader(node) => {
                        vec![(peer, self.hosts[node].raft.voted(vote, probe, false))]
                    }
                    message => self.hosts[node].raft.take_in(peer, message),
                };
                self.campaigned(node, before);
                if let (Some(Mutant::CommitFallsBack), Some(leaders)) = (self.mutant, leaders) {
                    let raft = &mut self.hosts[node].raft;
                    raft.commit = raft.commit.min(leaders);
                }
                invariants::log_changed(self, node);
                let heard = heard && self.hosts[node].raft.leader == Some(peer);
                if heard || self.hosts[node].raft.vote != before {
                    let (due, clock) = (self.election_due(node), self.clock(node));
                    if let Some(daemon) = self.daemon(node) {
                        daemon.election_at = due;
                        daemon.heard_at = heard.then_some(clock);
                    }
                }
                self.raft_out(node, out);
                self.apply(node);
                self.confirmed(node);
                // Notify the followers of a commit immediately.
                if self.hosts[node].raft.commit > commit {
                    let out = self.hosts[node].raft.beat();
                    self.raft_out(node, out);
                }
            }
            Message::Propose { rpc, envelope } => self.leader_propose(node, from, rpc, envelope),
            Message::Confirm { rpc } => {
                let received = self.clock(node);
                let to = from;
                self.leader_confirm(node, ConfirmFor::Read { to, rpc, received })
            }
            Message::Heartbeat {
                sequence,
                heard,
                incarnation,
                applied,
                volumes_down,
                served,
            } => {
                let Endpoint::Daemon(peer) = from else { return };
                let received = self.clock(node);
                if let Some(daemon) = self.daemon(node) {
                    daemon.volumes_down.insert(node_id(peer), volumes_down);
                    daemon.served.insert(node_id(peer), served);
                    daemon.reported.insert(node_id(peer), received);
                }
                self.leader_confirm(
                    node,
                    ConfirmFor::Lease(Beat {
                        node: peer,
                        sequence,
                        heard,
                        incarnation,
                        applied,
                        received,
                    }),
                );
            }
            Message::NotGranted { sequence } => {
                if let Some(daemon) = self.daemon(node) {
                    daemon.lease.answered(sequence);
                }
            }
            Message::Granted {
                sequence,
                grant,
                index,
                until,
            } => self.granted(node, sequence, grant, index, until),
            Message::Shortened { nonce, life } => self.shortened(node, nonce, life),
            Message::Proposed { rpc, answer } if self.own_answered(node, rpc, &answer) => {}
            Message::Answer { rpc, answer } if self.removal_answered(node, rpc, &answer) => {}
            Message::Answer { rpc, answer } if self.revocation_answered(node, rpc, &answer) => {}
            Message::HeartbeatRead { rpc, heartbeat } => {
                return self.heartbeat_read(node, rpc, heartbeat.as_ref());
            }
            Message::AskReady { rpc, migration } => {
                let receives = |monitor: &&MonitorView| {
                    monitor.migration.as_ref().is_some_and(|part| {
                        part.id == migration && part.side == cluster_model::Side::Destination
                    })
                };
                let Endpoint::Daemon(source) = from else {
                    return;
                };
                let Some(daemon) = self.daemon(node) else {
                    return;
                };
                let may = daemon
                    .state
                    .may_arrive(migration, node_id(node), node_id(source));
                let nonce = may.map_err(|never| never.to_string()).map(|now| {
                    let mut sight = daemon.sight.values().map(|(_, monitor)| monitor);
                    let ready = sight.find(receives).filter(|_| now);
                    ready.map(|monitor| monitor.nonce)
                });
                self.send(Endpoint::Daemon(node), from, Message::Ready { rpc, nonce });
            }
            Message::Proposed { .. }
            | Message::Confirmed { .. }
            | Message::Ready { .. }
            | Message::MonitorReply { .. }
            | Message::Answer { .. } => self.flow_answered(node, message),
            Message::Status { said, view } => {
                if let Some(daemon) = self.daemon(node) {
                    daemon.finding.remove(&view.nonce);
                }
                self.described(node, said, *view);
            }
            Message::Gone { nonce } => {
                if let Some(daemon) = self.daemon(node) {
                    daemon.finding.remove(&nonce);
                    daemon.sight.remove(&nonce);
                }
            }
            Message::Hello { .. }
            | Message::Welcome { .. }
            | Message::Want { .. }
            | Message::Served { .. }
            | Message::Call { .. }
            | Message::Ask { .. }
            | Message::Quiet { .. }
            | Message::Final { .. }
            | Message::AllowStorageLease { .. }
            | Message::WriteHeartbeat { .. }
            | Message::ReadHeartbeat { .. }
            | Message::Extend { .. }
            | Message::Shorten { .. }
            | Message::Broken { .. } => {}
        }
        self.look(node);
    }

    /// Appends a command to the leader's log. The proposer gets its reply when the entry is applied.
    pub fn leader_propose(
        &mut self,
        node: usize,
        from: Endpoint,
        rpc: u64,
        envelope: Arc<Envelope>,
    ) {
        let raft = &mut self.hosts[node].raft;
        let asked_in = raft.vote;
        let Some(index) = raft.propose(Some(envelope)) else {
            self.send(
                Endpoint::Daemon(node),
                from,
                Message::Proposed { rpc, answer: None },
            );
            return;
        };
        let out = raft.beat();
        if let Some(daemon) = self.daemon(node) {
            daemon
                .waiting
                .entry(index)
                .or_default()
                .push((from, rpc, asked_in));
        }
        self.raft_out(node, out);
    }

    fn leader_confirm(&mut self, node: usize, asked: ConfirmFor) {
        let number = self.number();
        // The mutant answers without asking a quorum.
        if matches!(asked, ConfirmFor::Read { .. }) && self.mutant == Some(Mutant::ConfirmIsLocal) {
            let raft = &self.hosts[node].raft;
            if raft.role == Role::Leader {
                let index = raft.commit;
                if let Some(daemon) = self.daemon(node) {
                    daemon.confirms.insert(number, asked);
                }
                self.answer_confirm(node, number, index);
            }
            return;
        }
        if let ConfirmFor::Lease(beat) = asked
            && self.grants_unasked(node, beat)
        {
            return;
        }
        match self.hosts[node].raft.confirm(number) {
            Some(out) => {
                if let Some(daemon) = self.daemon(node) {
                    daemon.confirms.insert(number, asked);
                }
                self.raft_out(node, out);
            }
            None => {
                if let ConfirmFor::Read { to, rpc, .. } = asked {
                    let message = Message::Confirmed { rpc, index: None };
                    self.send(Endpoint::Daemon(node), to, message);
                }
            }
        }
    }

    fn confirmed(&mut self, node: usize) {
        for (number, index) in self.hosts[node].raft.confirmed() {
            if let Some(daemon) = self.daemon(node)
                && let Some(asked) = daemon.confirms.get(&number)
            {
                daemon.heard_at = daemon.heard_at.max(Some(asked.received()));
            }
            self.answer_confirm(node, number, index);
        }
    }

    fn answer_confirm(&mut self, node: usize, number: u64, index: usize) {
        let Some(asked) = self
            .daemon(node)
            .and_then(|daemon| daemon.confirms.remove(&number))
        else {
            return;
        };
        match asked {
            ConfirmFor::Read { to, rpc, received } => {
                invariants::answers(self, node, received);
                let index = Some(index);
                self.send(
                    Endpoint::Daemon(node),
                    to,
                    Message::Confirmed { rpc, index },
                );
            }
            ConfirmFor::Lease(asked) => self.answer_heartbeat(node, asked, index),
        }
    }

    pub fn apply(&mut self, node: usize) {
        self.learn_commits(node);
        let (commit, vote, leads) = {
            let raft = &self.hosts[node].raft;
            (raft.commit, raft.vote, raft.role == Role::Leader)
        };
        // A hung replica accepts and acknowledges entries, but does not apply them.
        if self.hosts[node].hangs_until > self.now {
            return;
        }
        let mut applied_any = self.install(node);
        let wall_ms = self.wall_ms(node);
        loop {
            let mutant = self.mutant;
            let host = &mut self.hosts[node];
            let Some(daemon) = host.daemon.as_mut() else {
                return;
            };
            if daemon.applied >= commit {
                break;
            }
            let index = daemon.applied + 1;
            let mut entry = host.raft.log[index - 1].clone();
            if mutant == Some(Mutant::ApplyReadsClock)
                && let Some(envelope) = &mut entry.command
            {
                Arc::make_mut(envelope).at_ms = wall_ms;
            }
            let state = Arc::make_mut(&mut daemon.state);
            let reply = invariants::apply_entry(state, index, &entry, mutant);
            daemon.applied = index;
            applied_any = true;
            if index.is_multiple_of(membership::SNAPSHOT_EVERY) {
                host.snapshot = Some((index, daemon.state.clone()));
                host.raft.purge(index, membership::ENTRIES_KEPT);
            }
            let digest_of = daemon.state.clone();
            for (to, rpc, asked_in) in daemon.waiting.remove(&index).unwrap_or_default() {
                let answer = (leads && asked_in == vote && entry.leader == vote.leader())
                    .then(|| reply.clone().map(|reply| (index, reply)))
                    .flatten();
                let message = Message::Proposed { rpc, answer };
                self.send(Endpoint::Daemon(node), to, message);
            }
            invariants::applied(self, node, index, &digest_of);
        }
        if applied_any {
            self.flows_applied(node);
        }
        invariants::replica_stands(self, node);
    }

    /// Redelivers a message shortly, because the replica cannot handle it yet.
    pub fn later(&mut self, node: usize, message: Message) {
        let here = Endpoint::Daemon(node);
        let event = Event::Arrive {
            from: here,
            to: here,
            message,
        };
        self.at(self.now + 10 * MS, event);
    }

    /// Reconnects a starting daemon to existing monitors. The agent decides nothing until each has reported or timed
    /// out.
    fn find_monitors(&mut self, node: usize, life: u64) {
        let clock = self.clock(node);
        let now = self.now;
        let mut silent = BTreeSet::new();
        let mut sight = BTreeMap::new();
        for (nonce, monitor) in &mut self.hosts[node].monitors {
            if monitor.paused_until > now {
                silent.insert(*nonce);
            }
            // A suspended monitor reports when it resumes.
            sight.insert(*nonce, (monitor.said, monitor.view(clock)));
        }
        for nonce in &silent {
            let (here, there) = (Endpoint::Daemon(node), Endpoint::Monitor(node, *nonce));
            let call = MonitorCall::Describe;
            self.send(here, there, Message::Ask { rpc: 1, call });
            let nonce = *nonce;
            self.at(now + FOUND_TIMEOUT, Event::NotFound { node, life, nonce });
        }
        if let Some(daemon) = self.daemon(node) {
            daemon.sight = sight;
            daemon.finding = silent;
        }
    }

    /// Ends a monitor that has not responded since the daemon started.
    pub fn not_found(&mut self, node: usize, nonce: u64) {
        let finding = self
            .daemon(node)
            .is_some_and(|daemon| daemon.finding.remove(&nonce));
        if finding {
            self.end_monitor(node, nonce, "it does not answer");
            if let Some(daemon) = self.daemon(node) {
                daemon.sight.remove(&nonce);
            }
        }
    }

    /// Runs the agent, and starts the flows that it decides on.
    pub fn look(&mut self, node: usize) {
        let clock = self.clock(node);
        let incarnation = self.hosts[node].incarnation;
        let Some(daemon) = self.daemon(node) else {
            return;
        };
        if daemon.applied == 0 || !daemon.finding.is_empty() || daemon.leaving.is_some() {
            return;
        }
        let monitors = daemon.sight.values().map(|(_, view)| view.clone());
        let sight = NodeObservation {
            me: node_id(node),
            incarnation: Incarnation(incarnation),
            session_since: daemon.session_since,
            lease_valid: daemon.lease.valid(clock * 1_000),
            monitors: monitors.collect(),
            now_ns: clock * 1_000,
        };
        let state = daemon.state.clone();
        for work in daemon.memory.look_at_changes(&state, sight) {
            self.begin_flow(node, work, state.clone());
        }
    }
}
