//! Nodes agree about what is committed.

use crate::world::World;

/// The number of most recent entries that are compared.
const COMPARED: usize = 4;

/// Compares a node's committed entries with the ground truth.
pub fn check(world: &mut World, node: usize) -> bool {
    let raft = &world.hosts[node].raft;
    let known = raft.commit.min(world.truth.log.len());
    let differs = (0..known)
        .rev()
        .take(COMPARED)
        .find(|&at| raft.log[at] != world.truth.log[at]);
    if let Some(at) = differs {
        let what = format!("entry {} differs on n{}", at + 1, node + 1);
        world.violate("one log", what);
    }
    differs.is_none()
}
