//! API calls that list, adopt and delete the files on a volume.

use std::collections::BTreeSet;

use cluster_model::remote::RemoteCommand;
use cluster_model::storage::trash::Deletion;
use cluster_model::{ClusterState, Command, Token, Volume};
use proto::admin::{
    Done, FileState, Page, VolumeFileLeaveRequest, VolumeFilesReply, VolumeFilesRequest,
};
use proto::broker::{ListDisksRequest, ListedDisk};
use tonic::{Code, Status};

use super::{block_maps, broker_failed, definition_files, forwarded, unreadable};
use crate::api::admin::error::status;
use crate::api::admin::principal::Principal;
use crate::api::admin::service::{AdminService, parse_change, volume_named};
use crate::api::admin::{page, views};
use crate::resources::host::volume_files::VolumeFiles;
use crate::resources::host::{broker, definitions};

/// Pages are large, because each one lists all files on the server and entries are small.
const FILES_MAX: usize = 10_000;
/// Definitions on a page. Each may hold 32 KiB of cloud-init text, and clients accept 4 MiB.
const DEFINITIONS_MAX: usize = 50;

impl AdminService {
    pub(in crate::api::admin) async fn volume_files(
        &self,
        principal: &Principal,
        request: VolumeFilesRequest,
    ) -> Result<VolumeFilesReply, Status> {
        let state = self.cluster_state()?;
        let volume = volume_named(&state, &request.name)?;
        if request.measure {
            return self.measure_here(&state, volume, &request.paths).await;
        }
        if let Some(mut other) = self.node_for_volume(&state, volume)? {
            let reply = other.volume_files(forwarded(principal, request)).await?;
            return Ok(reply.into_inner());
        }
        if request.definitions {
            return self
                .orphaned_definitions(&state, volume, request.page)
                .await;
        }
        let mut disks = self.disks_on(&state, volume).await?;
        let state_of = |disk: &ListedDisk| views::volume_file(&state, volume, disk).state();
        let is_unused =
            |disk: &ListedDisk| matches!(state_of(disk), FileState::Unknown | FileState::Kept);
        if disks.iter().any(is_unused) {
            let owners = self.file_owners(&state, volume).await?;
            disks.retain(|disk| match owners.get(&disk.path) {
                Some(record) => !is_unused(disk) || !state.lists_foreign_files(volume.id, record),
                // On a shared volume, an unknown file may be another cluster's.
                None => !state.is_shared(volume.id) || state_of(disk) != FileState::Unknown,
            });
        }
        disks.sort_unstable_by(|one, other| one.path.cmp(&other.path));
        let disks = disks.into_iter().map(|disk| (disk.path.clone(), disk));
        let (disks, next_page) = page::cut(request.page, FILES_MAX, disks)?;
        let views = disks
            .iter()
            .map(|disk| views::volume_file(&state, volume, disk));
        Ok(VolumeFilesReply {
            files: views.collect(),
            next_page,
            ..VolumeFilesReply::default()
        })
    }

    /// The definitions on a volume whose VMs this cluster does not have.
    async fn orphaned_definitions(
        &self,
        state: &ClusterState,
        volume: &Volume,
        page: Option<Page>,
    ) -> Result<VolumeFilesReply, Status> {
        if volume.is_device() {
            return Ok(VolumeFilesReply::default());
        }
        let broker = self.backend.broker()?;
        let failed = |error| unreadable(volume, &error);
        let mut stored: definition_files::Definitions =
            definitions::read_all(&VolumeFiles::new(&broker, state, volume))
                .await
                .map_err(failed)?;
        let files = definition_files::file_sizes(&broker, state, volume)
            .await
            .map_err(failed)?;
        for definition in stored.values_mut() {
            definition.follow_identity(state, volume, &files);
        }
        let unattached = definition_files::unattached(state, volume, &stored, &files);
        let described = self.described_files(state, volume, &files).await?;
        let own = definition_files::wanted(state, volume);
        stored.retain(|name, stored| {
            !own.contains_key(name) && stored.is_needed(state, volume, &files)
        });
        let mut other_owners = BTreeSet::new();
        stored.retain(|_, stored| match &stored.owner {
            Some(record) if state.is_own(record) => true,
            Some(record) => {
                other_owners.insert(state.remotes.label(&record.cluster));
                false
            }
            None => !state.is_shared(volume.id),
        });
        // Such a VM may have no disk on this volume in its record.
        let existing = definition_files::existing_vms(state);
        stored.retain(|name, _| !existing.contains_key(name));
        let (stored, next_page) = page::cut(page, DEFINITIONS_MAX, stored)?;
        let mut listings = [(volume.name.clone(), files)].into();
        let mut definitions = Vec::new();
        for stored in stored {
            definitions.push(stored.view(&broker, state, &mut listings).await);
        }
        Ok(VolumeFilesReply {
            files: Vec::new(),
            next_page,
            definitions,
            other_owners: other_owners.into_iter().collect(),
            unattached,
            ..described
        })
    }

    pub(in crate::api::admin) async fn volume_file_leave(
        &self,
        principal: &Principal,
        request: VolumeFileLeaveRequest,
    ) -> Result<Done, Status> {
        let change = parse_change(principal, request.change.clone())?;
        if let Some((index, _)) = self.answered(&change)? {
            return Ok(Done { log_index: index.0 });
        }
        if request.keep && request.purge {
            return Err(crate::api::admin::error::invalid(
                "`purge` and `keep` cannot be combined",
            ));
        }
        let state = self.cluster_state()?;
        let volume = volume_named(&state, &request.volume)?;
        if let Some(mut other) = self.node_for_volume(&state, volume)? {
            let request = forwarded(principal, request);
            return Ok(other.volume_file_leave(request).await?.into_inner());
        }
        let disks = self.disks_on(&state, volume).await?;
        if let Some(found) = self
            .change_for_record(principal, (&state, volume), &request, &disks)
            .await?
        {
            let (index, _) = self
                .propose(
                    &change,
                    Command::Volume {
                        volume: volume.id,
                        change: found,
                    },
                )
                .await?;
            return Ok(Done { log_index: index.0 });
        }
        // A recovered state may list a file that has been deleted since, and whose name stays reserved.
        let recorded = state
            .leftovers
            .values()
            .filter(|it| it.volume == volume.id && !request.keep);
        let recorded = recorded.map(|file| ListedDisk {
            path: file.path.clone(),
            size_bytes: file.size_bytes,
            token: file.token.0,
        });
        let foreign = if request.keep && volume.capabilities().has_account {
            self.foreign_disk(&state, volume, &request.path).await
        } else {
            None
        };
        if !request.keep {
            block_maps::check_deletion(&state, volume, &request.path, &disks)?;
        }
        let map = block_maps::map_to_adopt(&state, volume.id, &request.path, &disks)?;
        let Some(disk) = disks
            .into_iter()
            .chain(recorded)
            .chain(foreign)
            .find(|disk| disk.path == request.path)
        else {
            return Err(status(
                Code::NotFound,
                "E-NOTFOUND",
                format!(
                    "there is no disk file {} on {}; see: clusterctl volume files {}",
                    request.path, volume.name, volume.name
                ),
            ));
        };
        let record = self.file_owners(&state, volume).await?.remove(&disk.path);
        let (path, size_bytes, token) = (disk.path, disk.size_bytes, Token(disk.token));
        let is_unknown = state.is_unknown_file(volume.id, &path);
        let deleted = record.as_ref().filter(|_| !request.keep);
        if let Some(why) = deleted.and_then(|record| state.deletion_dispute(record)) {
            let message = format!("cannot delete {path}: {why}");
            return Err(status(Code::FailedPrecondition, "E-REMOTE", message));
        }
        // A disk without its block map would count as complete, so the map is adopted first.
        if let Some(map) = map.filter(|_| {
            !record
                .as_ref()
                .is_some_and(|it| state.lists_foreign_files(volume.id, it))
        }) {
            let (volume, path, size_bytes) = (volume.id, map.path, map.size_bytes);
            let token = Token(map.token);
            let adopt: Command = match record.as_ref().filter(|_| state.is_shared(volume)) {
                Some(record) => RemoteCommand::AdoptFile {
                    volume,
                    path,
                    size_bytes,
                    token,
                    since: record.since,
                }
                .into(),
                None => Command::LeaveFile {
                    volume,
                    path,
                    size_bytes,
                    token,
                    keep: true,
                },
            };
            self.propose_part(&change, "map", adopt).await?;
        }
        if !request.keep && !request.purge {
            let deletion = Deletion::of_file(&state, volume.id, &path);
            self.check_deletion(principal, &path, deletion).await?;
        }
        match record {
            Some(record) if state.lists_foreign_files(volume.id, &record) => {
                let message = format!(
                    "{path} on {} belongs to another cluster, {}; if that is permanently gone: clusterctl cluster recover --scan {0} --from {1}",
                    volume.name,
                    state.remotes.label(&record.cluster)
                );
                return Err(status(Code::FailedPrecondition, "E-REMOTE", message));
            }
            // `LeaveFile` would refuse the file, or leave the token counter below the record.
            Some(record)
                if is_unknown
                    && (state.is_shared(volume.id)
                        || (request.keep && record.since > state.token_last)) =>
            {
                let adopt = RemoteCommand::AdoptFile {
                    volume: volume.id,
                    path: path.clone(),
                    size_bytes,
                    token,
                    since: record.since,
                };
                if request.keep {
                    let (index, _) = self.propose(&change, adopt.into()).await?;
                    return Ok(Done { log_index: index.0 });
                }
                self.propose_part(&change, "adopt", adopt.into()).await?;
            }
            _ => {}
        }
        let command = Command::LeaveFile {
            volume: volume.id,
            path: path.clone(),
            size_bytes,
            token,
            keep: request.keep,
        };
        let (index, _) = self.propose(&change, command).await?;
        if request.purge {
            self.purge_file(&change, (volume.id, path), index).await?;
        }
        Ok(Done { log_index: index.0 })
    }

    pub(in crate::api::admin::storage) async fn disks_on(
        &self,
        state: &ClusterState,
        volume: &Volume,
    ) -> Result<Vec<ListedDisk>, Status> {
        let broker = self.backend.broker()?;
        let request = ListDisksRequest {
            volume: Some(broker::volume(state, volume, broker.relays())),
        };
        let listed = broker.list_disks(request).await;
        listed.map_err(|error| broker_failed(&error))
    }
}
