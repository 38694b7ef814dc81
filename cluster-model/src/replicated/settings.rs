//! Defines and validates the cluster-wide settings.

use serde::{Deserialize, Serialize};

use crate::ids::Name;
use crate::migration::networks::Networks;
use crate::replicated::state::CpuBaseline;
use crate::replicated::text::text;

/// No settle is shorter, ms: late landings were measured up to 108 ms (and none after 50 ms of waiting), so
/// this has a margin of ten.
pub const SETTLE_MS_MIN: u32 = 1_000;
/// No settle that is set or certified is longer, ms: a machine that stands still for longer than ten minutes at
/// each failover is better moved by hand. A setting above it is refused, and a volume whose server would need
/// it has fence class `none`.
pub const SETTLE_MS_MAX: u32 = 600_000;

/// How eager the balancer is, as in Windows Server 2016.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum BalanceLevel {
    /// Moves when a node is over 80 %.
    #[default]
    Low,
    /// Moves when a node is over 70 %.
    Medium,
    /// Moves when a node is over 60 %, or 5 points over the mean.
    High,
}

/// What happens when a change would leave too little capacity for failover.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum AdmissionPolicy {
    /// Nothing.
    Off,
    /// The change is made, with a warning and an alert.
    #[default]
    Warn,
    /// The change is refused.
    Enforce,
}

/// What becomes of a migration whose guest writes faster than its memory gets across.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum HotGuest {
    /// Its processors rest for a part of the time, up to [`SLOW_MAX_PERCENT`], until it can be moved.
    #[default]
    Slow,
    /// It is left alone, and the migration is given up after a while.
    Leave,
    /// Where slowing it down does not help, it is stopped while the rest is copied, for [`STOP_MAX_MS`] at most.
    Stop,
    /// It goes over at once, and fetches the rest as it needs it. Until it has, it is lost with either node.
    PostCopy,
}

/// For so much of the time a guest's processors may rest while it is copied, percent.
pub const SLOW_MAX_PERCENT: u32 = 95;

/// A guest that may be stopped to be moved stands still for so long at most, ms.
pub const STOP_MAX_MS: u32 = 60_000;

impl HotGuest {
    /// Whether it is the usual: an older node's records do not have it.
    pub fn is_usual(&self) -> bool {
        *self == HotGuest::default()
    }

    /// How much its processors may rest, percent.
    pub fn slow_max_percent(self) -> u32 {
        match self {
            HotGuest::Leave | HotGuest::PostCopy => 0,
            HotGuest::Slow | HotGuest::Stop => SLOW_MAX_PERCENT,
        }
    }

    /// For how long it may be stopped beyond the ceiling of its blackout, ms.
    pub fn stop_max_ms(self) -> u32 {
        match self {
            HotGuest::Leave | HotGuest::Slow | HotGuest::PostCopy => 0,
            HotGuest::Stop => STOP_MAX_MS,
        }
    }
}

/// How the memory of a migrated machine gets to its new node; under TLS in each case.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Transport {
    /// Over one TCP connection, as it is.
    Tcp,
    /// Over `migration_channels` connections, packed wherever that is quicker.
    #[default]
    Compression,
    /// The same over [`MULTICHANNEL_MIN`] connections at least, which are dealt out over all addresses of the destination.
    Multichannel,
    /// As many, from one host's memory into the other's by RDMA; each that cannot go so goes over TCP.
    Rdma,
}

/// So many connections make one network card of several queues, or several cards, busy.
pub const MULTICHANNEL_MIN: u32 = 4;

impl Transport {
    /// Whether it is the usual: an older node's records do not have it.
    pub fn is_usual(&self) -> bool {
        *self == Transport::default()
    }

    /// Its connections, where `usual` is the setting.
    pub fn channels(self, usual: u32) -> u32 {
        match self {
            Transport::Tcp => 1,
            Transport::Compression => usual,
            Transport::Multichannel | Transport::Rdma => usual.max(MULTICHANNEL_MIN),
        }
    }
}

/// The cluster's settings.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Settings {
    /// A node renews its lease this often, ms.
    pub heartbeat_ms: u32,
    /// Monitors freeze this long after the last confirmed renewal was sent, ms.
    pub freeze_ms: u32,
    /// The leader declares a node lost this long after its last reply to it, ms.
    pub lost_ms: u32,
    /// Simultaneous migrations out of a node; 0: as its link and its processors allow.
    pub migrations_out_max: u32,
    /// Simultaneous migrations into a node; 0: the same.
    pub migrations_in_max: u32,
    /// Ceiling of a migration's blackout, ms.
    pub downtime_max_ms: u32,
    /// TCP connections of a migration.
    pub migration_channels: u32,
    /// A migration that makes no progress for this long is aborted, seconds.
    pub migration_timeout_s: u32,
    /// Memory kept free on every node, MiB.
    pub memory_reserve_mib: u64,
    /// Virtual processors allowed for one logical processor.
    pub cpu_overcommit: u32,
    /// The shortest settle time, ms.
    pub settle_ms_min: u32,
    /// Whether the balancer moves machines by itself.
    pub balance_auto: bool,
    /// How eager it is.
    pub balance_level: BalanceLevel,
    /// How often it looks, seconds.
    pub balance_interval_s: u32,
    /// A machine that moved rests this long, seconds.
    pub balance_cooldown_s: u32,
    /// A drain tries each machine this often.
    pub drain_tries_max: u8,
    /// A machine whose monitor ends this often within ten minutes is held.
    pub crashes_max: u8,
    /// A node lost this often within an hour is quarantined.
    pub losses_max: u8,
    /// Every node writes a backup of the cluster's state this often, hours; 0: only when asked to.
    pub backup_every_h: u32,
    /// And keeps so many.
    pub backups_kept: u32,
    /// The volume that gets such a backup too, as often, and keeps as many; empty: none.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub backup_volume: String,
    /// What becomes of migrations whose guests write faster than their memory gets across.
    #[serde(skip_serializing_if = "HotGuest::is_usual")]
    pub hot_guest: HotGuest,
    /// How their memory gets across.
    #[serde(skip_serializing_if = "Transport::is_usual")]
    pub migration_transport: Transport,
    /// What a node sends for all its migrations together, MiB/s; 0: as much as it can.
    #[serde(skip_serializing_if = "is_none")]
    pub migration_bandwidth_mib_s: u32,
    /// The networks that memory moves over, `10.0.1.0/24,fd00:1::/64`; empty: what each node was started with.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub migration_networks: String,
    /// What happens when a change would leave too little capacity for failover.
    #[serde(skip_serializing_if = "is_default")]
    pub admission_policy: AdmissionPolicy,
    /// The number of simultaneous node failures to keep capacity for.
    #[serde(skip_serializing_if = "equals::<ADMISSION_NODES>")]
    pub admission_nodes: u32,
    /// Whether to keep capacity for the loss of a whole fault domain too.
    #[serde(skip_serializing_if = "is_default")]
    pub admission_domain: bool,
    /// How long demand is averaged, and an overload or a new node must last, before the balancer reacts.
    #[serde(skip_serializing_if = "equals::<BALANCE_HOLD_S>")]
    pub balance_hold_s: u32,
    /// The number of VMs that start at once on a node; 0: no limit.
    #[serde(skip_serializing_if = "equals::<STARTS_MAX>")]
    pub starts_max: u32,
    /// How long a quarantine lasts; 0: until the node is uncordoned.
    #[serde(skip_serializing_if = "equals::<QUARANTINE_S>")]
    pub quarantine_s: u32,
    /// The CPU of VMs on Intel hosts, unless they choose a model.
    #[serde(skip_serializing_if = "is_default")]
    pub cpu_baseline_intel: CpuBaseline,
    /// The CPU of VMs on AMD hosts, unless they choose a model.
    #[serde(skip_serializing_if = "is_default")]
    pub cpu_baseline_amd: CpuBaseline,
    /// Whether nodes without KVM take VMs in a cluster that uses KVM.
    #[serde(skip_serializing_if = "is_default")]
    pub allow_emulation: bool,
}

// Defaults of level 3 settings. They are omitted from JSON, because older nodes refuse unknown keys.
pub(super) const ADMISSION_NODES: u32 = 1;
pub(super) const BALANCE_HOLD_S: u32 = 180;
pub(super) const STARTS_MAX: u32 = 8;
pub(super) const QUARANTINE_S: u32 = 7_200;

fn equals<const DEFAULT: u32>(value: &u32) -> bool {
    *value == DEFAULT
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

fn is_none(limit: &u32) -> bool {
    *limit == 0
}

impl Default for Settings {
    fn default() -> Settings {
        Settings {
            heartbeat_ms: 1_000,
            freeze_ms: 5_000,
            lost_ms: 6_500,
            migrations_out_max: 0,
            migrations_in_max: 0,
            downtime_max_ms: 300,
            migration_channels: 2,
            migration_timeout_s: 600,
            memory_reserve_mib: 0,
            cpu_overcommit: 8,
            settle_ms_min: 1_000,
            balance_auto: false,
            balance_level: BalanceLevel::Low,
            balance_interval_s: 1_800,
            balance_cooldown_s: 3_600,
            drain_tries_max: 3,
            crashes_max: 3,
            losses_max: 3,
            backup_every_h: 24,
            backups_kept: 14,
            backup_volume: String::new(),
            hot_guest: HotGuest::Slow,
            migration_transport: Transport::Compression,
            migration_bandwidth_mib_s: 0,
            migration_networks: String::new(),
            admission_policy: AdmissionPolicy::Warn,
            admission_nodes: ADMISSION_NODES,
            admission_domain: false,
            balance_hold_s: BALANCE_HOLD_S,
            starts_max: STARTS_MAX,
            quarantine_s: QUARANTINE_S,
            cpu_baseline_intel: CpuBaseline::default(),
            cpu_baseline_amd: CpuBaseline::default(),
            allow_emulation: false,
        }
    }
}

/// Which setting makes no sense, and what would.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
#[error("{}", text!(InvalidSetting, setting, value, must))]
pub struct SettingsError {
    /// The setting's name.
    pub setting: String,
    /// What was asked for.
    pub value: String,
    /// What it must be.
    pub must: String,
}

/// The smallest margin between freezing and being declared lost that [`Settings::validate`] lets through, ms: within
/// it a monitor has to have stopped its guest, whatever a cluster's settings are.
pub const MARGIN_MS_MIN: u32 = 500;

impl Settings {
    /// How much later than a freeze a node is declared lost, ms: a guest that runs this long past its deadline may run
    /// beside another copy of itself.
    pub fn margin_ms(&self) -> u32 {
        self.lost_ms.saturating_sub(self.freeze_ms)
    }

    /// The *fast* profile: a node is lost after 3 s. For networks without stalls.
    pub fn fast() -> Settings {
        Settings {
            heartbeat_ms: 400,
            freeze_ms: 2_000,
            lost_ms: 2_800,
            ..Settings::default()
        }
    }

    /// Adds what `cluster init` turns on. [`Settings::default`] cannot change, because old logs rely on it.
    #[must_use]
    pub fn for_new_cluster(self) -> Settings {
        Settings {
            balance_auto: true,
            ..self
        }
    }

    /// Checks that the times stand in the order that safety and liveness need.
    ///
    /// # Errors
    /// Names the first setting that is out of its range.
    pub fn validate(&self) -> Result<(), SettingsError> {
        let bad = |setting: &str, value: String, must: &str| {
            Err(SettingsError {
                setting: setting.into(),
                value,
                must: must.into(),
            })
        };
        if !(100..=60_000).contains(&self.heartbeat_ms) {
            return bad(
                "heartbeat_ms",
                self.heartbeat_ms.to_string(),
                &text!(Range, least = 100, most = 60_000),
            );
        }
        if self.freeze_ms < self.heartbeat_ms.saturating_mul(3) || self.freeze_ms > 600_000 {
            return bad("freeze_ms", self.freeze_ms.to_string(), text!(FreezeRange));
        }
        // Clocks may differ in rate by some percent between two nodes, so lost must be clearly later.
        let lost_min = self.freeze_ms + (self.freeze_ms / 5).max(MARGIN_MS_MIN);
        if self.lost_ms < lost_min || self.lost_ms > 900_000 {
            return bad(
                "lost_ms",
                self.lost_ms.to_string(),
                &text!(LostRange, lost_min, margin_ms_min = MARGIN_MS_MIN),
            );
        }
        if self.migrations_out_max > 64 {
            return bad(
                "migrations_out_max",
                self.migrations_out_max.to_string(),
                text!(MigrationLimitRange),
            );
        }
        if self.migrations_in_max > 64 {
            return bad(
                "migrations_in_max",
                self.migrations_in_max.to_string(),
                text!(MigrationLimitRange),
            );
        }
        if !(1..=60_000).contains(&self.downtime_max_ms) {
            return bad(
                "downtime_max_ms",
                self.downtime_max_ms.to_string(),
                &text!(Range, least = 1, most = 60_000),
            );
        }
        if !(1..=16).contains(&self.migration_channels) {
            return bad(
                "migration_channels",
                self.migration_channels.to_string(),
                &text!(Range, least = 1, most = 16),
            );
        }
        if !(10..=86_400).contains(&self.migration_timeout_s) {
            return bad(
                "migration_timeout_s",
                self.migration_timeout_s.to_string(),
                &text!(Range, least = 10, most = 86_400),
            );
        }
        if !(1..=64).contains(&self.cpu_overcommit) {
            return bad(
                "cpu_overcommit",
                self.cpu_overcommit.to_string(),
                &text!(Range, least = 1, most = 64),
            );
        }
        if !(SETTLE_MS_MIN..=SETTLE_MS_MAX).contains(&self.settle_ms_min) {
            return bad(
                "settle_ms_min",
                self.settle_ms_min.to_string(),
                &text!(
                    SettleRange,
                    settle_ms_min = SETTLE_MS_MIN,
                    settle_ms_max = SETTLE_MS_MAX
                ),
            );
        }
        if !(1..=86_400).contains(&self.balance_interval_s) {
            return bad(
                "balance_interval_s",
                self.balance_interval_s.to_string(),
                &text!(Range, least = 1, most = 86_400),
            );
        }
        if !(1..=20).contains(&self.drain_tries_max) {
            return bad(
                "drain_tries_max",
                self.drain_tries_max.to_string(),
                &text!(Range, least = 1, most = 20),
            );
        }
        if self.backup_every_h > 8_760 {
            return bad(
                "backup_every_h",
                self.backup_every_h.to_string(),
                text!(BackupIntervalRange),
            );
        }
        if !(1..=1_000).contains(&self.backups_kept) {
            return bad(
                "backups_kept",
                self.backups_kept.to_string(),
                &text!(Range, least = 1, most = 1_000),
            );
        }
        if !self.backup_volume.is_empty() && self.backup_volume.parse::<Name>().is_err() {
            return bad(
                "backup_volume",
                self.backup_volume.clone(),
                text!(VolumeNameOrEmpty),
            );
        }
        if let Err(wrong) = self.migration_networks.parse::<Networks>() {
            return bad(
                "migration_networks",
                self.migration_networks.clone(),
                &text!(NetworksOrEmpty, wrong),
            );
        }
        for (setting, value, least, most) in [
            ("admission_nodes", self.admission_nodes, 1, 4),
            ("balance_hold_s", self.balance_hold_s, 1, 86_400),
            ("starts_max", self.starts_max, 0, 1_000),
            ("quarantine_s", self.quarantine_s, 0, 2_592_000),
        ] {
            if !(least..=most).contains(&value) {
                return bad(setting, value.to_string(), &text!(Range, least, most));
            }
        }
        if self.crashes_max == 0 {
            return bad("crashes_max", "0".into(), text!(AtLeastOne));
        }
        if self.losses_max == 0 {
            return bad("losses_max", "0".into(), text!(AtLeastOne));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn whatever_is_let_through_leaves_a_monitor_the_smallest_margin() {
        for freeze_ms in [300, 1_000, 2_000, 2_500, 5_000, 60_000, 600_000] {
            for margin_ms in (0..1_200).step_by(100).chain([120_000]) {
                let settings = Settings {
                    heartbeat_ms: 100,
                    freeze_ms,
                    lost_ms: freeze_ms + margin_ms,
                    ..Settings::default()
                };
                assert_eq!(settings.margin_ms(), margin_ms);
                let valid = settings.validate().is_ok();
                assert!(!valid || margin_ms >= MARGIN_MS_MIN, "{settings:?}");
            }
        }
        for profile in [Settings::default(), Settings::fast()] {
            assert_eq!(profile.validate(), Ok(()));
            assert!(profile.margin_ms() > MARGIN_MS_MIN);
        }
    }
}
