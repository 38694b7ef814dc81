//! Keeps a block map with its disk file when either is adopted or deleted.

use cluster_model::replicated::level::TEMPLATES;
use cluster_model::replicated::state::split_map_path;
use cluster_model::{ClusterState, Volume, VolumeId};
use proto::broker::ListedDisk;
use tonic::{Code, Status};

use crate::admin::error::status;

/// Returns the map of the unknown file `path`. An earlier level would take that file for complete, and is refused.
pub(super) fn map_to_adopt(
    state: &ClusterState,
    volume: VolumeId,
    path: &str,
    files: &[ListedDisk],
) -> Result<Option<ListedDisk>, Status> {
    let is_its_map = |file: &&ListedDisk| {
        split_map_path(&file.path).is_some_and(|(disk, _)| disk == path)
            && state.is_unknown_file(volume, path)
            && state.is_unknown_file(volume, &file.path)
    };
    let map = files.iter().find(is_its_map).cloned();
    if map.is_some() && state.level < TEMPLATES {
        let message = format!(
            "{path} is incomplete without its image, which needs format level 4; finalize the upgrade first"
        );
        return Err(status(Code::FailedPrecondition, "E-VOLUME", message));
    }
    Ok(map)
}

/// Refuses to delete a map apart from its disk, in the cases that depend on the volume's `files`. The log checks the rest.
pub(super) fn check_deletion(
    state: &ClusterState,
    volume: &Volume,
    path: &str,
    files: &[ListedDisk],
) -> Result<(), Status> {
    let Some((disk, _)) = split_map_path(path) else {
        return Ok(());
    };
    let exists = files.iter().any(|file| file.path == disk);
    if exists && state.is_unknown_file(volume.id, disk) {
        let message = format!("{path} is the block map of {disk}, and is deleted with that disk");
        return Err(status(Code::FailedPrecondition, "E-VOLUME", message));
    }
    // `volume files` omits a missing disk, so the administrator could not guess this step.
    let recorded = state.leftover_with_map(volume.id, path);
    if !exists && recorded.is_some_and(|it| it.keep && it.trash.is_none()) {
        let message = format!(
            "{path} is the block map of the kept disk {disk}, which is missing; to give up both, run: clusterctl volume delete-file {} {disk}",
            volume.name
        );
        return Err(status(Code::InvalidArgument, "E-SPEC", message));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backed_disk_is_not_adopted_below_level_4() {
        let files = [ListedDisk {
            path: "web.raw.0123456789abcdef.fill".into(),
            ..Default::default()
        }];
        let adopt = |level, path| {
            let state = ClusterState {
                level,
                ..ClusterState::default()
            };
            map_to_adopt(&state, VolumeId(1), path, &files).map_err(|status| status.code())
        };
        assert_eq!(adopt(3, "web.raw"), Err(Code::FailedPrecondition));
        assert_eq!(adopt(3, "db.raw"), Ok(None));
        assert_eq!(adopt(4, "web.raw"), Ok(Some(files[0].clone())));
    }
}
