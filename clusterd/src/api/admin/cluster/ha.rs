//! API calls for high availability: its status, simulations, capacity, disarming, and the export for offline planning.

use cluster_model::replicated::limits::MEMORY_MIB;
use cluster_model::scheduling::description::Description;
use cluster_model::{
    ClusterState, Command, Liveness, Node, Observed, OnIsolation, SchedulingCommand, Vm,
};
use proto::admin::{
    CapacityReply, CapacityRequest, Done, HaArmRequest, HaDisarmRequest, HaSimulateReply,
    HaSimulateRequest, HaStatusReply, HaStatusRequest, PausingVm, PlanExportReply,
    PlanExportRequest,
};
use proto::plans;
use tonic::{Code, Status};

use crate::api::admin::error::{invalid, status};
use crate::api::admin::node_backend::{observed_health, observed_storage};
use crate::api::admin::principal::Principal;
use crate::api::admin::service::{AdminService, parse_change};
use crate::api::admin::soft_state::SoftState;

/// Lists the running VMs that have no storage lease although the cluster uses them.
fn pausing(state: &ClusterState, soft: &SoftState) -> Vec<PausingVm> {
    let pausing = |vm: &Vm| {
        let monitor = soft.monitor(vm.ownership.owner?, vm.id);
        let is_old = monitor.is_some_and(|it| it.storage_lease.is_none());
        let too_old =
            || is_old.then(|| "its monitor is too old; migrate or restart the VM".to_owned());
        Some(PausingVm {
            vm: vm.name.to_string(),
            reason: state.storage_lease_obstacle(vm).or_else(too_old)?,
        })
    };
    let vms = (state.vms.records()).filter(|_| state.settings.storage_leases);
    (vms.filter(|vm| vm.spec.on_isolation == OnIsolation::Freeze))
        .filter_map(pausing)
        .collect()
}

impl AdminService {
    /// Returns the observations on which the tolerance of failures depends.
    pub(super) async fn observed_with_health(&self, soft: &SoftState) -> Observed {
        let mut observed = soft.observed();
        if let Ok(node) = self.backend.node()
            && soft.unknown.is_none()
            && let Some(health) = observed_health(&node).await
        {
            (observed.nodes, observed.isolated) = (health.nodes, health.isolated);
            observed.ceph = health.ceph;
        }
        observed
    }

    /// Adds Ceph's reports and the memory of its OSDs, as far as the leader answers.
    pub(in crate::api::admin) async fn with_hosted_storage(
        &self,
        mut observed: Observed,
    ) -> Observed {
        if let Ok(node) = self.backend.node()
            && let Some(health) = observed_storage(&node).await
        {
            for (id, load) in health.nodes {
                observed.nodes.entry(id).or_default().osd_reserve_mib = load.osd_reserve_mib;
            }
            observed.ceph = health.ceph;
        }
        observed
    }

    pub(in crate::api::admin) async fn ha_status(
        &self,
        _: &Principal,
        _: HaStatusRequest,
    ) -> Result<HaStatusReply, Status> {
        let soft = self.backend.soft().await;
        let observed = self.observed_with_health(&soft).await;
        self.plan(move |state| {
            let is_pending = |node: &&Node| match &state.scheduling.disarmed {
                Some(disarmed) => {
                    soft.nodes.get(&node.id).and_then(|it| it.disarmed_since)
                        != Some(disarmed.since)
                }
                None => node.absence.is_some(),
            };
            let up = state
                .nodes
                .values()
                .filter(|node| node.liveness == Liveness::Up);
            HaStatusReply {
                pending_nodes: up
                    .filter(is_pending)
                    .map(|node| node.name.to_string())
                    .collect(),
                pausing: pausing(state, &soft),
                ..plans::ha_status(state, &observed)
            }
        })
        .await
    }

    pub(in crate::api::admin) async fn ha_simulate(
        &self,
        _: &Principal,
        request: HaSimulateRequest,
    ) -> Result<HaSimulateReply, Status> {
        if request.nodes.is_empty() && request.domains.is_empty() {
            return Err(invalid(
                "name the nodes or fault domains that fail: --lose NODE",
            ));
        }
        let observed = self.backend.observed().await?;
        let simulation = self
            .plan(move |state| plans::ha_simulation(state, &observed, &request))
            .await?;
        simulation.map_err(|unknown| status(Code::NotFound, "E-NOTFOUND", unknown.to_string()))
    }

    pub(in crate::api::admin) async fn ha_disarm(
        &self,
        principal: &Principal,
        request: HaDisarmRequest,
    ) -> Result<Done, Status> {
        let command = Command::Scheduling(SchedulingCommand::Disarm {
            duration_s: request.duration_s,
        });
        let (index, _) = self
            .propose(&parse_change(principal, request.change)?, command)
            .await?;
        Ok(Done { log_index: index.0 })
    }

    pub(in crate::api::admin) async fn ha_arm(
        &self,
        principal: &Principal,
        request: HaArmRequest,
    ) -> Result<Done, Status> {
        let command = Command::Scheduling(SchedulingCommand::Arm { since: None });
        let (index, _) = self
            .propose(&parse_change(principal, request.change)?, command)
            .await?;
        Ok(Done { log_index: index.0 })
    }

    pub(in crate::api::admin) async fn capacity(
        &self,
        _: &Principal,
        request: CapacityRequest,
    ) -> Result<CapacityReply, Status> {
        if request.vcpus == 0 || !MEMORY_MIB.contains(&request.memory_mib) {
            let (least, most) = (MEMORY_MIB.start(), MEMORY_MIB.end());
            return Err(invalid(format!(
                "a VM has at least 1 vCPU, and {least} to {most} MiB of memory"
            )));
        }
        let observed = self.backend.soft_of(&[]).await.observed();
        let observed = self.with_hosted_storage(observed).await;
        self.plan(move |state| plans::capacity(state, &observed, request.vcpus, request.memory_mib))
            .await
    }

    pub(in crate::api::admin) async fn plan_export(
        &self,
        _: &Principal,
        _: PlanExportRequest,
    ) -> Result<PlanExportReply, Status> {
        let observed = self.backend.observed().await?;
        let json = self
            .plan(move |state| serde_json::to_string(&Description::of(state, &observed)))
            .await?;
        Ok(PlanExportReply {
            json: json.map_err(|error| Status::internal(error.to_string()))?,
        })
    }
}
