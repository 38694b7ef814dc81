//! Tracks which failures the cluster has the capacity to survive.
//!
//! For each failure, the search that a failover uses places the lost VMs on the survivors. The result is kept as a
//! witness. After a change, only the failures whose witness it may have invalidated are searched again.

use std::collections::{BTreeMap, BTreeSet};

use crate::ids::{VmId, VolumeId};
use crate::replicated::state::{Desired, FenceClass, HugePages, Liveness, Vm};
use crate::scheduling::fleet::{Allocation, Fleet, Host, VmDemand};
use crate::scheduling::search::{self, Budget, Failure};

/// Combinations of nodes that are examined. This covers N+2 for 100 nodes, N+3 for 32 and N+4 for 20.
pub(crate) const COMBINATIONS_MAX: usize = 6_200;

/// The effect of a host's loss on a VM.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum FailoverOutcome {
    Restarts,
    /// Failover is off for it, or it is stopping.
    StaysOff,
    /// The VM is held until its host is known to be off.
    Unfenced,
}

/// The simultaneous loss of some hosts.
#[derive(Clone, Debug)]
pub(crate) struct Scenario {
    pub(crate) lost: Vec<usize>,
    /// A VM whose storage cannot fence its host.
    pub(crate) unfenced: Option<VmId>,
    /// A VM that no survivor could run, whatever its capacity.
    pub(crate) ineligible: Option<VmId>,
    /// The reason why the other VMs do not fit, if any.
    pub(crate) failure: Option<Failure>,
    /// The witness: each receiving host in order, with the memory, vCPUs and huge pages that it receives.
    needs: Vec<(usize, u64, u64, HugePages)>,
    /// The affinity and anti-affinity rules of the lost VMs.
    relations: BTreeSet<usize>,
}

impl Scenario {
    /// Lists the hosts that would receive VMs.
    pub(crate) fn destinations(&self) -> impl Iterator<Item = usize> {
        self.needs.iter().map(|need| need.0)
    }
}

pub(crate) struct Reserve<'s> {
    pub(crate) scenarios: Vec<Scenario>,
    /// Whether the scenarios cover every combination that the settings name.
    pub(crate) is_complete: bool,
    residents: Vec<Vec<(VmDemand<'s>, FailoverOutcome)>>,
    unfenced_volumes: BTreeSet<VolumeId>,
    order: Vec<usize>,
    budget: Budget,
}

impl<'s> Reserve<'s> {
    /// Examines the failures that the admission settings name. `planned` are on the fleet, but not owned by its hosts.
    ///
    /// From here on, the fleet does not offer the memory that Ceph's OSDs need.
    pub(crate) fn new(fleet: &mut Fleet<'s>, planned: &[Allocation<'s>]) -> Reserve<'s> {
        fleet.reserve_osd_memory();
        let state = fleet.state;
        let volumes = state
            .volumes
            .values()
            .filter(|volume| state.fence_of(volume) == FenceClass::None);
        let (failures, is_complete) = failures(fleet);
        let mut reserve = Reserve {
            scenarios: Vec::new(),
            is_complete,
            residents: Vec::new(),
            unfenced_volumes: volumes.map(|volume| volume.id).collect(),
            order: search::emptiest_first(fleet),
            budget: Budget::of_searches(8),
        };
        for host in &fleet.hosts {
            let residents = host
                .owned
                .iter()
                .map(|vm| reserve.resident(fleet.unmeasured_item(vm), fleet));
            let residents = residents.collect();
            reserve.residents.push(residents);
        }
        for one in planned {
            let resident = reserve.resident(one.item, fleet);
            reserve.residents[one.host].push(resident);
        }
        reserve.scenarios = failures
            .into_iter()
            .map(|lost| reserve.examine(fleet, lost))
            .collect();
        reserve.budget = Budget::of_searches(4);
        reserve
    }

    fn resident(&self, item: VmDemand<'s>, fleet: &Fleet<'_>) -> (VmDemand<'s>, FailoverOutcome) {
        let should_run = |vm: &Vm| {
            vm.desired == Desired::Running || fleet.state.scheduling.restarting.contains(&vm.id)
        };
        let fate = match item.vm {
            Some(vm) if !vm.spec.failover || vm.exported || !should_run(vm) => {
                FailoverOutcome::StaysOff
            }
            Some(vm)
                if vm.has_passed_luns()
                    || vm
                        .disks
                        .iter()
                        .any(|disk| self.unfenced_volumes.contains(&disk.volume)) =>
            {
                FailoverOutcome::Unfenced
            }
            _ => FailoverOutcome::Restarts,
        };
        // The node's reported load is left alone, because capacity does not depend on it.
        let item = VmDemand {
            source: None,
            with_storage: false,
            cpu_milli: 0,
            ..item
        };
        (item, fate)
    }

    fn examine(&mut self, fleet: &mut Fleet<'s>, lost: Vec<usize>) -> Scenario {
        let residents = || {
            lost.iter().flat_map(|at| {
                self.residents[*at]
                    .iter()
                    .map(move |resident| (*at, resident))
            })
        };
        let with_fate = |wanted| {
            residents()
                .filter(move |(_, (_, fate))| *fate == wanted)
                .map(|(_, (item, _))| *item)
        };
        let mut items: Vec<VmDemand<'s>> = with_fate(FailoverOutcome::Restarts).collect();
        let mut aborted = fleet.transits.clone();
        aborted.retain(|transit| lost.contains(&transit.from) || lost.contains(&transit.to));

        let accepted: Vec<bool> = lost
            .iter()
            .map(|at| std::mem::take(&mut fleet.hosts[*at].accepts))
            .collect();
        aborted.iter().for_each(|transit| fleet.suspend(*transit));
        residents().for_each(|(at, (item, _))| fleet.remove(item, at));
        let mut ineligible = None;
        let packed = loop {
            match search::pack(fleet, &items, &self.order, &mut self.budget) {
                Err(Failure::Ineligible(vms)) => {
                    items.retain(|item| !vms.contains(&item.id));
                    ineligible = ineligible.or(vms.first().copied());
                }
                other => break other,
            }
        };
        let mut needs: BTreeMap<usize, (u64, u64, HugePages)> = BTreeMap::new();
        for one in packed.iter().flatten() {
            fleet.remove(&one.item, one.host);
            let need = needs.entry(one.host).or_default();
            *need = (
                need.0 + one.item.memory_mib,
                need.1 + one.item.vcpus,
                need.2 + one.item.huge_pages,
            );
        }
        residents().for_each(|(at, (item, _))| fleet.add(item, at));
        aborted.iter().for_each(|transit| fleet.resume(*transit));
        lost.iter()
            .zip(accepted)
            .for_each(|(at, accepts)| fleet.hosts[*at].accepts = accepts);

        let unfenced = with_fate(FailoverOutcome::Unfenced)
            .next()
            .map(|item| item.id);
        Scenario {
            unfenced,
            ineligible,
            failure: packed.err(),
            needs: needs
                .into_iter()
                .map(|(at, (memory_mib, vcpus, huge_pages))| (at, memory_mib, vcpus, huge_pages))
                .collect(),
            relations: items
                .iter()
                .flat_map(|item| fleet.relations(item))
                .collect(),
            lost,
        }
    }

    /// The first failure that the cluster lacks the capacity for.
    pub(crate) fn shortfall(&self) -> Option<&Scenario> {
        self.scenarios
            .iter()
            .find(|scenario| scenario.failure.is_some())
    }

    /// Whether further changes can no longer be examined.
    pub(crate) fn is_exhausted(&self) -> bool {
        self.budget.is_spent()
    }

    /// Records that a unit has come to the host `to`, which the fleet already shows.
    ///
    /// # Errors
    /// Records nothing, and returns the hosts of a failure that was tolerated before and no longer is.
    pub(crate) fn admit(
        &mut self,
        fleet: &mut Fleet<'s>,
        unit: &[VmDemand<'s>],
        to: usize,
    ) -> Result<(), Vec<usize>> {
        let touched: BTreeSet<usize> = unit
            .iter()
            .filter_map(|item| item.source)
            .chain([to])
            .collect();
        let saved: Vec<_> = touched
            .iter()
            .map(|at| (*at, self.residents[*at].clone()))
            .collect();
        for item in unit {
            if let Some(source) = item.source {
                self.residents[source].retain(|(other, _)| other.id != item.id);
            }
            let resident = self.resident(*item, fleet);
            self.residents[to].push(resident);
        }
        let relations: BTreeSet<usize> =
            unit.iter().flat_map(|item| fleet.relations(item)).collect();
        let mut updates = Vec::new();
        for number in 0..self.scenarios.len() {
            let scenario = &self.scenarios[number];
            let need = scenario
                .needs
                .binary_search_by_key(&to, |need| need.0)
                .map(|at| scenario.needs[at]);
            let is_valid = !scenario.lost.contains(&to)
                && relations.is_disjoint(&scenario.relations)
                && need.ok().is_none_or(|(_, memory_mib, vcpus, huge_pages)| {
                    let host = &fleet.hosts[to];
                    host.has_room(memory_mib, vcpus) && huge_pages.fit_in(host.huge_pages_free())
                });
            if is_valid || scenario.failure.is_some() {
                continue;
            }
            let examined = self.examine(fleet, scenario.lost.clone());
            if examined.failure.is_some() {
                saved
                    .into_iter()
                    .for_each(|(at, residents)| self.residents[at] = residents);
                return Err(examined.lost);
            }
            updates.push((number, examined));
        }
        updates
            .into_iter()
            .for_each(|(number, scenario)| self.scenarios[number] = scenario);
        Ok(())
    }
}

/// The sets of hosts whose loss should be tolerated, smallest first, and whether these are all.
fn failures(fleet: &Fleet<'_>) -> (Vec<Vec<usize>>, bool) {
    let settings = &fleet.state.settings;
    // A witness runs no VMs, but its vote counts. An isolated node can still fail with the VMs that it keeps.
    let can_fail = |host: &Host<'_>| host.node.liveness == Liveness::Up || !host.owned.is_empty();
    let hosts: Vec<usize> = (0..fleet.hosts.len())
        .filter(|at| can_fail(&fleet.hosts[*at]))
        .collect();
    let mut all: Vec<Vec<usize>> = hosts.iter().map(|at| vec![*at]).collect();
    let (mut smaller, mut is_complete) = (0..all.len(), true);
    for _ in 1..settings.admission_nodes {
        let larger = all[smaller.clone()].iter().flat_map(|lost| {
            let later = hosts.iter().filter(|at| lost.last() < Some(at));
            later.map(|at| [lost.as_slice(), &[*at]].concat())
        });
        let larger: Vec<Vec<usize>> = larger.take(COMBINATIONS_MAX).collect();
        if all.len() + larger.len() > COMBINATIONS_MAX {
            is_complete = false;
            break;
        }
        smaller = all.len()..all.len() + larger.len();
        all.extend(larger);
    }
    if settings.admission_domain {
        let mut domains: BTreeMap<usize, Vec<usize>> = BTreeMap::new();
        for at in hosts {
            domains.entry(fleet.hosts[at].domain).or_default().push(at);
        }
        all.extend(domains.into_values().filter(|lost| lost.len() > 1));
    }
    (all, is_complete)
}
