//! API calls that shut down and resume the cluster, and silence its alerts.

use cluster_model::{Command, SchedulingCommand};
use proto::admin::{
    AlertSilenceRequest, Change, ClusterResumeRequest, ClusterShutdownRequest, Done,
};
use tonic::{Code, Status};

use crate::api::admin::alerts::{KINDS, VM_INTERRUPTED};
use crate::api::admin::error::{invalid, status};
use crate::api::admin::principal::Principal;
use crate::api::admin::service::{AdminService, parse_change};

impl AdminService {
    pub(in crate::api::admin) async fn cluster_shutdown(
        &self,
        principal: &Principal,
        request: ClusterShutdownRequest,
    ) -> Result<Done, Status> {
        let command = SchedulingCommand::ShutDownCluster;
        self.propose_maintenance(principal, request.change, command)
            .await
    }

    pub(in crate::api::admin) async fn cluster_resume(
        &self,
        principal: &Principal,
        request: ClusterResumeRequest,
    ) -> Result<Done, Status> {
        let command = SchedulingCommand::ResumeCluster { since: None };
        self.propose_maintenance(principal, request.change, command)
            .await
    }

    pub(in crate::api::admin) async fn alert_silence(
        &self,
        principal: &Principal,
        request: AlertSilenceRequest,
    ) -> Result<Done, Status> {
        let (kind, duration_s) = (request.kind, request.duration_s);
        if !(kind.is_empty() || kind == VM_INTERRUPTED || KINDS.contains(&kind.as_str())) {
            let kinds = KINDS.join(", ");
            return Err(invalid(format!(
                "unknown kind of alert; the kinds are: {kinds}, {VM_INTERRUPTED}"
            )));
        }
        let state = self.state();
        let mut silences = state.scheduling.silences_at(self.backend.wall_ms());
        if duration_s == 0 && !kind.is_empty() && silences.any(|(kind, _)| kind.is_empty()) {
            return Err(invalid(
                "all alerts are silenced; to end that: clusterctl cluster silence --end",
            ));
        }
        let command = SchedulingCommand::Silence { kind, duration_s };
        self.propose_maintenance(principal, request.change, command)
            .await
    }

    /// Refuses what would wait until the cluster resumes. A host's hook does not wait.
    pub(in crate::api::admin) fn check_not_shut_down(
        &self,
        principal: &Principal,
    ) -> Result<(), Status> {
        if self.state().scheduling.shutdown.is_some() && !principal.is_host_hook {
            return Err(status(
                Code::FailedPrecondition,
                "E-REFUSED",
                "the cluster is shut down; to start its VMs: clusterctl cluster resume",
            ));
        }
        Ok(())
    }

    async fn propose_maintenance(
        &self,
        principal: &Principal,
        change: Option<Change>,
        command: SchedulingCommand,
    ) -> Result<Done, Status> {
        let change = parse_change(principal, change)?;
        let (index, _) = self.propose(&change, Command::Scheduling(command)).await?;
        Ok(Done { log_index: index.0 })
    }
}
