//! Compares a node's CPU with the one that its VMs get.

use std::collections::{BTreeMap, BTreeSet};

use cluster_model::cluster::cpu_report::cpu_groups;
use cluster_model::{ClusterState, Node};

use super::Finding;

const NAME: &str = "guest cpu";

/// `None` if the node has registered no CPU catalog.
pub(super) fn of_member(state: &ClusterState, node: &Node) -> Option<Finding> {
    if state.lacks_kvm(node) {
        return Some(Finding::failed(
            NAME,
            "the cluster uses KVM, but this node does not, so it accepts no VMs",
            "enable VT-x or AMD-V, check qemu-accel in clusterd.toml, and restart clusterd",
        ));
    }
    let groups = cpu_groups(state, &BTreeMap::new(), &BTreeSet::new());
    let (group, host) = groups.iter().find_map(|group| {
        Some((
            group,
            group
                .hosts
                .iter()
                .find(|host| host.name == node.name.as_str())?,
        ))
    })?;
    let detail = format!("VMs get {} (x86-64-v{})", group.model, group.level);
    Some(if !host.lacks.is_empty() {
        Finding::failed(
            NAME,
            format!(
                "the CPU baseline needs {}, which this node lacks",
                host.lacks.join(", ")
            ),
            format!(
                "update its microcode and QEMU, or lower cpu_baseline_{}; see: clusterctl cpu",
                group.vendor
            ),
        )
    } else if group.level < host.level && group.baseline == "auto" {
        Finding::warning(
            NAME,
            format!(
                "{detail}, although this node supports x86-64-v{}",
                host.level
            ),
            "an older node limits the CPU; see: clusterctl cpu",
        )
    } else {
        Finding::ok(NAME, detail)
    })
}
