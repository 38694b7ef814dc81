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
use crate::ids::{NodeId, VolumeId};
use crate::replicated::command::Command;
use crate::replicated::event::Why;
use crate::replicated::state::{
    ClusterState, Liveness, MaintenanceState, NodeRole, Vm, Volume, VolumeKind,
};
use crate::scheduling::fleet::{NodeLoad, Observed};
use crate::scheduling::health::volumes_of;

/// The time that a path must be down, while another node's is up, before it is redirected. Nodes lose and regain a slow
/// or stalled server at different moments, and redirecting then would break connections that are only waiting.
pub const ALONE_MS: u64 = 2_500;
/// The same for Ceph. A probe asks a monitor and then an OSD, so after the loss of a host with both, one node's probes can
/// take more than twice as long to fail as another's.
const CEPH_ALONE_MS: u64 = 6_000;
/// The time that a direct path must be stable before its node returns to it.
pub const BACK_MS: u64 = 10_000;
/// The cap on [`BACK_MS`], which doubles after each relapse.
pub const BACK_MS_MAX: u64 = 600_000;
/// The time without a relapse that resets the backoff.
const HELD_MS: u64 = 3_600_000;

type StoragePath = (NodeId, VolumeId);

/// A change of a node's storage path. The proposer adds a random ticket.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    pub volume: VolumeId,
    pub node: NodeId,
    /// The relaying node; `None` for the direct path.
    pub through: Option<NodeId>,
    pub why: Why,
}

impl Change {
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

/// The leader's timers for redirected paths.
#[derive(Clone, Debug, Default)]
pub struct Redirects {
    /// The time since which each path has been down while another node's was up.
    cut_ms: BTreeMap<StoragePath, u64>,
    /// The time since which each direct path has been up again.
    open_ms: BTreeMap<StoragePath, u64>,
    /// The time of the last return to each direct path, and the number of relapses.
    back_ms: BTreeMap<StoragePath, (u64, u32)>,
}

impl Redirects {
    /// Returns the path changes to propose; call it regularly. `steady_ms` is monotonic.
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
        // Change nothing for a node that has not reported yet.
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
        let alone_ms = match volume.kind() {
            VolumeKind::Rbd => CEPH_ALONE_MS,
            _ => ALONE_MS,
        };
        let is_early = present.is_none() && steady_ms.saturating_sub(cut_ms) < alone_ms;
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
}

/// Returns whether the node owns or is receiving a VM that uses the volume.
fn needs(state: &ClusterState, node: NodeId, volume: VolumeId) -> bool {
    let coming = |vm: &Vm| {
        let migration = state.active_migration(vm.id);
        migration.is_some_and(|migration| migration.to == node)
    };
    state.vms.records().any(|vm| {
        volumes_of(state, vm).any(|used| used == volume)
            && (vm.ownership.owner == Some(node) || coming(vm))
    })
}

/// Chooses the node that relays I/O for the node `without`.
fn coordinator(
    state: &ClusterState,
    observed: &Observed,
    volume: &Volume,
    without: NodeId,
) -> Option<NodeId> {
    let can = |(id, load): &(&NodeId, &NodeLoad)| {
        let known = state.nodes.get(id);
        // A daemon that has just restarted has not probed yet, while its broker goes on relaying.
        let relays = volume.redirected.values().any(|way| way.through == **id);
        **id != without
            && volume.reaches(**id)
            && load.reaches(volume.id).unwrap_or(relays)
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
