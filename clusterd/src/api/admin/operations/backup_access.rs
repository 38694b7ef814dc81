//! Finds the node that reaches a backup, and opens the backup for a caller who may read it.

use cluster_model::operations::Repository;
use cluster_model::{ClusterState, Name, NodeId, Vm};
use tonic::{Code, Status};
use vm_backup::{BackupError, BackupKey, KeyError, Manifest};

use super::{OperationsService, denied};
use crate::api::admin::Principal;
use crate::api::admin::error::{invalid, status};
use crate::api::admin::service::volume_named;
use crate::api::admin::storage::disk_parts::fault_status;
use crate::resources::host::volume_files::VolumeFiles;
use crate::tasks::operations::{keys, repository};

const NO_SOURCE: &str = "`from` must name the volume that holds the backups";

/// The result of opening a backup.
pub(in crate::api::admin) enum BackupAccess {
    Here(Box<OpenBackup>),
    /// The node to forward the request to.
    Elsewhere(NodeId),
}

/// A backup whose files are complete, and whose key is known.
pub(in crate::api::admin) struct OpenBackup {
    pub from: Repository,
    /// Reads the backup's disks, and decrypts them.
    pub repository: vm_backup::Repository,
    /// The manifest, with the whole specification.
    pub manifest: Manifest,
    /// The key that came with the request, if the backup needs it.
    pub given_key: Option<BackupKey>,
}

/// The node that serves a request about a repository.
pub(super) enum BackupLocation {
    Here(Repository, Box<VolumeFiles>),
    Elsewhere(NodeId),
}

impl OperationsService {
    pub(super) async fn locate(
        &self,
        principal: &Principal,
        from: &str,
    ) -> Result<BackupLocation, Status> {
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
                Some(node) => return Ok(BackupLocation::Elsewhere(node)),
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

    /// Checks the caller's access to a backup, the lengths of its files, and the key. If `backup_key` is empty, an
    /// encrypted backup needs a stored key.
    pub(in crate::api::admin) async fn open_backup(
        &self,
        principal: &Principal,
        (from, backup): (&str, &str),
        backup_key: &str,
    ) -> Result<BackupAccess, Status> {
        let given = Some(backup_key).filter(|text| !text.is_empty());
        let given = given.map(parse_key).transpose()?;
        let (from, files) = match self.locate(principal, from).await? {
            BackupLocation::Here(from, files) => (from, *files),
            BackupLocation::Elsewhere(node) => return Ok(BackupAccess::Elsewhere(node)),
        };
        let (backup, vm) = parse_backup(backup)?;
        let repository = repository::of_vm(files, vm.as_str());
        let manifest = repository.manifest(backup).await.map_err(backup_status)?;
        if !may_see(principal, &self.admin.state(), &manifest) {
            let name = backup.to_owned();
            return Err(backup_status(BackupError::NotFound { name }));
        }
        let files = repository.files().await.map_err(backup_status)?;
        files.check_files(&manifest).map_err(backup_status)?;
        let given_key = given.filter(|_| manifest.key_id().is_some());
        let key = match given_key.clone() {
            Some(key) => Some(key),
            None => {
                let member = self.member()?;
                let stored = keys::of_backup(&member, &manifest, None).await;
                stored.map_err(fault_status)?
            }
        };
        Ok(BackupAccess::Here(Box::new(OpenBackup {
            from,
            manifest: manifest.decrypted(key.as_ref()).map_err(key_status)?,
            repository: repository.with_key(key),
            given_key,
        })))
    }
}

pub(super) fn parse_key(text: &str) -> Result<BackupKey, Status> {
    let malformed = |error: KeyError| status(Code::InvalidArgument, "E-KEY", error.to_string());
    text.parse().map_err(malformed)
}

pub(super) fn key_status(error: KeyError) -> Status {
    fault_status(error.into())
}

pub(super) fn backup_status(error: BackupError) -> Status {
    fault_status(error.into())
}

/// A backup's name, which may be given with `.json`, and the name of its VM.
pub(super) fn parse_backup(text: &str) -> Result<(&str, Name), Status> {
    let backup = text.strip_suffix(".json").unwrap_or(text);
    let vm = vm_backup::split_name(backup).and_then(|(vm, _)| Name::new(vm).ok());
    let vm = vm.ok_or_else(|| {
        invalid(format!("`{text}` is not the name of a backup, such as db-20261224020000123; list them: clusterctl backup list --volume VOLUME"))
    })?;
    Ok((backup, vm))
}

/// A backup belongs to the teams that had its VM at the time, and to those that have it now.
pub(super) fn may_see(principal: &Principal, state: &ClusterState, manifest: &Manifest) -> bool {
    had_vm(principal, manifest) || current_vm(state, manifest).is_some_and(|vm| principal.sees(vm))
}

/// Whether the tags that a backup has saved are within the caller's scope.
pub(super) fn had_vm(principal: &Principal, manifest: &Manifest) -> bool {
    let tags = manifest.spec["tags"].as_array().into_iter().flatten();
    let mut tags = tags.filter_map(|tag| Name::new(tag.as_str()?).ok());
    principal
        .narrowed_to()
        .is_none_or(|own| tags.any(|tag| own.contains(&tag)))
}

pub(super) fn current_vm<'s>(state: &'s ClusterState, manifest: &Manifest) -> Option<&'s Vm> {
    let uuid = manifest.spec["uuid"].as_str()?.parse().ok()?;
    state.vm_of_backup(uuid, manifest.origin.as_deref()?, manifest.taken_at_ms())
}
