// The group, title and explanation of each cluster setting. Its type makes a missing setting a compile error.
import type { Schema } from "../../api/types";

export type Name = keyof Schema<"Settings">;

export const GROUPS = [
  "Migration",
  "Load balancing",
  "Placement",
  "Failure detection",
  "Recovery",
  "Cluster backups",
] as const;

export interface Setting {
  group: (typeof GROUPS)[number];
  title: string;
  hint: string;
  unit?: string;
  /** What 0 or an empty value means. */
  zero?: string;
  options?: readonly string[];
}

const inGroup =
  (group: Setting["group"]) =>
  (title: string, hint: string, more?: Pick<Setting, "unit" | "zero" | "options">): Setting => ({
    group,
    title,
    hint,
    ...more,
  });

const migration = inGroup("Migration");
const balancing = inGroup("Load balancing");
const placement = inGroup("Placement");
const detection = inGroup("Failure detection");
const recovery = inGroup("Recovery");
const backups = inGroup("Cluster backups");

// prettier-ignore
export const SETTINGS: Record<Name, Setting> = {
  downtime_max_ms: migration("Downtime target", "The guest is paused once the rest can be copied within this time.", { unit: "ms" }),
  hot_guest: migration("Convergence policy", "For guests that write memory faster than it is copied.", { options: ["slow", "leave", "stop", "post-copy"] }),
  migration_transport: migration("Transport", "How memory is transferred.", { options: ["tcp", "compression", "multichannel", "rdma"] }),
  migration_channels: migration("Connections", "For each migration."),
  migration_bandwidth_mib_s: migration("Bandwidth limit", "For all migrations that leave a node.", { unit: "MiB/s", zero: "Unlimited" }),
  migration_networks: migration("Subnets", "Comma-separated subnets for migration traffic.", { zero: "As configured on each node" }),
  migrations_out_max: migration("Outgoing migrations", "Concurrent migrations from one node.", { zero: "Automatic" }),
  migrations_in_max: migration("Incoming migrations", "Concurrent migrations to one node.", { zero: "Automatic" }),
  migration_timeout_s: migration("Stall timeout", "A migration without progress is aborted after this time.", { unit: "s" }),
  drain_tries_max: migration("Drain attempts", "How often a drain or failback tries each VM."),

  balance_auto: balancing("Automatic balancing", "Otherwise, the balancer runs only on request."),
  balance_level: balancing("Aggressiveness", "VMs move off a node above 80%, 70% or 60% load.", { options: ["low", "medium", "high"] }),
  balance_interval_s: balancing("Interval", "The time between automatic runs.", { unit: "s" }),
  balance_hold_s: balancing("Reaction time", "How long an overload must last.", { unit: "s" }),
  balance_cooldown_s: balancing("Cooldown", "How long a VM is skipped after it has migrated.", { unit: "s" }),

  cpu_baseline_intel: placement("Intel CPU baseline", "A QEMU model with flags, or auto for the features that the hosts share."),
  cpu_baseline_amd: placement("AMD CPU baseline", "The same for AMD hosts. A change applies at each VM's next start."),
  allow_emulation: placement("Allow emulation", "Nodes without KVM take VMs, which run many times slower."),
  admission_policy: placement("Admission policy", "For changes that leave too little capacity for failover.", { options: ["off", "warn", "enforce"] }),
  admission_nodes: placement("Node failures to reserve for", "Simultaneous failures, from 1 to 4."),
  admission_domain: placement("Reserve for a fault domain", "The node label fault-domain defines the domains."),
  memory_reserve_mib: placement("Memory reserve", "Left free on every node.", { unit: "MiB" }),
  cpu_overcommit: placement("vCPUs per CPU", "The maximum for each logical CPU."),
  starts_max: placement("Concurrent starts", "VMs that start at once on a node.", { zero: "Unlimited" }),

  heartbeat_ms: detection("Heartbeat interval", "How often a node renews its lease.", { unit: "ms" }),
  freeze_ms: detection("Pause VMs after", "Without a lease renewal. At least three heartbeats.", { unit: "ms" }),
  lost_ms: detection("Declare a node lost after", "At least 20% and 500 ms longer than the pause.", { unit: "ms" }),

  settle_ms_min: recovery("Wait after fencing", "Before the VMs of a lost node restart.", { unit: "ms" }),
  crashes_max: recovery("Crashes until a VM is held", "Within ten minutes."),
  losses_max: recovery("Losses until quarantine", "Of one node, within an hour."),
  quarantine_s: recovery("Quarantine duration", "After the node's last loss.", { unit: "s", zero: "Until uncordoned" }),

  backup_every_h: backups("Interval", "These backups contain no disk data.", { unit: "h", zero: "Only on request" }),
  backups_kept: backups("Backups to keep", "On each node and on the volume."),
  backup_volume: backups("Volume", "It receives a copy of each backup.", { zero: "None" }),
};
