//! The invariants of every run, one per submodule, and the hooks that check them.

mod claimed;
mod desired_state;
mod drained;
mod evidence;
mod failure_tolerance;
mod fit;
pub mod frames;
mod leases;
mod liveness;
mod log_grows;
mod loss_deadline;
mod monitor_exit;
mod one_end;
mod one_log;
mod one_runner;
mod post_copy;
mod reasons;
mod removed;
mod renewals;
mod replicas;
mod requests;
mod snapshots;
mod storage_leases;
mod storm;
mod tokens;
mod writes;

use std::collections::{BTreeMap, BTreeSet};

use cluster_model::{
    ClusterState, Command, LogIndex, MigrationId, NodeId, Reply, RequestId, SnapshotId, Token,
    VmId, VolumeId,
};

pub use self::snapshots::{broker_writes, snapshots_given};
pub use self::storage_leases::{all_revoked, resumed};
use crate::mutants::{self, Mutant};
use crate::raft::{Entry, Vote};
use crate::storage::{BLOCKS, Block, File};
use crate::world::World;

/// A node's registration entry, its announced absence, and the longest loss timeout in ms.
type NodeEpoch = (LogIndex, Option<LogIndex>, u32);

/// The ground truth: the committed log, and the results that guests observed.
#[derive(Clone, Debug)]
pub struct GroundTruth {
    /// Every committed entry.
    pub log: Vec<Entry>,
    /// The state after `log`.
    pub state: ClusterState,
    /// Each VM's highest write number with an acknowledged flush.
    pub witness: BTreeMap<VmId, u64>,
    /// The disk contents at each snapshot.
    pub snapshots: BTreeMap<SnapshotId, Vec<[Block; BLOCKS]>>,
    /// The token of each VM's latest revert.
    pub reverted: BTreeMap<VmId, Token>,
    /// Files, and tokens that the server has set as their groups.
    pub claimed: BTreeSet<(File, Token)>,
    /// The real time at which each file last accepted a probe under each token.
    pub probed: BTreeMap<(File, Token), u64>,
    /// The first digest seen of each applied index.
    pub digests: BTreeMap<usize, u64>,
    /// The outcome of each finished migration.
    pub ended: BTreeMap<MigrationId, &'static str>,
    /// Each VM's owner, derived independently from the commands.
    pub holders: BTreeMap<VmId, Option<NodeId>>,
    /// The entry at which each request took effect.
    pub done: BTreeMap<RequestId, u64>,
    /// The real time of each term's first known commit.
    pub terms: BTreeMap<u64, u64>,
    /// The term and leader that grant leases without interruption, and the real times of their first and latest grants.
    pub steady: Option<((u64, usize), u64, u64)>,
    /// The real time since which each node has been up without a lease.
    pub without: BTreeMap<usize, (u64, Option<NodeEpoch>)>,
    /// The real times at which each VM got its recent tokens.
    pub granted: BTreeMap<VmId, Vec<u64>>,
    /// Per drained node: the daemon run, and the number of consecutive ticks on which it still had a monitor.
    pub kept: BTreeMap<usize, (u64, u32)>,
    /// The VMs and tokens that the log has ordered to end immediately.
    pub to_end: BTreeSet<(VmId, Token)>,
    /// The vote and the count of committed entries that each node had last.
    pub promised: BTreeMap<usize, (Vote, usize)>,
    /// The VMs of the node that was just lost, if the cluster had promised to tolerate that.
    pub promised_restarts: BTreeSet<VmId>,
    /// The VMs whose deletion was lost with the quorum. Their disks may be gone.
    pub undeleted: BTreeSet<VmId>,
}

impl GroundTruth {
    /// Starts from the initial log of all nodes.
    pub fn new(log: &[Entry]) -> GroundTruth {
        let mut truth = GroundTruth {
            log: Vec::new(),
            state: ClusterState::default(),
            witness: BTreeMap::new(),
            snapshots: BTreeMap::new(),
            reverted: BTreeMap::new(),
            claimed: BTreeSet::new(),
            probed: BTreeMap::new(),
            digests: BTreeMap::new(),
            ended: BTreeMap::new(),
            holders: BTreeMap::new(),
            done: BTreeMap::new(),
            terms: BTreeMap::new(),
            steady: None,
            without: BTreeMap::new(),
            granted: BTreeMap::new(),
            kept: BTreeMap::new(),
            to_end: BTreeSet::new(),
            promised: BTreeMap::new(),
            promised_restarts: BTreeSet::new(),
            undeleted: BTreeSet::new(),
        };
        for entry in log {
            truth.log.push(entry.clone());
            apply_entry(&mut truth.state, truth.log.len(), entry, None);
        }
        let owners = truth.state.vms.records();
        truth.holders = owners.map(|vm| (vm.id, vm.ownership.owner)).collect();
        truth
    }
}

/// Applies an entry as every replica does.
pub fn apply_entry(
    state: &mut ClusterState,
    index: usize,
    entry: &Entry,
    mutant: Option<Mutant>,
) -> Option<Reply> {
    let index = LogIndex(index as u64);
    match &entry.command {
        Some(envelope) => {
            if mutant == Some(Mutant::ReleaseIgnoresSince) {
                mutants::restore_isolation(state, &envelope.command);
            }
            let reply = state.apply_under(index, envelope, mutants::safeguards(mutant));
            Some(reply)
        }
        None => {
            state.applied = index;
            None
        }
    }
}

/// Records a committed entry, and checks its effects.
pub fn commit(world: &mut World, entry: Entry) {
    let before = world.truth.state.clone();
    world.truth.log.push(entry.clone());
    world.truth.terms.entry(entry.leader.0).or_insert(world.now);
    let index = world.truth.log.len();
    let reply = apply_entry(&mut world.truth.state, index, &entry, world.mutant);
    let Some(envelope) = entry.command else {
        return;
    };
    if let Some(reply) = &reply {
        let said = match reply {
            Reply::Done { outcome, .. } => format!("{outcome:?}"),
            Reply::Rejected(why) => format!("refused: {why}"),
        };
        world.trace(|| format!("entry {index}: {:?}: {said}", envelope.command));
    }
    world.remember_snapshots();
    monitor_exit::note(world);
    tokens::check(world, &before);
    storm::granted(world, &before);
    leases::check(world, &before, &envelope.command, reply.as_ref());
    one_end::check(world, &before);
    fit::check(world, &before, &envelope.command, reply.as_ref());
    failure_tolerance::committed(world, &before, &envelope.command);
    reasons::check(world, &before, &envelope);
    desired_state::check(world, &before, &envelope.command);
    requests::check(world, &envelope, reply.as_ref());
    evidence::check(world, &before, &envelope.command);
    storage_leases::committed(world, &before, &envelope.command);
    claimed::cut_over(world, &envelope.command, reply.as_ref());
    claimed::activated(world, &envelope.command, reply.as_ref());
    if matches!(reply, Some(Reply::Done { .. })) {
        world.committed(&envelope.command);
    }
    let left = before
        .nodes
        .len()
        .saturating_sub(world.truth.state.nodes.len());
    world.counts.removals += left as u64;
    let gone = before.vms.records();
    for vm in gone
        .filter(|vm| !world.truth.state.vms.contains_key(&vm.id))
        .cloned()
        .collect::<Vec<_>>()
    {
        world.was_deleted(&vm);
    }
}

/// Rolls the ground truth back to the recovery node's log. Entries that only the lost majority had are discarded.
pub fn forgotten(world: &mut World, node: usize) {
    let log = &world.hosts[node].raft.log;
    let truth = &mut world.truth;
    let same = log
        .iter()
        .zip(&truth.log)
        .take_while(|(own, all)| own == all);
    let kept = same.count();
    if kept == truth.log.len() {
        return;
    }
    let before = GroundTruth::new(&truth.log[..kept]);
    let ids = before.state.vms.records().map(|it| it.id);
    let undeleted: Vec<VmId> = ids.filter(|it| !truth.state.vms.contains_key(it)).collect();
    truth.undeleted.extend(undeleted);
    let migrations = &before.state.migrations;
    truth.ended.retain(|id, _| {
        let known = migrations.get(id);
        known.map_or(id.0 <= kept as u64, |known| !known.is_open())
    });
    truth.digests.retain(|index, _| *index <= kept);
    truth.done.retain(|_, index| *index <= kept as u64);
    let terms: BTreeSet<u64> = before.log.iter().map(|entry| entry.leader.0).collect();
    truth.terms.retain(|term, _| terms.contains(term));
    truth.steady = None;
    truth.without.clear();
    truth.promised_restarts.clear();
    truth.log = before.log;
    truth.state = before.state;
    truth.holders = before.holders;
}

/// A node's log may have changed, or its daemon has started again with it.
pub fn log_changed(world: &mut World, node: usize) {
    log_grows::check(world, node);
}

/// A node was elected.
pub fn elected(world: &mut World, node: usize) {
    log_grows::elected(world, node);
}

/// Returns whether a node's committed entries agree with those of the other nodes.
pub fn same_log(world: &mut World, node: usize) -> bool {
    one_log::check(world, node)
}

/// Checks a leader's reply to a request that arrived at `received` µs on its clock.
pub fn answers(world: &mut World, node: usize, received: u64) {
    renewals::check(world, node, received);
}

/// The leader grants a lease.
pub fn grants(world: &mut World, node: usize) {
    loss_deadline::granted(world, node);
}

/// The leader has looked for lost nodes.
pub fn looked(world: &mut World, node: usize) {
    loss_deadline::check(world, node);
}

/// Checks a leader's plan against the volumes that nodes reported as unreachable.
pub fn planned<'a>(
    world: &mut World,
    state: &ClusterState,
    volumes_down: &BTreeMap<NodeId, BTreeSet<VolumeId>>,
    planned: impl Iterator<Item = &'a Command> + Clone,
) {
    for command in planned.clone() {
        failure_tolerance::planned(world, state, volumes_down, command);
    }
    storm::check(world, state, volumes_down, planned);
}

/// Checks a monitor that its node is about to end because of the log.
pub fn ends(world: &mut World, node: usize, nonce: u64) {
    monitor_exit::check(world, node, nonce);
    post_copy::check(world, node, nonce);
}

/// A guest found its disk wrong.
pub fn lost(world: &mut World, wrong: String) {
    writes::lost(world, wrong);
}

/// Reports a write that landed after a newer owner got a reply.
pub fn late(world: &mut World, vm: VmId, token: Token, newer: Token) {
    writes::late(world, vm, token, newer);
}

/// A replica applied an entry.
pub fn applied(world: &mut World, node: usize, index: usize, state: &ClusterState) {
    replicas::check(world, node, index, state);
}

/// A replica has applied what it can.
pub fn replica_stands(world: &mut World, node: usize) {
    replicas::stands(world, node);
}

pub fn ticked(world: &mut World, node: usize) {
    drained::check(world, node);
}

/// A file was removed, which was under that token.
pub fn removed(world: &mut World, file: File, token: Token) {
    removed::check(world, file, token);
}

/// A permit let a guest run.
pub fn runs(world: &mut World, node: usize, nonce: u64) {
    claimed::check(world, node, nonce);
}

pub fn after_event(world: &mut World) {
    one_runner::check(world);
}

pub fn at_end(world: &mut World) {
    // A permanently isolated node keeps its monitors.
    if !world.never_heals() && !world.recovery.has_no_survivor {
        liveness::check(world);
    }
    replicas::at_end(world);
}
