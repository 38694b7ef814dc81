//! Establishes which failures the cluster tolerates, and what a given failure or change would do.
//!
//! A failure counts as tolerated only if the failover's own search restarts every VM in free capacity. Migrations and
//! preemption can rescue more VMs, but they can fail, so the promise does not rely on them. The storage that the nodes
//! serve must survive the failure too.

use std::collections::{BTreeMap, BTreeSet};

use crate::ids::{NodeId, VmId};
use crate::replicated::command::{Command, SchedulingCommand};
use crate::replicated::event::{Why, counted};
use crate::replicated::rejection::Rejection;
use crate::replicated::settings::AdmissionPolicy;
use crate::replicated::state::{ClusterState, Desired, Liveness};
use crate::scheduling::failover::{self, GUARDED_VMS_MAX, PlannedHosts};
use crate::scheduling::fleet::{Count, Fleet, Observed};
use crate::scheduling::planner::AllowedDisruption;
use crate::scheduling::redundancy;
use crate::scheduling::reserve::{COMBINATIONS_MAX, Reserve, Scenario};
use crate::scheduling::search::{self, Failure};

/// Counter-examples to the cluster's failure tolerance; `None`: there is none.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Assessment {
    /// A single-node failure that is not tolerated.
    pub one_loss: Option<String>,
    /// A failure named by the admission settings that is not tolerated.
    pub reserve: Option<String>,
}

/// Examines every failure that the admission settings name.
pub fn assess(state: &ClusterState, observed: &Observed) -> Assessment {
    examine(state, observed, true)
}

/// Whether all VMs would restart after the loss of any one node. The quorum and the storage are not considered.
///
/// # Errors
/// A counter-example.
pub fn tolerates_one_loss(state: &ClusterState) -> Result<(), String> {
    examine(state, &Observed::default(), false)
        .one_loss
        .map_or(Ok(()), Err)
}

/// A counter-example in which capacity is the problem, and not the quorum, fencing or a VM's requirements.
pub(crate) fn shortfall(state: &ClusterState, observed: &Observed) -> Option<String> {
    let mut fleet = Fleet::new(state, observed, Count::Open);
    fleet.finish_moves();
    let reserve = Reserve::new(&mut fleet, &[]);
    let scenario = reserve.shortfall()?;
    let lost = scenario.lost.iter().map(|at| fleet.node_id(*at)).collect();
    Some(lack_of_capacity(state, observed, scenario, &lost))
}

fn examine(state: &ClusterState, observed: &Observed, with_quorum: bool) -> Assessment {
    let mut fleet = Fleet::new(state, observed, Count::Open);
    let waiting = failover::waiting(state);
    let assignment = failover::assign(
        &mut fleet,
        &waiting,
        &PlannedHosts::new(),
        AllowedDisruption::FreeCapacity,
    );
    let reserve = Reserve::new(&mut fleet, &assignment.plan.placed);
    // A VM that is waiting for capacity would compete with the restarts, and could win by its priority.
    let competes = |vm: &&VmId| {
        let item = fleet.item(&state.vms[vm]);
        (0..fleet.hosts.len()).any(|at| search::is_eligible(&fleet, &[item], at))
    };
    let general = match assignment.plan.unplaced.keys().find(competes) {
        _ if state.scheduling.disarmed.is_some() => {
            Some("failover is disarmed; to arm it: clusterctl ha arm".to_owned())
        }
        Some(vm) => Some(format!(
            "{} is already waiting for capacity",
            state.vm_label(*vm)
        )),
        // An announced absence can delay the declaration of a loss for hours.
        None => (fleet.hosts.iter())
            .find(|host| host.is_silent && host.node.absence.is_some())
            .map(|host| {
                format!(
                    "{0} does not answer; if it is powered off: clusterctl node confirm-off {0}",
                    host.node.name
                )
            }),
    };
    let nodes = |scenario: &Scenario| {
        scenario
            .lost
            .iter()
            .map(|at| fleet.node_id(*at))
            .collect::<BTreeSet<_>>()
    };
    let storage = redundancy::of_cluster(state, observed);
    let problem = |scenario: &Scenario| {
        let lost = nodes(scenario);
        let quorum = with_quorum
            .then(|| {
                (check_quorum(state, observed, &lost).err())
                    .or_else(|| storage.iter().find_map(|it| it.problem(state, &lost)))
            })
            .flatten();
        quorum
            .or_else(|| counter_example(state, observed, scenario, &lost))
            .or_else(|| impaired_restart(&fleet, scenario, &lost))
    };
    let (single, multiple): (Vec<&Scenario>, Vec<&Scenario>) = reserve
        .scenarios
        .iter()
        .partition(|scenario| scenario.lost.len() == 1);
    let one_loss = general.or_else(|| single.into_iter().find_map(problem));
    let incomplete = (!reserve.is_complete).then(|| {
        format!("there are more than {COMBINATIONS_MAX} combinations of nodes to examine; lower admission_nodes, and use fault domains")
    });
    Assessment {
        reserve: one_loss
            .clone()
            .or_else(|| multiple.into_iter().find_map(problem))
            .or(incomplete),
        one_loss,
    }
}

fn names(state: &ClusterState, nodes: &BTreeSet<NodeId>) -> String {
    let names: Vec<String> = nodes.iter().map(|node| state.node_label(*node)).collect();
    names.join(", ")
}

/// Whether a majority of the voters would remain.
fn check_quorum(
    state: &ClusterState,
    observed: &Observed,
    lost: &BTreeSet<NodeId>,
) -> Result<(), String> {
    let is_down = |node: &NodeId| {
        let known = state.nodes.get(node);
        known.is_none_or(|node| matches!(node.liveness, Liveness::Lost | Liveness::Quarantined))
    };
    let down: BTreeSet<NodeId> = state.voters.iter().copied().filter(is_down).collect();
    let left = state
        .voters
        .iter()
        .filter(|node| !down.contains(node) && !lost.contains(node));
    let (suspect, healthy): (BTreeSet<NodeId>, BTreeSet<NodeId>) =
        left.partition(|node| observed.silent.contains(node));
    let is_majority = |votes: usize| votes * 2 > state.voters.len();
    if is_majority(healthy.len()) || state.voters.is_empty() {
        return Ok(());
    }
    if is_majority(healthy.len() + suspect.len()) {
        return Err(format!(
            "without {}, the quorum would depend on {}, which may be down",
            names(state, lost),
            names(state, &suspect)
        ));
    }
    Err(match (down.is_empty(), lost.len()) {
        (true, 1) => format!(
            "with {}, a single failure loses the quorum; add nodes: clusterctl node add",
            counted(state.voters.len(), "voter")
        ),
        (false, 1) => format!(
            "{} is already lost, and one more failure would leave no majority of {}",
            names(state, &down),
            names(state, &state.voters)
        ),
        _ => format!(
            "losing {} would leave no majority of the voters {}",
            names(state, lost),
            names(state, &state.voters)
        ),
    })
}

fn counter_example(
    state: &ClusterState,
    observed: &Observed,
    scenario: &Scenario,
    lost: &BTreeSet<NodeId>,
) -> Option<String> {
    if let Some(vm) = scenario.unfenced {
        let owner = state.vms.get(&vm).and_then(|vm| vm.ownership.owner);
        return Some(format!(
            "{} is on a volume that cannot fence a lost owner ({} runs it)",
            state.vm_label(vm),
            owner.map_or_else(|| names(state, lost), |owner| state.node_label(owner))
        ));
    }
    (scenario.ineligible.is_some() || scenario.failure.is_some())
        .then(|| lack_of_capacity(state, observed, scenario, lost))
}

/// Describes a VM that would restart on a host that lacks one of its needs. Placement allows that as a last resort.
fn impaired_restart(
    fleet: &Fleet<'_>,
    scenario: &Scenario,
    lost: &BTreeSet<NodeId>,
) -> Option<String> {
    let state = fleet.state;
    // The simulation is too slow to run for every scenario.
    let vms = || lost.iter().flat_map(|node| state.owned_by(*node));
    scenario
        .destinations()
        .find(|at| vms().any(|vm| fleet.lost_need(vm, *at).is_some()))?;
    let simulation = run(
        state,
        fleet.observed,
        lost,
        AllowedDisruption::FreeCapacity,
        0,
    )
    .ok()?;
    simulation.vms.into_iter().find_map(|(vm, outcome)| {
        let Outcome::Restarts(node) = outcome else {
            return None;
        };
        let need = fleet.lost_need(&state.vms[&vm], fleet.position(node)?)?;
        Some(format!(
            "if {} were lost, {} would be impaired on {}: {}",
            names(state, lost),
            state.vm_label(vm),
            state.node_label(node),
            need.describe(state)
        ))
    })
}

fn lack_of_capacity(
    state: &ClusterState,
    observed: &Observed,
    scenario: &Scenario,
    lost: &BTreeSet<NodeId>,
) -> String {
    let nodes = names(state, lost);
    let outcomes = run(state, observed, lost, AllowedDisruption::FreeCapacity, 1)
        .map(|simulation| simulation.vms);
    let example = outcomes
        .into_iter()
        .flatten()
        .find_map(|(vm, outcome)| match outcome {
            Outcome::NoPlace { reason, .. } => Some((vm, reason)),
            Outcome::Restarts(_) | Outcome::Held(_) => None,
        });
    let mut text = match example {
        Some((vm, reason)) => format!(
            "if {nodes} were lost, no other node could run {}: {reason}",
            state.vm_label(vm)
        ),
        None if scenario.failure == Some(Failure::NotFound) => {
            format!("if {nodes} were lost, the search for a placement might reach its step limit")
        }
        None => format!("if {nodes} were lost, the other nodes could not run all VMs"),
    };
    if observed.has_osd_reserve() {
        text += " (after reserving memory for Ceph's OSDs)";
    }
    text
}

/// The effect of a failure on one VM.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    Restarts(NodeId),
    Held(String),
    NoPlace {
        /// Each node's objection.
        reason: String,
        /// Whether no placement exists, as opposed to none having been found.
        is_proven: bool,
    },
}

/// The predicted effect of a failure.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Simulation {
    /// The reason for a quorum loss, during which nothing restarts.
    pub quorum_lost: Option<String>,
    /// The VMs of the lost nodes, most important first.
    pub vms: Vec<(VmId, Outcome)>,
    /// The other VMs that would make room, with their destinations; `None`: they would be shut down.
    pub displaced: Vec<(VmId, Option<NodeId>)>,
}

/// Declares nodes lost in a copy of the state, and runs the failover planner on it.
///
/// # Errors
/// A node does not exist.
pub fn simulate(
    state: &ClusterState,
    observed: &Observed,
    lost: &BTreeSet<NodeId>,
) -> Result<Simulation, Rejection> {
    /// Explaining a VM examines every node.
    const EXPLAINED_MAX: usize = 256;
    run(
        state,
        observed,
        lost,
        AllowedDisruption::Preemption,
        EXPLAINED_MAX,
    )
}

/// Describes the harm that a failure would do to the storage that the nodes serve. [`simulate`] leaves that out.
pub fn storage_problem(
    state: &ClusterState,
    observed: &Observed,
    lost: &BTreeSet<NodeId>,
) -> Option<String> {
    let storage = redundancy::of_cluster(state, observed);
    let blocked = storage.iter().find_map(|it| it.problem(state, lost));
    if blocked.is_some() || !observed.has_osd_reserve() {
        return blocked;
    }
    let after = after_loss(state, lost).ok()?;
    let mut fleet = Fleet::new(&after, observed, Count::Open);
    let assignment = failover::assign(
        &mut fleet,
        &failover::waiting(&after),
        &PlannedHosts::new(),
        AllowedDisruption::Preemption,
    );
    let mut hosts = (assignment.plan.placed.iter()).map(|one| &fleet.hosts[one.host]);
    let crowded = hosts.find(|host| host.takes_osd_memory(0))?;
    Some(takes_osd_memory(state, crowded.node.id))
}

fn takes_osd_memory(state: &ClusterState, node: NodeId) -> String {
    let node = state.node_label(node);
    format!("the VMs on {node} would take memory that Ceph's OSDs need")
}

fn after_loss(state: &ClusterState, lost: &BTreeSet<NodeId>) -> Result<ClusterState, Rejection> {
    let mut after = state.clone();
    for &node in lost {
        let incarnation = state.node(node)?.incarnation;
        let why = Why::default();
        after.suppose(&match state.scheduling.isolated.get(&node) {
            None => Command::NodeLost {
                node,
                incarnation,
                why,
            },
            Some(isolation) => Command::Scheduling(SchedulingCommand::UpdateIsolation {
                node,
                since: isolation.since,
                is_alive: false,
                release: state.vms.ids_owned_by(node).collect(),
                why,
            }),
        })?;
    }
    Ok(after)
}

fn run(
    state: &ClusterState,
    observed: &Observed,
    lost: &BTreeSet<NodeId>,
    disruption: AllowedDisruption,
    mut explanations: usize,
) -> Result<Simulation, Rejection> {
    let after = after_loss(state, lost)?;
    let mut fleet = Fleet::new(&after, observed, Count::Open);
    // This run explains the promise, which does not count on the OSDs' memory either.
    if disruption == AllowedDisruption::FreeCapacity {
        fleet.reserve_osd_memory();
    }
    for host in &mut fleet.hosts {
        host.is_hidden = lost.contains(&host.node.id);
    }
    let assignment = failover::assign(
        &mut fleet,
        &failover::waiting(&after),
        &PlannedHosts::new(),
        disruption,
    );
    let hosts = assignment.plan.hosts();
    let taken = lost.iter().flat_map(|node| state.owned_by(*node));
    let mut vms: Vec<_> = taken
        .map(|vm| &after.vms[&vm.id])
        .filter(|vm| vm.desired == Desired::Running)
        .collect();
    vms.sort_by_key(|vm| (std::cmp::Reverse(vm.spec.priority), vm.id));
    let vms = vms.into_iter().map(|vm| {
        let outcome = match (hosts.get(&vm.id), &vm.held) {
            (Some(at), _) => Outcome::Restarts(fleet.node_id(*at)),
            (None, Some(_)) if !vm.spec.failover => Outcome::Held("failover is disabled for it".into()),
            (None, Some(_)) => Outcome::Held("its storage cannot fence a lost host; it restarts when the host is known to be off".into()),
            (None, None) => Outcome::NoPlace {
                reason: match explanations.checked_sub(1) {
                    Some(left) => {
                        explanations = left;
                        assignment.refusal(&fleet, vm).reasons
                    }
                    None => "no node has a place for it".into(),
                },
                is_proven: assignment.plan.unplaced.get(&vm.id) != Some(&false),
            },
        };
        (vm.id, outcome)
    });
    let displaced = assignment
        .plan
        .displacements
        .iter()
        .flat_map(|displacement| {
            let to = displacement.to.map(|at| fleet.node_id(at));
            displacement.unit.iter().map(move |item| (item.id, to))
        });
    Ok(Simulation {
        quorum_lost: check_quorum(state, observed, lost).err(),
        vms: vms.collect(),
        displaced: displaced.collect(),
    })
}

/// Whether [`review`] examines changes in this cluster.
pub fn reviews_changes(state: &ClusterState) -> bool {
    match state.settings.admission_policy {
        AdmissionPolicy::Off => false,
        AdmissionPolicy::Warn => state.vms.len() <= GUARDED_VMS_MAX,
        AdmissionPolicy::Enforce => true,
    }
}

/// Describes a failure that the cluster would lack the capacity for because of these commands, once the starts and
/// migrations that they cause are complete. Commands that the log would reject have no such effect.
///
/// Also objects to taking the memory of Ceph's OSDs, and to starting a VM on storage that would not survive a failure.
pub fn review(state: &ClusterState, observed: &Observed, commands: &[Command]) -> Option<String> {
    let mut after = state.clone();
    for command in commands {
        after.suppose(command).ok()?;
    }
    let outlook = settled(&after, observed);
    let started = (after.vms.unowned())
        .filter(|vm| (state.vms.get(&vm.id)).is_none_or(|it| it.desired != Desired::Running));
    for storage in redundancy::of_vms(&after, observed, started) {
        if let Some(problem) = (outlook.examined.iter()).find_map(|it| storage.problem(state, it)) {
            return Some(problem);
        }
    }
    if outlook.failing.is_empty() && outlook.refused.is_empty() && outlook.crowded.is_empty() {
        return None;
    }
    let before = settled(state, observed);
    for (node, memory_mib) in &outlook.crowded {
        if before.crowded.get(node) < Some(memory_mib) {
            return Some(takes_osd_memory(state, *node));
        }
    }
    let lost = (outlook.refused.iter())
        .find(|(vm, _)| !before.refused.contains_key(*vm))
        .map(|(_, lost)| lost)
        .or(outlook.failing.difference(&before.failing).next())?;
    Some(format!(
        "after this change, the cluster could not restart all VMs if it lost {}",
        names(state, lost)
    ))
}

/// The cluster once all starts and migrations are complete.
struct Outlook {
    /// The failures that the admission settings name.
    examined: Vec<BTreeSet<NodeId>>,
    /// Those that lack capacity.
    failing: BTreeSet<BTreeSet<NodeId>>,
    /// The starts that admission control refuses.
    refused: BTreeMap<VmId, BTreeSet<NodeId>>,
    /// The memory of the VMs on each node where they take some from Ceph's OSDs.
    crowded: BTreeMap<NodeId, u64>,
}

fn settled(state: &ClusterState, observed: &Observed) -> Outlook {
    let mut fleet = Fleet::new(state, observed, Count::Open);
    fleet.finish_moves();
    let assignment = failover::assign(
        &mut fleet,
        &failover::waiting(state),
        &PlannedHosts::new(),
        AllowedDisruption::FreeCapacity,
    );
    let reserve = Reserve::new(&mut fleet, &assignment.plan.placed);
    let failing = reserve
        .scenarios
        .iter()
        .filter(|scenario| scenario.failure.is_some());
    let nodes = |it: &Scenario| BTreeSet::from_iter(it.lost.iter().map(|at| fleet.node_id(*at)));
    let crowded = fleet.hosts.iter().filter(|host| host.takes_osd_memory(0));
    let refused = assignment
        .refused
        .into_iter()
        .map(|(vm, lost)| (vm, lost.into_iter().collect()));
    Outlook {
        examined: reserve.scenarios.iter().map(nodes).collect(),
        failing: failing.map(nodes).collect(),
        refused: refused.collect(),
        crowded: crowded.map(|it| (it.node.id, it.used.memory_mib)).collect(),
    }
}
