//! Defines snapshot schedules, and takes and expires their snapshots.

use std::sync::Arc;

use super::schedules::{INTERVAL_S, SCHEDULES_MAX};
use super::{clipped, refuse, unknown};
use crate::ids::{Name, SnapshotId, VmId};
use crate::replicated::apply::Entry;
use crate::replicated::command::Command;
use crate::replicated::event::{Object, Severity};
use crate::replicated::rejection::Rejection;
use crate::replicated::rules::snapshots::USER_SNAPSHOTS_MAX;
use crate::replicated::state::operations::{Retention, SnapshotSchedule, SnapshotScheduleSpec};
use crate::replicated::state::{ClusterState, SnapshotChange, SnapshotKind};
use crate::replicated::trust::TAGS_MAX;
use crate::text::text;

/// Leaves room for the next scheduled snapshot, which is taken before the oldest expires, and for a few of a user's.
const KEPT_MAX: u64 = USER_SNAPSHOTS_MAX as u64 - 4;

impl ClusterState {
    pub(super) fn set_snapshot_schedule(
        &mut self,
        entry: &mut Entry<'_>,
        name: &Name,
        spec: Option<&SnapshotScheduleSpec>,
    ) -> Result<(), Rejection> {
        let kind = match spec {
            None => {
                let removed = self.operations.snapshot_schedules.remove(name);
                removed.ok_or_else(|| unknown("schedule", name))?;
                self.disown_snapshots(name);
                "schedule.removed"
            }
            Some(spec) => {
                self.check_snapshot_schedule(name, spec)?;
                let schedules = &mut self.operations.snapshot_schedules;
                // Applying the same definition again must not postpone the next snapshot.
                let same = schedules.get(name).filter(|it| {
                    (it.spec.every_s, it.spec.offset_s) == (spec.every_s, spec.offset_s)
                });
                let schedule = SnapshotSchedule {
                    spec: spec.clone(),
                    since_ms: same.map_or(entry.at_ms, |it| it.since_ms),
                    runs: same.map(|it| it.runs.clone()).unwrap_or_default(),
                };
                schedules.insert(name.clone(), Arc::new(schedule));
                "schedule.set"
            }
        };
        let (objects, detail) = (vec![Object::Cluster], text!(SnapshotScheduleLabel, name));
        self.note(entry, Severity::Info, objects, kind, detail, None);
        Ok(())
    }

    /// Leaves a removed schedule's snapshots to the user, so that a later one of the same name does not delete them.
    fn disown_snapshots(&mut self, name: &Name) {
        let is_own = |schedule: &Option<Name>| schedule.as_ref() == Some(name);
        let vms = self.vms.records();
        let vms = vms.filter(|vm| vm.snapshots.iter().any(|it| is_own(&it.schedule)));
        for id in vms.map(|vm| vm.id).collect::<Vec<_>>() {
            let snapshots = self.vms.get_mut(&id).into_iter();
            let snapshots = snapshots.flat_map(|vm| &mut vm.snapshots);
            for snapshot in snapshots.filter(|it| is_own(&it.schedule)) {
                snapshot.schedule = None;
            }
        }
    }

    fn check_snapshot_schedule(
        &self,
        name: &Name,
        spec: &SnapshotScheduleSpec,
    ) -> Result<(), Rejection> {
        let schedules = &self.operations.snapshot_schedules;
        let Retention {
            last,
            daily,
            weekly,
            monthly,
        } = spec.retention;
        let kept: u64 = [last, daily, weekly, monthly].map(u64::from).iter().sum();
        if schedules.len() >= SCHEDULES_MAX && !schedules.contains_key(name) {
            Err(Rejection::TooLarge {
                what: text!(LimitSnapshotSchedules).into(),
                max: SCHEDULES_MAX as u64,
            })
        } else if spec.vms.is_empty() && spec.tags.is_empty() {
            refuse(text!(SnapshotScheduleNeedsVms))
        } else if spec.tags.len() > TAGS_MAX {
            refuse(text!(ScheduleTooManyTags, tags_max = TAGS_MAX))
        } else if !INTERVAL_S.contains(&spec.every_s) {
            refuse(text!(InvalidInterval))
        } else if !(1..=KEPT_MAX).contains(&kept) {
            refuse(text!(InvalidSnapshotRetention, kept_max = KEPT_MAX))
        } else {
            Ok(())
        }
    }

    fn snapshot_schedule(&self, name: &Name) -> Result<&SnapshotSchedule, Rejection> {
        let schedule = self.operations.snapshot_schedules.get(name);
        (schedule.map(|it| &**it)).ok_or_else(|| unknown("schedule", name))
    }

    pub(super) fn run_snapshot_schedule(
        &mut self,
        entry: &mut Entry<'_>,
        name: &Name,
        vm: VmId,
    ) -> Result<(), Rejection> {
        let (schedule, at_ms) = (self.snapshot_schedule(name)?, entry.at_ms);
        if !schedule.selects(self.vm(vm)?) || !schedule.is_due(vm, at_ms) {
            return refuse(text!(SnapshotNotDue));
        }
        let taken = self.take_scheduled_snapshot(entry, name, vm);
        let error = taken.err().map(|rejection| clipped(&rejection.to_string()));
        if let Some(error) = &error {
            let detail = text!(ScheduledSnapshotFailed, vm = self.vm_label(vm), name, error);
            let (objects, kind) = (vec![Object::Vm(vm)], "vm.snapshot-failed");
            self.note(entry, Severity::Warn, objects, kind, detail, None);
        }
        if let Some(schedule) = self.operations.snapshot_schedules.get_mut(name) {
            let runs = &mut Arc::make_mut(schedule).runs;
            runs.retain(|vm, _| self.vms.contains_key(vm));
            let run = runs.entry(vm).or_default();
            if error.is_none() {
                run.succeeded_at_ms = at_ms;
            }
            (run.started_at_ms, run.error) = (at_ms, error);
        }
        Ok(())
    }

    /// Takes a snapshot under the same checks as a user's.
    fn take_scheduled_snapshot(
        &mut self,
        entry: &mut Entry<'_>,
        schedule: &Name,
        vm: VmId,
    ) -> Result<(), Rejection> {
        self.check_unlocked(vm)?;
        self.check_record(self.vm(vm)?)?;
        let name = Name::new(SnapshotSchedule::snapshot_name(schedule, entry.at_ms));
        let change = SnapshotChange::Take {
            name: name.or_else(|error| refuse(error.to_string()))?,
            keeps: SnapshotKind::Contents,
        };
        let command = Command::Snapshot {
            vm,
            change: change.clone(),
        };
        self.within_quotas(&command, |state| state.change_snapshots(entry, vm, &change))?;
        if let Some(snapshot) = self.vm_mut(vm)?.snapshots.last_mut() {
            snapshot.schedule = Some(schedule.clone());
        }
        Ok(())
    }

    /// The retention is checked again, because it may have changed since the leader decided.
    pub(super) fn expire_snapshot(
        &mut self,
        entry: &mut Entry<'_>,
        name: &Name,
        vm: VmId,
        snapshot: SnapshotId,
    ) -> Result<(), Rejection> {
        self.check_unlocked(vm)?;
        let expired = self.snapshot_schedule(name)?.expired(name, self.vm(vm)?);
        if !expired.contains(&snapshot) || self.is_snapshot_read(vm, snapshot) {
            return refuse(text!(SnapshotNotExpired));
        }
        let deleted = self.change_snapshots(entry, vm, &SnapshotChange::Delete { snapshot });
        deleted.map(drop)
    }
}

#[cfg(test)]
mod tests;
