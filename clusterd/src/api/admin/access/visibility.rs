//! Limits the counts in shared objects to the VMs that a caller with tags can see. The pipeline filters names.

use std::collections::BTreeSet;

use cluster_model::{ClusterState, Migration, Name, NodeId};
use proto::admin::{NodeView, VolumeView};

use crate::api::admin::principal::Principal;

fn count<T>(items: impl Iterator<Item = T>) -> u32 {
    u32::try_from(items.count()).unwrap_or(u32::MAX)
}

pub(in crate::api::admin) fn recount_node(
    principal: &Principal,
    state: &ClusterState,
    view: &mut NodeView,
) {
    if principal.narrowed_to().is_none() {
        return;
    }
    let node = NodeId(view.id);
    let is_shown =
        |it: &&Migration| it.is_active() && principal.sees_records_of(state.vms.get(&it.vm));
    let migrations = || state.migrations.values().filter(is_shown);
    view.vms = count(state.owned_by(node).filter(|vm| principal.sees(vm)));
    view.migrations_in = count(migrations().filter(|it| it.to == node));
    view.migrations_out = count(migrations().filter(|it| it.from == node));
}

pub(in crate::api::admin) fn recount_volume(
    principal: &Principal,
    state: &ClusterState,
    view: &mut VolumeView,
) {
    if principal.narrowed_to().is_none() {
        return;
    }
    let owned = state
        .vms
        .records()
        .filter(|vm| vm.ownership.owner.is_some());
    let disks = owned
        .filter(|vm| principal.sees(vm))
        .flat_map(|vm| &vm.disks);
    view.leases = count(disks.filter(|disk| disk.volume.0 == view.id));
}

/// Returns the caller's tags and all other tags of its VMs, or `None` if it is not limited to tags.
pub(in crate::api::admin) fn tags_in_scope(
    principal: &Principal,
    state: &ClusterState,
) -> Option<BTreeSet<Name>> {
    let own = principal.narrowed_to()?;
    let visible = state.vms.records().filter(|vm| principal.sees(vm));
    Some(
        visible
            .flat_map(|vm| &vm.spec.tags)
            .chain(own)
            .cloned()
            .collect(),
    )
}
