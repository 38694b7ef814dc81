//! API calls that create or grow the disk files of a stopped VM, and wait for that.

use std::time::Duration;

use cluster_model::{Command, PreparationStatus, PreparationStep, VmId};
use proto::admin::{VmPrepareRequest, VmReply};
use tonic::Status;

use crate::api::admin::error::status;
use crate::api::admin::principal::Principal;
use crate::api::admin::service::{AdminService, parse_change, vm_named};

/// Long enough for a blank disk or a resize. The copy of a large image continues after the reply.
const REPLY_TIMEOUT: Duration = Duration::from_secs(10);

impl AdminService {
    pub(in crate::api::admin) async fn vm_prepare(
        &self,
        principal: &Principal,
        request: VmPrepareRequest,
    ) -> Result<VmReply, Status> {
        let change = parse_change(principal, request.change)?;
        let vm = vm_named(principal, &*self.cluster_state()?, &request.name)?.id;
        if self.answered(&change)?.is_none() {
            let step = PreparationStep::Request;
            self.propose(&change, Command::Prepare { vm, step }).await?;
        }
        let (reply, state) = (self.prepared_reply(vm).await?, self.state());
        if let Some(vm) = state.vms.get(&vm)
            && vm.unfilled_disks().next().is_some()
            && state.preparation_status(vm).is_none()
        {
            let message = format!(
                "a disk of {0} still lacks data from its image; to complete it: clusterctl vm unlink {0}",
                vm.name
            );
            return Err(status(tonic::Code::FailedPrecondition, "E-FAILED", message));
        }
        self.check_backing_files(principal, vm).await?;
        Ok(reply)
    }

    /// Returns a VM after its preparation has ended. The view tells a client whether it must wait longer.
    pub(in crate::api::admin) async fn prepared_reply(&self, id: VmId) -> Result<VmReply, Status> {
        let mut states = self.backend.state();
        let ended = states.wait_for(|state| {
            let status = (state.vms.get(&id)).and_then(|vm| state.preparation_status(vm));
            matches!(status, None | Some(PreparationStatus::Blocked(_)))
        });
        let _ = tokio::time::timeout(REPLY_TIMEOUT, ended).await;
        self.vm_reply(id).await
    }
}
