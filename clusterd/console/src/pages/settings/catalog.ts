// Generated from cluster-model/src/replicated/settings/table.rs.
// To update: BATON_UPDATE_DOCS=1 cargo xtask test manual::
import type { Schema } from "../../api/types";

export type Name = keyof Schema<"Settings">;

export interface Setting {
  group: (typeof GROUPS)[number];
  title: string;
  hint: string;
  unit?: string;
  /** The special meaning of 0 or of an empty value. */
  zero?: string;
  options?: readonly string[];
}

// prettier-ignore
export const GROUPS = ["Migration", "Load balancing", "Placement", "Failure detection", "Recovery", "Cluster backups", "Access"] as const;

// prettier-ignore
export const SETTINGS: Record<Name, Setting> = {
  downtime_max_ms: { group: "Migration", title: "Downtime target", hint: "The guest is paused once the rest can be copied within this time.", unit: "ms" },
  hot_guest: { group: "Migration", title: "Convergence policy", hint: "For guests that write memory faster than it is copied.", options: ["slow", "leave", "stop", "post-copy"] },
  migration_transport: { group: "Migration", title: "Transport", hint: "How memory is transferred.", options: ["tcp", "compression", "multichannel", "rdma"] },
  migration_channels: { group: "Migration", title: "Connections", hint: "For each migration.", zero: "Automatic" },
  migration_bandwidth_mib_s: { group: "Migration", title: "Bandwidth limit", hint: "For all migrations that leave a node.", unit: "MiB/s", zero: "Unlimited" },
  migration_networks: { group: "Migration", title: "Subnets", hint: "Comma-separated subnets for migration traffic.", zero: "As configured on each node" },
  migrations_out_max: { group: "Migration", title: "Outgoing migrations", hint: "Concurrent migrations from one node.", zero: "Automatic" },
  migrations_in_max: { group: "Migration", title: "Incoming migrations", hint: "Concurrent migrations to one node.", zero: "Automatic" },
  migration_timeout_s: { group: "Migration", title: "Stall timeout", hint: "A migration without progress is aborted after this time.", unit: "s" },
  drain_tries_max: { group: "Migration", title: "Drain attempts", hint: "How often a drain or failback tries each VM." },
  balance_auto: { group: "Load balancing", title: "Automatic balancing", hint: "Otherwise, the balancer runs only on request." },
  balance_level: { group: "Load balancing", title: "Aggressiveness", hint: "VMs move off a node above 80%, 70% or 60% load.", options: ["low", "medium", "high"] },
  balance_interval_s: { group: "Load balancing", title: "Interval", hint: "The time between automatic runs.", unit: "s" },
  balance_hold_s: { group: "Load balancing", title: "Reaction time", hint: "How long an overload must last.", unit: "s" },
  balance_cooldown_s: { group: "Load balancing", title: "Cooldown", hint: "How long a VM is skipped after it has migrated.", unit: "s" },
  cpu_baseline_intel: { group: "Placement", title: "Intel CPU baseline", hint: "A QEMU model with flags, or auto for the features that the hosts share." },
  cpu_baseline_amd: { group: "Placement", title: "AMD CPU baseline", hint: "The same for AMD hosts. A change applies at each VM's next start." },
  allow_emulation: { group: "Placement", title: "Allow emulation", hint: "Nodes without KVM take VMs, which run many times slower." },
  admission_policy: { group: "Placement", title: "Admission policy", hint: "For changes that leave too little capacity for failover.", options: ["off", "warn", "enforce"] },
  admission_nodes: { group: "Placement", title: "Node failures to reserve for", hint: "Simultaneous failures, from 1 to 4." },
  admission_domain: { group: "Placement", title: "Reserve for a fault domain", hint: "The node label fault-domain defines the domains." },
  memory_reserve_mib: { group: "Placement", title: "Memory reserve", hint: "Left free on every node.", unit: "MiB" },
  cpu_overcommit: { group: "Placement", title: "vCPUs per CPU", hint: "The maximum for each logical CPU." },
  memory_overcommit_percent: { group: "Placement", title: "Memory overcommit", hint: "100: none. Higher values need swap on the hosts.", unit: "%" },
  starts_max: { group: "Placement", title: "Concurrent starts", hint: "VMs that start at once on a node.", zero: "Unlimited" },
  heartbeat_ms: { group: "Failure detection", title: "Heartbeat interval", hint: "How often a node renews its lease.", unit: "ms" },
  freeze_ms: { group: "Failure detection", title: "Pause VMs after", hint: "Without a lease renewal. At least three heartbeats.", unit: "ms" },
  lost_ms: { group: "Failure detection", title: "Declare a node lost after", hint: "At least 20% and 500 ms longer than the pause.", unit: "ms" },
  isolation_response: { group: "Failure detection", title: "VMs of an isolated node", hint: "Leave them running, or restart them on other nodes.", options: ["keep", "restart"] },
  isolation_delay_s: { group: "Failure detection", title: "Restart them after", hint: "Only if they are restarted.", unit: "s", zero: "At once" },
  cluster_networks: { group: "Failure detection", title: "Cluster networks", hint: "Comma-separated subnets, most preferred first.", zero: "Each node's own address" },
  cluster_fallbacks: { group: "Failure detection", title: "Fallback networks", hint: "Use the migration and storage networks when the others fail." },
  uplink_wait_s: { group: "Failure detection", title: "Leave a failed uplink after", hint: "VMs migrate to a node whose uplink is up.", unit: "s", zero: "Never" },
  settle_ms_min: { group: "Recovery", title: "Wait after fencing", hint: "Before the VMs of a lost node restart.", unit: "ms" },
  crashes_max: { group: "Recovery", title: "Crashes until a VM is held", hint: "Within ten minutes." },
  losses_max: { group: "Recovery", title: "Losses until quarantine", hint: "Of one node, within an hour." },
  quarantine_s: { group: "Recovery", title: "Quarantine duration", hint: "After the node's last loss.", unit: "s", zero: "Until uncordoned" },
  trash_retention_s: { group: "Recovery", title: "Keep deleted disks for", hint: "They are deleted earlier if running guests need the space.", unit: "s" },
  backup_every_h: { group: "Cluster backups", title: "Interval", hint: "These backups contain no disk data.", unit: "h", zero: "Only on request" },
  backups_kept: { group: "Cluster backups", title: "Backups to keep", hint: "On each node and on the volume." },
  backup_volume: { group: "Cluster backups", title: "Volume", hint: "It receives a copy of each backup.", zero: "None" },
  trusted_proxies: { group: "Access", title: "Trusted proxies", hint: "Comma-separated addresses or subnets of reverse proxies.", zero: "None" },
};
