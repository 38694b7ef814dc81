//! The levels of the types that describe nodes, settings, rules, alerts and trust.

use super::table::levels;
use crate::feature_levels::*;
use crate::ids::NodeRole;
use crate::replicated::event::{AlertKind, Object, Severity, Why};
use crate::replicated::settings::{
    ADMISSION_NODES, AdmissionPolicy, BALANCE_HOLD_S, BalanceLevel, HotGuest, IsolationResponse,
    QUARANTINE_S, STARTS_MAX, Settings, Transport,
};
use crate::replicated::state::recovery::RecoveryNode;
use crate::replicated::state::{
    Absence, GeneralRule, Liveness, MaintenanceState, MigrationSupport, Network, Node, NodeAddress,
    NodeFacts, Quota, Rule, RuleEffect, Team,
};
use crate::replicated::trust::{Authority, Issuing, Role, Root, TrustedCluster};

levels! {
    struct NodeFacts = FIRST {
        cpus, memory_mib, cpu_vendor, cpu_model, version, stream_versions, watchdog, kvm, levels,
        cpu_features = CPU_FEATURES,
        migration_transport = TRANSPORTS,
        migration_support = MIGRATION_SUPPORT,
        link_mbit_s = TRANSPORTS,
        qemu = DISK_BOOTS,
    }
    struct Why = FIRST { rule, inputs }
    struct Network = DAILY_VERBS { bridge, elsewhere, vlan, security = PORT_SECURITY }
    struct Quota = TEAMS { vcpus, memory_mib, storage_bytes, priority_max }
    struct Team = TEAM_ISOLATION { networks, vlans, volumes }
    struct Settings = FIRST {
        heartbeat_ms, freeze_ms, lost_ms, downtime_max_ms, migration_channels, migration_timeout_s,
        memory_reserve_mib, cpu_overcommit, settle_ms_min, balance_auto, balance_level,
        balance_interval_s, balance_cooldown_s, drain_tries_max, crashes_max, losses_max,
        backup_every_h, backups_kept, backup_volume,
        migrations_out_max = TRANSPORTS if *migrations_out_max == 0,
        migrations_in_max = TRANSPORTS if *migrations_in_max == 0,
        cpu_baseline_intel = CPU_BASELINES,
        cpu_baseline_amd = CPU_BASELINES,
        allow_emulation = QEMU_CHANGES,
        trash_retention_s = TRASH,
        full_copies = FILE_RECORDS,
        skip_space_check = FILE_RECORDS,
        storage_leases = STORAGE_LEASES,
        isolation_response = STORAGE_LEASES,
        isolation_delay_s = STORAGE_LEASES,
        cluster_networks = CLUSTER_NETWORKS,
        cluster_fallbacks = CLUSTER_NETWORKS,
        uplink_wait_s = PROTECTED_NETWORKS,
        hide_user_data = TEAMS,
        restrict_teams = TEAM_ISOLATION,
        memory_overcommit_percent = COMPUTE if *memory_overcommit_percent != 100,
        trusted_proxies = SIGN_IN,
        hot_guest = HOT_GUESTS,
        migration_transport = TRANSPORTS,
        migration_bandwidth_mib_s = TRANSPORTS,
        migration_networks = TRANSPORTS,
        admission_policy = SCHEDULER,
        admission_nodes = SCHEDULER if *admission_nodes != ADMISSION_NODES,
        admission_domain = SCHEDULER,
        balance_hold_s = SCHEDULER if *balance_hold_s != BALANCE_HOLD_S,
        starts_max = SCHEDULER if *starts_max != STARTS_MAX,
        quarantine_s = SCHEDULER if *quarantine_s != QUARANTINE_S,
    }
    enum Rule {
        Affinity { vms } = FIRST,
        AntiAffinity { vms } = FIRST,
        PossibleOwners { vm, nodes } = FIRST,
        PreferredOwners { vm, nodes } = FIRST,
        General(rule) = SCHEDULER,
    }
    struct Authority = FIRST { roots, issuing }
    enum NodeRole { Voter = FIRST, Learner = FIRST, Witness = FIRST }
    enum Role { Viewer = FIRST, Operator = FIRST, Admin = FIRST }
    struct Root = FIRST { certificate_pem, fingerprint, ends_at_ms, sealed_key }
    struct Issuing = FIRST { generation, key, ends_at_ms, made_by }
    struct TrustedCluster = FIRST { root_pem, fingerprint }
    enum AlertKind {
        VolumeSilent(volume) = FIRST,
        PathLost(node, volume) = FIRST,
        DiskFull(node) = FIRST,
        OffNetworks(node) = TRANSPORTS,
        RootEnds = FIRST,
        TokenEnds(text) = FIRST,
        BackupsFail = FIRST,
        VmBackupFailed(name) = OPERATIONS,
        VmBackupOverdue(name) = OPERATIONS,
        ReplicaOverdue = REPLICAS,
        FailoverCapacity = SCHEDULER,
        RuleViolated(name) = SCHEDULER,
        LinksDown = CLUSTER_NETWORKS,
        UplinkDown(node) = PROTECTED_NETWORKS,
        MemoryPressure(node) = COMPUTE,
        PartFailing(node, part) = FAULT_ALERTS,
        CertificateEnds(node, certificate) = FAULT_ALERTS,
    }
    struct RecoveryNode = FIRST { name, address, key, issuing }
    enum Object {
        Cluster = FIRST,
        Node(node) = FIRST,
        Vm(vm) = FIRST,
        Volume(volume) = FIRST,
        Migration(migration) = FIRST,
    }
    enum Severity { Info = FIRST, Warn = FIRST, Error = FIRST }
    struct Levels = FIRST { oldest, newest }
    enum Transport {
        Tcp = TRANSPORTS,
        Compression = TRANSPORTS,
        Multichannel = TRANSPORTS,
        Rdma = TRANSPORTS,
    }
    struct MigrationSupport = MIGRATION_SUPPORT { post_copy, rdma }
    enum HotGuest {
        Slow = HOT_GUESTS,
        Leave = HOT_GUESTS,
        Stop = HOT_GUESTS,
        PostCopy = HOT_GUESTS,
    }
    enum IsolationResponse { Keep = STORAGE_LEASES, Restart = STORAGE_LEASES }
    struct NodeAddress = CLUSTER_NETWORKS { network, address }
    enum BalanceLevel { Low = FIRST, Medium = FIRST, High = FIRST }
    enum AdmissionPolicy { Off = SCHEDULER, Warn = SCHEDULER, Enforce = SCHEDULER }
    struct GeneralRule = SCHEDULER { effect, soft, vms, tags, nodes, labels }
    struct Node = REMOTES {
        id, name, address, incarnation, role, liveness, up_since, duty, facts, uid, absence, losses,
        key, cordoned = CORDONS,
    }
    enum RuleEffect {
        Affinity = SCHEDULER,
        AntiAffinity = SCHEDULER,
        DomainAntiAffinity = SCHEDULER,
        Nodes = SCHEDULER,
    }
    enum Liveness { Joining = REMOTES, Up = REMOTES, Lost = REMOTES, Quarantined = REMOTES }
    enum MaintenanceState { Active = REMOTES, Draining = REMOTES, Drained = REMOTES, Leaving = REMOTES }
    struct Absence = REMOTES { since, duration_ms }
}
