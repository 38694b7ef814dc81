//! Migrates VMs to end the violations of hard rules. The balancer takes care of soft ones.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use crate::ids::{NodeId, VmId};
use crate::replicated::command::Command;
use crate::replicated::state::{ClusterState, MigrationCause, RuleEffect, Vm};
use crate::scheduling::fleet::{Count, Fleet, Observed, VmDemand};
use crate::scheduling::moves::{self, Mobility};
use crate::scheduling::planner::{self, AllowedDisruption, PlacementRequest};
use crate::scheduling::rules::Violation;

/// The repairs that one pass tries, and the migrations for repairs that may be open at once.
const ATTEMPTS_MAX: usize = 256;
const OPEN_MAX: usize = 16;

/// The migrations that bring the given violations closer to an end.
pub(crate) fn next(
    state: &ClusterState,
    observed: &Observed,
    violations: &[Violation],
) -> Vec<Command> {
    let mut present = Fleet::new(state, observed, Count::Open);
    let mobility = Mobility::new(state, observed);
    let is_repair = |cause: &MigrationCause| {
        matches!(cause, MigrationCause::Repair | MigrationCause::MakeRoom(_))
    };
    let open = state
        .migrations
        .values()
        .filter(|known| known.is_open() && is_repair(&known.cause))
        .count();
    let (mut commands, mut attempts) = (Vec::new(), 0);
    for violation in violations {
        // A drain moves its VMs itself, and a migration in progress may yet fail.
        let is_busy = |(vm, node): &(VmId, NodeId)| {
            present.is_moving(*vm) || state.drains.get(node).is_some_and(|it| it.ended_at_ms == 0)
        };
        if open + commands.len() >= OPEN_MAX || violation.vms.iter().any(is_busy) {
            continue;
        }
        for items in options(&present, violation) {
            let vms = items.iter().filter_map(|item| item.vm);
            if attempts == ATTEMPTS_MAX
                || vms
                    .into_iter()
                    .any(|vm| mobility.obstacle(&present, vm).is_some())
            {
                continue;
            }
            attempts += 1;
            if let Some(found) = attempt(&mut present, &items, violation) {
                commands.extend(found);
                break;
            }
        }
    }
    commands
}

/// The sets of VMs whose migration would help, least disruptive first.
fn options<'s>(fleet: &Fleet<'s>, violation: &Violation) -> Vec<Vec<VmDemand<'s>>> {
    let mut vms: Vec<&'s Vm> = violation
        .vms
        .iter()
        .filter_map(|(vm, _)| fleet.state.vms.get(vm))
        .collect();
    if violation.effect != RuleEffect::Affinity {
        vms.sort_by_key(|vm| {
            (
                vm.spec.priority,
                fleet.observed.used_mib(vm),
                Reverse(vm.id),
            )
        });
        return vms
            .into_iter()
            .map(|vm| moves::unit_of(fleet, vm))
            .collect();
    }
    // The group follows the VM that moved last, because that move may be what an administrator asked for.
    vms.sort_by_key(|vm| {
        (
            Reverse(vm.moved_at_ms),
            Reverse(fleet.observed.used_mib(vm)),
        )
    });
    let mut nodes = BTreeSet::new();
    let anchors = vms
        .iter()
        .map(|vm| vm.ownership.owner)
        .filter(|node| nodes.insert(*node));
    let all_except = |anchor: Option<NodeId>| {
        let mut seen = BTreeSet::new();
        let others = vms.iter().filter(|vm| vm.ownership.owner != anchor);
        others
            .flat_map(|vm| moves::unit_of(fleet, vm))
            .filter(|item| seen.insert(item.id))
            .collect()
    };
    anchors.chain([None]).map(all_except).collect()
}

/// The commands for one option if it has a place. They may be none while room is being made.
fn attempt<'s>(
    present: &mut Fleet<'s>,
    items: &[VmDemand<'s>],
    violation: &Violation,
) -> Option<Vec<Command>> {
    let mut planned = present.clone();
    planned.detach(items);
    let plan = planner::place(
        &mut planned,
        &[PlacementRequest {
            items: items.to_vec(),
            disruption: AllowedDisruption::Migration,
        }],
    );
    let to = plan.placed.first()?.host;
    if present.disconnects(items, to) {
        return None;
    }
    let mut commands: Vec<Command> = plan
        .displacements
        .iter()
        .flat_map(|it| it.commands(present))
        .collect();
    let rule = format!("repair: its placement violates rule `{}`", violation.rule);
    commands.extend(
        moves::queue(present, items, to, &MigrationCause::Repair, &rule).unwrap_or_default(),
    );
    Some(commands)
}
