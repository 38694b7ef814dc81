//! Consults the volumes about files that the log may not know: images, and the disks that need them.

use cluster_model::replicated::command::VolumeChange;
use cluster_model::replicated::level::FILE_RECORDS;
use cluster_model::replicated::state::{Contents, FileRecord, split_map_path};
use cluster_model::storage::records::image_reports;
use cluster_model::{ClusterState, Command, Leftover, Name, Sha256, Token, Volume};
use futures::future::join_all;
use proto::admin::{FileState, VolumeFile, VolumeFileLeaveRequest, VolumeFilesReply};
use proto::broker::ListedDisk;
use tokio::time::timeout;
use tonic::{Code, Status};

use super::definition_files::FileSizes;
use super::unreadable;
use crate::api::admin::AdminService;
use crate::api::admin::error::status;
use crate::api::admin::principal::Principal;
use crate::api::admin::storage::trash::LISTING_TIMEOUT;
use crate::resources::host::file_records;
use crate::resources::host::volume_files::VolumeFiles;

fn refuse(message: String) -> Status {
    status(Code::FailedPrecondition, "E-VOLUME", message)
}

/// Whether a file is unknown or kept.
fn is_unused(state: &ClusterState, volume: &Volume, path: &str) -> bool {
    let left = state.leftovers.get(&Leftover::key(volume.id, path));
    state.is_adoptable(volume.id, path) && left.is_none_or(|it| it.trash.is_none())
}

impl AdminService {
    /// Proposes what this node has observed. A failure is only logged.
    pub(in crate::api::admin) async fn report(&self, command: Command) {
        if let Some(member) = self.backend.node().ok().and_then(|node| node.member())
            && member.state().level >= FILE_RECORDS
            && let Err(error) = member.log.propose_own(command).await
        {
            tracing::info!(%error, "cannot report the condition of an image");
        }
    }

    /// Updates the log's view of whether an image's file exists.
    pub(in crate::api::admin) async fn look_for_image(&self, principal: &Principal, name: &Name) {
        let state = self.state();
        if let Some(volume) = state
            .images
            .get(name)
            .and_then(|it| state.volumes.get(&it.volume))
            && let Ok(Ok(names)) =
                timeout(LISTING_TIMEOUT, self.file_names(principal, &state, volume)).await
        {
            for report in image_reports(&state, volume.id, |path| names.contains(path)) {
                self.report(report).await;
            }
        }
    }

    /// Refuses to delete the last image with these contents, the file `path`, while a disk on a reachable volume needs it.
    /// The log checks the disks that it knows, if it also knows the image.
    pub(in crate::api::admin) async fn check_no_disk_needs(
        &self,
        principal: &Principal,
        state: &ClusterState,
        path: &str,
        checksum: Sha256,
    ) -> Result<(), Status> {
        let mut images = state.images.values();
        let is_registered = images.clone().any(|it| it.path == path);
        if images.any(|it| it.path != path && it.content == Some(checksum) && it.fault.is_none()) {
            return Ok(());
        }
        let volumes: Vec<&Volume> = state
            .volumes
            .values()
            .filter(|it| !it.is_device())
            .collect();
        let listings: Vec<_> = volumes
            .iter()
            .map(|volume| timeout(LISTING_TIMEOUT, self.file_names(principal, state, volume)))
            .collect();
        for (volume, names) in volumes.iter().zip(join_all(listings).await) {
            let Ok(Ok(names)) = names else {
                let warning = format!(
                    "cannot search {} for unknown disks that need this image",
                    volume.name
                );
                principal.warning.get_or_init(|| warning);
                continue;
            };
            let maps = names
                .iter()
                .filter(|map| !is_registered || state.is_unknown_file(volume.id, map));
            for (disk, digest) in maps.filter_map(|map| split_map_path(map)) {
                // The disks of another cluster read that cluster's images.
                if checksum.to_string().starts_with(digest)
                    && names.contains(disk)
                    && !self.is_foreign_file(state, volume, disk).await
                {
                    let volume = &volume.name;
                    return Err(refuse(format!(
                        "{disk} on {volume} is incomplete without this image; recover its VM (clusterctl cluster recover --scan {volume}), or delete it (clusterctl volume delete-file {volume} {disk})"
                    )));
                }
            }
        }
        Ok(())
    }

    async fn is_foreign_file(&self, state: &ClusterState, volume: &Volume, path: &str) -> bool {
        let owners = self.file_owners(state, volume).await.unwrap_or_default();
        owners
            .get(path)
            .is_some_and(|record| state.lists_foreign_files(volume.id, record))
    }

    /// Lists the unused files that are images or unfinished copies, for a scan.
    pub(super) async fn described_files(
        &self,
        state: &ClusterState,
        volume: &Volume,
        sizes: &FileSizes,
    ) -> Result<VolumeFilesReply, Status> {
        let files = VolumeFiles::new(&self.backend.broker()?, state, volume);
        let records = file_records::read_all(&files, Default::default()).await;
        let mut reply = VolumeFilesReply::default();
        for (path, record) in records.map_err(|error| unreadable(volume, &error))? {
            match record.contents {
                _ if !sizes.contains_key(&path) || !is_unused(state, volume, &path) => {}
                Contents::Image {
                    name,
                    size_bytes,
                    deleted,
                    ..
                } if !state.is_borrowed(volume.id) => reply.images.push(VolumeFile {
                    path,
                    size_bytes,
                    vm: name.to_string(),
                    token: record.since.0,
                    state: if deleted {
                        FileState::Trashed
                    } else {
                        FileState::Unknown
                    }
                    .into(),
                }),
                Contents::Partial => reply.incomplete.push(path),
                Contents::Image { .. } | Contents::Complete | Contents::Backed(_) => {}
            }
        }
        Ok(reply)
    }

    /// Checks a request to keep or delete a file against its record. Returns the change to propose instead of the usual one.
    pub(super) async fn change_for_record(
        &self,
        principal: &Principal,
        (state, volume): (&ClusterState, &Volume),
        request: &VolumeFileLeaveRequest,
        listed: &[ListedDisk],
    ) -> Result<Option<VolumeChange>, Status> {
        let (path, name) = (request.path.as_str(), &volume.name);
        let find = |path: &str| listed.iter().find(|it| it.path == path);
        let lost_map = split_map_path(path).filter(|_| !request.keep && find(path).is_none());
        let Some(file) = find(lost_map.map_or(path, |(disk, _)| disk)) else {
            return Ok(None);
        };
        let (files, token) = (
            VolumeFiles::new(&self.backend.broker()?, state, volume),
            Token(file.token),
        );
        let forget_map = Some(VolumeChange::ForgetMap {
            disk: file.path.clone(),
        });
        if lost_map.is_some()
            && (state.disk_user(volume.id, path).is_some()
                || state.leftover_with_map(volume.id, path).is_some())
        {
            return Ok(forget_map);
        }
        if !is_unused(state, volume, &file.path) {
            return Ok(None);
        }
        let failed = |error| unreadable(volume, &error);
        let Some(record) = file_records::read(&files, &file.path)
            .await
            .map_err(failed)?
        else {
            return Ok(None);
        };
        match record.contents {
            Contents::Backed(backing)
                if lost_map.is_some()
                    && backing.map_path(&file.path) == path
                    && !self.is_foreign_file(state, volume, &file.path).await =>
            {
                let complete = FileRecord {
                    since: token,
                    contents: Contents::Complete,
                };
                file_records::set(&files, &file.path, Some(&complete))
                    .await
                    .map_err(failed)?;
                Ok(forget_map)
            }
            Contents::Backed(backing)
                if request.keep
                    && !listed.iter().any(|it| {
                        split_map_path(&it.path).is_some_and(|(disk, _)| disk == path)
                    }) =>
            {
                let map = backing.map_path(path);
                Err(refuse(format!(
                    "{path} is incomplete without its block map {map}, which is missing; put that back, or restore the VM from a backup. To use the file without the data of its image: clusterctl volume delete-file {name} {map}"
                )))
            }
            // A file with another token has been a VM's disk since.
            Contents::Image {
                name,
                kind,
                size_bytes,
                checksum,
                ..
            } if lost_map.is_none() && token <= record.since => {
                if !request.keep {
                    return self
                        .check_no_disk_needs(principal, state, path, checksum)
                        .await
                        .map(|()| None);
                }
                if file.size_bytes < size_bytes {
                    return Err(refuse(format!(
                        "{path} is shorter than the image {name} was; import that image again"
                    )));
                }
                Ok(Some(VolumeChange::AdoptImage {
                    name,
                    kind,
                    path: path.to_owned(),
                    size_bytes,
                    token: record.since,
                    checksum,
                }))
            }
            _ => Ok(None),
        }
    }
}
