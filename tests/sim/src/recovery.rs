//! Simulates a permanent quorum loss, and an administrator who runs `clusterd recover-from-quorum-loss` on a survivor.
//! `cluster_model::cluster::recovery` decides whether that is allowed and how long it waits.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use cluster_model::cluster::recovery::{self, LogEnd, RecoveryRefusal, Survivor, TOKENS_LEFT_OUT};
use cluster_model::replicated::state::VolumeListing;
use cluster_model::{ClusterState, Command, Envelope, NodeId, RequestId, Vm, VmChange};
use rand::RngExt;

use crate::invariants;
use crate::mutants::Mutant;
use crate::storage::same_disk;
use crate::world::{Endpoint, Event, MS, S, World, node_id};

/// After this many attempts, unresponsive nodes count as lost too.
const TRIES: u32 = 8;
/// The interval between attempts.
const BETWEEN: u64 = 3 * S;
/// The time that a run continues after an attempt, so that the old leases can expire.
const TAKES: u64 = 170 * S;
/// The longest run after the quorum loss. The recovering host may lose power repeatedly.
const TAKES_MAX: u64 = 900 * S;

/// The state of a quorum loss and its recovery.
#[derive(Debug, Default)]
pub struct Recovery {
    /// The real time of the loss.
    at: u64,
    /// The lost nodes, and whether each still reaches the storage.
    gone: BTreeMap<usize, bool>,
    /// The node whose log is being rewritten. Its daemon must not start.
    held: Option<usize>,
    /// The survivors' replies to the first query.
    said: BTreeMap<NodeId, Survivor>,
    /// Whether no node is eligible for the recovery.
    pub has_no_survivor: bool,
}

impl Recovery {
    /// Whether the host is permanently lost.
    pub fn is_gone(&self, node: usize) -> bool {
        self.gone.contains_key(&node)
    }

    /// Whether `clusterd` may be started there.
    pub fn may_start(&self, node: usize) -> bool {
        !self.is_gone(node) && self.held != Some(node)
    }

    /// Whether two endpoints are permanently disconnected. Indexes below `hosts` are hosts, and the rest are servers.
    pub fn parts(&self, place: usize, other: usize, hosts: usize) -> bool {
        let deaf = |host: usize, to: usize| {
            let hears_storage = self.gone.get(&host);
            hears_storage.is_some_and(|storage| to < hosts || !storage)
        };
        deaf(place, other) || deaf(other, place)
    }
}

impl World {
    /// Permanently fails most voters. Each loses power, or is isolated while its guests keep running.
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
        self.trace(|| format!("only {left:?} of the voters {voters:?} are left"));
        for &node in voters.difference(&left) {
            self.lose_for_good(node);
        }
        self.recovery.at = self.now;
        self.at(self.now + BETWEEN, Event::StartRecovery { tries: 0 });
    }

    fn lose_for_good(&mut self, node: usize) {
        self.kill_daemon(node);
        if self.rng.random_ratio(1, 3) {
            self.power_off(node);
        }
        let hears_storage = self.rng.random();
        self.recovery.gone.insert(node, hears_storage);
    }

    /// Applies a node's whole log, including uncommitted entries.
    fn all_in_the_log(&self, node: usize) -> ClusterState {
        let mut state = ClusterState::default();
        for (at, entry) in self.hosts[node].raft.log.iter().enumerate() {
            invariants::apply_entry(&mut state, at + 1, entry, self.mutant);
        }
        state
    }

    /// Queries the reachable nodes that this node's log lists.
    fn survivors(&self, node: usize) -> BTreeMap<NodeId, Survivor> {
        let (me, hosts) = (Endpoint::Daemon(node), self.hosts.iter().enumerate());
        let known = self.all_in_the_log(node).nodes;
        let answers = |(peer, host): &(usize, &crate::world::Host)| {
            let there = Endpoint::Daemon(*peer);
            *peer != node
                && known.contains_key(&node_id(*peer))
                && host.daemon.is_some()
                && host.paused_until <= self.now
                && self.reaches(me, there)
                && self.reaches(there, me)
        };
        let said = hosts.filter(answers).map(|(peer, host)| {
            let raft = &host.raft;
            // Report only a leader that a quorum has confirmed.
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

    fn check_recovery(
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
        recovery::check_recovery(&state, me, &voters, &gone, answers)?;
        Ok(state)
    }

    /// Stops the daemon on the survivor with the newest log, and starts the recovery there if it is allowed.
    pub fn recover_alone(&mut self, tries: u32) {
        let ends = (self.now + TAKES).min(self.recovery.at + TAKES_MAX);
        self.end_at = self.end_at.max(ends);
        let left = (0..self.hosts.len()).filter(|&node| !self.recovery.is_gone(node));
        let left: Vec<usize> = left.collect();
        let up = left.iter().copied().filter(|&node| self.hosts[node].up);
        // A node that knows of its own removal is not eligible.
        let up = up.filter(|&node| self.all_in_the_log(node).nodes.contains_key(&node_id(node)));
        let best = up.max_by_key(|&node| end_of(self.hosts[node].raft.last()));
        let again = Event::StartRecovery { tries: tries + 1 };
        let Some(node) = best else {
            // Only removed nodes remain, so the cluster would need a backup.
            self.recovery.has_no_survivor = tries >= TRIES;
            return self.at(self.now + BETWEEN, again);
        };
        self.kill_daemon(node);
        let answers = self.survivors(node);
        match self.check_recovery(node, &answers) {
            Ok(state) => {
                self.recovery.held = Some(node);
                self.recovery.said = answers;
                let wait = match self.mutant {
                    Some(Mutant::RecoversAtOnce) => 0,
                    _ => recovery::leases_end_ms(&state) * MS,
                };
                let incarnation = self.hosts[node].incarnation;
                let then = self.after(node, wait);
                self.trace(|| format!("n{} is to go on alone, in {} ms", node + 1, wait / MS));
                self.at(then, Event::FinishRecovery { node, incarnation });
            }
            Err(why @ (RecoveryRefusal::Majority(_) | RecoveryRefusal::Led(..))) => {
                self.trace(|| format!("n{} need not go on alone: {why}", node + 1));
                self.start_daemon(node);
            }
            Err(why) => {
                self.trace(|| format!("n{} may not go on alone: {why}", node + 1));
                if matches!(why, RecoveryRefusal::KnowsMore(..)) {
                    // As the error advises, power off removed nodes and declare them lost too.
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

    /// Makes the node the only voter after the old leases have expired, unless a lost node has returned.
    pub fn alone(&mut self, node: usize, incarnation: u64) {
        self.recovery.held = None;
        let host = &self.hosts[node];
        let answers = recovery::asked_again(&self.recovery.said, self.survivors(node));
        let may = self.check_recovery(node, &answers);
        if !host.up || host.incarnation != incarnation || may.is_err() {
            self.trace(|| {
                format!(
                    "n{} may not go on alone any more: {:?}",
                    node + 1,
                    may.err()
                )
            });
            self.start_daemon(node);
            return self.at(self.now + BETWEEN, Event::StartRecovery { tries: 0 });
        }
        // Nodes whose join is missing from this log are no longer members.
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
        self.hosts[node].raft.recover_alone(Arc::new(envelope));
        self.counts.recoveries += 1;
        self.trace(|| format!("n{} goes on alone", node + 1));
        self.start_daemon(node);
        self.at(self.now + S, Event::Calm);
        self.at(self.now + BETWEEN, Event::ConfirmDisks);
    }

    /// Resolves the VMs that are held because their disks may have been reused. The administrator repeats lost
    /// deletions, and accepts the disks of the other VMs.
    pub fn confirm_disks(&mut self) {
        self.find_disks_that_moved();
        self.compare_volumes();
        let asks = |vm: &&Vm| vm.unheard.is_some() && vm.held.is_some();
        let asked = self.truth.state.vms.records().filter(asks);
        for vm in asked.map(|vm| vm.id).collect::<Vec<_>>() {
            if self.truth.undeleted.contains(&vm) {
                self.ask_to_delete(vm)
            } else {
                let change = VmChange {
                    accept_disks: true,
                    ..VmChange::default()
                };
                self.ask_for(Command::ChangeVm { vm, change });
            }
        }
        if self.now + BETWEEN < self.end_at {
            self.at(self.now + BETWEEN, Event::ConfirmDisks);
        }
    }

    /// Reports the files of each unmeasured volume, as a node does. Sizes and stored definitions are not simulated.
    fn compare_volumes(&mut self) {
        let state = self.truth.state.clone();
        for &volume in &state.unmeasured_volumes {
            let mut listing = VolumeListing::default();
            let disks = state.vms.records().flat_map(|vm| &vm.disks);
            for disk in disks.filter(|disk| disk.volume == volume) {
                let file = self.file(disk);
                if let Some(found) = self.servers[file.server].disks.get(&file.name) {
                    let listed = (disk.size_bytes, found.token);
                    listing.files.insert(disk.path.clone(), listed);
                }
            }
            self.ask_for(state.compare_volume(volume, &listing, &Default::default()));
        }
    }

    /// Finds disks that were migrated after the recovered log ends, and restores the names that the log has.
    pub fn find_disks_that_moved(&mut self) {
        let state = self.truth.state.clone();
        let disks = state.vms.records().flat_map(|vm| &vm.disks);
        for disk in disks.filter(|disk| disk.made) {
            let file = self.file(disk);
            if file.made != 0 {
                continue;
            }
            let servers = self.servers.iter().enumerate();
            let files =
                servers.flat_map(|(at, server)| server.disks.iter().map(move |it| (at, it)));
            let moved = files.filter(|(_, (name, _))| same_disk(**name, file.name));
            // Prefer the file that a guest used last over an abandoned copy.
            let found = moved.max_by_key(|(_, (_, found))| found.answered);
            let Some((server, name)) = found.map(|(server, (name, _))| (server, *name)) else {
                continue;
            };
            if let Some(found) = self.servers[server].disks.remove(&name) {
                self.trace(|| format!("{} is found under another name", disk.path));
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
