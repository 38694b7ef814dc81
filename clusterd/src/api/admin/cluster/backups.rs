//! API calls that create, list and restore backups of the cluster state.

use std::path::Path;
use std::str::FromStr;

use cluster_model::ClusterState;
use proto::admin::{
    BackupCreateRequest, BackupListReply, BackupListRequest, BackupReadReply, BackupReadRequest,
    BackupRestoreRequest, BackupVerifyReply, BackupVerifyRequest, BackupView,
};
use tonic::{Code, Status};

use crate::api::admin::error::{invalid, status};
use crate::api::admin::principal::Principal;
use crate::api::admin::service::{AdminService, parse_change};
use crate::resources::backup::{self, BackupError, Listed};
use crate::resources::certificates::RecoveryKey;

fn refused(error: BackupError) -> Status {
    match &error {
        BackupError::NoSuch(_) => status(Code::NotFound, "E-NOTFOUND", error.to_string()),
        BackupError::Damaged { .. } => status(Code::DataLoss, "E-BACKUP", error.to_string()),
        BackupError::File { .. } => status(Code::FailedPrecondition, "E-BACKUP", error.to_string()),
    }
}

fn view(listed: Listed) -> BackupView {
    BackupView {
        name: listed.name,
        at_ms: listed.at_ms,
        size_bytes: listed.bytes,
        ..Default::default()
    }
}

fn summary(state: &ClusterState) -> BackupVerifyReply {
    let count = |n: usize| u32::try_from(n).unwrap_or(u32::MAX);
    let cluster = state.cluster.clone();
    let (cluster_id, cluster_name) = cluster.map_or_else(Default::default, |cluster| {
        (cluster.id, cluster.name.to_string())
    });
    BackupVerifyReply {
        cluster_id,
        cluster_name,
        applied_index: state.applied.0,
        nodes: count(state.nodes.len()),
        vms: count(state.vms.len()),
        volumes: count(state.volumes.len()),
    }
}

/// Runs file I/O off the async runtime.
async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, BackupError> + Send + 'static,
) -> Result<T, Status> {
    let done = host_util::spawn_blocking(work).await;
    done.map_err(|error| Status::internal(error.to_string()))?
        .map_err(refused)
}

impl AdminService {
    pub(in crate::api::admin) async fn backup_create(
        &self,
        _: &Principal,
        _: BackupCreateRequest,
    ) -> Result<BackupView, Status> {
        // The backup must include every change committed before this call.
        self.cluster_state()?;
        self.backend.confirm().await?;
        let state = self.cluster_state()?;
        let (backups, now_ms) = (self.backend.backups(), self.backend.wall_ms());
        let kept = state.settings.backups_kept as usize;
        let (of, written_to) = (state.clone(), backups.clone());
        let written = run_blocking(move || written_to.write(&of, now_ms, kept)).await?;
        let file = backups.find(&written.name).map_err(refused)?;
        let mut view = view(written);
        if !state.settings.backup_volume.is_empty() {
            let broker = self.backend.broker()?;
            match backup::on_volume::put(&broker, &state, &file, now_ms).await {
                Ok(volume) => view.volume = volume.unwrap_or_default(),
                Err(error) => view.not_on_volume = error.to_string(),
            }
        }
        Ok(view)
    }

    pub(in crate::api::admin) async fn backup_list(
        &self,
        _: &Principal,
        _: BackupListRequest,
    ) -> Result<BackupListReply, Status> {
        let backups = self.backend.backups();
        let listed = run_blocking(move || backups.list()).await?;
        Ok(BackupListReply {
            node: self.backend.name(),
            backups: listed.into_iter().map(view).collect(),
        })
    }

    pub(in crate::api::admin) async fn backup_read(
        &self,
        _: &Principal,
        request: BackupReadRequest,
    ) -> Result<BackupReadReply, Status> {
        let backups = self.backend.backups();
        let data = run_blocking(move || backups.part(&request.name, request.offset)).await?;
        Ok(BackupReadReply { data })
    }

    pub(in crate::api::admin) async fn backup_verify(
        &self,
        _: &Principal,
        request: BackupVerifyRequest,
    ) -> Result<BackupVerifyReply, Status> {
        let backups = self.backend.backups();
        let state = run_blocking(move || backup::read(&backups.find(&request.name)?)).await?;
        Ok(summary(&state))
    }

    pub(in crate::api::admin) async fn backup_restore(
        &self,
        principal: &Principal,
        request: BackupRestoreRequest,
    ) -> Result<BackupVerifyReply, Status> {
        let change = parse_change(principal, request.change)?;
        let recovery = RecoveryKey::from_str(&request.recovery_key)
            .map_err(|error| invalid(error.to_string()))?;
        let (backup, off) = (Path::new(&request.path), request.hosts_are_off);
        let restored = self.backend.restore(backup, &recovery, &change.reason, off);
        let state = restored.await?;
        self.wait_for_comparisons().await;
        Ok(summary(&state))
    }
}
