//! Checks whether the cluster keeps its quorum when a node is powered off or removed.
//!
//! Without a quorum, all VMs freeze. A removal or a power-off that the cluster approved must never cause that.

use std::collections::BTreeSet;

use crate::ids::NodeId;
use crate::replicated::rejection::Rejection;
use crate::replicated::state::{ClusterState, Liveness, MaintenanceState};
use crate::text::text;

/// Checks that a voter may be removed: a majority of the remaining voters, including its replacement, must be up.
///
/// The error names the unavailable voters.
pub fn may_go(state: &ClusterState, node: NodeId) -> Result<(), Rejection> {
    let is_there = |id: &NodeId| {
        state.nodes.get(id).is_some_and(|node| {
            node.liveness == Liveness::Up && node.duty != MaintenanceState::Leaving
        })
    };
    let others: Vec<NodeId> = state
        .voters
        .iter()
        .copied()
        .filter(|id| *id != node)
        .collect();
    let spare = state.nodes.values().any(|other| {
        other.id != node
            && other.role.may_lead()
            && !state.voters.contains(&other.id)
            && is_there(&other.id)
    });
    let there = others.iter().filter(|id| is_there(id)).count() + usize::from(spare);
    if there * 2 > others.len() + usize::from(spare) {
        return Ok(());
    }
    let missing: Vec<String> = others
        .iter()
        .filter(|id| !is_there(id))
        .map(|&id| state.node_label(id))
        .collect();
    Err(Rejection::NodeInUse {
        node,
        reason: if missing.is_empty() {
            text!(OnlyVoter).into()
        } else {
            text!(NeededForQuorum, down = missing.join(", "))
        },
    })
}

/// Checks that a quorum remains if this node is powered off, in addition to those that are down or in maintenance.
///
/// The error text is written to follow "is drained; ".
pub fn may_power_off(state: &ClusterState, node: NodeId) -> Result<(), String> {
    may_power_off_without(state, node, &BTreeSet::new())
}

/// As [`may_power_off`], and without the votes of the `suspect` nodes, which the log still lists as up.
///
/// # Errors
/// The reason to keep the node powered on.
pub fn may_power_off_without(
    state: &ClusterState,
    node: NodeId,
    suspect: &BTreeSet<NodeId>,
) -> Result<(), String> {
    let name = state.node_label(node);
    if !state.voters.contains(&node) {
        return Ok(());
    }
    let label = |nodes: &BTreeSet<NodeId>| {
        let labels: Vec<String> = nodes.iter().map(|&node| state.node_label(node)).collect();
        labels.join(text!(And))
    };
    let others = || state.voters.iter().copied().filter(|id| *id != node);
    let is = |id: NodeId, wanted: fn(&crate::replicated::state::Node) -> bool| {
        state.nodes.get(&id).is_some_and(wanted)
    };
    let away: BTreeSet<NodeId> = others()
        .filter(|&id| suspect.contains(&id) || !is(id, |node| node.liveness == Liveness::Up))
        .collect();
    let drained: BTreeSet<NodeId> = others()
        .filter(|&id| !away.contains(&id) && is(id, |node| node.duty != MaintenanceState::Active))
        .collect();
    let most = |off: usize| (state.voters.len() - off) * 2 > state.voters.len();
    let is_empty = || state.vms.records().all(|vm| vm.ownership.owner.is_none());
    if state.nodes.len() == 1 && !state.remotes.peers.is_empty() && is_empty() {
        // A standalone host whose VMs have moved to its remotes.
        Ok(())
    } else if state.voters.len() == 1 {
        Err(text!(KeepOnlyVoterOn, name))
    } else if !most(1 + away.len()) {
        Err(text!(KeepVoterOn, name, down = label(&away)))
    } else if !most(1 + away.len() + drained.len()) {
        Err(text!(KeepOtherVoterOn, drained = label(&drained)))
    } else {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replicated::command::Command;
    use crate::testing::World;

    fn world(nodes: u64, voters: &[u64]) -> World {
        let mut world = World::new(nodes, 1_024);
        let voters = voters.iter().copied().map(NodeId).collect();
        world.done(Command::Voters { voters });
        world
    }

    #[test]
    fn dead_voter_must_be_removed_first() {
        let mut world = world(3, &[1, 2, 3]);
        world.lose(NodeId(3));
        let refused = world.refused(Command::RemoveNode { node: NodeId(2) });
        let words = refused.in_words(&world.state);
        assert!(words.contains("n3 is down"), "{words}");
        assert_eq!(world.state.nodes[&NodeId(2)].duty, MaintenanceState::Active);
        world.done(Command::RemoveNode { node: NodeId(3) });
        // The node stays until Raft has removed its vote.
        assert_eq!(
            world.state.nodes[&NodeId(3)].duty,
            MaintenanceState::Leaving
        );
        let voters = BTreeSet::from([NodeId(1), NodeId(2)]);
        world.done(Command::Voters { voters });
        assert!(!world.state.nodes.contains_key(&NodeId(3)));
        world.done(Command::RemoveNode { node: NodeId(2) });
    }

    #[test]
    fn spare_node_allows_removing_a_voter() {
        let mut world = world(4, &[1, 2, 3]);
        world.lose(NodeId(3));
        world.done(Command::RemoveNode { node: NodeId(2) });
        // The second one would leave too few.
        world.refused(Command::RemoveNode { node: NodeId(1) });
    }

    #[test]
    fn one_of_two_drained_voters_stays_on() {
        let mut world = world(3, &[1, 2, 3]);
        for node in [2, 3] {
            assert_eq!(may_power_off(&world.state, NodeId(node)), Ok(()));
        }
        for node in [2, 3] {
            let node = NodeId(node);
            let reason = String::new();
            world.done(Command::StartDrain {
                node,
                reason,
                with_storage: false,
            });
            world.done(Command::EndDrain { node });
        }
        let said = crate::worded(&world.state.events.back().unwrap().detail);
        assert!(said.contains("only while n2 stays on"), "{said}");
        world.lose(NodeId(2));
        let why = may_power_off(&world.state, NodeId(3)).unwrap_err();
        assert!(why.contains("keep n3 powered on while n2 is down"), "{why}");
    }
}
