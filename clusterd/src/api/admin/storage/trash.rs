//! API calls that list, restore and delete the files in the trash.

use std::collections::BTreeSet;
use std::time::Duration;

use cluster_model::replicated::state::TrashOrigin;
use cluster_model::{ClusterState, Command, Leftover, LogIndex, TrashCommand, Vm, Volume};
use proto::admin::{
    Done, Page, TrashEmptyRequest, TrashListReply, TrashListRequest, TrashRestoreRequest,
    TrashedFile, VolumeFilesRequest,
};
use tonic::{Code, Status};

use super::forwarding::forwarded;
use crate::api::admin::error::{invalid, status};
use crate::api::admin::principal::Principal;
use crate::api::admin::service::{AdminService, name, parse_change, volume_named};

/// Limits the delay that an unresponsive volume adds to a restore.
pub(super) const LISTING_TIMEOUT: Duration = Duration::from_secs(5);

impl AdminService {
    /// The trash has a limit on its files, so the reply needs no pages.
    pub(in crate::api::admin) async fn trash_list(
        &self,
        _: &Principal,
        request: TrashListRequest,
    ) -> Result<TrashListReply, Status> {
        let state = self.cluster_state()?;
        let only = match request.volume.as_str() {
            "" => None,
            text => Some(volume_named(&state, text)?.id),
        };
        let retention_s = state.settings.trash_retention_s;
        let files = state.trash();
        let files = files.filter(|(file, _)| only.is_none_or(|only| only == file.volume));
        let files = files.map(|(file, trashed)| TrashedFile {
            volume: state.volume_label(file.volume),
            path: file.path.clone(),
            size_bytes: file.size_bytes,
            vm: vm_name(&state, file).to_owned(),
            reason: match trashed.origin {
                _ if restored_in_place(&state, file).is_some() => "disk-replaced",
                TrashOrigin::DeletedVm { .. } => "vm-deleted",
                TrashOrigin::Snapshot { .. } => "snapshot",
                TrashOrigin::MovedDisk { .. } => "disk-moved",
                TrashOrigin::DeletedFile => "file-deleted",
                TrashOrigin::DeletedImage { .. } => "image-deleted",
            }
            .into(),
            deletion: trashed.deletion.0,
            deleted_at_ms: file.at_ms,
            expires_in_s: trashed.time_left_s(retention_s),
        });
        let mut files: Vec<TrashedFile> = files.collect();
        files.sort_by_key(|file| file.deletion);
        Ok(TrashListReply { files, retention_s })
    }

    pub(in crate::api::admin) async fn trash_restore(
        &self,
        principal: &Principal,
        request: TrashRestoreRequest,
    ) -> Result<Done, Status> {
        let change = parse_change(principal, request.change.clone())?;
        if let Some((index, _)) = self.answered(&change)? {
            return Ok(Done { log_index: index.0 });
        }
        let state = self.cluster_state()?;
        let command = restoration(&state, &request)?;
        self.check_files_exist(principal, &state, &command).await?;
        let (index, _) = self.propose(&change, Command::Trash(command)).await?;
        Ok(Done { log_index: index.0 })
    }

    /// Refuses to restore a file that its volume no longer has.
    ///
    /// A volume that cannot be listed prevents nothing, because the files would otherwise expire during its outage.
    async fn check_files_exist(
        &self,
        principal: &Principal,
        state: &ClusterState,
        command: &TrashCommand,
    ) -> Result<(), Status> {
        let files = restored_files(state, command);
        for volume in state.volumes.values() {
            let wanted = files.iter().filter(|file| file.volume == volume.id);
            let wanted: Vec<&str> = wanted.map(|file| file.path.as_str()).collect();
            if wanted.is_empty() {
                continue;
            }
            let listing = self.file_names(principal, state, volume);
            let Ok(Ok(found)) = tokio::time::timeout(LISTING_TIMEOUT, listing).await else {
                tracing::warn!(volume = %volume.name, "cannot list the volume; restoring its files unchecked");
                continue;
            };
            if let Some(path) = wanted.into_iter().find(|path| !found.contains(*path)) {
                let message = format!(
                    "{path} is missing on volume {}, so nothing was restored; check that the right storage is at {}. If the file is lost, restore the VM from a backup, or its other disks one by one: clusterctl volume trash restore VOLUME FILE",
                    volume.name, volume.url
                );
                return Err(status(Code::NotFound, "E-NOTFOUND", message));
            }
        }
        Ok(())
    }

    /// Lists a volume's disk files through a node that reaches it.
    pub(super) async fn file_names(
        &self,
        principal: &Principal,
        state: &ClusterState,
        volume: &Volume,
    ) -> Result<BTreeSet<String>, Status> {
        let Some(mut client) = self.node_for_volume(state, volume)? else {
            let disks = self.disks_on(state, volume).await?;
            return Ok(disks.into_iter().map(|disk| disk.path).collect());
        };
        let (mut names, mut page) = (BTreeSet::new(), Page::default());
        loop {
            let request = VolumeFilesRequest {
                name: volume.name.to_string(),
                page: Some(page.clone()),
                definitions: false,
                ..Default::default()
            };
            let request = forwarded(principal, request);
            let reply = client.volume_files(request).await?.into_inner();
            names.extend(reply.files.into_iter().map(|file| file.path));
            if reply.next_page.is_empty() {
                return Ok(names);
            }
            page.token = reply.next_page;
        }
    }

    pub(in crate::api::admin) async fn trash_empty(
        &self,
        principal: &Principal,
        request: TrashEmptyRequest,
    ) -> Result<Done, Status> {
        let change = parse_change(principal, request.change)?;
        if let Some((index, _)) = self.answered(&change)? {
            return Ok(Done { log_index: index.0 });
        }
        request.path.as_deref().map(check_path).transpose()?;
        let command = TrashCommand::Empty {
            volume: volume_named(&*self.cluster_state()?, &request.volume)?.id,
            through: LogIndex(match request.through {
                0 => u64::MAX,
                through => through,
            }),
            path: request.path,
        };
        let (index, _) = self.propose(&change, Command::Trash(command)).await?;
        Ok(Done { log_index: index.0 })
    }
}

/// The VM whose disk a file was, until a restore in place replaced it.
fn restored_in_place<'s>(state: &'s ClusterState, file: &Leftover) -> Option<&'s Vm> {
    match &file.trash.as_ref()?.origin {
        TrashOrigin::DeletedVm { vm, .. } => state.vms.get(vm),
        _ => None,
    }
}

fn vm_name<'s>(state: &'s ClusterState, file: &'s Leftover) -> &'s str {
    if let Some(TrashOrigin::DeletedImage { name, .. }) = file.deletion().map(|it| &it.origin) {
        return name.as_str();
    }
    restored_in_place(state, file).map_or(file.of.as_str(), |vm| vm.name.as_str())
}

fn restoration(
    state: &ClusterState,
    request: &TrashRestoreRequest,
) -> Result<TrashCommand, Status> {
    let names_vm = !request.vm.is_empty() || request.deletion != 0 || !request.new_name.is_empty();
    if names_vm != (request.volume.is_empty() && request.path.is_empty()) {
        return Err(invalid("specify either `vm`, or `volume` and `path`"));
    }
    if !names_vm {
        check_path(&request.path)?;
        return Ok(TrashCommand::RestoreFile {
            volume: volume_named(state, &request.volume)?.id,
            path: request.path.clone(),
        });
    }
    let vm = name(&request.vm)?;
    let disks = state.deletions().filter(|(file, trashed)| {
        matches!(trashed.origin, TrashOrigin::DeletedVm { .. })
            && vm_name(state, file) == vm.as_str()
            && [0, trashed.deletion.0].contains(&request.deletion)
    });
    let Some((file, trashed)) = disks.max_by_key(|(_, trashed)| trashed.deletion) else {
        let which = match request.deletion {
            0 => String::new(),
            deletion => format!(" from deletion {deletion}"),
        };
        let message =
            format!("the trash has no deleted VM {vm}{which}; see: clusterctl volume trash list");
        return Err(status(Code::NotFound, "E-NOTFOUND", message));
    };
    let name = match request.new_name.as_str() {
        "" => vm,
        _ if restored_in_place(state, file).is_some() => {
            return Err(invalid(format!(
                "these disks can return only to {vm}; for another VM, restore them one by one"
            )));
        }
        text => name(text)?,
    };
    let deletion = trashed.deletion;
    Ok(TrashCommand::RestoreVm { deletion, name })
}

/// The recorded files that a restore needs. The log refuses a restore that lacks a record.
fn restored_files<'s>(state: &'s ClusterState, command: &TrashCommand) -> Vec<&'s Leftover> {
    let record = |volume, path: &str| state.leftovers.get(&Leftover::key(volume, path));
    match command {
        TrashCommand::RestoreFile { volume, path } => {
            Vec::from_iter(record(*volume, path).filter(|file| file.trash.is_some()))
        }
        TrashCommand::RestoreVm { deletion, .. } => {
            let disks = state
                .deletions()
                .find_map(|(_, trashed)| match &trashed.origin {
                    TrashOrigin::DeletedVm { definition, .. } if trashed.deletion == *deletion => {
                        Some(&definition.disks)
                    }
                    _ => None,
                });
            let disks = disks.into_iter().flatten().filter(|disk| disk.made);
            disks
                .filter_map(|disk| record(disk.volume, &disk.path))
                .collect()
        }
        _ => Vec::new(),
    }
}

/// Keeps text that cannot name a file out of the log.
fn check_path(path: &str) -> Result<(), Status> {
    /// The limit of common file systems.
    const NAME_BYTES_MAX: usize = 255;
    if path.is_empty() || path.len() > NAME_BYTES_MAX || path.contains(char::is_control) {
        Err(invalid(
            "invalid file name; see: clusterctl volume trash list",
        ))
    } else {
        Ok(())
    }
}
