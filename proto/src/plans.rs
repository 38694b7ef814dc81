//! Runs the planners and converts their results to API messages, for the daemon and for `clusterctl plan`.

mod drain;
mod ha;

use std::collections::BTreeMap;

use cluster_model::scheduling::balance::{self, Fill};
use cluster_model::scheduling::capacity;
use cluster_model::scheduling::forecast::{Forecast, Work};
use cluster_model::{BalanceLevel, ClusterState, NodeId, Observed, Why, counted};

pub use self::drain::{drain_move, drain_plans};
pub use self::ha::{UnknownTarget, ha_simulation, ha_status};
use crate::admin::{BalanceMove, BalancePlan, CapacityReply};

/// The VMs that a plan lists as not moved.
const LEFT_ALONE_MAX: usize = 10;

fn explain(why: &Why) -> String {
    let inputs = why.inputs.iter().filter(|(name, _)| *name != "chosen");
    let inputs: Vec<String> = inputs
        .map(|(name, value)| format!("{name}: {value}"))
        .collect();
    if inputs.is_empty() {
        why.rule.clone()
    } else {
        format!("{} ({})", why.rule, inputs.join("; "))
    }
}

/// Counts the additional QEMU VMs of this size that fit.
pub fn capacity(
    state: &ClusterState,
    observed: &Observed,
    vcpus: u32,
    memory_mib: u64,
) -> CapacityReply {
    let found = capacity::capacity(state, observed, vcpus, memory_mib);
    CapacityReply {
        footprint_mib: found.footprint_mib,
        with_reserve: found.with_reserve,
        without_reserve: found.nodes.iter().map(|(_, count)| count).sum(),
        nodes: found
            .nodes
            .iter()
            .map(|(node, count)| (state.node_label(*node), *count))
            .collect(),
    }
}

/// The difference between the highest and the lowest load, where 1 is full load.
fn imbalance(nodes: &BTreeMap<NodeId, Fill>) -> f64 {
    let loads = || nodes.values().map(|fill| fill.worst());
    f64::from(loads().max().unwrap_or(0) - loads().min().unwrap_or(0)) / 1_000.0
}

/// A plan of the balancer.
pub fn balance_plan(
    state: &ClusterState,
    observed: &Observed,
    plan: &balance::BalancePlan,
) -> BalancePlan {
    let forecast = Forecast::of(state).with_link_speed(observed);
    let moves = plan.moves.iter().map(|planned| {
        let work = state
            .vms
            .get(&planned.vm)
            .map(|vm| Work::of(state, observed, vm, planned.to, None));
        BalanceMove {
            vm: state.vm_label(planned.vm),
            from: state.node_label(planned.from),
            to: state.node_label(planned.to),
            gain: f64::from(planned.gain_permille) / 1_000.0,
            cost_ms: forecast.migration_ms(state, planned.from, &work.unwrap_or_default()),
            why: explain(&planned.why),
        }
    });
    let left_alone = plan
        .left_alone
        .iter()
        .take(LEFT_ALONE_MAX)
        .map(|left| BalanceMove {
            vm: state.vm_label(left.vm),
            from: state.node_label(left.node),
            why: left.reason.clone(),
            ..BalanceMove::default()
        });
    BalancePlan {
        automatic: state.settings.balance_auto,
        level: match state.settings.balance_level {
            BalanceLevel::Low => "low",
            BalanceLevel::Medium => "medium",
            BalanceLevel::High => "high",
        }
        .into(),
        imbalance_before: imbalance(&plan.nodes),
        imbalance_after: imbalance(&plan.after),
        moves: moves.collect(),
        left_alone: left_alone.collect(),
        verdict: verdict(state, plan),
        started: false,
    }
}

fn verdict(state: &ClusterState, plan: &balance::BalancePlan) -> String {
    if !plan.moves.is_empty() {
        return counted(plan.moves.len(), "move");
    }
    let percent = plan.threshold_permille / 10;
    let over = plan
        .nodes
        .iter()
        .filter(|(_, fill)| fill.worst() > plan.threshold_permille);
    let over: Vec<String> = over.map(|(node, _)| state.node_label(*node)).collect();
    match over.as_slice() {
        [] => format!("no node is over {percent} %"),
        [one] => format!("{one} is over {percent} %, and no migration would help"),
        many => format!(
            "{} are over {percent} %, and no migration would help",
            many.join(", ")
        ),
    }
}
