//! Snapshot schedules: which VM is due for a snapshot, and which snapshots have expired.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::calendar::Calendar;
use super::record::stamp;
use super::{Retention, ScheduleRun};
use crate::ids::{Name, SnapshotId, VmId};
use crate::replicated::state::{ClusterState, Snapshot, Vm, VmUuid};

const DAY_MS: u64 = 86_400_000;

/// The part of a schedule's name that its snapshots' names have, so that the time fits after it.
const NAME_PREFIX_BYTES_MAX: usize = 40;

/// A snapshot schedule as a user defines it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotScheduleSpec {
    /// The VMs, with their names at the time. A VM that is restored or moved back has a new ID, but the same UUID.
    pub vms: BTreeMap<VmUuid, Name>,
    /// Also covers every VM with one of these tags.
    pub tags: BTreeSet<Name>,
    /// The interval.
    pub every_s: u32,
    /// Snapshots are due at this offset from the Unix epoch, plus any number of intervals.
    pub offset_s: u32,
    pub retention: Retention,
}

/// A snapshot schedule and its results.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotSchedule {
    pub spec: SnapshotScheduleSpec,
    /// The time of the definition. The first snapshots are due at the next scheduled time.
    pub since_ms: u64,
    /// The latest results.
    pub runs: BTreeMap<VmId, ScheduleRun>,
}

impl SnapshotSchedule {
    fn calendar(&self) -> Calendar<'_> {
        Calendar {
            zone: None,
            every_s: self.spec.every_s,
            offset_s: self.spec.offset_s,
            since_ms: self.since_ms,
        }
    }

    /// The first scheduled time after `at_ms`.
    pub fn next_after(&self, at_ms: u64) -> u64 {
        self.calendar().next_after(at_ms)
    }

    pub(crate) fn selects(&self, vm: &Vm) -> bool {
        self.spec.vms.contains_key(&vm.uuid()) || !self.spec.tags.is_disjoint(&vm.spec.tags)
    }

    /// The VMs that it covers. One that has never had data needs no snapshot.
    pub fn vms<'s>(&'s self, state: &'s ClusterState) -> impl Iterator<Item = &'s Vm> {
        let vms = state.vms.records();
        let vms = vms.filter(|vm| self.selects(vm) && !vm.is_replica());
        let vms =
            vms.filter(|vm| !state.is_isolated_copy(vm) || self.spec.vms.contains_key(&vm.uuid()));
        vms.filter(|vm| vm.disks.iter().any(|disk| disk.made))
    }

    pub(crate) fn is_due(&self, vm: VmId, now_ms: u64) -> bool {
        let run = self.runs.get(&vm);
        let last = run.map_or((0, 0), |run| (run.started_at_ms, run.succeeded_at_ms));
        self.calendar().is_due(last, now_ms)
    }

    /// The VMs whose last snapshot was refused, with the error.
    pub(crate) fn failed<'s>(
        &'s self,
        state: &'s ClusterState,
    ) -> impl Iterator<Item = (&'s Vm, &'s str)> {
        let errors = self.runs.iter();
        let errors =
            errors.filter_map(|(vm, run)| Some((state.vms.get(vm)?, run.error.as_deref()?)));
        errors.filter(|(vm, _)| self.selects(vm))
    }

    /// The name of the snapshot that the schedule `name` takes at that time, such as `hourly-20260131-230000`.
    pub(crate) fn snapshot_name(name: &Name, at_ms: u64) -> String {
        let prefix: String = name.as_str().chars().take(NAME_PREFIX_BYTES_MAX).collect();
        let stamp = stamp(at_ms);
        format!("{prefix}-{}-{}", &stamp[..8], &stamp[8..14])
    }

    /// The snapshots of `vm` that the schedule `name` has taken, and that no rule of its retention keeps.
    ///
    /// As with backups, the newest always stays, and only periods that have a snapshot count. "Newest" follows the log
    /// and not the dates, so a snapshot that a wrong clock has dated in the future expires like any other.
    pub(crate) fn expired(&self, name: &Name, vm: &Vm) -> Vec<SnapshotId> {
        let is_own = |it: &&Snapshot| it.schedule.as_ref() == Some(name) && it.taken && !it.deleted;
        let newest_first: Vec<&Snapshot> = vm.snapshots.iter().rev().filter(is_own).collect();
        let keep = self.spec.retention;
        let last = newest_first.iter().take(keep.last.max(1) as usize);
        let mut kept: BTreeSet<SnapshotId> = last.map(|it| it.id).collect();
        let rules = [
            (keep.daily, day as fn(u64) -> u64),
            (keep.weekly, week),
            (keep.monthly, month),
        ];
        for (count, period) in rules {
            let mut seen = BTreeSet::new();
            let newest = newest_first
                .iter()
                .filter(|it| seen.insert(period(it.at_ms)));
            kept.extend(newest.take(count as usize).map(|it| it.id));
        }
        let oldest_first = newest_first.iter().rev().map(|it| it.id);
        oldest_first.filter(|id| !kept.contains(id)).collect()
    }
}

fn day(at_ms: u64) -> u64 {
    at_ms / DAY_MS
}

/// Weeks begin on Monday, and the Unix epoch was a Thursday.
fn week(at_ms: u64) -> u64 {
    (day(at_ms) + 3) / 7
}

/// `YYYYMM`.
fn month(at_ms: u64) -> u64 {
    stamp(at_ms)[..6].parse().unwrap_or(0)
}
