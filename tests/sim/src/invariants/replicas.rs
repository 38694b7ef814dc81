//! Replicas that applied the same log are equal, also when restored from a snapshot. No replica discards entries that
//! it needs.

use std::hash::{DefaultHasher, Hash, Hasher};

use cluster_model::ClusterState;

use crate::invariants::apply_entry;
use crate::membership;
use crate::world::World;

/// States are compared at every multiple of this index: the comparison costs more than the entry.
const EVERY: usize = 32;

fn digest(state: &ClusterState) -> u64 {
    let mut hasher = DefaultHasher::new();
    // Serialization cannot fail; an error would produce a different digest.
    serde_json::to_string(state).ok().hash(&mut hasher);
    hasher.finish()
}

/// Checks a replica that applied the entry at `index`.
pub fn check(world: &mut World, node: usize, index: usize, state: &ClusterState) {
    if !index.is_multiple_of(EVERY) {
        return;
    }
    let digest = digest(state);
    let known = *world.truth.digests.entry(index).or_insert(digest);
    if known != digest {
        let what = format!("n{} differs at entry {index}", node + 1);
        world.violate("replicas are equal", what);
    }
}

/// Checks the order of a replica's indexes: purged ≤ snapshot ≤ applied ≤ committed.
pub fn stands(world: &mut World, node: usize) {
    let host = &world.hosts[node];
    let Some(daemon) = &host.daemon else {
        return;
    };
    let snapshot = host.snapshot.as_ref().map_or(0, |(at, _)| *at);
    let order = [
        host.raft.purged(),
        snapshot,
        daemon.applied,
        host.raft.commit,
    ];
    if !order.is_sorted() {
        let what = format!(
            "purged, snapshot, applied and committed of n{} are {order:?}",
            node + 1
        );
        world.violate(
            "only what is committed is applied, only what is kept is purged",
            what,
        );
    }
}

/// Checks a snapshot taken half way.
pub fn at_end(world: &mut World) {
    let half = world.truth.log.len() / 2;
    let mut replayed = ClusterState::default();
    for (at, entry) in world.truth.log.iter().take(half).enumerate() {
        apply_entry(&mut replayed, at + 1, entry, world.mutant);
    }
    let mut restored = membership::read_back(&replayed, world.mutant);
    for (at, entry) in world.truth.log.iter().enumerate().skip(half) {
        apply_entry(&mut restored, at + 1, entry, world.mutant);
    }
    if restored != world.truth.state {
        let what = format!("a snapshot at {half} and the rest give another state");
        world.violate("snapshot and tail", what);
    }
}
