//! Decides the owner's actions at the end of a live migration: abort, resume after an abort, or finish post-copy.
//!
//! Once a source reports *quiet* (guest paused, disks flushed), the destination may take over. The node agent therefore
//! resumes the source only after the log has ended the migration and issued a new fencing token (a *re-key*).

use super::Owned;
use crate::node::agent::{Act, MonitorMigration, MonitorPhase, MonitorView, Side};
use crate::ownership::CUTOVER_TIMED_OUT;
use crate::replicated::state::{Migration, OwnershipCause};

impl Owned<'_> {
    /// Returns the next action for a source that reported quiet. `current` means that it has the record's token.
    pub(super) fn after_quiet(&self, current: bool, monitor: &MonitorView) -> Option<Act> {
        let record = self.record();
        let part = monitor
            .migration
            .as_ref()
            .filter(|part| part.side == Side::Source);
        let known = part.and_then(|part| self.state.migrations.get(&part.id));
        if let Some(open) = known.filter(|known| known.is_open()) {
            let switch = open.options.is_in_place().then_some(Act::SwitchDisks {
                vm: self.vm.id,
                migration: open.id,
                expects: record.token,
            });
            let trouble = self.source_trouble(monitor);
            return trouble.or_else(|| self.overdue(part?)).or(switch);
        }
        // `None` if the record was pruned. This monitor is still live, so there was no cutover.
        let aborted_at = known.and_then(Migration::source_bound_until);
        if part.is_some_and(|part| known.is_none() && part.id.0 > self.state.applied.0) {
            return None;
        }
        let rekeyed_since = record.cause == OwnershipCause::Rekey
            && aborted_at.is_none_or(|aborted_at| record.since > aborted_at);
        match (current, rekeyed_since) {
            // The fresh token was claimed, confirmed and taken up; only the permit is missing.
            (true, true) if aborted_at.is_some() && monitor.phase != MonitorPhase::Refused => {
                Some(self.thaw(monitor))
            }
            (false, true) => self.catch_up(monitor, aborted_at),
            _ => self.rekey(
                monitor.writes_unanswered,
                "its migration was aborted after the guest was paused for the cutover",
            ),
        }
    }

    pub(super) fn has_all_memory(&self) -> Option<Act> {
        let left = self.vm.remainder.as_ref()?;
        Some(Act::EndPostCopy {
            vm: self.vm.id,
            migration: left.migration,
            lost: None,
        })
    }

    /// Proposes an abort if the cutover is overdue. A timeout never resumes the guest: cutover and abort race in the
    /// log, and a source without a quorum waits.
    fn overdue(&self, part: &MonitorMigration) -> Option<Act> {
        self.view
            .overdue
            .contains(&part.id)
            .then(|| Act::ProposeAbort {
                vm: self.vm.id,
                migration: part.id,
                reason: CUTOVER_TIMED_OUT.to_owned(),
            })
    }

    /// Proposes an abort if the source's monitor reports that the active migration failed.
    pub(super) fn source_trouble(&self, monitor: &MonitorView) -> Option<Act> {
        let part = monitor
            .migration
            .as_ref()
            .filter(|part| part.side == Side::Source)?;
        let failed = part.failed.as_ref()?;
        let known = self.state.migrations.get(&part.id)?;
        known.is_active().then(|| Act::ProposeAbort {
            vm: self.vm.id,
            migration: part.id,
            reason: format!("the source failed: {failed}"),
        })
    }
}
