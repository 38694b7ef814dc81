//! Converts cluster settings between the API and the replicated state, whose fields have the same names.

use cluster_model::cluster::cpu_report::check_baselines;
use cluster_model::{Command, Settings};
use proto::admin as wire;
use proto::admin::{SettingsGetRequest, SettingsReply, SettingsSetRequest};
use serde_json::Value;
use tonic::Status;

use crate::admin::error::invalid;
use crate::admin::principal::Principal;
use crate::admin::service::{AdminService, parse_change};

impl AdminService {
    pub(in crate::admin) async fn settings_get(
        &self,
        _: &Principal,
        _: SettingsGetRequest,
    ) -> Result<SettingsReply, Status> {
        reply(&self.cluster_state()?.settings)
    }

    pub(in crate::admin) async fn settings_set(
        &self,
        principal: &Principal,
        request: SettingsSetRequest,
    ) -> Result<SettingsReply, Status> {
        let change = parse_change(principal, request.change)?;
        let asked_for = request
            .settings
            .ok_or_else(|| invalid("no setting was specified"))?;
        let state = self.cluster_state()?;
        let settings = with(&state.settings, &asked_for)?;
        check_baselines(&state, &settings).map_err(|error| invalid(error.to_string()))?;
        self.propose(&change, Command::SetSettings { settings })
            .await?;
        reply(&self.cluster_state()?.settings)
    }
}

/// Applies the requested changes to `settings`.
fn with(settings: &Settings, asked_for: &wire::Settings) -> Result<Settings, Status> {
    let object = |value: serde_json::Result<Value>| match value {
        Ok(Value::Object(fields)) => Ok(fields),
        other => Err(Status::internal(format!(
            "the settings are not an object: {other:?}"
        ))),
    };
    let mut settings = object(serde_json::to_value(settings))?;
    for (name, value) in object(serde_json::to_value(asked_for))? {
        if value.is_null() {
            continue;
        }
        settings.insert(name.clone(), value.clone());
        // Validate after each field, so that the error can name it.
        serde_json::from_value::<Settings>(Value::Object(settings.clone()))
            .map_err(|error| invalid(wrong(&name, &value, &error)))?;
    }
    serde_json::from_value(Value::Object(settings))
        .map_err(|error| Status::internal(error.to_string()))
}

/// Describes an invalid value without mentioning Rust types.
fn wrong(setting: &str, value: &Value, error: &serde_json::Error) -> String {
    let why = error.to_string();
    let right = if why.contains("expected u8") {
        format!("expected 0 to {}", u8::MAX)
    } else {
        why
    };
    format!("{setting} = {value} is invalid: {right}")
}

fn reply(settings: &Settings) -> Result<SettingsReply, Status> {
    let stored = settings;
    let settings = serde_json::to_value(settings).and_then(serde_json::from_value);
    let mut settings: wire::Settings =
        settings.map_err(|error| Status::internal(error.to_string()))?;
    // The log omits these while they have their defaults, for the sake of older nodes.
    settings.backup_volume.get_or_insert_default();
    settings.hot_guest.get_or_insert_with(|| "slow".into());
    settings
        .migration_transport
        .get_or_insert_with(|| "compression".into());
    settings.migration_bandwidth_mib_s.get_or_insert_default();
    settings.migration_networks.get_or_insert_default();
    settings
        .admission_policy
        .get_or_insert_with(|| "warn".into());
    settings.admission_nodes = Some(stored.admission_nodes);
    settings.admission_domain = Some(stored.admission_domain);
    settings.balance_hold_s = Some(stored.balance_hold_s);
    settings.starts_max = Some(stored.starts_max);
    settings.quarantine_s = Some(stored.quarantine_s);
    settings.cpu_baseline_intel = Some(stored.cpu_baseline_intel.to_string());
    settings.cpu_baseline_amd = Some(stored.cpu_baseline_amd.to_string());
    settings.allow_emulation = Some(stored.allow_emulation);
    settings.trash_retention_s = Some(stored.trash_retention_s);
    settings.full_copies = Some(stored.full_copies);
    settings.skip_space_check = Some(stored.skip_space_check);
    settings.storage_leases = Some(stored.storage_leases);
    settings
        .isolation_response
        .get_or_insert_with(|| "keep".into());
    settings.isolation_delay_s = Some(stored.isolation_delay_s);
    settings.cluster_networks.get_or_insert_default();
    settings.cluster_fallbacks = Some(stored.cluster_fallbacks);
    settings.uplink_wait_s = Some(stored.uplink_wait_s);
    settings.hide_user_data = Some(stored.hide_user_data);
    settings.restrict_teams = Some(stored.restrict_teams);
    settings.memory_overcommit_percent = Some(stored.memory_overcommit_percent);
    settings.trusted_proxies.get_or_insert_default();
    Ok(SettingsReply {
        settings: Some(settings),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_message_has_every_setting_and_no_other() {
        let shown = reply(&Settings::default())
            .expect("the log's settings are the message's")
            .settings
            .expect("settings");
        let shown = serde_json::to_value(shown).expect("JSON");
        let lacks: Vec<_> = shown.as_object().into_iter().flatten().collect();
        assert!(lacks.iter().all(|(_, value)| !value.is_null()), "{lacks:?}");
    }

    #[test]
    fn invalid_change_names_the_setting() {
        let asked_for = wire::Settings {
            downtime_max_ms: Some(200),
            ..Default::default()
        };
        let expected = Settings {
            downtime_max_ms: 200,
            ..Settings::default()
        };
        assert_eq!(with(&Settings::default(), &asked_for).ok(), Some(expected));
        let wrong = wire::Settings {
            crashes_max: Some(300),
            ..Default::default()
        };
        let refused = with(&Settings::default(), &wrong).expect_err("over a byte");
        assert!(refused.message().contains("crashes_max = 300"), "{refused}");
    }
}
