//! Tests that VMs leave failed uplinks, and that no plan sends them there.

use super::*;
use crate::replicated::state::NicSpec;
use crate::scheduling::fleet::NodeLoad;
use crate::scheduling::ladder::Ladder;
use crate::scheduling::{admission, balance, health, moves};

const UP: Option<u64> = None;
const DOWN: Option<u64> = Some(30_000);

fn world() -> World {
    let mut world = World::new(3, 1_000);
    world.settings(|it| it.uplink_wait_s = 30);
    world
}

fn connected(world: &World, memory_mib: u64, change: impl FnOnce(&mut VmSpec)) -> VmSpec {
    sized(memory_mib, |spec| {
        spec.nics.push(NicSpec {
            bridge: "br0".into(),
            mac: format!("52:54:00:00:00:{:02x}", world.state.vms.len()),
            ..NicSpec::default()
        });
        change(spec);
    })
}

fn run(world: &mut World, label: &str, mib: u64, change: impl FnOnce(&mut VmSpec)) -> VmId {
    world.running_with(label, connected(world, mib, change), N1)
}

fn reports(world: &World, uplinks: [Option<u64>; 3]) -> Observed {
    let load = |uplink| NodeLoad {
        uplinks: [("br0".to_owned(), uplink)].into(),
        ..NodeLoad::default()
    };
    Observed {
        nodes: [N1, N2, N3].into_iter().zip(uplinks.map(load)).collect(),
        ..world.observed()
    }
}

/// Applies one pass of the ladder, and returns its migrations.
fn optimize(world: &mut World, observed: &Observed) -> Vec<(VmId, NodeId)> {
    let mut moves = Vec::new();
    for command in Ladder::default().look(&world.state, observed, 0) {
        if let Command::QueueMigration { vm, to, .. } = &command {
            moves.push((*vm, *to));
        }
        world.done(command);
    }
    moves
}

fn moves_with(world: &mut World, uplinks: [Option<u64>; 3]) -> Vec<(VmId, NodeId)> {
    let observed = reports(world, uplinks);
    optimize(world, &observed)
}

#[test]
fn a_vm_leaves_after_the_wait_and_only_for_a_working_uplink() {
    let mut world = world();
    let vm = run(&mut world, "web", 100, |_| {});
    assert_eq!(moves_with(&mut world, [Some(29_999), UP, UP]), []);
    assert_eq!(moves_with(&mut world, [DOWN, Some(0), DOWN]), []);
    let mut doubtful = reports(&world, [DOWN, UP, UP]);
    doubtful.nodes.remove(&N2);
    doubtful.silent.insert(N3);
    assert_eq!(optimize(&mut world, &doubtful), []);
    assert_eq!(moves_with(&mut world, [DOWN, Some(1), UP]), [(vm, N3)]);
    assert_eq!(moves_with(&mut world, [DOWN, UP, UP]), []);
}

#[test]
fn settings_and_rules_keep_vms_in_place() {
    let mut world = world();
    run(&mut world, "manual", 64, |it| {
        it.scheduling.auto_migrate = false
    });
    let pinned = run(&mut world, "pinned", 64, |_| {});
    world.set_rule("here", only_on(&[pinned], &[N1]));
    world.running("offline", 64, N1);
    let unplugged = run(&mut world, "unplugged", 64, |_| {});
    world.state.vms.get_mut(&unplugged).unwrap().spec.nics[0].link_down = true;
    assert_eq!(moves_with(&mut world, [DOWN, UP, UP]), []);
    run(&mut world, "web", 64, |_| {});
    world.settings(|it| it.uplink_wait_s = 0);
    assert_eq!(moves_with(&mut world, [DOWN, UP, UP]), []);
}

#[test]
fn the_most_important_group_gets_the_capacity() {
    let mut world = world();
    world.running("other", 500, N2);
    run(&mut world, "minor", 300, |it| it.priority = 1);
    let major = run(&mut world, "major", 200, |it| it.priority = 900);
    let partner = world.running("partner", 200, N1);
    world.set_rule("together", rule(RuleEffect::Affinity, &[major, partner]));
    let moves = moves_with(&mut world, [DOWN, UP, DOWN]);
    assert_eq!(moves, [(major, N2), (partner, N2)]);
}

#[test]
fn uplinks_that_fail_in_turn_move_a_vm_ever_more_rarely() {
    let mut world = world();
    let vm = run(&mut world, "web", 100, |_| {});
    let mut moves = 0;
    for _ in 0..120 {
        let uplinks = match world.node_of(vm) {
            Some(N1) => [DOWN, UP, DOWN],
            _ => [UP, DOWN, DOWN],
        };
        moves += moves_with(&mut world, uplinks).len();
        world.act();
        world.now_ms += 30_000;
    }
    assert!((3..=7).contains(&moves), "{moves} in an hour");
}

#[test]
fn a_failed_migration_is_retried_after_a_pause() {
    let mut world = world();
    let vm = run(&mut world, "web", 100, |_| {});
    assert_eq!(moves_with(&mut world, [DOWN, UP, DOWN]), [(vm, N2)]);
    world.abort(world.state.open_migration(vm).unwrap().id);
    assert_eq!(moves_with(&mut world, [DOWN, UP, DOWN]), []);
    world.now_ms += 61_000;
    assert_eq!(moves_with(&mut world, [DOWN, UP, DOWN]), [(vm, N2)]);
}

#[test]
fn starts_drains_and_requests_prefer_a_working_uplink() {
    let mut world = world();
    world.running("other", 500, N3);
    let old = run(&mut world, "old", 100, |_| {});
    let new = world.create_with("new", connected(&world, 100, |_| {}));
    let observed = reports(&world, [DOWN, Some(0), UP]);
    let requested = moves::group_move(&world.state, &observed, world.vm(old), None, None);
    assert_eq!(requested.unwrap().choice.node, N3);
    world.drain(&[N1]);
    world.schedule(&observed);
    world.act();
    assert_eq!([old, new].map(|vm| world.node_of(vm)), [Some(N3); 2]);

    let last = world.create_with("last", connected(&world, 600, |_| {}));
    world.schedule(&observed);
    assert_eq!(world.node_of(last), Some(N2));
}

#[test]
fn the_balancer_avoids_failed_uplinks() {
    let mut world = world();
    for label in ["a", "b", "c"] {
        run(&mut world, label, 300, |_| {});
    }
    let destinations = |uplinks| {
        let plan = balance::plan(&world.state, &reports(&world, uplinks), u64::MAX);
        plan.moves.iter().map(|it| it.to).collect::<BTreeSet<_>>()
    };
    assert_eq!(destinations([UP, DOWN, UP]), [N3].into());
    assert_eq!(destinations([UP, DOWN, Some(0)]), [].into());
}

const LATE: Option<u64> = Some(40_000);

#[test]
fn a_vm_restarts_when_its_migration_fails() {
    let mut world = world();
    let vm = run(&mut world, "web", 100, |_| {});
    assert_eq!(moves_with(&mut world, [LATE, UP, DOWN]), [(vm, N2)]);
    moves_with(&mut world, [LATE, UP, DOWN]);
    world.abort(world.state.open_migration(vm).unwrap().id);
    moves_with(&mut world, [LATE; 3]);
    assert!(!world.vm(vm).leaves);
    moves_with(&mut world, [LATE, UP, DOWN]);
    assert!(world.vm(vm).leaves);
}

#[test]
fn a_vm_restarts_only_after_its_third_cutover_timeout() {
    let mut world = world();
    let vm = run(&mut world, "web", 100, |_| {});
    for _ in 0..3 {
        assert_eq!(moves_with(&mut world, [LATE, UP, DOWN]), [(vm, N2)]);
        world.now_ms += 360_000;
        world.done(Command::AbortMigration {
            migration: world.state.open_migration(vm).unwrap().id,
            reason: crate::ownership::CUTOVER_TIMED_OUT.into(),
        });
        assert_eq!(moves_with(&mut world, [LATE, UP, DOWN]), []);
        assert!(!world.vm(vm).leaves);
        world.now_ms += 6_000;
    }
    moves_with(&mut world, [LATE, UP, DOWN]);
    assert!(world.vm(vm).leaves);
}

#[test]
fn a_migration_gets_ten_minutes_even_after_a_long_shared_outage() {
    let (mut world, mut ladder) = (world(), Ladder::default());
    let vm = run(&mut world, "web", 100, |_| {});
    for (minute, other) in [(1, DOWN), (20, UP), (21, UP), (30, UP), (31, UP)] {
        let now_ms = minute * 60_000;
        let observed = reports(&world, [Some(now_ms), other, DOWN]);
        for command in ladder.look(&world.state, &observed, now_ms) {
            world.done(command);
        }
        assert_eq!(world.vm(vm).leaves, minute == 31);
    }
}

#[test]
fn capacity_behind_a_failed_uplink_is_no_reserve() {
    let mut world = world();
    world.done(Command::Voters {
        voters: [N1, N2, N3].into(),
    });
    run(&mut world, "web", 600, |_| {});
    world.running("other", 600, N2);
    let problem = |uplinks| admission::assess(&world.state, &reports(&world, uplinks)).one_loss;
    assert_eq!(problem([UP, DOWN, UP]), None);
    assert_eq!(problem([DOWN; 3]), None);
    let text = problem([UP, UP, DOWN]).unwrap();
    assert!(
        text.contains("web") && text.contains("uplink of bridge br0"),
        "{text}"
    );
}

#[test]
fn an_isolated_node_keeps_only_the_vms_that_can_send_or_must_stay() {
    let mut world = world();
    world.settings(|it| it.storage_leases = true);
    let web = run(&mut world, "web", 100, |_| {});
    let fixed = run(&mut world, "fixed", 100, |it| it.failover = false);
    let router = run(&mut world, "router", 100, |it| {
        it.nics.push(NicSpec {
            bridge: "br1".into(),
            mac: "52:54:00:00:01:00".into(),
            ..NicSpec::default()
        });
    });
    world.done(Command::Scheduling(
        crate::SchedulingCommand::NodeIsolated {
            node: N1,
            incarnation: world.state.nodes[&N1].incarnation,
            is_alive: true,
            keep: [web, fixed, router].into(),
            why: Default::default(),
        },
    ));
    let mut observed = reports(&world, [LATE, UP, UP]);

    observed.isolated.extend(observed.nodes.remove_entry(&N1));
    let why = health::impairment(&world.state, &observed, world.vm(fixed));
    assert_eq!(why.unwrap(), "the uplink of bridge br0 is down");
    assert_eq!(optimize(&mut world, &observed), []);
    assert_eq!(
        [web, fixed, router].map(|vm| world.vm(vm).ownership.owner),
        [None, Some(N1), Some(N1)]
    );
}
