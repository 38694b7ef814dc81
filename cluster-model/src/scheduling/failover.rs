//! Chooses nodes for the VMs that should run and have no owner.
//!
//! One plan covers first starts, restarts after a crash and failovers. It places all waiting VMs, including those that
//! the start order holds back, so that an early start never takes the only place of a later one.

mod assignment;
mod pacing;
mod reservations;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

pub use self::assignment::GUARDED_VMS_MAX;
pub(crate) use self::assignment::{assign, waiting};
use self::pacing::Pacing;
use crate::ids::{NodeId, VmId};
use crate::replicated::apply::{DETAIL_BYTES_MAX, clip};
use crate::replicated::command::{Command, SchedulingCommand};
use crate::replicated::event::{Event, Object, Severity, Why};
use crate::replicated::state::{ClusterState, Desired, OwnershipCause, Vm};
use crate::scheduling::fleet::{Count, Fleet, Observed};
use crate::scheduling::placement::{explain_choice, forbidding_rule};
use crate::scheduling::planner::AllowedDisruption;
use crate::text::worded;

/// The starts that one pass proposes at most. The next pass sees their result.
pub const STARTS_MAX: usize = 256;
/// The notes that one pass writes at most, so that they do not push all other events out of the history.
pub const NOTES_MAX: usize = 256;
/// The event kind that explains why a VM cannot start.
pub const HELD_KIND: &str = "failover.held";
/// The event kind that explains why a placed VM has not started yet.
const DEFERRED_KIND: &str = "failover.deferred";
/// A failover's summary is logged after this long, even if VMs are still starting or waiting for a fence.
const REPORT_MS_MAX: u64 = 900_000;

/// The node that the last pass chose for each VM that it could not start yet.
pub(crate) type PlannedHosts = BTreeMap<VmId, NodeId>;

/// Returns the commands that start waiting VMs, the most important first. Each VM that must keep waiting gets a note,
/// unless that would repeat its last one.
pub fn plan(state: &ClusterState, observed: &Observed) -> Vec<Command> {
    next(state, observed, &mut PlannedHosts::new())
}

/// [`plan`], which keeps to the previous pass's plan while that is valid.
pub(crate) fn next(
    state: &ClusterState,
    observed: &Observed,
    planned_hosts: &mut PlannedHosts,
) -> Vec<Command> {
    let waiting = waiting(state);
    if waiting.is_empty() {
        planned_hosts.clear();
        return close_reports(state, observed, planned_hosts);
    }
    let mut present = Fleet::new(state, observed, Count::Open);
    let mut planned = present.clone();
    let assignment = assign(
        &mut planned,
        &waiting,
        planned_hosts,
        AllowedDisruption::Preemption,
    );
    let hosts = assignment.plan.hosts();
    *planned_hosts = hosts
        .iter()
        .map(|(vm, at)| (*vm, present.node_id(*at)))
        .collect();

    let displacements = assignment.plan.displacements.iter();
    let mut commands: Vec<Command> = displacements
        .flat_map(|it| it.commands(&mut present))
        .collect();
    let mut pacing = Pacing::new(
        state,
        observed,
        waiting
            .iter()
            .copied()
            .filter(|vm| hosts.contains_key(&vm.id)),
    );
    let mut notes = Notes::new(state);
    let (mut starts, mut blocked) = (0, Vec::new());
    for vm in pacing.queue(&waiting) {
        let Some(&at) = hosts.get(&vm.id).filter(|_| starts < STARTS_MAX) else {
            continue;
        };
        let (item, node) = (present.item(vm), present.node_id(at));
        if let Some(reason) = state.comparison_wait(vm) {
            let why = Why::rule("a VM starts after its record has been compared with its files");
            notes.add(vm, DEFERRED_KIND, &reason, why);
        } else if state.replica_wait(vm).is_some() {
            // This usually takes milliseconds, and `why_not_running` has the reason otherwise.
        } else if observed.awaiting_peers.contains(&vm.id) {
            let why = Why::rule(
                "a new leader waits up to 30 s to learn whether a replica has taken over",
            );
            notes.add(
                vm,
                DEFERRED_KIND,
                "the cluster of its replica has not answered yet",
                why,
            );
        } else if let Some(runner) = state.preparation_runner(vm) {
            let reason = format!("{} is preparing its disks", state.node_label(runner));
            let why = Why::rule("a VM starts after its disks have been created");
            notes.add(vm, DEFERRED_KIND, &reason, why);
        } else if let Some(earlier) = pacing.predecessor(vm) {
            let reason = format!("{} comes before it in the start order", earlier.name);
            notes.add(
                vm,
                DEFERRED_KIND,
                &reason,
                Why::rule("a VM starts after those with a lower start order are ready"),
            );
        } else if !present.fits(&item, at) || forbidding_rule(state, vm, node).is_some() {
            blocked.push(vm);
            let reason = format!(
                "it starts on {} when other VMs have moved",
                state.node_label(node)
            );
            notes.add(
                vm,
                DEFERRED_KIND,
                &reason,
                Why::rule("no node has a place for it yet"),
            );
        } else if pacing.take_slot(vm, node) {
            commands.push(Command::StartVm {
                vm: vm.id,
                node,
                expects: vm.ownership.token,
                why: explain_choice(&present, &item, node, rule(vm))
                    .with("priority", vm.spec.priority),
            });
            present.promise_start(vm, node);
            starts += 1;
        }
    }
    let mut unplaced: Vec<&Vm> = waiting
        .into_iter()
        .filter(|vm| !hosts.contains_key(&vm.id))
        .collect();
    blocked.extend_from_slice(&unplaced);
    blocked.retain(|vm| vm.ownership.cause == OwnershipCause::NodeLost);
    commands.extend(reservations::reclaim(state, observed, &blocked));
    unplaced.sort_by_key(|vm| notes.last(vm).is_some());
    for vm in unplaced.into_iter().take(NOTES_MAX) {
        let refusal = assignment.refusal(&planned, vm);
        notes.add(
            vm,
            HELD_KIND,
            &format!("no node can run it: {}", refusal.reasons),
            refusal.why,
        );
    }
    commands.extend(notes.commands);
    commands.extend(close_reports(state, observed, planned_hosts));
    commands
}

/// Closes each failover none of whose VMs is about to run.
fn close_reports(
    state: &ClusterState,
    observed: &Observed,
    planned_hosts: &PlannedHosts,
) -> Vec<Command> {
    let is_underway = |vm: &VmId| {
        planned_hosts.contains_key(vm)
            || state
                .vms
                .get(vm)
                .is_some_and(|vm| vm.ownership.owner.is_some() || vm.unfenced.is_some())
    };
    let open = state
        .scheduling
        .failovers
        .iter()
        .filter(|report| !report.closed);
    open.filter(|report| {
        let mut down = report.vms.iter().filter(|(_, restart)| restart.is_none());
        !down.any(|(vm, _)| is_underway(vm)) || observed.elapsed_ms(report.at_ms) > REPORT_MS_MAX
    })
    .map(|report| {
        Command::Scheduling(SchedulingCommand::CloseFailover {
            index: report.index,
        })
    })
    .collect()
}

/// Collects the notes on waiting VMs that differ from their last ones.
struct Notes<'s> {
    latest: BTreeMap<VmId, &'s Event>,
    commands: Vec<Command>,
}

impl<'s> Notes<'s> {
    fn new(state: &'s ClusterState) -> Notes<'s> {
        let mut latest = BTreeMap::new();
        for event in &state.events {
            for object in &event.objects {
                if let Object::Vm(vm) = object {
                    latest.insert(*vm, &**event);
                }
            }
        }
        Notes {
            latest,
            commands: Vec::new(),
        }
    }

    /// Returns the last recorded reason for waiting, unless the VM has a newer event.
    fn last(&self, vm: &'s Vm) -> Option<&'s str> {
        let event = self
            .latest
            .get(&vm.id)
            .copied()
            .or(vm.retained_events.last().map(|event| &**event))?;
        [HELD_KIND, DEFERRED_KIND]
            .contains(&event.kind.as_str())
            .then_some(&event.detail)
    }

    fn add(&mut self, vm: &'s Vm, kind: &str, reason: &str, why: Why) {
        let detail = clip(
            format!("{} is waiting: {reason}", vm.name),
            DETAIL_BYTES_MAX,
        );
        if self.commands.len() < NOTES_MAX && self.last(vm) != Some(&detail) {
            self.commands.push(Command::Note {
                objects: vec![Object::Vm(vm.id)],
                severity: if kind == HELD_KIND {
                    Severity::Error
                } else {
                    Severity::Info
                },
                kind: kind.to_owned(),
                detail,
                why,
            });
        }
    }
}

fn rule(vm: &Vm) -> &'static str {
    match vm.ownership.cause {
        OwnershipCause::NodeLost => {
            "failover: its node was lost; restarted by priority on the best node with capacity"
        }
        OwnershipCause::NodeRebooted => {
            "failover: its node rebooted; restarted by priority on the best node with capacity"
        }
        OwnershipCause::Created
        | OwnershipCause::Start
        | OwnershipCause::Release
        | OwnershipCause::Cutover
        | OwnershipCause::Rekey => "start: placed on the best node with capacity",
    }
}

/// Explains why a VM has no owner; `None` if it has one.
pub fn why_not_running(state: &ClusterState, vm: &Vm) -> Option<String> {
    if vm.ownership.owner.is_some() {
        return None;
    }
    if vm.desired == Desired::Stopped {
        return Some("it is set to be stopped".into());
    }
    if state.scheduling.shutdown.is_some() && !vm.is_held() {
        return Some("the cluster is shut down".into());
    }
    if let Some(reason) = &state.hold_reason(vm) {
        return Some(format!("it is held: {}", worded(reason)));
    }
    if let Some(reason) = state.comparison_wait(vm) {
        return Some(reason);
    }
    if let Some(reason) = state.replica_wait(vm).map(worded) {
        let problem = vm.replica.as_ref().and_then(|it| it.problem.as_deref());
        return Some(match problem {
            Some(problem) => format!("{reason}: {}", worded(problem)),
            None => reason,
        });
    }
    Some(
        Notes::new(state)
            .last(vm)
            .unwrap_or("it is about to be placed")
            .into(),
    )
}
