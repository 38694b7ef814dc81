//! Tests the choice of a relay node and the duration of a redirect.

use super::*;
use crate::replicated::rejection::Rejection;
use crate::replicated::state::Desired;
use crate::scheduling::ladder::{Ladder, REDIRECTED_MS};
use crate::testing::{World, name};

const LOST: NodeId = NodeId(1);

fn heard(world: &World, down_on: &[u64]) -> Observed {
    let load = |node: &NodeId| NodeLoad {
        volumes_down: down_on
            .contains(&node.0)
            .then(|| world.volume())
            .into_iter()
            .collect(),
        ..NodeLoad::default()
    };
    Observed {
        nodes: world
            .state
            .nodes
            .keys()
            .map(|node| (*node, load(node)))
            .collect(),
        ..Observed::default()
    }
}

/// Runs the controller once and applies its changes.
fn look(world: &mut World, redirects: &mut Redirects, down_on: &[u64], at_ms: u64) -> Vec<Change> {
    let heard = heard(world, down_on);
    let changes = redirects.look(&world.state, &heard, at_ms);
    for change in changes.clone() {
        world.done(change.command(|| "0f".repeat(32)));
    }
    changes
}

/// Fails the storage paths of `down_on` for long enough to trigger a redirect.
fn lose(world: &mut World, redirects: &mut Redirects, down_on: &[u64], at_ms: u64) {
    assert_eq!(look(world, redirects, down_on, at_ms), []);
    let almost = at_ms + ALONE_MS - 1;
    assert_eq!(look(world, redirects, down_on, almost), []);
    look(world, redirects, down_on, almost + 1);
}

fn through(world: &World, node: NodeId) -> Option<NodeId> {
    let volume = &world.state.volumes[&world.volume()];
    volume.redirected.get(&node).map(|way| way.through)
}

#[test]
fn nodes_that_notice_a_stall_of_ceph_seconds_apart_are_not_redirected() {
    let mut world = World::new(3, 1_024);
    world.running("a", 64, LOST);
    let volume = world.volume();
    world.state.volumes.get_mut(&volume).unwrap().url = "rbd:vms".into();
    let mut redirects = Redirects::default();
    for (down_on, at_ms) in [
        (&[1][..], 0),
        (&[1], 5_000),
        (&[1, 2, 3], 6_000),
        (&[1], 7_000),
    ] {
        assert_eq!(look(&mut world, &mut redirects, down_on, at_ms), []);
    }
    look(&mut world, &mut redirects, &[1], 7_000 + CEPH_ALONE_MS);
    assert_eq!(through(&world, LOST), Some(NodeId(2)));
}

#[test]
fn failed_path_is_redirected_until_stable() {
    let mut world = World::new(3, 1_024);
    world.running("a", 64, LOST);
    let mut redirects = Redirects::default();
    lose(&mut world, &mut redirects, &[1], 0);
    assert_eq!(through(&world, LOST), Some(NodeId(2)));
    assert_eq!(look(&mut world, &mut redirects, &[1], 4_000), []);
    assert_eq!(look(&mut world, &mut redirects, &[], 5_000), []);
    let almost = 5_000 + BACK_MS - 1;
    assert_eq!(look(&mut world, &mut redirects, &[], almost), []);
    look(&mut world, &mut redirects, &[], almost + 1);
    assert_eq!(through(&world, LOST), None);
    let kinds: Vec<&str> = world
        .state
        .events
        .iter()
        .map(|event| event.kind.as_str())
        .filter(|kind| kind.starts_with("volume.re") || kind.starts_with("volume.di"))
        .collect();
    assert_eq!(kinds, ["volume.redirected", "volume.direct"]);
}

#[test]
fn flapping_path_backs_off() {
    let mut world = World::new(2, 1_024);
    world.running("a", 64, LOST);
    let (mut redirects, mut now, mut waits) = (Redirects::default(), 0, Vec::new());
    for _ in 0..9 {
        lose(&mut world, &mut redirects, &[1], now);
        now += ALONE_MS;
        assert_eq!(through(&world, LOST), Some(NodeId(2)));
        let open = now;
        while through(&world, LOST).is_some() {
            now += 1_000;
            look(&mut world, &mut redirects, &[], now);
        }
        waits.push((now - open - 1_000) / 1_000);
    }
    assert_eq!(waits, [10, 20, 40, 80, 160, 320, 600, 600, 600]);
}

#[test]
fn drained_or_cut_coordinator_is_replaced() {
    let mut world = World::new(4, 1_024);
    world.running("a", 64, LOST);
    world.running("b", 64, NodeId(4));
    let mut redirects = Redirects::default();
    lose(&mut world, &mut redirects, &[1, 4], 0);
    let relays = |world: &World| [through(world, LOST), through(world, NodeId(4))];
    assert_eq!(relays(&world), [Some(NodeId(2)); 2]);
    world.done(Command::StartDrain {
        node: NodeId(2),
        reason: String::new(),
        with_storage: false,
    });
    look(&mut world, &mut redirects, &[1, 4], 3_000);
    assert_eq!(relays(&world), [Some(NodeId(3)); 2]);
    // A draining node relays if no other node can.
    look(&mut world, &mut redirects, &[1, 3, 4], 3_001);
    assert_eq!(relays(&world), [Some(NodeId(2)); 2]);
}

#[test]
fn dead_or_unused_server_is_not_redirected() {
    let mut world = World::new(3, 1_024);
    let mut redirects = Redirects::default();
    assert_eq!(look(&mut world, &mut redirects, &[1], 0), []);
    let vm = world.running("a", 64, LOST);
    // The server stalls. The nodes notice the outage and the recovery at different times.
    for (down_on, at_ms) in [
        (&[1][..], 1),
        (&[1, 2, 3], 2_000),
        (&[1, 2, 3], 20_000),
        (&[1], 20_001),
        (&[], 22_000),
    ] {
        assert_eq!(look(&mut world, &mut redirects, down_on, at_ms), []);
    }
    lose(&mut world, &mut redirects, &[1], 30_000);
    assert!(through(&world, LOST).is_some());
    world.desire(vm, Desired::Stopped);
    world.done(Command::Release {
        vm,
        node: LOST,
        expects: world.token(vm),
        reason: crate::replicated::command::ReleaseReason::Stopped,
    });
    look(&mut world, &mut redirects, &[1], 40_000);
    assert_eq!(through(&world, LOST), None);
}

#[test]
fn long_redirection_migrates_the_vm() {
    let mut world = World::new(3, 1_024);
    let vm = world.running("a", 64, LOST);
    let mut redirects = Redirects::default();
    lose(&mut world, &mut redirects, &[1], 0);
    let (mut heard, mut ladder) = (heard(&world, &[1, 2]), Ladder::default());
    heard.nodes.get_mut(&LOST).unwrap().served.insert(vm);
    let mut leave = |at_ms| ladder.look(&world.state, &heard, at_ms);
    assert_eq!(leave(0), []);
    assert_eq!(leave(REDIRECTED_MS - 1), []);
    let moves = leave(REDIRECTED_MS);
    let [Command::QueueMigration { vm: moved, to, .. }] = &moves[..] else {
        panic!("{moves:?}");
    };
    assert_eq!((*moved, *to), (vm, NodeId(3)));
    world.done(moves[0].clone());
    assert_eq!(ladder.look(&world.state, &heard, REDIRECTED_MS + 1), []);
}

#[test]
fn invalid_redirect_is_rejected() {
    let mut world = World::new(3, 1_024);
    let volume = world.volume();
    let way = |node, through, ticket: &str| Command::Redirect {
        volume,
        node: NodeId(node),
        through: Some(NodeId(through)),
        ticket: ticket.into(),
        why: Why::default(),
    };
    let ticket = "ab".repeat(32);
    world.done(way(1, 2, &ticket));
    for (command, word) in [
        (way(1, 1, &ticket), "must be another node"),
        (way(3, 1, &ticket), "no direct path to the volume"),
        (way(3, 2, "ab"), "not 32 bytes"),
    ] {
        let refused = world.refused(command).to_string();
        assert!(refused.contains(word), "{refused}");
    }
    let unknown = world.refused(way(1, 99, &ticket));
    assert!(!matches!(unknown, Rejection::BadSpec { .. }), "{unknown}");
    // A directory volume has no server to relay to.
    world.done(Command::AddVolume {
        name: name("dir"),
        url: "dir:/srv".into(),
        uuid: "d".into(),
        fence: crate::replicated::state::FenceClass::None,
        settle_ms: 0,
        size_bytes: 1 << 30,
        nodes: BTreeSet::new(),
        tls_ca: None,
    });
    let dir = world.state.volume_named(&name("dir")).map(|known| known.id);
    let refused = world.refused(Command::Redirect {
        volume: dir.expect("it was added"),
        node: LOST,
        through: Some(NodeId(2)),
        ticket,
        why: Why::default(),
    });
    assert!(refused.to_string().contains("no server"), "{refused}");
}
