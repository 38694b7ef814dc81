//! Starts clones, imports, moves of stopped VMs, and shutdowns.

use cluster_model::migration::request::storage_warnings;
use cluster_model::operations::{NewVm, OperationCommand, Task};
use cluster_model::storage::space::Demand;
use cluster_model::{ClusterState, Command, Desired, Envelope, LogIndex, Name, RequestId};
use proto::admin::vm_spec::Boot;
use proto::admin::{
    ImageImportRequest, OperationView, VmCloneRequest, VmImportRequest, VmMoveDisksRequest,
    VmShutdownRequest, VmSpec,
};
use tonic::Status;

use super::isolation::isolate;
use super::{OperationsService, spec_of};
use crate::api::admin::Principal;
use crate::api::admin::access::teams;
use crate::api::admin::error::{invalid, rejected};
use crate::api::admin::service::ChangeRequest;
use crate::api::admin::service::{name, parse_change, vm_named, volume_named};
use crate::api::admin::vm::{spec, validation};

pub(super) fn desired(start: bool) -> Desired {
    if start {
        Desired::Running
    } else {
        Desired::Stopped
    }
}

impl crate::api::admin::AdminService {
    /// Turns the specification of an existing or saved VM into that of a new one whose disks the operation fills.
    pub(in crate::api::admin) fn copy_of(
        &self,
        principal: &Principal,
        (name, mut spec): (Name, VmSpec),
        volume: &str,
        start: bool,
    ) -> Result<NewVm, Status> {
        for disk in &mut spec.disks {
            disk.path.clear();
            disk.image.clear();
            disk.existing = false;
            if !volume.is_empty() {
                volume.clone_into(&mut disk.volume);
            }
        }
        // A specification from before hardware revisions describes revision 1.
        if let Some(Boot::Disk(boot)) = &mut spec.boot {
            boot.hardware_revision.get_or_insert(1);
        }
        let (spec, disks) = self.accepted_vm(principal, spec, start)?;
        Ok(NewVm {
            name,
            spec,
            disks,
            desired: desired(start),
        })
    }
}

impl OperationsService {
    /// Checks the space for data from a client or a backup, unless the request continues or replaces an upload.
    pub(super) async fn check_incoming(
        &self,
        change: &ChangeRequest<'_>,
        task: &Task,
        data_bytes: &[u64],
        client_key: &str,
    ) -> Result<(), Status> {
        let state = self.admin.state();
        if state
            .open_operations()
            .any(|it| it.client_key.as_deref() == Some(client_key))
        {
            return Ok(());
        }
        let volumes: Vec<_> = match task {
            Task::ImportImage { volume, .. } => vec![*volume],
            _ => task
                .target()
                .into_iter()
                .flat_map(|it| &it.disks)
                .filter_map(|disk| Some(state.volume_named(&disk.volume)?.id))
                .collect(),
        };
        let demand = |(number, volume): (usize, _)| Demand {
            volume,
            sources: Vec::new(),
            bytes_max: data_bytes.get(number).copied().unwrap_or(0),
        };
        let demands = volumes.into_iter().enumerate().map(demand).collect();
        self.admin
            .check_space(change, demands, task.vm().is_some())
            .await
    }

    pub(super) async fn vm_clone(
        &self,
        principal: &Principal,
        request: VmCloneRequest,
    ) -> Result<OperationView, Status> {
        let change = parse_change(principal, request.change)?;
        if let Some(operation) = self.started_before(&change)? {
            let written = request.cloud_init.as_ref();
            self.admin
                .check_repeated_password(&change, &request.name, written)?;
            return Ok(operation);
        }
        let state = self.admin.cluster_state()?;
        let source = vm_named(principal, &state, &request.vm)?;
        let mut spec = spec_of(&state, source);
        spec::forget_identity(&mut spec);
        if let Some(cloud_init) = request.cloud_init {
            let original = proto::cloud_init::replace_in_copy(&mut spec, cloud_init);
            let original = original.map_err(|error| invalid(error.to_string()))?;
            validation::check_cloud_init(&spec, &original)?;
        }
        if request.no_tags && !request.tags.is_empty() {
            return Err(invalid("set either `tags` or `no_tags`"));
        }
        let tags = (request.no_tags || !request.tags.is_empty()).then_some(request.tags);
        let (name, mut warnings) = (name(&request.name)?, Vec::new());
        if tags.is_some() {
            spec.tags.clear();
        }
        // cloud-init gives the guest its own name, addresses and host keys.
        let is_renewed = matches!(&spec.boot, Some(Boot::Disk(boot)) if boot.cloud_init.is_some());
        if !request.connect && !is_renewed {
            warnings = isolate(&state, &name, &mut spec);
        }
        spec.tags = tags.clone().unwrap_or(spec.tags);
        warnings.extend(teams::confine_copy(&state, principal.who(), &mut spec));
        // Tags that the caller has asked for are refused rather than adapted.
        spec.tags = tags.unwrap_or(spec.tags);
        let copy = (name, spec);
        let task = Task::Clone {
            source: source.id,
            target: self
                .admin
                .copy_of(principal, copy, &request.volume, request.start)?,
        };
        let mut operation = self.start(&change, task).await?;
        operation.warnings.extend(warnings);
        operation
            .warnings
            .extend(crate::api::admin::vm::san::copy_warning(source));
        Ok(operation)
    }

    pub(super) async fn vm_import(
        &self,
        principal: &Principal,
        request: VmImportRequest,
    ) -> Result<OperationView, Status> {
        let change = parse_change(principal, request.change)?;
        if let Some(operation) = self.started_before(&change)? {
            let written = crate::api::admin::vm::passwords::cloud_init_of(request.spec.as_ref());
            self.admin
                .check_repeated_password(&change, &request.name, written)?;
            return Ok(operation);
        }
        let (state, name) = (self.admin.cluster_state()?, name(&request.name)?);
        let spec = request.spec.ok_or_else(|| invalid("`spec` is missing"))?;
        validation::check_import(&spec)?;
        let (spec, disks) = self.admin.accepted_vm(principal, spec, request.start)?;
        let target = NewVm {
            name,
            spec,
            disks,
            desired: desired(request.start),
        };
        self.check_creation(&change, &state, &target).await?;
        let task = Task::ImportVm { target };
        self.check_incoming(&change, &task, &request.data_bytes, &request.client_key)
            .await?;
        self.start_or_resume(&change, task, &request.client_key, false)
            .await
    }

    pub(super) async fn image_import(
        &self,
        principal: &Principal,
        request: ImageImportRequest,
    ) -> Result<OperationView, Status> {
        let change = parse_change(principal, request.change.clone())?;
        let task = Task::ImportImage {
            name: name(&request.name)?,
            kind: request.kind().into(),
            volume: volume_named(&*self.admin.cluster_state()?, &request.volume)?.id,
            size_bytes: request.size_bytes,
        };
        self.check_incoming(&change, &task, &[request.data_bytes], &request.client_key)
            .await?;
        self.start_or_resume(&change, task, &request.client_key, true)
            .await
    }

    pub(super) async fn vm_move_disks(
        &self,
        principal: &Principal,
        request: VmMoveDisksRequest,
    ) -> Result<OperationView, Status> {
        let (change, state) = (
            parse_change(principal, request.change)?,
            self.admin.cluster_state()?,
        );
        let vm = vm_named(principal, &state, &request.vm)?;
        self.admin.check_movable(&state, vm).await?;
        let to = volume_named(&state, &request.volume)?.id;
        // A linked disk is copied even if it is already on that volume.
        let warnings = storage_warnings(&state, vm, vm.disks.iter().filter(|it| it.made), Some(to));
        if !warnings.is_empty() {
            principal.warning.get_or_init(|| warnings.join("; "));
        }
        let task = Task::MoveDisks { vm: vm.id, to };
        if request.dry_run {
            return self.try_start(task).map(|()| OperationView::default());
        }
        self.start(&change, task).await
    }

    /// Checks whether a task would be accepted, on a copy of the state.
    pub(super) fn try_start(&self, task: Task) -> Result<(), Status> {
        self.state_after(task).map(drop)
    }

    /// The state that starting a task would produce.
    pub(super) fn state_after(&self, task: Task) -> Result<ClusterState, Status> {
        let mut state = (*self.admin.cluster_state()?).clone();
        let envelope = Envelope {
            request: RequestId(format!("dry-run/{}", uuid::Uuid::new_v4())),
            actor: String::new(),
            at_ms: self.admin.backend.wall_ms(),
            asked: None,
            command: Command::Operation(Box::new(OperationCommand::Start {
                task: Box::new(task),
                client_key: None,
                resume: false,
            })),
        };
        let reply = state.apply(LogIndex(state.applied.0 + 1), &envelope);
        reply.into_result().map_err(|why| rejected(&state, &why))?;
        Ok(state)
    }

    pub(super) async fn vm_shutdown(
        &self,
        principal: &Principal,
        request: VmShutdownRequest,
    ) -> Result<OperationView, Status> {
        let change = parse_change(principal, request.change)?;
        let task = Task::Shutdown {
            vm: vm_named(principal, &*self.admin.cluster_state()?, &request.vm)?.id,
            timeout_s: request.timeout_s,
            force: request.force,
        };
        self.start(&change, task).await
    }
}
