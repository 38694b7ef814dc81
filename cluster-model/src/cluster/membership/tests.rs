//! Tests the number of voters, their replacement, and the safety of each change.

use super::*;
use crate::replicated::command::Command;
use crate::replicated::state::NodeRole;
use crate::testing::World;

fn set(ids: &[u64]) -> BTreeSet<NodeId> {
    ids.iter().copied().map(NodeId).collect()
}

fn planned(world: &World, voters: &[u64], following: &[u64]) -> Option<Vec<u64>> {
    let raft = RaftView {
        leader: NodeId(1),
        voters: set(voters),
        following: set(following),
    };
    plan(&world.state, &raft).map(|change| change.voters.iter().map(|id| id.0).collect())
}

#[test]
fn voters_are_an_odd_number_up_to_five() {
    /// The node count, voters, followers and expected new voters.
    type Case = (u64, &'static [u64], &'static [u64], Option<&'static [u64]>);
    let table: &[Case] = &[
        (1, &[1], &[1], None),
        (2, &[1], &[1, 2], None),
        (3, &[1], &[1, 2], None),
        (3, &[1], &[1, 2, 3], Some(&[1, 2, 3])),
        (4, &[1, 2, 3], &[1, 2, 3, 4], None),
        (5, &[1, 2, 3], &[1, 2, 3, 4, 5], Some(&[1, 2, 3, 4, 5])),
        (7, &[1, 2, 3, 4, 5], &[1, 2, 3, 4, 5, 6, 7], None),
        (
            7,
            &[1, 2, 3, 4, 5, 6, 7],
            &[1, 2, 3, 4, 5, 6, 7],
            Some(&[1, 2, 3, 4, 5]),
        ),
    ];
    for (nodes, voters, following, expected) in table {
        let world = World::new(*nodes, 64);
        assert_eq!(
            planned(&world, voters, following).as_deref(),
            *expected,
            "{nodes} nodes, voters {voters:?}, following {following:?}"
        );
    }
}

#[test]
fn lost_voter_stays_until_replaceable() {
    let mut world = World::new(4, 64);
    world.lose(NodeId(3));
    assert_eq!(planned(&world, &[1, 2, 3], &[1, 2, 4]), Some(vec![1, 2, 4]));
    assert_eq!(planned(&world, &[1, 2, 3], &[1, 2]), None);
}

#[test]
fn voter_change_needs_a_majority() {
    let mut world = World::new(5, 64);
    for node in [2, 3] {
        world.lose(NodeId(node));
    }
    assert_eq!(planned(&world, &[1, 2, 3], &[1, 4, 5]), None);
}

#[test]
fn removed_nodes_and_learners_get_no_vote() {
    let mut world = World::new(3, 64);
    world.done(Command::RemoveNode { node: NodeId(3) });
    assert_eq!(planned(&world, &[1, 2, 3], &[1, 2]), Some(vec![1]));
    let NodeId(index) = world.let_in("learner", NodeRole::Learner);
    world.register(NodeId(index), crate::Incarnation(1), 64);
    assert_eq!(planned(&world, &[1], &[1, 2, index]), None);
    let NodeId(index) = world.let_in("witness", NodeRole::Witness);
    world.register(NodeId(index), crate::Incarnation(1), 0);
    assert_eq!(
        planned(&world, &[1], &[1, 2, index]),
        Some(vec![1, 2, index])
    );
}

#[test]
fn dead_voter_is_removed_first() {
    let mut world = World::new(3, 64);
    world.lose(NodeId(3));
    world.done(Command::RemoveNode { node: NodeId(3) });
    let raft = RaftView {
        leader: NodeId(1),
        voters: set(&[1, 2, 3]),
        following: set(&[1, 2]),
    };
    let change = plan(&world.state, &raft).unwrap();
    assert_eq!(change.voters, set(&[1]));
    assert_eq!(
        change.steps,
        [VoteStep::Take(NodeId(3)), VoteStep::Take(NodeId(2))]
    );
}

#[test]
fn every_step_keeps_a_healthy_majority() {
    let ids = |bits: u64| set(&Vec::from_iter((1..=5).filter(|id| bits >> id & 1 != 0)));
    let mut changes = 0;
    // Try every combination of lost, leaving and voting nodes. Node 1 leads.
    for lost in (0..64).step_by(4) {
        for leaves in (0..64).step_by(4) {
            let mut world = World::new(5, 64);
            ids(lost).into_iter().for_each(|node| world.lose(node));
            for node in ids(leaves) {
                if let Some(node) = world.state.nodes.get_mut(&node) {
                    node.duty = MaintenanceState::Leaving;
                }
            }
            for votes in (2..64).step_by(4) {
                let raft = RaftView {
                    leader: NodeId(1),
                    voters: ids(votes),
                    following: ids(!lost),
                };
                let Some(change) = plan(&world.state, &raft) else {
                    continue;
                };
                changes += 1;
                let mut voters = raft.voters.clone();
                for step in &change.steps {
                    match step {
                        VoteStep::Give(id) => assert!(voters.insert(*id)),
                        VoteStep::Take(id) => assert!(voters.remove(id)),
                    }
                    let well = voters
                        .iter()
                        .filter(|&&id| is_healthy(&world.state, &raft, id));
                    assert!(well.count() * 2 > voters.len(), "{raft:?} {change:?}");
                }
                assert_eq!(voters, change.voters);
            }
        }
    }
    assert!(changes > 100, "{changes}");
}

#[test]
fn plan_converges_after_one_change() {
    // From any start, the planned set is a fixed point.
    for nodes in 1..=8u64 {
        let world = World::new(nodes, 64);
        let all: Vec<u64> = (1..=nodes).collect();
        for first in 1..=nodes {
            let voters: Vec<u64> = (1..=first).collect();
            if let Some(change) = planned(&world, &voters, &all) {
                assert_eq!(planned(&world, &change, &all), None, "{nodes} {voters:?}");
            }
        }
    }
}

/// Returns the next change for a group in which the members in `moved` have outdated addresses.
fn due(world: &World, members: &[u64], following: &[u64], moved: &[u64]) -> Option<MemberChange> {
    let raft = RaftView {
        leader: NodeId(1),
        voters: set(members),
        following: set(following),
    };
    let addresses = members.iter().map(|&id| {
        let known = world.state.nodes.get(&NodeId(id));
        let known = known.map_or_else(String::new, |node| node.address.clone());
        let at = if moved.contains(&id) {
            "192.0.2.1:7440".to_owned()
        } else {
            known
        };
        (NodeId(id), at)
    });
    super::members(&world.state, &raft, &addresses.collect())
}

#[test]
fn members_and_addresses_follow_the_log() {
    use MemberChange::{LetIn, Readdress, TakeOut};
    let world = World::new(3, 64);
    let all: &[u64] = &[1, 2, 3];
    assert_eq!(due(&world, all, all, &[]), None);
    assert_eq!(due(&world, &[1, 2], &[1, 2], &[]), Some(LetIn(NodeId(3))));
    assert_eq!(
        due(&world, &[1, 2, 3, 4], all, &[]),
        Some(TakeOut(NodeId(4)))
    );
    // A member with a new address keeps its vote, whether or not it leads.
    for id in [1, 3] {
        assert_eq!(due(&world, all, all, &[id]), Some(Readdress(NodeId(id))));
    }
}

#[test]
fn removal_waits_for_a_remaining_quorum() {
    let mut world = World::new(3, 64);
    let all: &[u64] = &[1, 2, 3];
    world.done(Command::RemoveNode { node: NodeId(3) });
    assert_eq!(due(&world, all, &[1], &[]), None);
    // The removed node is one of only two that respond, so the quorum needs it.
    assert_eq!(due(&world, all, &[1, 3], &[]), None);
}

#[test]
fn voter_is_replaced_before_removal() {
    use MemberChange::TakeOut;
    let mut world = World::new(4, 64);
    let addresses: BTreeMap<NodeId, String> = world
        .state
        .nodes
        .values()
        .map(|node| (node.id, node.address.clone()))
        .collect();
    world.done(Command::RemoveNode { node: NodeId(3) });
    let mut raft = RaftView {
        leader: NodeId(1),
        voters: set(&[1, 2, 3]),
        following: set(&[1, 2, 3, 4]),
    };
    // Removing the vote first would leave two voters, and losing either would cost the quorum.
    assert_eq!(super::members(&world.state, &raft, &addresses), None);
    assert_eq!(
        planned(&world, &[1, 2, 3], &[1, 2, 3, 4]),
        Some(vec![1, 2, 4])
    );
    raft.voters = set(&[1, 2, 4]);
    assert_eq!(
        super::members(&world.state, &raft, &addresses),
        Some(TakeOut(NodeId(3)))
    );
    // No replacement is available.
    (raft.voters, raft.following) = (set(&[1, 2, 3]), set(&[1, 2]));
    assert_eq!(
        super::members(&world.state, &raft, &addresses),
        Some(TakeOut(NodeId(3)))
    );
}
