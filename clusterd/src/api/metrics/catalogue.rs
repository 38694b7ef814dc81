//! Lists every metric family with its type, labels and help text. A test checks docs/reference/monitoring.md against this list.

/// A metric family.
#[derive(Debug)]
pub struct Family {
    pub name: &'static str,
    pub labels: &'static [&'static str],
    pub kind: Kind,
    pub help: &'static str,
}

/// A family's Prometheus type.
#[derive(Clone, Copy, Debug)]
pub enum Kind {
    Gauge,
    Counter,
    /// With the upper bounds of its buckets.
    Histogram(&'static [f64]),
}

impl Kind {
    pub fn as_str(self) -> &'static str {
        match self {
            Gauge => "gauge",
            Counter => "counter",
            Histogram(_) => "histogram",
        }
    }
}

use Kind::{Counter, Gauge, Histogram};

const COMMIT_SECONDS: &[f64] = &[
    0.000_5, 0.001, 0.002, 0.005, 0.01, 0.02, 0.03, 0.05, 0.075, 0.1, 0.2, 0.3, 0.5, 1.0, 5.0,
];
/// Fine enough to show that the 99th percentile has doubled.
const RENEWAL_SECONDS: &[f64] = &[
    0.000_5, 0.000_75, 0.001, 0.001_5, 0.002, 0.003, 0.004, 0.005, 0.006, 0.008, 0.010, 0.012,
    0.015, 0.020, 0.025, 0.030, 0.040, 0.060, 0.100, 0.200, 0.500, 1.0, 2.0, 5.0,
];
const DOWNTIME_SECONDS: &[f64] = &[
    0.000_5, 0.001, 0.002, 0.005, 0.01, 0.02, 0.03, 0.05, 0.075, 0.1, 0.2, 0.3, 0.5, 1.0, 5.0,
    20.0, 60.0,
];
/// Storage migrations can take hours.
const MIGRATION_SECONDS: &[f64] = &[
    0.2, 0.5, 1.0, 2.0, 5.0, 10.0, 20.0, 60.0, 120.0, 300.0, 900.0, 3_600.0, 14_400.0,
];
/// Few, because there is one histogram for each route and status code.
const REQUEST_SECONDS: &[f64] = &[0.005, 0.025, 0.1, 0.25, 1.0, 2.5, 10.0];
const ROUNDS: &[f64] = &[1.0, 2.0, 3.0, 5.0, 8.0, 13.0, 20.0, 30.0, 50.0];
const RATIOS: &[f64] = &[0.05, 0.1, 0.25, 0.5, 1.0, 2.0, 5.0, 10.0];

macro_rules! family {
    ($name:literal [$($label:ident),*] $kind:expr, $help:literal) => {
        Family { name: $name, labels: &[$(stringify!($label)),*], kind: $kind, help: $help }
    };
}

macro_rules! computed {
    ($($constant:ident = $name:literal $labels:tt $kind:expr, $help:literal;)*) => {
        $(pub const $constant: &Family = &family!($name $labels $kind, $help);)*
        #[cfg(test)]
        pub const COMPUTED: &[&Family] = &[$($constant),*];
    };
}

macro_rules! recorded {
    ($($name:literal $labels:tt $kind:expr, $help:literal;)*) => {
        /// The families that the daemon records through the `metrics` crate as events occur.
        pub const RECORDED: &[&Family] = &[$(&family!($name $labels $kind, $help)),*];
    };
}

// These are computed for each scrape, so a series ends with its VM, node or volume.
computed! {
    BUILD_INFO = "clusterd_build_info" [version] Gauge, "Always 1; the label is the daemon's version";
    MEMBER = "clusterd_member" [] Gauge, "1 if this node belongs to a cluster";
    QUORUM = "clusterd_quorum" [] Gauge, "1 if a quorum confirmed this node's state";
    NODE_UP = "clusterd_node_up" [node] Gauge, "1 if this node reaches a quorum and holds its lease";
    ALERTS = "clusterd_alerts" [kind] Gauge, "Active alerts";
    TOLERATES_NODE_LOSS = "clusterd_tolerates_node_loss" [] Gauge, "1 if the quorum would survive, and all VMs restart, after the loss of any one node";
    CERTIFICATE_EXPIRY = "clusterd_certificate_expiry_seconds" [kind] Gauge, "Time until the node, issuing or root certificate expires";
    CLUSTER_BACKUP_TIME = "clusterd_cluster_backup_timestamp_seconds" [] Gauge, "Time of the newest cluster backup on this node, or 0";
    CLUSTER_BACKUP_INTERVAL = "clusterd_cluster_backup_interval_seconds" [] Gauge, "Interval between cluster backups, or 0 if they are disabled";

    LEASE_HELD = "clusterd_lease_held" [] Gauge, "VMs that this node owns";
    LEASE_EPOCH = "clusterd_lease_epoch" [] Gauge, "Last fencing token issued";
    LEASE_LEFT = "clusterd_lease_left_seconds" [] Gauge, "Time left on this node's lease";
    LEASE_SLACK = "clusterd_lease_slack_seconds" [] Gauge, "Time that was left on the lease at its last renewal";
    LINK_UP = "clusterd_link_up" [peer, network] Gauge, "1 if this node's link to a peer on a cluster network is up and stable";
    LINK_ACTIVE = "clusterd_link_active" [peer, network] Gauge, "1 for the link that this node uses to reach a peer";

    RAFT_TERM = "clusterd_raft_term" [] Gauge, "Current Raft term";
    RAFT_IS_LEADER = "clusterd_raft_is_leader" [] Gauge, "1 if this node is the leader and reaches a quorum";
    RAFT_LEADER_CHANGES = "clusterd_raft_leader_changes_total" [] Counter, "Leader changes that this node has seen";
    RAFT_LAST_LOG = "clusterd_raft_last_log_index" [] Gauge, "Last entry in this node's log";
    RAFT_COMMIT = "clusterd_raft_commit_index" [] Gauge, "Last entry known to be committed";
    RAFT_APPLIED = "clusterd_raft_applied_index" [] Gauge, "Last entry applied";
    RAFT_SNAPSHOT = "clusterd_raft_snapshot_index" [] Gauge, "Last entry in the newest Raft snapshot";
    RAFT_FOLLOWER_LAG = "clusterd_raft_follower_lag_entries" [peer] Gauge, "Entries that a member is behind; reported by the leader";

    VOLUME_UP = "clusterd_volume_up" [volume] Gauge, "1 if this node reaches the volume directly";
    VOLUME_SIZE = "clusterd_volume_size_bytes" [volume] Gauge, "Size of a reachable volume";
    VOLUME_FREE = "clusterd_volume_free_bytes" [volume] Gauge, "Free space on a reachable volume";
    VOLUME_PROBE = "clusterd_volume_probe_duration_seconds" [volume] Gauge, "Duration of the last successful probe of a reachable volume";

    VM_INFO = "clusterd_vm_info" [vm, phase] Gauge, "Always 1; the phase of a VM's monitor on this node";
    VM_VCPUS = "clusterd_vm_vcpus" [vm] Gauge, "Configured vCPUs";
    VM_CPU = "clusterd_vm_cpu_seconds_total" [vm] Counter, "CPU time of the VM's processes";
    VM_MEMORY = "clusterd_vm_memory_bytes" [vm] Gauge, "Resident memory";
    VM_MEMORY_CONFIGURED = "clusterd_vm_memory_configured_bytes" [vm] Gauge, "Configured memory";
    VM_DISK_READ = "clusterd_vm_disk_read_bytes_total" [vm] Counter, "Bytes read from the VM's disks";
    VM_DISK_WRITTEN = "clusterd_vm_disk_written_bytes_total" [vm] Counter, "Bytes written to the VM's disks";
    VM_LEASE_EXPIRATIONS = "clusterd_vm_lease_expirations_total" [vm] Counter, "Pauses of the guest because it had neither a node lease nor a storage lease";
    VM_STORAGE_WAITING = "clusterd_vm_storage_waiting" [vm] Gauge, "1 if the guest's I/O is waiting for storage";
    VM_NETWORK_RECEIVED = "clusterd_vm_network_received_bytes_total" [vm, tap] Counter, "Bytes that the guest received on a NIC";
    VM_NETWORK_SENT = "clusterd_vm_network_sent_bytes_total" [vm, tap] Counter, "Bytes that the guest sent on a NIC";
    MIGRATION_REMAINING = "clusterd_migration_remaining_bytes" [vm] Gauge, "Memory that an outgoing migration has yet to send";
    MIGRATION_SENT = "clusterd_migration_sent_bytes" [vm] Gauge, "Bytes that an outgoing migration has sent";
    MIGRATION_DIRTY = "clusterd_migration_dirty_bytes_per_second" [vm] Gauge, "Rate at which a migrating guest changes its memory";

    VOTERS = "clusterd_voters" [] Gauge, "Raft voters, including witnesses";
    QUORUM_MARGIN = "clusterd_quorum_margin" [] Gauge, "Further voters that can fail without a loss of quorum";
    NODE_STATE = "clusterd_node_state" [node, state] Gauge, "1 for a node's state: up, suspect, joining, isolated, lost or quarantined";
    NODE_MEMORY_CAPACITY = "clusterd_node_memory_capacity_bytes" [node] Gauge, "Memory that a node offers to VMs";
    NODE_MEMORY_RESERVED = "clusterd_node_memory_reserved_bytes" [node] Gauge, "Memory reserved for a node's VMs";
    NODE_CPUS = "clusterd_node_cpus" [node] Gauge, "Logical CPUs that a node offers to VMs";
    NODE_VCPUS_RESERVED = "clusterd_node_vcpus_reserved" [node] Gauge, "vCPUs of a node's VMs";
    NODE_MAINTENANCE = "clusterd_node_maintenance" [node] Gauge, "1 if the node may be off: it has no VMs, and is drained or part of a cluster shutdown";
    VM_IMPAIRED = "clusterd_vm_impaired" [vm, cause] Gauge, "Always 1; a VM that runs but is impaired. Every node lists up to 256";
    DRAIN_REMAINING = "clusterd_drain_remaining_vms" [node] Gauge, "VMs on a node whose drain is in progress or incomplete";
    VMS = "clusterd_vms" [state] Gauge, "VMs that are running, starting, waiting, held or stopped";
    MIGRATIONS = "clusterd_migrations" [phase] Gauge, "Queued and active migrations";
    CEPH_HEALTH = "clusterd_ceph_health" [volume] Gauge, "Ceph's health: 0 OK, 1 warning, 2 error";
    CEPH_GROUPS = "clusterd_ceph_placement_groups" [volume, state] Gauge, "All, clean, degraded and inactive placement groups";
    CEPH_RECOVERY = "clusterd_ceph_recovery_bytes_per_second" [volume] Gauge, "Ceph's recovery rate";
    REPLICA_POINT_AGE = "clusterd_replica_point_age_seconds" [vm, role, remote] Gauge, "Age of the newest recovery point that the receiving cluster has; absent until the first";
    REPLICA_STALLED = "clusterd_replica_stalled" [vm, role, remote] Gauge, "1 if a replicated VM delivers no data";
    SCHEDULE_VMS = "clusterd_backup_schedule_vms" [schedule] Gauge, "VMs that a backup schedule covers";
    SCHEDULE_FAILED = "clusterd_backup_schedule_failed_vms" [schedule] Gauge, "VMs whose last scheduled backup failed";
    SCHEDULE_OVERDUE = "clusterd_backup_schedule_overdue_vms" [schedule] Gauge, "VMs whose scheduled backup is overdue";
    SCHEDULE_OLDEST = "clusterd_backup_schedule_oldest_success_timestamp_seconds" [schedule] Gauge, "Oldest of the VMs' last successful backups, or 0 if a VM has none";
}

recorded! {
    "clusterd_raft_commit_duration_seconds" [] Histogram(COMMIT_SECONDS), "Time to commit a log entry on the leader";
    "clusterd_lease_renew_duration_seconds" [] Histogram(RENEWAL_SECONDS), "Time to renew this node's lease";
    "clusterd_lease_expirations_total" [] Counter, "Renewals that came after the lease had expired";
    "clusterd_lease_refusals_total" [] Counter, "Renewals that the leader refused";
    "clusterd_link_changes_total" [] Counter, "Moves to another cluster network on the way to a peer";
    "clusterd_lease_thaws_total" [] Counter, "VMs resumed in place after a lease expiry";
    "clusterd_nodes_lost_total" [] Counter, "Nodes that this node declared lost as the leader";
    "clusterd_monitor_ended_total" [] Counter, "VMs released because their monitor ended";
    "clusterd_migration_started_total" [] Counter, "Migrations that this node started as the leader";
    "clusterd_migration_completed_total" [] Counter, "Migrations to this node that completed";
    "clusterd_migration_failed_total" [phase] Counter, "Queued or active migrations that this node aborted";
    "clusterd_migration_cancelled_total" [] Counter, "Migrations that a user cancelled through this node";
    "clusterd_migration_bytes_total" [] Counter, "Bytes that completed migrations sent to this node";
    "clusterd_migration_duration_seconds" [] Histogram(MIGRATION_SECONDS), "Duration of completed migrations";
    "clusterd_migration_blackout_seconds" [part] Histogram(DOWNTIME_SECONDS), "Downtime of completed migrations; the part named all is the total";
    "clusterd_migration_passes" [] Histogram(ROUNDS), "Copy rounds of completed migrations";
    "clusterd_migration_prediction_error_ratio" [] Histogram(RATIOS), "Error of the predicted downtime, relative to the prediction";
    "clusterd_api_request_duration_seconds" [method, route, code] Histogram(REQUEST_SECONDS), "Duration of REST requests";
    "clusterd_sign_in_failures_total" [] Counter, "Failed sign-ins to the web console";
    "clusterd_calls_refused_total" [] Counter, "Calls refused for lack of credentials or permission";
    "clusterd_connections_refused_total" [reason] Counter, "Connections refused for a TLS error or for too many handshakes";
    "clusterd_webhook_notifications_total" [result] Counter, "Alert notifications that were delivered or dropped";
    "clusterd_webhook_failures_total" [] Counter, "Failed attempts to deliver an alert notification";
    "clusterd_mail_sent_total" [] Counter, "Alert mails that the SMTP server accepted";
    "clusterd_mail_failures_total" [] Counter, "Failed attempts to send an alert mail";
}

/// The values of a recorded family's label whose series start at zero. Without them, `increase` would miss the first event.
pub fn initial_values(family: &Family) -> &'static [&'static str] {
    match family.labels {
        ["phase"] => &["queued", "active"],
        ["part"] => &["all"],
        ["reason"] => &["tls", "handshakes"],
        ["result"] => &["delivered", "dropped"],
        _ => &[],
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::fs;
    use std::path::Path;

    use super::*;

    fn root() -> &'static Path {
        Path::new(env!("CARGO_MANIFEST_DIR"))
    }

    #[test]
    fn the_manual_lists_exactly_the_catalogue() {
        let row = |family: &&Family| {
            let labels = match family.labels {
                [] => String::new(),
                labels => format!("{{{}}}", labels.join(",")),
            };
            let (name, kind, help) = (family.name, family.kind.as_str(), family.help);
            format!("| `{name}{labels}` | {kind} | {help} |")
        };
        let expected: BTreeSet<String> = COMPUTED.iter().chain(RECORDED).map(row).collect();
        let manual = fs::read_to_string(root().join("../docs/reference/monitoring.md")).unwrap();
        let rows = manual.lines().filter(|it| it.starts_with("| `clusterd_"));
        let rows: BTreeSet<String> = rows.map(str::to_owned).collect();
        let differences: Vec<_> = expected.symmetric_difference(&rows).collect();
        assert!(differences.is_empty(), "{differences:#?}");
    }

    /// The metric names in the string literals of a directory's sources.
    fn names_in(directory: &Path, names: &mut BTreeSet<String>) {
        for entry in fs::read_dir(directory).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() {
                names_in(&path, names);
            } else if path.extension().is_some_and(|it| it == "rs") {
                let source = fs::read_to_string(&path).unwrap();
                let code = source.split("#[cfg(test)]\nmod tests {").next().unwrap();
                let literals = code.split('"').filter(|it| it.starts_with("clusterd_"));
                names.extend(literals.map(str::to_owned));
            }
        }
    }

    #[test]
    fn catalogue_has_every_recorded_metric() {
        let mut names = BTreeSet::new();
        for directory in ["src", "raft/src", "web/src"] {
            names_in(&root().join(directory), &mut names);
        }
        for family in COMPUTED.iter().chain(RECORDED) {
            assert!(names.remove(family.name), "{} is listed twice", family.name);
        }
        assert!(names.is_empty(), "not in the catalogue: {names:?}");
    }
}
