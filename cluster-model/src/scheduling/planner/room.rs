//! Frees a host for a request by displacing other VMs.
//!
//! A displaced VM goes only to capacity that is free now, so no migration of a plan waits for another.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use super::{AllowedDisruption, PlacementRequest};
use crate::feature_levels::SCHEDULER;
use crate::ids::{Name, VmId};
use crate::replicated::command::{Command, SchedulingCommand};
use crate::replicated::event::Why;
use crate::replicated::state::{DEFAULT_PRIORITY, Desired, MigrationCause, Vm};
use crate::scheduling::fleet::{Fleet, VmDemand};
use crate::scheduling::moves::{self, Mobility};
use crate::scheduling::search::{self, Budget};

/// The hosts that are examined for one request, emptiest first.
const HOSTS_MAX: usize = 16;

/// VMs that leave their host to make room.
#[derive(Clone, Debug)]
pub(crate) struct Displacement<'s> {
    pub(crate) unit: Vec<VmDemand<'s>>,
    /// The destination; `None`: the VMs are shut down.
    pub(crate) to: Option<usize>,
    pub(crate) for_vm: VmId,
}

impl Displacement<'_> {
    /// The commands that carry it out. `present` has only what exists or has been proposed.
    pub(crate) fn commands(&self, present: &mut Fleet<'_>) -> Vec<Command> {
        let other = present.state.vm_label(self.for_vm);
        let Some(to) = self.to else {
            let vms = self.unit.iter().filter_map(|item| item.vm);
            let restart = vms.map(|vm| SchedulingCommand::Restart {
                vm: vm.id,
                expects: vm.ownership.token,
                why: Why::rule(
                    "preemption: it is preemptible, and a VM of higher priority has no other place",
                )
                .with("for", &other),
            });
            return restart.map(Command::Scheduling).collect();
        };
        let (cause, rule) = (
            MigrationCause::MakeRoom(self.for_vm),
            format!("make room for {other}"),
        );
        moves::queue(present, &self.unit, to, &cause, &rule).unwrap_or_default()
    }
}

/// The changes made to the fleet while trying one host.
#[derive(Default)]
struct Attempt<'s> {
    /// VMs that are migrating away or stopping anyway.
    leaving: Vec<VmDemand<'s>>,
    displacements: Vec<Displacement<'s>>,
}

impl<'s> Attempt<'s> {
    fn undo(&self, fleet: &mut Fleet<'s>, host: usize) {
        for displacement in &self.displacements {
            if let Some(to) = displacement.to {
                fleet.remove_all(&displacement.unit, to);
            }
            fleet.add_all(&displacement.unit, host);
        }
        fleet.add_all(&self.leaving, host);
    }

    fn removes(&self, vm: VmId) -> bool {
        let displaced = self.displacements.iter().flat_map(|it| &it.unit);
        displaced.chain(&self.leaving).any(|item| item.id == vm)
    }

    /// Shutdowns count first, then the memory to migrate.
    fn cost(&self) -> (usize, u64) {
        let stopped = self.displacements.iter().filter(|it| it.to.is_none());
        let items = self.displacements.iter().flat_map(|it| &it.unit);
        (stopped.count(), items.map(|item| item.memory_mib).sum())
    }
}

pub(super) struct DisplacementPlanner {
    mobility: Mobility,
    /// VMs that the plan already moves, or counts as gone.
    taken: BTreeSet<VmId>,
    /// Hosts whose free capacity in the plan is not all free yet.
    vacated: BTreeSet<usize>,
    /// The tags of teams, and those that have a quota.
    teams: BTreeSet<Name>,
    budget: Budget,
}

impl DisplacementPlanner {
    pub(super) fn new(fleet: &Fleet<'_>, requested: BTreeSet<VmId>) -> DisplacementPlanner {
        DisplacementPlanner {
            mobility: Mobility::new(fleet.state, fleet.observed),
            taken: requested,
            vacated: BTreeSet::new(),
            teams: (fleet.state.quotas.keys().chain(fleet.state.team_tags()))
                .cloned()
                .collect(),
            budget: Budget::of_searches(2),
        }
    }

    /// Places the request on the host that is cheapest to free.
    pub(super) fn make<'s>(
        &mut self,
        fleet: &mut Fleet<'s>,
        request: &PlacementRequest<'s>,
    ) -> Option<(usize, Vec<Displacement<'s>>)> {
        if request.disruption == AllowedDisruption::FreeCapacity || self.budget.is_spent() {
            return None;
        }
        let mut hosts = search::emptiest_first(fleet);
        self.budget.spend(hosts.len());
        hosts.retain(|at| {
            !fleet.hosts[*at].is_silent && search::is_eligible(fleet, &request.items, *at)
        });
        // A host that is being freed must stay a candidate, or a later pass would free a second one.
        hosts.sort_by_key(|at| !request.items.iter().any(|item| item.wanted == Some(*at)));
        let mut costs = Vec::new();
        for &host in hosts.iter().take(HOSTS_MAX) {
            if let Some(attempt) = self.free(fleet, request, host) {
                attempt.undo(fleet, host);
                costs.push((attempt.cost(), host));
            }
        }
        let (_, host) = costs.into_iter().min()?;
        let attempt = self.free(fleet, request, host)?;
        fleet.add_all(&request.items, host);
        let displaced = attempt.displacements.iter().flat_map(|it| &it.unit);
        self.taken
            .extend(displaced.chain(&attempt.leaving).map(|item| item.id));
        self.vacated.insert(host);
        // Admission control later removes each host's VMs from the fleet, so the lists must match the allocations.
        fleet.hosts[host].owned.retain(|vm| !attempt.removes(vm.id));
        for displacement in &attempt.displacements {
            if let Some(to) = displacement.to {
                fleet.hosts[to]
                    .owned
                    .extend(displacement.unit.iter().filter_map(|item| item.vm));
            }
        }
        Some((host, attempt.displacements))
    }

    /// Displaces VMs until the request fits on a host. On failure, the fleet is left unchanged.
    fn free<'s>(
        &mut self,
        fleet: &mut Fleet<'s>,
        request: &PlacementRequest<'s>,
        host: usize,
    ) -> Option<Attempt<'s>> {
        let first = request.items.first()?;
        let owned = fleet.hosts[host]
            .owned
            .iter()
            .filter(|vm| !self.taken.contains(&vm.id));
        let is_leaving = |vm: &&&Vm| {
            let (_, to) = fleet.places(vm.id);
            vm.desired == Desired::Stopped || to.is_some_and(|to| to != fleet.node_id(host))
        };
        let mut attempt = Attempt {
            leaving: owned.filter(is_leaving).map(|vm| fleet.item(vm)).collect(),
            displacements: Vec::new(),
        };
        fleet.remove_all(&attempt.leaving, host);
        let mut units = moves::units_on(fleet, host);
        units.retain(|unit| {
            let is_gone = |item: &VmDemand<'_>| {
                self.taken.contains(&item.id)
                    || attempt.leaving.iter().any(|other| other.id == item.id)
            };
            // The request's own affinity group has to stay.
            let is_tied = fleet
                .units(&[unit.as_slice(), &request.items].concat())
                .len()
                == 1;
            fleet.state.level >= SCHEDULER && !unit.iter().any(is_gone) && !is_tied
        });
        let is_preemptible = |item: &VmDemand<'_>| {
            let pair = item.vm.zip(first.vm);
            pair.is_some_and(|(victim, vm)| may_preempt(&self.teams, vm, victim))
        };
        let mut migratable: Vec<_> = units
            .iter()
            .filter(|unit| self.mobility.may_move(fleet, unit))
            .collect();
        while !fits(fleet, request, host)
            && let Some(unit) = next(fleet, request, host, &mut migratable)
        {
            self.budget.spend(fleet.hosts.len() + units.len());
            fleet.remove_all(unit, host);
            let mut targets = search::ranked_hosts(fleet, unit);
            targets.retain(|at| !fleet.disconnects(unit, *at));
            let mut targets = targets.into_iter();
            let is_free = |at: &usize| !self.vacated.contains(at);
            match targets.find(|at| is_free(at) && fleet.add_all_if(unit, *at, Fleet::fits)) {
                Some(to) => attempt.displacements.push(Displacement {
                    unit: unit.clone(),
                    to: Some(to),
                    for_vm: first.id,
                }),
                None => fleet.add_all(unit, host),
            }
        }
        let is_moved = |item: &VmDemand<'_>| {
            attempt
                .displacements
                .iter()
                .flat_map(|it| &it.unit)
                .any(|other| other.id == item.id)
        };
        let victims = units
            .iter()
            .flatten()
            .filter(|item| is_preemptible(item) && !is_moved(item));
        let mut victims: Vec<Vec<VmDemand<'s>>> = victims.map(|item| vec![*item]).collect();
        let priority = |unit: &Vec<VmDemand<'_>>| unit[0].vm.map(|vm| vm.spec.priority);
        victims.sort_by_key(priority);
        for equals in victims.chunk_by(|one, other| priority(one) == priority(other)) {
            let mut equals: Vec<_> = equals
                .iter()
                .filter(|_| request.disruption == AllowedDisruption::Preemption)
                .collect();
            while !fits(fleet, request, host)
                && let Some(unit) = next(fleet, request, host, &mut equals)
            {
                fleet.remove_all(unit, host);
                attempt.displacements.push(Displacement {
                    unit: unit.clone(),
                    to: None,
                    for_vm: first.id,
                });
            }
        }
        if !fits(fleet, request, host) {
            attempt.undo(fleet, host);
            return None;
        }
        spare_unneeded(fleet, request, host, &mut attempt);
        Some(attempt)
    }
}

/// A team chooses its VMs' priorities up to the default. It therefore takes a higher one, which an administrator must
/// allow, to preempt the VM of another team. A VM that belongs to no team yields to all of them.
fn may_preempt(teams: &BTreeSet<Name>, vm: &Vm, victim: &Vm) -> bool {
    let own = || vm.spec.tags.iter().filter(|tag| teams.contains(*tag));
    let crosses_teams = own().next().is_some()
        && victim.spec.tags.iter().any(|tag| teams.contains(tag))
        && !own().any(|tag| victim.spec.tags.contains(tag));
    victim.spec.scheduling.preemptible
        && !victim.exported
        && victim.spec.priority < vm.spec.priority
        && (!crosses_teams || vm.spec.priority > DEFAULT_PRIORITY)
}

fn fits(fleet: &mut Fleet<'_>, request: &PlacementRequest<'_>, host: usize) -> bool {
    let fits = fleet.add_all_if(&request.items, host, Fleet::has_place);
    if fits {
        fleet.remove_all(&request.items, host);
    }
    fits
}

/// Takes the next unit to displace: one that a rule requires to go, else the smallest that suffices, else the largest.
fn next<'u, 's>(
    fleet: &Fleet<'_>,
    request: &PlacementRequest<'_>,
    host: usize,
    units: &mut Vec<&'u Vec<VmDemand<'s>>>,
) -> Option<&'u Vec<VmDemand<'s>>> {
    let size = |items: &[VmDemand<'_>]| {
        items.iter().fold((0, 0), |sum, item| {
            (sum.0 + item.memory_mib, sum.1 + item.vcpus)
        })
    };
    let (needed, host) = (size(&request.items), &fleet.hosts[host]);
    let (at, _) = units.iter().enumerate().min_by_key(|(_, unit)| {
        let repels = unit
            .iter()
            .any(|item| request.items.iter().any(|other| fleet.repels(item, other)));
        let (memory_mib, vcpus) = size(unit);
        let suffices = host.has_room(
            needed.0.saturating_sub(memory_mib),
            needed.1.saturating_sub(vcpus),
        );
        (
            !repels,
            !suffices,
            suffices.then_some(memory_mib),
            Reverse(memory_mib),
        )
    })?;
    Some(units.remove(at))
}

/// Takes back the displacements that later ones have made unnecessary.
fn spare_unneeded<'s>(
    fleet: &mut Fleet<'s>,
    request: &PlacementRequest<'s>,
    host: usize,
    attempt: &mut Attempt<'s>,
) {
    attempt.displacements.retain(|displacement| {
        fleet.add_all(&displacement.unit, host);
        let is_needed = !fits(fleet, request, host);
        if let Some(at) = if is_needed {
            Some(host)
        } else {
            displacement.to
        } {
            fleet.remove_all(&displacement.unit, at);
        }
        is_needed
    });
}
