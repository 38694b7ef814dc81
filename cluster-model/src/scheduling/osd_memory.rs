//! Computes the memory that Ceph's OSDs take from a node's VMs.
//!
//! Placement avoids this memory, and failure tolerance does not count on it. It is no hard limit, because the VMs of a
//! cluster that was full before Baton learned of its OSDs must still be able to restart, fail over and drain.

use std::collections::BTreeMap;

use crate::ids::NodeId;
use crate::replicated::rules::memory::default_offer_mib;
use crate::replicated::state::ClusterState;

/// Ceph's default `osd_memory_target`.
const TARGET_DEFAULT_MIB: u64 = 4_096;

/// Returns the part of a node's memory for VMs that its OSDs need. `total_mib` is the host's memory.
///
/// Memory that the administrator already withholds, beyond the host's default reserve, counts as the OSDs'.
pub fn osd_reserve_mib(state: &ClusterState, node: NodeId, total_mib: u64) -> u64 {
    let Some(node) = state.nodes.get(&node) else {
        return 0;
    };
    // Several volumes may share an OSD, and only some of their keys may read its target.
    let mut targets: BTreeMap<_, Option<u64>> = BTreeMap::new();
    for servers in state.volume_servers.values() {
        let daemons = servers.nodes.get(&node.id);
        for (id, osd) in daemons.into_iter().flat_map(|it| &it.osds) {
            let target = targets.entry((&servers.fsid, id)).or_default();
            *target = osd.memory_target_mib.max(*target);
        }
    }
    let needed_mib = (targets.into_values())
        .map(|target| target.unwrap_or(TARGET_DEFAULT_MIB))
        .fold(0, u64::saturating_add);
    let physical_mib = state.memory_physical_mib(node);
    let withheld_mib = default_offer_mib(total_mib)
        .saturating_sub(node.facts.huge_pages().total_mib())
        .saturating_sub(physical_mib)
        .max(state.settings.memory_reserve_mib);
    needed_mib.saturating_sub(withheld_mib).min(physical_mib)
}
