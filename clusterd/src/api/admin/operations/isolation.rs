//! Keeps a copy of a VM from acting as its original.
//!
//! The copy's disks hold the original's addresses, credentials and jobs, which no new MAC address changes. Its tags would
//! also put it into the original's schedules and placement rules.

use cluster_model::{ClusterState, Name};
use proto::admin::VmSpec;
use proto::admin::vm_spec::Boot;

/// Disconnects the copy's NICs, and removes its tags except those of teams. Returns a warning for each change.
pub(in crate::api::admin) fn isolate(
    state: &ClusterState,
    name: &Name,
    spec: &mut VmSpec,
) -> Vec<String> {
    let mut warnings = Vec::new();
    if !matches!(spec.boot, Some(Boot::Disk(_))) && !spec.nics.is_empty() {
        // The built-in VMM cannot disconnect a NIC.
        spec.nics.clear();
        spec.nic_slots.clear();
        warnings.push(format!(
            "{name} has no NICs, so that it cannot act as the original; to add one: clusterctl vm set {name} --add-nic NETWORK"
        ));
    }
    let mut options = String::new();
    for (number, nic) in spec.nics.iter_mut().enumerate() {
        if nic.link_down.replace(true) != Some(true) {
            options += &format!(" --nic-link {number}=up");
        }
    }
    if !options.is_empty() {
        warnings.push(format!(
            "{name} is disconnected, so that it cannot act as the original; to connect it: clusterctl vm set {name}{options}"
        ));
    }
    let is_other =
        |tag: &mut String| !Name::new(tag.as_str()).is_ok_and(|it| state.is_team_tag(&it));
    let removed: Vec<String> = spec.tags.extract_if(.., is_other).collect();
    if !removed.is_empty() {
        warnings.push(format!(
            "{name} lacks the original's tags, so that it stays out of their schedules and rules; an administrator can add them: clusterctl vm set {name} --add-tag {}",
            removed.join(" --add-tag ")
        ));
    }
    warnings
}
