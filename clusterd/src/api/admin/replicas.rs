//! The `Replicas` gRPC service. Each change is planned for every VM first, so that a dry run shows all problems.

mod changes;
mod recovery;
mod verification;
mod views;

use std::sync::Arc;

use cluster_model::replica::{ReplicaCommand, protocol};
use cluster_model::{ClusterState, Vm};
use proto::admin::replicas_server::{Replicas, ReplicasServer};
use proto::admin::{
    ReplicaCreateRequest, ReplicaDeleteRequest, ReplicaFailoverRequest, ReplicaListReply,
    ReplicaListRequest, ReplicaPlan, ReplicaPlanned, ReplicaSelection, ReplicaSetRequest,
    ReplicaSwitchRequest, ReplicaTestRequest, ReplicaVerifyRequest,
};
use tonic::Status;

use super::error::invalid;
use super::pipeline::grpc_service;
use super::remotes::refused;
use super::service::{ChangeRequest, vm_named};
use super::{AdminService, NodeBackend, Principal, principal};
use crate::member::NodeHandle;

pub(super) fn service(node: &NodeHandle) -> ReplicasServer<ReplicasService> {
    ReplicasServer::new(ReplicasService {
        admin: AdminService::new(Arc::new(NodeBackend::new(node.clone()))),
        node: node.clone(),
    })
}

pub(super) struct ReplicasService {
    admin: AdminService,
    node: NodeHandle,
}

grpc_service! {
    impl Replicas for ReplicasService via admin;
    unary {
        replica_create(ReplicaCreateRequest) -> ReplicaPlan;
        replica_list(ReplicaListRequest) -> ReplicaListReply;
        replica_set(ReplicaSetRequest) -> ReplicaPlan;
        replica_delete(ReplicaDeleteRequest) -> ReplicaPlan;
        replica_test(ReplicaTestRequest) -> ReplicaPlan;
        replica_switch(ReplicaSwitchRequest) -> ReplicaPlan;
        replica_failover(ReplicaFailoverRequest) -> ReplicaPlan;
        replica_verify(ReplicaVerifyRequest) -> ReplicaPlan;
    }
}

/// Returns the named VMs and the tagged ones that `applies` accepts, in start order. `kind` describes the latter.
fn select<'s>(
    (principal, state): (&Principal, &'s ClusterState),
    selection: Option<ReplicaSelection>,
    (kind, applies): (&str, fn(&Vm) -> bool),
) -> Result<Vec<&'s Vm>, Status> {
    let selection = selection.unwrap_or_default();
    let tags = principal::tags(&selection.tags)?;
    let named = selection
        .vms
        .iter()
        .map(|name| vm_named(principal, state, name));
    let mut vms = named.collect::<Result<Vec<&Vm>, Status>>()?;
    let tagged = state
        .vms
        .records()
        .filter(|vm| !vm.spec.tags.is_disjoint(&tags));
    vms.extend(tagged.filter(|vm| applies(vm)));
    vms.sort_by_key(|vm| {
        let order = vm.spec.scheduling.start_order;
        (order == 0, order, &vm.name)
    });
    vms.dedup_by_key(|vm| vm.id);
    match (vms.is_empty(), selection.tags.join(" or ")) {
        (false, _) => Ok(vms),
        (true, tags) if tags.is_empty() => Err(invalid("select a VM or a tag")),
        (true, tags) => Err(refused(format!(
            "no {kind} has the tag {tags}; see: clusterctl replica list"
        ))),
    }
}

/// Begins a VM's plan, with the problem that the command would have for it alone.
fn planned(state: &ClusterState, vm: &Vm, command: ReplicaCommand) -> ReplicaPlanned {
    let problem = protocol::rejection(state, command).map(|it| it.in_words(state));
    ReplicaPlanned {
        problem: problem.unwrap_or_default(),
        ..views::planned(state, vm)
    }
}

/// Refuses a plan that has a problem.
fn check(vms: &[ReplicaPlanned]) -> Result<(), Status> {
    let mut problems = vms.iter().filter(|it| !it.problem.is_empty());
    match (problems.next(), problems.count()) {
        (None, _) => Ok(()),
        (Some(first), 0) if vms.len() == 1 => Err(refused(&first.problem)),
        (Some(first), others) => Err(refused(format!(
            "{}: {}; nothing was changed{}",
            first.vm,
            first.problem,
            if others > 0 {
                ", and a dry run lists further problems"
            } else {
                ""
            }
        ))),
    }
}

impl ReplicasService {
    /// Returns the state in which to plan a change; `None` if the log has already applied this request.
    fn state_for(&self, change: &ChangeRequest<'_>) -> Result<Option<Arc<ClusterState>>, Status> {
        let state = self.admin.cluster_state()?;
        let level = cluster_model::replicated::level::REPLICAS;
        if state.level < level {
            return Err(refused(format!(
                "replicas need format level {level}; upgrade all nodes, and run: clusterctl cluster upgrade finalize"
            )));
        }
        Ok(self.admin.answered(change)?.is_none().then_some(state))
    }

    /// Proposes the command of a plan, unless the request is a dry run.
    async fn carry_out(
        &self,
        (change, dry_run): (&ChangeRequest<'_>, bool),
        vms: Vec<ReplicaPlanned>,
        command: ReplicaCommand,
    ) -> Result<ReplicaPlan, Status> {
        if !dry_run {
            check(&vms)?;
            self.admin.propose(change, command.into()).await?;
        }
        Ok(ReplicaPlan { vms })
    }
}
