//! Starts scheduled verifications of backups, and records their results.

use std::sync::Arc;

use super::{refuse, unknown};
use crate::feature_levels::PROMPT_REPLACEMENTS;
use crate::ids::{Name, VmId};
use crate::replicated::apply::Entry;
use crate::replicated::rejection::Rejection;
use crate::replicated::state::ClusterState;
use crate::replicated::state::operations::{Ending, Operation, Repository, Task};
use crate::text::text;

/// A verification that could not read the backups is repeated after this long, or after its interval if that is shorter.
const RETRY_MS: u64 = 3_600_000;

/// The same for one that found damage. The schedule's prune may remove that, and the alert should then end.
const RECHECK_MS: u64 = 86_400_000;

impl ClusterState {
    pub(super) fn run_verification(
        &mut self,
        entry: &mut Entry<'_>,
        name: &Name,
        vm: VmId,
    ) -> Result<(), Rejection> {
        let schedule = self.operations.schedules.get(name).cloned();
        let schedule = schedule.ok_or_else(|| unknown("schedule", name))?;
        let known = self.vm(vm)?;
        if schedule
            .verification_due_since(known, self.level, entry.at_ms)
            .is_none()
        {
            return refuse(text!(VerificationNotDue));
        }
        let task = Task::Verify {
            vm: known.name.clone(),
            backup: String::new(),
            from: Repository::Volume(schedule.spec.volume),
        };
        let started = self.start_operation(entry, &task, None);
        let wait_ms = match &started {
            Ok(id) => {
                self.update_operation(*id, |it| it.actor = format!("schedule/{name}"));
                schedule.verify_every_ms(self.level)
            }
            Err(_) => schedule.verify_every_ms(self.level).min(RETRY_MS),
        };
        let due_at_ms = entry.at_ms.saturating_add(wait_ms);
        self.update_run(name, vm, |run| {
            let verification = run.verification.get_or_insert_default();
            verification.due_at_ms = due_at_ms;
            match started {
                Ok(id) => verification.operation = Some(id),
                Err(rejection) => verification.error = Some(super::clipped(&rejection.to_string())),
            }
        });
        Ok(())
    }

    /// Records the end of a scheduled verification. An operation that may have removed or repaired a damaged backup makes
    /// a failed verification due again, so that its alert ends.
    pub(super) fn record_verification(&mut self, ended: &Operation, ending: &Ending, at_ms: u64) {
        let volume = match &ended.task {
            Task::Verify {
                from: Repository::Volume(volume),
                ..
            }
            | Task::Prune { volume, .. }
            | Task::DeleteBackup { volume, .. } => *volume,
            _ => return,
        };
        let subject = self.vm_named(&ended.subject).map(|vm| vm.id);
        let is_scheduled = ended.task.is_scheduled_verification();
        for schedule in self.operations.schedules.values_mut() {
            if schedule.spec.volume != volume || schedule.verify_every_ms(self.level) == 0 {
                continue;
            }
            for (vm, run) in &mut Arc::make_mut(schedule).runs {
                let Some(it) = &mut run.verification else {
                    continue;
                };
                let is_own = it.operation == Some(ended.id);
                let may_be_repaired = !is_scheduled && subject == Some(*vm) && it.error.is_some();
                match ending {
                    Ending::Succeeded(_) if is_own => {
                        (it.succeeded_at_ms, it.error) = (ended.started_at_ms, None);
                    }
                    Ending::Succeeded(_) if may_be_repaired => it.due_at_ms = 0,
                    Ending::Failed(failure) if is_own => {
                        it.error = Some(failure.message.clone());
                        let is_damaged = failure.code == "E-DAMAGED";
                        let wait_ms = if is_damaged { RECHECK_MS } else { RETRY_MS };
                        it.due_at_ms = it.due_at_ms.min(at_ms.saturating_add(wait_ms));
                        // If the damage costs a backup that has just been made, its replacement does not wait for the
                        // retry interval. That cannot loop, because it happens once per verification.
                        if is_damaged && self.level >= PROMPT_REPLACEMENTS {
                            run.started_at_ms = 0;
                        }
                    }
                    _ => {}
                }
            }
        }
    }
}
