//! Migrates VMs off nodes on which the uplink of their bridge is down, and keeps other plans from sending VMs there.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use crate::ids::{NodeId, VmId};
use crate::replicated::command::Command;
use crate::replicated::state::{ClusterState, MigrationCause, MigrationState, NicSpec, Vm};
use crate::scheduling::drain::ahead_max;
use crate::scheduling::fleet::{Count, Fleet, Observed, VmDemand};
use crate::scheduling::moves::{self, Mobility};
use crate::scheduling::search;

/// The pause before a VM that has left one node may leave the next. It doubles with each recent move, to about an hour.
const REST_MS: u64 = 60_000;
const REST_DOUBLINGS_MAX: u32 = 6;
/// Older moves do not lengthen the pause.
const RECENT_MS: u64 = 6 * 3_600_000;

/// A node's report on the uplink behind a NIC.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Uplink {
    Up,
    /// For this many ms.
    Down(u64),
    /// The bridge has no uplink there, or the node has not reported it.
    Unknown,
}

impl Uplink {
    fn of(state: &ClusterState, observed: &Observed, nic: &NicSpec, node: NodeId) -> Uplink {
        let (bridge, _) = state.port_of(nic, node);
        let load = observed.nodes.get(&node);
        match load.and_then(|load| load.uplinks.get(bridge)) {
            Some(None) => Uplink::Up,
            Some(Some(down_ms)) => Uplink::Down(*down_ms),
            None => Uplink::Unknown,
        }
    }

    fn is_down(self) -> bool {
        matches!(self, Uplink::Down(_))
    }
}

fn connected_nics(vm: &Vm) -> impl Iterator<Item = &NicSpec> {
    vm.spec.nics.iter().filter(|nic| !nic.link_down)
}

/// Returns a bridge of the VM whose uplink has been down on its node for at least `wait_ms`.
pub(crate) fn failed_bridge<'s>(
    state: &'s ClusterState,
    observed: &Observed,
    vm: &'s Vm,
    wait_ms: u64,
) -> Option<&'s str> {
    let node = vm.ownership.owner?;
    let has_failed = |nic: &&NicSpec| matches!(Uplink::of(state, observed, nic, node), Uplink::Down(ms) if ms >= wait_ms);
    let nic = connected_nics(vm).find(has_failed)?;
    Some(state.port_of(nic, node).0)
}

impl Fleet<'_> {
    fn uplink(&self, nic: &NicSpec, host: usize) -> Uplink {
        Uplink::of(self.state, self.observed, nic, self.node_id(host))
    }

    /// Whether an uplink that the item needs is down on a host.
    pub(crate) fn lacks_uplink(&self, item: &VmDemand<'_>, host: usize) -> bool {
        let mut nics = item.vm.into_iter().flat_map(connected_nics);
        self.hosts[host].has_failed_uplink && nics.any(|nic| self.uplink(nic, host).is_down())
    }

    /// Whether a migration to a host would cost a NIC its uplink.
    pub(crate) fn disconnects(&self, unit: &[VmDemand<'_>], to: usize) -> bool {
        self.hosts[to].has_failed_uplink
            && self.any_nic(unit, to, |here, there| !here.is_down() && there.is_down())
    }

    /// Whether every uplink of a migrating unit is known to work on a host.
    fn reconnects(&self, unit: &[VmDemand<'_>], to: usize) -> bool {
        !self.any_nic(unit, to, |here, there| match there {
            Uplink::Up => false,
            Uplink::Down(_) => true,
            Uplink::Unknown => here != Uplink::Unknown,
        })
    }

    /// Tests the uplinks of each NIC on its source and on another host.
    fn any_nic(
        &self,
        unit: &[VmDemand<'_>],
        to: usize,
        test: impl Fn(Uplink, Uplink) -> bool,
    ) -> bool {
        let mut migrating = unit.iter().filter_map(|item| item.vm.zip(item.source));
        migrating.any(|(vm, from)| {
            connected_nics(vm).any(|nic| test(self.uplink(nic, from), self.uplink(nic, to)))
        })
    }
}

/// Queues migrations for the VMs whose uplink has been down for `uplink_wait_s`, the most important first.
pub(crate) fn next(state: &ClusterState, observed: &Observed) -> Vec<Command> {
    let wait_s = state.settings.uplink_wait_s;
    if wait_s == 0 {
        return Vec::new();
    }
    let cut_off = cut_off(state, observed, u64::from(wait_s) * 1_000);
    if cut_off.is_empty() {
        return Vec::new();
    }
    let mut fleet = Fleet::new(state, observed, Count::Open);
    let (mobility, resting) = (Mobility::new(state, observed), resting(state, observed));
    let mut commands = Vec::new();
    for (vm, node, bridge) in cut_off {
        if fleet.used(node).moves_out as usize >= ahead_max(state, node, true) {
            continue;
        }
        let unit = moves::unit_of(&fleet, vm);
        if !mobility.may_move(&fleet, &unit) || unit.iter().any(|it| resting.contains_key(&it.id)) {
            continue;
        }
        fleet.detach(&unit);
        let mut hosts = search::ranked_hosts(&fleet, &unit);
        fleet.attach(&unit);
        hosts.retain(|to| !fleet.hosts[*to].is_silent && fleet.reconnects(&unit, *to));
        let rule = format!(
            "protected network: the uplink of bridge {bridge} has been down on {} for {wait_s} s",
            state.node_label(node)
        );
        let queue = |to| moves::queue(&mut fleet, &unit, to, &MigrationCause::Repair, &rule);
        commands.extend(hosts.into_iter().find_map(queue).unwrap_or_default());
    }
    commands
}

/// Lists the VMs that should leave, each with its node and a failed bridge.
fn cut_off<'s>(
    state: &'s ClusterState,
    observed: &Observed,
    wait_ms: u64,
) -> Vec<(&'s Vm, NodeId, &'s str)> {
    let mut found = Vec::new();
    for (&node, load) in &observed.nodes {
        // A drain moves its VMs itself, and a silent node's report may be out of date.
        let is_draining = (state.drains.get(&node)).is_some_and(|it| it.ended_at_ms == 0);
        if load.has_failed_uplink() && !is_draining && !observed.silent.contains(&node) {
            let failed =
                |vm: &'s Vm| Some((vm, node, failed_bridge(state, observed, vm, wait_ms)?));
            found.extend(state.owned_by(node).filter_map(failed));
        }
    }
    found.sort_by_key(|(vm, ..)| (Reverse(vm.spec.priority), vm.id));
    found
}

/// Finds the VMs that have moved too recently, with the number and the time of their moves. This keeps a VM from
/// following uplinks that fail in turn.
fn resting(state: &ClusterState, observed: &Observed) -> BTreeMap<VmId, (u32, u64)> {
    let mut moves: BTreeMap<VmId, (u32, u64)> = BTreeMap::new();
    for migration in state.migrations.values() {
        if migration.cause == MigrationCause::Repair
            && matches!(migration.state, MigrationState::CutOver { .. })
            && observed.elapsed_ms(migration.ended_at_ms) < RECENT_MS
        {
            let (count, at_ms) = moves.entry(migration.vm).or_default();
            (*count, *at_ms) = (*count + 1, migration.ended_at_ms);
        }
    }
    moves.retain(|_, (count, at_ms)| {
        observed.elapsed_ms(*at_ms) < REST_MS << (*count - 1).min(REST_DOUBLINGS_MAX)
    });
    moves
}
