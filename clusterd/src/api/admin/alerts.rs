//! Lists the cluster's current alerts, for its status, the metrics and the webhook.

use std::collections::BTreeMap;

use cluster_model::cluster::alert::{self, ActiveAlert, Reader, Unrestricted};
use cluster_model::{ClusterState, Liveness, Node, Object, Observed, Vm, counted};
use host_util::file_fault::FileFault;

use super::soft_state::SoftState;

/// The alert that a node raises about itself when no quorum confirms its state.
pub const NO_QUORUM: &str = "no-quorum";

/// The kind of the notifications about crashes and failovers, which raise no alert.
pub(crate) const VM_INTERRUPTED: &str = "vm-interrupted";

/// Every kind of alert.
pub const KINDS: [&str; 54] = [
    NO_QUORUM,
    "backup-prune-failed",
    "backup-same-volume",
    "backup-verify-failed",
    "backups-fail",
    "ceph-failure",
    "ceph-redundancy",
    "ceph-warning",
    "certificate-ends",
    "cluster-shutdown",
    "cpu-baseline",
    "disk-full",
    "duplicate-address",
    "failover-capacity",
    "ha-disarmed",
    "kvm-missing",
    "links-down",
    "lun-rescan-needed",
    "image-damaged",
    "machine-held",
    "machine-waits",
    "memory-pressure",
    "move-unfinished",
    "node-isolated",
    "node-lost",
    "node-maintenance",
    "node-quarantined",
    "node-suspect",
    "off-migration-networks",
    "operation-failing",
    "part-failing",
    "path-lost",
    "replica-disputed",
    "replica-mismatch",
    "replica-overdue",
    "replica-unverified",
    "reports-unknown",
    "root-ends",
    "rule-violated",
    "scheduled-snapshot-failed",
    "scheduled-vm-absent",
    "storage-fault",
    "storage-refuses",
    "table-full",
    "token-ends",
    "uplink-down",
    "vhost-net-missing",
    "vm-backup-failed",
    "vm-backup-overdue",
    "volume-ignores-flushes",
    "volume-public",
    "volume-silent",
    "volume-unencrypted",
    "votes-needed",
];

/// The messages of the active alerts, by kind.
pub type ByKind = BTreeMap<&'static str, Vec<String>>;

/// [`current`], grouped by kind.
pub fn by_kind(state: &ClusterState, soft: &SoftState, observed: &Observed) -> ByKind {
    let mut kinds = ByKind::new();
    for alert in current(state, soft, observed, &Unrestricted, 0) {
        debug_assert!(KINDS.contains(&alert.kind), "{}", alert.kind);
        kinds.entry(alert.kind).or_default().push(alert.says);
    }
    kinds
}

/// The alerts that a reader sees, from the state and the nodes' reports, most urgent first.
pub fn current(
    state: &ClusterState,
    soft: &SoftState,
    observed: &Observed,
    reader: &dyn Reader,
    now_ms: u64,
) -> Vec<ActiveAlert> {
    let up = || (state.nodes.values()).filter(|node| node.liveness == Liveness::Up);
    let mut alerts = Vec::new();
    if let Some(why) = &soft.unknown {
        let text = format!("node reports are unavailable: {why}");
        alerts.push(ActiveAlert::new(
            "reports-unknown",
            &[Object::Cluster],
            text,
        ));
    }
    alerts.extend(up().filter_map(|node| {
        let (objects, text) = ([Object::Node(node.id)], suspicion(state, soft, node)?);
        Some(ActiveAlert::new("node-suspect", &objects, text))
    }));
    alerts.extend(alert::of_ceph(state, observed));
    alerts.extend(storage_refusals(state, soft, reader));
    let first_address = |vm: &Vm| {
        let monitor = soft.monitor(vm.ownership.owner?, vm.id)?;
        monitor.addresses.first()?.parse().ok()
    };
    alerts.extend(alert::of_guest_addresses(
        state,
        reader,
        proto::nat::BRIDGE,
        &first_address,
    ));
    alerts.extend(alert::for_reader(state, reader, now_ms));
    alerts.extend(up().filter_map(|node| soft.failing_operations(state, node.id, reader)));
    alerts.retain(|alert| alert.is_for(state, reader));
    alerts
}

fn suspicion(state: &ClusterState, soft: &SoftState, node: &Node) -> Option<String> {
    let report = soft.nodes.get(&node.id)?;
    if report.cannot_renew {
        return Some(format!(
            "node {} is suspect: it cannot renew its lease; check that the other nodes can connect to {}",
            node.name, node.address
        ));
    }
    if !report.suspect || state.is_in_maintenance(node) {
        return None;
    }
    let mut text = format!("node {} is suspect: it is missing heartbeats", node.name);
    if let count @ 1.. = state.owned_by(node.id).count()
        && state.scheduling.disarmed.is_none()
        && 2 * soft.suspect_nodes().intersection(&state.voters).count() < state.voters.len()
    {
        let vms = counted(count, "VM");
        text += &format!("; its {vms} will restart elsewhere if it stays silent");
        if state
            .owned_by(node.id)
            .any(|vm| state.allows_storage_lease(vm))
        {
            text += ", unless it is still alive on shared storage";
        }
    }
    Some(text)
}

fn storage_refusals(
    state: &ClusterState,
    soft: &SoftState,
    reader: &dyn Reader,
) -> Vec<ActiveAlert> {
    let mut waiting: BTreeMap<String, Vec<&Vm>> = BTreeMap::new();
    for vm in state.vms.records().filter(|vm| reader.sees(vm)) {
        if let Some(says) = soft.storage_says(state, vm) {
            waiting.entry(says).or_default().push(vm);
        }
    }
    let alerts = waiting.into_iter().map(|(says, vms)| {
        let names = Vec::from_iter(vms.iter().map(|vm| vm.name.as_str()));
        let objects = Vec::from_iter(vms.iter().map(|vm| Object::Vm(vm.id)));
        let (kind, text) = storage_alert(&says, &names);
        ActiveAlert::new(kind, &objects, text)
    });
    alerts.collect()
}

/// Returns the kind and the message for the VMs that wait for one reason.
fn storage_alert(says: &str, names: &[&str]) -> (&'static str, String) {
    let vm = names[0];
    let text = match names.len() {
        1 => format!("{says}; waiting: {vm}"),
        count => format!("{says}; waiting: {vm} and {} more", count - 1),
    };
    let remedy = match FileFault::named_in(says) {
        None => return ("storage-refuses", text),
        Some(FileFault::Limit) => {
            format!("to move the disks: clusterctl vm move-storage {vm} --to-volume VOLUME")
        }
        // A move would have to read the file.
        Some(_) => format!(
            "if the file is lost, run `clusterctl vm stop {vm} --force` and restore a backup"
        ),
    };
    ("storage-fault", format!("{text}; {remedy}"))
}

#[cfg(test)]
mod tests {
    use super::{FileFault, KINDS, storage_alert};

    #[test]
    fn a_fault_that_no_retry_cures_has_its_own_alert_and_remedy() {
        for (fault, remedy) in [
            (FileFault::Limit, "vm move-storage db"),
            (FileFault::Damaged, "restore a backup"),
            (FileFault::Blocked, "exclude the share"),
        ] {
            let (kind, text) = storage_alert(&format!("volume a: {fault}"), &["db"]);
            assert!(kind == "storage-fault" && text.contains(remedy), "{text}");
        }
        assert_eq!(storage_alert("a is full", &["db"]).0, "storage-refuses");
    }

    #[test]
    fn the_manual_explains_every_kind_of_alert() {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/runbooks.md");
        let manual = std::fs::read_to_string(path).unwrap();
        for kind in KINDS {
            assert!(manual.contains(&format!("`{kind}`")), "{kind}");
        }
    }
}
