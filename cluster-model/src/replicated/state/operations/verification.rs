//! The scheduled verification of a VM's backups: its result, and when it is due.

use serde::{Deserialize, Serialize};

use super::Schedule;
use crate::feature_levels::SAFE_DEFAULTS;
use crate::ids::OperationId;
use crate::replicated::state::{ClusterState, Vm};

/// The state of a schedule's verifications for one VM.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Verification {
    /// The last one that was started.
    pub(crate) operation: Option<OperationId>,
    /// The time of the next one, in milliseconds since the Unix epoch.
    pub(crate) due_at_ms: u64,
    /// The start of the last one that found all backups intact; 0 if there is none.
    pub succeeded_at_ms: u64,
    /// The error of the last one that ended. Show it with [`crate::worded`].
    pub error: Option<String>,
}

/// The interval of a schedule that sets none.
const DEFAULT_EVERY_MS: u64 = 7 * 86_400_000;

impl Schedule {
    /// The interval at a format level, or 0 for never: lower levels verify only on request.
    pub(crate) fn verify_every_ms(&self, level: u32) -> u64 {
        match self.spec.verify_every_s {
            0 if level >= SAFE_DEFAULTS => DEFAULT_EVERY_MS,
            every_s => u64::from(every_s) * 1_000,
        }
    }

    /// The time since which the verification of a VM's backups has been due, if it is.
    pub(crate) fn verification_due_since(&self, vm: &Vm, level: u32, now_ms: u64) -> Option<u64> {
        let run = self.runs.get(&vm.id)?;
        // A renamed VM has no backups under its name until the next one.
        let (name, _) = run.backup.as_deref()?.rsplit_once('-')?;
        let every_ms = self.verify_every_ms(level);
        // A requested verification begins at once, and the default one after its first interval.
        let first_at_ms = match self.spec.verify_every_s {
            0 => self.since_ms.saturating_add(every_ms),
            _ => 0,
        };
        let due_at_ms = run
            .verification
            .as_ref()
            .map_or(first_at_ms, |it| it.due_at_ms);
        // A time beyond one interval stems from a wrong clock or a longer interval. Clocks differ slightly, hence two.
        let is_implausible = due_at_ms > now_ms.saturating_add(2 * every_ms);
        let is_due = due_at_ms <= now_ms || is_implausible;
        (every_ms > 0 && name == vm.name.as_str() && is_due).then_some(due_at_ms)
    }

    /// The VMs whose last verification failed, with the error.
    pub(crate) fn unverified<'s>(
        &'s self,
        state: &'s ClusterState,
    ) -> impl Iterator<Item = (&'s Vm, &'s str)> {
        let errors = self.runs.iter().filter_map(|(vm, run)| {
            let error = run.verification.as_ref()?.error.as_deref()?;
            Some((state.vms.get(vm)?, error))
        });
        errors.filter(|(vm, _)| self.selects(vm))
    }
}
