//! Applies the steps of a *preparation*, which creates, grows or fills the disk files of a stopped VM.
//!
//! ```text
//!  due ─► Begin: a new token ─► the node creates or grows the files ─┬► Finish
//!   ▲                                                                └► Abandon ─► due, or suspended
//!   └─ Request ◄─ suspended
//! ```
//!
//! The VM gets no owner, so it needs no capacity and accepts the commands of a stopped VM. Each attempt has its own
//! fencing token, and any later token voids its reports.

#[cfg(test)]
mod tests;

use super::ownership::stale;
use super::specs::bad;
use super::{Applied, DETAIL_BYTES_MAX, Entry, clip};
use crate::feature_levels::PREPARED_DISKS;
use crate::ids::{DiskId, NodeId, Token, VmId};
use crate::replicated::command::PreparationStep;
use crate::replicated::event::{Object, Severity};
use crate::replicated::rejection::Rejection;
use crate::replicated::reply::Outcome;
use crate::replicated::state::{Bus, ClusterState, Ownership, Preparation, Vm};
use crate::text::text;

/// The fewest failures that suspend a preparation, so that a restart of one process does not.
const ATTEMPTS_MIN: usize = 3;

impl Vm {
    /// Forgets earlier failures, because a user has asked for other disks. That does not vouch for the earlier ones.
    pub(super) fn request_preparation(&mut self) {
        let record = &mut self.preparation;
        (record.failed_on, record.failure) = (Vec::new(), None);
        record.is_suspended = record.may_have_moved;
    }

    /// Leaves disks alone that were requested before an upgrade, because they could fill a volume unexpectedly.
    pub(super) fn suspend_preparation(&mut self) {
        self.preparation.is_suspended = self.has_unprepared_disks();
    }

    /// Keeps blank files from taking the place of those that a lost log has written and moved.
    pub(super) fn distrust_preparation(&mut self) {
        let may_have_moved = !self.disks_made();
        self.preparation = Preparation {
            is_suspended: may_have_moved,
            may_have_moved,
            ..Preparation::default()
        };
    }

    /// Voids the attempt in progress, or a replica's writer. Returns whether a resize call or a copy may still be in flight.
    pub(super) fn interrupt_preparation(&mut self) -> bool {
        let grows = self.disks_made() && self.disks.iter().any(|disk| disk.grows_to.is_some());
        let fills = self.unfilled_disks().next().is_some();
        let receives = self.interrupt_receiving();
        (self.preparation.runner.take().is_some() && (grows || fills)) || receives
    }
}

impl ClusterState {
    /// Refuses a command that needs all disk files of a stopped VM, at their requested sizes.
    pub(super) fn check_disks_prepared(&self, vm: &Vm) -> Result<(), Rejection> {
        if self.level >= PREPARED_DISKS && vm.needs_preparation() {
            bad("disks", vm.preparation_advice())
        } else {
            Ok(())
        }
    }

    pub(super) fn apply_preparation_step(
        &mut self,
        entry: &mut Entry<'_>,
        vm: VmId,
        step: &PreparationStep,
    ) -> Applied {
        match *step {
            PreparationStep::Request => {
                let known = self.vm_mut(vm)?;
                known.preparation.may_have_moved = false;
                known.request_preparation();
                Ok(Outcome::Nothing)
            }
            PreparationStep::Begin {
                node,
                expects,
                above,
            } => {
                self.check_preparer(vm, node, expects)?;
                self.begin_preparation(entry, vm, node, above)
            }
            PreparationStep::Finish {
                node,
                expects,
                ref disks,
            } => {
                self.check_preparer(vm, node, expects)?;
                self.finish_preparation(entry, vm, node, disks)
            }
            PreparationStep::Filled {
                node,
                expects,
                disk,
            } => {
                self.check_preparer(vm, node, expects)?;
                let known = self.vm(vm)?;
                if known.preparation.runner != Some(node) {
                    return Err(stale(known, text!(ExpectedOwner, node, token = expects)));
                }
                self.forget_backing(entry, vm, disk)?;
                Ok(Outcome::Nothing)
            }
            PreparationStep::Abandon {
                node,
                expects,
                ref failure,
            } => {
                self.check_preparer(vm, node, expects)?;
                self.abandon_preparation(entry, vm, node, failure.as_deref())
            }
        }
    }

    fn check_preparer(&self, vm: VmId, node: NodeId, token: Token) -> Result<(), Rejection> {
        let known = self.vm(vm)?;
        if known.ownership.token == token && self.preparing_node(known) == Some(node) {
            Ok(())
        } else {
            Err(stale(known, text!(ExpectedOwner, node, token)))
        }
    }

    fn begin_preparation(
        &mut self,
        entry: &mut Entry<'_>,
        vm: VmId,
        node: NodeId,
        above: Option<Token>,
    ) -> Applied {
        self.skip_tokens_to(above);
        let token = self.take_token()?;
        let known = self.vm_mut(vm)?;
        let ownership = Ownership {
            token,
            since: entry.index,
            settle: known.interrupt_preparation() || known.ownership.settle,
            image: token,
            ..known.ownership.clone()
        };
        known.preparation.runner = Some(node);
        self.vms.give(vm, ownership);
        let (name, node_name) = (self.vm_label(vm), self.node_label(node));
        let detail = text!(PreparingDisks, name, node_name, token);
        let (severity, objects) = (Severity::Info, vec![Object::Vm(vm)]);
        self.note(entry, severity, objects, "vm.preparing", detail, None);
        Ok(Outcome::Token(token))
    }

    fn finish_preparation(
        &mut self,
        entry: &mut Entry<'_>,
        vm: VmId,
        node: NodeId,
        files: &[(DiskId, u64)],
    ) -> Applied {
        let node_name = self.node_label(node);
        let known = self.vm_mut(vm)?;
        let token = known.ownership.token;
        if known.preparation.runner != Some(node) {
            return Err(stale(known, text!(ExpectedOwner, node, token)));
        }
        // Disks may have been added or resized since the attempt began. Those need another one.
        for disk in &mut known.disks {
            let Some(&(_, size_bytes)) = files.iter().find(|(id, _)| *id == disk.id) else {
                continue;
            };
            if !disk.made && disk.size_bytes == size_bytes {
                if disk.bus == Bus::Nvram && disk.image.is_none() {
                    known.preparation.blank_nvram = Some(disk.id);
                }
                (disk.made, disk.image) = (true, None);
            } else if disk.made && disk.grows_to == Some(size_bytes) {
                (disk.size_bytes, disk.grows_to) = (size_bytes, None);
                disk.grown_under = Some(token);
            }
        }
        known.preparation.runner = None;
        known.request_preparation();
        let is_paused_fill = files.is_empty() && known.preparation_fills();
        if !known.has_unprepared_disks() && !is_paused_fill {
            let detail = text!(DisksPrepared, name = known.name, node_name);
            let (severity, objects) = (Severity::Info, vec![Object::Vm(vm)]);
            self.note(entry, severity, objects, "vm.prepared", detail, None);
        }
        // A fill also ends if its volume has lost its fence.
        self.abort_export_without_fill(entry, vm);
        Ok(Outcome::Nothing)
    }

    /// Every node gets an attempt, because an image file or a storage path may exist on only one of them.
    fn abandon_preparation(
        &mut self,
        entry: &mut Entry<'_>,
        vm: VmId,
        node: NodeId,
        failure: Option<&str>,
    ) -> Applied {
        let able: Vec<NodeId> = self.preparers(self.vm(vm)?).map(|it| it.id).collect();
        let node_name = self.node_label(node);
        let known = self.vm_mut(vm)?;
        known.ownership.settle |= known.interrupt_preparation();
        let Some(failure) = failure else {
            return Ok(Outcome::Nothing);
        };
        let why = clip(text!(FailureOnNode, node_name, failure), DETAIL_BYTES_MAX);
        let record = &mut known.preparation;
        record.failed_on.push(node);
        record.is_suspended = record.failed_on.len() >= ATTEMPTS_MIN
            && able.iter().all(|node| record.failed_on.contains(node));
        record.failure = Some(why);
        if record.is_suspended {
            let detail = known.preparation_advice();
            let (severity, objects) = (Severity::Error, vec![Object::Vm(vm)]);
            self.note(entry, severity, objects, "vm.prepare-failed", detail, None);
            self.abort_export_without_fill(entry, vm);
        }
        Ok(Outcome::Nothing)
    }
}
