//! The `Operations` gRPC service, and the functions with which its handlers start operations.

mod apply;
mod backup_access;
mod backup_files;
mod backup_keys;
mod backup_trash;
mod backups;
mod copies;
mod disks;
pub(super) mod isolation;
mod restores;
mod schedule_options;
mod schedules;
mod snapshot_schedules;
pub(super) mod status;
mod templates;
mod transfers;
mod unlink;
mod validation;

use std::sync::Arc;

use cluster_model::operations::{Operation, OperationCommand, Task};
use cluster_model::{ClusterState, Command, NodeId, OperationId, Outcome, Vm};
use proto::admin::operations_client::OperationsClient;
use proto::admin::operations_server::{Operations, OperationsServer};
use proto::admin::*;
use tonic::service::Routes;
use tonic::transport::Channel;
use tonic::{Code, Request, Status};

use super::error::status;
use super::pipeline::grpc_service;
use super::service::ChangeRequest;
use super::{AdminService, BackendError, NodeBackend, Principal, views};
use crate::member::{Member, NodeHandle};

/// Adds the services that start operations.
pub(super) fn serve(node: &NodeHandle, routes: Routes) -> Routes {
    let operations = OperationsService {
        admin: AdminService::new(Arc::new(NodeBackend::new(node.clone()))),
        node: node.clone(),
        uploads: Default::default(),
    };
    routes
        .add_service(disks::service(&operations))
        .add_service(backup_files::service(&operations))
        .add_service(backup_keys::service(&operations))
        .add_service(unlink::service(operations.clone()))
        .add_service(templates::service(&operations))
        .add_service(OperationsServer::new(operations))
}

/// A VM's current specification, as `vm show` reports it.
fn spec_of(state: &ClusterState, vm: &Vm) -> VmSpec {
    let view = views::vm(state, &Default::default(), vm);
    view.spec.unwrap_or_default()
}

pub(super) fn describe(state: &ClusterState, vm: &Vm) -> serde_json::Value {
    serde_json::to_value(spec_of(state, vm)).unwrap_or_default()
}

#[derive(Clone)]
struct OperationsService {
    admin: AdminService,
    node: NodeHandle,
    uploads: transfers::Uploads,
}

fn denied(denied: cluster_model::Denied) -> Status {
    status(Code::PermissionDenied, "E-DENIED", denied.to_string())
}

/// A request that another node answers in the caller's name.
fn forwarded<T>(principal: &Principal, message: T) -> Request<T> {
    let mut request = Request::new(message);
    principal.forward_credentials(request.metadata_mut());
    request
}

impl OperationsService {
    fn member(&self) -> Result<Arc<Member>, Status> {
        Ok(self.node.member().ok_or(BackendError::NoCluster)?)
    }

    fn channel_to(&self, node: NodeId) -> Result<Channel, Status> {
        let channel = self.node.node_channel(node);
        Ok(channel.map_err(|error| BackendError::Failed(error.to_string()))?)
    }

    fn client_of(&self, node: NodeId) -> Result<OperationsClient<Channel>, Status> {
        self.channel_to(node).map(OperationsClient::new)
    }

    fn record(&self, id: OperationId) -> Result<Arc<Operation>, Status> {
        let record = self.admin.state().operations.records.get(&id).cloned();
        record.ok_or_else(|| super::operation_ids::unknown(&id.to_string()))
    }

    fn view(&self, id: OperationId) -> Result<OperationView, Status> {
        Ok(status::view(&self.admin.state(), &*self.record(id)?))
    }

    /// The operation that this very request started before, if it is a repetition.
    fn started_before(&self, change: &ChangeRequest<'_>) -> Result<Option<OperationView>, Status> {
        match self.admin.answered(change)? {
            Some((_, Outcome::Operation(id))) => self.view(id).map(Some),
            _ => Ok(None),
        }
    }

    async fn propose(
        &self,
        change: &ChangeRequest<'_>,
        command: OperationCommand,
    ) -> Result<(cluster_model::LogIndex, Outcome), Status> {
        let authorized = command.authorize(&self.admin.state(), change.principal.who());
        authorized.map_err(denied)?;
        let command = Command::Operation(Box::new(command));
        self.admin.propose(change, command).await
    }

    async fn start(&self, change: &ChangeRequest<'_>, task: Task) -> Result<OperationView, Status> {
        self.start_or_resume(change, task, "", false).await
    }

    async fn start_or_resume(
        &self,
        change: &ChangeRequest<'_>,
        task: Task,
        client_key: &str,
        resume: bool,
    ) -> Result<OperationView, Status> {
        if let Task::ImportImage { name, .. } | Task::CreateImage { name, .. } = &task {
            self.admin.look_for_image(change.principal, name).await;
        }
        let command = OperationCommand::Start {
            client_key: (task.needs_client() && !client_key.is_empty()).then(|| client_key.into()),
            task: Box::new(task),
            resume,
        };
        match self.propose(change, command).await? {
            (_, Outcome::Operation(id)) => self.view(id),
            (_, other) => Err(status(
                Code::Internal,
                "E-INTERNAL",
                format!("starting an operation returned {other:?}"),
            )),
        }
    }
}

grpc_service! {
    impl Operations for OperationsService via admin;
    unary {
        vm_clone(VmCloneRequest) -> OperationView;
        vm_apply(VmApplyRequest) -> VmApplyReply;
        vm_shutdown(VmShutdownRequest) -> OperationView;
        vm_move_disks(VmMoveDisksRequest) -> OperationView;
        vm_restore(VmRestoreRequest) -> OperationView;
        vm_import(VmImportRequest) -> OperationView;
        vm_backup_create(VmBackupCreateRequest) -> OperationView;
        vm_backup_list(VmBackupListRequest) -> VmBackupListReply;
        vm_backup_verify(VmBackupVerifyRequest) -> OperationView;
        vm_backup_prune(VmBackupPruneRequest) -> OperationView;
        vm_backup_delete(VmBackupDeleteRequest) -> OperationView;
        vm_backup_undelete(VmBackupUndeleteRequest) -> OperationView;
        vm_backup_purge(VmBackupPurgeRequest) -> OperationView;
        image_import(ImageImportRequest) -> OperationView;
        validation_start(ValidationStartRequest) -> OperationView;
        schedule_set(ScheduleSetRequest) -> Done;
        schedule_list(ScheduleListRequest) -> ScheduleListReply;
        operation_list(OperationListRequest) -> OperationListReply;
        operation_cancel(OperationCancelRequest) -> OperationView;
        operation_report(OperationReportRequest) -> OperationView;
    }
    server_streams {
        operation_watch(OperationWatchRequest) -> OperationWatchStream<OperationView>;
        operation_read(OperationReadRequest) -> OperationReadStream<DiskChunk>;
    }
    client_streams {
        operation_upload(OperationUploadRequest) -> OperationView;
    }
}
