//! Tests cluster formation, restarts and node losses.

use std::time::Duration;

use cluster_model::{Liveness, NodeRole};

use crate::rig::{Rig, eventually, long_leases, short_leases};

#[tokio::test(flavor = "multi_thread")]
async fn three_nodes_get_votes_and_leases() {
    let mut rig = Rig::without_machines();
    rig.cluster(3, long_leases()).await;
    for number in 1..=3 {
        let member = rig.handle(number).member().unwrap();
        let raft = member.log.raft.clone();
        eventually("three voters", || {
            raft.metrics()
                .members
                .values()
                .filter(|member| member.voter)
                .count()
                == 3
        })
        .await;
        eventually("the node holds its lease", || member.lease_is_valid()).await;
    }
    let token = rig.token("n9", NodeRole::Voter).await;
    let again = rig.handle(2).join(&token.line()).await;
    assert!(again.is_err(), "a member cannot join again");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_crashed_node_is_declared_lost_and_comes_back() {
    let mut rig = Rig::without_machines();
    rig.cluster(3, short_leases()).await;
    let lost = rig.node_id(3);
    rig.take(3).crash().await;
    rig.until(1, "n3 is lost", |state| {
        state.nodes[&lost].liveness == Liveness::Lost
    })
    .await;
    let why = rig.handle(1).state();
    let event = why
        .events
        .iter()
        .find(|event| event.kind == "node.lost")
        .unwrap();
    assert!(
        event
            .why
            .as_ref()
            .unwrap()
            .inputs
            .contains_key("last reply, ms ago")
    );
    rig.start(3).await;
    rig.until(1, "n3 is back", |state| {
        state.nodes[&lost].liveness == Liveness::Up
    })
    .await;
    let member = rig.handle(3).member().unwrap();
    eventually("n3 holds its lease again", || member.lease_is_valid()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn planned_stop_causes_no_node_loss() {
    let mut rig = Rig::without_machines();
    rig.cluster(3, short_leases()).await;
    // Stop the leader, which must transfer its leadership.
    let leader = (1..=3)
        .find(|&number| rig.handle(number).member().unwrap().log.raft.is_leader())
        .unwrap();
    let other = leader % 3 + 1;
    let node = rig.node_id(leader);
    rig.take(leader).stop().await;
    rig.until(other, "the absence is known", |state| {
        state.nodes[&node].absence.is_some()
    })
    .await;
    // Well beyond the loss timeout.
    let waited = Duration::from_millis(u64::from(short_leases().lost_ms) * 3 / 2);
    let lost = tokio::time::timeout(waited, async {
        let member = rig.handle(other).member().unwrap();
        let mut state = member.log.raft.state();
        state
            .wait_for(|state| state.nodes[&node].liveness == Liveness::Lost)
            .await
            .is_ok()
    });
    assert!(lost.await.is_err(), "an announced absence is no loss");
    rig.start(leader).await;
    rig.until(other, "it is back", |state| {
        state.nodes[&node].absence.is_none()
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn data_directory_admits_one_daemon() {
    let mut rig = Rig::without_machines();
    rig.start(1).await;
    let first = rig.take(1);
    let config = first.handle().config().clone();
    let second = clusterd::node::Node::start(config, |_, routes| routes).await;
    assert!(matches!(
        second,
        Err(clusterd::member::NodeError::Locked { .. })
    ));
    first.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn node_can_change_its_address() {
    let mut rig = Rig::without_machines();
    rig.cluster(3, long_leases()).await;
    let leads = |number: usize| rig.handle(number).member().unwrap().log.raft.is_leader();
    // First a follower, then the leader, which transfers its leadership when it stops.
    let leader = (1..=3).find(|&number| leads(number)).unwrap();
    for number in [leader % 3 + 1, leader] {
        let other = (1..=3).find(|&other| other != number).unwrap();
        let node = rig.node_id(number);
        rig.take(number).stop().await;
        rig.moved.insert(number);
        rig.start(number).await;
        let address = rig.address(number).to_string();
        rig.until(other, "it registered its address", |state| {
            state.nodes[&node].address == address
        })
        .await;
        let raft = rig.handle(other).member().unwrap().log.raft.clone();
        eventually("the group reaches it there, and it votes", || {
            let status = raft.metrics();
            let known = status.members.get(&node);
            known.is_some_and(|known| known.voter && known.address == address)
        })
        .await;
        // Replication reaches the new address.
        rig.until(number, "it is back and holds its lease", |state| {
            state.nodes[&node].absence.is_none() && state.nodes[&node].address == address
        })
        .await;
    }
}
