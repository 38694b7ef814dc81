//! Computes how many more VMs of a given size the cluster can run.

use std::collections::BinaryHeap;

use crate::ids::{NodeId, VmId};
use crate::replicated::state::ClusterState;
use crate::scheduling::failover::{self, PlannedHosts};
use crate::scheduling::fleet::{Allocation, Count, Fleet, Observed, VmDemand};
use crate::scheduling::memory::qemu_overhead_mib;
use crate::scheduling::planner::AllowedDisruption;
use crate::scheduling::reserve::Reserve;
use crate::scheduling::search;

/// The cluster's limit on VMs bounds the work.
const VMS_MAX: usize = 100_000;

/// The number of additional QEMU VMs that fit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Capacity {
    /// The host memory that each counts.
    pub footprint_mib: u64,
    /// The number for each node that accepts VMs, without any reserve.
    pub nodes: Vec<(NodeId, u64)>,
    /// The number that leaves the capacity for the failures that the admission settings name. It is a lower bound.
    pub with_reserve: u64,
}

/// The capacity for VMs that have no placement rules and whose storage every node reaches.
pub fn capacity(
    state: &ClusterState,
    observed: &Observed,
    vcpus: u32,
    memory_mib: u64,
) -> Capacity {
    let footprint_mib =
        memory_mib.saturating_add(state.new_overhead_mib(qemu_overhead_mib(vcpus, memory_mib)));
    let item = VmDemand {
        memory_mib: footprint_mib.max(1),
        vcpus: vcpus.max(1).into(),
        ..VmDemand::default()
    };
    let mut fleet = Fleet::new(state, observed, Count::Open);
    fleet.finish_moves();
    let waiting = failover::waiting(state);
    let planned = failover::assign(
        &mut fleet,
        &waiting,
        &PlannedHosts::new(),
        AllowedDisruption::FreeCapacity,
    )
    .plan
    .placed;
    fleet.reserve_osd_memory();
    let slots: Vec<u64> = (fleet.hosts.iter())
        .map(|host| {
            u64::from(host.accepts && item.memory_mib <= state.memory_physical_mib(host.node))
                * (host.memory_free_mib() / item.memory_mib).min(host.vcpus_free() / item.vcpus)
        })
        .collect();
    let nodes = fleet
        .hosts
        .iter()
        .zip(&slots)
        .filter(|(host, _)| host.accepts);
    Capacity {
        footprint_mib,
        nodes: nodes.map(|(host, slots)| (host.node.id, *slots)).collect(),
        with_reserve: within_reserve(&mut fleet, &planned, item, &slots),
    }
}

/// Bisects over an even distribution of the VMs, and then adds single VMs wherever they still fit.
fn within_reserve<'s>(
    fleet: &mut Fleet<'s>,
    planned: &[Allocation<'s>],
    item: VmDemand<'s>,
    slots: &[u64],
) -> u64 {
    let numbered = |number: usize| VmDemand {
        id: VmId(u64::MAX - number as u64),
        ..item
    };
    let mut free: BinaryHeap<(u64, usize)> = slots.iter().copied().zip(0..).collect();
    let mut spread = Vec::new();
    while let Some((slots @ 1.., host)) = free.pop().filter(|_| spread.len() < VMS_MAX) {
        spread.push(Allocation {
            item: numbered(spread.len()),
            host,
        });
        free.push((slots - 1, host));
    }
    let with = |fleet: &mut Fleet<'s>, count: usize| {
        fleet.redo(&spread[..count]);
        Reserve::new(fleet, &[planned, &spread[..count]].concat())
    };
    // Without a second host, or without any that supports the VMs, there is no reserve.
    let is_short = |reserve: &Reserve<'_>| {
        let is_added = |vm: VmId| vm.0 > u64::MAX - VMS_MAX as u64 * 2;
        reserve.shortfall().is_some()
            || reserve
                .scenarios
                .iter()
                .any(|scenario| scenario.ineligible.is_some_and(is_added))
    };
    let (mut fits, mut too_many) = (0, spread.len() + 1);
    while too_many - fits > 1 {
        let count = fits.midpoint(too_many);
        if is_short(&with(fleet, count)) {
            too_many = count
        } else {
            fits = count
        }
        fleet.undo(&spread[..count]);
    }
    let mut reserve = with(fleet, fits);
    if is_short(&reserve) || fleet.hosts.iter().filter(|host| host.accepts).count() < 2 {
        return 0;
    }
    for host in search::emptiest_first(fleet) {
        while fits < VMS_MAX && !reserve.is_exhausted() {
            let unit = [numbered(fits)];
            if !fleet.add_all_if(&unit, host, Fleet::fits) {
                break;
            }
            if reserve.admit(fleet, &unit, host).is_err() {
                fleet.remove_all(&unit, host);
                break;
            }
            fits += 1;
        }
    }
    fits as u64
}
