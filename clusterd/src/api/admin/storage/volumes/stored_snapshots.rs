//! Gives a VM that is recreated from its stored definition its replica, and the snapshots that are beside its disks.

use std::collections::BTreeMap;

use cluster_model::access::Role;
use cluster_model::operations::NewVm;
use cluster_model::replicated::command::VolumeChange;
use cluster_model::replicated::level::FILE_RECORDS;
use cluster_model::storage::stored_history::FoundFiles;
use cluster_model::{Command, DiskSource, Token};
use proto::admin::{VmCreateRequest, VmReply};
use tonic::{Code, Status};

use super::definition_files::{Stored, listed_files};
use super::{forwarded, unreadable, volume_named};
use crate::api::admin::AdminService;
use crate::api::admin::error::status;
use crate::api::admin::principal::Principal;
use crate::api::admin::service::ChangeRequest;
use crate::resources::host::definitions;
use crate::resources::host::volume_files::VolumeFiles;
use crate::tasks::replica::role_file;

impl AdminService {
    /// Only those who may adopt files get snapshots, because those consist of files too.
    fn may_recover(&self, principal: &Principal) -> bool {
        self.state().level >= FILE_RECORDS
            && principal.who().role() >= Some(Role::Admin)
            && principal.narrowed_to().is_none()
    }

    /// Passes the creation of a VM with a known UUID to a node that can read its definition.
    pub(in crate::api::admin) async fn forward_recovery(
        &self,
        principal: &Principal,
        request: &VmCreateRequest,
    ) -> Result<Option<VmReply>, Status> {
        let spec = request
            .spec
            .as_ref()
            .filter(|it| it.uuid.is_some() && self.may_recover(principal));
        let state = self.state();
        let disks = spec
            .into_iter()
            .flat_map(|it| &it.disks)
            .filter(|it| it.existing);
        let volumes = disks.filter_map(|disk| volume_named(&state, &disk.volume).ok());
        let narrowest = volumes
            .filter(|it| !it.nodes.is_empty())
            .min_by_key(|it| it.nodes.len());
        let Some(Ok(Some(mut other))) = narrowest.map(|it| self.node_for_volume(&state, it)) else {
            return Ok(None);
        };
        Ok(Some(
            other
                .vm_create(forwarded(principal, request.clone()))
                .await?
                .into_inner(),
        ))
    }

    /// Returns the command unchanged, unless it creates a VM whose stored definition has snapshots or a replica.
    pub(in crate::api::admin) async fn with_stored_snapshots(
        &self,
        change: &ChangeRequest<'_>,
        command: Command,
    ) -> Result<Command, Status> {
        let state = self.state();
        let Command::CreateVm {
            name,
            spec,
            disks,
            desired,
        } = command.clone()
        else {
            return Ok(command);
        };
        let existing = disks.iter().filter(|it| it.source == DiskSource::Existing);
        let volumes: Vec<_> = existing
            .filter_map(|disk| state.volume_named(&disk.volume))
            .filter(|it| !it.is_device())
            .collect();
        let (Some(first), Some(uuid), Ok(broker), true) = (
            volumes.first(),
            spec.uuid,
            self.backend.broker(),
            self.may_recover(change.principal),
        ) else {
            return Ok(command);
        };
        if !first.reaches(self.here()?.1) {
            return Ok(command);
        }
        let private = VolumeFiles::new(&broker, &state, first);
        let stored = definitions::read::<Stored>(&private, &definitions::file_name(uuid)).await;
        let stored = stored.map_err(|error| unreadable(first, &error))?;
        let Some(history) = stored.as_ref().and_then(Stored::history) else {
            return Ok(command);
        };
        let roles = role_file::revisions(&private).await;
        let roles = roles.map_err(|error| unreadable(first, &error))?;
        let mut files = BTreeMap::new();
        for volume in volumes.iter().filter(|_| history.snapshots.is_some()) {
            let listed = listed_files(&broker, &state, volume).await;
            files.insert(
                volume.id,
                listed.map_err(|error| unreadable(volume, &error))?,
            );
        }
        let (volume, vm) = (
            first.id,
            NewVm {
                name,
                spec,
                disks,
                desired,
            },
        );
        let found = FoundFiles::new(&state, volume, files, roles);
        let recreation = history.recreation(&state, &vm, &found);
        let recreation =
            recreation.map_err(|why| status(Code::FailedPrecondition, "E-SNAPSHOT", why))?;
        if let Some(warning) = recreation.warning {
            change.principal.warning.get_or_init(|| warning);
        }
        // The log of a new cluster can be too short to number the snapshots, and is padded with reports about no image.
        for _ in state.applied.0..recreation.snapshots as u64 {
            let change = VolumeChange::ImageChecked {
                token: Token::NONE,
                fault: None,
            };
            self.report(Command::Volume { volume, change }).await;
        }
        Ok(recreation
            .change
            .map_or(command, |change| Command::Volume { volume, change }))
    }
}
