//! Creates, lists, verifies, prunes and deletes VM backups.

use cluster_model::ClusterState;
use cluster_model::operations::{Retention, Task};
use proto::admin as wire;
use proto::admin::{
    OperationView, VmBackupCreateRequest, VmBackupDeleteRequest, VmBackupListReply,
    VmBackupListRequest, VmBackupPruneRequest, VmBackupVerifyRequest, VmBackupView,
};
use tonic::Status;
use vm_backup::{BackupError, Listing};

use super::backup_access::{BackupLocation, backup_status, may_see, parse_backup};
use super::backup_trash::add_trash_times;
use super::{OperationsService, forwarded};
use crate::api::admin::Principal;
use crate::api::admin::access::user_data;
use crate::api::admin::error::invalid;
use crate::api::admin::service::{name, parse_change, vm_named, volume_named};
use crate::api::admin::storage::disk_parts::fault_status;
use crate::tasks::operations::repository;

/// A page of backups ends with the VM at which it reaches this many.
const PAGE_MIN: usize = 1_000;

pub(super) fn retention(retention: Option<wire::Retention>) -> Retention {
    let retention = retention.unwrap_or_default();
    Retention {
        last: retention.last,
        daily: retention.daily,
        weekly: retention.weekly,
        monthly: retention.monthly,
    }
}

fn views(
    principal: &Principal,
    state: &ClusterState,
    listing: &Listing,
    request: &VmBackupListRequest,
    now_ms: u64,
) -> Vec<VmBackupView> {
    let retention = repository::retention(retention(request.retention));
    let verdicts = listing.judge_at(now_ms, retention, |_| true);
    let judged = listing.backups.iter().zip(verdicts);
    let visible = judged.filter(|(backup, _)| may_see(principal, state, backup));
    let readable = visible.map(|(backup, verdict)| VmBackupView {
        name: backup.name.clone(),
        vm: backup.vm.clone(),
        vm_uuid: backup.spec["uuid"].as_str().unwrap_or_default().to_owned(),
        taken_at_ms: backup.taken_at_ms(),
        full: backup.is_full(),
        file_bytes: backup.file_bytes(),
        quiesced: backup.quiesced,
        schedule: backup.schedule.clone().unwrap_or_default(),
        problem: listing.problem(backup).unwrap_or_default(),
        warning: backup.warning(now_ms).unwrap_or_default().to_owned(),
        key_id: backup.key_id().unwrap_or_default().to_owned(),
        excluded_disks: backup.excluded_disks(),
        trashed: None,
        verdict: request
            .retention
            .map_or("", |_| verdict.as_str())
            .to_owned(),
        manifest_json: match request.backup.as_str() {
            "" => String::new(),
            _ => serde_json::to_string(backup).unwrap_or_default(),
        },
    });
    let unreadable = listing
        .unreadable
        .iter()
        .filter(|_| principal.narrowed_to().is_none());
    let unreadable = unreadable.map(|(name, error)| VmBackupView {
        name: name.clone(),
        problem: error.to_string(),
        ..VmBackupView::default()
    });
    readable.chain(unreadable).collect()
}

impl OperationsService {
    pub(super) async fn vm_backup_create(
        &self,
        principal: &Principal,
        request: VmBackupCreateRequest,
    ) -> Result<OperationView, Status> {
        let (change, state) = (
            parse_change(principal, request.change)?,
            self.admin.cluster_state()?,
        );
        if let Some(operation) = self.started_before(&change)? {
            return Ok(operation);
        }
        let volume = Some(request.volume.as_str()).filter(|name| !name.is_empty());
        let volume = volume.map(|name| volume_named(&state, name)).transpose()?;
        let vm = vm_named(principal, &state, &request.vm)?;
        let task = Task::Backup {
            vm: vm.id,
            to: volume.map(|volume| volume.id),
            full: request.full,
        };
        let started = self.start_or_resume(&change, task, &request.client_key, request.resume);
        let mut operation = started.await?;
        operation
            .warnings
            .extend(crate::api::admin::vm::san::copy_warning(vm));
        Ok(operation)
    }

    pub(super) async fn vm_backup_list(
        &self,
        principal: &Principal,
        request: VmBackupListRequest,
    ) -> Result<VmBackupListReply, Status> {
        if request.trashed && (!request.backup.is_empty() || request.retention.is_some()) {
            return Err(invalid("`trashed` excludes `backup` and `retention`"));
        }
        let files = match self.locate(principal, &request.from).await? {
            BackupLocation::Here(_, files) => *files,
            BackupLocation::Elsewhere(node) => {
                let mut client = self.client_of(node)?;
                let reply = client.vm_backup_list(forwarded(principal, request)).await?;
                return Ok(reply.into_inner());
            }
        };
        let (mut reply, now_ms) = (VmBackupListReply::default(), self.admin.backend.wall_ms());
        if !request.backup.is_empty() {
            let (backup, vm) = parse_backup(&request.backup)?;
            let repository = repository::of_vm(files, vm.as_str());
            let mut listing = repository.files().await.map_err(backup_status)?;
            listing.backups = vec![repository.manifest(backup).await.map_err(backup_status)?];
            reply.backups = views(principal, &self.admin.state(), &listing, &request, now_ms);
            if self.admin.state().hides_user_data_from(principal.who()) {
                reply.backups.iter_mut().for_each(user_data::hide_in_backup);
            }
            return Ok(reply);
        }
        let vms = match request.vm.as_str() {
            "" => repository::vm_names(&files).await.map_err(fault_status)?,
            vm => vec![name(vm)?.to_string()],
        };
        for vm in vms.into_iter().filter(|vm| *vm >= request.page) {
            let repository = repository::of_vm(files.clone(), &vm);
            let listing = if request.trashed {
                repository.list_trash().await
            } else {
                repository.list(Some(&vm)).await
            };
            let listing = listing.map_err(backup_status)?;
            let mut views = views(principal, &self.admin.state(), &listing, &request, now_ms);
            if request.trashed && !views.is_empty() {
                let entries = repository.trash().await.map_err(backup_status)?;
                add_trash_times(&mut views, &entries);
            }
            // The token of the next page is a VM's name, so it must be one whose backups the caller sees.
            if reply.backups.len() >= PAGE_MIN && !views.is_empty() {
                reply.next_page = vm;
                break;
            }
            reply.backups.extend(views);
        }
        Ok(reply)
    }

    pub(super) async fn vm_backup_verify(
        &self,
        principal: &Principal,
        request: VmBackupVerifyRequest,
    ) -> Result<OperationView, Status> {
        let change = parse_change(principal, request.change.clone())?;
        let from = match self.locate(principal, &request.from).await? {
            BackupLocation::Here(from, _) => from,
            BackupLocation::Elsewhere(node) => {
                let mut client = self.client_of(node)?;
                let reply = client
                    .vm_backup_verify(forwarded(principal, request))
                    .await?;
                return Ok(reply.into_inner());
            }
        };
        let (backup, vm) = parse_backup(&request.backup)?;
        let backup = backup.to_owned();
        self.start(&change, Task::Verify { vm, backup, from }).await
    }

    pub(super) async fn vm_backup_prune(
        &self,
        principal: &Principal,
        request: VmBackupPruneRequest,
    ) -> Result<OperationView, Status> {
        let change = parse_change(principal, request.change)?;
        let retention = retention(request.retention);
        if retention == Retention::default() {
            return Err(invalid("`retention` must keep some backups"));
        }
        let task = Task::Prune {
            vm: name(&request.vm)?,
            volume: volume_named(&*self.admin.cluster_state()?, &request.volume)?.id,
            retention,
        };
        self.start(&change, task).await
    }

    pub(super) async fn vm_backup_delete(
        &self,
        principal: &Principal,
        request: VmBackupDeleteRequest,
    ) -> Result<OperationView, Status> {
        let change = parse_change(principal, request.change.clone())?;
        if let Some(operation) = self.started_before(&change)? {
            return Ok(operation);
        }
        let (backup, vm) = parse_backup(&request.backup)?;
        let backup = backup.to_owned();
        let volume = volume_named(&*self.admin.cluster_state()?, &request.volume)?.id;
        let files = match self.locate(principal, &request.volume).await? {
            BackupLocation::Here(_, files) => *files,
            BackupLocation::Elsewhere(node) => {
                let mut client = self.client_of(node)?;
                let reply = client.vm_backup_delete(forwarded(principal, request));
                return Ok(reply.await?.into_inner());
            }
        };
        // The runner cannot check this, because an earlier attempt may have removed the manifest.
        let listing = repository::of_vm(files, vm.as_str()).files().await;
        if !listing.map_err(backup_status)?.contains(&backup) {
            return Err(backup_status(BackupError::NotFound { name: backup }));
        }
        let task = Task::DeleteBackup { vm, volume, backup };
        self.start(&change, task).await
    }
}
