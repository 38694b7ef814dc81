//! Converts cluster settings between the API and the replicated state, whose fields have the same names.

use cluster_model::cluster::cpu_report::check_baselines;
use cluster_model::replicated::settings::{SETTINGS, Setting};
use cluster_model::{Command, Settings};
use host_util::failpoint;
use proto::admin as wire;
use proto::admin::{SettingsGetRequest, SettingsReply, SettingsSetRequest};
use serde_json::Value;
use tonic::Status;

use crate::api::admin::consent;
use crate::api::admin::error::invalid;
use crate::api::admin::principal::Principal;
use crate::api::admin::service::{AdminService, parse_change};

impl AdminService {
    pub(in crate::api::admin) async fn settings_get(
        &self,
        _: &Principal,
        _: SettingsGetRequest,
    ) -> Result<SettingsReply, Status> {
        reply(&self.cluster_state()?.settings)
    }

    pub(in crate::api::admin) async fn settings_set(
        &self,
        principal: &Principal,
        request: SettingsSetRequest,
    ) -> Result<SettingsReply, Status> {
        let change = parse_change(principal, request.change)?;
        let asked_for = request
            .settings
            .ok_or_else(|| invalid("no setting was specified"))?;
        let state = self.state_for_update(&change).await?;
        if let Some(retention_s) = asked_for.trash_retention_s {
            let checked = cluster_model::storage::trash::check_retention(&state, retention_s);
            checked.map_err(|error| invalid(error.to_string()))?;
        }
        let mut settings = with(&state.settings, &asked_for)?;
        if !request.prune && self.answered(&change)?.is_none() {
            consent::keep_cluster_backups(&state.settings, &settings)?;
        }
        // Lets tests reach the state of an upgraded cluster that is not finalized yet.
        settings.storage_leases &= failpoint::reach("settings.storage_leases").await.is_ok();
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
    let value = |row: &Setting| (row.name.to_owned(), (row.read)(settings));
    let settings = serde_json::from_value(Value::Object(SETTINGS.iter().map(value).collect()))
        .map_err(|error| Status::internal(error.to_string()))?;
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
