//! What must hold in every history, checked after every event; each in a file of its own.

mod all_end;
mod asked;
mod bounded;
mod claimed;
mod discarded;
mod drained;
mod evidence;
mod fit;
pub mod frames;
mod leases;
mod log_grows;
mod one_end;
mod one_log;
mod one_runner;
mod promised;
mod reasons;
mod removed;
mod renewals;
mod replicas;
mod requests;
mod served;
mod snapshots;
mod storm;
mod tokens;
mod writes;

use std::collections::{BTreeMap, BTreeSet};

use cluster_model::{
    ClusterState, Command, LogIndex, MigrationId, NodeId, Reply, RequestId, SnapshotId, Token,
    VmId, VolumeId,
};

pub use self::snapshots::{broker_writes, snapshots_given};
use crate::mutants::{self, Mutant};
use crate::raft::{Entry, Vote};
use crate::storage::{BLOCKS, Block, File};
use crate::world::World;

/// The entry that brought a node up, that of the absence that it announced, and the longest lost-time of a lease then, ms.
type Life = (LogIndex, Option<LogIndex>, u32);

/// What really happened: the committed log, and what guests were told.
#[derive(Clone, Debug)]
pub struct Truth {
    /// Every committed entry.
    pub log: Vec<Entry>,
    /// The state after them.
    pub state: ClusterState,
    /// The highest number that a guest's flush was answered for.
    pub witness: BTreeMap<VmId, u64>,
    /// What each disk held at each snapshot.
    pub snapshots: BTreeMap<SnapshotId, Vec<[Block; BLOCKS]>>,
    /// The token of each machine's latest revert.
    pub reverted: BTreeMap<VmId, Token>,
    /// Files, and tokens that the server has set as their groups.
    pub claimed: BTreeSet<(File, Token)>,
    /// The first digest seen of each applied index.
    pub digests: BTreeMap<usize, u64>,
    /// How migrations ended.
    pub ended: BTreeMap<MigrationId, &'static str>,
    /// Whom the entries made each machine's owner.
    pub holders: BTreeMap<VmId, Option<NodeId>>,
    /// At which entry each request took effect.
    pub done: BTreeMap<RequestId, u64>,
    /// When the first entry of each term was committed, as far as somebody knew it, real time.
    pub terms: BTreeMap<u64, u64>,
    /// In which term which node has granted leases without a pause since when, and when it did so last, real time.
    pub steady: Option<((u64, usize), u64, u64)>,
    /// Since when each node was not seen to hold a lease, by the book, or not to be up, real time.
    pub without: BTreeMap<usize, (u64, Option<Life>)>,
    /// When each machine got its last tokens, real time.
    pub granted: BTreeMap<VmId, Vec<u64>>,
    /// How many looks in a row which life of a drained node's `clusterd` has found a monitor there.
    pub kept: BTreeMap<usize, (u64, u32)>,
    /// Machines that an entry has told their owner to end at once, and under which token.
    pub to_end: BTreeSet<(VmId, Token)>,
    /// The vote and the count of committed entries that each node had last.
    pub promised: BTreeMap<usize, (Vote, usize)>,
    /// The VMs of the node that was just lost, if the cluster had promised to tolerate that.
    pub promised_restarts: BTreeSet<VmId>,
    /// Machines whose deletion was forgotten with the majority: their disks may be gone.
    pub undeleted: BTreeSet<VmId>,
}

impl Truth {
    /// The log that every node begins with.
    pub fn new(log: &[Entry]) -> Truth {
        let mut truth = Truth {
            log: Vec::new(),
            state: ClusterState::default(),
            witness: BTreeMap::new(),
            snapshots: BTreeMap::new(),
            reverted: BTreeMap::new(),
            claimed: BTreeSet::new(),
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
        let owners = truth.state.vms.values();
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
            let reply = state.apply_under(index, envelope, mutants::safeguards(mutant));
            Some(reply)
        }
        None => {
            state.applied = index;
            None
        }
    }
}

/// An entry is committed.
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
        world.say(|| format!("entry {index}: {:?}: {said}", envelope.command));
    }
    world.remember_snapshots();
    discarded::note(world);
    tokens::check(world, &before);
    storm::granted(world, &before);
    leases::check(world, &before, &envelope.command, reply.as_ref());
    one_end::check(world, &before);
    fit::check(world, &before, &envelope.command, reply.as_ref());
    promised::committed(world, &before, &envelope.command);
    reasons::check(world, &before, &envelope);
    asked::check(world, &before, &envelope.command);
    requests::check(world, &envelope, reply.as_ref());
    evidence::check(world, &before, &envelope.command, reply.as_ref());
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
    let gone = before.vms.values();
    for vm in gone
        .filter(|vm| !world.truth.state.vms.contains_key(&vm.id))
        .cloned()
        .collect::<Vec<_>>()
    {
        world.was_deleted(&vm);
    }
}

/// Most votes are gone, and a node goes on with what its log has: what only the others had agreed on never was.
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
    let before = Truth::new(&truth.log[..kept]);
    let deleted = |vm: &&VmId| !truth.state.vms.contains_key(vm);
    let undeleted: Vec<VmId> = before.state.vms.keys().filter(deleted).copied().collect();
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

/// A node is about to take up what it has for committed; says whether the others have the same.
pub fn same_log(world: &mut World, node: usize) -> bool {
    one_log::check(world, node)
}

/// The leader is about to answer what reached it at `received` on its clock, µs.
pub fn answers(world: &mut World, node: usize, received: u64) {
    renewals::check(world, node, received);
}

/// The leader grants a lease.
pub fn grants(world: &mut World, node: usize) {
    bounded::granted(world, node);
}

/// The leader has looked for lost nodes.
pub fn looked(world: &mut World, node: usize) {
    bounded::check(world, node);
}

/// A leader has planned, with what its nodes have told it of their volumes.
pub fn planned<'a>(
    world: &mut World,
    state: &ClusterState,
    told: &BTreeMap<NodeId, BTreeSet<VolumeId>>,
    planned: impl Iterator<Item = &'a Command> + Clone,
) {
    for command in planned.clone() {
        promised::planned(world, state, told, command);
    }
    storm::check(world, state, told, planned);
}

/// A node is about to end a monitor by the log.
pub fn ends(world: &mut World, node: usize, nonce: u64) {
    discarded::check(world, node, nonce);
    served::check(world, node, nonce);
}

/// A guest found its disk wrong.
pub fn lost(world: &mut World, wrong: String) {
    writes::lost(world, wrong);
}

/// A write landed though a newer owner had an answer.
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

/// A daemon has had its regular look.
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

/// Something happened.
pub fn after_event(world: &mut World) {
    one_runner::check(world);
}

/// The run is over.
pub fn at_end(world: &mut World) {
    // What is cut off for ever keeps what it has.
    if !world.never_heals() && !world.recovery.nobody_is_left {
        all_end::check(world);
    }
    replicas::at_end(world);
}
