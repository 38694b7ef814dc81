//! Starts the verification of replicas.

use std::collections::BTreeMap;

use cluster_model::Vm;
use cluster_model::remote::Request;
use cluster_model::replica::ReplicaCommand;
use proto::admin::{ReplicaPlan, ReplicaPlanned, ReplicaVerifyRequest};
use tonic::Status;

use super::changes::REPLICATED;
use super::{ReplicasService, planned, select};
use crate::api::admin::Principal;
use crate::api::admin::service::parse_change;
use crate::tasks::remote::client;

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
        let mut plans: Vec<ReplicaPlanned> = plans.collect();
        // Otherwise the caller would wait for a cluster that is down.
        let mut problems = BTreeMap::new();
        let replicas = vms.iter().filter_map(|vm| vm.replica.as_ref());
        for (replica, plan) in replicas.zip(&mut plans) {
            let (dialer, cluster) = (self.node.dialer(), &replica.target.cluster);
            if !problems.contains_key(cluster) {
                let response = client::exchange(dialer, &state, cluster, &Request::Status).await;
                problems.insert(cluster, response.err().map(|error| error.to_string()));
            }
            if let Some(Some(problem)) = problems.get(cluster) {
                plan.problem.clone_from(problem);
            }
        }
        self.carry_out((&change, false), plans, verify(&vms)).await
    }
}
