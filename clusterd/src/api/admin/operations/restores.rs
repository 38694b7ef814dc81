//! Starts restores of VM backups, as a new VM or in place.

use cluster_model::operations::{RestoreOptions, Task};
use cluster_model::{ClusterState, Name, SnapshotKind, Vm, counted, parse_mac};
use proto::admin::vm_spec::Boot;
use proto::admin::{OperationView, VmRestoreRequest, VmSpec};
use tonic::Status;
use vm_backup::{BackupError, Manifest};

use super::backup_access::{BackupAccess, backup_status, current_vm, had_vm, key_status};
use super::isolation::isolate;
use super::{OperationsService, forwarded, spec_of};
use crate::api::admin::Principal;
use crate::api::admin::access::teams;
use crate::api::admin::error::invalid;
use crate::api::admin::service::{name, parse_change, vm_named};
use crate::api::admin::vm::spec;

impl OperationsService {
    pub(super) async fn vm_restore(
        &self,
        principal: &Principal,
        request: VmRestoreRequest,
    ) -> Result<OperationView, Status> {
        let change = parse_change(principal, request.change.clone())?;
        if let Some(operation) = self.started_before(&change)? {
            return Ok(operation);
        }
        if request.skip_space_check {
            principal.require_admin("skip the space check")?;
        }
        let is_upload = request.from.is_empty() && !request.manifest_json.is_empty();
        let (from, manifest, key) = if is_upload {
            // The client decrypts what it uploads.
            let manifest = Manifest::parse(&request.backup, request.manifest_json.as_bytes());
            let manifest = manifest.map_err(backup_status)?.decrypted(None);
            (None, manifest.map_err(key_status)?, None)
        } else {
            let backup = (request.from.as_str(), request.backup.as_str());
            let access = self
                .open_backup(principal, backup, &request.backup_key)
                .await?;
            match access {
                BackupAccess::Here(open) => (Some(open.from), open.manifest, open.given_key),
                BackupAccess::Elsewhere(node) => {
                    let mut client = self.client_of(node)?;
                    let reply = client.vm_restore(forwarded(principal, request)).await?;
                    return Ok(reply.into_inner());
                }
            }
        };
        let given_name = Some(&request.name).filter(|it| !it.is_empty());
        let mut name = name(given_name.unwrap_or(&manifest.vm))?;
        let state = self.admin.cluster_state()?;
        let mut options = RestoreOptions {
            skips_space_check: request.skip_space_check,
            ..RestoreOptions::default()
        };
        let (spec, warnings) = if request.in_place {
            let vm = vm_named(principal, &state, name.as_str())?;
            (options.replaces, name) = (Some(vm.id), vm.name.clone());
            let (mut spec, warnings) = replacing_spec(&state, &manifest, vm, given_name.is_some())?;
            // The VM keeps all its tags, whichever the request may name.
            let _ = teams::confine_copy(&state, principal.who(), &mut spec);
            (spec, warnings)
        } else {
            self.new_spec(
                principal,
                &state,
                &manifest,
                &name,
                request.connect,
                &mut options,
            )
            .await?
        };
        let target = self
            .admin
            .copy_of(principal, (name, spec), &request.volume, request.start)?;
        if from.is_none() {
            crate::api::admin::vm::printable::check(&target.spec, &target.disks, None)?;
        }
        options.key = key
            .map(|key| self.seal_key(&key).map(Box::new))
            .transpose()?;
        // The files of a chain may overlap, so only the largest is sure to be needed.
        let largest = |disk: &vm_backup::DiskBackup| {
            disk.bases
                .iter()
                .filter_map(|it| it.file_bytes)
                .fold(disk.copied_bytes, u64::max)
                .min(disk.size_bytes)
        };
        let data_bytes: Vec<u64> = manifest.disks.iter().map(largest).collect();
        let task = Task::Restore {
            backup: manifest.name,
            from,
            target,
            options,
        };
        if !request.skip_space_check {
            self.check_incoming(&change, &task, &data_bytes, &request.client_key)
                .await?;
        }
        let operation = self
            .start_or_resume(&change, task, &request.client_key, true)
            .await?;
        Ok(OperationView {
            warnings,
            ..operation
        })
    }

    /// The specification of a new VM, and what had to change.
    async fn new_spec(
        &self,
        principal: &Principal,
        state: &ClusterState,
        manifest: &Manifest,
        name: &Name,
        connect: bool,
        options: &mut RestoreOptions,
    ) -> Result<(VmSpec, Vec<String>), Status> {
        let (mut spec, mut warnings) = restored_spec(principal, state, manifest, name)?;
        let holder = self.holder_of_identity(state, &spec, name).await;
        let is_renamed = name.as_str() != manifest.vm;
        if is_renamed || holder.is_some() {
            spec::forget_identity(&mut spec);
        }
        if let Some(holder) = holder.as_ref().filter(|_| !is_renamed) {
            warnings.push(format!(
                "{holder} has the identity saved in this backup, so {name} gets a new UUID and new MAC addresses"
            ));
        }
        // The VM has changed teams since the backup.
        if !had_vm(principal, manifest)
            && let Some(vm) = current_vm(state, manifest).filter(|vm| principal.sees(vm))
        {
            spec.tags = vm.spec.tags.iter().map(Name::to_string).collect();
        }
        // A VM with the original's name may have replaced it under a new identity, unless it is another team's.
        let is_ours = |tag: &Name| spec.tags.iter().any(|it| it == tag.as_str());
        let successor = Name::new(&manifest.vm)
            .ok()
            .and_then(|it| state.vm_named(&it))
            .filter(|vm| {
                let mut tags = vm.spec.tags.iter();
                tags.clone().any(is_ours) || !tags.any(|tag| state.is_team_tag(tag))
            });
        if !connect && (holder.is_some() || successor.is_some()) {
            let original = current_vm(state, manifest).or(successor);
            options.copy_of = original
                .filter(|_| state.level >= cluster_model::replicated::level::SAFE_DEFAULTS)
                .map(|vm| vm.id);
            warnings.extend(isolate(state, name, &mut spec));
            if options.copy_of.is_some() && !state.operations.schedules.is_empty() {
                warnings.push(format!(
                    "as a disconnected copy, {name} is backed up only by schedules that name it"
                ));
            }
        }
        warnings.extend(teams::confine_copy(state, principal.who(), &mut spec));
        Ok((spec, warnings))
    }

    /// Names the VM, here or in a cluster that shares a volume, that has the saved UUID or one of the MAC addresses.
    async fn holder_of_identity(
        &self,
        state: &ClusterState,
        saved: &VmSpec,
        name: &Name,
    ) -> Option<String> {
        let macs: Vec<_> = saved.nics.iter().map(|nic| parse_mac(&nic.mac)).collect();
        let original = state.vms.records().find(|vm| {
            let mut nics = vm.spec.nics.iter();
            let has_uuid = saved.uuid == Some(vm.uuid().to_string());
            vm.name != *name && (has_uuid || nics.any(|nic| macs.contains(&parse_mac(&nic.mac))))
        });
        if let Some(original) = original {
            return Some(original.name.to_string());
        }
        let uuid = saved.uuid.as_ref()?.parse().ok()?;
        let cluster = self.admin.other_owner(state, uuid).await?;
        Some(format!("a VM of cluster {cluster}"))
    }
}

/// The specification in a manifest.
fn saved_spec(manifest: &Manifest) -> Result<VmSpec, Status> {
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
    Ok(spec)
}

/// The saved hardware for an existing VM, and warnings. The log takes everything else from the VM when it switches, so
/// the saved values of those fields must not cause a refusal. `is_named` means that the caller has chosen the VM.
fn replacing_spec(
    state: &ClusterState,
    manifest: &Manifest,
    vm: &Vm,
    is_named: bool,
) -> Result<(VmSpec, Vec<String>), Status> {
    let (name, current, mut spec) = (&vm.name, spec_of(state, vm), saved_spec(manifest)?);
    let mut warnings = Vec::new();
    if let Some(disk) = manifest.excluded_disks().first() {
        return Err(invalid(format!(
            "disk {disk} was excluded from {}, so a restore in place would erase it; restore the backup as a new VM",
            manifest.name
        )));
    }
    if spec.uuid.is_some() && spec.uuid != Some(vm.uuid().to_string()) {
        let problem = format!("{} is the backup of another VM than {name}", manifest.name);
        if !is_named {
            return Err(invalid(format!(
                "{problem}, which had the same name; name the VM to restore explicitly"
            )));
        }
        warnings.push(problem);
    }
    let snapshots = vm.snapshots.iter();
    let snapshots = snapshots.filter(|it| it.keeps == SnapshotKind::Contents && !it.deleted);
    if let count @ 1.. = snapshots
        .filter(|it| !it.temporary && (it.replica.is_none() || it.point().is_some()))
        .count()
        && state.level < cluster_model::replicated::level::SAFE_DEFAULTS
    {
        let snapshots = counted(count, "snapshot");
        warnings.push(format!(
            "the restore deletes {snapshots} of {name} when it succeeds"
        ));
    }
    if state.settings.trash_retention_s == 0 {
        warnings.push(format!(
            "the trash is off, so the replaced disks of {name} stay on their volumes until you delete them"
        ));
    }
    let volumes = vm
        .disks
        .iter()
        .filter_map(|disk| state.volumes.get(&disk.volume));
    let volumes: Vec<_> = volumes.filter(|volume| !volume.is_device()).collect();
    for (number, disk) in spec.disks.iter_mut().enumerate() {
        if let Some(volume) = volumes.get(number).or(volumes.first()) {
            disk.volume = volume.name.to_string();
        }
    }
    if let Some(Boot::Disk(boot)) = &mut spec.boot {
        boot.cloud_init = None;
        boot.cdroms.clear();
    }
    let spec = VmSpec {
        uuid: current.uuid,
        tags: current.tags,
        nics: current.nics,
        nic_slots: current.nic_slots,
        priority: Some(0),
        scheduling: None,
        san: None,
        ..spec
    };
    Ok((spec, warnings))
}

/// The saved specification, adapted to this cluster, and what had to change.
fn restored_spec(
    principal: &Principal,
    state: &ClusterState,
    manifest: &Manifest,
    name: &Name,
) -> Result<(VmSpec, Vec<String>), Status> {
    let mut spec = saved_spec(manifest)?;
    let mut warnings = Vec::new();
    for disk in manifest.excluded_disks() {
        warnings.push(format!(
            "disk {disk} was excluded from this backup, and is restored blank"
        ));
    }
    // The original may still run in another cluster on the same SAN.
    if spec.san.take().is_some_and(|san| san != Default::default()) {
        warnings.push(format!(
            "{name} is restored without its LUNs and Fibre Channel adapters; once no other VM uses them, attach them with: clusterctl vm set {name} --lun WWID"
        ));
    }
    if let Some(Boot::Disk(boot)) = &mut spec.boot {
        boot.cdroms.retain(|image| {
            let exists = Name::new(image).is_ok_and(|it| state.images.contains_key(&it))
                && state.offers_image(principal.who(), image);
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
