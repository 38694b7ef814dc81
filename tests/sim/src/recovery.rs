//! Most voters are gone for good, and one of those that are left goes on without them: what a person does with
//! `clusterd recover-from-quorum-loss`. Whether it may, and how long it waits, is `cluster_model::cluster::recovery`'s to say.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use cluster_model::cluster::recovery::{self, LogEnd, RecoveryRefusal, Survivor, TOKENS_LEFT_OUT};
use cluster_model::{ClusterState, Command, Envelope, NodeId, RequestId, Vm, VmChange};
use rand::Rng;

use crate::invariants;
use crate::mutants::Mutant;
use crate::storage::same_disk;
use crate::world::{Event, MS, Place, S, World, node_id};

/// Whoever does not answer for so many tries is taken for gone too.
const TRIES: u32 = 8;
/// Between two of them.
const BETWEEN: u64 = 3 * S;
/// A run goes on for so long after a node was asked to go on alone: the leases have to end first...
const TAKES: u64 = 170 * S;
/// ...and for so long after its majority was lost: the host may lose power meanwhile, and more than once.
const TAKES_MAX: u64 = 900 * S;

/// The majority that is lost, and what is done about it.
#[derive(Debug, Default)]
pub struct Recovery {
    /// When it was lost, real time.
    at: u64,
    /// Who is gone, and whether storage still hears it.
    gone: BTreeMap<usize, bool>,
    /// Whose log is written into: its `clusterd` must not be started.
    held: Option<usize>,
    /// What the others said when it asked first.
    said: BTreeMap<NodeId, Survivor>,
    /// No node is left that may go on.
    pub nobody_is_left: bool,
}

impl Recovery {
    /// Whether that host is gone for good.
    pub fn is_gone(&self, node: usize) -> bool {
        self.gone.contains_key(&node)
    }

    /// Whether `clusterd` may be started there.
    pub fn may_start(&self, node: usize) -> bool {
        !self.is_gone(node) && self.held != Some(node)
    }

    /// Whether nothing passes between a place and `other`, for good; hosts come first, `hosts` of them.
    pub fn parts(&self, place: usize, other: usize, hosts: usize) -> bool {
        let deaf = |host: usize, to: usize| {
            let hears_storage = self.gone.get(&host);
            hears_storage.is_some_and(|storage| to < hosts || !storage)
        };
        deaf(place, other) || deaf(other, place)
    }
}

impl World {
    /// Most voters are gone: without power, or only out of everybody's reach, while their guests run on.
    pub fn lose_the_majority(&mut self) {
        if self.asleep.is_some() || self.now >= self.calm_at {
            return;
        }
        let ends = (0..self.hosts.len()).map(|node| (self.hosts[node].raft.last(), node));
        let Some((_, knows)) = ends.max() else {
            return;
        };
        let config = self.hosts[knows].raft.config().clone();
        let voters: BTreeSet<usize> = config.voters.iter().flatten().copied().collect();
        if voters.len() < 3 {
            return;
        }
        let mut left = BTreeSet::new();
        let count = self.rng.random_range(1..=(voters.len() - 1) / 2);
        let order: Vec<usize> = voters.iter().copied().collect();
        while left.len() < count {
            left.insert(order[self.rng.random_range(0..order.len())]);
        }
        self.say(|| format!("only {left:?} of the voters {voters:?} are left"));
        for &node in voters.difference(&left) {
            self.lose_for_good(node);
        }
        self.recovery.at = self.now;
        self.at(self.now + BETWEEN, Event::GoOnAlone { tries: 0 });
    }

    fn lose_for_good(&mut self, node: usize) {
        self.kill_daemon(node);
        if self.rng.random_ratio(1, 3) {
            self.power_off(node);
        }
        let hears_storage = self.rng.random();
        self.recovery.gone.insert(node, hears_storage);
    }

    /// All that a node's log says, agreed on or not.
    fn all_in_the_log(&self, node: usize) -> ClusterState {
        let mut state = ClusterState::default();
        for (at, entry) in self.hosts[node].raft.log.iter().enumerate() {
            invariants::apply_entry(&mut state, at + 1, entry, self.mutant);
        }
        state
    }

    /// What the others say that are left: those that this node's log has.
    fn survivors(&self, node: usize) -> BTreeMap<NodeId, Survivor> {
        let (me, hosts) = (Place::Daemon(node), self.hosts.iter().enumerate());
        let known = self.all_in_the_log(node).nodes;
        let answers = |(peer, host): &(usize, &crate::world::Host)| {
            let there = Place::Daemon(*peer);
            *peer != node
                && known.contains_key(&node_id(*peer))
                && host.daemon.is_some()
                && host.paused_until <= self.now
                && self.reaches(me, there)
                && self.reaches(there, me)
        };
        let said = hosts.filter(answers).map(|(peer, host)| {
            let raft = &host.raft;
            // Only what a quorum has confirmed says that somebody leads.
            let survivor = Survivor {
                end: Some(end_of(raft.last())),
                leader: raft
                    .leader
                    .filter(|&leader| self.has_a_leader(leader))
                    .map(node_id),
            };
            (node_id(peer), survivor)
        });
        said.collect()
    }

    fn may_go_on(
        &self,
        node: usize,
        answers: &BTreeMap<NodeId, Survivor>,
    ) -> Result<ClusterState, RecoveryRefusal> {
        let state = self.all_in_the_log(node);
        let config = self.hosts[node].raft.config();
        let set = |voters: &BTreeSet<usize>| voters.iter().map(|&peer| node_id(peer)).collect();
        let voters: Vec<BTreeSet<NodeId>> = config.voters.iter().map(set).collect();
        let known = |peer: &NodeId| state.nodes.contains_key(peer);
        let gone = self.recovery.gone.keys().map(|&peer| node_id(peer));
        let gone = gone.filter(known).collect();
        let end = end_of(self.hosts[node].raft.last());
        let me = (node_id(node), end);
        recovery::may_go_on(&state, me, &voters, &gone, answers)?;
        Ok(state)
    }

    /// A person looks who is left, stops `clusterd` where most is known, and asks whether that node may go on.
    pub fn go_on_alone(&mut self, tries: u32) {
        let ends = (self.now + TAKES).min(self.recovery.at + TAKES_MAX);
        self.end_at = self.end_at.max(ends);
        let left = (0..self.hosts.len()).filter(|&node| !self.recovery.is_gone(node));
        let left: Vec<usize> = left.collect();
        let up = left.iter().copied().filter(|&node| self.hosts[node].up);
        // Who was taken out knows it, and has no say.
        let up = up.filter(|&node| self.all_in_the_log(node).nodes.contains_key(&node_id(node)));
        let best = up.max_by_key(|&node| end_of(self.hosts[node].raft.last()));
        let again = Event::GoOnAlone { tries: tries + 1 };
        let Some(node) = best else {
            // Only those are left that had been taken out before: the rest is a backup's.
            self.recovery.nobody_is_left = tries >= TRIES;
            return self.at(self.now + BETWEEN, again);
        };
        self.kill_daemon(node);
        let answers = self.survivors(node);
        match self.may_go_on(node, &answers) {
            Ok(state) => {
                self.recovery.held = Some(node);
                self.recovery.said = answers;
                let wait = match self.mutant {
                    Some(Mutant::RecoversAtOnce) => 0,
                    _ => recovery::leases_end_ms(&state) * MS,
                };
                let incarnation = self.hosts[node].incarnation;
                let then = self.after(node, wait);
                self.say(|| format!("n{} is to go on alone, in {} ms", node + 1, wait / MS));
                self.at(then, Event::Alone { node, incarnation });
            }
            Err(why @ (RecoveryRefusal::Majority(_) | RecoveryRefusal::Led(..))) => {
                self.say(|| format!("n{} need not go on alone: {why}", node + 1));
                self.start_daemon(node);
            }
            Err(why) => {
                self.say(|| format!("n{} may not go on alone: {why}", node + 1));
                if matches!(why, RecoveryRefusal::KnowsMore(..)) {
                    // As it is told: one that was taken out is switched off, and named too.
                    let is_out = |peer: &usize| {
                        let state = self.all_in_the_log(*peer);
                        !state.nodes.contains_key(&node_id(*peer))
                    };
                    let out: Vec<usize> = left.iter().copied().filter(is_out).collect();
                    for peer in out {
                        self.lose_for_good(peer);
                    }
                }
                if tries >= TRIES {
                    let silent = left
                        .into_iter()
                        .filter(|&peer| peer != node && !answers.contains_key(&node_id(peer)));
                    for peer in silent {
                        self.lose_for_good(peer);
                    }
                }
                self.start_daemon(node);
                self.at(self.now + BETWEEN, again);
            }
        }
    }

    /// The leases have ended. If nobody has come back meanwhile, the node is the only voter from now on.
    pub fn alone(&mut self, node: usize, incarnation: u64) {
        self.recovery.held = None;
        let host = &self.hosts[node];
        let answers = recovery::asked_again(&self.recovery.said, self.survivors(node));
        let may = self.may_go_on(node, &answers);
        if !host.up || host.incarnation != incarnation || may.is_err() {
            self.say(|| {
                format!(
                    "n{} may not go on alone any more: {:?}",
                    node + 1,
                    may.err()
                )
            });
            self.start_daemon(node);
            return self.at(self.now + BETWEEN, Event::GoOnAlone { tries: 0 });
        }
        // Whoever was let in without its knowledge begins anew, as a stranger to it.
        let known = self.all_in_the_log(node).nodes;
        let strangers = (0..self.hosts.len()).filter(|&peer| !known.contains_key(&node_id(peer)));
        for peer in strangers.collect::<Vec<_>>() {
            if !self.recovery.is_gone(peer) {
                self.lose_for_good(peer);
            }
        }
        let gone = self
            .recovery
            .gone
            .keys()
            .map(|&peer| node_id(peer))
            .collect();
        let envelope = Envelope {
            request: RequestId(format!("recover/{}", self.number())),
            actor: "admin".into(),
            at_ms: self.wall_ms(node),
            asked: None,
            command: Command::Recover {
                gone,
                heir: None,
                leaves_out: TOKENS_LEFT_OUT,
                says: "the others never come back".into(),
            },
        };
        invariants::forgotten(self, node);
        self.hosts[node].raft.go_on_alone(Arc::new(envelope));
        self.counts.recoveries += 1;
        self.say(|| format!("n{} goes on alone", node + 1));
        self.start_daemon(node);
        self.at(self.now + S, Event::Calm);
        self.at(self.now + BETWEEN, Event::SayWhoseDisks);
    }

    /// A person looks at the machines that are not started, since their disks may be others' by now. Whoever remembers that a
    /// machine had been deleted deletes it again; the others are let have their disks.
    pub fn say_whose_disks(&mut self) {
        self.find_disks_that_moved();
        let asks = |vm: &&Vm| vm.unheard.is_some() && vm.held.is_some();
        let asked = self.truth.state.vms.values().filter(asks);
        for vm in asked.map(|vm| vm.id).collect::<Vec<_>>() {
            match self.truth.undeleted.contains(&vm) {
                true => self.ask_to_delete(vm),
                false => {
                    let change = VmChange {
                        accept_disks: true,
                        ..VmChange::default()
                    };
                    self.ask_for(Command::ChangeVm { vm, change });
                }
            }
        }
        if self.now + BETWEEN < self.end_at {
            self.at(self.now + BETWEEN, Event::SayWhoseDisks);
        }
    }

    /// A disk that has moved since the log from which the cluster was recovered lies under another name. Whoever looks finds it,
    /// and gives it the one that is in the log.
    pub fn find_disks_that_moved(&mut self) {
        let state = self.truth.state.clone();
        let disks = state.vms.values().flat_map(|vm| &vm.disks);
        for disk in disks.filter(|disk| disk.made) {
            let file = self.file(disk);
            if file.made != 0 {
                continue;
            }
            let servers = self.servers.iter().enumerate();
            let files =
                servers.flat_map(|(at, server)| server.disks.iter().map(move |it| (at, it)));
            let moved = files.filter(|(_, (name, _))| same_disk(**name, file.name));
            // What never was a machine's has been written by no guest.
            let found = moved.max_by_key(|(_, (_, found))| found.answered);
            let Some((server, name)) = found.map(|(server, (name, _))| (server, *name)) else {
                continue;
            };
            if let Some(found) = self.servers[server].disks.remove(&name) {
                self.say(|| format!("{} is found under another name", disk.path));
                self.servers[file.server].disks.insert(file.name, found);
            }
        }
    }
}

fn end_of(((term, _), index): crate::raft::LogEnd) -> LogEnd {
    LogEnd {
        term,
        index: index as u64,
    }
}
