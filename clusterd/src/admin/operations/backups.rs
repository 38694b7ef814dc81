//! Creates, lists, verifies, prunes, deletes and restores VM backups.

use cluster_model::operations::{Repository, Retention, Task};
use cluster_model::{ClusterState, Name, parse_mac};
use proto::admin as wire;
use proto::admin::operations_client::OperationsClient;
use proto::admin::vm_spec::Boot;
use proto::admin::{
    OperationView, VmBackupCreateRequest, VmBackupDeleteRequest, VmBackupListReply,
    VmBackupListRequest, VmBackupPruneRequest, VmBackupVerifyRequest, VmBackupView,
    VmRestoreRequest, VmSpec,
};
use tonic::transport::Channel;
use tonic::{Code, Status};
use vm_backup::{BackupError, Listing, Manifest};

use super::{OperationsService, denied, forwarded};
use crate::admin::Principal;
use crate::admin::access::{teams, user_data};
use crate::admin::error::{invalid, status};
use crate::admin::service::{name, parse_change, vm_named, volume_named};
use crate::admin::storage::disk_parts::fault_status;
use crate::admin::vm::spec;
use crate::host::volume_files::VolumeFiles;
use crate::operations::repository;

const NO_SOURCE: &str = "`from` must name the volume that holds the backups";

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

fn backup_status(error: BackupError) -> Status {
    fault_status(error.into())
}

/// A backup's name, which may be given with `.json`, and the name of its VM.
fn parse_backup(text: &str) -> Result<(&str, Name), Status> {
    let backup = text.strip_suffix(".json").unwrap_or(text);
    let vm = vm_backup::split_name(backup).and_then(|(vm, _)| Name::new(vm).ok());
    let vm = vm.ok_or_else(|| {
        invalid(format!("`{text}` is not the name of a backup, such as db-20261224020000123; list them: clusterctl backup list --volume VOLUME"))
    })?;
    Ok((backup, vm))
}

fn may_see(principal: &Principal, manifest: &Manifest) -> bool {
    let tags = manifest.spec["tags"].as_array().into_iter().flatten();
    let mut tags = tags.filter_map(|tag| Name::new(tag.as_str()?).ok());
    principal
        .narrowed_to()
        .is_none_or(|own| tags.any(|tag| own.contains(&tag)))
}

fn views(
    principal: &Principal,
    listing: &Listing,
    request: &VmBackupListRequest,
    now_ms: u64,
) -> Vec<VmBackupView> {
    let retention = repository::retention(retention(request.retention));
    let verdicts = listing.judge_at(now_ms, retention, |_| true);
    let judged = listing.backups.iter().zip(verdicts);
    let visible = judged.filter(|(backup, _)| may_see(principal, backup));
    let readable = visible.map(|(backup, verdict)| VmBackupView {
        name: backup.name.clone(),
        vm: backup.vm.clone(),
        taken_at_ms: backup.taken_at_ms(),
        full: backup.is_full(),
        file_bytes: backup.file_bytes(),
        quiesced: backup.quiesced,
        schedule: backup.schedule.clone().unwrap_or_default(),
        problem: listing.problem(backup).unwrap_or_default(),
        warning: backup.warning(now_ms).unwrap_or_default().to_owned(),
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

/// The node that serves a request about a repository.
enum BackupLocation {
    Here(Repository, Box<VolumeFiles>),
    Elsewhere(OperationsClient<Channel>),
}

impl OperationsService {
    async fn locate(&self, principal: &Principal, from: &str) -> Result<BackupLocation, Status> {
        if from.is_empty() {
            return Err(invalid(NO_SOURCE));
        }
        let (member, state) = (self.member()?, self.admin.cluster_state()?);
        let me = member.me.node;
        let repository = if from.contains(':') {
            let url = user_text::volume::url(from);
            Repository::Foreign { url, node: me }
        } else {
            let volume = volume_named(&state, from)?;
            match repository::node_reaching(&state, volume, me) {
                Some(node) if node == me => Repository::Volume(volume.id),
                Some(node) => return self.client_of(node).map(BackupLocation::Elsewhere),
                None => {
                    let message = format!("no online node can reach {from}");
                    return Err(status(Code::Unavailable, "E-STORAGE", message));
                }
            }
        };
        repository.authorize(principal.who()).map_err(denied)?;
        let files = repository::files(&member, &repository).await;
        Ok(BackupLocation::Here(
            repository,
            files.map_err(fault_status)?.into(),
        ))
    }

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
            .extend(crate::admin::vm::san::copy_warning(vm));
        Ok(operation)
    }

    pub(super) async fn vm_backup_list(
        &self,
        principal: &Principal,
        request: VmBackupListRequest,
    ) -> Result<VmBackupListReply, Status> {
        let files = match self.locate(principal, &request.from).await? {
            BackupLocation::Here(_, files) => *files,
            BackupLocation::Elsewhere(mut client) => {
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
            reply.backups = views(principal, &listing, &request, now_ms);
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
            let listing = repository::of_vm(files.clone(), &vm).list(Some(&vm)).await;
            let listing = listing.map_err(backup_status)?;
            let views = views(principal, &listing, &request, now_ms);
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
            BackupLocation::Elsewhere(mut client) => {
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
            BackupLocation::Elsewhere(mut client) => {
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

    pub(super) async fn vm_restore(
        &self,
        principal: &Principal,
        request: VmRestoreRequest,
    ) -> Result<OperationView, Status> {
        let change = parse_change(principal, request.change.clone())?;
        if let Some(operation) = self.started_before(&change)? {
            return Ok(operation);
        }
        if request.from.is_empty() && request.manifest_json.is_empty() {
            return Err(invalid(NO_SOURCE));
        }
        let (from, manifest) = if request.from.is_empty() {
            let manifest = Manifest::parse(&request.backup, request.manifest_json.as_bytes());
            (None, manifest.map_err(backup_status)?)
        } else {
            match self.locate(principal, &request.from).await? {
                BackupLocation::Here(from, files) => (
                    Some(from),
                    checked_manifest(principal, *files, &request.backup).await?,
                ),
                BackupLocation::Elsewhere(mut client) => {
                    return Ok(client
                        .vm_restore(forwarded(principal, request))
                        .await?
                        .into_inner());
                }
            }
        };
        let name = name(
            Some(&request.name)
                .filter(|it| !it.is_empty())
                .unwrap_or(&manifest.vm),
        )?;
        let state = self.admin.cluster_state()?;
        let (mut spec, mut warnings) = restored_spec(&state, &manifest, &name)?;
        if let Some(uuid) = spec.uuid.as_ref().and_then(|uuid| uuid.parse().ok())
            && let Some(cluster) = self.admin.other_owner(&state, uuid).await
        {
            spec::forget_identity(&mut spec);
            warnings.push(format!(
                "a VM of cluster {cluster} has the identity saved in this backup, so {name} gets a new UUID and new MAC addresses"
            ));
        }
        warnings.extend(teams::confine_copy(&state, principal.who(), &mut spec));
        let target = self.copy_of(principal, (name, spec), &request.volume, request.start)?;
        if from.is_none() {
            crate::admin::vm::printable::check(&target.spec, &target.disks, None)?;
        }
        let task = Task::Restore {
            backup: manifest.name,
            from,
            target,
        };
        let operation = self
            .start_or_resume(&change, task, &request.client_key, true)
            .await?;
        Ok(OperationView {
            warnings,
            ..operation
        })
    }
}

/// Reads a manifest, and checks that its files are there with the right lengths.
async fn checked_manifest(
    principal: &Principal,
    files: VolumeFiles,
    backup: &str,
) -> Result<Manifest, Status> {
    let (backup, vm) = parse_backup(backup)?;
    let repository = repository::of_vm(files, vm.as_str());
    let manifest = repository.manifest(backup).await.map_err(backup_status)?;
    if !may_see(principal, &manifest) {
        let name = backup.to_owned();
        return Err(backup_status(BackupError::NotFound { name }));
    }
    let files = repository.files().await.map_err(backup_status)?;
    files.check_files(&manifest).map_err(backup_status)?;
    Ok(manifest)
}

/// The saved specification, adapted to this cluster, and what had to change.
fn restored_spec(
    state: &ClusterState,
    manifest: &Manifest,
    name: &Name,
) -> Result<(VmSpec, Vec<String>), Status> {
    let unreadable = |problem: String| {
        let file = format!("{}.json", manifest.name);
        backup_status(BackupError::Manifest { file, problem })
    };
    let spec = serde_json::from_value(manifest.spec.clone());
    let mut spec: VmSpec = spec.map_err(|error| unreadable(error.to_string()))?;
    if spec.disks.len() != manifest.disks.len() {
        return Err(unreadable(
            "its specification does not match its disks".into(),
        ));
    }
    for (disk, saved) in spec.disks.iter_mut().zip(&manifest.disks) {
        disk.size_bytes = saved.size_bytes;
    }
    spec::infer_uuid(&mut spec);
    let mut warnings = Vec::new();
    // The original may still run in another cluster on the same SAN.
    if spec.san.take().is_some_and(|san| san != Default::default()) {
        warnings.push(format!(
            "{name} is restored without its LUNs and Fibre Channel adapters; once no other VM uses them, attach them with: clusterctl vm set {name} --lun WWID"
        ));
    }
    let macs: Vec<_> = spec.nics.iter().map(|nic| parse_mac(&nic.mac)).collect();
    let original = state.vms.values().find(|vm| {
        let mut nics = vm.spec.nics.iter();
        let has_uuid = spec.uuid == Some(vm.uuid().to_string());
        vm.name != *name && (has_uuid || nics.any(|nic| macs.contains(&parse_mac(&nic.mac))))
    });
    if name.as_str() != manifest.vm {
        spec::forget_identity(&mut spec);
    } else if let Some(original) = original {
        spec::forget_identity(&mut spec);
        warnings.push(format!(
            "{} has the identity saved in this backup, so {name} gets a new UUID and new MAC addresses",
            original.name
        ));
    }
    if let Some(Boot::Disk(boot)) = &mut spec.boot {
        boot.cdroms.retain(|image| {
            let exists = Name::new(image).is_ok_and(|it| state.images.contains_key(&it));
            if !exists {
                warnings.push(format!(
                    "the CD image {image} does not exist, and is ejected"
                ));
            }
            exists
        });
    }
    Ok((spec, warnings))
}
