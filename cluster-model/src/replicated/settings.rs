//! Defines and validates the cluster-wide settings.

mod description;
pub(crate) mod proxies;
mod table;
mod validation;

use serde::{Deserialize, Serialize};

pub use self::description::{Allowed, Group, Setting};
pub use self::table::{RETIRED_SETTINGS, SETTINGS};
use crate::replicated::cpu_options::CpuBaseline;
use crate::text::text;

/// The shortest settle time: the wait after fencing for writes that the storage server had already accepted. Such
/// writes were measured up to 108 ms late (and none after a wait of 50 ms), so the margin is about tenfold.
pub const SETTLE_MS_MIN: u32 = 1_000;
/// The longest settle time. If every failover took over ten minutes, manual recovery would be better. A higher setting
/// is refused, and a volume whose server would need more gets fence class `none`.
pub const SETTLE_MS_MAX: u32 = 600_000;

/// The trash's retention in a new cluster, and in one that had no trash before level 6. It outlasts a weekend.
pub(crate) const DEFAULT_RETENTION_S: u32 = 3 * 86_400;

/// The longest delay before the VMs of an isolated node restart: one day.
pub(crate) const ISOLATION_DELAY_S_MAX: u32 = 86_400;
/// The most cluster addresses of one node, and so the most cluster networks.
pub(crate) const ADDRESSES_MAX: usize = 4;

/// The balancer's aggressiveness, modeled on Windows Server 2016.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum BalanceLevel {
    /// Moves VMs off a node above 80% load.
    #[default]
    Low,
    /// Moves VMs off a node above 70% load.
    Medium,
    /// Moves VMs off a node above 60% load, or at an imbalance of 5 percentage points.
    High,
}

/// The response to a change that would leave too little capacity for failover.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum AdmissionPolicy {
    /// The change is made without a check.
    Off,
    /// The change is made, with a warning and an alert.
    #[default]
    Warn,
    /// The change is refused.
    Enforce,
}

/// The response to a node that is cut off from the cluster, while its VMs keep running on storage leases.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum IsolationResponse {
    /// The VMs stay where they are.
    #[default]
    Keep,
    /// The VMs restart on other nodes.
    Restart,
}

/// The convergence policy, for a guest that writes memory faster than a migration copies it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum HotGuest {
    /// Throttles the vCPUs, by up to [`SLOW_MAX_PERCENT`], until the migration converges.
    #[default]
    Slow,
    /// Does not throttle, and eventually aborts the migration.
    Leave,
    /// If throttling is not enough, pauses the guest for up to [`STOP_MAX_MS`] to copy the rest.
    Stop,
    /// Resumes on the destination and fetches memory on demand. Until that completes, a failure of either node loses
    /// the running VM.
    PostCopy,
}

/// The largest share of time for which a migration may pause the vCPUs.
pub const SLOW_MAX_PERCENT: u32 = 95;

/// The longest pause under [`HotGuest::Stop`].
pub const STOP_MAX_MS: u32 = 60_000;

impl HotGuest {
    /// Whether this is the default, which is not serialized because older nodes lack the field.
    pub fn is_usual(&self) -> bool {
        *self == HotGuest::default()
    }

    /// Returns the throttling limit.
    pub fn slow_max_percent(self) -> u32 {
        match self {
            HotGuest::Leave | HotGuest::PostCopy => 0,
            HotGuest::Slow | HotGuest::Stop => SLOW_MAX_PERCENT,
        }
    }

    /// Returns the longest pause that is allowed regardless of the downtime target.
    pub fn stop_max_ms(self) -> u32 {
        match self {
            HotGuest::Leave | HotGuest::Slow | HotGuest::PostCopy => 0,
            HotGuest::Stop => STOP_MAX_MS,
        }
    }
}

/// The transport for a migrating VM's memory. All of them use TLS.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Transport {
    /// One uncompressed TCP connection.
    Tcp,
    /// `migration_channels` connections, with compression where it is faster.
    #[default]
    Compression,
    /// Like `Compression`, with at least [`MULTICHANNEL_MIN`] connections, spread over the destination's addresses.
    Multichannel,
    /// Uses as many connections as `Multichannel`, over RDMA. Each one can fall back to TCP.
    Rdma,
}

/// Enough connections to saturate a multiqueue NIC or several NICs.
pub const MULTICHANNEL_MIN: u32 = 4;

impl Transport {
    /// Whether this is the default, which is not serialized because older nodes lack the field.
    pub fn is_usual(&self) -> bool {
        *self == Transport::default()
    }

    /// Returns the number of connections, given the `migration_channels` setting.
    pub fn channels(self, usual: u32) -> u32 {
        match self {
            Transport::Tcp => 1,
            Transport::Compression => usual,
            Transport::Multichannel | Transport::Rdma => usual.max(MULTICHANNEL_MIN),
        }
    }
}

/// The cluster's settings. [`SETTINGS`] gives the meaning, unit and range of each field that is not in
/// [`RETIRED_SETTINGS`].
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
    #[serde(skip_serializing_if = "is_default")]
    pub trash_retention_s: u32,
    #[serde(skip_serializing_if = "is_default")]
    pub full_copies: bool,
    #[serde(skip_serializing_if = "is_default")]
    pub skip_space_check: bool,
    #[serde(skip_serializing_if = "is_default")]
    pub storage_leases: bool,
    #[serde(skip_serializing_if = "is_default")]
    pub isolation_response: IsolationResponse,
    #[serde(skip_serializing_if = "is_default")]
    pub isolation_delay_s: u32,
    #[serde(skip_serializing_if = "is_default")]
    pub cluster_networks: String,
    #[serde(skip_serializing_if = "is_default")]
    pub cluster_fallbacks: bool,
    #[serde(skip_serializing_if = "is_default")]
    pub uplink_wait_s: u32,
    #[serde(skip_serializing_if = "is_default")]
    pub hide_user_data: bool,
    #[serde(skip_serializing_if = "is_default")]
    pub restrict_teams: bool,
    #[serde(skip_serializing_if = "equals::<100>")]
    pub memory_overcommit_percent: u32,
    #[serde(skip_serializing_if = "is_default")]
    pub trusted_proxies: String,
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
            trash_retention_s: 0,
            full_copies: false,
            skip_space_check: false,
            storage_leases: false,
            isolation_response: IsolationResponse::Keep,
            isolation_delay_s: 0,
            cluster_networks: String::new(),
            cluster_fallbacks: false,
            uplink_wait_s: 0,
            hide_user_data: false,
            restrict_teams: false,
            memory_overcommit_percent: 100,
            trusted_proxies: String::new(),
        }
    }
}

/// An invalid setting.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
#[error("{}", text!(InvalidSetting, setting, value, must))]
pub struct SettingsError {
    pub setting: String,
    pub value: String,
    /// The requirement that the value violates.
    pub must: String,
}

/// The smallest margin between `freeze_ms` and `lost_ms` that [`Settings::validate`] accepts. A monitor must pause its
/// guest within this time, whatever the cluster's settings are.
pub const MARGIN_MS_MIN: u32 = 500;

impl Settings {
    /// Returns the time between a node freezing its VMs and being declared lost. A guest that overruns its lease by
    /// this much may run at the same time as its replacement.
    pub fn margin_ms(&self) -> u32 {
        self.lost_ms.saturating_sub(self.freeze_ms)
    }

    /// Returns the *fast* profile, for networks without stalls: a node is lost after 2.8 s.
    pub fn fast() -> Settings {
        Settings {
            heartbeat_ms: 400,
            freeze_ms: 2_000,
            lost_ms: 2_800,
            ..Settings::default()
        }
    }

    /// Adds what `cluster init` turns on, and shortens the default lease timing. [`Settings::default`] cannot change,
    /// because old logs rely on it.
    #[must_use]
    pub fn for_new_cluster(self) -> Settings {
        let timing = |it: &Settings| (it.heartbeat_ms, it.freeze_ms, it.lost_ms);
        let (heartbeat_ms, freeze_ms, lost_ms) = if timing(&self) == timing(&Settings::default()) {
            (500, 3_000, 4_000)
        } else {
            timing(&self)
        };
        Settings {
            heartbeat_ms,
            freeze_ms,
            lost_ms,
            migration_channels: 0,
            storage_leases: true,
            cluster_fallbacks: true,
            uplink_wait_s: 30,
            balance_auto: true,
            trash_retention_s: DEFAULT_RETENTION_S,
            restrict_teams: true,
            ..self
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn valid_settings_keep_the_minimum_margin() {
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
        let new = Settings::default().for_new_cluster();
        for profile in [Settings::default(), Settings::fast(), new] {
            assert_eq!(profile.validate(), Ok(()));
            assert!(profile.margin_ms() > MARGIN_MS_MIN);
        }
    }
}
