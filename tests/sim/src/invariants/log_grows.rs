//! A node's vote and committed entries never regress, even across restarts. A leader has every entry committed before
//! its election.

use crate::raft::Vote;
use crate::world::World;

/// Compares a node's log with its last observed state.
pub fn check(world: &mut World, node: usize) {
    let raft = &world.hosts[node].raft;
    let now = (raft.vote, raft.commit);
    let seen: (Vote, usize) = *world.truth.promised.entry(node).or_insert(now);
    if now.0 < seen.0 || now.1 < seen.1 || raft.log.len() < now.1 {
        let what = format!(
            "vote and commit of n{} were {seen:?} and are {now:?}, with {} entries",
            node + 1,
            raft.log.len()
        );
        return world.violate("log only grows", what);
    }
    world.truth.promised.insert(node, now);
}

/// Checks a new leader. One that a later leader has already superseded may lack entries, because it cannot commit.
pub fn elected(world: &mut World, node: usize) {
    let raft = &world.hosts[node].raft;
    let Some(last) = world.truth.log.last() else {
        return;
    };
    let count = world.truth.log.len();
    if raft.vote.leader() > last.leader && raft.log.get(count - 1) != Some(last) {
        let what = format!(
            "n{} leads in term {} without the committed entry {count}",
            node + 1,
            raft.vote.term
        );
        world.violate("a leader has what was acknowledged", what);
    }
}
