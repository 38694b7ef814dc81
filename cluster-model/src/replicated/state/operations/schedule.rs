//! Backup schedules: which VM is due, and which has failed or is overdue.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::ids::{Name, VmId, VolumeId};
use crate::replicated::state::{ClusterState, Vm};

/// A failed backup is tried again after this long, or at the next scheduled time if that is sooner.
const RETRY_MS: u64 = 15 * 60_000;

/// A backup is overdue this long after its scheduled time, or at the next one if that is sooner.
const OVERDUE_MS: u64 = 12 * 3_600_000;

/// The numbers of backups to keep: the newest ones, and the newest of each day, week and month.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Retention {
    pub last: u32,
    pub daily: u32,
    pub weekly: u32,
    pub monthly: u32,
}

/// A schedule as a user defines it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScheduleSpec {
    /// VMs to back up.
    pub vms: BTreeSet<VmId>,
    /// Also back up every VM with one of these tags.
    pub tags: BTreeSet<Name>,
    /// The volume that receives the backups.
    pub volume: VolumeId,
    /// The interval.
    pub every_s: u32,
    /// Backups are due at this offset from the Unix epoch, plus any number of intervals.
    pub offset_s: u32,
    pub retention: Retention,
}

/// A schedule and its results.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Schedule {
    pub spec: ScheduleSpec,
    /// The time of the definition. The first backups are due at the next scheduled time.
    pub since_ms: u64,
    /// The latest results.
    pub runs: BTreeMap<VmId, ScheduleRun>,
}

/// The latest results of a schedule for one VM.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScheduleRun {
    /// The start of the last attempt.
    pub started_at_ms: u64,
    /// The start of the last successful backup; 0 if there is none.
    pub succeeded_at_ms: u64,
    /// The start of the first attempt after that; 0 if there is none.
    pub pending_since_ms: u64,
    /// The error of the last finished attempt. Show it with [`crate::worded`].
    pub error: Option<String>,
}

impl Schedule {
    fn every_ms(&self) -> u64 {
        u64::from(self.spec.every_s.max(1)) * 1_000
    }

    /// The first scheduled time after `at_ms`.
    pub fn next_after(&self, at_ms: u64) -> u64 {
        let (every_ms, offset_ms) = (self.every_ms(), u64::from(self.spec.offset_s) * 1_000);
        let since_last = (at_ms % every_ms + every_ms - offset_ms % every_ms) % every_ms;
        at_ms.saturating_add(every_ms - since_last)
    }

    /// The VMs that it covers. One that has never had data has nothing to back up.
    pub fn vms<'s>(&'s self, state: &'s ClusterState) -> impl Iterator<Item = &'s Vm> {
        state.vms.values().filter(|vm| {
            let is_chosen =
                self.spec.vms.contains(&vm.id) || !self.spec.tags.is_disjoint(&vm.spec.tags);
            is_chosen && vm.disks.iter().any(|disk| disk.made)
        })
    }

    /// The time of the first backup that a VM still lacks. A result from the future, left by a wrong clock, does not count.
    fn due_at_ms(&self, run: &ScheduleRun, now_ms: u64) -> u64 {
        let plausible = |at_ms: &u64| *at_ms <= now_ms.saturating_add(self.every_ms());
        let times = [self.since_ms, run.succeeded_at_ms].into_iter();
        self.next_after(times.filter(plausible).max().unwrap_or(0))
    }

    pub(crate) fn is_due(&self, vm: VmId, now_ms: u64) -> bool {
        let run = self.runs.get(&vm).cloned().unwrap_or_default();
        let retry_at_ms = self.next_after(run.started_at_ms);
        let retry_at_ms = retry_at_ms.min(run.started_at_ms.saturating_add(RETRY_MS));
        let is_resting = now_ms < retry_at_ms && now_ms.abs_diff(run.started_at_ms) < RETRY_MS;
        self.due_at_ms(&run, now_ms) <= now_ms && !is_resting
    }

    /// The VMs whose last attempt failed, with the error.
    pub fn failed<'s>(
        &'s self,
        state: &'s ClusterState,
    ) -> impl Iterator<Item = (&'s Vm, &'s str)> {
        let error = |vm: &'s Vm| Some((vm, self.runs.get(&vm.id)?.error.as_deref()?));
        self.vms(state).filter_map(error)
    }

    /// The VMs that have lacked a scheduled backup for too long.
    pub fn overdue<'s>(
        &'s self,
        state: &'s ClusterState,
        now_ms: u64,
    ) -> impl Iterator<Item = &'s Vm> {
        self.vms(state).filter(move |vm| {
            self.runs.get(&vm.id).is_some_and(|run| {
                // A VM that was tagged later than the schedule was defined is not late for earlier times.
                let first_ms = if run.succeeded_at_ms == 0 {
                    run.pending_since_ms
                } else {
                    0
                };
                let due_at_ms = self.due_at_ms(run, now_ms).max(first_ms);
                now_ms.saturating_sub(due_at_ms) >= self.every_ms().min(OVERDUE_MS)
            })
        })
    }
}
