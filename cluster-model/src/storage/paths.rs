//! Handles VMs whose node has lost its path to a volume that other nodes still reach.
//!
//! Such a node keeps its lease, so its VMs stall instead of failing over. The remedies, in order:
//!
//! ```text
//!  path lost ──► redirect through another node ([`redirects`]) ──► if prolonged ──► live migration to a node with a path
//!            └── no such node, or no improvement ──► release ([`Command::GiveUp`]) and restart elsewhere
//! ```
//!
//! The owner ends the monitor before it releases the VM, so that two copies never run. If no node reaches the server,
//! no VM moves.

pub mod redirects;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use crate::ids::{NodeId, VolumeId};
use crate::replicated::command::Command;
use crate::replicated::state::{ClusterState, Vm};
use crate::scheduling::fleet::{Count, Fleet, Observed};
use crate::scheduling::placement::best_node_in;

/// The time that a path must be down before its VMs restart elsewhere. A restart loses their memory, whereas a short
/// outage loses nothing.
pub const PATIENCE_MS: u64 = 20_000;
/// Replaces [`PATIENCE_MS`] for a redirected path. If a write was in flight, I/O resumes only after a re-key, with its
/// eviction on a LUN and its settle time.
const REDIRECTED_PATIENCE_MS: u64 = 2 * PATIENCE_MS;
/// The limit on VMs released per check.
const AT_ONCE: usize = 64;

/// Tracks how long this leader has seen each storage path down.
#[derive(Clone, Debug, Default)]
pub struct Paths {
    cut_ms: BTreeMap<(NodeId, VolumeId), u64>,
}

impl Paths {
    /// Returns the commands that release stalled VMs; call it regularly. `steady_ms` is monotonic.
    pub fn look(
        &mut self,
        state: &ClusterState,
        observed: &Observed,
        steady_ms: u64,
    ) -> Vec<Command> {
        let cut: BTreeMap<(NodeId, VolumeId), u64> = cut(state, observed)
            .map(|way| {
                let since = self.cut_ms.get(&way).copied().unwrap_or(steady_ms);
                (way, since)
            })
            .collect();
        self.cut_ms = cut;
        let late: BTreeSet<&(NodeId, VolumeId)> = self
            .cut_ms
            .iter()
            .filter(|(path, since)| steady_ms.saturating_sub(**since) >= patience_ms(state, **path))
            .map(|(way, _)| way)
            .collect();
        if late.is_empty() || state.scheduling.disarmed.is_some() {
            return Vec::new();
        }
        let stands = |vm: &&Vm| {
            vm.ownership.owner.is_some_and(|owner| {
                let load = observed.nodes.get(&owner);
                // A responding disk overrides the volume probe, which may be wrong.
                let served = load.is_some_and(|load| load.served.contains(&vm.id));
                !vm.leaves
                    && !served
                    && state.may_leave(vm)
                    && volumes_of(state, vm).any(|volume| late.contains(&(owner, volume)))
            })
        };
        let mut fleet = Fleet::new(state, observed, Count::Open);
        let mut commands = Vec::new();
        for vm in state.vms.values().filter(stands) {
            if commands.len() == AT_ONCE {
                break;
            }
            // The VM restarts, so the constraints of live migration do not apply.
            let mut fresh = vm.clone();
            let here = fresh.ownership.owner.take();
            // If no other node can take the VM, it waits here.
            let Ok(choice) = best_node_in(&fleet, &fresh, &here.into_iter().collect()) else {
                continue;
            };
            commands.push(Command::GiveUp {
                vm: vm.id,
                expects: vm.ownership.token,
                why: choice.why(
                    "its node cannot reach its storage, so it restarts on a node that can",
                    &fleet,
                ),
            });
            fleet.promise_start(vm, choice.node);
        }
        commands
    }
}

/// Lists the volumes without which a VM's disk I/O stalls: those of its disks, and of the images that they still read.
fn volumes_of<'s>(state: &'s ClusterState, vm: &'s Vm) -> impl Iterator<Item = VolumeId> + 's {
    let images =
        (vm.disks.iter()).filter_map(|disk| state.images.get(&disk.backing.as_ref()?.image));
    (vm.disks.iter().map(|disk| disk.volume)).chain(images.map(|image| image.volume))
}

fn patience_ms(state: &ClusterState, (node, volume): (NodeId, VolumeId)) -> u64 {
    match state.volumes.get(&volume) {
        Some(volume) if volume.redirected.contains_key(&node) => REDIRECTED_PATIENCE_MS,
        _ => PATIENCE_MS,
    }
}

/// Returns the failed paths to volumes that another node still reaches.
fn cut<'s>(
    state: &'s ClusterState,
    observed: &'s Observed,
) -> impl Iterator<Item = (NodeId, VolumeId)> + 's {
    let paths = observed.nodes.iter().flat_map(|(node, load)| {
        let down = load.volumes_down.iter();
        down.map(|volume| (*node, *volume))
    });
    paths.filter(|(node, id)| {
        state.volumes.get(id).is_some_and(|volume| {
            observed.nodes.iter().any(|(other, load)| {
                other != node && volume.reaches(*other) && load.reaches(*id) == Some(true)
            })
        })
    })
}
