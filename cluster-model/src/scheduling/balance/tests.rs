//! Levels, gain, hysteresis, cooldown, rules and rest.

mod history;

use super::*;
use crate::replicated::settings::BalanceLevel;
use crate::replicated::state::Rule;
use crate::scheduling::admission::tolerates_one_loss;
use crate::scheduling::fleet::NodeLoad;
use crate::testing::{World, name};

const LATER_MS: u64 = 1 << 40;

fn moves(world: &World) -> Vec<(VmId, NodeId)> {
    plan(&world.state, &Observed::default(), LATER_MS)
        .moves
        .iter()
        .map(|found| (found.vm, found.to))
        .collect()
}

fn filled(level: BalanceLevel, used_mib: u64) -> (World, Vec<VmId>) {
    let mut world = World::new(2, 1_000);
    world.settings(|settings| settings.balance_level = level);
    let vms = (0..used_mib / 50)
        .map(|number| world.running(&format!("v{number}"), 50, NodeId(1)))
        .collect();
    (world, vms)
}

fn carry_out(world: &mut World, planned: &BalancePlan) {
    for found in &planned.moves {
        let (migration, _) = world.migrate(found.vm, found.to);
        world.cutover(migration);
        world.activate(found.vm);
    }
}

#[test]
fn higher_level_extends_the_lower_plan() {
    let mut lower = Vec::new();
    for (level, most) in [
        (BalanceLevel::Low, 650),
        (BalanceLevel::Medium, 550),
        (BalanceLevel::High, 450),
    ] {
        let (mut world, _) = filled(level, 900);
        let planned = plan(&world.state, &Observed::default(), LATER_MS);
        assert!(moves(&world).starts_with(&lower), "{level:?}");
        lower = moves(&world);
        assert_eq!(planned.after[&NodeId(1)].memory, most, "{level:?}");
        assert_eq!(
            (planned.moves[0].gain_permille, planned.moves[0].cost_mib),
            (50, 50)
        );
        carry_out(&mut world, &planned);
        assert_eq!(
            plan(&world.state, &Observed::default(), LATER_MS).nodes,
            planned.after
        );
    }
}

#[test]
fn no_move_takes_the_room_that_a_failover_needs() {
    let mut world = World::new(3, 1_000);
    world.running("big", 750, NodeId(1));
    let small = world.running("small", 100, NodeId(1));
    world.running("b", 200, NodeId(2));
    world.running("c", 500, NodeId(3));
    assert_eq!(moves(&world), [(small, NodeId(3))]);
    let planned = plan(&world.state, &Observed::default(), LATER_MS);
    carry_out(&mut world, &planned);
    assert_eq!(tolerates_one_loss(&world.state), Ok(()));
}

#[test]
fn it_runs_once_a_new_node_or_an_overload_has_lasted() {
    let (mut world, _) = filled(BalanceLevel::Low, 500);
    world.settings(|settings| settings.balance_auto = true);
    let (mut trigger, mut now_ms) = (Trigger::default(), 0);
    // The seconds until it is due, within ten minutes.
    let mut wait = |world: &World, cpu_permille: &dyn Fn(u64) -> u16| {
        (0..600).find(|second| {
            now_ms += 1_000;
            let load = NodeLoad {
                cpu_permille: cpu_permille(*second),
                ..NodeLoad::default()
            };
            let observed = Observed {
                nodes: [(NodeId(1), load)].into(),
                ..Observed::default()
            };
            trigger.is_due(&world.state, &observed, now_ms)
        })
    };
    assert_eq!(wait(&world, &|_| 0), Some(180), "a new leader");
    assert_eq!(
        wait(&world, &|second| if second % 200 < 150 { 900 } else { 0 }),
        None,
        "bursts"
    );
    assert_eq!(wait(&world, &|_| 900), Some(180), "sustained overload");
    world.lose(NodeId(2));
    world.register(NodeId(2), crate::Incarnation(1), 1_000);
    assert_eq!(wait(&world, &|_| 0), Some(180), "a node that returns");
}

#[test]
fn cpu_load_moves_the_busy_vm() {
    let mut world = World::new(2, 10_000);
    let quiet = world.running("quiet", 200, NodeId(1));
    let busy = world.running("busy", 100, NodeId(1));
    let observed = Observed {
        nodes: [(
            NodeId(1),
            NodeLoad {
                cpu_permille: 900,
                ..NodeLoad::default()
            },
        )]
        .into(),
        vm_cpu_milli: [(busy, 3_000), (quiet, 100)].into(),
        ..Observed::default()
    };
    let planned = plan(&world.state, &observed, LATER_MS);
    assert_eq!(planned.moves.len(), 1, "{planned:?}");
    assert_eq!(
        (planned.moves[0].vm, planned.moves[0].gain_permille),
        (busy, 375)
    );
}

#[test]
fn cooldown_rules_and_capacity_block_moves() {
    let (mut world, vms) = filled(BalanceLevel::Low, 850);
    let left_alone = |world: &World, now_ms, words: &str| {
        let planned = plan(&world.state, &Observed::default(), now_ms);
        assert_eq!(planned.moves, vec![]);
        assert!(
            planned
                .left_alone
                .iter()
                .all(|left| left.reason.contains(words)),
            "{planned:?}"
        );
        assert_eq!(planned.left_alone.len(), vms.len());
    };
    let mut pinned = world.clone();
    for (number, &vm) in vms.iter().enumerate() {
        pinned.done(Command::SetRule {
            name: name(&format!("r{number}")),
            rule: Some(Rule::PossibleOwners {
                vm,
                nodes: [NodeId(1)].into(),
            }),
        });
    }
    left_alone(&pinned, LATER_MS, "rule");
    let mut full = world.clone();
    full.running("filler", 800, NodeId(2));
    left_alone(&full, LATER_MS, "no migration would lower");
    let mut unwilling = world.clone();
    for vm in unwilling.state.vms.values_mut() {
        vm.spec.scheduling.auto_migrate = false;
    }
    left_alone(&unwilling, LATER_MS, "turned off");
    for vm in world.state.vms.values_mut() {
        vm.moved_at_ms = world.now_ms;
    }
    left_alone(&world, world.now_ms + 1_000, "cooldown");
}

#[test]
fn a_balanced_cluster_stays_at_rest() {
    // Carried out again and again, without cooldown: it comes to rest, and nothing goes back and forth.
    for level in [BalanceLevel::Low, BalanceLevel::Medium, BalanceLevel::High] {
        let mut world = World::new(4, 1_000);
        world.settings(|settings| {
            settings.balance_level = level;
            settings.migrations_out_max = 64;
            settings.migrations_in_max = 64;
        });
        for number in 0..9 {
            world.running(&format!("v{number}"), 40 + number * 15, NodeId(1));
        }
        let mut moved: BTreeMap<VmId, u32> = BTreeMap::new();
        let mut rounds = 0;
        loop {
            let planned = plan(&world.state, &Observed::default(), LATER_MS);
            if planned.moves.is_empty() {
                break;
            }
            rounds += 1;
            assert!(rounds < 20, "{level:?} never rests");
            for found in planned.moves {
                *moved.entry(found.vm).or_default() += 1;
                let (migration, _) = world.migrate(found.vm, found.to);
                world.cutover(migration);
                world.activate(found.vm);
            }
        }
        assert!(
            moved.values().all(|&times| times == 1),
            "{level:?}: {moved:?}"
        );
        let threshold = plan(&world.state, &Observed::default(), LATER_MS).threshold_permille;
        assert!(
            plan(&world.state, &Observed::default(), LATER_MS)
                .nodes
                .values()
                .all(|fill| fill.worst() <= threshold),
            "{level:?}"
        );
    }
}

#[test]
fn overcommitted_memory_counts_until_a_host_is_short_of_memory() {
    let mut world = World::new(2, 1_000);
    world.settings(|it| {
        (it.memory_overcommit_percent, it.balance_level) = (200, BalanceLevel::High);
    });
    for number in 0..18 {
        world.running(&format!("v{number}"), 100, NodeId(1));
    }
    let planned = plan(&world.state, &Observed::default(), LATER_MS);
    assert_eq!(planned.nodes[&NodeId(1)].memory, 900, "of 2,000 MiB");
    assert!(planned.after[&NodeId(1)].memory <= 550);
    let pressed = NodeLoad {
        memory_pressure_permille: 1_000,
        ..NodeLoad::default()
    };
    let observed = Observed {
        nodes: [(NodeId(2), pressed)].into(),
        ..Observed::default()
    };
    let cautious = plan(&world.state, &observed, LATER_MS);
    assert!(cautious.moves.len() < planned.moves.len());
    carry_out(&mut world, &planned);
}
