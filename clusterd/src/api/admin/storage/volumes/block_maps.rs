//! Keeps a block map with its disk file when either is adopted or deleted, and notices its loss.

use cluster_model::replicated::level::TEMPLATES;
use cluster_model::replicated::state::split_map_path;
use cluster_model::{ClusterState, VmId, Volume, VolumeId};
use proto::broker::ListedDisk;
use tokio::time::timeout;
use tonic::{Code, Status};

use crate::api::admin::AdminService;
use crate::api::admin::error::status;
use crate::api::admin::principal::Principal;
use crate::api::admin::storage::trash::LISTING_TIMEOUT;

impl AdminService {
    /// Fails if a linked disk has lost its block map or its image. A volume that does not answer causes a warning.
    pub(in crate::api::admin) async fn check_backing_files(
        &self,
        principal: &Principal,
        vm: VmId,
    ) -> Result<(), Status> {
        let state = self.state();
        let Some(vm) = state
            .vms
            .get(&vm)
            .filter(|vm| state.preparation_status(vm).is_none())
        else {
            return Ok(());
        };
        let mut needed = Vec::new();
        for disk in vm.disks.iter().filter(|disk| disk.made) {
            if let (Some(backing), Some(map)) = (&disk.backing, disk.map_file())
                && backing.linked
            {
                let advice = "put that block map back, or restore the VM from a backup";
                needed.push((map.volume, map.path, advice.to_owned()));
                let name = &backing.image;
                let advice = format!(
                    "import the same contents again: clusterctl image import FILE --name {name}"
                );
                needed.extend(
                    state
                        .images
                        .get(name)
                        .map(|it| (it.volume, it.path.clone(), advice)),
                );
            }
        }
        for (volume, path, advice) in needed {
            let Some(volume) = state.volumes.get(&volume) else {
                continue;
            };
            let listing = timeout(LISTING_TIMEOUT, self.file_names(principal, &state, volume));
            let Ok(Ok(names)) = listing.await else {
                let warning = format!("cannot check that {path} exists on {}", volume.name);
                principal.warning.get_or_init(|| warning);
                break;
            };
            if !names.contains(&path) {
                let message = format!(
                    "a disk of {} needs {path}, which is missing from {}; {advice}",
                    vm.name, volume.name
                );
                return Err(status(Code::FailedPrecondition, "E-FAILED", message));
            }
        }
        Ok(())
    }
}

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
