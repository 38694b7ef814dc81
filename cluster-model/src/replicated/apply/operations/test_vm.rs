//! Creates and removes the test VM of a validation. The operation records the VM's ID, so no name implies ownership.

use crate::ids::{DiskId, OperationId, VmId};
use crate::replicated::apply::Entry;
use crate::replicated::apply::vms::Disposal;
use crate::replicated::rejection::Rejection;
use crate::replicated::state::operations::Task;
use crate::replicated::state::{ClusterState, Desired, Leftover};

impl ClusterState {
    /// Creates the test VM once its disk is complete.
    pub(super) fn advance_validation(&mut self, entry: &mut Entry<'_>, id: OperationId) {
        let Ok(operation) = self.open_operation(id) else {
            return;
        };
        let Task::Validate { target, .. } = &operation.task else {
            return;
        };
        if operation.test_vm.is_some() || !operation.files.iter().all(|file| file.complete) {
            return;
        }
        match self.create_from_files(entry, &operation, target) {
            Ok(()) => self.update_operation(id, |it| {
                it.test_vm = Some(VmId(entry.index.0));
                it.files.clear();
            }),
            Err(rejection) => self.end_operation(entry, id, rejection.into()),
        }
    }

    pub(super) fn remove_test_vm(
        &mut self,
        entry: &mut Entry<'_>,
        id: OperationId,
    ) -> Result<(), Rejection> {
        let operation = self.operation(id)?;
        let Some(test_vm) = operation.test_vm.filter(|_| !operation.is_open()) else {
            return Ok(());
        };
        // A user who protects the test VM takes it over.
        if let Some(vm) = self.vms.get(&test_vm).filter(|vm| !vm.spec.protected) {
            self.check_unlocked(test_vm)?;
            if vm.ownership.owner.is_some() {
                return self
                    .set_desired(entry, test_vm, Desired::Stopped, true, None)
                    .map(drop);
            }
            // A disk that a user has attached to the test VM is kept.
            let attached = vm
                .disks
                .iter()
                .filter(|disk| disk.made && disk.id.0 / DiskId::EACH != test_vm.0);
            let attached: Vec<_> = attached
                .map(|disk| Leftover::key(disk.volume, &disk.path))
                .collect();
            self.delete_vm(entry, test_vm, Disposal::Delete)?;
            for key in attached {
                if let Some(file) = self.leftovers.get_mut(&key) {
                    file.keep = true;
                }
            }
        }
        self.update_operation(id, |it| it.test_vm = None);
        Ok(())
    }
}
