//! Finds the block map that must be adopted together with a disk file.

use cluster_model::replicated::level::TEMPLATES;
use cluster_model::replicated::state::split_map_path;
use cluster_model::{ClusterState, VolumeId};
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
