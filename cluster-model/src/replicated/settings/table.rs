//! Describes every cluster setting, for validation, `clusterctl explain`, the manual, the API and the console.
//!
//! The descriptions can change at any time; regenerate the files that repeat them with
//! `BATON_UPDATE_DOCS=1 cargo xtask test manual::`. A released range or check cannot change without a format level,
//! because `apply` enforces it when it replays a log.

use super::description::{Allowed, Group, Setting};
use super::{ISOLATION_DELAY_S_MAX, SETTLE_MS_MAX, SETTLE_MS_MIN, validation};
use crate::text::text;

/// Expands each `field in Group(position) { … }` to a [`Setting`] with those fields.
macro_rules! settings {
    ($($name:ident in $group:ident($position:literal) { $($field:ident: $value:expr,)+ })+) => {
        &[$(Setting {
            $($field: $value,)+
            ..Setting::new(stringify!($name), Group::$group, $position, |all| serde_json::json!(all.$name))
        }),+]
    };
}

/// All settings, in the order of `clusterctl explain` and the manual.
pub const SETTINGS: &[Setting] = settings! {
    heartbeat_ms in FailureDetection(1) {
        meaning: "The interval at which each node renews its lease.",
        allowed: Allowed::Range(100, 60_000),
        unit: Some("ms"),
        title: "Heartbeat interval",
        hint: "How often a node renews its lease.",
    }
    freeze_ms in FailureDetection(2) {
        meaning: "How long after its last successful lease renewal a node pauses the VMs that have no storage lease.",
        details: "A lower value allows faster failover, but pauses those VMs during shorter network stalls. `cluster \
                  init --fast` lowers this setting, `heartbeat_ms` and `lost_ms`. A cluster created by an earlier \
                  release keeps its values.",
        allowed: Allowed::Described("3 × `heartbeat_ms` to 600000"),
        check: validation::freeze_ms,
        unit: Some("ms"),
        title: "Pause VMs after",
        hint: "Without a lease renewal. At least three heartbeats.",
    }
    lost_ms in FailureDetection(3) {
        meaning: "How long after its last reply to a node the leader declares it lost.",
        details: "Its VMs then fail over. The margin above `freeze_ms` ensures that their old copies have paused \
                  by then.",
        allowed: Allowed::Described("`freeze_ms` plus 20% (at least 500 more) to 900000"),
        check: validation::lost_ms,
        unit: Some("ms"),
        title: "Declare a node lost after",
        hint: "At least 20% and 500 ms longer than the pause.",
    }
    isolation_response in FailureDetection(5) {
        meaning: "What happens to the VMs of a node that is cut off from the cluster, but alive on shared storage.",
        details: "`keep` leaves them running. `restart` restarts them on other nodes after `isolation_delay_s`. A \
                  VM's own setting overrides it.",
        allowed: Allowed::OneOf(&["keep", "restart"]),
        title: "VMs of an isolated node",
        hint: "Leave them running, or restart them on other nodes.",
    }
    isolation_delay_s in FailureDetection(6) {
        meaning: "How long a node must be isolated before its VMs are restarted, if the response is `restart`.",
        allowed: Allowed::Range(0, ISOLATION_DELAY_S_MAX as u64),
        unit: Some("s"),
        zero: Some("At once"),
        title: "Restart them after",
        hint: "Only if they are restarted.",
    }
    cluster_networks in FailureDetection(7) {
        meaning: "The subnets that carry cluster traffic, most preferred first.",
        details: "A node's own `advertise` address follows them, unless it is in one of them. Each node uses at \
                  most four addresses.",
        allowed: Allowed::Described(
            "up to 4 comma-separated subnets, such as `10.0.1.0/24,10.0.2.0/24`, or empty",
        ),
        check: validation::cluster_networks,
        zero: Some("Each node's own address"),
        title: "Cluster networks",
        hint: "Comma-separated subnets, most preferred first.",
    }
    cluster_fallbacks in FailureDetection(8) {
        meaning: "Whether the migration and storage networks carry cluster traffic when the others fail.",
        details: "In a cluster created by an earlier release, it is off until you set it.",
        allowed: Allowed::Boolean,
        title: "Fallback networks",
        hint: "Use the migration and storage networks when the others fail.",
    }
    uplink_wait_s in FailureDetection(9) {
        meaning: "How long the uplink of a VM's bridge must be down before the VM migrates to a node where it is up, or else restarts there.",
        details: "With 0, VMs stay. In a cluster created by an earlier release, it is 0 until you set it.",
        allowed: Allowed::Range(0, 86_400),
        unit: Some("s"),
        zero: Some("Never"),
        title: "Leave a failed uplink after",
        hint: "VMs migrate to a node whose uplink is up.",
    }
    migrations_out_max in Migration(7) {
        meaning: "The maximum number of concurrent migrations from one node.",
        details: "0 selects 2 to 8, by link speed and CPUs. Further migrations are queued by VM priority.",
        allowed: Allowed::Range(0, 64),
        range_text: |_, _| text!(MigrationLimitRange).into(),
        zero: Some("Automatic"),
        title: "Outgoing migrations",
        hint: "Concurrent migrations from one node.",
    }
    migrations_in_max in Migration(8) {
        meaning: "The maximum number of concurrent migrations to one node.",
        details: "0 selects 2 to 8, by link speed and CPUs. Further migrations are queued by VM priority.",
        allowed: Allowed::Range(0, 64),
        range_text: |_, _| text!(MigrationLimitRange).into(),
        zero: Some("Automatic"),
        title: "Incoming migrations",
        hint: "Concurrent migrations to one node.",
    }
    downtime_max_ms in Migration(1) {
        meaning: "The downtime target of live migrations.",
        details: "A migration pauses the guest once it expects to finish within this time. A VM's own setting \
                  and `migrate --downtime-max-ms` override it.",
        allowed: Allowed::Range(1, 60_000),
        unit: Some("ms"),
        title: "Downtime target",
        hint: "The guest is paused once the rest can be copied within this time.",
    }
    migration_channels in Migration(4) {
        meaning: "The number of connections per migration.",
        details: "0 selects 2 to 16 by link speed and CPUs, and at least four for `multichannel` and `rdma`. \
                  The `tcp` transport uses one. `migrate --channels` overrides it.",
        allowed: Allowed::Range(0, 16),
        range_text: |_, most| text!(Range, least = 1, most),
        zero: Some("Automatic"),
        title: "Connections",
        hint: "For each migration.",
    }
    migration_timeout_s in Migration(9) {
        meaning: "How long a migration may make no progress before it is aborted.",
        details: "A queued migration may wait 12 times as long.",
        allowed: Allowed::Range(10, 86_400),
        unit: Some("s"),
        title: "Stall timeout",
        hint: "A migration without progress is aborted after this time.",
    }
    hot_guest in Migration(2) {
        meaning: "The convergence policy, for guests that write memory faster than it is copied.",
        details: "`slow` throttles the guest. `leave` aborts without throttling. `stop` throttles, then pauses \
                  the guest for up to a minute. `post-copy` resumes on the destination and \
                  fetches memory on demand; until that completes, a failure of either node loses the running VM. \
                  A VM's own setting and `migrate --convergence` override it.",
        allowed: Allowed::OneOf(&["slow", "leave", "stop", "post-copy"]),
        title: "Convergence policy",
        hint: "For guests that write memory faster than it is copied.",
    }
    migration_transport in Migration(3) {
        meaning: "How migrations transfer memory.",
        details: "`tcp` uses one uncompressed connection. `compression` compresses when that is faster. \
                  `multichannel` also spreads connections over the destination's addresses. `rdma` uses RDMA and \
                  falls back to TCP. The source's `clusterd.toml`, a VM's own setting and `migrate --transport` \
                  override it.",
        allowed: Allowed::OneOf(&["tcp", "compression", "multichannel", "rdma"]),
        title: "Transport",
        hint: "How memory is transferred.",
    }
    migration_bandwidth_mib_s in Migration(5) {
        meaning: "The bandwidth limit, in MiB/s, shared by all migrations that leave a node.",
        details: "0 is unlimited. A change applies to running migrations too.",
        allowed: Allowed::Range(0, u32::MAX as u64),
        unit: Some("MiB/s"),
        zero: Some("Unlimited"),
        title: "Bandwidth limit",
        hint: "For all migrations that leave a node.",
    }
    migration_networks in Migration(6) {
        meaning: "The subnets that carry migration traffic.",
        details: "A node without an address in one of them cannot send or receive VMs. If empty, each node uses \
                  `migration-listen` from its `clusterd.toml`.",
        allowed: Allowed::Described(
            "up to 16 comma-separated subnets, such as `10.0.1.0/24,fd00:1::/64`, or empty",
        ),
        check: validation::migration_networks,
        zero: Some("As configured on each node"),
        title: "Subnets",
        hint: "Comma-separated subnets for migration traffic.",
    }
    drain_tries_max in Migration(10) {
        meaning: "How many times a drain or failback tries to migrate each VM.",
        details: "After that, the VM stays where it is.",
        allowed: Allowed::Range(1, 20),
        title: "Drain attempts",
        hint: "How often a drain or failback tries each VM.",
    }
    memory_reserve_mib in Placement(7) {
        meaning: "Memory that placement leaves free on every node.",
        details: "It is subtracted from the memory that the node offers, in addition to the host's own reserve.",
        allowed: Allowed::Range(0, u64::MAX),
        unit: Some("MiB"),
        title: "Memory reserve",
        hint: "Left free on every node.",
    }
    cpu_overcommit in Placement(8) {
        meaning: "The maximum number of vCPUs per logical CPU of a node.",
        allowed: Allowed::Range(1, 64),
        title: "vCPUs per CPU",
        hint: "The maximum for each logical CPU.",
    }
    memory_overcommit_percent in Placement(9) {
        meaning: "The memory that VMs may be assigned on a node, relative to the memory that it offers.",
        details: "Above 100, hosts need swap. A node that is short of memory accepts no VMs beyond 100%. Huge pages \
                  are never overcommitted.",
        allowed: Allowed::Range(100, 400),
        unit: Some("%"),
        title: "Memory overcommit",
        hint: "100: none. Higher values need swap on the hosts.",
    }
    balance_auto in Balancing(1) {
        meaning: "Whether the load balancer runs automatically.",
        details: "If not, it runs only on `clusterctl balance run`. In a cluster created by an earlier release, it is \
                  off until you set it.",
        allowed: Allowed::Boolean,
        title: "Automatic balancing",
        hint: "Otherwise, the balancer runs only on request.",
    }
    balance_level in Balancing(2) {
        meaning: "The load above which the balancer moves VMs off a node.",
        details: "`low` is 80%, `medium` 70% and `high` 60%. The balancer also acts when two nodes' loads differ by \
                  more than 40, 20 or 5 percentage points, respectively.",
        allowed: Allowed::OneOf(&["low", "medium", "high"]),
        title: "Aggressiveness",
        hint: "VMs move off a node above 80%, 70% or 60% load.",
    }
    balance_interval_s in Balancing(3) {
        meaning: "The interval between automatic balancer runs.",
        allowed: Allowed::Range(1, 86_400),
        unit: Some("s"),
        title: "Interval",
        hint: "The time between automatic runs.",
    }
    balance_cooldown_s in Balancing(5) {
        meaning: "How long the balancer skips a VM after that VM has migrated.",
        allowed: Allowed::Range(0, u32::MAX as u64),
        unit: Some("s"),
        title: "Cooldown",
        hint: "How long a VM is skipped after it has migrated.",
    }
    balance_hold_s in Balancing(4) {
        meaning: "How long an overload or a new node must last before the balancer reacts.",
        details: "CPU demand is averaged over the same time.",
        allowed: Allowed::Range(1, 86_400),
        unit: Some("s"),
        title: "Reaction time",
        hint: "How long an overload must last.",
    }
    admission_policy in Placement(4) {
        meaning: "What happens when a change would leave too little capacity for failover.",
        details: "`warn` makes the change, with a warning and an alert. `enforce` refuses it. Failovers and drains are never refused.",
        allowed: Allowed::OneOf(&["off", "warn", "enforce"]),
        title: "Admission policy",
        hint: "For changes that leave too little capacity for failover.",
    }
    admission_nodes in Placement(5) {
        meaning: "The number of simultaneous node failures to keep capacity for.",
        allowed: Allowed::Range(1, 4),
        title: "Node failures to reserve for",
        hint: "Simultaneous failures, from 1 to 4.",
    }
    admission_domain in Placement(6) {
        meaning: "Whether to keep capacity for the loss of a whole fault domain too.",
        details: "The node label `fault-domain` defines the domains.",
        allowed: Allowed::Boolean,
        title: "Reserve for a fault domain",
        hint: "The node label fault-domain defines the domains.",
    }
    starts_max in Placement(10) {
        meaning: "The number of VMs that start at once on a node.",
        details: "A start ends when the guest begins to boot. 0 is unlimited.",
        allowed: Allowed::Range(0, 1_000),
        zero: Some("Unlimited"),
        title: "Concurrent starts",
        hint: "VMs that start at once on a node.",
    }
    settle_ms_min in Recovery(1) {
        meaning: "The minimum wait between fencing a lost node's disks and restarting its VM.",
        details: "It lets the storage server finish writes that it had already accepted. A volume's own settle \
                  time may be longer.",
        allowed: Allowed::Range(SETTLE_MS_MIN as u64, SETTLE_MS_MAX as u64),
        range_text: |min, max| text!(SettleRange, settle_ms_min = min, settle_ms_max = max),
        unit: Some("ms"),
        title: "Wait after fencing",
        hint: "Before the VMs of a lost node restart.",
    }
    crashes_max in Recovery(2) {
        meaning: "The number of crashes or failed starts within ten minutes after which a VM is held.",
        details: "A held VM stays off until `clusterctl vm start`.",
        allowed: Allowed::Range(1, 255),
        range_text: |_, _| text!(AtLeastOne).into(),
        title: "Crashes until a VM is held",
        hint: "Within ten minutes.",
    }
    losses_max in Recovery(3) {
        meaning: "The number of losses within an hour after which a node is quarantined.",
        details: "A quarantined node runs no VMs until `quarantine_s` has passed, or until `clusterctl uncordon`.",
        allowed: Allowed::Range(1, 255),
        range_text: |_, _| text!(AtLeastOne).into(),
        title: "Losses until quarantine",
        hint: "Of one node, within an hour.",
    }
    quarantine_s in Recovery(4) {
        meaning: "How long a quarantine lasts after the node's last loss.",
        details: "With 0, it lasts until `clusterctl uncordon`.",
        allowed: Allowed::Range(0, 2_592_000),
        unit: Some("s"),
        zero: Some("Until uncordoned"),
        title: "Quarantine duration",
        hint: "After the node's last loss.",
    }
    trash_retention_s in Recovery(5) {
        meaning: "How long deleted disks and backups stay in the trash, from which they can be restored.",
        details: "A longer time also applies to the disks that are already there, and a shorter \
                  one only to later deletions. To bypass the trash, delete with `--purge`.",
        allowed: Allowed::Described("1 to 31536000"),
        check: validation::trash_retention_s,
        unit: Some("s"),
        title: "Keep deleted disks for",
        hint: "They are deleted earlier if running guests need the space.",
    }
    cpu_baseline_intel in Placement(1) {
        meaning: "The CPU of QEMU guests on Intel hosts, unless they set `--cpu-model`.",
        details: "`auto` selects the features that the hosts share. A change applies at each VM's next start; see `clusterctl cpu`.",
        allowed: Allowed::Described(
            "`auto` or a QEMU model, then any of `,+FEATURE`, `,-FEATURE` and `,phys-bits=N`",
        ),
        title: "Intel CPU baseline",
        hint: "A QEMU model with flags, or auto for the features that the hosts share.",
    }
    cpu_baseline_amd in Placement(2) {
        meaning: "The CPU of QEMU guests on AMD hosts, unless they set `--cpu-model`.",
        details: "`auto` selects the features that the hosts share. A change applies at each VM's next start; see `clusterctl cpu`.",
        allowed: Allowed::Described(
            "`auto` or a QEMU model, then any of `,+FEATURE`, `,-FEATURE` and `,phys-bits=N`",
        ),
        title: "AMD CPU baseline",
        hint: "The same for AMD hosts. A change applies at each VM's next start.",
    }
    allow_emulation in Placement(3) {
        meaning: "Whether nodes without KVM take VMs in a cluster that uses KVM.",
        details: "Emulated VMs are many times slower, and cannot migrate to nodes with KVM.",
        allowed: Allowed::Boolean,
        title: "Allow emulation",
        hint: "Nodes without KVM take VMs, which run many times slower.",
    }
    backup_every_h in Backups(1) {
        meaning: "The interval, in hours, at which every node backs up the cluster state.",
        details: "0 disables scheduled backups. These backups contain no disk data.",
        allowed: Allowed::Range(0, 8_760),
        range_text: |_, _| text!(BackupIntervalRange).into(),
        unit: Some("h"),
        zero: Some("Only on request"),
        title: "Interval",
        hint: "These backups contain no disk data.",
    }
    backups_kept in Backups(2) {
        meaning: "The number of cluster state backups that each node and `backup_volume` keep.",
        details: "Lowering it needs `--prune`.",
        allowed: Allowed::Range(1, 1_000),
        title: "Backups to keep",
        hint: "On each node and on the volume.",
    }
    backup_volume in Backups(3) {
        meaning: "A volume that also receives the backups of the cluster state.",
        details: "If empty, they are stored only on the nodes.",
        allowed: Allowed::Described("a volume's name, or empty"),
        check: validation::backup_volume,
        zero: Some("None"),
        title: "Volume",
        hint: "It receives a copy of each backup.",
    }
    trusted_proxies in Access(2) {
        meaning: "The reverse proxies whose `X-Forwarded-For` header identifies the client.",
        details: "The audit log and the limits on failed sign-ins then use the client's address. Any host in this \
                  list can claim any address.",
        allowed: Allowed::Described(
            "up to 32 comma-separated addresses or subnets, such as `10.0.0.5,10.0.1.0/24`, or empty",
        ),
        check: validation::trusted_proxies,
        zero: Some("None"),
        title: "Trusted proxies",
        hint: "Comma-separated addresses or subnets of reverse proxies.",
    }
};

/// Former settings. Their keys stay in the state, because old log entries refer to them, and `apply` names them in the
/// events of those entries. `meaning` tells a user who sets one what applies instead.
pub const RETIRED_SETTINGS: &[Setting] = settings! {
    storage_leases in FailureDetection(0) {
        meaning: "VMs on fenced storage always keep running without a quorum",
    }
    full_copies in Recovery(0) {
        meaning: "guests start at once; `clusterctl vm prepare` waits until a disk's file is complete",
    }
    skip_space_check in Recovery(0) {
        meaning: "use `clusterctl volume set --compresses` or `clusterctl vm restore --skip-space-check`",
    }
    hide_user_data in Access(0) {
        meaning: "viewers can never read cloud-init data or kernel command lines",
    }
    restrict_teams in Access(0) {
        meaning: "a team can use only what `clusterctl team set` lists",
    }
};
