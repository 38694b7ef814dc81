//! Tests the node's lease deadline and the leader's deadline for declaring the node lost.

mod absence;
mod losses;

use super::*;
use crate::ids::Incarnation;
use crate::replicated::command::Command;
use crate::replicated::settings::Settings;
use crate::testing::World;

const N1: NodeId = NodeId(1);
const N2: NodeId = NodeId(2);
const LIFE: Incarnation = Incarnation(1);
const MS: u64 = NS_IN_MS;

/// Returns a heartbeat that the quorum confirmed at once, from a node that has applied every entry and received every
/// reply.
fn heartbeat(world: &World, node: NodeId, at_ms: u64) -> Heartbeat {
    Heartbeat {
        node,
        incarnation: LIFE,
        sequence: at_ms + 1,
        heard: at_ms,
        applied: world.state.applied,
        received_ns: at_ms * MS,
        confirmed_ns: at_ms * MS,
        needs: world.state.applied,
    }
}

/// Records a quorum confirmation without granting a lease, by using a heartbeat from an unknown node.
fn confirm(term: &mut Term, world: &World, at_ms: u64) {
    let stranger = heartbeat(world, NodeId(999), at_ms);
    assert!(term.grant(&world.state, &stranger, at_ms * MS).is_err());
}

/// Returns the nodes that a confirmed leader, which has not stalled, finds lost.
fn lost_nodes(term: &mut Term, world: &World, now_ms: u64) -> Vec<NodeId> {
    confirm(term, world, now_ms);
    lost_now(term, world, now_ms)
}

/// Like `lost_nodes`, but without a new confirmation. Losses are not recorded, so the next call finds them again.
fn lost_now(term: &mut Term, world: &World, now_ms: u64) -> Vec<NodeId> {
    let table = &mut term.table;
    if table.quorum_is_absent(&world.state, now_ms * MS) {
        return Vec::new();
    }
    let lost = table.lost(&world.state, now_ms * MS);
    lost.into_iter().map(|(node, _)| node).collect()
}

fn grant(term: &mut Term, world: &World, node: NodeId, at_ms: u64) {
    term.grant(&world.state, &heartbeat(world, node, at_ms), at_ms * MS)
        .expect("a grant");
}

fn absent(world: &mut World, node: NodeId, duration_ms: u32) -> LogIndex {
    world.done(Command::Absent {
        node,
        incarnation: LIFE,
        duration_ms,
    });
    world.state.applied
}

fn return_from(world: &mut World, node: NodeId, absence: LogIndex) {
    world.done(Command::Returned {
        node,
        incarnation: LIFE,
        absence,
    });
}

#[test]
fn new_leader_gives_all_the_full_timeout() {
    let world = World::new(2, 64);
    let mut term = Term::new(1, 1_000 * MS);
    assert_eq!(lost_nodes(&mut term, &world, 7_499), vec![]);
    assert_eq!(lost_nodes(&mut term, &world, 7_500), vec![N1, N2]);
    assert_eq!(term.lost_at_ns(&world.state, N1), Some(7_500 * MS));
}

#[test]
fn loss_timeout_counts_from_last_reply() {
    let world = World::new(2, 64);
    let mut term = Term::new(1, 0);
    grant(&mut term, &world, N1, 6_000);
    grant(&mut term, &world, N2, 3_000);
    assert_eq!(lost_nodes(&mut term, &world, 9_499), vec![]);
    assert_eq!(lost_nodes(&mut term, &world, 9_500), vec![N2]);
    assert_eq!(lost_nodes(&mut term, &world, 12_500), vec![N1, N2]);
}

#[test]
fn grant_needs_fresh_confirm_and_incarnation() {
    let mut world = World::new(2, 64);
    let mut term = Term::new(1, 0);
    let ask = |term: &mut Term, world: &World, node, incarnation, confirmed_ns| {
        let heartbeat = Heartbeat {
            incarnation,
            received_ns: 100,
            confirmed_ns,
            ..heartbeat(world, node, 0)
        };
        term.grant(&world.state, &heartbeat, 200)
    };
    assert_eq!(
        ask(&mut term, &world, N1, LIFE, 99),
        Err(LeaseRefusal::Unconfirmed { node: N1 })
    );
    assert!(ask(&mut term, &world, N1, LIFE, 100).is_ok());
    assert!(matches!(
        ask(&mut term, &world, N1, Incarnation(2), 100),
        Err(LeaseRefusal::OtherIncarnation { .. })
    ));
    assert!(matches!(
        ask(&mut term, &world, NodeId(9), LIFE, 100),
        Err(LeaseRefusal::Unknown { .. })
    ));
    world.lose(N2);
    assert!(matches!(
        ask(&mut term, &world, N2, LIFE, 100),
        Err(LeaseRefusal::NotUp { .. })
    ));
}

#[test]
fn shorter_setting_keeps_existing_leases() {
    let mut world = World::new(2, 64);
    world.settings(|settings| {
        settings.freeze_ms = 60_000;
        settings.lost_ms = 90_000;
    });
    let mut term = Term::new(1, 0);
    grant(&mut term, &world, N1, 0);
    world.settings(|settings| *settings = Settings::fast());
    assert_eq!(lost_nodes(&mut term, &world, 89_999), vec![]);
    assert_eq!(lost_nodes(&mut term, &world, 90_000), vec![N1, N2]);
    // A new, shorter lease does not cut the old one either, because monitors keep the later deadline.
    grant(&mut term, &world, N1, 1_000);
    assert_eq!(lost_nodes(&mut term, &world, 89_999), vec![]);
    // The next leader does not know which setting the leases were granted under, even when it has granted some itself.
    let mut next = Term::new(2, 0);
    grant(&mut next, &world, N1, 1_000);
    assert_eq!(lost_nodes(&mut next, &world, 89_999), vec![]);
    grant(&mut next, &world, N1, 89_999);
    assert_eq!(lost_nodes(&mut next, &world, 90_000), vec![N2]);
    assert_eq!(lost_nodes(&mut next, &world, 92_799), vec![N1, N2]);
}

#[test]
fn longer_setting_expires_with_its_leases() {
    let mut world = World::new(2, 64);
    let lost = |world: &mut World, lost_ms| {
        world.settings(|settings| settings.lost_ms = lost_ms);
        world.state.applied
    };
    lost(&mut world, 90_000);
    let mut since = lost(&mut world, 6_500);
    let mut term = Term::new(1, 0);
    let mut ended = |world: &World, at_ms| {
        confirm(&mut term, world, at_ms);
        term.look(&world.state, at_ms * MS).longer_ended
    };
    for at_ms in (0..90_000).step_by(500) {
        if at_ms == 10_000 {
            // Raising the setting briefly restarts the wait.
            lost(&mut world, 60_000);
            since = lost(&mut world, 6_500);
        }
        assert_eq!(ended(&world, at_ms), None, "at {at_ms} ms");
    }
    for at_ms in (90_000..100_000).step_by(500) {
        assert_eq!(ended(&world, at_ms), None, "at {at_ms} ms");
    }
    let end = Command::LongerLeasesEnded { since };
    assert_eq!(ended(&world, 100_000), Some(end.clone()));
    assert_eq!(ended(&world, 100_500), None, "not asked for at once again");
    // The command has no effect if it arrives after another change of the setting.
    let mut later = world.clone();
    lost(&mut later, 30_000);
    later.done(end.clone());
    assert_eq!(later.state.lost_ms_longest, 90_000);
    world.done(end);
    assert_eq!(world.state.lost_ms_longest, 6_500);
    assert_eq!(ended(&world, 101_000), None);
}

#[test]
fn lease_counts_from_sending() {
    let mut lease = HeldLease::default();
    assert!(!lease.valid(0));
    let first = lease.sending(1_000 * MS);
    let second = lease.sending(2_000 * MS);
    let given = Grant { lease_ms: 5_000 };
    assert_eq!(lease.granted(second, given), Some(7_000 * MS));
    // A reordered reply does not change the deadline.
    assert_eq!(lease.granted(first, given), None);
    assert_eq!(lease.granted(second, given), None, "answered once");
    assert_eq!(lease.granted(99, given), None, "never sent");
    assert!(lease.valid(6_999 * MS) && !lease.valid(7_000 * MS));
    assert_eq!(
        lease.absence_committed(6_000 * MS, 20_000),
        Some(27_000 * MS)
    );
    assert_eq!(
        lease.absence_committed(27_000 * MS, 20_000),
        None,
        "too late"
    );
}

#[test]
fn heartbeats_without_replies_are_bounded() {
    let mut lease = HeldLease::default();
    let first = lease.sending(0);
    for at in 0..10_000 {
        lease.sending(at);
    }
    assert_eq!(lease.in_flight(), UNDER_WAY_MAX);
    assert_eq!(lease.granted(first, Grant { lease_ms: 5_000 }), None);
}

#[test]
fn node_freezes_before_it_is_declared_lost() {
    // For any request and reply delay, and clock rates 10 % apart, the node's deadline precedes the leader's.
    let world = World::new(2, 64);
    for sent in [0u64, 333] {
        for there in [0u64, 1, 400, 4_000] {
            for reply in [0u64, 7, 900] {
                for (node_rate, leader_rate) in [(100, 100), (95, 105), (105, 95)] {
                    let mut lease = HeldLease::default();
                    let sequence = lease.sending(sent * node_rate / 100 * MS);
                    let received = sent + there;
                    let replied = received + reply;
                    let mut term = Term::new(1, 0);
                    let at = |real: u64| real * leader_rate / 100 * MS;
                    let asked = Heartbeat {
                        received_ns: at(received),
                        confirmed_ns: at(received),
                        ..heartbeat(&world, N2, 0)
                    };
                    let given = term
                        .grant(&world.state, &asked, at(replied))
                        .expect("a grant");
                    let deadline = lease.granted(sequence, given).expect("a deadline");
                    let frozen_at = deadline / MS * 100 / node_rate;
                    let lost_at = term.lost_at_ns(&world.state, N2).expect("known");
                    let lost_at = lost_at / MS * 100 / leader_rate;
                    assert!(
                        frozen_at < lost_at,
                        "frozen at {frozen_at}, lost at {lost_at}"
                    );
                }
            }
        }
    }
}

#[test]
fn returning_node_gets_the_full_timeout() {
    let mut world = World::new(2, 64);
    let mut term = Term::new(1, 0);
    grant(&mut term, &world, N1, 1_000);
    grant(&mut term, &world, N2, 1_000);
    assert_eq!(lost_nodes(&mut term, &world, 7_500), vec![N1, N2]);
    grant(&mut term, &world, N1, 7_600);
    for (_, command) in term.table.lost(&world.state, 7_600 * MS) {
        world.done(command);
    }
    assert_eq!(lost_nodes(&mut term, &world, 9_000), vec![]);
    world.register(N2, LIFE, 64);
    grant(&mut term, &world, N1, 9_900);
    assert_eq!(lost_nodes(&mut term, &world, 10_000), vec![]);
    assert_eq!(lost_nodes(&mut term, &world, 16_399), vec![]);
    assert_eq!(lost_nodes(&mut term, &world, 16_500), vec![N1, N2]);
}

#[test]
fn no_node_times_out_without_a_quorum() {
    let world = World::new(2, 64);
    let mut term = Term::new(1, 0);
    grant(&mut term, &world, N1, 1_000);
    grant(&mut term, &world, N2, 1_000);
    assert_eq!(lost_nodes(&mut term, &world, 1_100), vec![]);
    // The quorum is unavailable until 20 s. No node is lost during the outage or right after it.
    for now_ms in (3_600..20_000).step_by(100) {
        assert_eq!(lost_now(&mut term, &world, now_ms), vec![]);
    }
    assert_eq!(lost_nodes(&mut term, &world, 20_000), vec![]);
    // From then on, a node is lost if it sends no heartbeat for the full timeout.
    grant(&mut term, &world, N1, 20_500);
    assert_eq!(lost_nodes(&mut term, &world, 26_499), vec![]);
    assert_eq!(lost_nodes(&mut term, &world, 26_500), vec![N2]);
}
