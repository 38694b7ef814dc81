//! The explanation of every cluster setting. Tests compare this list with [`Settings`] and its validation.

use std::fmt;

use cluster_model::Settings;
use serde_json::{Value, json};

/// A cluster setting. The texts may contain Markdown code spans.
#[derive(Debug)]
pub(crate) struct Setting {
    pub name: &'static str,
    /// One sentence.
    pub meaning: &'static str,
    pub details: &'static str,
    pub allowed: Allowed,
    /// Reads the field. Serializing all of [`Settings`] would omit some fields that have their default.
    pub read: fn(&Settings) -> Value,
}

impl Setting {
    /// The value in a new cluster.
    pub fn default_value(&self) -> Value {
        (self.read)(&Settings::default().for_new_cluster())
    }

    /// The same, as `cluster set` accepts it.
    pub fn default_text(&self) -> String {
        match self.default_value() {
            Value::String(text) if text.is_empty() => "empty".into(),
            Value::String(text) => format!("`{text}`"),
            other => format!("`{other}`"),
        }
    }
}

/// The values that a setting accepts.
#[derive(Debug)]
pub(crate) enum Allowed {
    /// Whole numbers, including both bounds.
    Range(u64, u64),
    OneOf(&'static [&'static str]),
    Described(&'static str),
}

impl fmt::Display for Allowed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Allowed::Range(min, max) if *max >= u32::MAX.into() => write!(f, "{min} or more"),
            Allowed::Range(min, max) => write!(f, "{min} to {max}"),
            Allowed::OneOf(values) => write!(f, "`{}`", values.join("`, `")),
            Allowed::Described(text) => f.write_str(text),
        }
    }
}

/// Related settings are next to each other.
pub(crate) const SETTINGS: &[Setting] = &[
    Setting {
        name: "heartbeat_ms",
        meaning: "The interval at which each node renews its lease.",
        details: "",
        allowed: Allowed::Range(100, 60_000),
        read: |settings| json!(settings.heartbeat_ms),
    },
    Setting {
        name: "freeze_ms",
        meaning: "How long after its last successful lease renewal a node pauses its VMs.",
        details: "A lower value allows faster failover, but pauses VMs during shorter network stalls. `cluster \
                  init --fast` lowers this setting, `heartbeat_ms` and `lost_ms`.",
        allowed: Allowed::Described("3 × `heartbeat_ms` to 600000"),
        read: |settings| json!(settings.freeze_ms),
    },
    Setting {
        name: "lost_ms",
        meaning: "How long after its last reply to a node the leader declares it lost.",
        details: "Its VMs then fail over. The margin above `freeze_ms` ensures that their old copies have paused \
                  by then.",
        allowed: Allowed::Described("`freeze_ms` plus 20% (at least 500 more) to 900000"),
        read: |settings| json!(settings.lost_ms),
    },
    Setting {
        name: "migrations_out_max",
        meaning: "The maximum number of concurrent migrations from one node.",
        details: "0 selects 2 to 8, by link speed and CPUs. Further migrations are queued by VM priority.",
        allowed: Allowed::Range(0, 64),
        read: |settings| json!(settings.migrations_out_max),
    },
    Setting {
        name: "migrations_in_max",
        meaning: "The maximum number of concurrent migrations to one node.",
        details: "0 selects 2 to 8, by link speed and CPUs. Further migrations are queued by VM priority.",
        allowed: Allowed::Range(0, 64),
        read: |settings| json!(settings.migrations_in_max),
    },
    Setting {
        name: "downtime_max_ms",
        meaning: "The downtime target of live migrations.",
        details: "A migration pauses the guest once it expects to finish within this time. A VM's own setting \
                  and `migrate --downtime-max-ms` override it.",
        allowed: Allowed::Range(1, 60_000),
        read: |settings| json!(settings.downtime_max_ms),
    },
    Setting {
        name: "migration_channels",
        meaning: "The number of connections per migration.",
        details: "The `tcp` transport uses one, and `multichannel` and `rdma` \
                  use at least four. `migrate --channels` overrides it.",
        allowed: Allowed::Range(1, 16),
        read: |settings| json!(settings.migration_channels),
    },
    Setting {
        name: "migration_timeout_s",
        meaning: "How long a migration may make no progress before it is aborted.",
        details: "A queued migration may wait 12 times as long.",
        allowed: Allowed::Range(10, 86_400),
        read: |settings| json!(settings.migration_timeout_s),
    },
    Setting {
        name: "hot_guest",
        meaning: "The convergence policy, for guests that write memory faster than it is copied.",
        details: "`slow` throttles the guest. `leave` aborts without throttling. `stop` throttles, then pauses \
                  the guest for up to a minute. `post-copy` resumes on the destination and \
                  fetches memory on demand; until that completes, a failure of either node loses the running VM. \
                  A VM's own setting and `migrate --hot-guest` override it.",
        allowed: Allowed::OneOf(&["slow", "leave", "stop", "post-copy"]),
        read: |settings| json!(settings.hot_guest),
    },
    Setting {
        name: "migration_transport",
        meaning: "How migrations transfer memory.",
        details: "`tcp` uses one uncompressed connection. `compression` compresses when that is faster. \
                  `multichannel` also spreads connections over the destination's addresses. `rdma` uses RDMA and \
                  falls back to TCP. The source's `clusterd.toml`, a VM's own setting and `migrate --transport` \
                  override it.",
        allowed: Allowed::OneOf(&["tcp", "compression", "multichannel", "rdma"]),
        read: |settings| json!(settings.migration_transport),
    },
    Setting {
        name: "migration_bandwidth_mib_s",
        meaning: "The bandwidth limit, in MiB/s, shared by all migrations that leave a node.",
        details: "0 is unlimited. A change applies to running migrations too.",
        allowed: Allowed::Range(0, u32::MAX as u64),
        read: |settings| json!(settings.migration_bandwidth_mib_s),
    },
    Setting {
        name: "migration_networks",
        meaning: "The subnets that carry migration traffic.",
        details: "A node without an address in one of them cannot send or receive VMs. If empty, each node uses \
                  `migration-listen` from its `clusterd.toml`.",
        allowed: Allowed::Described(
            "up to 16 comma-separated subnets, such as `10.0.1.0/24,fd00:1::/64`, or empty",
        ),
        read: |settings| json!(settings.migration_networks),
    },
    Setting {
        name: "drain_tries_max",
        meaning: "How many times a drain or failback tries to migrate each VM.",
        details: "After that, the VM stays where it is.",
        allowed: Allowed::Range(1, 20),
        read: |settings| json!(settings.drain_tries_max),
    },
    Setting {
        name: "memory_reserve_mib",
        meaning: "Memory that placement leaves free on every node.",
        details: "It is subtracted from the memory that the node offers, in addition to the host's own reserve.",
        allowed: Allowed::Range(0, u64::MAX),
        read: |settings| json!(settings.memory_reserve_mib),
    },
    Setting {
        name: "cpu_overcommit",
        meaning: "The maximum number of vCPUs per logical CPU of a node.",
        details: "",
        allowed: Allowed::Range(1, 64),
        read: |settings| json!(settings.cpu_overcommit),
    },
    Setting {
        name: "balance_auto",
        meaning: "Whether the load balancer runs automatically.",
        details: "If not, it runs only on `clusterctl balance run`. In a cluster created by an earlier release, it is \
 off until you set it.",
        allowed: Allowed::OneOf(&["true", "false"]),
        read: |settings| json!(settings.balance_auto),
    },
    Setting {
        name: "balance_level",
        meaning: "The load above which the balancer moves VMs off a node.",
        details: "`low` is 80%, `medium` 70% and `high` 60%. The balancer also acts when two nodes' loads differ by \
                  more than 40, 20 or 5 percentage points, respectively.",
        allowed: Allowed::OneOf(&["low", "medium", "high"]),
        read: |settings| json!(settings.balance_level),
    },
    Setting {
        name: "balance_interval_s",
        meaning: "The interval between automatic balancer runs.",
        details: "",
        allowed: Allowed::Range(1, 86_400),
        read: |settings| json!(settings.balance_interval_s),
    },
    Setting {
        name: "balance_cooldown_s",
        meaning: "How long the balancer skips a VM after that VM has migrated.",
        details: "",
        allowed: Allowed::Range(0, u32::MAX as u64),
        read: |settings| json!(settings.balance_cooldown_s),
    },
    Setting {
        name: "balance_hold_s",
        meaning: "How long an overload or a new node must last before the balancer reacts.",
        details: "CPU demand is averaged over the same time.",
        allowed: Allowed::Range(1, 86_400),
        read: |settings| json!(settings.balance_hold_s),
    },
    Setting {
        name: "admission_policy",
        meaning: "What happens when a change would leave too little capacity for failover.",
        details: "`warn` makes the change, with a warning and an alert. `enforce` refuses it. Failovers and drains are never refused.",
        allowed: Allowed::OneOf(&["off", "warn", "enforce"]),
        read: |settings| json!(settings.admission_policy),
    },
    Setting {
        name: "admission_nodes",
        meaning: "The number of simultaneous node failures to keep capacity for.",
        details: "",
        allowed: Allowed::Range(1, 4),
        read: |settings| json!(settings.admission_nodes),
    },
    Setting {
        name: "admission_domain",
        meaning: "Whether to keep capacity for the loss of a whole fault domain too.",
        details: "The node label `fault-domain` defines the domains.",
        allowed: Allowed::OneOf(&["true", "false"]),
        read: |settings| json!(settings.admission_domain),
    },
    Setting {
        name: "starts_max",
        meaning: "The number of VMs that start at once on a node.",
        details: "0 is unlimited.",
        allowed: Allowed::Range(0, 1_000),
        read: |settings| json!(settings.starts_max),
    },
    Setting {
        name: "settle_ms_min",
        meaning: "The minimum wait between fencing a lost node's disks and restarting its VM.",
        details: "It lets the storage server finish writes that it had already accepted. A volume's own settle \
                  time may be longer.",
        allowed: Allowed::Range(1_000, 600_000),
        read: |settings| json!(settings.settle_ms_min),
    },
    Setting {
        name: "crashes_max",
        meaning: "The number of crashes or failed starts within ten minutes after which a VM is held.",
        details: "A held VM stays off until `clusterctl vm start`.",
        allowed: Allowed::Range(1, 255),
        read: |settings| json!(settings.crashes_max),
    },
    Setting {
        name: "losses_max",
        meaning: "The number of losses within an hour after which a node is quarantined.",
        details: "A quarantined node runs no VMs until `quarantine_s` has passed, or until `clusterctl uncordon`.",
        allowed: Allowed::Range(1, 255),
        read: |settings| json!(settings.losses_max),
    },
    Setting {
        name: "quarantine_s",
        meaning: "How long a quarantine lasts after the node's last loss.",
        details: "With 0, it lasts until `clusterctl uncordon`.",
        allowed: Allowed::Range(0, 2_592_000),
        read: |settings| json!(settings.quarantine_s),
    },
    Setting {
        name: "cpu_baseline_intel",
        meaning: "The CPU of QEMU guests on Intel hosts, unless they set `--cpu-model`.",
        details: "`auto` selects the features that the hosts share. A change applies at each VM's next start; see `clusterctl cpu`.",
        allowed: Allowed::Described(
            "`auto` or a QEMU model, then any of `,+FEATURE`, `,-FEATURE` and `,phys-bits=N`",
        ),
        read: |settings| json!(settings.cpu_baseline_intel),
    },
    Setting {
        name: "cpu_baseline_amd",
        meaning: "The CPU of QEMU guests on AMD hosts, unless they set `--cpu-model`.",
        details: "`auto` selects the features that the hosts share. A change applies at each VM's next start; see `clusterctl cpu`.",
        allowed: Allowed::Described(
            "`auto` or a QEMU model, then any of `,+FEATURE`, `,-FEATURE` and `,phys-bits=N`",
        ),
        read: |settings| json!(settings.cpu_baseline_amd),
    },
    Setting {
        name: "allow_emulation",
        meaning: "Whether nodes without KVM take VMs in a cluster that uses KVM.",
        details: "Emulated VMs are many times slower, and cannot migrate to nodes with KVM.",
        allowed: Allowed::OneOf(&["true", "false"]),
        read: |settings| json!(settings.allow_emulation),
    },
    Setting {
        name: "backup_every_h",
        meaning: "The interval, in hours, at which every node backs up the cluster state.",
        details: "0 disables scheduled backups. These backups contain no disk data.",
        allowed: Allowed::Range(0, 8_760),
        read: |settings| json!(settings.backup_every_h),
    },
    Setting {
        name: "backups_kept",
        meaning: "The number of cluster state backups that each node and `backup_volume` keep.",
        details: "",
        allowed: Allowed::Range(1, 1_000),
        read: |settings| json!(settings.backups_kept),
    },
    Setting {
        name: "backup_volume",
        meaning: "A volume that also receives the backups of the cluster state.",
        details: "If empty, they are stored only on the nodes.",
        allowed: Allowed::Described("a volume's name, or empty"),
        read: |settings| json!(settings.backup_volume),
    },
];
