//! The balancer with CPU histories: single decisions, and the overload, moves and steps on generated traces.

use std::collections::BTreeMap;

use serde_json::json;

use super::super::moves::Balancer;
use super::super::{MOVES_MAX, Trigger, plan};
use super::LATER_MS;
use crate::ids::VmId;
use crate::scheduling::demand::Average;
use crate::scheduling::description::{Description, VmDescription};
use crate::scheduling::history::{CpuHistory, SAMPLE_MS};

/// Nodes with 8 CPUs and 64 GiB. A VM is given by its node, its CPU demand and the standard deviation.
fn cluster(nodes: usize, vms: impl IntoIterator<Item = (usize, u32, u32)>) -> Description {
    let node = |at| json!({ "name": format!("n{at}"), "cpus": 8, "memory_mib": 65_536 });
    let vm = |(number, (at, milli, deviation)): (usize, (usize, u32, u32))| {
        json!({
            "name": format!("v{number}"), "node": format!("n{at}"), "vcpus": 2, "memory_mib": 2_048,
            "cpu_milli": milli, "cpu_deviation_milli": deviation,
        })
    };
    crate::json::decode_value(&json!({
        "settings": { "balance_auto": true },
        "nodes": (0..nodes).map(node).collect::<Vec<_>>(),
        "vms": vms.into_iter().enumerate().map(vm).collect::<Vec<_>>(),
    }))
    .unwrap()
}

/// Equal loads of 60 %, but only the VMs of the first node vary.
fn erratic_beside_steady() -> Description {
    let vms = (0..16).map(|number| (number / 8, 600, if number < 8 { 600 } else { 0 }));
    cluster(2, vms)
}

#[test]
fn erratic_vms_are_spread_although_the_loads_are_equal() {
    let (state, mut observed) = erratic_beside_steady().to_cluster().unwrap();
    let moves = plan(&state, &observed, LATER_MS).moves;
    assert_eq!(state.node_label(moves[0].from), "n0");
    assert!(moves[0].why.rule.contains("run out of CPU"), "{moves:?}");

    let (state, exported) = Description::of(&state, &observed).to_cluster().unwrap();
    assert_eq!(plan(&state, &exported, LATER_MS).moves, moves);
    observed.vm_cpu_estimates.clear();
    assert_eq!(plan(&state, &observed, LATER_MS).moves, []);
}

#[test]
fn overloaded_memory_takes_precedence() {
    // The steady node's memory is 84 % full, so it receives no erratic VM and gives up one of its own.
    let mut cluster = erratic_beside_steady();
    cluster.vms[8..]
        .iter_mut()
        .for_each(|vm| vm.memory_mib = 6_900);
    let (state, observed) = cluster.to_cluster().unwrap();
    let planned = plan(&state, &observed, LATER_MS);
    assert_eq!(state.node_label(planned.moves[0].from), "n1");
    assert!(
        planned.after.values().all(|fill| fill.memory <= 800),
        "{planned:?}"
    );
}

/// The outcome of a replay.
#[derive(Debug, Default)]
struct Outcome {
    /// Unserved demand, in thousandths of a CPU minute.
    overload: u32,
    /// The minute of each move.
    moves: Vec<u64>,
}

/// Replays the demand of each VM in each minute, on nodes that start with ten VMs each.
fn replay(
    nodes: usize,
    minutes: u64,
    with_history: bool,
    demand: impl Fn(usize, u64) -> u32,
) -> Outcome {
    let mut cluster = cluster(nodes, (0..nodes * 10).map(|vm| (vm % nodes, 0, 0)));
    let (mut state, mut observed) = cluster.to_cluster().unwrap();
    let ids: Vec<VmId> = state.vms.records().map(|it| it.id).collect();
    let mut records = vec![(Average::default(), CpuHistory::default()); ids.len()];
    let (mut trigger, mut moved_at_ms) = (Trigger::default(), BTreeMap::new());
    let mut outcome = Outcome::default();
    for minute in 0..minutes {
        observed.at_ms = (minute + 1) * SAMPLE_MS;
        observed.vm_cpu_estimates.clear();
        let mut loads = BTreeMap::<_, (u32, u32)>::new();
        for (number, (id, (average, history))) in ids.iter().zip(&mut records).enumerate() {
            let milli = demand(number, minute);
            average.record(milli, SAMPLE_MS, 180_000);
            history.record(milli);
            observed.vm_cpu_milli.insert(*id, average.value());
            let estimate = history.estimate(average.value()).filter(|_| with_history);
            observed
                .vm_cpu_estimates
                .extend(estimate.map(|it| (*id, it)));
            let load = loads
                .entry(state.vms[id].ownership.owner.unwrap())
                .or_default();
            *load = (load.0 + milli, load.1 + average.value());
        }
        for (node, (actual, smoothed)) in loads {
            outcome.overload += actual.saturating_sub(8_000);
            observed.nodes.entry(node).or_default().cpu_permille = (smoothed / 8) as u16;
        }
        if !trigger.is_due(&state, &observed, observed.at_ms) {
            continue;
        }
        let moves = plan(&state, &observed, observed.at_ms).moves;
        for planned in &moves {
            let is_moved = |vm: &&mut VmDescription| vm.name == state.vms[&planned.vm].name;
            let vm = cluster.vms.iter_mut().find(is_moved).unwrap();
            vm.node = Some(state.nodes[&planned.to].name.clone());
            moved_at_ms.insert(planned.vm, observed.at_ms);
            outcome.moves.push(minute);
        }
        if !moves.is_empty() {
            state = cluster.to_cluster().unwrap().0;
            for (vm, at_ms) in &moved_at_ms {
                state.vms.get_mut(vm).unwrap().moved_at_ms = *at_ms;
            }
        }
    }
    outcome
}

/// A number below 100 that looks random.
fn noise(vm: usize, time: u64) -> u32 {
    let mut bits = (vm as u64) << 32 | time;
    for _ in 0..3 {
        bits = (bits ^ bits >> 31).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    }
    ((bits >> 32) % 100) as u32
}

#[test]
fn a_history_lowers_the_overload_of_bursts_with_fewer_moves() {
    // A third of the VMs burst for five minutes at a time. They all start on the same two nodes.
    let demand = |vm: usize, minute: u64| match vm % 3 {
        0 if noise(vm, minute / 5) < 25 => 1_800,
        0 => 100,
        _ => 400 + noise(vm, minute),
    };
    let [with, without] = [true, false].map(|history| replay(6, 720, history, demand));
    let summary = [&with, &without].map(|it| (it.overload, it.moves.len()));
    assert!(with.overload * 3 <= without.overload * 2, "{summary:?}");
    assert!(with.moves.len() * 2 <= without.moves.len(), "{summary:?}");
}

#[test]
fn a_lasting_rise_is_relieved_within_minutes_and_a_steady_load_moves_nothing() {
    // After three hours, two VMs take their node from 50 % to 112 %, or only just over the threshold.
    for (risen_milli, minutes_max) in [(2_900, 7), (1_700, 23)] {
        let demand = |vm: usize, minute: u64| match vm {
            0 | 3 if minute >= 185 => risen_milli,
            _ => 350 + noise(vm, minute),
        };
        let moves = replay(3, 300, true, demand).moves;
        assert!((185..=185 + minutes_max).contains(&moves[0]), "{moves:?}");
        assert!(moves.len() <= 6, "{moves:?}");
    }
}

#[test]
fn the_steps_of_a_plan_grow_with_its_moves_and_not_with_all_pairs() {
    // Every tenth of 200 nodes has erratic VMs. A full search would compare 400,000 pairs for each move.
    let vms = (0..2_000).map(|vm| match vm % 100 {
        0..3 => (vm / 10, 500, 1_200),
        3..10 => (vm / 10, 500, 50),
        _ => (vm / 10, 300, 50),
    });
    let (state, observed) = cluster(200, vms).to_cluster().unwrap();
    let mut balancer = Balancer::new(&state, &observed, LATER_MS, MOVES_MAX);
    let before = balancer.budget.steps_left();
    balancer.run();
    let steps = before - balancer.budget.steps_left();
    let moves = balancer.into_moves().len() as u64;
    assert!(
        moves >= 20 && steps <= moves * 5_000,
        "{steps} steps for {moves} moves"
    );
}
