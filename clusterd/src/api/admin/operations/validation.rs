//! Starts the operation that owns a test VM of `clusterctl cluster validate`.

use cluster_model::operations::{NewVm, Task};
use cluster_model::scheduling::placement;
use cluster_model::{Desired, NodeId};
use proto::admin::vm_spec::Boot;
use proto::admin::{
    DiskBoot, DiskSpec, OnEnd, OperationView, SchedulingPolicy, ValidationStartRequest, VmSpec,
};
use tonic::Status;

use super::OperationsService;
use crate::api::admin::Principal;
use crate::api::admin::error::rejected;
use crate::api::admin::service::{name, node_named, parse_change};

impl OperationsService {
    pub(super) async fn validation_start(
        &self,
        principal: &Principal,
        request: ValidationStartRequest,
    ) -> Result<OperationView, Status> {
        let change = parse_change(principal, request.change.clone())?;
        if let Some(operation) = self.started_before(&change)? {
            return Ok(operation);
        }
        let node = node_named(&*self.admin.cluster_state()?, &request.node)?.id;
        let name = name(&format!(
            "validate-{:08x}",
            uuid::Uuid::new_v4().as_fields().0
        ))?;
        let (spec, disks) = self
            .admin
            .new_vm(principal, &name, test_vm_spec(&request), false)?;
        let target = NewVm {
            name,
            spec,
            disks,
            desired: Desired::Stopped,
        };
        self.check_placement(&target, node)?;
        let task = Task::Validate {
            target,
            client_timeout_s: request.client_timeout_s,
        };
        if request.dry_run {
            self.try_start(task).map(|()| OperationView::default())
        } else {
            self.start(&change, task).await
        }
    }

    /// Checks, before the disk is uploaded, that the node could run the VM.
    fn check_placement(&self, target: &NewVm, node: NodeId) -> Result<(), Status> {
        let state = self.state_after(Task::Apply {
            existing: None,
            target: target.clone(),
            sizes: Vec::new(),
        })?;
        let placed = state.vm_named(&target.name).zip(state.nodes.get(&node));
        let verdict = placed.map_or(Ok(()), |(vm, node)| placement::may_run(&state, vm, node));
        verdict.map_err(|why| rejected(&state, &why))
    }
}

/// A VM with the default CPU and virtual hardware. It yields to other VMs, and is not restarted after a failure,
/// which a restart would hide.
fn test_vm_spec(request: &ValidationStartRequest) -> VmSpec {
    VmSpec {
        vcpus: 1,
        memory_mib: request.memory_mib,
        boot: Some(Boot::Disk(DiskBoot {
            firmware: request.firmware,
            shutdown_timeout_s: Some(1),
            ..DiskBoot::default()
        })),
        disks: vec![DiskSpec {
            volume: request.volume.clone(),
            size_bytes: request.size_bytes,
            ..DiskSpec::default()
        }],
        priority: Some(0),
        failover: Some(false),
        on_crash: OnEnd::Stop.into(),
        on_reboot: OnEnd::Stop.into(),
        scheduling: Some(SchedulingPolicy {
            auto_migrate: Some(false),
            preemptible: Some(true),
            ..SchedulingPolicy::default()
        }),
        ..VmSpec::default()
    }
}
