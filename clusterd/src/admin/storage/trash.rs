//! API calls that list, restore and delete the files in the trash.

use cluster_model::replicated::state::TrashOrigin;
use cluster_model::{ClusterState, Command, LogIndex, TrashCommand};
use proto::admin::{
    Done, TrashEmptyRequest, TrashListReply, TrashListRequest, TrashRestoreRequest, TrashedFile,
};
use tonic::{Code, Status};

use crate::admin::error::{invalid, status};
use crate::admin::principal::Principal;
use crate::admin::service::{AdminService, name, parse_change, volume_named};

impl AdminService {
    /// The trash has a limit on its files, so the reply needs no pages.
    pub(in crate::admin) async fn trash_list(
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
            vm: file.of.clone(),
            reason: match trashed.origin {
                TrashOrigin::DeletedVm { .. } => "vm-deleted",
                TrashOrigin::MovedDisk { .. } => "disk-moved",
                TrashOrigin::DeletedFile => "file-deleted",
            }
            .into(),
            deletion: trashed.deletion.0,
            deleted_at_ms: file.at_ms,
            expires_in_s: retention_s.saturating_sub(trashed.age_s),
        });
        let mut files: Vec<TrashedFile> = files.collect();
        files.sort_by_key(|file| file.deletion);
        Ok(TrashListReply { files, retention_s })
    }

    pub(in crate::admin) async fn trash_restore(
        &self,
        principal: &Principal,
        request: TrashRestoreRequest,
    ) -> Result<Done, Status> {
        let change = parse_change(principal, request.change.clone())?;
        if let Some((index, _)) = self.answered(&change)? {
            return Ok(Done { log_index: index.0 });
        }
        let command = restoration(&*self.cluster_state()?, &request)?;
        let (index, _) = self.propose(&change, Command::Trash(command)).await?;
        Ok(Done { log_index: index.0 })
    }

    pub(in crate::admin) async fn trash_empty(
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
    let disks = state.trash().filter(|(file, trashed)| {
        matches!(trashed.origin, TrashOrigin::DeletedVm { .. })
            && file.of == vm.as_str()
            && [0, trashed.deletion.0].contains(&request.deletion)
    });
    let Some(deletion) = disks.map(|(_, trashed)| trashed.deletion).max() else {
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
        text => name(text)?,
    };
    Ok(TrashCommand::RestoreVm { deletion, name })
}

/// Keeps text that cannot name a file out of the log.
fn check_path(path: &str) -> Result<(), Status> {
    /// The limit of common file systems.
    const NAME_BYTES_MAX: usize = 255;
    match path.is_empty() || path.len() > NAME_BYTES_MAX || path.contains(char::is_control) {
        true => Err(invalid(
            "invalid file name; see: clusterctl volume trash list",
        )),
        false => Ok(()),
    }
}
