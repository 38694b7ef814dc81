//! Writes cluster events and audit records to the daemon log, from which journald or syslog can forward them.
//!
//! The replicated state keeps only the last few thousand of each. Only the leader writes them, so each appears in one
//! log.

use cluster_model::{AuditRecord, Event, LogIndex, Severity, Trust, worded};

use crate::base::log::Log;

/// Logs new events and audit records until the task is dropped.
pub async fn write(log: Log) {
    let mut states = log.raft.state();
    let newest = states.borrow().clone();
    let mut event_seen = newest.events.back().map(|event| position(event));
    let mut audit_seen = newest.applied;
    drop(newest);
    while states.changed().await.is_ok() {
        let state = states.borrow_and_update().clone();
        let leads = log.raft.is_leader();
        let events = state.events.iter().rev();
        let new = events.take_while(|event| Some(position(event)) > event_seen);
        let new: Vec<_> = new.cloned().collect();
        event_seen = new.first().map(|event| position(event)).or(event_seen);
        let asked = requests_after(&state.trust, audit_seen);
        audit_seen = state.applied;
        if leads {
            new.iter().rev().for_each(|event| log_event(event));
            asked.into_iter().for_each(log_audit);
        }
    }
}

/// Lists the records after an entry, oldest first. It omits activities, which their nodes have logged already.
fn requests_after(trust: &Trust, seen: LogIndex) -> Vec<&AuditRecord> {
    let mut records: Vec<&AuditRecord> = Vec::new();
    for list in [&trust.audit, &trust.accesses, &trust.refusals] {
        let new = list.iter().rev().take_while(|record| record.index > seen);
        records.extend(new.filter(|it| it.node.is_empty()).map(|it| &**it));
    }
    records.sort_by_key(|record| record.index);
    records
}

fn position(event: &Event) -> (u64, u32) {
    (event.index.0, event.sequence)
}

fn log_event(event: &Event) {
    let Event {
        index,
        actor,
        kind,
        detail,
        ..
    } = event;
    let detail = worded(detail);
    match event.severity {
        Severity::Info => tracing::info!(target: "events", %index, actor, kind, "{detail}"),
        Severity::Warn => tracing::warn!(target: "events", %index, actor, kind, "{detail}"),
        Severity::Error => tracing::error!(target: "events", %index, actor, kind, "{detail}"),
    }
}

fn log_audit(record: &AuditRecord) {
    tracing::info!(
        target: "audit",
        index = %record.index,
        actor = record.actor,
        person = record.person,
        token = record.asked.token,
        from = record.asked.from,
        call = record.asked.method,
        object = worded(&record.object),
        reason = record.asked.reason,
        request = record.request,
        refused = worded(&record.refused),
        changes = serde_json::to_string(&record.changes).unwrap_or_default(),
        changes_omitted = record.changes_omitted,
        "asked"
    );
}
