//! Plans drains for preview, and computes the next steps of the drains in progress.
//!
//! All drain state is in the log, so a new leader can continue. Each pass plans all remaining VMs of all drained nodes
//! together, and queues only the first few migrations. Failed attempts are the drain's aborted migrations since the
//! last one that was counted.

mod evacuation;
#[cfg(test)]
mod tests;
mod to_cluster;
mod waits;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use self::evacuation::{Evacuation, Source, Verdict, failed_attempt};
pub use self::waits::{Wait, waits};
use crate::ids::{NodeId, VmId};
use crate::replicated::command::{Command, SchedulingCommand};
use crate::replicated::event::Why;
use crate::replicated::rejection::Rejection;
use crate::replicated::state::{
    ClusterState, Desired, Drain, DrainStrategy, MigrationCause, StorageMove, Vm,
};
use crate::scheduling::failover::PlannedHosts;
use crate::scheduling::fleet::{Count, Fleet, Observed, VmDemand};
use crate::scheduling::forecast::{Forecast, Work};
use crate::scheduling::moves;
use crate::scheduling::placement::explain_choice;
use crate::scheduling::reserve::Reserve;
use crate::text::worded;

/// The migrations that a drain keeps open on a node with the minimum of two slots. In general it is twice the slots:
/// enough to keep them busy, and few enough that each destination is chosen with current information.
pub const AHEAD_MAX: usize = 4;
const RULE: &str = "drain: the best other node with capacity";

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Method {
    Live,
    /// Shutdown and restart.
    Shutdown,
}

/// The planned action for one VM.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", tag = "plan")]
pub enum Step {
    Move {
        method: Method,
        to: NodeId,
        /// The predicted migration time.
        predicted_ms: u64,
        why: Why,
    },
    /// The VM is shut down until a node can run it.
    Stops { reason: String },
    /// The VM is already migrating.
    Moving { to: NodeId },
    /// The VM is busy, for example starting or stopping, and is reconsidered later.
    Later { reason: String },
    /// The VM cannot move.
    Stays {
        /// The cause and a remedy.
        reason: String,
    },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlannedVm {
    pub vm: VmId,
    /// Higher priorities leave first.
    pub priority: u16,
    pub memory_mib: u64,
    pub step: Step,
}

/// The plan for draining one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DrainPlan {
    pub node: NodeId,
    /// The VMs, in departure order.
    pub machines: Vec<PlannedVm>,
    /// The total time, with concurrent migrations sharing the node's link.
    pub predicted_ms: u64,
    /// The VMs of other nodes that migrate first, to make room.
    #[serde(default)]
    pub making_room: Vec<PlannedVm>,
}

/// The plan for draining several nodes together.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Preview {
    /// The plan of each node.
    pub plans: Vec<DrainPlan>,
    /// Nodes whose loss the remaining ones would lack the capacity for.
    pub unprotected: Vec<NodeId>,
}

pub(crate) fn ahead_max(state: &ClusterState, node: NodeId, out: bool) -> usize {
    state.migrations_max(node, out) as usize * 2
}

/// The plan for emptying `node`, if migrations copy `rate_bytes_s` and need no setup.
///
/// # Errors
/// There is no such node.
pub fn plan(
    state: &ClusterState,
    node: NodeId,
    observed: &Observed,
    rate_bytes_s: u64,
    storage: Option<&StorageMove>,
) -> Result<DrainPlan, Rejection> {
    let forecast = Forecast::at_rate(rate_bytes_s);
    let mut preview = preview(
        state,
        observed,
        &BTreeSet::from([node]),
        storage.is_some(),
        &forecast,
    )?;
    Ok(preview.plans.remove(0))
}

/// The plan for emptying several nodes at once.
///
/// # Errors
/// A node does not exist.
pub fn preview(
    state: &ClusterState,
    observed: &Observed,
    nodes: &BTreeSet<NodeId>,
    with_storage: bool,
    forecast: &Forecast,
) -> Result<Preview, Rejection> {
    let mut present = Fleet::new(state, observed, Count::Open);
    let mut sources = Vec::new();
    for &node in nodes {
        state.node(node)?;
        sources.extend(present.position(node).map(|host| Source {
            host,
            with_storage,
            drain: None,
        }));
    }
    sources
        .iter()
        .for_each(|source| present.hosts[source.host].accepts = false);
    let mut planned = present.clone();
    let evacuation = Evacuation::plan(&mut planned, &sources);
    let step = |present: &mut Fleet<'_>,
                item: &VmDemand<'_>,
                to: NodeId,
                rule: &str,
                works: &mut Vec<Work>| {
        let why = explain_choice(present, item, to, rule);
        let (Some(vm), Some(from)) = (item.vm, item.source.map(|at| present.node_id(at))) else {
            return Step::Move {
                method: Method::Shutdown,
                to,
                predicted_ms: 0,
                why,
            };
        };
        let work = Work::of(state, observed, vm, to, item.storage().as_ref());
        works.push(work);
        present.promise_move(vm, from, to);
        Step::Move {
            method: Method::Live,
            to,
            predicted_ms: forecast.migration_ms(state, from, &work),
            why,
        }
    };
    let mut plans = Vec::new();
    for source in &sources {
        let node = present.node_id(source.host);
        let (mut machines, mut making_room, mut works) = (Vec::new(), Vec::new(), Vec::new());
        for unit in &evacuation.units[&source.host] {
            let items: Vec<VmDemand<'_>> = unit.iter().map(|leaver| leaver.item).collect();
            present.detach(&items);
            for leaver in unit {
                let step = match &leaver.verdict {
                    Verdict::Migrating(to) => {
                        works.push(Work::of(state, observed, leaver.vm, *to, None));
                        Step::Moving { to: *to }
                    }
                    Verdict::Later(reason) => Step::Later {
                        reason: reason.clone(),
                    },
                    Verdict::Goes(to) => {
                        let to = present.node_id(*to);
                        step(&mut present, &leaver.item, to, RULE, &mut works)
                    }
                    Verdict::Stops(reason) => Step::Stops {
                        reason: reason.clone(),
                    },
                    Verdict::Stays(reason) | Verdict::NoPlace(reason) => Step::Stays {
                        reason: reason.clone(),
                    },
                };
                machines.push(PlannedVm::of(leaver.vm, step));
            }
        }
        let mut first = Vec::new();
        for displacement in &evacuation.plan.displacements {
            if let Some(to) = displacement
                .to
                .filter(|_| machines.iter().any(|it| it.vm == displacement.for_vm))
            {
                let (to, rule) = (
                    present.node_id(to),
                    format!("make room for {}", state.vm_label(displacement.for_vm)),
                );
                for item in &displacement.unit {
                    let step = step(&mut present, item, to, &rule, &mut first);
                    making_room.extend(item.vm.map(|vm| PlannedVm::of(vm, step)));
                }
            }
        }
        let predicted_ms = forecast
            .batch_ms(state, node, &works)
            .saturating_add(forecast.batch_ms(state, node, &first));
        plans.push(DrainPlan {
            node,
            machines,
            predicted_ms,
            making_room,
        });
    }
    Ok(Preview {
        plans,
        unprotected: unprotected(
            Fleet::new(state, observed, Count::Open),
            &sources,
            &evacuation,
        ),
    })
}

/// Carries the plan out on a fleet, and looks for a failure that then lacks capacity.
fn unprotected<'s>(
    mut fleet: Fleet<'s>,
    sources: &[Source<'_>],
    evacuation: &Evacuation<'s>,
) -> Vec<NodeId> {
    fleet.finish_moves();
    sources
        .iter()
        .for_each(|source| fleet.hosts[source.host].accepts = false);
    let displaced = evacuation.plan.displacements.iter();
    let displaced =
        displaced.flat_map(|it| it.unit.iter().filter_map(move |item| Some((item, it.to?))));
    for (item, to) in displaced.chain(
        evacuation
            .plan
            .placed
            .iter()
            .map(|one| (&one.item, one.host)),
    ) {
        if let Some(from) = item.vm.and_then(|vm| fleet.position(vm.ownership.owner?)) {
            fleet.relocate(item, from, to);
        }
    }
    let reserve = Reserve::new(&mut fleet, &[]);
    let lost = reserve
        .shortfall()
        .into_iter()
        .flat_map(|scenario| &scenario.lost);
    lost.map(|at| fleet.node_id(*at)).collect()
}

impl PlannedVm {
    pub(crate) fn of(vm: &Vm, step: Step) -> PlannedVm {
        PlannedVm {
            vm: vm.id,
            priority: vm.spec.priority,
            memory_mib: vm.spec.memory_mib,
            step,
        }
    }
}

/// The next steps of every drain that is under way.
pub fn next(state: &ClusterState, observed: &Observed) -> Vec<Command> {
    next_beside(state, observed, &PlannedHosts::new())
}

/// [`next`], which leaves the planned starts their places.
pub(crate) fn next_beside(
    state: &ClusterState,
    observed: &Observed,
    starts: &PlannedHosts,
) -> Vec<Command> {
    let is_overdue = |drain: &&Drain| {
        // A clock that was set back must not shut guests down early.
        let elapsed_ms = observed.at_ms.saturating_sub(drain.started_at_ms);
        drain
            .deadline
            .is_some_and(|deadline| elapsed_ms >= u64::from(deadline.after_s) * 1_000)
    };
    let running = state.drains.values().filter(|drain| drain.ended_at_ms == 0);
    let abandoned = running.clone();
    let abandoned = abandoned.flat_map(|drain| waits::give_up(state, drain, observed.at_ms));
    let abandoned: Vec<Command> = abandoned.collect();
    // The next pass plans without these VMs.
    if !abandoned.is_empty() {
        return abandoned;
    }
    let running = running.filter(|drain| !state.remotes.drains.contains_key(&drain.node));
    let (overdue, timely): (Vec<&Drain>, Vec<&Drain>) = running.partition(is_overdue);
    let mut commands: Vec<Command> = overdue
        .iter()
        .flat_map(|drain| after_deadline(state, drain))
        .collect();
    if !timely.is_empty() {
        commands.extend(migrate(
            Fleet::with_starts(state, observed, starts),
            &timely,
        ));
    }
    for drain in overdue.into_iter().chain(timely) {
        let node = drain.node;
        let is_open = state
            .migrations
            .values()
            .any(|known| known.is_open() && known.from == node);
        if !is_open
            && state
                .owned_by(node)
                .all(|vm| drain.stuck.contains_key(&vm.id))
            && state.served_by(node).next().is_none()
        {
            commands.push(Command::EndDrain { node });
        }
    }
    for (node, remote) in &state.remotes.drains {
        if let Some(drain) = state.drains.get(node).filter(|it| it.ended_at_ms == 0) {
            commands.extend(to_cluster::next(state, drain, &remote.target));
        }
    }
    commands
}

fn trouble(node: NodeId, vm: VmId, reason: &str, stuck: bool) -> Command {
    Command::DrainTrouble {
        node,
        vm,
        reason: reason.to_owned(),
        stuck,
    }
}

fn shut_down(vm: &Vm, rule: &str) -> Command {
    Command::Scheduling(SchedulingCommand::Restart {
        vm: vm.id,
        expects: vm.ownership.token,
        why: Why::rule(rule),
    })
}

/// Whether a VM that cannot migrate is shut down when the drain's deadline passes.
fn stops_at_deadline(drain: &Drain, vm: &Vm) -> bool {
    drain.deadline.is_some_and(|deadline| deadline.shutdown)
        && vm.spec.scheduling.drain != DrainStrategy::Stay
        && !vm.exported
}

fn after_deadline(state: &ClusterState, drain: &Drain) -> Vec<Command> {
    const REASON: &str = "the drain's deadline has passed";
    let remaining = state
        .owned_by(drain.node)
        .filter(|vm| !drain.stuck.contains_key(&vm.id));
    let command = |vm: &Vm| match state.open_migration(vm.id) {
        _ if stops_at_deadline(drain, vm) => (vm.desired == Desired::Running)
            .then(|| shut_down(vm, "drain: its deadline has passed")),
        Some(migration) => Some(Command::AbortMigration {
            migration: migration.id,
            reason: REASON.into(),
        }),
        None => (vm.desired == Desired::Running).then(|| trouble(drain.node, vm.id, REASON, true)),
    };
    remaining.filter_map(command).collect()
}

fn migrate(mut present: Fleet<'_>, drains: &[&Drain]) -> Vec<Command> {
    let state = present.state;
    let source = |drain: &&'_ Drain| Some((present.position(drain.node)?, drain.with_storage));
    let sources: Vec<Source<'_>> = (drains.iter())
        .filter_map(|drain| {
            source(drain).map(|(host, with_storage)| Source {
                host,
                with_storage,
                drain: Some(drain),
            })
        })
        .collect();
    let evacuation = Evacuation::plan(&mut present.clone(), &sources);
    let displacements = evacuation.plan.displacements.iter();
    let mut commands: Vec<Command> = displacements
        .flat_map(|it| it.commands(&mut present))
        .collect();
    let mut unplaced: BTreeMap<VmId, (NodeId, &str)> = BTreeMap::new();
    for (source, drain) in sources
        .iter()
        .filter_map(|source| Some((source, source.drain?)))
    {
        let (node, cause) = (drain.node, MigrationCause::Drain(drain.node));
        for unit in &evacuation.units[&source.host] {
            let (mut ready, mut destination) = (Vec::new(), None);
            let mut is_delayed = false;
            for leaver in unit {
                let vm = leaver.vm;
                let waits_for_deadline = stops_at_deadline(drain, vm);
                match (&leaver.verdict, failed_attempt(state, drain, vm.id)) {
                    (Verdict::Migrating(_), _) => {}
                    (Verdict::Later(_), _) => is_delayed |= vm.desired == Desired::Running,
                    (Verdict::Stays(reason), _) => {
                        commands.push(trouble(node, vm.id, reason, true))
                    }
                    // The last permitted failure would mark it as staying.
                    (_, Some(attempt)) if waits_for_deadline && attempt.is_last => {
                        is_delayed = true
                    }
                    (_, Some(attempt)) if !attempt.is_counted => {
                        commands.push(trouble(node, vm.id, &worded(attempt.reason), false));
                        is_delayed = true;
                    }
                    (Verdict::NoPlace(reason), _) if !waits_for_deadline => {
                        unplaced.insert(vm.id, (node, reason));
                    }
                    (Verdict::NoPlace(_), _) => {}
                    (Verdict::Goes(to), _) if leaver.item.source.is_some() => {
                        ready.push(leaver.item);
                        destination = Some(*to);
                    }
                    (Verdict::Goes(_) | Verdict::Stops(_), _) => {
                        commands.push(shut_down(vm, "drain: its drain strategy is `shutdown`"))
                    }
                }
            }
            let has_slot = (present.used(node).moves_out as usize) < ahead_max(state, node, true);
            if let Some(to) = destination.filter(|_| has_slot && !is_delayed) {
                commands.extend(
                    moves::queue(&mut present, &ready, to, &cause, RULE).unwrap_or_default(),
                );
            }
        }
    }
    // A place may come free while other VMs of these drains, or those that make room for them, still move.
    let is_source = |at: usize| sources.iter().any(|source| source.host == at);
    let is_busy = present
        .transits
        .iter()
        .any(|transit| is_source(transit.from))
        || !evacuation.plan.displacements.is_empty();
    if !is_busy {
        commands.extend(
            unplaced
                .into_iter()
                .map(|(vm, (node, reason))| trouble(node, vm, reason, true)),
        );
    }
    commands
}
