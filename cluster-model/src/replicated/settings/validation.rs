//! Checks settings against the table. `apply` stores the resulting rejection, so it must be the same in every release.

use serde_json::Value;

use super::{
    ADDRESSES_MAX, Allowed, MARGIN_MS_MIN, SETTINGS, Setting, Settings, SettingsError, proxies,
};
use crate::feature_levels::SAFE_DEFAULTS;
use crate::ids::Name;
use crate::replicated::migration_networks::Networks;
use crate::text::text;

/// The released order of the checks, which decides the rejection if several settings are invalid.
/// Other settings follow in the order of the table.
const CHECK_ORDER: &[&str] = &[
    "heartbeat_ms",
    "freeze_ms",
    "lost_ms",
    "migrations_out_max",
    "migrations_in_max",
    "downtime_max_ms",
    "migration_channels",
    "migration_timeout_s",
    "cpu_overcommit",
    "settle_ms_min",
    "balance_interval_s",
    "drain_tries_max",
    "backup_every_h",
    "backups_kept",
    "backup_volume",
    "migration_networks",
    "admission_nodes",
    "balance_hold_s",
    "starts_max",
    "quarantine_s",
    "crashes_max",
    "losses_max",
];

impl Settings {
    /// Checks every range, and the relations between the lease timeouts. Reports the first invalid setting.
    pub fn validate(&self) -> Result<(), SettingsError> {
        self.validate_at(SAFE_DEFAULTS)
    }

    pub(crate) fn validate_at(&self, level: u32) -> Result<(), SettingsError> {
        let mut rows: Vec<&Setting> = SETTINGS.iter().collect();
        rows.sort_by_cached_key(|row| {
            CHECK_ORDER
                .iter()
                .take_while(|name| **name != row.name)
                .count()
        });
        for row in rows {
            if let Some(must) = self.unmet_requirement(row, level) {
                let value = match (row.read)(self) {
                    Value::String(text) => text,
                    number => number.to_string(),
                };
                return Err(SettingsError {
                    setting: row.name.into(),
                    value,
                    must,
                });
            }
        }
        Ok(())
    }

    fn unmet_requirement(&self, row: &Setting, level: u32) -> Option<String> {
        let needs_number = level < SAFE_DEFAULTS && row.name == "migration_channels";
        if let Allowed::Range(min, max) = row.allowed
            && let Some(value) = (row.read)(self).as_u64()
            && (!(min..=max).contains(&value) || (needs_number && value == 0))
        {
            return Some((row.range_text)(min, max));
        }
        (row.check)(self)
    }
}

/// Older logs have 0, so that is refused when the setting changes.
pub(super) fn trash_retention_s(settings: &Settings) -> Option<String> {
    let (least, most) = (0_u32, 31_536_000_u32);
    (settings.trash_retention_s > most).then(|| text!(Range, least, most))
}

pub(super) fn freeze_ms(settings: &Settings) -> Option<String> {
    let allowed = settings.heartbeat_ms.saturating_mul(3)..=600_000;
    (!allowed.contains(&settings.freeze_ms)).then(|| text!(FreezeRange).into())
}

/// Requires a margin after the freeze, because two nodes' clocks may differ in rate by a few percent.
pub(super) fn lost_ms(settings: &Settings) -> Option<String> {
    // `freeze_ms` was checked first, so the sum cannot overflow.
    let lost_min = settings.freeze_ms + (settings.freeze_ms / 5).max(MARGIN_MS_MIN);
    (!(lost_min..=900_000).contains(&settings.lost_ms))
        .then(|| text!(LostRange, lost_min, margin_ms_min = MARGIN_MS_MIN))
}

pub(super) fn backup_volume(settings: &Settings) -> Option<String> {
    let name = &settings.backup_volume;
    (!name.is_empty() && name.parse::<Name>().is_err()).then(|| text!(VolumeNameOrEmpty).into())
}

pub(super) fn migration_networks(settings: &Settings) -> Option<String> {
    let wrong = settings.migration_networks.parse::<Networks>().err()?;
    Some(text!(NetworksOrEmpty, wrong))
}

pub(super) fn cluster_networks(settings: &Settings) -> Option<String> {
    let wrong = match settings.cluster_networks.parse::<Networks>() {
        Ok(networks) if networks.subnets().len() <= ADDRESSES_MAX => return None,
        Ok(networks) => {
            let count = networks.subnets().len();
            text!(TooManyNetworks, count, networks_max = ADDRESSES_MAX)
        }
        Err(wrong) => wrong.to_string(),
    };
    Some(text!(NetworksOrEmpty, wrong))
}

pub(super) fn trusted_proxies(settings: &Settings) -> Option<String> {
    let is_valid = proxies::parse(&settings.trusted_proxies).is_some();
    (!is_valid).then(|| text!(ProxiesOrEmpty, proxies_max = proxies::PROXIES_MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_error_follows_the_released_order() {
        let settings = Settings {
            drain_tries_max: 0,
            cpu_overcommit: 65,
            ..Settings::default()
        };
        let expected = SettingsError {
            setting: "cpu_overcommit".into(),
            value: "65".into(),
            must: text!(Range, least = 1, most = 64),
        };
        assert_eq!(settings.validate(), Err(expected));
    }

    #[test]
    fn invalid_text_is_reported_without_quotes() {
        let settings = Settings {
            migration_networks: "lan".into(),
            ..Settings::default()
        };
        assert_eq!(settings.validate().unwrap_err().value, "lan");
    }
}
