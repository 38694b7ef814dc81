//! Records the start and the end of each alert, with an event for both.

use std::sync::Arc;

use super::{Applied, DETAIL_BYTES_MAX, Entry, clip};
use crate::feature_levels::EVENT_ROLES;
use crate::replicated::event::{ALERTS_MAX, Alert, AlertKind, Severity};
use crate::replicated::reply::Outcome;
use crate::replicated::state::ClusterState;
use crate::replicated::trust::Role;
use crate::text::text;

impl ClusterState {
    pub(super) fn update_alert(&mut self, kind: &AlertKind, says: &str) -> Applied {
        if let Some(alert) = self.alerts.iter_mut().find(|alert| alert.kind == *kind) {
            alert.says = clip(says.to_owned(), DETAIL_BYTES_MAX);
        }
        Ok(Outcome::Nothing)
    }

    pub(super) fn set_alert(
        &mut self,
        entry: &mut Entry<'_>,
        kind: &AlertKind,
        says: Option<&str>,
    ) -> Applied {
        let stands = self.alerts.iter().position(|alert| alert.kind == *kind);
        let (severity, event, detail) = match (stands, says) {
            (None, Some(_)) if self.alerts.len() >= ALERTS_MAX => return Ok(Outcome::Nothing),
            (None, Some(says)) => {
                let says = clip(says.to_owned(), DETAIL_BYTES_MAX);
                self.alerts.push(Alert {
                    kind: kind.clone(),
                    since_ms: entry.at_ms,
                    says: says.clone(),
                });
                (Severity::Warn, format!("alert.{}", kind.as_str()), says)
            }
            (Some(at), None) => {
                let alert = self.alerts.remove(at);
                let detail = text!(AlertResolved, alert = alert.says);
                (Severity::Info, "alert.over".to_owned(), detail)
            }
            (Some(_), Some(_)) | (None, None) => return Ok(Outcome::Nothing),
        };
        self.note(entry, severity, kind.objects(), &event, detail, None);
        if self.level >= EVENT_ROLES
            && kind.least_role() > Role::Viewer
            && let Some(event) = self.events.back_mut()
        {
            Arc::make_mut(event).least_role = Some(kind.least_role());
        }
        Ok(Outcome::Nothing)
    }
}
