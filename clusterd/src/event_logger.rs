//! Writes cluster events and audit records to the daemon log, from which journald or syslog can forward them.
//!
//! The replicated state keeps only the last few thousand of each. Only the leader writes them, so each appears in one
//! log.

use cluster_model::{AuditRecord, Event, Severity, worded};

use crate::log::Log;

/// Logs new events and audit records until the task is dropped.
pub async fn write(log: Log) {
    let mut states = log.raft.state();
    let newest = states.borrow().clone();
    let mut event_seen = newest.events.back().map(|event| position(event));
    let mut audit_seen = newest.trust.audit.back().map(|record| record.index);
    drop(newest);
    while states.changed().await.is_ok() {
        let state = states.borrow_and_update().clone();
        let leads = log.raft.is_leader();
        let events = state.events.iter().rev();
        let new = events.take_while(|event| Some(position(event)) > event_seen);
        let new: Vec<_> = new.cloned().collect();
        event_seen = new.first().map(|event| position(event)).or(event_seen);
        let records = state.trust.audit.iter().rev();
        let asked = records.take_while(|record| Some(record.index) > audit_seen);
        let asked: Vec<_> = asked.cloned().collect();
        audit_seen = asked.first().map(|record| record.index).or(audit_seen);
        if leads {
            new.iter().rev().for_each(|event| log_event(event));
            asked.iter().rev().for_each(|record| log_audit(record));
        }
    }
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
        from = record.asked.from,
        call = record.asked.method,
        object = worded(&record.object),
        reason = record.asked.reason,
        request = record.request,
        refused = worded(&record.refused),
        "asked"
    );
}
