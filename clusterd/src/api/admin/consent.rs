//! Refuses a request that would lose data or protection as a side effect, unless it has the field that allows that.

use std::collections::BTreeSet;

use cluster_model::cluster::quorum::may_power_off_without;
use cluster_model::operations::Retention;
use cluster_model::{ClusterState, NodeId, Settings};
use proto::admin::{Bus, DiskSpec, RemoteMove};
use tonic::{Code, Status};

use super::error::status;

/// Refuses a list of disks that lacks one of the VM's. The NVRAM is not a guest disk, and stays if it is omitted.
pub(super) fn keep_disks(
    vm: &str,
    stored: &[DiskSpec],
    written: &[DiskSpec],
) -> Result<(), Status> {
    let is_omitted = |disk: &&DiskSpec| {
        let is_same = |it: &DiskSpec| it.volume == disk.volume && it.path == disk.path;
        disk.bus() != Bus::Nvram && !written.iter().any(is_same)
    };
    let omitted = stored.iter().filter(is_omitted);
    let omitted: Vec<String> = omitted
        .map(|it| format!("{}:{}", it.volume, it.path))
        .collect();
    if omitted.is_empty() {
        return Ok(());
    }
    Err(required(format!(
        "the list of disks omits {}, which {vm} uses; list every disk, or allow detaching with --detach-disks",
        omitted.join(", ")
    )))
}

/// Refuses a retention with a lower count than the stored one. `items` is `backups` or `snapshots`.
pub(super) fn keep_retention(
    items: &str,
    stored: Retention,
    written: Retention,
) -> Result<(), Status> {
    let rules = [
        ("last", stored.last, written.last),
        ("daily", stored.daily, written.daily),
        ("weekly", stored.weekly, written.weekly),
        ("monthly", stored.monthly, written.monthly),
    ];
    match rules.into_iter().find(|(_, old, new)| new < old) {
        Some((rule, old, new)) => Err(required(format!(
            "lowering the retention from {old} {rule} to {new} deletes the {items} that it no longer keeps; to allow that, add --prune"
        ))),
        None => Ok(()),
    }
}

/// Refuses settings that keep fewer backups of the cluster state. Those have no trash.
pub(super) fn keep_cluster_backups(stored: &Settings, written: &Settings) -> Result<(), Status> {
    let (old, new) = (stored.backups_kept, written.backups_kept);
    // 0 is invalid, which the log reports.
    if (1..old).contains(&new) {
        return Err(required(format!(
            "lowering backups_kept from {old} to {new} deletes the oldest backups of the cluster state; to allow that, add --prune"
        )));
    }
    Ok(())
}

/// Refuses to drain nodes whose votes the quorum needs, because a drain prepares a power-off. A standalone host leaves
/// no other node without a quorum.
pub(super) fn keep_quorum(
    state: &ClusterState,
    drained: &BTreeSet<NodeId>,
    suspect: &BTreeSet<NodeId>,
) -> Result<(), Status> {
    let away = drained | suspect;
    let is_spare = |node: &NodeId| may_power_off_without(state, *node, &away).is_ok();
    if state.nodes.len() == 1 || drained.iter().all(is_spare) {
        return Ok(());
    }
    let names: Vec<String> = drained.iter().map(|it| state.node_label(*it)).collect();
    Err(required(format!(
        "the cluster would lose its quorum without {}, because no majority of its voters would be in service; see: clusterctl node list; to drain anyway, add --allow-quorum-loss",
        names.join(" and ")
    )))
}

/// Refuses a move to another cluster after which the VM would no longer be backed up.
pub(super) fn keep_backups(plan: &RemoteMove) -> Result<(), Status> {
    if plan.ends_backups {
        return Err(required(format!(
            "{} has a backup schedule here, but none is known to cover it on {}; create one there for its tags or for all VMs, or add --without-backups",
            plan.vm, plan.remote
        )));
    }
    Ok(())
}

/// The refusal of a request that lacks the field which allows its side effect.
pub(super) fn required(message: String) -> Status {
    status(Code::FailedPrecondition, "E-CONSENT", message)
}
