//! Writes the audit log: one record for each request of a client, applied or rejected, and the reports of the nodes.

mod actions;
mod description;
mod subjects;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use self::description::{Description, HIDDEN};
use self::subjects::Subject;
use super::trust::too_large;
use super::{Applied, REASON_BYTES_MAX, clip};
use crate::feature_levels::{AUDIT_DETAILS, AUDIT_TARGETS};
use crate::ids::{LogIndex, NodeId, VmId};
use crate::replicated::audit::{
    ACTIVITY_REPORTS_MAX, AUDIT_MAX, ActivityReport, AuditContext, AuditRecord,
};
use crate::replicated::command::remote::{Decision, RemoteCommand};
use crate::replicated::command::{Command, Envelope, SignInCommand};
use crate::replicated::event::Object;
use crate::replicated::reply::{Outcome, Reply};
use crate::replicated::state::ClusterState;

/// The longest address, actor, call or request id kept in a record, bytes.
const SHORT_BYTES_MAX: usize = 256;
/// The accesses kept in the state, and also the refusals. Older ones are in the nodes' own logs.
const ACTIVITIES_MAX: usize = 1_024;
/// In a full list, a caller or node with more records than this loses its own before anybody else does.
const SHARE_MAX: usize = ACTIVITIES_MAX / 4;
/// Identical activities within this time share a record. A download consists of many calls.
const MERGE_WITHIN_MS: u64 = 60_000;

/// The part of a record that is taken before its command runs, because the command may remove the object or the token.
pub(super) struct Draft {
    record: AuditRecord,
    /// The object's description; `None` below level 4.
    before: Option<(Subject, Description)>,
    /// Whether the command opens a session, or closes the caller's own.
    is_session: bool,
    /// Whether the caller has a token with tags, or only a pairing token.
    is_restricted: bool,
}

fn short(text: &str) -> String {
    clip(text.to_owned(), SHORT_BYTES_MAX)
}

impl ClusterState {
    /// Returns the person behind a token, and the ID under which the audit log lists that token.
    pub fn attribute_token(&self, token: &str) -> (String, String) {
        let of_session = self.sign_in.sessions.get(token).map(|it| it.person.clone());
        let of_token = || Some(self.trust.access_tokens.get(token)?.user.to_string());
        (
            short(&of_session.or_else(of_token).unwrap_or_default()),
            short(self.sign_in.original_token(token)),
        )
    }

    /// Returns a digest of the fields that users control in the object of a command.
    pub fn revision_of(&self, command: &Command) -> u64 {
        self.describe(&Subject::of(LogIndex(0), command)).digest()
    }

    /// Begins the record of an entry, if it gets one.
    pub(super) fn draft_record(&self, index: LogIndex, envelope: &Envelope) -> Option<Draft> {
        let command = &envelope.command;
        let Some(asked) = &envelope.asked else {
            return self.draft_arrival(index, envelope);
        };
        let mut draft = Draft::new(index, envelope, asked, command.object(self));
        if self.level < AUDIT_DETAILS {
            return Some(draft);
        }
        (draft.record.person, draft.record.asked.token) = self.attribute_token(&asked.token);
        let token = self.trust.access_tokens.get(&asked.token);
        draft.is_restricted = token.is_some_and(|it| !it.tags.is_empty())
            || matches!(command, Command::Remote(it) if matches!(**it, RemoteCommand::Accept { .. }));
        if let Command::SignIn(command) = command {
            draft.is_session = command.closes_only(&asked.token);
            if let SignInCommand::OpenSession(new) = &**command {
                let token = new.session.parent.as_ref().unwrap_or(&new.id);
                draft.record.person = short(&new.session.person);
                draft.record.asked.token = short(self.sign_in.original_token(token));
                draft.is_session = true;
            }
        }
        let subject = Subject::of(index, command);
        if self.level >= AUDIT_TARGETS {
            draft.record.target = self.audit_target(&subject, command);
        }
        let before = self.describe(&subject);
        draft.before = Some((subject, before));
        Some(draft)
    }

    /// Begins the record of a VM that arrives from a paired cluster. No user of this cluster has asked for it.
    fn draft_arrival(&self, index: LogIndex, envelope: &Envelope) -> Option<Draft> {
        let Command::Remote(command) = &envelope.command else {
            return None;
        };
        let (id, _) = match &**command {
            RemoteCommand::Decide {
                cluster,
                key,
                decision: Decision::Committed(_),
            } if self.level >= AUDIT_DETAILS => self.remotes.import(cluster, *key)?,
            _ => return None,
        };
        let (vm, migration) = (VmId(id.0), self.migrations.get(&id)?);
        let asked = AuditContext {
            from: migration.remote.as_ref()?.address.clone(),
            method: "VmArrive".to_owned(),
            ..AuditContext::default()
        };
        let mut draft = Draft::new(index, envelope, &asked, format!("vm/{}", self.vm_label(vm)));
        // Either cluster may propose the decision.
        draft.record.actor = short(&migration.actor);
        draft.record.target = (self.level >= AUDIT_TARGETS).then_some(Object::Vm(vm));
        draft.before = Some((Subject::Vm(vm), Description::default()));
        Some(draft)
    }

    /// Completes a record after its command has run.
    pub(super) fn store_record(&mut self, draft: Draft, command: &Command, reply: &Reply) {
        let mut record = draft.record;
        match (reply, draft.before) {
            (Reply::Rejected(rejection), _) => {
                record.refused = clip(rejection.in_words(self), REASON_BYTES_MAX);
            }
            (Reply::Done { .. }, Some((subject, before))) => {
                let mut after = self.describe(&subject);
                self.describe_action(command, &mut after);
                (record.changes, record.changes_omitted) = before.changes_to(&after);
            }
            (Reply::Done { .. }, None) => {}
        }
        let is_rejected = matches!(reply, Reply::Rejected(_));
        // People change their password or second factor by signing in.
        let changes_secret = (record.changes.iter()).any(|it| it.old == HIDDEN || it.new == HIDDEN);
        let trust = &mut self.trust;
        if is_rejected && (draft.is_restricted || draft.is_session) {
            push_activity(&mut trust.refusals, record);
        } else if draft.is_session && !changes_secret {
            push_activity(&mut trust.accesses, record);
        } else {
            trust.audit.push_back(Arc::new(record));
            while self.trust.audit.len() > AUDIT_MAX {
                let actors = self.trust.audit.iter().map(|it| it.actor.as_str());
                let dropped = self.record_to_drop(actors, AUDIT_MAX);
                self.trust.audit.remove(dropped);
            }
        }
    }

    /// Stores a node's reports. They carry that node's name, and never enter the list of changes.
    pub(super) fn record_activity(
        &mut self,
        index: LogIndex,
        node: NodeId,
        reports: &[ActivityReport],
    ) -> Applied {
        let node = self.node(node)?.name.to_string();
        if reports.len() > ACTIVITY_REPORTS_MAX {
            return Err(too_large("reports", ACTIVITY_REPORTS_MAX));
        }
        for (sequence, report) in (0..).zip(reports) {
            let activity = report.activity.clone().shortened();
            let list = if activity.refused.is_empty() {
                &mut self.trust.accesses
            } else {
                &mut self.trust.refusals
            };
            let mut record = AuditRecord {
                index,
                at_ms: report.at_ms,
                actor: activity.actor,
                asked: AuditContext {
                    from: activity.from,
                    reason: activity.reason,
                    method: activity.method,
                    content: 0,
                    token: activity.token,
                    expects: None,
                },
                object: activity.object,
                target: activity.target,
                refused: activity.refused,
                person: short(&report.person),
                node: node.clone(),
                sequence,
                repeats: report.repeats,
                ..AuditRecord::default()
            };
            let earlier = list.iter().rposition(|it| is_repeated_by(it, &record));
            if let Some(earlier) = earlier.and_then(|at| list.remove(at)) {
                record.at_ms = earlier.at_ms;
                record.repeats = (record.repeats.saturating_add(earlier.repeats)).saturating_add(1);
            }
            push_activity(list, record);
        }
        Ok(Outcome::Nothing)
    }
}

impl Draft {
    fn new(index: LogIndex, envelope: &Envelope, asked: &AuditContext, object: String) -> Draft {
        let record = AuditRecord {
            index,
            at_ms: envelope.at_ms,
            actor: short(&envelope.actor),
            asked: AuditContext {
                from: short(&asked.from),
                reason: clip(asked.reason.clone(), REASON_BYTES_MAX),
                method: short(&asked.method),
                content: asked.content,
                token: String::new(),
                expects: None,
            },
            request: short(&envelope.request.0),
            object: clip(object, SHORT_BYTES_MAX),
            ..AuditRecord::default()
        };
        Draft {
            record,
            before: None,
            is_session: false,
            is_restricted: false,
        }
    }
}

fn is_repeated_by(earlier: &AuditRecord, later: &AuditRecord) -> bool {
    (later.at_ms.checked_sub(earlier.at_ms)).is_some_and(|ms| ms < MERGE_WITHIN_MS)
        && earlier.node == later.node
        && earlier.actor == later.actor
        && earlier.person == later.person
        && earlier.asked == later.asked
        && earlier.object == later.object
        && earlier.target == later.target
        && earlier.refused == later.refused
}

/// Appends to a bounded list. Callers without a token count as one, because they choose their names.
fn push_activity(list: &mut VecDeque<Arc<AuditRecord>>, record: AuditRecord) {
    list.push_back(Arc::new(record));
    if list.len() > ACTIVITIES_MAX {
        let of_caller = oldest_over_share(list, |it| {
            if it.asked.token.is_empty() {
                (it.node.as_str(), "")
            } else {
                (it.node.as_str(), it.actor.as_str())
            }
        });
        let of_node = || oldest_over_share(list, |it| (it.node.as_str(), ""));
        let dropped = of_caller.or_else(of_node).unwrap_or(0);
        list.remove(dropped);
    }
}

/// Finds the oldest record of the source that has the most, if that source exceeds its share.
fn oldest_over_share(
    list: &VecDeque<Arc<AuditRecord>>,
    source: fn(&AuditRecord) -> (&str, &str),
) -> Option<usize> {
    let mut counts: BTreeMap<(&str, &str), (usize, usize)> = BTreeMap::new();
    for (position, record) in list.iter().enumerate() {
        counts.entry(source(record)).or_insert((0, position)).0 += 1;
    }
    let (count, oldest) = counts.into_values().max()?;
    (count > SHARE_MAX).then_some(oldest)
}
