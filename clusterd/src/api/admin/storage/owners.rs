//! Checks API calls against the cluster that a volume records as a VM's owner.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use cluster_model::access::{Call, authorise};
use cluster_model::remote::{RemoteCommand, Request, Response};
use cluster_model::storage::owner::OwnerRecord;
use cluster_model::{ClusterState, Vm, VmUuid, Volume};
use tonic::{Code, Status};

use crate::api::admin::error::status;
use crate::api::admin::service::{AdminService, ChangeRequest};
use crate::resources::host::definitions::{self, OwnerError};
use crate::tasks::remote::client;

/// Limits the delay that an unreachable remote adds to a deletion.
const REMOTE_TIMEOUT: Duration = Duration::from_secs(2);

pub(in crate::api::admin) fn unreadable(volume: &Volume, error: &io::Error) -> Status {
    let message = format!(
        "cannot access the VM definitions on {}: {error}",
        volume.name
    );
    status(Code::FailedPrecondition, "E-VOLUME", message)
}

fn refuse_deletion(vm: &Vm, why: &str) -> Status {
    let message = format!("cannot delete {}: {why}", vm.name);
    status(Code::FailedPrecondition, "E-REMOTE", message)
}

impl AdminService {
    /// Returns the owner record of each file that has one. A foreign record takes precedence.
    pub(super) async fn file_owners(
        &self,
        state: &ClusterState,
        volume: &Volume,
    ) -> Result<BTreeMap<String, OwnerRecord>, Status> {
        let records = definitions::owners(&self.backend.broker()?, state, volume).await;
        let mut records = records.map_err(|error| unreadable(volume, &error))?;
        records.sort_by_key(|record| state.lists_foreign_files(volume.id, record));
        let files = records.iter().flat_map(|record| {
            let paths = record.files.iter();
            paths.map(move |path| (path.clone(), record.clone()))
        });
        Ok(files.collect())
    }

    /// Refuses to delete a VM whose files another cluster owns, or also uses.
    ///
    /// A VM can be deleted while its storage is unreachable. The node that deletes the files checks their owner again.
    pub(in crate::api::admin) async fn check_sole_owner(
        &self,
        state: &ClusterState,
        vm: &Vm,
    ) -> Result<(), Status> {
        // The log refuses the deletion with a better reason, and would also refuse to forget the VM.
        if state.locked_by_remote(vm.id).is_some() {
            return Ok(());
        }
        let shares_files = |cluster: &str| {
            format!(
                "{} may have the VM too, on the same files. {}To remove it only here, run: clusterctl vm forget {}",
                state.remotes.label(cluster),
                state.level_advice(),
                vm.name
            )
        };
        let disputed = state.disputed_vms().find(|(it, ..)| it.id == vm.id);
        if let Some((_, migration, cluster)) = disputed {
            let why = format!(
                "{}. If that cluster is permanently gone, first run: clusterctl migration resolve {migration} --keep",
                shares_files(cluster)
            );
            return Err(refuse_deletion(vm, &why));
        }
        if let Some(origin) = state.remotes.origins.get(&vm.id)
            && self.disputes(state, &origin.cluster, vm).await
        {
            return Err(refuse_deletion(vm, &shares_files(&origin.cluster)));
        }
        let Ok(broker) = self.backend.broker() else {
            return Ok(());
        };
        match definitions::confirm_owner(&broker, state, vm).await {
            Ok(()) | Err(OwnerError::Unknown(_)) => Ok(()),
            // The record of a VM that has just arrived may still name the source, and would protect its files.
            Err(error) => Err(refuse_deletion(vm, &error.to_string())),
        }
    }

    /// Refuses to move a stopped VM whose files another cluster owns.
    pub(in crate::api::admin) async fn check_movable(
        &self,
        state: &ClusterState,
        vm: &Vm,
    ) -> Result<(), Status> {
        let Ok(broker) = self.backend.broker() else {
            return Ok(());
        };
        match definitions::move_conflict(&broker, state, vm).await {
            Some(why) => Err(status(Code::FailedPrecondition, "E-REMOTE", why)),
            None => Ok(()),
        }
    }

    /// Whether the cluster that sent a VM answers that it has kept the VM too.
    async fn disputes(&self, state: &ClusterState, cluster: &str, vm: &Vm) -> bool {
        let Some((node, _)) = self.here().ok().filter(|_| state.has_shared_disk(vm)) else {
            return false;
        };
        let asked = client::exchange(node.dialer(), state, cluster, &Request::Status);
        match tokio::time::timeout(REMOTE_TIMEOUT, asked).await {
            Ok(Ok(Response::Status(status))) => status.disputed.contains(&vm.uuid()),
            _ => false,
        }
    }

    /// Returns the other cluster that has a VM with this UUID on a shared volume, if the volumes can be read.
    pub(in crate::api::admin) async fn other_owner(
        &self,
        state: &ClusterState,
        vm: VmUuid,
    ) -> Option<String> {
        let shared = state.volumes.values().filter(|it| state.is_shared(it.id));
        let broker = self.backend.broker().ok()?;
        let records = definitions::owners_on(&broker, state, vm, shared.collect()).await;
        let mut records = records.ok()?.into_iter();
        let (_, record) = records.find(|(_, record)| state.is_foreign(record))?;
        Some(state.remotes.label(&record.cluster))
    }

    /// Takes a VM's disks from the cluster that its volumes name. Returns false if they name no other.
    pub(in crate::api::admin) async fn acquire_disks(
        &self,
        change: &ChangeRequest<'_>,
        state: &ClusterState,
        vm: &Vm,
    ) -> Result<bool, Status> {
        let Ok(broker) = self.backend.broker() else {
            return Ok(false);
        };
        // Without the records nothing is acquired, and the VM's start checks them again.
        let records = definitions::owners_of(&broker, state, vm).await;
        let foreign = records.unwrap_or_default().into_iter();
        let foreign = foreign.filter(|(volume, it)| state.owner_conflict(vm, volume, it).is_some());
        let Some(above) = foreign.map(|(_, record)| record.since).max() else {
            return Ok(false);
        };
        if authorise(change.principal.who(), Call::RemoteTakeOver, None).is_err() {
            let message = "only an admin whose access token is not limited to tags may take a VM's disks from another cluster";
            return Err(status(Code::PermissionDenied, "E-DENIED", message));
        }
        let acquire = RemoteCommand::AcquireVm { vm: vm.id, above };
        self.propose_part(change, "acquire", acquire.into()).await?;
        self.wait_for_comparisons().await;
        Ok(true)
    }
}
