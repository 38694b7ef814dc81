//! Applies the commands of a *fill*, the operation that copies the rest of an image into a VM's disks.

use std::sync::Arc;

use super::refuse;
use crate::ids::{DiskId, Token, VmId};
use crate::replicated::apply::Entry;
use crate::replicated::apply::ownership::stale;
use crate::replicated::rejection::Rejection;
use crate::replicated::state::ClusterState;
use crate::replicated::state::operations::{OPEN_MAX, Operation, Task};
use crate::text::text;

impl ClusterState {
    /// Opens the fill of a VM, if it needs one and has none.
    pub(super) fn begin_fill(&mut self, entry: &Entry<'_>, vm: VmId) -> Result<(), Rejection> {
        let is_due = self.vm(vm)?.unfilled_disks().next().is_some() && self.fill_of(vm).is_none();
        if is_due && self.open_operations().count() < OPEN_MAX {
            let operation = self.new_operation(entry, &Task::Fill { vm }, None)?;
            (self.operations.records).insert(operation.id, Arc::new(operation));
        }
        Ok(())
    }

    /// Requests that the linked disks of a VM be filled.
    pub(super) fn unlink_disks(&mut self, vm: VmId) -> Result<(), Rejection> {
        let known = self.vm(vm)?;
        if known.disks.iter().all(|disk| disk.backing.is_none()) {
            return refuse(text!(NoBackedDisk, vm = known.name));
        }
        if self.can_unlink_stopped(known) {
            self.vm_mut(vm)?.request_preparation();
        } else if known.ownership.owner.is_none() {
            return refuse(text!(FillNeedsRunningVm, vm = known.name));
        }
        self.set_linked(vm, false);
        Ok(())
    }

    /// Refuses to link a disk to a deleted image, which would then stay on its volume forever.
    pub(super) fn check_may_link(&self, vm: VmId) -> Result<(), Rejection> {
        let Some(known) = self.vms.get(&vm) else {
            return Ok(());
        };
        let backings = known.disks.iter().filter_map(|it| it.backing.as_deref());
        let mut images = backings.filter_map(|it| self.images.get_key_value(&it.image));
        if images.any(|(name, image)| image.is_retired(name)) {
            refuse(text!(FillImageDeleted, name = known.name))
        } else {
            Ok(())
        }
    }

    /// Decides whether a VM's backed disks keep sharing their images.
    pub(super) fn set_linked(&mut self, vm: VmId, linked: bool) {
        let disks = self.vms.get_mut(&vm).into_iter();
        for disk in disks.flat_map(|vm| &mut vm.disks) {
            if let Some(backing) = &mut disk.backing {
                backing.linked = linked;
            }
        }
    }

    /// Makes a disk independent of its image, after the monitor that runs under `token` has closed its map.
    ///
    /// Any other monitor would still open the map, which is about to be deleted. It has a newer token, or is a
    /// migration's destination.
    pub(super) fn finish_fill(
        &mut self,
        entry: &Entry<'_>,
        operation: &Operation,
        (disk, token): (DiskId, Token),
    ) -> Result<(), Rejection> {
        let Task::Fill { vm } = operation.task else {
            return refuse(text!(UnexpectedReport, id = operation.id));
        };
        let known = self.vm(vm)?;
        let Some(owner) = known.ownership.owner else {
            return Err(stale(known, text!(TokenLabel, token)));
        };
        if known.ownership.token != token
            || operation.runner != Some(owner)
            || self.migration_pauses_fill(vm)
        {
            return Err(stale(known, text!(TokenLabel, token)));
        }
        self.forget_backing(entry, vm, disk)
    }
}
