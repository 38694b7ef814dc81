use core::net::IpAddr;

use super::*;
use crate::ids::NodeId;
use crate::replicated::command::{Command, SchedulingCommand};
use crate::replicated::state::NodeAddress;
use crate::testing::World;

fn ips(text: &str) -> Vec<IpAddr> {
    text.split_whitespace()
        .map(|ip| ip.parse().unwrap())
        .collect()
}

fn selected(networks: &str, fallbacks: bool) -> String {
    let mut world = World::new(1, 1_024);
    world.settings(|it| (it.cluster_networks, it.cluster_fallbacks) = (networks.into(), fallbacks));
    let host = HostAddresses {
        advertised: "n1:7".into(),
        resolved: ips("10.0.0.1"),
        port: 7,
        all: ips("127.0.0.1 10.0.0.1 10.0.1.1 10.0.2.1 10.0.3.1 10.0.4.1 fd00::1"),
        migration: ips("10.0.0.1 10.0.3.1"),
        storage: ips("127.0.0.1 10.0.4.1"),
    };
    let addresses = own_addresses(&world.state, &host).unwrap();
    let words = addresses
        .iter()
        .map(|it| format!("{}={}", it.network, it.address));
    words.collect::<Vec<_>>().join(" ")
}

#[test]
fn addresses_follow_the_priorities() {
    assert_eq!(selected("", false), "default=n1:7");
    assert_eq!(
        selected("", true),
        "default=n1:7 migration=10.0.3.1:7 storage=10.0.4.1:7"
    );
    assert_eq!(
        selected("fd00::/64, 10.9.0.0/16", false),
        "fd00::/64=[fd00::1]:7 default=n1:7"
    );
    assert_eq!(
        selected("10.0.0.0/24,10.0.3.0/24", true),
        "10.0.0.0/24=n1:7 10.0.3.0/24=10.0.3.1:7 storage=10.0.4.1:7"
    );
    let full = selected("10.0.1.0/24,10.0.2.0/24,10.0.3.0/24,10.0.4.0/24", true);
    assert!(
        full.ends_with("10.0.3.0/24=10.0.3.1:7 default=n1:7"),
        "{full}"
    );
}

/// Probes two links every 80 ms during `period`, and returns the times of the moves.
fn probe(
    choice: &mut LinkChoice,
    period: std::ops::Range<u64>,
    works: impl Fn(usize, u64) -> bool,
) -> Vec<u64> {
    let probes = period
        .step_by(80)
        .flat_map(|now_ms| [(0, now_ms), (1, now_ms)]);
    let replies = probes.filter(|(link, now_ms)| works(*link, *now_ms));
    let moves = replies.filter(|(link, now_ms)| choice.replied(*link, *now_ms).has_moved);
    moves.map(|(_, now_ms)| now_ms).collect()
}

#[test]
fn silent_link_is_left_quickly_and_resumed_slowly() {
    let mut choice = LinkChoice::new(2, 0);
    let works = |link, now_ms| link == 1 || !(800..4_000).contains(&now_ms);
    assert_eq!(probe(&mut choice, 0..20_000, works), [1_040, 14_000]);
    assert_eq!(choice.active(), 0);
}

#[test]
fn stalled_peer_moves_nothing() {
    let mut choice = LinkChoice::new(2, 0);
    let works = |link, now_ms| !(800..9_000 + 80 * (1 - link as u64)).contains(&now_ms);
    assert_eq!(probe(&mut choice, 0..20_000, works), [0; 0]);
}

#[test]
fn flapping_link_is_left_once() {
    let mut choice = LinkChoice::new(2, 0);
    let works = |link, now_ms| link == 1 || now_ms / 2_000 % 2 == 0;
    assert_eq!(probe(&mut choice, 0..601_000, works).len(), 1);
    assert_eq!(choice.state(0, 80, 601_000), LinkState::Unstable);
    assert_eq!(probe(&mut choice, 601_000..800_000, |_, _| true).len(), 1);
    assert_eq!(choice.state(0, 80, 800_000), LinkState::Up);
}

/// Returns the states of the second network's links in a cluster of three, and the alert.
fn health(is_cut: impl Fn(u64, u64) -> bool) -> (Vec<&'static str>, Option<String>) {
    let mut world = World::new(3, 1_024);
    let mut reports = Vec::new();
    for node in 1..=3 {
        let own = world.state.nodes[&NodeId(node)].address.clone();
        let addresses = [("default", own), ("storage", format!("10.0.4.{node}:7"))];
        world.done(Command::Scheduling(SchedulingCommand::SetAddresses {
            node: NodeId(node),
            addresses: (addresses.into_iter())
                .map(|(network, address)| NodeAddress {
                    network: network.into(),
                    address,
                })
                .collect(),
        }));
        let mut links = Vec::new();
        for peer in (1..=3).filter(|peer| *peer != node) {
            let second = if is_cut(node, peer) || is_cut(peer, node) {
                LinkState::Down
            } else {
                LinkState::Up
            };
            for (network, state) in [("default", LinkState::Up), ("storage", second)] {
                let (peer, is_active) = (NodeId(peer), network == "default");
                links.push(LinkReport {
                    peer,
                    network: network.into(),
                    state,
                    is_active,
                });
            }
        }
        reports.push((NodeId(node), links));
    }
    let reports = || reports.iter().map(|(node, links)| (*node, &links[..]));
    let statuses = statuses(&world.state, reports());
    let states = statuses.values().map(|links| links[1].state.as_str());
    (states.collect(), trouble(&world.state, reports()))
}

#[test]
fn failure_is_attributed_to_the_right_node() {
    assert_eq!(health(|_, _| false), (vec!["up"; 3], None));
    let alert = "cluster network storage is down or unreliable on n3; no redundancy is left for n3; see: clusterctl status";
    assert_eq!(
        health(|node, _| node == 3),
        (vec!["up", "up", "down"], Some(alert.into()))
    );
    assert_eq!(
        health(|node, peer| (node, peer) == (1, 3)).0,
        ["partial", "up", "partial"]
    );
    assert_eq!(health(|_, _| true).0, ["down"; 3]);
}
