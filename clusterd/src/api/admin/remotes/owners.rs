//! API calls that settle which cluster owns a VM on a shared volume.

use cluster_model::remote::RemoteCommand;
use cluster_model::storage::owner::OwnerRecord;
use cluster_model::{ClusterState, Outcome, Vm};
use proto::admin::{Done, RemoteTakeOverRequest, VmForgetRequest};
use tonic::{Code, Status};

use super::{RemotesService, peer_named, refused};
use crate::api::admin::Principal;
use crate::api::admin::error::{invalid, rejected, status};
use crate::api::admin::service::{parse_change, vm_named, volume_named};
use crate::api::admin::storage::owners::unreadable;
use crate::api::admin::vm::require_stopped;
use crate::resources::host::definitions;
use crate::resources::host::volume_files::VolumeFiles;

/// Whether another cluster may have this VM too.
fn may_be_duplicate(state: &ClusterState, vm: &Vm) -> bool {
    let mut exports = state.remotes.exports.keys();
    vm.held.is_some()
        || vm.disks.iter().any(|disk| state.is_shared(disk.volume))
        || state.remotes.origins.contains_key(&vm.id)
        || exports.any(|id| state.migrations.get(id).is_some_and(|it| it.vm == vm.id))
}

impl RemotesService {
    pub(super) async fn vm_forget(
        &self,
        principal: &Principal,
        request: VmForgetRequest,
    ) -> Result<Done, Status> {
        let change = parse_change(principal, request.change)?;
        if let Some((index, _)) = self.admin.answered(&change)? {
            return Ok(Done { log_index: index.0 });
        }
        let state = self.admin.cluster_state()?;
        let vm = vm_named(principal, &state, &request.name)?;
        require_stopped(vm)?;
        // A refusal must come before the records change.
        if let Some(why) = state.locked_by_remote(vm.id) {
            let why = cluster_model::worded(&why);
            return Err(refused(format!("cannot forget {}: {why}", vm.name)));
        }
        let checked = vm.check_unprotected();
        checked.map_err(|rejection| rejected(&state, &rejection))?;
        if vm.snapshots.iter().any(cluster_model::Snapshot::is_lasting)
            && !may_be_duplicate(&state, vm)
        {
            return Err(refused(format!(
                "no other cluster has {0}, and forgetting it would lose its snapshots; to keep its disks, run: clusterctl vm delete {0} --keep-disks",
                vm.name
            )));
        }
        self.give_up_records(&state, vm).await?;
        let forget = RemoteCommand::ForgetVm { vm: vm.id };
        let (index, _) = self.admin.propose(&change, forget.into()).await?;
        Ok(Done { log_index: index.0 })
    }

    /// Replaces the records that name this cluster, which would otherwise offer the VM's files for deletion here.
    async fn give_up_records(&self, state: &ClusterState, vm: &Vm) -> Result<(), Status> {
        let broker = self.admin.backend.broker()?;
        let volumes = state.recording_volumes(vm).into_iter();
        for volume in volumes.filter(|volume| state.is_shared(volume.id)) {
            let failed = |error| unreadable(volume, &error);
            let stored = definitions::owners_on(&broker, state, vm.uuid(), vec![volume]).await;
            if let Some((_, stored)) = stored.map_err(failed)?.pop()
                && let Some(record) = state.record_to_forget(vm, volume, &stored)
            {
                let files = VolumeFiles::new(&broker, state, volume);
                definitions::set_owner(&files, record, state)
                    .await
                    .map_err(failed)?;
            }
        }
        Ok(())
    }

    /// Rewrites a lost cluster's owner records on one volume. A repeated call completes an interrupted one.
    pub(super) async fn remote_take_over(
        &self,
        principal: &Principal,
        request: RemoteTakeOverRequest,
    ) -> Result<Done, Status> {
        let change = parse_change(principal, request.change)?;
        let state = self.admin.cluster_state()?;
        let volume = volume_named(&state, &request.volume)?;
        let me = state.cluster.as_ref().map(|it| it.id.clone());
        let me = me.unwrap_or_default();
        let peer = peer_named(&state, &request.remote);
        let cluster = match &peer {
            Ok(peer) => peer.identity.id.clone(),
            Err(_) => request.remote.clone(),
        };
        if cluster == me {
            return Err(invalid("that is this cluster; scan without --from"));
        }
        if peer.is_ok() && self.status_of(&state, &cluster).await.is_ok() {
            return Err(refused(format!(
                "{} is reachable; move its VMs from there: clusterctl migrate VM --to-cluster",
                request.remote
            )));
        }
        let broker = self.admin.backend.broker()?;
        let records = definitions::owners(&broker, &state, volume).await;
        let mut records = records.map_err(|error| unreadable(volume, &error))?;
        records.retain(|record| record.cluster == cluster);
        let files = VolumeFiles::new(&broker, &state, volume);
        if !request.only.is_empty() {
            let selected = with_names(&files, records, &request.only).await;
            records = selected.map_err(|error| unreadable(volume, &error))?;
        }
        let Some(above) = records.iter().map(|record| record.since).max() else {
            // The name may be mistyped.
            peer?;
            let log_index = state.applied.0;
            return Ok(Done { log_index });
        };
        // The lost cluster may have written the disks of VMs that this one lists too.
        for vm in state.vms.records() {
            let is_its = |it: &&OwnerRecord| {
                it.vm == vm.uuid() && state.owner_conflict(vm, volume, it).is_some()
            };
            if let Some(above) = records.iter().find(is_its).map(|record| record.since) {
                let acquire = RemoteCommand::AcquireVm { vm: vm.id, above };
                let part = format!("acquire-{}", vm.id.0);
                self.admin
                    .propose_part(&change, &part, acquire.into())
                    .await?;
            }
        }
        let take_over = RemoteCommand::TakeOver { cluster, above };
        let (index, outcome) = self.admin.propose(&change, take_over.into()).await?;
        let Outcome::Token(since) = outcome else {
            let message = format!("taking over returned {outcome:?}");
            return Err(status(Code::Internal, "E-INTERNAL", message));
        };
        for record in records {
            let own = OwnerRecord {
                cluster: me.clone(),
                since,
                ..record
            };
            let written = definitions::set_owner(&files, own, &state).await;
            written.map_err(|error| unreadable(volume, &error))?;
        }
        Ok(Done { log_index: index.0 })
    }
}

/// Keeps the records of the VMs that have one of these names in their stored definitions.
async fn with_names(
    files: &VolumeFiles,
    records: Vec<OwnerRecord>,
    names: &[String],
) -> std::io::Result<Vec<OwnerRecord>> {
    #[derive(serde::Deserialize)]
    struct Named {
        name: String,
    }
    let mut selected = Vec::new();
    for record in records {
        let file = definitions::file_name(record.vm);
        let stored = definitions::read::<Named>(files, &file).await?;
        if stored.is_some_and(|it| names.contains(&it.name)) {
            selected.push(record);
        }
    }
    Ok(selected)
}
