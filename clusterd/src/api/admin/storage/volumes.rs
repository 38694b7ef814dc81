//! API calls for volumes and storage leases.

mod address;
mod block_maps;
mod definition_files;
mod files;
mod found_files;
mod luns;
pub(in crate::api::admin) mod maintenance;
mod nodes;
mod probe;
pub(in crate::api::admin) mod record_writer;
mod risks;
mod stored_snapshots;

use std::collections::BTreeSet;
use std::time::Duration;

use cluster_model::{Command, FenceClass, Outcome, Vm};
use proto::admin::admin_client::AdminClient;
use proto::admin::{
    Done, LeaseListReply, LeaseListRequest, VolumeAddRequest, VolumeCheckRequest, VolumeListReply,
    VolumeListRequest, VolumeRemoveRequest, VolumeState, VolumeView,
};
use proto::broker::{AdoptVolumeRequest, ProbeVolumeRequest, TestRisksRequest, VolumeProbe};
use tonic::{Code, Status};

pub(in crate::api::admin) use self::probe::check_probe;
use super::credentials;
use super::forwarding::forwarded;
use super::images;
use super::owners::unreadable;
use super::servers;
use super::volume_security::Security;
use crate::api::admin::error::{invalid, status};
use crate::api::admin::principal::Principal;
use crate::api::admin::service::{
    AdminService, name, node_named, parse_change, vm_named, volume_named,
};
use crate::api::admin::{BackendError, page, views};
use crate::resources::host::certify::{THOROUGH, USUAL, certify};
use crate::resources::host::connection_limits;

/// Limits the delay that an unresponsive volume adds to a list.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

impl AdminService {
    /// Probes, adopts and certifies a volume, then records it.
    pub(in crate::api::admin) async fn volume_add(
        &self,
        principal: &Principal,
        request: VolumeAddRequest,
    ) -> Result<VolumeView, Status> {
        let change = parse_change(principal, request.change)?;
        let state = self.cluster_state()?;
        if let Some((_, Outcome::Volume(id))) = self.answered(&change)? {
            let known = state.volumes.get(&id);
            if let Some(volume) = known.filter(|_| !state.accounts.contains_key(&id))
                && let Some(account) = credentials::parse(&volume.url, request.credentials)?
            {
                self.record_account(&change, id, &account).await?;
            }
            let Some(volume) = known else {
                return Ok(VolumeView::default());
            };
            self.record_servers(&change, id, &request.served_by).await?;
            self.record_cache(&change, id, request.protected_cache)
                .await?;
            return Ok(views::volume(&self.state(), volume));
        }
        let volume_name = name(&request.name)?;
        let cluster = state
            .cluster
            .clone()
            .ok_or(crate::api::admin::BackendError::NoCluster)?;
        let mut nodes = BTreeSet::new();
        for node in &request.nodes {
            nodes.insert(node_named(&state, node)?.id);
        }
        let taken = state.volume_named(&volume_name);
        if let Some(known) = taken.filter(|known| !known.is_orphan(&state)) {
            return Err(status(
                Code::AlreadyExists,
                "E-EXISTS",
                format!(
                    "a volume named `{volume_name}` already exists ({}); choose another name, or change its address: clusterctl volume set {volume_name} --url URL",
                    known.url
                ),
            ));
        }
        let security = Security::settle(user_text::volume::url(&request.url), &request.tls_ca)
            .map_err(|error| invalid(error.to_string()))?
            .at_level(state.level);
        if request.mount_in_clear && security.authority.is_none() {
            return Err(invalid(
                "mount-in-clear requires TLS (`--tls-ca`); without TLS, all traffic is already unencrypted",
            ));
        }
        servers::check(&state, &security.url, &request.served_by)?;
        let tls_ca = security.authority.clone().unwrap_or_default();
        let broker = self.backend.broker()?;
        let account = self
            .try_credentials(&state, &security.url, request.credentials)
            .await?;
        let probe = broker
            .probe_volume(ProbeVolumeRequest {
                url: security.url.clone(),
                cluster_id: cluster.id.clone(),
                broker_uid: cluster.broker_uid,
                tls_ca: tls_ca.clone(),
                ask_tls: security.asks(),
                root_in_clear: request.mount_in_clear,
            })
            .await
            .map_err(|error| broker_failed(&error))?;
        check_probe(&security.url, &cluster.id, cluster.broker_uid, &probe)?;
        if luns::parse(&security.url).is_some() {
            luns::check_new(&state, self.here()?.1, &probe)?;
        }
        // A volume whose nodes have all left may be added again as it was.
        if taken.is_none() {
            luns::check_identity(&probe.url)?;
        }
        let url = if request.mount_in_clear || security.uses_probed_url {
            probe.url.clone()
        } else {
            security.url.clone()
        };
        let notices = security.notices(probe.offers_tls).join("\n");
        let mut view = VolumeView {
            name: volume_name.to_string(),
            url: url.clone(),
            size_bytes: probe.size_bytes,
            free_bytes: probe.free_bytes,
            state: VolumeState::Healthy.into(),
            tls: security.authority.is_some(),
            report: notices.clone(),
            ..VolumeView::default()
        };
        if request.dry_run {
            return Ok(self.with_new_key(view).await);
        }
        let storage = proto::broker::Volume {
            url: url.clone(),
            cluster_id: cluster.id.clone(),
            broker_uid: cluster.broker_uid,
            fence_class: String::new(),
            tls_ca,
            relay: None,
        };
        let adopted = broker
            .adopt_volume(AdoptVolumeRequest {
                volume: Some(storage.clone()),
                volume_uuid: uuid::Uuid::new_v4().to_string(),
                swaps: 0,
            })
            .await
            .map_err(|error| broker_failed(&error))?;
        luns::check_fence(&url, &adopted)?;
        if taken.is_some_and(|orphan| orphan.uuid != adopted.volume_uuid) {
            let message = format!(
                "{url} does not hold the files of the existing volume `{volume_name}`; check that the right storage is mounted there on this node, or add it as a new volume under another name"
            );
            return Err(status(Code::AlreadyExists, "E-EXISTS", message));
        }
        let fence = FenceClass::parse(&adopted.fence_class).ok_or_else(|| {
            status(
                Code::Internal,
                "E-FAILED",
                format!(
                    "the storage broker reported an unknown fence class `{}`",
                    adopted.fence_class
                ),
            )
        })?;
        let test = TestRisksRequest {
            volume: Some(storage),
            volume_uuid: adopted.volume_uuid.clone(),
            tests_flushes: !request.protected_cache,
        };
        let risks = self.check_new_volume(&url, test).await?;
        let command = Command::AddVolume {
            name: volume_name.clone(),
            url,
            uuid: adopted.volume_uuid.clone(),
            fence,
            settle_ms: adopted.settle_ms,
            size_bytes: probe.size_bytes,
            nodes,
            tls_ca: security.authority,
        };
        let (_, outcome) = self.propose(&change, command).await?;
        if let (Outcome::Volume(id), Some(account)) = (&outcome, &account) {
            self.record_account(&change, *id, account).await?;
        }
        let report = match outcome {
            Outcome::Volume(id) => {
                self.record_servers(&change, id, &request.served_by).await?;
                self.record_cache(&change, id, request.protected_cache)
                    .await?;
                self.record_risks(id, risks).await;
                self.finish_lun(&change, id, adopted.report).await?
            }
            _ => adopted.report,
        };
        if let Outcome::Volume(id) = outcome
            && let Some(volume) = self.state().volumes.get(&id)
        {
            let recorded = views::volume(&self.state(), volume);
            view = VolumeView {
                free_bytes: view.free_bytes,
                state: view.state,
                ..recorded
            };
        }
        let report = report + &connection_limits::report(&self.state(), &view.url);
        view.report = match notices.as_str() {
            "" => report,
            notices => format!("{}\n{notices}", report.trim_end()),
        };
        Ok(self.with_new_key(view).await)
    }

    /// Retests a volume's fence, flushes and encryption.
    pub(in crate::api::admin) async fn volume_check(
        &self,
        principal: &Principal,
        request: VolumeCheckRequest,
    ) -> Result<VolumeView, Status> {
        let change = parse_change(principal, request.change.clone())?;
        let state = self.cluster_state()?;
        let volume = volume_named(&state, &request.name)?;
        if request.dry_run || !(volume.nodes.is_empty() || volume.is_orphan(&state)) {
            let (node, me) = self.here()?;
            let tester = images::by(&state, volume, me)?;
            if tester != me {
                let channel = node.node_channel(tester);
                let channel = channel.map_err(|error| BackendError::Failed(error.to_string()))?;
                let request = forwarded(principal, request);
                let reply = AdminClient::new(channel).volume_check(request).await?;
                return Ok(reply.into_inner());
            }
        }
        let swaps = if request.thorough { THOROUGH } else { USUAL };
        let broker = self.backend.broker()?;
        let tried = certify(&broker, &state, volume, swaps).await;
        let tried = tried.map_err(|error| broker_failed(&error))?;
        let risks = self.check_risks(volume, !request.dry_run).await?;
        let mut volume = volume.clone();
        if let Some(Command::CertifyVolume {
            fence, settle_ms, ..
        }) = tried.command
        {
            (volume.fence, volume.settle_ms) = (fence, settle_ms);
        }
        if let Some(command) = tried.command.filter(|_| !request.dry_run) {
            self.propose(&change, command).await?;
        }
        let (state, volume) = (self.state(), &volume);
        Ok(VolumeView {
            report: tried.report.trim_end().to_owned()
                + "\n"
                + &risks
                + &connection_limits::report(&state, &volume.url),
            ..views::volume(&state, volume)
        })
    }

    pub(in crate::api::admin) async fn volume_list(
        &self,
        principal: &Principal,
        _: VolumeListRequest,
    ) -> Result<VolumeListReply, Status> {
        let state = self.cluster_state()?;
        let cluster = state
            .cluster
            .clone()
            .ok_or(crate::api::admin::BackendError::NoCluster)?;
        let broker = self.backend.broker().ok();
        let views = state.volumes.values().map(|volume| {
            let (broker, owner) = (broker.clone(), state.volume_owner(volume.id));
            let mut view = views::volume(&state, volume);
            crate::api::admin::access::visibility::recount_volume(principal, &state, &mut view);
            let tls_ca = volume.tls_ca.clone().unwrap_or_default();
            let orphan_advice = state.orphan_advice(volume);
            async move {
                if let Some(advice) = orphan_advice {
                    (view.state, view.report) = (VolumeState::Unreachable.into(), advice);
                    return view;
                }
                let Some(broker) = broker else {
                    return view;
                };
                let probe = ProbeVolumeRequest {
                    url: view.url.clone(),
                    cluster_id: owner.cluster,
                    broker_uid: owner.broker_uid,
                    tls_ca,
                    ..Default::default()
                };
                let probe = tokio::time::timeout(PROBE_TIMEOUT, broker.probe_volume(probe)).await;
                let probe = probe.unwrap_or_else(|_| {
                    Ok(VolumeProbe {
                        error: "its server does not answer this node".into(),
                        ..VolumeProbe::default()
                    })
                });
                match probe {
                    Ok(probe) if probe.reachable => {
                        view.state = if probe.writable {
                            VolumeState::Healthy
                        } else {
                            VolumeState::ReadOnly
                        }
                        .into();
                        view.free_bytes = probe.free_bytes;
                        view.size_bytes = probe.size_bytes;
                        let used_bytes = probe.size_bytes.saturating_sub(probe.free_bytes);
                        view.trash_bytes = view.trash_bytes.min(used_bytes);
                    }
                    Ok(probe) => {
                        view.state = VolumeState::Unreachable.into();
                        view.report = probe.error;
                    }
                    Err(error) => {
                        view.report = error.to_string();
                    }
                }
                view
            }
        });
        let probed = futures::future::join_all(views);
        let (mut volumes, ceph) = tokio::join!(probed, self.ceph_reports());
        for (id, view) in state.volumes.keys().zip(&mut volumes) {
            if let Some(observation) = ceph.get(id) {
                view.served_by = views::servers::of_volume(&state, &ceph, *id);
                servers::describe_ceph(view, observation);
            }
        }
        Ok(VolumeListReply {
            volumes,
            owner_uid: cluster.broker_uid,
        })
    }

    pub(in crate::api::admin) async fn volume_remove(
        &self,
        principal: &Principal,
        request: VolumeRemoveRequest,
    ) -> Result<Done, Status> {
        let change = parse_change(principal, request.change)?;
        if let Some((index, _)) = self.answered(&change)? {
            return Ok(Done { log_index: index.0 });
        }
        let state = self.cluster_state()?;
        let known = volume_named(&state, &request.name)?;
        let volume = known.id;
        // The log's refusal advises a storage move, which no node could perform.
        let is_user = |vm: &&Vm| vm.disks.iter().any(|disk| disk.volume == volume);
        if let Some(advice) = state.orphan_advice(known)
            && let Some(vm) = state.vms.records().find(is_user)
        {
            let message = format!("volume `{}` is in use by {}; {advice}", known.name, vm.name);
            return Err(status(Code::FailedPrecondition, "E-VOLUME", message));
        }
        self.clear_orphaned_noout(volume).await?;
        let (index, _) = self
            .propose(&change, Command::RemoveVolume { volume })
            .await?;
        Ok(Done { log_index: index.0 })
    }

    pub(in crate::api::admin) async fn lease_list(
        &self,
        principal: &Principal,
        request: LeaseListRequest,
    ) -> Result<LeaseListReply, Status> {
        let state = self.cluster_state()?;
        let soft = self.backend.soft_of(&[]).await;
        let only = if request.vm.is_empty() {
            None
        } else {
            Some(vm_named(principal, &state, &request.vm)?.id)
        };
        let vms = state
            .vms
            .records()
            .filter(|vm| only.is_none_or(|only| only == vm.id) && principal.sees(vm))
            .map(|vm| (vm.id.0, vm));
        let (vms, next_page) = page::cut(request.page, page::OBJECTS_MAX, vms)?;
        let leases = vms
            .into_iter()
            .flat_map(|vm| views::leases(&state, &soft, vm));
        Ok(LeaseListReply {
            leases: leases.collect(),
            next_page,
        })
    }
}

pub(in crate::api::admin) fn broker_failed(
    error: &crate::resources::host::broker::BrokerError,
) -> Status {
    status(Code::FailedPrecondition, "E-VOLUME", error.to_string())
}
