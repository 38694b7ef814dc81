//! Voters by number of nodes, replacement, and what is never done.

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
    /// Nodes, voters, who follows, and the voters that are planned.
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
fn a_lost_voter_is_replaced_where_another_follows_and_kept_where_none_does() {
    let mut world = World::new(4, 64);
    world.lose(NodeId(3));
    assert_eq!(planned(&world, &[1, 2, 3], &[1, 2, 4]), Some(vec![1, 2, 4]));
    assert_eq!(planned(&world, &[1, 2, 3], &[1, 2]), None);
}

#[test]
fn nothing_is_changed_without_a_majority_before_and_after() {
    let mut world = World::new(5, 64);
    for node in [2, 3] {
        world.lose(NodeId(node));
    }
    assert_eq!(planned(&world, &[1, 2, 3], &[1, 4, 5]), None);
}

#[test]
fn a_node_that_left_loses_its_vote_and_a_learner_never_gets_one() {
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
fn a_dead_voters_vote_goes_before_that_of_one_who_is_needed_to_agree_on_it() {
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
fn every_step_of_every_change_leaves_most_voters_well() {
    let ids = |bits: u64| set(&Vec::from_iter((1..=5).filter(|id| bits >> id & 1 != 0)));
    let mut changes = 0;
    // Who is lost, who leaves, who votes, who follows; the leader is the first.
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
fn a_change_is_followed_by_rest() {
    // Whatever it starts from, the plan is its own fixed point.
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

/// The group as it is, each member where the log has it but for those that moved.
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
fn members_follow_the_nodes_of_the_log_and_their_addresses() {
    use MemberChange::{LetIn, Readdress, TakeOut};
    let world = World::new(3, 64);
    let all: &[u64] = &[1, 2, 3];
    assert_eq!(due(&world, all, all, &[]), None);
    assert_eq!(due(&world, &[1, 2], &[1, 2], &[]), Some(LetIn(NodeId(3))));
    assert_eq!(
        due(&world, &[1, 2, 3, 4], all, &[]),
        Some(TakeOut(NodeId(4)))
    );
    // One that is reached elsewhere keeps its vote, leader or not.
    for id in [1, 3] {
        assert_eq!(due(&world, all, all, &[id]), Some(Readdress(NodeId(id))));
    }
}

#[test]
fn a_member_stays_in_while_the_votes_that_are_left_could_commit_nothing() {
    let mut world = World::new(3, 64);
    let all: &[u64] = &[1, 2, 3];
    world.done(Command::RemoveNode { node: NodeId(3) });
    assert_eq!(due(&world, all, &[1], &[]), None);
    // The other one of the two that follow: without it nobody would be left to agree.
    assert_eq!(due(&world, all, &[1, 3], &[]), None);
}

#[test]
fn a_vote_goes_to_another_node_before_its_own_is_taken_out() {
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
    // Were its vote gone first, two would be left, and either's death in that moment would stop all.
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
    // Nobody is there to take it over.
    (raft.voters, raft.following) = (set(&[1, 2, 3]), set(&[1, 2]));
    assert_eq!(
        super::members(&world.state, &raft, &addresses),
        Some(TakeOut(NodeId(3)))
    );
}
