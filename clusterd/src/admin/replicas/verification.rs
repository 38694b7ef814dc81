//! Starts the verification of replicas.

use cluster_model::Vm;
use cluster_model::replica::ReplicaCommand;
use proto::admin::{ReplicaPlan, ReplicaVerifyRequest};
use tonic::Status;

use super::changes::REPLICATED;
use super::{ReplicasService, planned, select};
use crate::admin::Principal;
use crate::admin::service::parse_change;

impl ReplicasService {
    pub(super) async fn replica_verify(
        &self,
        principal: &Principal,
        request: ReplicaVerifyRequest,
    ) -> Result<ReplicaPlan, Status> {
        let change = parse_change(principal, request.change)?;
        let Some(state) = self.state_for(&change)? else {
            return Ok(ReplicaPlan::default());
        };
        let vms = select((principal, &state), request.selection, REPLICATED)?;
        let verify = |vms: &[&Vm]| ReplicaCommand::Verify {
            vms: vms.iter().map(|vm| vm.id).collect(),
        };
        let plans = vms.iter().map(|vm| planned(&state, vm, verify(&[vm])));
        let plans = plans.collect();
        self.carry_out((&change, false), plans, verify(&vms)).await
    }
}
