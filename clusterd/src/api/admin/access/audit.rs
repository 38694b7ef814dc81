//! The API call that lists the audit log.

use std::cmp::Reverse;

use cluster_model::{AuditRecord, Object, Trust, worded};
use prost::Message;
use proto::admin::{AuditListReply, AuditListRequest, AuditView, FieldChange};
use tonic::Status;

use crate::api::admin::error::invalid;
use crate::api::admin::principal::Principal;
use crate::api::admin::service::AdminService;
use crate::api::admin::views;

/// The most records in one reply.
const ROWS_MAX: u32 = 4_096;
/// Clients accept messages of 4 MiB.
const REPLY_BYTES_MAX: usize = 3 << 20;

const CHANGE: &str = "change";
const ACCESS: &str = "access";
const REFUSAL: &str = "refusal";

/// A record's log entry, and its place in that entry.
type Position = (u64, u32);

impl AdminService {
    pub(in crate::api::admin) async fn audit_list(
        &self,
        _: &Principal,
        request: AuditListRequest,
    ) -> Result<AuditListReply, Status> {
        let state = self.cluster_state()?;
        let object = Some(request.object.to_lowercase()).filter(|it| !it.is_empty());
        let target = object.and_then(|it| views::parse_object(&state, &it).ok());
        list(&state.trust, &request, target)
    }
}

/// Returns the most recent matching records before the requested page, oldest first.
///
/// `target` finds the records of an existing object under all its names. Only the recorded name finds a deleted one.
fn list(
    trust: &Trust,
    request: &AuditListRequest,
    target: Option<Object>,
) -> Result<AuditListReply, Status> {
    if !["", CHANGE, ACCESS, REFUSAL].contains(&request.kind.as_str()) {
        return Err(invalid("kind: use change, access or refusal"));
    }
    let end = parse_page(&request.page)?;
    let limit = match request.limit {
        0 => ROWS_MAX,
        limit => limit.min(ROWS_MAX),
    };
    let is = |wanted: &str, is: &str| wanted.is_empty() || wanted == is;
    let person = request.person.trim().to_lowercase();
    // The kind can be omitted, as in `web` for `vm/web`.
    let is_object = |object: &str| {
        let name = object.split_once('/').map_or("", |(_, name)| name);
        let is_wanted = |text: &str| text.eq_ignore_ascii_case(&request.object);
        request.object.is_empty() || is_wanted(object) || is_wanted(name)
    };
    let mut matching: Vec<_> = records(trust)
        .filter(|(kind, it)| is(&request.kind, kind) && position(it) < end)
        .filter(|(_, it)| it.at_ms >= request.since_ms)
        .filter(|(_, it)| is(&request.actor, &it.actor))
        .filter(|(_, it)| is_object(&it.object) || (target.is_some() && it.target == target))
        .filter(|(_, it)| is(&request.token, &it.asked.token))
        .filter(|(_, it)| {
            person.is_empty() || person == it.person.to_lowercase() || person == it.actor
        })
        .collect();
    matching.sort_by_key(|(_, it)| Reverse(position(it)));

    let (mut reply, mut bytes, mut oldest) = (AuditListReply::default(), 0_usize, end);
    for (kind, record) in matching {
        if reply.records.len() == limit as usize || bytes > REPLY_BYTES_MAX {
            reply.next_page = format!("{}.{}", oldest.0, oldest.1);
            break;
        }
        let view = view(kind, record);
        bytes += view.encoded_len();
        oldest = position(record);
        reply.records.push(view);
    }
    reply.records.reverse();
    Ok(reply)
}

/// Lists all records with their kinds.
fn records(trust: &Trust) -> impl Iterator<Item = (&'static str, &AuditRecord)> {
    let changes = trust.audit.iter().map(|it| {
        if it.refused.is_empty() {
            (CHANGE, &**it)
        } else {
            (REFUSAL, &**it)
        }
    });
    let accesses = trust.accesses.iter().map(|it| (ACCESS, &**it));
    let refusals = trust.refusals.iter().map(|it| (REFUSAL, &**it));
    changes.chain(accesses).chain(refusals)
}

fn position(record: &AuditRecord) -> Position {
    (record.index.0, record.sequence)
}

fn parse_page(page: &str) -> Result<Position, Status> {
    if page.is_empty() {
        return Ok((u64::MAX, u32::MAX));
    }
    let parts = page.split_once('.');
    let position =
        parts.and_then(|(index, sequence)| index.parse().ok().zip(sequence.parse().ok()));
    position.ok_or_else(|| {
        invalid("invalid page token; start without one, then pass the `next_page` of each reply")
    })
}

fn view(kind: &str, record: &AuditRecord) -> AuditView {
    let changes = record.changes.iter().map(|change| FieldChange {
        field: change.field.clone(),
        old: change.old.clone(),
        new: change.new.clone(),
    });
    AuditView {
        index: record.index.0,
        at_ms: record.at_ms,
        actor: record.actor.clone(),
        from: record.asked.from.clone(),
        method: record.asked.method.clone(),
        object: worded(&record.object),
        reason: record.asked.reason.clone(),
        request: record.request.clone(),
        refused: worded(&record.refused),
        person: record.person.clone(),
        token: record.asked.token.clone(),
        changes: changes.collect(),
        changes_omitted: record.changes_omitted,
        kind: kind.to_owned(),
        node: record.node.clone(),
        count: record.repeats.saturating_add(1),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use cluster_model::{AuditContext, LogIndex};

    use super::*;

    fn record(index: u64, sequence: u32, person: &str) -> Arc<AuditRecord> {
        Arc::new(AuditRecord {
            index: LogIndex(index),
            sequence,
            person: person.into(),
            asked: AuditContext {
                token: format!("of-{person}"),
                ..AuditContext::default()
            },
            ..AuditRecord::default()
        })
    }

    fn trust() -> Trust {
        Trust {
            audit: [record(1, 0, "Ann"), record(3, 0, "bob")].into(),
            accesses: [record(2, 1, "cy")].into(),
            refusals: [record(2, 0, "di"), record(2, 2, "ed")].into(),
            ..Trust::default()
        }
    }

    /// The people on each page.
    fn pages(change: impl FnOnce(&mut AuditListRequest)) -> Vec<String> {
        let (mut request, mut pages) = (AuditListRequest::default(), Vec::new());
        change(&mut request);
        loop {
            let reply = list(&trust(), &request, None).unwrap();
            let people: Vec<_> = reply.records.into_iter().map(|it| it.person).collect();
            pages.push(people.join(" "));
            if reply.next_page.is_empty() {
                return pages;
            }
            request.page = reply.next_page;
        }
    }

    #[test]
    fn pages_go_back_through_all_kinds_in_log_order() {
        assert_eq!(pages(|_| {}), ["Ann di cy ed bob"]);
        assert_eq!(pages(|it| it.limit = 2), ["ed bob", "di cy", "Ann"]);
    }

    #[test]
    fn filters_select_a_person_token_or_kind() {
        assert_eq!(pages(|it| it.person = "ANN".into()), ["Ann"]);
        assert_eq!(pages(|it| it.token = "of-cy".into()), ["cy"]);
        assert_eq!(pages(|it| it.kind = REFUSAL.into()), ["di ed"]);
    }

    #[test]
    fn a_full_log_of_large_records_fits_in_a_reply() {
        let large = |index| {
            let mut record = record(index, 0, "ann");
            Arc::make_mut(&mut record).asked.reason = "x".repeat(2_000);
            record
        };
        let trust = Trust {
            audit: (1..=4_096).map(large).collect(),
            ..Trust::default()
        };
        let reply = list(&trust, &AuditListRequest::default(), None).unwrap();
        assert!(reply.encoded_len() < 4 << 20 && !reply.next_page.is_empty());
    }
}
