//! Sets the quotas of tags, and rejects the requests that would exceed them.
//!
//! A request is applied first, and undone if it has raised a tag's usage above a limit. One check therefore covers
//! every way in which a request can add usage.

#[cfg(test)]
mod tests;

use super::specs::{PRIORITY_MAX, bad};
use super::{Applied, Entry};
use crate::ids::Name;
use crate::replicated::command::VolumeChange;
use crate::replicated::command::operations::OperationCommand;
use crate::replicated::command::replicas::ReplicaCommand;
use crate::replicated::command::{Command, TrashCommand};
use crate::replicated::event::{Object, Severity};
use crate::replicated::rejection::Rejection;
use crate::replicated::reply::Outcome;
use crate::replicated::state::operations::Task;
use crate::replicated::state::{ClusterState, Quota, QuotaUsage, Vm, VmSpec};
use crate::text::text;

/// Each request that can add usage measures all tags with a quota.
const QUOTAS_MAX: usize = 1_000;

impl ClusterState {
    pub(super) fn set_quota(
        &mut self,
        entry: &mut Entry<'_>,
        tag: &Name,
        quota: Option<&Quota>,
    ) -> Applied {
        let (kind, detail) = match quota {
            Some(quota) => {
                self.validate_quota(tag, quota)?;
                self.quotas.insert(tag.clone(), *quota);
                ("quota.set", text!(TagQuotaSet, tag))
            }
            None => {
                self.quotas.remove(tag).ok_or_else(|| Rejection::Unknown {
                    kind: "quota".into(),
                    what: tag.to_string(),
                })?;
                ("quota.removed", text!(TagQuotaRemoved, tag))
            }
        };
        let objects = vec![Object::Cluster];
        self.note(entry, Severity::Info, objects, kind, detail, None);
        Ok(Outcome::Nothing)
    }

    fn validate_quota(&self, tag: &Name, quota: &Quota) -> Result<(), Rejection> {
        if *quota == Quota::default() {
            return bad("quota", text!(TagQuotaEmpty));
        }
        if let Some(priority) = quota.priority_max.filter(|it| *it > PRIORITY_MAX) {
            return bad("priority_max", text!(InvalidPriority, priority));
        }
        if self.quotas.len() >= QUOTAS_MAX && !self.quotas.contains_key(tag) {
            return Err(Rejection::TooLarge {
                what: "quotas".into(),
                max: QUOTAS_MAX as u64,
            });
        }
        Ok(())
    }

    /// Applies `command` through `apply`, and undoes it if it exceeds a quota.
    pub(super) fn within_quotas(
        &mut self,
        command: &Command,
        apply: impl FnOnce(&mut ClusterState) -> Applied,
    ) -> Applied {
        if self.quotas.is_empty() || !self.can_add_usage(command) {
            return apply(self);
        }
        let before = self.clone();
        let outcome = apply(self)?;
        let (old, new) = (before.quota_usage(), self.quota_usage());
        let mut usages = old.iter().zip(new.values());
        if let Err(rejection) =
            usages.try_for_each(|((tag, old), new)| self.check_quota(tag, old, new))
        {
            *self = before;
            return Err(rejection);
        }
        Ok(outcome)
    }

    /// Checks a VM that another cluster offers. This is part of the import's plan, which also answers preflight checks.
    pub(super) fn check_quotas_for(&self, vm: &Vm) -> Result<(), Rejection> {
        for (tag, old) in self.quota_usage() {
            if vm.spec.tags.contains(&tag) {
                let mut new = old.clone();
                new.add_vm(self, vm);
                self.check_quota(&tag, &old, &new)?;
            }
        }
        Ok(())
    }

    /// Rejects a value that has both grown and exceeded its limit, so that a team above its quota can still reduce.
    fn check_quota(&self, tag: &Name, old: &QuotaUsage, new: &QuotaUsage) -> Result<(), Rejection> {
        let Some(quota) = self.quotas.get(tag) else {
            return Ok(());
        };
        let check = |what: &str, unit: u64, max: Option<u64>, old: u64, new: u64| match max {
            Some(max) if new > max && new > old => {
                let (used, needed) = (old.div_ceil(unit), (new - old).div_ceil(unit));
                let problem = text!(TagQuotaExceeded, tag, what, max = max / unit, used, needed);
                Err(Rejection::Quota { problem })
            }
            _ => Ok(()),
        };
        let (memory, storage) = (text!(QuotaMemory), text!(QuotaStorage));
        check(text!(QuotaVcpus), 1, quota.vcpus, old.vcpus, new.vcpus)?;
        check(memory, 1, quota.memory_mib, old.memory_mib, new.memory_mib)?;
        let (old_bytes, new_bytes) = (old.storage_bytes, new.storage_bytes);
        check(storage, 1 << 20, quota.storage_bytes, old_bytes, new_bytes)?;
        let Some(max) = quota.priority_max else {
            return Ok(());
        };
        for (vm, priority) in &new.priorities {
            if *priority > max && old.priorities.get(vm) < Some(priority) {
                let problem = text!(TagPriorityExceeded, tag, max, priority);
                return Err(Rejection::Quota { problem });
            }
        }
        Ok(())
    }

    /// Whether a command can ask for resources under a quota. The others need no copy of the state. They carry out
    /// admitted requests or recover VMs, and are never refused.
    fn can_add_usage(&self, command: &Command) -> bool {
        let has_quota = |spec: &VmSpec| spec.tags.iter().any(|it| self.quotas.contains_key(it));
        let of_vm = |vm| self.vms.get(vm).is_some_and(|it| it.specs().any(has_quota));
        match command {
            Command::CreateVm { spec, .. } => has_quota(spec),
            Command::Volume {
                change: VolumeChange::RecoverVm { vm, .. },
                ..
            } => has_quota(&vm.spec),
            Command::DefineVm { vm, spec, .. } => has_quota(spec) || of_vm(vm),
            Command::ChangeVm { .. } | Command::Trash(TrashCommand::RestoreVm { .. }) => true,
            Command::Replica(command) => match &**command {
                ReplicaCommand::Define { vm, offer } => has_quota(&offer.spec) || of_vm(vm),
                _ => false,
            },
            Command::GrowDisk { vm, .. } => of_vm(vm),
            Command::Snapshot { vm, change } => !change.is_owners() && of_vm(vm),
            Command::Operation(command) => match &**command {
                OperationCommand::Start { task, .. } => match task.target() {
                    Some(target) => {
                        let replaced = task.vm().filter(|_| matches!(**task, Task::Restore { .. }));
                        has_quota(&target.spec)
                            || replaced.is_some_and(|vm| {
                                self.vms.get(&vm).is_some_and(|it| has_quota(&it.spec))
                            })
                    }
                    None => !matches!(
                        **task,
                        Task::Backup { .. } | Task::Prune { .. } | Task::Verify { .. }
                    ),
                },
                _ => false,
            },
            _ => false,
        }
    }
}
