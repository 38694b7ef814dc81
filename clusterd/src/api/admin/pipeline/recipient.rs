//! Selects and words alerts and events for one caller. Their objects and least role decide, never their text.

use std::collections::BTreeSet;

use cluster_model::cluster::alert::{ActiveAlert, Reader};
use cluster_model::{CallerIdentity, ClusterState, Event, Name, Object, Role, worded, worded_with};
use proto::admin::{Alert, EventView};

use super::redaction::{Redactor, without_counts};
use crate::api::admin::views;

/// One failed volume can affect thousands of VMs, and consoles poll the status.
const ALERT_OBJECTS_MAX: usize = 16;

pub(in crate::api::admin) struct Recipient<'a> {
    state: &'a ClusterState,
    who: &'a CallerIdentity,
}

impl<'a> Recipient<'a> {
    pub(in crate::api::admin) fn new(
        state: &'a ClusterState,
        who: &'a CallerIdentity,
    ) -> Recipient<'a> {
        Recipient { state, who }
    }

    /// Converts an alert that was listed for this caller.
    pub(in crate::api::admin) fn alert(&self, alert: ActiveAlert) -> Alert {
        let shown = alert.objects.len().min(ALERT_OBJECTS_MAX);
        Alert {
            kind: alert.kind.into(),
            objects: self.labels(&alert.objects[..shown]),
            since_at_ms: alert.since_ms,
            text: match self.tags() {
                None => alert.says,
                Some(_) => without_counts(&alert.says),
            },
        }
    }

    /// Describes an event, if the caller sees it. A caller with tags sees only the events of its VMs.
    pub(in crate::api::admin) fn event(&self, event: &Event) -> Option<EventView> {
        if !self.has_role(event.least_role.unwrap_or(Role::Viewer)) {
            return None;
        }
        if self.tags().is_none() {
            return Some(views::event(self.state, event));
        }
        let is_own = |it: &Object| matches!(it, Object::Vm(_)) && self.sees_object(self.state, *it);
        let why = event.why.as_ref();
        let inputs = why.into_iter().flat_map(|why| &why.inputs);
        event.objects.iter().any(is_own).then(|| EventView {
            objects: self.labels(&event.objects),
            detail: self.quote(&event.detail),
            rule: why.map(|why| self.quote(&why.rule)).unwrap_or_default(),
            // An input that is named after another VM describes that VM.
            inputs: inputs
                .filter(|(name, _)| self.quote(name) == worded(name))
                .map(|(name, value)| (worded(name), self.quote(value)))
                .collect(),
            ..views::event(self.state, event)
        })
    }

    fn labels(&self, objects: &[Object]) -> Vec<String> {
        let seen = objects
            .iter()
            .filter(|it| self.sees_object(self.state, **it));
        seen.map(|it| views::object_label(self.state, *it))
            .collect()
    }
}

impl Reader for Recipient<'_> {
    fn has_role(&self, role: Role) -> bool {
        self.who.role() >= Some(role) && (role == Role::Viewer || self.tags().is_none())
    }

    fn tags(&self) -> Option<&BTreeSet<Name>> {
        self.who.narrowed_to()
    }

    fn quote(&self, stored: &str) -> String {
        if self.tags().is_none() {
            return worded(stored);
        }
        let mentioned = BTreeSet::new();
        let redactor = Redactor::new(self.state, self.who, &mentioned);
        without_counts(&worded_with(stored, &|text| redactor.without_names(text)))
    }
}
