//! Places as many VMs as possible, most important first.
//!
//! If not all of them fit, each request in turn tries these steps, none of which costs an earlier request its place:
//!
//! 1. Take the best host that has a place.
//! 2. Rearrange the earlier requests.
//! 3. Wait for VMs that are leaving a host, or migrate VMs off it.
//! 4. Shut down preemptible VMs of lower priority.

mod room;

use std::collections::{BTreeMap, BTreeSet};

pub(crate) use self::room::Displacement;
use self::room::DisplacementPlanner;
use crate::ids::VmId;
use crate::replicated::event::Why;
use crate::scheduling::fleet::{Allocation, Fleet, VmDemand};
use crate::scheduling::placement::best_node_along;
use crate::scheduling::search::{self, Budget, Failure};

/// Items that are placed all together or not at all.
#[derive(Clone, Debug)]
pub(crate) struct PlacementRequest<'s> {
    pub(crate) items: Vec<VmDemand<'s>>,
    pub(crate) disruption: AllowedDisruption,
}

/// The most disruptive step allowed for a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum AllowedDisruption {
    FreeCapacity,
    Migration,
    Preemption,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Plan<'s> {
    pub(crate) placed: Vec<Allocation<'s>>,
    /// The moves and shutdowns that must happen first.
    pub(crate) displacements: Vec<Displacement<'s>>,
    /// The VMs without a place, and whether that is proven.
    pub(crate) unplaced: BTreeMap<VmId, bool>,
}

impl Plan<'_> {
    pub(crate) fn hosts(&self) -> BTreeMap<VmId, usize> {
        self.placed
            .iter()
            .map(|one| (one.item.id, one.host))
            .collect()
    }
}

/// Plans the requests and leaves the result on the fleet.
pub(crate) fn place<'s>(fleet: &mut Fleet<'s>, requests: &[PlacementRequest<'s>]) -> Plan<'s> {
    let all: Vec<VmDemand<'s>> = requests
        .iter()
        .flat_map(|request| &request.items)
        .copied()
        .collect();
    let mut plan = Plan::default();
    let arranged = arrange_beside_osds(fleet, &all)
        .or_else(|| search::arrange(fleet, &all, &mut Budget::of_searches(2)).ok());
    if let Some(placed) = arranged {
        plan.placed = placed;
        return plan;
    }
    let mut budget = Budget::of_searches(4);
    let mut room = DisplacementPlanner::new(fleet, all.iter().map(|item| item.id).collect());
    let mut movable: Vec<Allocation<'s>> = Vec::new();
    for request in requests {
        let failure = match add(fleet, &mut movable, &request.items, &mut budget) {
            Ok(()) => continue,
            Err(failure) => failure,
        };
        let made = match failure {
            Failure::Ineligible(_) => None,
            Failure::Impossible | Failure::NotFound => room.make(fleet, request),
        };
        match made {
            Some((host, displacements)) => {
                plan.placed.extend(search::on(&request.items, host));
                plan.displacements.extend(displacements);
            }
            None => {
                let is_proven = failure != Failure::NotFound;
                plan.unplaced
                    .extend(request.items.iter().map(|item| (item.id, is_proven)));
            }
        }
    }
    plan.placed.extend(movable);
    plan
}

/// Places all items without the memory that Ceph's OSDs need, unless that sends one to a doubtful host.
fn arrange_beside_osds<'s>(
    fleet: &mut Fleet<'s>,
    items: &[VmDemand<'s>],
) -> Option<Vec<Allocation<'s>>> {
    let mut reduced = fleet.observed.has_osd_reserve().then(|| fleet.clone())?;
    reduced.reserve_osd_memory();
    let placed = search::arrange(&mut reduced, items, &mut Budget::of_searches(2)).ok()?;
    let is_doubtful = |one: &Allocation<'_>| {
        let host = &fleet.hosts[one.host];
        host.is_silent
            || fleet.is_unfit(&one.item, one.host)
            || (one.item.vm).is_some_and(|vm| vm.failed_on.contains(&host.node.id))
    };
    if placed.iter().any(is_doubtful) {
        return None;
    }
    fleet.redo(&placed);
    Some(placed)
}

/// Adds items to the placed ones, which it rearranges if necessary.
fn add<'s>(
    fleet: &mut Fleet<'s>,
    placed: &mut Vec<Allocation<'s>>,
    items: &[VmDemand<'s>],
    budget: &mut Budget,
) -> Result<(), Failure> {
    if let Some(direct) = search::best_fit(fleet, items) {
        placed.extend(direct);
        return Ok(());
    }
    if budget.is_spent() {
        return Err(Failure::NotFound);
    }
    fleet.undo(placed);
    let all: Vec<VmDemand<'s>> = placed
        .iter()
        .map(|one| one.item)
        .chain(items.iter().copied())
        .collect();
    budget.spend(all.len() * fleet.hosts.len());
    match search::arrange(fleet, &all, budget) {
        Ok(rearranged) => {
            *placed = rearranged;
            Ok(())
        }
        Err(failure) => {
            fleet.redo(placed);
            Err(failure)
        }
    }
}

/// The explanation for an unplaced VM.
#[derive(Clone, Debug)]
pub(crate) struct Refusal {
    pub(crate) reasons: String,
    pub(crate) why: Why,
}

/// Explains an unplaced item, given the fleet as the plan left it. `unit` is the item with its affinity group.
pub(crate) fn refusal(
    fleet: &Fleet<'_>,
    item: &VmDemand<'_>,
    unit: &[VmDemand<'_>],
    is_proven: bool,
) -> Refusal {
    const RULE: &str = "a VM starts only on a node that meets its requirements";
    let state = fleet.state;
    // Hosts that only this plan has closed would look eligible, and those that it only supposes lost are no news.
    let closed = fleet
        .hosts
        .iter()
        .filter(|host| host.is_hidden || !host.accepts && state.accepts_vms(host.node));
    let closed: BTreeSet<_> = closed.map(|host| host.node.id).collect();
    let storage = item.storage();
    let refused =
        |item: &VmDemand<'_>| best_node_along(fleet, item.vm?, &closed, storage.as_ref()).err();
    let (mut reasons, why) = match refused(item) {
        Some(error) if error.considered.is_empty() && !closed.is_empty() => {
            ("no other node would remain".into(), Why::rule(RULE))
        }
        Some(error) => (error.reasons(state), error.why(RULE, fleet)),
        None => {
            let names: Vec<String> = unit
                .iter()
                .take(8)
                .map(|item| state.vm_label(item.id))
                .collect();
            let memory_mib: u64 = unit.iter().map(|item| item.memory_mib).sum();
            let mut reasons = format!(
                "no node can take its whole affinity group ({}; {memory_mib} MiB)",
                names.join(", ")
            );
            if let Some(error) = unit.iter().find_map(refused) {
                reasons += &format!(": {}", error.reasons(state));
            }
            (reasons, Why::rule(RULE))
        }
    };
    if !is_proven {
        reasons += "; the search reached its step limit, so a placement may exist";
    }
    Refusal { reasons, why }
}
