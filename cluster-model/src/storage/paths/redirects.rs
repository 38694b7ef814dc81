//! Plans redirected I/O: which nodes reach a volume's server through another node.
//!
//! A node that reports a lost path is redirected through the volume's *coordinator*, a node with a direct path. All
//! redirected nodes share one coordinator, which is replaced if it is drained, lost or cut off. A node returns to its
//! own path once that has been stable for a while, and waits longer after each relapse. A VM that stays redirected
//! for long is migrated to a node with a direct path.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use crate::feature_levels::REDIRECTS;
use crate::ids::{NodeId, VmId, VolumeId};
use crate::replicated::command::Command;
use crate::replicated::event::Why;
use crate::replicated::state::{
    ClusterState, Liveness, MaintenanceState, MigrationCause, MigrationOptions, NodeRole, Vm,
    Volume,
};
use crate::scheduling::fleet::{Count, Fleet, NodeLoad, Observed};
use crate::scheduling::placement::best_node_in;

/// A way is given up when its node alone has been without it for this long, ms. All nodes lose a server that is only slow, or
/// that stands still, and find it again; but not in the same moment, and who changed its way for that would break connections
/// that only wait.
pub const ALONE_MS: u64 = 2_500;
/// A way that is open again is taken when it has been so for this long, ms...
pub const BACK_MS: u64 = 10_000;
/// ...twice as long each time that it was lost again, up to this...
pub const BACK_MS_MAX: u64 = 600_000;
/// ...until it has held for this long.
const HELD_MS: u64 = 3_600_000;
/// Machines live behind another node for so long, ms, before they leave: links come back.
pub const REDIRECTED_MS: u64 = 120_000;
/// A machine that did not get away is asked again after this, ms.
const AGAIN_MS: u64 = 60_000;
/// Machines that one look moves.
const AT_ONCE: usize = 16;

type StoragePath = (NodeId, VolumeId);

/// A change of a way, without its ticket, which the proposer draws.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    /// To which volume.
    pub volume: VolumeId,
    /// Whose way.
    pub node: NodeId,
    /// Through whom; `None`: directly.
    pub through: Option<NodeId>,
    /// Why.
    pub why: Why,
}

impl Change {
    /// As the log takes it.
    pub fn command(self, ticket: impl FnOnce() -> String) -> Command {
        Command::Redirect {
            volume: self.volume,
            node: self.node,
            through: self.through,
            ticket: self.through.map_or_else(String::new, |_| ticket()),
            why: self.why,
        }
    }
}

/// What this leader remembers of redirected ways.
#[derive(Clone, Debug, Default)]
pub struct Redirects {
    /// Since when it has heard that a way is cut for one node and open for another.
    cut_ms: BTreeMap<StoragePath, u64>,
    /// Since when it has heard that a way is open again.
    open_ms: BTreeMap<StoragePath, u64>,
    /// When it last sent a node back to its own way, and how often that did not hold.
    back_ms: BTreeMap<StoragePath, (u64, u32)>,
    /// Since when it knows that a way is redirected.
    since_ms: BTreeMap<StoragePath, u64>,
    /// When it last asked a machine to leave.
    asked_ms: BTreeMap<VmId, u64>,
}

impl Redirects {
    /// Who is to take another way now; `steady_ms` is of a clock that only grows. To be asked regularly.
    pub fn look(
        &mut self,
        state: &ClusterState,
        observed: &Observed,
        steady_ms: u64,
    ) -> Vec<Change> {
        if state.level < REDIRECTS {
            return Vec::new();
        }
        let known = |(node, volume): &StoragePath| {
            state.nodes.contains_key(node) && state.volumes.contains_key(volume)
        };
        self.back_ms.retain(|way, _| known(way));
        self.open_ms.retain(|way, _| known(way));
        self.cut_ms.retain(|(node, volume), _| {
            let load = observed.nodes.get(node);
            load.is_some_and(|load| load.volumes_down.contains(volume))
        });
        let mut changes = Vec::new();
        let volumes = state.volumes.values();
        for volume in volumes.filter(|volume| volume.can_be_redirected()) {
            let heard = observed.nodes.iter();
            let cut = heard.filter(|(_, load)| load.volumes_down.contains(&volume.id));
            let known = volume.redirected.keys().copied();
            let nodes: BTreeSet<NodeId> = cut.map(|(node, _)| *node).chain(known).collect();
            for node in nodes {
                let change = self.change(state, observed, (volume, node), steady_ms);
                changes.extend(change);
            }
        }
        changes
    }

    fn change(
        &mut self,
        state: &ClusterState,
        observed: &Observed,
        (volume, node): (&Volume, NodeId),
        steady_ms: u64,
    ) -> Option<Change> {
        let way = (node, volume.id);
        let present = volume.redirected.get(&node).map(|known| known.through);
        let to = |through, why| Change {
            volume: volume.id,
            node,
            through,
            why,
        };
        let is_up = state
            .nodes
            .get(&node)
            .is_some_and(|known| known.liveness == Liveness::Up);
        if !is_up || !needs(state, node, volume.id) {
            self.open_ms.remove(&way);
            self.cut_ms.remove(&way);
            let why = Why::rule("no VM on that node uses the volume any more");
            return present.map(|_| to(None, why));
        }
        // Who has said nothing yet has lost nothing and found nothing.
        let is_cut = observed.nodes.get(&node)?.volumes_down.contains(&volume.id);
        if !is_cut {
            present?;
            let open_ms = *self.open_ms.entry(way).or_insert(steady_ms);
            let lost = self.back_ms.get(&way).map_or(0, |(_, lost)| *lost);
            let due_ms = BACK_MS.saturating_mul(1 << lost.min(16)).min(BACK_MS_MAX);
            if steady_ms.saturating_sub(open_ms) < due_ms {
                return None;
            }
            self.open_ms.remove(&way);
            self.back_ms.insert(way, (steady_ms, lost));
            let why = Why::rule("the node's direct path is stable again")
                .with("for at least", format_args!("{} s", due_ms / 1_000));
            return Some(to(None, why));
        }
        self.open_ms.remove(&way);
        let Some(best) = coordinator(state, observed, volume, node) else {
            self.cut_ms.remove(&way);
            return None;
        };
        let cut_ms = *self.cut_ms.entry(way).or_insert(steady_ms);
        let is_early = present.is_none() && steady_ms.saturating_sub(cut_ms) < ALONE_MS;
        if present == Some(best) || is_early {
            return None;
        }
        if present.is_none()
            && let Some((back_ms, lost)) = self.back_ms.get_mut(&way)
        {
            let held = steady_ms.saturating_sub(*back_ms) >= HELD_MS;
            *lost = if held { 0 } else { lost.saturating_add(1) };
        }
        let why = Why::rule(
            "the node cannot reach the volume's server, so its I/O is redirected through the volume's coordinator",
        );
        let why = match present {
            None => why,
            Some(before) => why.with("before", state.node_label(before)),
        };
        Some(to(Some(best), why))
    }

    /// Which machines have lived behind another node for long, and where they move.
    pub fn leave(
        &mut self,
        state: &ClusterState,
        observed: &Observed,
        steady_ms: u64,
    ) -> Vec<Command> {
        let since = state.volumes.values().flat_map(|volume| {
            let nodes = volume.redirected.keys();
            nodes.map(|node| (*node, volume.id))
        });
        self.since_ms = since
            .map(|way| (way, self.since_ms.get(&way).copied().unwrap_or(steady_ms)))
            .collect();
        let long: BTreeSet<StoragePath> = self
            .since_ms
            .iter()
            .filter(|(_, since)| steady_ms.saturating_sub(**since) >= REDIRECTED_MS)
            .map(|(way, _)| *way)
            .collect();
        if long.is_empty() {
            self.asked_ms.clear();
            return Vec::new();
        }
        let mut fleet = Fleet::new(state, observed, Count::Open);
        let mut moves = Vec::new();
        let lives_behind = |vm: &&Vm| {
            let owner = vm.ownership.owner.filter(|_| vm.ownership.activated);
            let mut disks = vm.disks.iter();
            owner.is_some_and(|owner| disks.any(|disk| long.contains(&(owner, disk.volume))))
        };
        for vm in state.vms.values().filter(lives_behind) {
            let asked = self.asked_ms.get(&vm.id);
            let lately = asked.is_some_and(|asked| steady_ms.saturating_sub(*asked) < AGAIN_MS);
            let Some(from) = vm.ownership.owner else {
                continue;
            };
            let is_pinned = !vm.spec.scheduling.auto_migrate
                || crate::scheduling::moves::live_migration_obstacle(vm).is_some();
            if lately || is_pinned || fleet.is_moving(vm.id) || moves.len() == AT_ONCE {
                continue;
            }
            // Where nobody else can take it, it stays, and lives as it does.
            let Ok(choice) = best_node_in(&fleet, vm, &BTreeSet::new()) else {
                continue;
            };
            self.asked_ms.insert(vm.id, steady_ms);
            moves.push(Command::QueueMigration {
                vm: vm.id,
                to: choice.node,
                options: MigrationOptions::default(),
                cause: MigrationCause::Balance,
                why: choice.why(
                    "its I/O has been redirected for a long time, so it migrates to a node with a direct path",
                    &fleet,
                ),
            });
            fleet.promise_move(vm, from, choice.node);
        }
        moves
    }
}

/// Whether a node runs a machine with a disk on the volume, or is about to.
fn needs(state: &ClusterState, node: NodeId, volume: VolumeId) -> bool {
    let coming = |vm: &Vm| {
        let migration = state.active_migration(vm.id);
        migration.is_some_and(|migration| migration.to == node)
    };
    state.vms.values().any(|vm| {
        vm.disks.iter().any(|disk| disk.volume == volume)
            && (vm.ownership.owner == Some(node) || coming(vm))
    })
}

/// Through whom a node without a way of its own reaches a volume's server.
fn coordinator(
    state: &ClusterState,
    observed: &Observed,
    volume: &Volume,
    without: NodeId,
) -> Option<NodeId> {
    let can = |(id, load): &(&NodeId, &NodeLoad)| {
        let known = state.nodes.get(id);
        **id != without
            && volume.reaches(**id)
            && !load.volumes_down.contains(&volume.id)
            && !volume.redirected.contains_key(id)
            && known
                .is_some_and(|node| node.liveness == Liveness::Up && node.role != NodeRole::Witness)
    };
    let nodes = observed.nodes.iter().filter(can).map(|(id, _)| *id);
    nodes.min_by_key(|id| {
        let on_duty = state
            .nodes
            .get(id)
            .is_some_and(|node| node.duty == MaintenanceState::Active);
        let serves = volume.redirected.values().any(|way| way.through == *id);
        let of_all = state
            .volumes
            .values()
            .flat_map(|one| one.redirected.values());
        let load = of_all.filter(|way| way.through == *id).count();
        (!on_duty, !serves, load, *id)
    })
}
