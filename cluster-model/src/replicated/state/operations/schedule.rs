//! Backup schedules: which VM is due, and which has failed, is overdue or is absent.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::TimeZone;
use super::calendar::Calendar;
use crate::ids::{DiskId, Name, NodeId, VmId, VolumeId};
use crate::replicated::state::qemu_config::is_default;
use crate::replicated::state::{ClusterState, Key, Vm, VmUuid};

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
    /// The interval at which all backups of each VM on the volume are verified; 0 for never.
    #[serde(default, skip_serializing_if = "is_default")]
    pub verify_every_s: u32,
    #[serde(default, skip_serializing_if = "is_default")]
    pub options: Box<ScheduleOptions>,
}

/// The optional parts of a schedule.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScheduleOptions {
    /// Whether it selects every VM.
    pub all_vms: bool,
    /// The zone of its times; `None` for UTC.
    pub time_zone: Option<TimeZone>,
    pub copy: CopyOptions,
}

/// How a scheduled backup copies the disks.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyOptions {
    /// The disks to leave out. An ID is never reused, whereas a number passes to the next disk when one is removed.
    pub excluded_disks: BTreeSet<(VmId, DiskId)>,
    /// The limit for the schedule's backups, which then run one at a time; 0 for none.
    pub bandwidth_max_bytes_s: u64,
    /// Whether to compress backups that are not encrypted.
    pub compress: bool,
}

/// A schedule and its results.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Schedule {
    pub spec: ScheduleSpec,
    /// The time of the definition. The first backups are due at the next scheduled time.
    pub since_ms: u64,
    /// The latest results.
    pub runs: BTreeMap<VmId, ScheduleRun>,
    /// The VMs of the definition that have left the cluster, with their last names. One that is restored or moved back
    /// has a new ID, but the same UUID.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub followed: BTreeMap<VmUuid, Name>,
}

/// The latest results of a schedule for one VM.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScheduleRun {
    /// The start of the last attempt; 0 if a verification has found damage since.
    pub started_at_ms: u64,
    /// The start of the last successful backup; 0 if there is none.
    pub succeeded_at_ms: u64,
    /// The start of the first attempt after that; 0 if there is none.
    pub pending_since_ms: u64,
    /// The error of the last finished attempt. Show it with [`crate::worded`].
    pub error: Option<String>,
    /// The name of the last successful backup, until it is found to be lost.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backup: Option<String>,
    /// The reason why expired backups cannot be removed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub prune_error: Option<String>,
    /// Set once the schedule has begun to verify the VM's backups.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub verification: Option<super::Verification>,
}

impl Schedule {
    fn calendar(&self) -> Calendar<'_> {
        Calendar {
            zone: self.spec.options.time_zone.as_ref(),
            every_s: self.spec.every_s,
            offset_s: self.spec.offset_s,
            since_ms: self.since_ms,
        }
    }

    /// The first scheduled time after `at_ms`.
    pub fn next_after(&self, at_ms: u64) -> u64 {
        self.calendar().next_after(at_ms)
    }

    /// The VMs that it covers. One that has never had data has nothing to back up.
    pub fn vms<'s>(&'s self, state: &'s ClusterState) -> impl Iterator<Item = &'s Vm> {
        let test_vms = state.test_vms().filter(|_| self.spec.options.all_vms);
        let test_vms: Vec<VmId> = test_vms.collect();
        let vms = state
            .vms
            .records()
            .filter(move |vm| !test_vms.contains(&vm.id));
        let vms = vms.filter(|vm| self.selects(vm) && !vm.is_replica());
        let vms = vms.filter(|vm| !state.is_isolated_copy(vm) || self.names(vm));
        vms.filter(|vm| vm.disks.iter().any(|disk| disk.made))
    }

    /// Whether the definition lists the VM itself, as opposed to one of its tags.
    pub fn names(&self, vm: &Vm) -> bool {
        self.spec.vms.contains(&vm.id) || self.followed.contains_key(&vm.uuid())
    }

    pub(crate) fn selects(&self, vm: &Vm) -> bool {
        self.spec.options.all_vms || self.names(vm) || !self.spec.tags.is_disjoint(&vm.spec.tags)
    }

    /// The names of the listed VMs that the cluster no longer has. Of one that left below level 4, only the ID is known.
    pub fn absent(&self, state: &ClusterState) -> Vec<String> {
        let exists = |uuid| state.vms.with(Key::uuid(uuid)).any(|vm| vm.uuid() == uuid);
        let named = self.followed.iter().filter(|(uuid, _)| !exists(**uuid));
        let ids = self.spec.vms.iter();
        let unnamed = ids.filter(|id| !state.vms.contains_key(id));
        let named = named.map(|(_, name)| name.to_string());
        named.chain(unnamed.map(VmId::to_string)).collect()
    }

    /// The node that checks whether the schedule's backups still exist.
    pub(crate) fn inspector(&self, state: &ClusterState) -> Option<NodeId> {
        state.backup_inspector(self.spec.volume)
    }

    /// The VMs whose expired backups cannot be removed, with the error.
    pub(crate) fn unpruned<'s>(
        &'s self,
        state: &'s ClusterState,
    ) -> impl Iterator<Item = (&'s Vm, &'s str)> {
        let errors = self.runs.iter().filter_map(|(vm, run)| {
            let error = run.prune_error.as_deref()?;
            Some((state.vms.get(vm)?, error))
        });
        errors.filter(|(vm, _)| self.selects(vm))
    }

    pub(crate) fn is_due(&self, vm: VmId, now_ms: u64) -> bool {
        let run = self.runs.get(&vm).cloned().unwrap_or_default();
        let last = (run.started_at_ms, run.succeeded_at_ms);
        self.calendar().is_due(last, now_ms)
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
                let calendar = self.calendar();
                let due_at_ms = calendar
                    .due_at_ms(run.succeeded_at_ms, now_ms)
                    .max(first_ms);
                now_ms.saturating_sub(due_at_ms) >= calendar.every_ms().min(OVERDUE_MS)
            })
        })
    }
}
