//! Assigns hosts to the waiting VMs, and applies admission control to new starts.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use super::Intentions;
use crate::ids::{NodeId, VmId};
use crate::replicated::event::Why;
use crate::replicated::settings::AdmissionPolicy;
use crate::replicated::state::{ClusterState, OwnershipCause, Vm};
use crate::scheduling::fleet::{Fleet, Item, Placed};
use crate::scheduling::planner::{self, Means, Plan, Refusal, Request};
use crate::scheduling::reserve::Reserve;
use crate::scheduling::search::{self, Budget};

/// Under the policy `warn`, single changes are examined only in clusters up to this size. Larger ones rely on the alert.
pub const GUARDED_VMS_MAX: usize = 2_000;
/// The hosts that are examined for a new start, best first.
const GUARDED_HOSTS_MAX: usize = 8;

/// The VMs that should run and are neither owned nor held, most important first.
pub(crate) fn waiting(state: &ClusterState) -> Vec<&Vm> {
    let mut waiting: Vec<&Vm> = state.vms.unowned().filter(|vm| vm.held.is_none()).collect();
    waiting.sort_by_key(|vm| (Reverse(vm.spec.priority), vm.id));
    waiting
}

#[derive(Default)]
pub(crate) struct Assignment<'s> {
    pub(crate) plan: Plan<'s>,
    /// The starts that admission control refuses, each with a failure that the cluster could not survive.
    pub(crate) refused: BTreeMap<VmId, Vec<NodeId>>,
}

impl Assignment<'_> {
    /// Why a VM has no host.
    pub(crate) fn refusal(&self, planned: &Fleet<'_>, vm: &Vm) -> Refusal {
        if let Some(lost) = self.refused.get(&vm.id) {
            let names: Vec<String> = lost
                .iter()
                .map(|node| planned.state.node_label(*node))
                .collect();
            let names = names.join(", ");
            return Refusal {
                reasons: format!(
                    "the cluster could then not restart all VMs after losing {names}, and admission_policy is enforce"
                ),
                why: Why::rule("admission control keeps capacity for failover")
                    .with("failure", names),
            };
        }
        let item = planned.item(vm);
        let is_proven = self.plan.unplaced.get(&vm.id).copied().unwrap_or(true);
        planner::refusal(planned, &item, &[item], is_proven)
    }
}

/// Plans the waiting VMs and leaves the result on the fleet.
pub(crate) fn assign<'s>(
    fleet: &mut Fleet<'s>,
    waiting: &[&'s Vm],
    intentions: &Intentions,
    means: Means,
) -> Assignment<'s> {
    let state = fleet.state;
    let item = |vm: &&'s Vm| {
        let wanted = intentions.get(&vm.id).copied().or(vm.home);
        Item {
            wanted: wanted.and_then(|node| fleet.position(node)),
            ..fleet.item(vm)
        }
    };
    let policy = state.settings.admission_policy;
    let is_new = |item: &Item<'_>| state.scheduling.requested.contains(&item.id);
    let mut all: Vec<Item<'s>> = waiting.iter().map(item).collect();
    // Among equals, a VM that the last pass had a place for keeps it.
    all.sort_by_key(|item| {
        (
            Reverse(item.vm.map(|vm| vm.spec.priority)),
            !intentions.contains_key(&item.id),
        )
    });
    let (guarded, free): (Vec<Item<'s>>, Vec<Item<'s>>) = all
        .iter()
        .partition(|item| policy == AdmissionPolicy::Enforce && is_new(item));

    let plan = match anticipate(fleet, &free) {
        Some(placed) => Plan {
            placed,
            ..Plan::default()
        },
        None => {
            let test_vms: Vec<VmId> = state.test_vms().collect();
            let requests: Vec<Request<'s>> = free
                .iter()
                .map(|item| Request {
                    items: vec![*item],
                    means: match test_vms.contains(&item.id) {
                        true => Means::FreeCapacity,
                        false => means,
                    },
                })
                .collect();
            planner::place(fleet, &requests)
        }
    };
    let mut assignment = Assignment {
        plan,
        refused: BTreeMap::new(),
    };
    if !guarded.is_empty() {
        enforce(fleet, &guarded, &mut assignment);
    } else if let [only] = assignment.plan.placed.as_mut_slice()
        && policy == AdmissionPolicy::Warn
        && is_new(&only.item)
        && only.item.wanted != Some(only.host)
        && assignment.plan.displacements.is_empty()
        && state.vms.len() <= GUARDED_VMS_MAX
    {
        prefer_reserve(fleet, only);
    }
    assignment
}

/// Nodes that fail together are declared lost one after another. This plans for the VMs of the silent ones too, so that
/// the first restarts do not take their places.
fn anticipate<'s>(fleet: &mut Fleet<'s>, items: &[Item<'s>]) -> Option<Vec<Placed<'s>>> {
    let is_victim = |item: &Item<'_>| {
        item.vm
            .is_some_and(|vm| vm.ownership.cause == OwnershipCause::NodeLost)
    };
    if fleet.observed.silent.is_empty() || !items.iter().any(is_victim) {
        return None;
    }
    let (mut after, mut all) = (fleet.clone(), items.to_vec());
    for (at, host) in fleet
        .hosts
        .iter()
        .enumerate()
        .filter(|(_, host)| host.is_silent)
    {
        after.hosts[at].accepts = false;
        for vm in &host.owned {
            after.remove(&fleet.item(vm), at);
            all.extend(vm.spec.failover.then(|| fleet.item(vm)));
        }
    }
    let mut placed = search::arrange(&mut after, &all, &mut Budget::of_searches(2)).ok()?;
    placed.retain(|one| one.item.vm.is_some_and(|vm| vm.ownership.owner.is_none()));
    fleet.redo(&placed);
    Some(placed)
}

/// Adds a unit to the best host on which it breaks no tolerated failure. The error is such a failure, if it has a host.
fn add_within_reserve<'s>(
    fleet: &mut Fleet<'s>,
    reserve: &mut Reserve<'s>,
    unit: &[Item<'s>],
) -> Result<usize, Option<Vec<usize>>> {
    let (mut failure, mut tries) = (None, 0);
    for host in search::ranked_hosts(fleet, unit) {
        if tries < GUARDED_HOSTS_MAX && fleet.add_all_if(unit, host, Fleet::fits) {
            match reserve.admit(fleet, unit, host) {
                Ok(()) => return Ok(host),
                Err(lost) => failure = failure.or(Some(lost)),
            }
            fleet.remove_all(unit, host);
            tries += 1;
        }
    }
    Err(failure)
}

fn enforce<'s>(fleet: &mut Fleet<'s>, items: &[Item<'s>], assignment: &mut Assignment<'s>) {
    let mut reserve = Reserve::new(fleet, &assignment.plan.placed);
    let shortfall = reserve.shortfall().map(|scenario| scenario.lost.clone());
    for unit in fleet.units(items) {
        let added = match &shortfall {
            Some(lost) => Err(Some(lost.clone())),
            None => add_within_reserve(fleet, &mut reserve, &unit),
        };
        let vms = unit.iter().map(|item| item.id);
        match added {
            Ok(host) => assignment.plan.placed.extend(search::on(&unit, host)),
            Err(None) => assignment.plan.unplaced.extend(vms.map(|vm| (vm, true))),
            Err(Some(lost)) => {
                let lost: Vec<NodeId> = lost.iter().map(|at| fleet.node_id(*at)).collect();
                assignment.refused.extend(vms.map(|vm| (vm, lost.clone())));
            }
        }
    }
}

/// Moves a start to another host if only that keeps the failure tolerance, and no soft rule objects.
fn prefer_reserve<'s>(fleet: &mut Fleet<'s>, placed: &mut Placed<'s>) {
    let item = placed.item;
    fleet.remove(&item, placed.host);
    let mut reserve = Reserve::new(fleet, &[]);
    if let Ok(host) = add_within_reserve(fleet, &mut reserve, &[item]) {
        fleet.remove(&item, host);
        if fleet.soft_violations(&item, host) <= fleet.soft_violations(&item, placed.host) {
            placed.host = host;
        }
    }
    fleet.add(&item, placed.host);
}
