//! Tests that each alert is raised and cleared once, and that missing reports never clear one.

use std::collections::BTreeMap;

use super::*;
use crate::replicated::state::Desired;
use crate::replicated::trust::Role;
use crate::scheduling::fleet::NodeLoad;
use crate::scheduling::placement;
use crate::testing::{World, hash, name};

const DAY_MS: u64 = 24 * 3_600 * 1_000;

/// Lists all derived and recorded alerts, the most serious first.
pub(crate) fn of_state(state: &ClusterState) -> Vec<ActiveAlert> {
    for_reader(state, &Unrestricted, 0)
}

/// Returns the commands that raise and clear alerts at once, without damping.
pub(crate) fn due(state: &ClusterState, observed: &Observed, now_ms: u64) -> Vec<Command> {
    let change = |(kind, condition): (AlertKind, Condition)| {
        let says = match (condition, state.alerts.iter().any(|it| it.kind == kind)) {
            (Condition::Holds(says), false) => Some(says),
            (Condition::Absent | Condition::Obsolete, true) => None,
            _ => return None,
        };
        Some(Command::SetAlert { kind, says })
    };
    let conditions = conditions(state, observed, now_ms).into_iter();
    conditions.filter_map(change).collect()
}

/// Returns the volume of a new three-node cluster.
fn shared() -> VolumeId {
    World::new(3, 64).volume()
}

/// Builds the nodes' reports of whether they reach the volume `shared`.
fn heard(reaches: &[(u64, bool)]) -> Observed {
    let load = |reaches: bool| NodeLoad {
        volumes_down: (!reaches).then(shared).into_iter().collect(),
        ..NodeLoad::default()
    };
    let nodes = reaches.iter();
    Observed {
        nodes: nodes
            .map(|(node, reaches)| (NodeId(*node), load(*reaches)))
            .collect(),
        ..Observed::default()
    }
}

/// Applies all due changes and returns the active alerts.
fn look(world: &mut World, observed: &Observed, now_ms: u64) -> Vec<&'static str> {
    for _ in 0..3 {
        for command in due(&world.state, observed, now_ms) {
            world.done(command);
        }
    }
    assert_eq!(due(&world.state, observed, now_ms), Vec::new());
    let kinds = world.state.alerts.iter().map(|alert| alert.kind.as_str());
    kinds.collect()
}

#[test]
fn volume_alert_lasts_until_a_node_reaches_it() {
    let mut world = World::new(3, 1_024);
    let vm = world.running("a", 64, NodeId(1));
    let silent = heard(&[(1, false), (2, false), (3, false)]);
    assert_eq!(look(&mut world, &silent, 0), ["volume-silent"]);
    let shown = of_state(&world.state);
    assert!(shown[0].says.contains("1 running VM"), "{shown:?}");
    assert!(shown[0].since_ms > 0);
    // A new leader has no reports yet.
    assert_eq!(look(&mut world, &heard(&[]), 0), ["volume-silent"]);
    let one = heard(&[(1, false), (2, true), (3, true)]);
    assert_eq!(look(&mut world, &one, 0), ["path-lost"]);
    assert_eq!(look(&mut world, &heard(&[(1, true)]), 0), [""; 0]);
    let kinds: Vec<&str> = world.state.events.iter().map(|e| e.kind.as_str()).collect();
    assert!(kinds.ends_with(&["alert.over"]), "{kinds:?}");
    assert!(world.vm(vm).held.is_none());
}

#[test]
fn node_that_has_not_probed_a_volume_does_not_reach_it() {
    let mut world = World::new(3, 1_024);
    let after_boot = |reached: &[VolumeId]| {
        let mut observed = heard(&[(1, false), (2, true)]);
        let load = observed.nodes.get_mut(&NodeId(2)).unwrap();
        load.volumes_reached = Some(reached.iter().copied().collect());
        observed
    };
    assert_eq!(look(&mut world, &after_boot(&[]), 0), ["volume-silent"]);
    assert_eq!(look(&mut world, &after_boot(&[shared()]), 0), ["path-lost"]);
}

#[test]
fn network_alerts_follow_the_reports_from_level_4() {
    let mut world = World::new(2, 1_024);
    let reports = |down_ms: Option<u64>, trouble: Option<&str>| {
        let mut observed = heard(&[(1, true), (2, true)]);
        let load = observed.nodes.get_mut(&NodeId(2)).unwrap();
        load.uplinks.insert("br0".into(), down_ms);
        observed.link_trouble = trouble.map(String::from);
        observed
    };
    let (down, both) = (
        reports(Some(1), Some("down")),
        ["links-down", "uplink-down"],
    );
    world.state.level = 3;
    assert_eq!(look(&mut world, &down, 0), [""; 0]);
    world.state.level = 4;
    assert_eq!(look(&mut world, &down, 0), both);
    assert!(world.state.alerts[1].says.contains("br0 is down on n2"));
    // A new leader has heard only one node.
    assert_eq!(look(&mut world, &heard(&[(1, true)]), 0), both);
    assert_eq!(look(&mut world, &reports(Some(0), None), 0), [""; 0]);
}

#[test]
fn disk_alert_has_hysteresis() {
    let mut world = World::new(1, 1_024);
    let full = |permille| {
        let load = NodeLoad {
            disk_permille: permille,
            ..NodeLoad::default()
        };
        Observed {
            nodes: BTreeMap::from([(NodeId(1), load)]),
            ..Observed::default()
        }
    };
    let none = [""; 0];
    assert_eq!(look(&mut world, &full(899), 0), none);
    assert_eq!(look(&mut world, &full(900), 0), ["disk-full"]);
    assert_eq!(look(&mut world, &full(870), 0), ["disk-full"]);
    assert_eq!(look(&mut world, &full(849), 0), none);
}

#[test]
fn off_network_alert_blocks_migrations() {
    let mut world = World::new(2, 1_024);
    let off = |off_networks| {
        let load = NodeLoad {
            off_networks,
            ..NodeLoad::default()
        };
        Observed {
            nodes: BTreeMap::from([(NodeId(2), load)]),
            ..Observed::default()
        }
    };
    let none = [""; 0];
    let may = |world: &World| placement::on_networks(&world.state, &[NodeId(1), NodeId(2)]).is_ok();
    assert_eq!(look(&mut world, &off(true), 0), none, "none are set");
    world.settings(|settings| settings.migration_networks = "10.0.1.0/24".into());
    assert!(may(&world), "nobody has looked yet");
    assert_eq!(look(&mut world, &off(true), 0), ["off-migration-networks"]);
    assert!(!may(&world));
    assert_eq!(look(&mut world, &off(false), 0), none);
    assert!(may(&world));
    look(&mut world, &off(true), 0);
    world.settings(|settings| settings.migration_networks.clear());
    assert!(may(&world));
    assert_eq!(look(&mut world, &off(true), 0), none);
}

#[test]
fn token_alert_ends_at_expiry() {
    let mut world = World::new(1, 1_024);
    let made_ms = world.now_ms;
    for (id, days) in [("long", 90), ("short", 30)] {
        world.done(Command::CreateAccessToken {
            id: id.into(),
            user: name("ann"),
            role: Role::Operator,
            tags: [name("shop")].into(),
            secret_hash: hash(id),
            expires_at_ms: made_ms + days * DAY_MS,
        });
    }
    let expiring = |world: &mut World, day: u64| {
        look(world, &Observed::default(), made_ms + day * DAY_MS);
        let alerts = world.state.alerts.iter();
        let ends = alerts.filter_map(|alert| match &alert.kind {
            AlertKind::TokenEnds(id) => Some(id.clone()),
            _ => None,
        });
        ends.collect::<Vec<String>>()
    };
    assert_eq!(expiring(&mut world, 1), [""; 0]);
    assert_eq!(expiring(&mut world, 21), ["short"]);
    let advice = "token create ann --role operator --tag TAG";
    let alerts = of_state(&world.state);
    assert!(alerts.iter().any(|it| it.says.ends_with(advice)));
    assert_eq!(expiring(&mut world, 31), [""; 0]);
    assert_eq!(expiring(&mut world, 61), ["long"]);
    assert_eq!(expiring(&mut world, 91), [""; 0]);
}

#[test]
fn backup_alert_starts_after_an_hour() {
    let mut world = World::new(1, 1_024);
    let onto = |world: &mut World, volume: &str| {
        let mut settings = world.state.settings.clone();
        settings.backup_volume = volume.into();
        world.done(Command::SetSettings { settings });
    };
    let shared = world.state.volumes[&world.volume()].name.to_string();
    onto(&mut world, &shared);
    assert_eq!(of_backups(&world.state, 3_599_999), None);
    let fails = of_backups(&world.state, 3_600_000).unwrap();
    world.done(fails);
    assert!(of_state(&world.state)[0].says.contains(&shared));
    // A new leader has seen the failure only briefly.
    assert_eq!(of_backups(&world.state, 1), None);
    assert_eq!(look(&mut world, &Observed::default(), 0), ["backups-fail"]);
    let over = of_backups(&world.state, 0).unwrap();
    let alerting = world.state.clone();
    world.done(over);
    assert_eq!(world.state.alerts, []);
    world.state = alerting;
    onto(&mut world, "");
    assert_eq!(look(&mut world, &Observed::default(), 0), [""; 0]);
}

#[test]
fn two_drained_voters_raise_one_alert() {
    let mut world = World::new(3, 1_024);
    let voters = [1, 2, 3].map(NodeId).into();
    world.done(Command::Voters { voters });
    for (node, expected) in [(2, 0), (3, 1)] {
        let node = NodeId(node);
        let reason = String::new();
        world.done(Command::StartDrain {
            node,
            reason,
            with_storage: false,
        });
        world.done(Command::EndDrain { node });
        assert_eq!(of_state(&world.state).len(), expected);
    }
}

#[test]
fn stopping_a_vm_ends_the_alert_about_its_failed_starts() {
    for level in [2, 3, 4] {
        let mut world = World::new(1, 1_024);
        world.state.level = level;
        let (vm, node) = (world.create("db", 64), NodeId(1));
        while !world.vm(vm).is_held() {
            let expects = world.start(vm, node);
            world.done(Command::Release {
                vm,
                node,
                expects,
                reason: crate::ReleaseReason::StartFailed("no disk".into()),
            });
        }
        let is_alerted = |world: &World| {
            let alerts = of_state(&world.state);
            alerts.iter().any(|it| it.kind.starts_with("machine"))
        };
        assert!(is_alerted(&world));
        world.desire(vm, Desired::Stopped);
        assert!(!is_alerted(&world), "level {level}");
    }
}

#[test]
fn a_volume_of_removed_nodes_gets_advice_instead_of_a_silence_alert() {
    let mut world = World::new(3, 1_024);
    let (volume, node) = (world.volume(), NodeId(3));
    world.create("db", 64);
    world.state.volumes.get_mut(&volume).unwrap().nodes = [node].into();
    assert_eq!(
        look(&mut world, &heard(&[(3, false)]), 0),
        ["volume-silent"]
    );
    world.state.voters.remove(&node);
    world.done(Command::RemoveNode { node });
    assert_eq!(look(&mut world, &heard(&[]), 0), [""; 0]);
    let shown = of_state(&world.state);
    let advises = |it: &ActiveAlert| it.says.contains("clusterctl volume add shared");
    assert!(shown.iter().any(advises), "{shown:?}");
}

#[test]
fn the_token_of_a_sign_in_raises_no_alert() {
    let mut world = World::new(1, 1_024);
    let made_ms = world.now_ms;
    world.done(Command::CreateAccessToken {
        id: "session".into(),
        user: name("sso-ann"),
        role: Role::Admin,
        tags: BTreeSet::new(),
        secret_hash: hash("session"),
        expires_at_ms: made_ms + DAY_MS / 2,
    });
    let evening_ms = made_ms + 9 * 3_600_000;
    assert_eq!(look(&mut world, &Observed::default(), evening_ms), [""; 0]);
}

#[test]
fn each_fault_raises_one_alert_from_level_4() {
    let mut world = World::new(2, 1_024);
    let fault = |name: &str, text: &str| BTreeMap::from([(name.to_owned(), text.to_owned())]);
    let healthy = heard(&[(1, true), (2, true)]);
    let mut broken = healthy.clone();
    let load = broken.nodes.get_mut(&NodeId(2)).unwrap();
    load.failing_parts = fault("webhook", "no file; fix it");
    load.expiring_certificates = fault("web", "expired; renew it");
    world.state.level = 3;
    assert_eq!(look(&mut world, &broken, 0), [""; 0]);
    world.state.level = 4;
    broken.expiring_certificates = fault("CA", "expires; replace it");
    look(&mut world, &broken, 0);
    assert_eq!(
        Vec::from_iter(world.state.alerts.iter().map(|it| it.says.as_str())),
        [
            "webhook is failing on n2: no file; fix it",
            "CA expires; replace it",
            "web on n2 expired; renew it"
        ]
    );
    // A new leader has not heard n2 yet.
    let of_n2 = ["part-failing", "certificate-ends"];
    assert_eq!(look(&mut world, &heard(&[(1, true)]), 0), of_n2);
    assert_eq!(look(&mut world, &healthy, 0), [""; 0]);
}

#[test]
fn faults_leave_room_for_other_alerts() {
    let mut world = World::new(1, 1_024);
    world.state.level = 4;
    let observed = Observed {
        expiring_certificates: (0..300).map(|it| (it.to_string(), "ends".into())).collect(),
        ..Observed::default()
    };
    assert_eq!(look(&mut world, &observed, 0).len(), FAULT_ALERTS_MAX);
}

#[test]
fn reboots_of_a_drained_node_are_not_failures() {
    let (mut world, node) = (World::new(3, 1_024), NodeId(3));
    world.done(Command::StartDrain {
        node,
        reason: String::new(),
        with_storage: false,
    });
    world.done(Command::EndDrain { node });
    for boot in 10..20 {
        world.register(node, crate::ids::Incarnation(boot), 1_024);
        world.lose(node);
        assert_eq!(of_state(&world.state)[0].kind, "node-maintenance");
    }
    world.done(Command::Uncordon {
        node,
        failback: false,
    });
    assert_eq!(of_state(&world.state)[0].kind, "node-lost");
}

#[test]
fn a_silence_expires_or_is_ended() {
    let mut world = World::new(1, 1_024);
    let silence = |kind: &str, duration_s| {
        let kind = kind.to_owned();
        Command::Scheduling(crate::SchedulingCommand::Silence { kind, duration_s })
    };
    let active = |world: &World, now_ms| world.state.scheduling.silences_at(now_ms).count();
    world.refused(silence("", 86_401));
    world.done(silence("disk-full", 3_600));
    world.done(silence("node-lost", 60));
    let now_ms = world.state.events.back().unwrap().at_ms;
    assert_eq!(active(&world, now_ms), 2);
    assert_eq!(active(&world, now_ms + 60_000), 1);
    for (kind, left) in [("node-lost", 1), ("", 0)] {
        world.done(silence(kind, 0));
        assert_eq!(active(&world, now_ms), left);
    }
}
