//! Defines the quotas of tags, and measures what counts against them.
//!
//! Usage is what a team has been promised, not what it uses at the moment: stopped VMs, pending changes and the VMs
//! that operations will create all count. Starts, failovers and the later steps of a workflow therefore never raise it.
//! `apply` compares usage with the quotas, so a change to what counts needs a format level.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::operations::{NewVm, Task};
use super::{ClusterState, Key, Snapshot, SnapshotKind, Vm};
use crate::feature_levels::TEAM_ISOLATION;
use crate::ids::{LogIndex, Name};

/// The limits for all VMs with one tag. `None` is unlimited.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Quota {
    pub vcpus: Option<u64>,
    pub memory_mib: Option<u64>,
    pub storage_bytes: Option<u64>,
    /// The highest priority of a VM.
    pub priority_max: Option<u16>,
}

/// The resources that count against a tag's quota.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct QuotaUsage {
    pub vcpus: u64,
    pub memory_mib: u64,
    pub storage_bytes: u64,
    /// The priority of each present or future VM, by the entry that created or requested it.
    pub(crate) priorities: BTreeMap<LogIndex, u16>,
}

impl QuotaUsage {
    /// Adds a VM, with the larger of its current and pending values.
    pub(crate) fn add_vm(&mut self, state: &ClusterState, vm: &Vm) {
        let vcpus = vm.specs().map(|spec| u64::from(spec.vcpus));
        self.vcpus += vcpus.max().unwrap_or(0);
        self.memory_mib += vm.specs().map(|spec| spec.memory_mib).max().unwrap_or(0);
        for disk in vm.reserved_disks() {
            self.add_storage(disk.size_bytes.max(disk.grows_to.unwrap_or(0)));
        }
        for snapshot in vm.snapshots.iter().filter(|it| is_counted(state, it)) {
            let memory = snapshot.memory_file().map(|file| file.size_bytes);
            for bytes in snapshot.disk_bytes.iter().copied().chain(memory) {
                self.add_storage(bytes);
            }
        }
        self.priorities.insert(LogIndex(vm.id.0), vm.spec.priority);
    }

    fn add_target(&mut self, operation: LogIndex, target: &NewVm) {
        self.vcpus += u64::from(target.spec.vcpus);
        self.memory_mib += target.spec.memory_mib;
        for disk in &target.disks {
            self.add_storage(disk.size_bytes);
        }
        self.priorities.insert(operation, target.spec.priority);
    }

    /// Adds what a restore in place needs beyond its VM. The replaced disks stay, in the trash.
    fn add_replacement(&mut self, vm: &Vm, target: &NewVm) {
        let (vcpus, memory_mib) = (target.spec.vcpus, target.spec.memory_mib);
        let more_vcpus = vm.specs().map(|it| vcpus.saturating_sub(it.vcpus));
        let more_mib = vm
            .specs()
            .map(|it| memory_mib.saturating_sub(it.memory_mib));
        self.vcpus += u64::from(more_vcpus.min().unwrap_or(0));
        self.memory_mib += more_mib.min().unwrap_or(0);
        for disk in &target.disks {
            self.add_storage(disk.size_bytes);
        }
    }

    fn add_storage(&mut self, bytes: u64) {
        self.storage_bytes = self.storage_bytes.saturating_add(bytes);
    }
}

/// Change trackers and the snapshots of operations and replicas do not count, so that a full quota never stops a backup.
fn is_counted(state: &ClusterState, snapshot: &Snapshot) -> bool {
    let is_read = || {
        let mut operations = state.open_operations();
        operations.any(|operation| operation.snapshot == Some(snapshot.id))
    };
    snapshot.keeps == SnapshotKind::Contents
        && !snapshot.deleted
        && snapshot.replica.is_none()
        && !(snapshot.temporary && is_read())
}

impl ClusterState {
    /// Measures the usage of every tag that has a quota.
    pub fn quota_usage(&self) -> BTreeMap<Name, QuotaUsage> {
        let mut all = BTreeMap::new();
        for tag in self.quotas.keys() {
            let mut usage = QuotaUsage::default();
            for vm in self.vms.with(Key::tag(tag)) {
                if vm.spec.tags.contains(tag) {
                    usage.add_vm(self, vm);
                }
            }
            all.insert(tag.clone(), usage);
        }
        // A validation stays open after it has created its VM.
        for operation in self.open_operations().filter(|it| it.test_vm.is_none()) {
            let Some(target) = operation.task.target() else {
                continue;
            };
            let replaced = match operation.task {
                Task::Restore { .. } => self.vm_of_operation(operation),
                _ => None,
            };
            for tag in &replaced.map_or(&target.spec, |vm| &vm.spec).tags {
                match (all.get_mut(tag), replaced) {
                    (Some(usage), Some(vm)) => usage.add_replacement(vm, target),
                    (Some(usage), None) => usage.add_target(LogIndex(operation.id.0), target),
                    (None, _) => {}
                }
            }
        }
        for file in self.leftovers.values().filter(|file| file.keep) {
            for tag in &file.tags {
                if let Some(usage) = all.get_mut(tag) {
                    usage.add_storage(file.size_bytes);
                }
            }
        }
        all
    }

    /// Returns those of `tags` whose quota or share a leftover file counts against.
    pub(crate) fn charged_tags(&self, tags: &BTreeSet<Name>) -> BTreeSet<Name> {
        let teams = (self.level >= TEAM_ISOLATION && !tags.is_empty()).then(|| self.team_tags());
        let teams = teams.unwrap_or_default();
        let is_charged = |tag: &&Name| self.quotas.contains_key(*tag) || teams.contains(*tag);
        tags.iter().filter(is_charged).cloned().collect()
    }
}
