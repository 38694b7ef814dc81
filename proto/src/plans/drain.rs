//! Converts the plans of drains and failbacks to API messages.

use std::collections::BTreeSet;

use cluster_model::cluster::quorum::may_power_off_without;
use cluster_model::scheduling::drain::{self, Method, PlannedVm, Step};
use cluster_model::scheduling::forecast::{Forecast, Work};
use cluster_model::{ClusterState, MigrationOptions, NodeId, Observed, Rejection};

use super::explain;
use crate::admin::{DrainMove, DrainPlan};

/// The plans for draining these nodes together, in the order of their IDs.
///
/// # Errors
/// A node does not exist.
pub fn drain_plans(
    state: &ClusterState,
    observed: &Observed,
    nodes: &BTreeSet<NodeId>,
    with_storage: bool,
) -> Result<Vec<DrainPlan>, Rejection> {
    let forecast = Forecast::of(state).with_link_speed(observed);
    let preview = drain::preview(state, observed, nodes, with_storage, &forecast)?;
    let moves = |vms: &[PlannedVm]| -> Vec<DrainMove> {
        vms.iter()
            .filter_map(|vm| drain_move(state, observed, &forecast, vm))
            .collect()
    };
    let plans = preview.plans.iter().map(|plan| {
        let (predicted_min_ms, predicted_max_ms) = forecast.range_ms(plan.predicted_ms);
        let staying = plan
            .machines
            .iter()
            .filter(|vm| matches!(vm.step, Step::Stays { .. }));
        DrainPlan {
            node: state.node_label(plan.node),
            moves: moves(&plan.machines),
            making_room: moves(&plan.making_room),
            cannot_move: u32::try_from(staying.count()).unwrap_or(u32::MAX),
            predicted_ms: plan.predicted_ms,
            predicted_min_ms,
            predicted_max_ms,
            predicted_from: forecast.basis(),
            power_off: may_power_off_without(state, plan.node, &observed.silent)
                .err()
                .unwrap_or_default(),
            ..DrainPlan::default()
        }
    });
    let mut plans: Vec<DrainPlan> = plans.collect();
    let names = |nodes: &mut dyn Iterator<Item = &NodeId>| {
        nodes
            .map(|node| state.node_label(*node))
            .collect::<Vec<_>>()
            .join(", ")
    };
    if let Some(first) = plans.first_mut() {
        if !preview.unprotected.is_empty() {
            let lost = names(&mut preview.unprotected.iter());
            first.warnings.push(format!(
                "after the drain, the cluster could not restart all VMs if it lost {lost}"
            ));
        }
        let voters = state.voters.intersection(nodes).count();
        if nodes.len() > 1 && voters > 0 && voters * 2 >= state.voters.len() {
            let voters = names(&mut state.voters.intersection(nodes));
            first.warnings.push(format!(
                "powering off {voters} together would lose the quorum"
            ));
        }
    }
    Ok(plans)
}

/// One VM of a plan; `None` if the VM no longer exists.
pub fn drain_move(
    state: &ClusterState,
    observed: &Observed,
    forecast: &Forecast,
    planned: &PlannedVm,
) -> Option<DrainMove> {
    let vm = state.vms.get(&planned.vm)?;
    let row = |how: &str, why: String| DrainMove {
        vm: vm.name.to_string(),
        how: how.into(),
        why,
        ..DrainMove::default()
    };
    let live = |to: NodeId, predicted_ms, why| DrainMove {
        to: state.node_label(to),
        predicted_ms,
        predicted_blackout_ms: MigrationOptions::default()
            .in_force(vm, state)
            .blackout_max_ms()
            .into(),
        ..row("live", why)
    };
    Some(match &planned.step {
        Step::Move {
            method: Method::Live,
            to,
            predicted_ms,
            why,
        } => live(*to, *predicted_ms, explain(why)),
        Step::Move {
            method: Method::Shutdown,
            to,
            why,
            ..
        } => DrainMove {
            to: state.node_label(*to),
            ..row("shutdown", explain(why))
        },
        Step::Moving { to } => {
            let work = Work::of(state, observed, vm, *to, None);
            live(
                *to,
                forecast.migration_ms(state, vm.ownership.owner?, &work),
                "already migrating".into(),
            )
        }
        Step::Stops { reason } => row("shutdown", format!("it stays off for now: {reason}")),
        Step::Later { reason } => row("later", reason.clone()),
        Step::Stays { reason } => row("none", reason.clone()),
    })
}
