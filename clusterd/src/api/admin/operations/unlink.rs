//! The `Fills` gRPC service, which makes linked disks independent of their images.

use cluster_model::operations::Task;
use proto::admin::fills_server::{Fills, FillsServer};
use proto::admin::{OperationView, VmUnlinkRequest};
use tonic::Status;

use super::OperationsService;
use crate::api::admin::pipeline::grpc_service;
use crate::api::admin::service::{parse_change, vm_named};
use crate::api::admin::{AdminService, Principal};

pub(super) fn service(operations: OperationsService) -> FillsServer<FillsService> {
    let admin = operations.admin.clone();
    FillsServer::new(FillsService { admin, operations })
}

pub(super) struct FillsService {
    admin: AdminService,
    operations: OperationsService,
}

grpc_service! {
    impl Fills for FillsService via admin;
    unary {
        vm_unlink(VmUnlinkRequest) -> OperationView;
    }
}

impl FillsService {
    /// If a stopped VM's disks cannot be filled in place, they are copied as for a move to their own volume.
    async fn vm_unlink(
        &self,
        principal: &Principal,
        request: VmUnlinkRequest,
    ) -> Result<OperationView, Status> {
        let change = parse_change(principal, request.change)?;
        let state = self.admin.cluster_state()?;
        let vm = vm_named(principal, &state, &request.vm)?;
        let backed = vm.disks.iter().find(|it| it.made && it.backing.is_some());
        let volume = backed.map(|disk| disk.volume).filter(|volume| {
            vm.ownership.owner.is_none()
                && !state.can_unlink_stopped(vm)
                && vm.disks.iter().all(|disk| disk.volume == *volume)
        });
        let task = match volume {
            Some(to) => {
                self.admin.check_movable(&state, vm).await?;
                Task::MoveDisks { vm: vm.id, to }
            }
            None => Task::Fill { vm: vm.id },
        };
        self.operations.start(&change, task).await
    }
}
