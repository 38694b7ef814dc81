//! Applies changes to the cluster settings and placement rules.

use std::collections::BTreeSet;

use super::{Applied, Entry};
use crate::feature_levels::SETTING_VALUES;
use crate::ids::{LogIndex, Name};
use crate::replicated::event::{Object, Severity, Why};
use crate::replicated::rejection::Rejection;
use crate::replicated::reply::Outcome;
use crate::replicated::settings::{RETIRED_SETTINGS, SETTINGS, Setting, Settings};
use crate::replicated::state::{ClusterState, Rule, Volume};
use crate::text::text;

const RULES_MAX: usize = 10_000;

impl ClusterState {
    pub(super) fn set_settings(&mut self, entry: &mut Entry<'_>, settings: &Settings) -> Applied {
        settings
            .validate_at(self.level)
            .map_err(Rejection::BadSettings)?;
        if self.level >= crate::feature_levels::SAFE_DEFAULTS
            && settings.trash_retention_s == 0
            && self.settings.trash_retention_s > 0
        {
            return super::specs::bad("trash_retention_s", text!(TrashRequired));
        }
        let backup_volume = &settings.backup_volume;
        let known = |volume: &Volume| volume.name.as_str() == backup_volume;
        if !backup_volume.is_empty() && !self.volumes.values().any(known) {
            return Err(Rejection::Unknown {
                kind: "volume".into(),
                what: backup_volume.clone(),
            });
        }
        if self.settings != *settings {
            let why = differences(&self.settings, settings, self.level);
            if self.settings.lost_ms != settings.lost_ms {
                self.lost_ms_longest = self.lost_ms_longest.max(settings.lost_ms);
                self.lost_ms_since = entry.index;
            }
            self.scheduling.had_storage_leases |= settings.storage_leases;
            self.settings = settings.clone();
            self.note(
                entry,
                Severity::Info,
                vec![Object::Cluster],
                "settings.changed",
                why.inputs
                    .iter()
                    .map(|(setting, change)| text!(SettingChanged, setting, change))
                    .collect::<Vec<_>>()
                    .join(", "),
                Some(why),
            );
        }
        Ok(Outcome::Nothing)
    }

    pub(super) fn longer_leases_ended(&mut self, since: LogIndex) -> Applied {
        // A newer setting may have allowed longer leases.
        if since == self.lost_ms_since {
            self.lost_ms_longest = self.settings.lost_ms;
        }
        Ok(Outcome::Nothing)
    }

    pub(super) fn set_rule(
        &mut self,
        entry: &mut Entry<'_>,
        name: &Name,
        rule: Option<&Rule>,
    ) -> Applied {
        match rule {
            Some(rule) => {
                if self.rules.len() >= RULES_MAX && !self.rules.contains_key(name) {
                    return Err(Rejection::TooLarge {
                        what: "rules".into(),
                        max: RULES_MAX as u64,
                    });
                }
                let terms = rule.terms();
                let absent = &self.scheduling.absent_members;
                for vm in terms.named_vms().filter(|vm| !absent.contains_key(vm)) {
                    self.vm(vm)?;
                }
                for node in terms.nodes {
                    self.node(*node)?;
                }
                self.rules.insert(name.clone(), rule.clone());
                self.note(
                    entry,
                    Severity::Info,
                    vec![Object::Cluster],
                    "rule.set",
                    name.to_string(),
                    None,
                );
            }
            None => {
                if self.rules.remove(name).is_none() {
                    return Err(Rejection::Unknown {
                        kind: "rule".into(),
                        what: name.to_string(),
                    });
                }
                self.note(
                    entry,
                    Severity::Info,
                    vec![Object::Cluster],
                    "rule.removed",
                    name.to_string(),
                    None,
                );
            }
        }
        self.forget_unnamed_members();
        Ok(Outcome::Nothing)
    }
}

/// Lists the changed settings with their old and new values.
fn differences(old: &Settings, new: &Settings, level: u32) -> Why {
    let fields = |settings: &Settings| match serde_json::to_value(settings) {
        _ if level >= SETTING_VALUES => {
            let field = |row: &Setting| (row.name.into(), (row.read)(settings));
            SETTINGS.iter().chain(RETIRED_SETTINGS).map(field).collect()
        }
        Ok(serde_json::Value::Object(fields)) => fields,
        _ => serde_json::Map::new(),
    };
    let (old, new) = (fields(old), fields(new));
    let mut why = Why::rule(text!(RequestedByAdministrator));
    // Serialization may omit default values.
    let left_out = serde_json::Value::from(text!(DefaultValue));
    let names: BTreeSet<&String> = old.keys().chain(new.keys()).collect();
    for name in names {
        let of =
            |fields: &'_ serde_json::Map<String, _>| fields.get(name).unwrap_or(&left_out).clone();
        let (before, value) = (of(&old), of(&new));
        if before != value {
            why = why.with(name, text!(ValueChanged, before, value));
        }
    }
    why
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_names_the_value_that_serialization_omits() {
        let new = Settings::default();
        let old = Settings {
            storage_leases: true,
            ..new.clone()
        };
        let change = |level| format!("{:?}", differences(&old, &new, level).inputs);
        assert!(change(5).contains("true → false"), "{}", change(5));
        assert!(change(4).contains("default"), "{}", change(4));
    }
}
