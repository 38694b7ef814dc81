//! Defines backup schedules, starts their backups and records the results.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::{clipped, refuse, unknown};
use crate::feature_levels::BACKUP_HEALTH;
use crate::ids::{Name, VmId};
use crate::replicated::apply::Entry;
use crate::replicated::event::{Object, Severity};
use crate::replicated::rejection::Rejection;
use crate::replicated::state::operations::{
    Operation, Retention, Schedule, ScheduleRun, ScheduleSpec, Task, TimeZone,
};
use crate::replicated::state::{ClusterState, VmUuid};
use crate::replicated::trust::TAGS_MAX;
use crate::text::text;

/// Tags keep the number small even in a large cluster.
pub(super) const SCHEDULES_MAX: usize = 100;

/// From ten seconds to one year.
pub(super) const INTERVAL_S: std::ops::RangeInclusive<u32> = 10..=366 * 86_400;

fn zone_name(spec: &ScheduleSpec) -> Option<&str> {
    Some(spec.options.time_zone.as_ref()?.name.as_str())
}

impl ClusterState {
    pub(super) fn set_schedule(
        &mut self,
        entry: &mut Entry<'_>,
        name: &Name,
        spec: Option<&ScheduleSpec>,
        followed: BTreeMap<VmUuid, Name>,
    ) -> Result<(), Rejection> {
        let kind = match spec {
            None => {
                let removed = self.operations.schedules.remove(name);
                removed.ok_or_else(|| unknown("schedule", name))?;
                "schedule.removed"
            }
            Some(spec) => {
                self.check_schedule(name, spec, !followed.is_empty())?;
                let earlier = self.operations.schedules.get(name);
                // Applying the same definition again must not postpone the next backup.
                let same = earlier.filter(|it| {
                    let it = &it.spec;
                    (it.every_s, it.offset_s, it.volume)
                        == (spec.every_s, spec.offset_s, spec.volume)
                        && zone_name(it) == zone_name(spec)
                });
                let mut schedule = Schedule {
                    spec: spec.clone(),
                    since_ms: same.map_or(entry.at_ms, |it| it.since_ms),
                    runs: same.map(|it| it.runs.clone()).unwrap_or_default(),
                    followed,
                };
                if schedule.verify_every_ms(self.level) == 0 {
                    let runs = schedule.runs.values_mut();
                    runs.for_each(|run| run.verification = None);
                }
                self.operations
                    .schedules
                    .insert(name.clone(), Arc::new(schedule));
                "schedule.set"
            }
        };
        let detail = text!(ScheduleLabel, name);
        self.note(
            entry,
            Severity::Info,
            vec![Object::Cluster],
            kind,
            detail,
            None,
        );
        Ok(())
    }

    pub(super) fn set_time_zone(&mut self, zone: &TimeZone) {
        let schedules = self.operations.schedules.values_mut();
        for schedule in schedules.filter(|it| zone_name(&it.spec) == Some(zone.name.as_str())) {
            Arc::make_mut(schedule).spec.options.time_zone = Some(zone.clone());
        }
    }

    fn check_schedule(
        &self,
        name: &Name,
        spec: &ScheduleSpec,
        follows_vms: bool,
    ) -> Result<(), Rejection> {
        let schedules = &self.operations.schedules;
        if schedules.len() >= SCHEDULES_MAX && !schedules.contains_key(name) {
            return Err(Rejection::TooLarge {
                what: text!(LimitSchedules).into(),
                max: SCHEDULES_MAX as u64,
            });
        }
        self.file_volume(spec.volume)?;
        for vm in &spec.vms {
            self.vm(*vm)?;
        }
        if spec.vms.is_empty() && spec.tags.is_empty() && !spec.options.all_vms && !follows_vms {
            return refuse(text!(ScheduleNeedsVms));
        }
        if spec.tags.len() > TAGS_MAX {
            return refuse(text!(ScheduleTooManyTags, tags_max = TAGS_MAX));
        }
        if !INTERVAL_S.contains(&spec.every_s) {
            return refuse(text!(InvalidInterval));
        }
        if spec.verify_every_s != 0 && !INTERVAL_S.contains(&spec.verify_every_s) {
            return refuse(text!(InvalidVerificationInterval));
        }
        if spec.retention == Retention::default() {
            refuse(text!(ScheduleKeepsNothing))
        } else {
            Ok(())
        }
    }

    pub(super) fn run_schedule(
        &mut self,
        entry: &mut Entry<'_>,
        name: &Name,
        vm: VmId,
    ) -> Result<(), Rejection> {
        let schedule = self.operations.schedules.get(name).cloned();
        let schedule = schedule.ok_or_else(|| unknown("schedule", name))?;
        let (volume, at_ms) = (schedule.spec.volume, entry.at_ms);
        if !schedule.is_due(vm, at_ms) || self.backup_writer(&self.vm(vm)?.name, volume).is_some() {
            return refuse(text!(BackupNotDue));
        }
        let task = Task::Backup {
            vm,
            to: Some(volume),
            full: false,
        };
        let started = self.start_operation(entry, &task, None);
        self.update_run(name, vm, |run| {
            run.started_at_ms = at_ms;
            if run.pending_since_ms == 0 {
                run.pending_since_ms = at_ms;
            }
        });
        match started {
            Ok(id) => self.update_operation(id, |operation| {
                operation.actor = format!("schedule/{name}");
                operation.schedule = Some((name.clone(), schedule.spec.retention));
                operation.copy = schedule.spec.options.copy.clone();
                operation.copy.excluded_disks.retain(|(of, _)| *of == vm);
            }),
            Err(rejection) => {
                let error = clipped(&rejection.to_string());
                let detail = text!(ScheduledBackupFailed, vm = self.vm_label(vm), name, error);
                self.update_run(name, vm, |run| run.error = Some(error));
                let objects = vec![Object::Vm(vm)];
                self.note(
                    entry,
                    Severity::Warn,
                    objects,
                    "operation.failed",
                    detail,
                    None,
                );
            }
        }
        Ok(())
    }

    /// Records how a backup ended, if a schedule started it.
    pub(super) fn record_scheduled(&mut self, operation: &Operation, error: Option<&str>) {
        if let (Some((name, _)), Some(vm)) = (&operation.schedule, operation.task.vm()) {
            let backup = (self.level >= BACKUP_HEALTH).then(|| operation.backup_name());
            self.update_run(name, vm, |run| {
                run.error = error.map(str::to_owned);
                if error.is_none() {
                    (run.succeeded_at_ms, run.pending_since_ms) = (operation.started_at_ms, 0);
                    run.backup = backup;
                }
            });
        }
    }

    /// Records the result of a schedule's prune. Any other operation only updates the errors that schedules have met.
    pub(super) fn record_pruned(&mut self, operation: &Operation, error: Option<&str>) {
        let (vm, names) = match (&operation.task, &operation.schedule) {
            (Task::Backup { vm, .. }, Some((name, _))) => (*vm, vec![name.clone()]),
            (Task::Prune { vm, volume, .. } | Task::DeleteBackup { vm, volume, .. }, _) => {
                let Some(vm) = self.vm_named(vm).map(|vm| vm.id) else {
                    return;
                };
                let schedules = self.operations.schedules.iter();
                let failed = schedules.filter(|(_, it)| {
                    let run = it.runs.get(&vm);
                    it.spec.volume == *volume && run.is_some_and(|run| run.prune_error.is_some())
                });
                (vm, failed.map(|(name, _)| name.clone()).collect())
            }
            _ => return,
        };
        for name in names {
            self.update_run(&name, vm, |run| run.prune_error = error.map(clipped));
        }
    }

    /// Replaces a VM's last success with its newest intact backup. The lost backup then counts as failed, and is due again.
    pub(super) fn record_lost(
        &mut self,
        entry: &mut Entry<'_>,
        (name, vm): (&Name, VmId),
        (backup, problem): (&str, &str),
        intact_at_ms: u64,
    ) -> Result<(), Rejection> {
        let schedule = self.operations.schedules.get(name);
        let schedule = schedule.ok_or_else(|| unknown("schedule", name))?;
        let last = schedule.runs.get(&vm).and_then(|run| run.backup.as_deref());
        let volume = schedule.spec.volume;
        let writer = self.backup_writer(&self.vm(vm)?.name, volume);
        // A listing that overlapped a newer backup and its prune may have missed both.
        if last != Some(backup) || writer.is_some() {
            return refuse(text!(BackupsChanged));
        }
        self.forget_last_backup(volume, backup);
        let error = clipped(&text!(BackupLost, backup, problem));
        self.update_run(name, vm, |run| {
            run.pending_since_ms = run.succeeded_at_ms;
            (run.succeeded_at_ms, run.backup) = (intact_at_ms, None);
            run.error = Some(error.clone());
        });
        let objects = vec![Object::Vm(vm)];
        self.note(entry, Severity::Warn, objects, "backup.lost", error, None);
        Ok(())
    }

    /// Makes the schedules that list a departing VM wait for its UUID.
    pub(in crate::replicated::apply) fn follow_in_schedules(&mut self, vm: VmId) {
        let Some(vm) = self.vms.get(&vm).filter(|_| self.level >= BACKUP_HEALTH) else {
            return;
        };
        for schedule in self.operations.schedules.values_mut() {
            if schedule.names(vm) {
                let schedule = Arc::make_mut(schedule);
                schedule.spec.vms.remove(&vm.id);
                schedule.followed.insert(vm.uuid(), vm.name.clone());
            }
        }
    }

    pub(super) fn update_run(
        &mut self,
        name: &Name,
        vm: VmId,
        update: impl FnOnce(&mut ScheduleRun),
    ) {
        if let Some(schedule) = self.operations.schedules.get_mut(name) {
            let runs = &mut Arc::make_mut(schedule).runs;
            update(runs.entry(vm).or_default());
            runs.retain(|vm, _| self.vms.get(vm).is_some());
        }
    }
}
