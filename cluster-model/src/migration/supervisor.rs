//! Aborts migrations that make no progress for `migration_timeout_s`, or whose source or destination is lost.
//!
//! An unnecessary abort is harmless, because the first of cutover and abort in the log wins. The leader measures
//! with its monotonic clock. For the queue it also uses the wall clock, which survives a leader change.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use crate::ids::{MigrationId, NodeId};
use crate::replicated::command::Command;
use crate::replicated::state::{ClusterState, Liveness, Migration, MigrationState};

/// A migration may wait in the queue this many times as long as one may take.
const QUEUE_TIMEOUTS: u64 = 12;

/// Tracks how long this leader has seen each migration as queued or active.
#[derive(Clone, Debug, Default)]
pub struct Supervisor {
    seen_ms: BTreeMap<(MigrationId, bool), u64>,
    /// The latest progress of each active migration, and when it last changed.
    progress: BTreeMap<MigrationId, (u64, u64)>,
}

impl Supervisor {
    /// Records a figure from the source that changes while data is sent. The source itself ends a migration that sends
    /// data without converging.
    pub fn note_progress(&mut self, migration: MigrationId, figure: u64, steady_ms: u64) {
        let known = self
            .progress
            .entry(migration)
            .or_insert((figure, steady_ms));
        if known.0 != figure {
            *known = (figure, steady_ms);
        }
    }

    /// Returns the aborts to propose; call it regularly. `wall_ms` is on the clock of the commands' `at_ms`, and
    /// `steady_ms` is monotonic.
    pub fn aborts(&mut self, state: &ClusterState, wall_ms: u64, steady_ms: u64) -> Vec<Command> {
        for (id, export) in &state.remotes.exports {
            if export.copied_bytes > 0 {
                self.note_progress(*id, export.copied_bytes, steady_ms);
            }
        }
        let open: Vec<&Migration> = state
            .migrations
            .values()
            .filter(|migration| migration.is_open())
            .collect();
        let seen: BTreeMap<(MigrationId, bool), u64> = open
            .iter()
            .map(|migration| {
                let key = (migration.id, migration.is_active());
                (key, self.seen_ms.get(&key).copied().unwrap_or(steady_ms))
            })
            .collect();
        self.progress
            .retain(|id, _| seen.contains_key(&(*id, true)));
        self.seen_ms = seen;
        let timeout_ms = u64::from(state.settings.migration_timeout_s) * 1_000;
        open.into_iter()
            .filter_map(|migration| {
                let since_ms = self.seen_ms[&(migration.id, migration.is_active())];
                let seen_ms = steady_ms.saturating_sub(since_ms);
                let progress = self.progress.get(&migration.id);
                let stalled_ms = progress.map(|(_, at_ms)| steady_ms.saturating_sub(*at_ms));
                let waited = (seen_ms, stalled_ms);
                let reason = verdict(state, migration, wall_ms, waited, timeout_ms)?;
                Some(Command::AbortMigration {
                    migration: migration.id,
                    reason,
                })
            })
            .collect()
    }
}

fn verdict(
    state: &ClusterState,
    migration: &Migration,
    wall_ms: u64,
    (seen_ms, stalled_ms): (u64, Option<u64>),
    timeout_ms: u64,
) -> Option<String> {
    let (what, since_ms, limit_ms) = match migration.state {
        MigrationState::Queued => (
            "waited in the queue",
            migration.queued_at_ms,
            timeout_ms.saturating_mul(QUEUE_TIMEOUTS),
        ),
        MigrationState::Active { .. } => ("made no progress", migration.started_at_ms, timeout_ms),
        MigrationState::CutOver { .. } | MigrationState::Aborted { .. } => return None,
    };
    let gone = |node: NodeId| {
        state
            .nodes
            .get(&node)
            .is_none_or(|node| matches!(node.liveness, Liveness::Lost | Liveness::Quarantined))
    };
    for (side, node) in [("source", migration.from), ("destination", migration.to)] {
        if node != NodeId::REMOTE && gone(node) {
            let label = state.node_label(node);
            return Some(format!("the {side} {label} is lost"));
        }
    }
    // Only the source cluster sees progress, and only it can decide.
    if migration.is_import() {
        return None;
    }
    // A new leader has not heard from the source yet, so the wall clock says nothing about an active migration's progress.
    let took_ms = if migration.is_active() {
        stalled_ms.unwrap_or(seen_ms)
    } else {
        wall_ms.saturating_sub(since_ms).max(seen_ms)
    };
    (took_ms > limit_ms).then(|| {
        format!(
            "it {what} for {} s, over the limit of {} s (setting migration_timeout_s)",
            took_ms / 1_000,
            limit_ms / 1_000
        )
    })
}
