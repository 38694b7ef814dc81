//! Decides what becomes of each VM on the hosts that are being drained.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use crate::feature_levels::SCHEDULER;
use crate::ids::{MigrationId, NodeId, VmId};
use crate::replicated::state::{
    ClusterState, Desired, Drain, DrainStrategy, MigrationCause, MigrationState, Vm,
};
use crate::scheduling::fleet::{Fleet, VmDemand};
use crate::scheduling::moves::{isolation_obstacle, temporary_obstacle};
use crate::scheduling::planner::{self, AllowedDisruption, PlacementRequest, Plan};

/// A host to empty.
pub(super) struct Source<'s> {
    pub(super) host: usize,
    pub(super) with_storage: bool,
    /// `None` in a preview.
    pub(super) drain: Option<&'s Drain>,
}

pub(super) enum Verdict {
    Migrating(NodeId),
    Later(String),
    /// The VM migrates to this host or, if its item has no source, restarts there.
    Goes(usize),
    /// The VM is shut down, although no other host can run it.
    Stops(String),
    /// The drain strategy, the cluster's level or an isolation prevents a move.
    Stays(String),
    NoPlace(String),
}

pub(super) struct Evacuee<'s> {
    pub(super) vm: &'s Vm,
    pub(super) item: VmDemand<'s>,
    pub(super) verdict: Verdict,
}

pub(super) struct Evacuation<'s> {
    /// The affinity groups of each source, in the order in which they leave.
    pub(super) units: BTreeMap<usize, Vec<Vec<Evacuee<'s>>>>,
    pub(super) plan: Plan<'s>,
}

/// A drain's latest aborted migration of a VM.
pub(super) struct Attempt<'s> {
    pub(super) reason: &'s str,
    to: NodeId,
    pub(super) is_counted: bool,
    /// Whether counting it would use up the VM's attempts.
    pub(super) is_last: bool,
}

pub(super) fn failed_attempt<'s>(
    state: &'s ClusterState,
    drain: &Drain,
    vm: VmId,
) -> Option<Attempt<'s>> {
    let own = state
        .migrations
        .range(MigrationId(drain.since.0)..)
        .rev()
        .map(|(_, known)| known);
    let mut own =
        own.filter(|known| known.vm == vm && known.cause == MigrationCause::Drain(drain.node));
    own.find_map(|known| {
        let MigrationState::Aborted { reason, .. } = &known.state else {
            return None;
        };
        let is_counted = drain
            .counted
            .get(&vm)
            .is_some_and(|counted| known.id.0 <= counted.0);
        let failures = drain.failures.get(&vm).copied().unwrap_or(0);
        let is_last = !is_counted && failures.saturating_add(1) >= state.settings.drain_tries_max;
        Some(Attempt {
            reason,
            to: known.to,
            is_counted,
            is_last,
        })
    })
}

impl<'s> Evacuation<'s> {
    /// Plans all sources together, and leaves the result on the fleet.
    pub(super) fn plan(fleet: &mut Fleet<'s>, sources: &[Source<'_>]) -> Evacuation<'s> {
        let mut units: BTreeMap<usize, Vec<Vec<Evacuee<'s>>>> = sources
            .iter()
            .map(|source| (source.host, leavers(fleet, source)))
            .collect();
        let restarting = &fleet.state.scheduling.restarting;
        let needs_place = |leaver: &&Evacuee<'s>| match leaver.verdict {
            Verdict::NoPlace(_) => true,
            Verdict::Later(_) => {
                leaver.vm.desired == Desired::Running || restarting.contains(&leaver.vm.id)
            }
            _ => false,
        };
        let mut requests = Vec::new();
        for (&host, unit) in units
            .iter()
            .flat_map(|(host, units)| units.iter().map(move |unit| (host, unit)))
        {
            // VMs that are stopping or will be shut down attract their groups no more than those that migrate.
            let gone = unit.iter().filter(|leaver| {
                !matches!(leaver.verdict, Verdict::Stays(_) | Verdict::Migrating(_))
            });
            fleet.detach(
                &gone
                    .map(|leaver| VmDemand {
                        source: Some(host),
                        ..leaver.item
                    })
                    .collect::<Vec<_>>(),
            );
            let items: Vec<VmDemand<'s>> = unit
                .iter()
                .filter(needs_place)
                .map(|leaver| leaver.item)
                .collect();
            if !items.is_empty() {
                requests.push(PlacementRequest {
                    items,
                    disruption: AllowedDisruption::Migration,
                });
            }
        }
        requests.sort_by_key(|request| Reverse(request.items[0].vm.map(|vm| vm.spec.priority)));
        let plan = planner::place(fleet, &requests);
        let hosts = plan.hosts();
        for unit in units.values_mut().flatten() {
            let items: Vec<VmDemand<'s>> = unit.iter().map(|leaver| leaver.item).collect();
            for leaver in unit
                .iter_mut()
                .filter(|leaver| matches!(leaver.verdict, Verdict::NoPlace(_)))
            {
                if let Some(host) = hosts.get(&leaver.vm.id) {
                    leaver.verdict = Verdict::Goes(*host);
                    continue;
                }
                let is_proven = plan.unplaced.get(&leaver.vm.id) != Some(&false);
                let reasons = planner::refusal(fleet, &leaver.item, &items, is_proven).reasons;
                let reason = format!("no node can run {}: {reasons}", leaver.vm.name);
                leaver.verdict = match leaver.item.source {
                    Some(_) => Verdict::NoPlace(reason),
                    None => Verdict::Stops(reason),
                };
            }
        }
        Evacuation { units, plan }
    }
}

/// A source's VMs, without those that the drain has given up on. Those that need a place have none yet.
fn leavers<'s>(fleet: &Fleet<'s>, source: &Source<'_>) -> Vec<Vec<Evacuee<'s>>> {
    let state = fleet.state;
    let mut vms = fleet.hosts[source.host].owned.clone();
    vms.retain(|vm| {
        source
            .drain
            .is_none_or(|drain| !drain.stuck.contains_key(&vm.id))
    });
    vms.sort_by_key(|vm| (Reverse(vm.spec.priority), vm.id));
    let item = |vm: &&'s Vm| match vm.spec.scheduling.drain {
        DrainStrategy::Shutdown if !vm.exported => fleet.item(vm),
        strategy => {
            let failed = source
                .drain
                .and_then(|drain| failed_attempt(state, drain, vm.id));
            VmDemand {
                avoided: failed.and_then(|attempt| fleet.position(attempt.to)),
                ..fleet.live_item(
                    vm,
                    source.with_storage || strategy == DrainStrategy::WithStorage,
                )
            }
        }
    };
    let leaver = |item: &VmDemand<'s>, unit_size: usize| {
        let vm = item.vm?;
        if let Some(reason) = isolation_obstacle(state, vm) {
            return Some(Evacuee {
                vm,
                item: *item,
                verdict: Verdict::Stays(format!("{reason}; drain the node again when it is back")),
            });
        }
        let verdict = match (fleet.places(vm.id), temporary_obstacle(vm)) {
            ((_, Some(to)), _) => Verdict::Migrating(to),
            _ if vm.spec.scheduling.drain == DrainStrategy::Stay && vm.desired == Desired::Running => {
                Verdict::Stays(format!("its drain strategy is `stay`; migrate or stop it, or change that: clusterctl vm set {} --drain-strategy live", vm.name))
            }
            (_, Some(reason)) => Verdict::Later(reason.into()),
            _ if unit_size > 1 && state.level < SCHEDULER => {
                Verdict::Stays("an affinity group can migrate only at level 3; finalize the upgrade, or remove the rule".into())
            }
            _ => Verdict::NoPlace(String::new()),
        };
        Some(Evacuee {
            vm,
            item: *item,
            verdict,
        })
    };
    let units = fleet.units(&vms.iter().map(item).collect::<Vec<_>>());
    units
        .iter()
        .map(|unit| {
            unit.iter()
                .filter_map(|item| leaver(item, unit.len()))
                .collect()
        })
        .collect()
}
