//! Delays requests that a deleted snapshot blocks until it is gone. Every backup and clone leaves one for a moment.

use std::sync::Arc;
use std::time::Duration;

use cluster_model::{ClusterState, DiskSpec, LogIndex, Vm, VmId, VmSpec};

use crate::api::admin::service::AdminService;

/// A large merge takes longer than a client waits for a reply. The request is then refused with the reason.
const DELETION_TIMEOUT: Duration = Duration::from_secs(20);

fn is_deleting(state: &ClusterState, vm: VmId) -> bool {
    let vm = state.vms.get(&vm);
    vm.is_some_and(|vm| vm.has_contents_kept() && vm.snapshots.iter().any(|it| it.deleted))
}

impl AdminService {
    /// Waits for a limited time until the VM's deleted snapshots are gone.
    pub(in crate::api::admin) async fn await_snapshot_deletions(&self, vm: VmId) {
        let mut states = self.backend.state();
        let gone = states.wait_for(|state| !is_deleting(state, vm));
        let _ = tokio::time::timeout(DELETION_TIMEOUT, gone).await;
    }

    /// Returns the state in which to check a new definition. Waits only if the definition is refused during a deletion.
    pub(in crate::api::admin) async fn state_for_redefinition(
        &self,
        (state, vm): (&Arc<ClusterState>, &Vm),
        asked: (&VmSpec, &[DiskSpec]),
    ) -> Arc<ClusterState> {
        let next = LogIndex(state.applied.0 + 1);
        if !is_deleting(state, vm.id) || state.redefinition(next, vm.id, &vm.name, asked).is_ok() {
            return state.clone();
        }
        self.await_snapshot_deletions(vm.id).await;
        self.state()
    }
}
