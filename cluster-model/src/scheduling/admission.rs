//! Checks whether the cluster could still run every VM after losing a node.

use std::collections::BTreeMap;

use crate::ids::NodeId;
use crate::replicated::state::{ClusterState, Vm};
use crate::scheduling::placement::takes_machines;

/// Whether the machines of any one node that is lost fit on the others, the largest first.
///
/// Counts memory, volumes and rules' absence: a machine that a rule pins to the lost node does not fit.
///
/// # Errors
/// Which node's loss is not covered, and what would not fit.
pub fn tolerates_one_loss(state: &ClusterState) -> Result<(), String> {
    let takers: Vec<_> = state
        .nodes
        .values()
        .filter(|node| takes_machines(node).is_ok())
        .collect();
    let free: BTreeMap<NodeId, u64> = takers
        .iter()
        .map(|node| (node.id, state.memory_free_mib(node)))
        .collect();
    for lost in state.nodes.values() {
        let mut left: BTreeMap<NodeId, u64> = free
            .iter()
            .filter(|(node, _)| **node != lost.id)
            .map(|(&n, &f)| (n, f))
            .collect();
        let mut machines: Vec<&Vm> = state
            .owned_by(lost.id)
            .filter(|vm| vm.spec.failover)
            .collect();
        machines.sort_by_key(|vm| std::cmp::Reverse(state.footprint_mib(vm)));
        for vm in machines {
            if !state.fence_allows_failover(vm) {
                return Err(format!(
                    "{} is on a volume that cannot fence a lost owner ({} runs it)",
                    vm.name, lost.name
                ));
            }
            let reaches = |node: NodeId| {
                vm.disks.iter().all(|disk| {
                    let volume = state.volumes.get(&disk.volume);
                    volume.is_some_and(|volume| volume.reaches(node))
                })
            };
            // The node with the most room takes it: what is left stays as even as it can be.
            let taker = left
                .iter_mut()
                .filter(|(node, room)| **room >= state.footprint_mib(vm) && reaches(**node))
                .max_by_key(|(_, room)| **room);
            match taker {
                Some((_, room)) => *room -= state.footprint_mib(vm),
                None => {
                    return Err(format!(
                        "if {} were lost, no other node would have capacity for {} ({} MiB)",
                        lost.name, vm.name, vm.spec.memory_mib
                    ));
                }
            }
        }
    }
    Ok(())
}
