//! Compares the simulation's Raft model with openraft on the same histories.
//!
//! openraft runs without timers, on a network that delivers only on request. The seed chooses deliveries, elections,
//! heartbeats, writes, reads and restarts. Each node's model receives the same messages, and their replies, votes, logs
//! and leadership are compared after every step.
//!
//! A leader may send only entries in its model's log. A read that openraft confirms must be confirmed by the model at
//! the same index, and must include everything that any node had applied before the request.

mod compare;
mod network;
mod reads;
mod store;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use openraft::{Config, EmptyNode, EntryPayload, Membership};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use sim::raft::{Entry, LogEnd, Raft, RaftMessage, Role, Vote};
use tokio::sync::oneshot;

use crate::network::{Answer, Call, Network, Request};
use crate::store::{Disk, LogId, Machine, Types};

/// The number of histories in CI, and in the long tier (`BATON_TIER=long`).
const HISTORIES: [u64; 2] = [200, 2_000];
/// The number of random steps per history.
const STEPS: usize = 120;
/// The clock is paused, so sleeping this long lets all ready tasks run.
const MOMENT: Duration = Duration::from_millis(5);
/// Longer than any lease.
const LEASE_OVER: Duration = Duration::from_secs(2);
/// Rounds in which a history without faults must agree.
const CALM_ROUNDS: usize = 200;

struct Node {
    disk: Disk,
    machine: Machine,
    raft: openraft::Raft<Types, Machine>,
    model: Raft<u64>,
    /// The model's last state as leader. Requests that were queued then are still sent.
    led: Option<Raft<u64>>,
    /// The model's round, which applies to this node's requests and their replies.
    round: u64,
    /// Pending reads.
    reads: Vec<Read>,
    /// The reads that the model has confirmed, with the number of entries that each must see.
    confirmed: BTreeMap<u64, usize>,
}

impl Node {
    /// Takes the round from what the model sends.
    fn sends(&mut self, out: &[(usize, RaftMessage<u64>)]) {
        for (_, message) in out {
            if let RaftMessage::Append { round, .. } = message {
                self.round = *round;
            }
        }
    }
}

/// A pending linearizable read.
struct Read {
    number: u64,
    /// The model asks its quorum too. It refuses where openraft lets the reader wait for the leader's first entry.
    modelled: bool,
    /// The most commands that any node had applied at the time of the request.
    applied: usize,
    /// The number of entries that openraft requires the reader to see, or `None` if it refuses.
    answer: oneshot::Receiver<Option<usize>>,
}

/// Event counts across all histories.
#[derive(Debug, Default)]
struct Seen(BTreeMap<&'static str, u64>);

impl Seen {
    fn note(&mut self, what: &'static str) {
        *self.0.entry(what).or_default() += 1;
    }

    fn count(&self, what: &'static str) -> u64 {
        self.0.get(what).copied().unwrap_or(0)
    }
}

struct History<'a> {
    seed: u64,
    random: StdRng,
    network: Network,
    nodes: Vec<Node>,
    writes: u64,
    reads: u64,
    /// The longest log known to be committed.
    committed: Vec<Entry<u64>>,
    seen: &'a mut Seen,
}

fn model_vote(vote: &store::Vote) -> Vote {
    Vote {
        term: vote.leader_id.term,
        node: vote.leader_id.node_id as usize,
        committed: vote.committed,
    }
}

fn model_end(id: Option<LogId>) -> LogEnd {
    id.map_or(((0, 0), 0), |id| {
        let leader = *id.committed_leader_id();
        let leader = (leader.term, leader.node_id as usize);
        (leader, id.index as usize + 1)
    })
}

fn model_entry(entry: &store::Entry) -> Entry<u64> {
    Entry {
        leader: model_end(Some(entry.log_id)).0,
        command: match entry.payload {
            EntryPayload::Normal(command) => Some(command),
            EntryPayload::Blank | EntryPayload::Membership(_) => None,
        },
        config: None,
    }
}

async fn begin(
    node: usize,
    network: &Network,
    disk: &Disk,
    machine: &Machine,
) -> openraft::Raft<Types, Machine> {
    let config = Config {
        enable_tick: false,
        enable_elect: false,
        enable_leader_restore: Some(false),
        heartbeat_interval: 80,
        election_timeout_min: 200,
        election_timeout_max: 300,
        snapshot_policy: openraft::SnapshotPolicy::Never,
        backoff: Some("50ms 100ms 200ms ...1000ms".into()),
        ..Config::default()
    };
    let config = Arc::new(config.validate().expect("settings"));
    let factory = network.of(node);
    openraft::Raft::new(node as u64, config, factory, disk.clone(), machine.clone())
        .await
        .expect("a node")
}

impl<'a> History<'a> {
    async fn new(seed: u64, seen: &'a mut Seen) -> History<'a> {
        let mut random = StdRng::seed_from_u64(seed);
        let count = if random.random_bool(0.5) { 3 } else { 5 };
        let network = Network::default();
        let members: BTreeMap<u64, EmptyNode> =
            (0..count).map(|node| (node, EmptyNode {})).collect();
        let voters = vec![members.keys().copied().collect()];
        let mut nodes = Vec::new();
        for node in 0..count as usize {
            let disk = Disk::default();
            {
                let mut contents = disk.open();
                let leader = openraft::alias::LeaderIdOf::<Types> {
                    term: 1,
                    node_id: 0,
                };
                contents.vote = Some(store::Vote::new(1, 0));
                contents.log = vec![openraft::Entry {
                    log_id: LogId::new(leader, 0),
                    payload: EntryPayload::Membership(
                        Membership::new(voters.clone(), members.clone()).expect("members"),
                    ),
                }];
            }
            let log = disk.open().log.iter().map(model_entry).collect();
            let machine = Machine::default();
            let raft = begin(node, &network, &disk, &machine).await;
            nodes.push(Node {
                disk,
                machine,
                raft,
                model: Raft::new(node, count as usize, log),
                led: None,
                round: 0,
                reads: Vec::new(),
                confirmed: BTreeMap::new(),
            });
        }
        let committed = nodes[0].model.log.clone();
        History {
            seed,
            random,
            network,
            nodes,
            writes: 0,
            reads: 0,
            committed,
            seen,
        }
    }

    fn any_node(&mut self) -> usize {
        self.random.random_range(0..self.nodes.len())
    }

    async fn step(&mut self) {
        let waiting = self.network.with(|calls| calls.len());
        match self.random.random_range(0..100) {
            0..60 if waiting > 0 => {
                let at = self.random.random_range(0..waiting);
                let twice = self.random.random_bool(0.1);
                let answered = self.random.random_bool(0.9);
                self.deliver(at, twice, answered).await;
            }
            60..66 if waiting > 0 => {
                let at = self.random.random_range(0..waiting);
                self.network.with(|calls| calls.swap_remove(at));
                self.seen.note("calls lost");
            }
            66..69 => {
                let node = self.any_node();
                self.elect(node, false).await;
            }
            69..73 => self.heartbeat().await,
            73..74 => {
                let node = self.any_node();
                self.restart(node).await;
            }
            74..77 => {
                let ms = self.random.random_range(10..500);
                tokio::time::sleep(Duration::from_millis(ms)).await;
            }
            77..84 => {
                for node in 0..self.nodes.len() {
                    self.read(node);
                }
            }
            84..87 => {
                let node = self.any_node();
                self.elect(node, true).await;
            }
            _ => self.write().await,
        }
        self.settle().await;
    }

    async fn elect(&mut self, node: usize, probe: bool) {
        self.nodes[node]
            .raft
            .trigger()
            .elect(probe)
            .await
            .expect("a node");
        self.seen.note("elections");
    }

    async fn heartbeat(&mut self) {
        for node in &self.nodes {
            node.raft.trigger().heartbeat().await.expect("a node");
        }
    }

    /// Writes on every node that believes it leads. A leader without recent quorum contact refuses.
    async fn write(&mut self) {
        for at in 0..self.nodes.len() {
            let node = &mut self.nodes[at];
            if node.model.role != Role::Leader {
                continue;
            }
            self.writes += 1;
            let write = node.raft.client_write_ff(self.writes, None);
            write.await.expect("a node");
            tokio::time::sleep(MOMENT).await;
            let written = node.disk.open().log.last().map(model_entry);
            if written.is_some_and(|entry| entry.command == Some(self.writes)) {
                node.model.propose(Some(self.writes));
                self.seen.note("writes");
            } else {
                self.seen.note("writes refused");
            }
        }
    }

    async fn restart(&mut self, at: usize) {
        let node = &mut self.nodes[at];
        node.raft.shutdown().await.expect("it stops");
        node.machine = Machine::default();
        node.raft = begin(at, &self.network, &node.disk, &node.machine).await;
        node.model.restart();
        self.seen.note("restarts");
    }

    /// Delivers a call to its target and to the target's model. `answered` also delivers the reply, and `twice` queues
    /// a duplicate.
    async fn deliver(&mut self, at: usize, twice: bool, answered: bool) {
        let call = self.network.with(|calls| {
            let call = calls.swap_remove(at);
            if twice {
                calls.push(Call {
                    from: call.from,
                    to: call.to,
                    request: call.request.clone(),
                    answer: None,
                    seen: true,
                    round: call.round,
                });
            }
            call
        });
        let Call {
            from, to, round, ..
        } = call;
        let (answer, said) = match call.request {
            Request::Vote(request) => {
                let answer = self.nodes[to].raft.vote(request.clone()).await;
                let answer = answer.expect("a node");
                let said = self.voted(from, to, &request, false, &answer);
                (Answer::Vote(answer), said)
            }
            Request::PreVote(request) => {
                let answer = self.nodes[to].raft.pre_vote(request.clone()).await;
                let answer = answer.expect("a node");
                let said = self.voted(from, to, &request, true, &answer);
                (Answer::Vote(answer), said)
            }
            Request::Append(request) => {
                let answer = self.nodes[to].raft.append_entries(request.clone()).await;
                let answer = answer.expect("a node");
                let said = self.appended(from, to, round, &request, &answer);
                (Answer::Append(answer), said)
            }
        };
        // If the caller has given up, its model gets no reply either.
        if answered
            && let Some(asker) = call.answer
            && asker.send(answer).is_ok()
        {
            let out = self.nodes[from].model.take_in(to, said);
            self.nodes[from].sends(&out);
            if matches!(&out[..], [(_, RaftMessage::Vote { .. }), ..]) {
                self.seen.note("elections after a pre-vote");
            }
        }
    }

    /// Runs without faults until all nodes have committed and applied the same log.
    async fn calm(&mut self) {
        for _ in 0..CALM_ROUNDS {
            while self.network.with(|calls| !calls.is_empty()) {
                self.deliver(0, false, true).await;
                self.settle().await;
            }
            let leader = self
                .nodes
                .iter()
                .filter(|node| node.model.role == Role::Leader)
                .max_by_key(|node| node.model.vote);
            match leader {
                Some(leader) if self.agreed(leader) => return,
                Some(_) => {
                    // Wait out the replication backoff.
                    tokio::time::sleep(Duration::from_millis(300)).await;
                    self.settle().await;
                    self.heartbeat().await;
                }
                None => {
                    tokio::time::sleep(LEASE_OVER).await;
                    self.settle().await;
                    let longest =
                        (0..self.nodes.len()).max_by_key(|&at| self.nodes[at].model.last());
                    self.elect(longest.unwrap_or(0), false).await;
                }
            }
            self.settle().await;
        }
        let stand: Vec<String> = self
            .nodes
            .iter()
            .map(|node| {
                let Raft {
                    vote,
                    role,
                    commit,
                    log,
                    ..
                } = &node.model;
                let applied = node.machine.applied().len();
                format!(
                    "{vote:?} {role:?}: {commit} of {} committed, {applied} applied",
                    log.len()
                )
            })
            .collect();
        panic!("seed {}: no agreement:\n{}", self.seed, stand.join("\n"));
    }

    fn agreed(&self, leader: &Node) -> bool {
        let commands: Vec<u64> = leader
            .model
            .log
            .iter()
            .filter_map(|entry| entry.command)
            .collect();
        leader.model.commit == leader.model.log.len()
            && self.nodes.iter().all(|node| {
                node.model.log == leader.model.log
                    && node.machine.applied() == commands
                    // A candidate of a later term would still depose the leader.
                    && node.model.vote <= leader.model.vote
            })
    }
}

#[test]
fn raft_model_matches_openraft() {
    let mut seen = Seen::default();
    let [landing, long] = HISTORIES;
    let long_tier = std::env::var_os("BATON_TIER").is_some_and(|tier| tier == "long");
    let histories = if long_tier { long } else { landing };
    for seed in 0..histories {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .start_paused(true)
            .build()
            .expect("a runtime");
        runtime.block_on(async {
            let mut history = History::new(seed, &mut seen).await;
            for _ in 0..STEPS {
                history.step().await;
            }
            history.calm().await;
            history.last_read().await;
            history.seen.note("histories");
            let entries = history.committed.len() as u64;
            *history.seen.0.entry("entries committed").or_default() += entries;
            for node in &history.nodes {
                node.raft.shutdown().await.expect("it stops");
            }
        });
    }
    println!("{seen:?}");
    // Require a minimum coverage, per 600 histories, of every case in which the two could differ.
    for (what, least) in [
        ("appends of old leaders", 200),
        ("votes refused", 200),
        ("votes refused for the lease", 100),
        ("pre-votes granted", 100),
        ("pre-votes refused", 50),
        ("elections after a pre-vote", 50),
        ("restarts", 100),
        ("entries committed", 1_000),
        ("conflicts", 1),
    ] {
        let least = (least * histories).div_ceil(600);
        let count = seen.count(what);
        assert!(count >= least, "{what}: {seen:?}");
    }
    // Each history ends with a confirmed read, and deposed leaders attempt reads too.
    let confirmed = seen.count("reads confirmed");
    assert!(confirmed > 2 * seen.count("histories"), "{seen:?}");
    assert!(seen.count("reads refused") > confirmed / 4, "{seen:?}");
    assert!(
        seen.count("reads confirmed by the model alone") < confirmed / 20,
        "{seen:?}"
    );
}
