//! Simulates Raft membership changes, and the snapshots that lagging replicas install.
//! `cluster_model::cluster::membership` decides which change is due.

use std::collections::{BTreeMap, BTreeSet};

use cluster_model::cluster::membership::{MemberChange, RaftView, VoteStep, members, plan, record};
use cluster_model::{ClusterState, Command, NodeId};
use rand::RngExt;

use crate::invariants;
use crate::mutants::Mutant;
use crate::raft::{Config, Role};
use crate::world::{Event, MS, S, World, node_id, node_of};

/// The snapshot interval in entries. Replicas are compared at the same indexes.
pub const SNAPSHOT_EVERY: usize = 32;
/// The number of entries kept after a snapshot, for slightly lagging followers.
pub const ENTRIES_KEPT: usize = 8;
/// The largest lag, in entries, of a follower that counts as current.
const LAG_MAX: usize = 30;
/// A node whose last heartbeat is older counts as unresponsive.
const REPORT_AGE_MAX: u64 = 5 * S;
/// The maximum number of attempts to remove a node.
const TRIES: u32 = 15;
/// The time that a resigning leader allows for electing another.
const HAND_OVER: u64 = 5 * S;
const NODES_MIN: usize = 2;

/// Returns the initial group: an odd number of voters, and possibly a learner.
pub fn group(members: usize) -> Config {
    let voters = members - (members + 1) % 2;
    Config::of((0..voters).collect(), (0..members).collect())
}

/// Serializes and deserializes a state, as a snapshot does.
pub fn read_back(state: &ClusterState, mutant: Option<Mutant>) -> ClusterState {
    let json = serde_json::to_vec(state).unwrap_or_default();
    // An unreadable state differs from all other replicas, which an invariant reports.
    let mut state: ClusterState = serde_json::from_slice(&json).unwrap_or_default();
    if mutant == Some(Mutant::SnapshotForgets) {
        let machines = state.vms.values_mut();
        machines.for_each(|vm| vm.ownership.owner = None);
    }
    state
}

impl World {
    /// Installs a received snapshot if the log accepted it and it is newer than the state. Returns whether it did.
    pub fn install(&mut self, node: usize) -> bool {
        let mutant = self.mutant;
        let in_log = self.hosts[node].raft.snapshot.len();
        let Some(daemon) = self.daemon(node) else {
            return false;
        };
        let applied = daemon.applied;
        let came = daemon.installing.take();
        let Some((at, state)) = came.filter(|(at, _)| *at == in_log && *at > applied) else {
            return false;
        };
        let restored = std::sync::Arc::new(read_back(&state, mutant));
        daemon.state = restored.clone();
        daemon.applied = at;
        // Proposers that wait for an entry in the snapshot get no reply, and retry.
        daemon.waiting.retain(|index, _| *index > at);
        self.hosts[node].snapshot = Some((at, restored.clone()));
        self.counts.installs += 1;
        self.trace(|| format!("n{} takes a snapshot of {at} entries", node + 1));
        invariants::applied(self, node, at, &restored);
        true
    }

    /// The leader makes the group follow the log's list of nodes, one change at a time.
    pub fn change_group(&mut self, node: usize) {
        let clock = self.clock(node);
        let at_once = self.mutant == Some(Mutant::VotersAtOnce);
        let raft = &self.hosts[node].raft;
        if raft.role != Role::Leader || !raft.knows() || !raft.is_config_committed() {
            return;
        }
        let config = raft.config().clone();
        let wanted = match config.voters.last() {
            Some(last) if config.is_joint() => {
                Some(Config::of(last.clone(), config.members.clone()))
            }
            Some(voters) => self.wanted_group(node, clock, voters, &config, at_once),
            None => None,
        };
        let Some(wanted) = wanted else {
            return;
        };
        if self.hosts[node].raft.change(&wanted, at_once) {
            self.counts.voter_changes += u64::from(wanted.voters != config.voters);
            self.counts.let_in += u64::from(wanted.members.len() > config.members.len());
            self.trace(|| format!("n{} wants the group {wanted:?}", node + 1));
            if let (Some(from), Some(to)) = (config.voters.last(), wanted.voters.last()) {
                self.split_by_drill(node, from, to);
            }
            let out = self.hosts[node].raft.beat();
            self.raft_out(node, out);
        }
    }

    fn wanted_group(
        &mut self,
        node: usize,
        clock: u64,
        voters: &BTreeSet<usize>,
        config: &Config,
        at_once: bool,
    ) -> Option<Config> {
        let end = self.hosts[node].raft.log.len();
        let lag = |peer: usize| end - self.hosts[node].raft.matched(peer).min(end);
        let daemon = self.hosts[node].daemon.as_ref()?;
        if daemon.leaving.is_some() {
            return None;
        }
        let reported = |peer: usize| daemon.reported.get(&node_id(peer)).copied();
        let answers = |peer: usize| {
            reported(peer).is_some_and(|at| clock.saturating_sub(at) <= REPORT_AGE_MAX)
        };
        let follows = |peer: &&usize| **peer == node || (lag(**peer) <= LAG_MAX && answers(**peer));
        let view = RaftView {
            leader: node_id(node),
            voters: voters.iter().map(|&peer| node_id(peer)).collect(),
            following: config
                .members
                .iter()
                .filter(follows)
                .map(|&peer| node_id(peer))
                .collect(),
        };
        let address = |peer: usize| format!("127.0.0.{}:1", peer + 1);
        let addresses: BTreeMap<NodeId, String> = config
            .members
            .iter()
            .map(|&peer| (node_id(peer), address(peer)))
            .collect();
        let (mut voters, mut all) = (voters.clone(), config.members.clone());
        match members(&daemon.state, &view, &addresses) {
            Some(MemberChange::LetIn(id)) => {
                all.insert(node_of(id));
            }
            // Demote a voter before removing it.
            Some(MemberChange::TakeOut(id)) => {
                if !voters.remove(&node_of(id)) {
                    all.remove(&node_of(id));
                }
            }
            Some(MemberChange::Readdress(_)) => return None,
            // Slower than production, where the successor is asked to campaign immediately.
            Some(MemberChange::HandOver(_)) => {
                self.hosts[node].raft.resign();
                let due = self.after(node, HAND_OVER);
                if let Some(daemon) = self.daemon(node) {
                    daemon.election_at = due;
                }
                return None;
            }
            None => {
                let change = plan(&daemon.state, &view)?;
                match change.steps.first()? {
                    _ if at_once => voters = change.voters.into_iter().map(node_of).collect(),
                    VoteStep::Give(node) => _ = voters.insert(node_of(*node)),
                    VoteStep::Take(node) => _ = voters.remove(&node_of(*node)),
                }
            }
        }
        Some(Config::of(voters, all))
    }

    /// Returns the command that records the current voters, if one is due.
    pub fn votes_to_record(&self, node: usize) -> Option<Command> {
        let raft = &self.hosts[node].raft;
        let config = raft.config();
        let voters = config.voters.last().filter(|_| !config.is_joint())?;
        let view = RaftView {
            leader: node_id(node),
            voters: voters.iter().map(|&peer| node_id(peer)).collect(),
            following: BTreeSet::new(),
        };
        let daemon = self.hosts[node].daemon.as_ref()?;
        raft.is_config_committed()
            .then(|| record(&daemon.state, &view))
            .flatten()
    }

    /// Makes one attempt to drain or remove a node.
    pub fn remove_node(&mut self, node: usize, tries: u32) {
        let nodes = &self.truth.state.nodes;
        let id = node_id(node);
        if nodes.len() <= NODES_MIN
            || !nodes.contains_key(&id)
            || tries >= TRIES
            || self.now >= self.calm_at
        {
            return;
        }
        if tries == 0 && self.rng.random_ratio(1, 3) {
            // The administrator believes that the host has failed permanently.
            self.power_off(node);
        }
        if tries.is_multiple_of(6) {
            let reason = "it is to leave".into();
            self.ask_for(Command::StartDrain {
                node: id,
                reason,
                with_storage: false,
            });
        } else {
            self.ask_for(Command::RemoveNode { node: id });
        }
        let next = self.now + self.rng.random_range(300 * MS..2 * S);
        let tries = tries + 1;
        self.at(next, Event::Remove { node, tries });
    }
}
