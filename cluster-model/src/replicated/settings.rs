//! Defines and validates the cluster-wide settings.

mod description;
mod table;
mod validation;

use serde::{Deserialize, Serialize};

pub use self::description::{Allowed, Group, Setting};
pub use self::table::SETTINGS;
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

/// The cluster's settings. [`SETTINGS`] gives the meaning, unit and range of each field.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Settings {
    pub heartbeat_ms: u32,
    pub freeze_ms: u32,
    pub lost_ms: u32,
    pub migrations_out_max: u32,
    pub migrations_in_max: u32,
    pub downtime_max_ms: u32,
    pub migration_channels: u32,
    pub migration_timeout_s: u32,
    pub memory_reserve_mib: u64,
    pub cpu_overcommit: u32,
    pub settle_ms_min: u32,
    pub balance_auto: bool,
    pub balance_level: BalanceLevel,
    pub balance_interval_s: u32,
    pub balance_cooldown_s: u32,
    pub drain_tries_max: u8,
    pub crashes_max: u8,
    pub losses_max: u8,
    pub backup_every_h: u32,
    pub backups_kept: u32,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub backup_volume: String,
    #[serde(skip_serializing_if = "HotGuest::is_usual")]
    pub hot_guest: HotGuest,
    #[serde(skip_serializing_if = "Transport::is_usual")]
    pub migration_transport: Transport,
    #[serde(skip_serializing_if = "is_none")]
    pub migration_bandwidth_mib_s: u32,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub migration_networks: String,
    #[serde(skip_serializing_if = "is_default")]
    pub admission_policy: AdmissionPolicy,
    #[serde(skip_serializing_if = "equals::<ADMISSION_NODES>")]
    pub admission_nodes: u32,
    #[serde(skip_serializing_if = "is_default")]
    pub admission_domain: bool,
    #[serde(skip_serializing_if = "equals::<BALANCE_HOLD_S>")]
    pub balance_hold_s: u32,
    #[serde(skip_serializing_if = "equals::<STARTS_MAX>")]
    pub starts_max: u32,
    #[serde(skip_serializing_if = "equals::<QUARANTINE_S>")]
    pub quarantine_s: u32,
    #[serde(skip_serializing_if = "is_default")]
    pub cpu_baseline_intel: CpuBaseline,
    #[serde(skip_serializing_if = "is_default")]
    pub cpu_baseline_amd: CpuBaseline,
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
