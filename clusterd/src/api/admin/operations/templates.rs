//! The `Templates` gRPC service: images from VMs and URLs, and the descriptions and schedules of snapshots.

use cluster_model::operations::{ImageSource, Task};
use cluster_model::{Command, ImageKind, SnapshotChange};
use proto::admin::templates_server::{Templates, TemplatesServer};
use proto::admin::{
    Done, ImageCreateRequest, ImageDownloadRequest, ImageMoveRequest, OperationView,
    SnapshotDescribeRequest, SnapshotScheduleListReply, SnapshotScheduleListRequest,
    SnapshotScheduleSetRequest, VmReply,
};
use tonic::Status;

use super::OperationsService;
use crate::api::admin::error::invalid;
use crate::api::admin::pipeline::grpc_service;
use crate::api::admin::service::{name, parse_change, vm_named, volume_named};
use crate::api::admin::vm::snapshots::snapshot_named;
use crate::api::admin::{AdminService, Principal};

pub(super) fn service(operations: &OperationsService) -> TemplatesServer<TemplatesService> {
    TemplatesServer::new(TemplatesService {
        admin: operations.admin.clone(),
        operations: operations.clone(),
    })
}

pub(super) struct TemplatesService {
    pub(super) admin: AdminService,
    pub(super) operations: OperationsService,
}

grpc_service! {
    impl Templates for TemplatesService via admin;
    unary {
        image_create(ImageCreateRequest) -> OperationView;
        image_download(ImageDownloadRequest) -> OperationView;
        image_move(ImageMoveRequest) -> OperationView;
        snapshot_describe(SnapshotDescribeRequest) -> VmReply;
        snapshot_schedule_set(SnapshotScheduleSetRequest) -> Done;
        snapshot_schedule_list(SnapshotScheduleListRequest) -> SnapshotScheduleListReply;
    }
}

impl TemplatesService {
    async fn image_create(
        &self,
        principal: &Principal,
        request: ImageCreateRequest,
    ) -> Result<OperationView, Status> {
        let change = parse_change(principal, request.change)?;
        if let Some(operation) = self.operations.started_before(&change)? {
            return Ok(operation);
        }
        let state = self.admin.cluster_state()?;
        let (vm, number) = (
            vm_named(principal, &state, &request.vm)?,
            request.disk as usize,
        );
        let disk = vm.disks.get(number);
        let disk = disk.ok_or_else(|| invalid(format!("{} has no disk {number}", vm.name)))?;
        let (snapshot, index) = match request.snapshot.as_str() {
            "" => (None, number),
            text => {
                let snapshot = snapshot_named(vm, text)?;
                let later = || invalid(format!("disk {number} was added after snapshot {text}"));
                (
                    Some(snapshot.id),
                    snapshot.disk_index(number).ok_or_else(later)?,
                )
            }
        };
        let task = Task::CreateImage {
            name: name(&request.name)?,
            kind: ImageKind::Disk,
            volume: match request.volume.as_str() {
                "" => disk.volume,
                volume => volume_named(&state, volume)?.id,
            },
            source: ImageSource::Disk {
                vm: vm.id,
                snapshot,
                disk: index as u32,
            },
        };
        let mut operation = self.operations.start(&change, task).await?;
        if vm
            .disks
            .iter()
            .filter(|it| it.bus != cluster_model::Bus::Nvram)
            .count()
            > 1
        {
            let warning = format!("the image has only disk {number} of {}", vm.name);
            operation.warnings.push(warning);
        }
        Ok(operation)
    }

    async fn image_download(
        &self,
        principal: &Principal,
        request: ImageDownloadRequest,
    ) -> Result<OperationView, Status> {
        let change = parse_change(principal, request.change.clone())?;
        let url = web::download::parse_url(&request.url);
        let url = url.map_err(|error| invalid(error.to_string()))?;
        let checksum = match request.checksum.trim() {
            "" => None,
            text => Some(user_text::checksum::parse(text).ok_or_else(|| {
                invalid("checksum: expected a SHA-256 with 64 digits, or a SHA-512 with 128")
            })?),
        };
        let task = Task::CreateImage {
            name: name(&request.name)?,
            kind: request.kind().into(),
            volume: volume_named(&*self.admin.cluster_state()?, &request.volume)?.id,
            source: ImageSource::Url { url, checksum },
        };
        self.operations.start(&change, task).await
    }

    async fn image_move(
        &self,
        principal: &Principal,
        request: ImageMoveRequest,
    ) -> Result<OperationView, Status> {
        let change = parse_change(principal, request.change)?;
        let (state, name) = (self.admin.cluster_state()?, name(&request.name)?);
        let task = Task::CreateImage {
            kind: state
                .images
                .get(&name)
                .map(|it| it.kind)
                .unwrap_or_default(),
            name,
            volume: volume_named(&state, &request.volume)?.id,
            source: ImageSource::Moved,
        };
        self.operations.start(&change, task).await
    }

    async fn snapshot_describe(
        &self,
        principal: &Principal,
        request: SnapshotDescribeRequest,
    ) -> Result<VmReply, Status> {
        let change = parse_change(principal, request.change)?;
        let state = self.admin.cluster_state()?;
        let vm = vm_named(principal, &state, &request.vm)?;
        if self.admin.answered(&change)?.is_none() {
            let command = Command::Snapshot {
                vm: vm.id,
                change: SnapshotChange::Describe {
                    snapshot: snapshot_named(vm, &request.snapshot)?.id,
                    description: request.description,
                },
            };
            self.admin.propose(&change, command).await?;
        }
        self.admin.vm_reply(vm.id).await
    }
}
