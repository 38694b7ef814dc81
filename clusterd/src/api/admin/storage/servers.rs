//! Names the nodes that serve a volume, and adds Ceph's reports to the views.

use std::collections::BTreeMap;
use std::sync::Arc;

use cluster_model::ceph::{CephAnswer, CephObservation, CephRequest, CephTopic};
use cluster_model::replicated::command::VolumeChange;
use cluster_model::{AdmissionPolicy, ClusterState, Command, Volume, VolumeId, VolumeKind};
use proto::admin::{VolumeSetRequest, VolumeView};
use tonic::Status;

use crate::api::admin::error::{invalid, rejected};
use crate::api::admin::node_backend::observed_health;
use crate::api::admin::service::{AdminService, ChangeRequest, node_named};
use crate::api::admin::views;

fn command(state: &ClusterState, volume: VolumeId, names: &[String]) -> Result<Command, Status> {
    let nodes = names
        .iter()
        .map(|name| Ok(node_named(state, name.trim())?.id));
    let nodes = nodes.collect::<Result<_, Status>>()?;
    let change = VolumeChange::SetServers { nodes };
    Ok(Command::Volume { volume, change })
}

/// Checks the servers of a volume before it is added.
pub(in crate::api::admin) fn check(
    state: &ClusterState,
    url: &str,
    names: &[String],
) -> Result<(), Status> {
    if names.is_empty() {
        return Ok(());
    }
    if VolumeKind::of(url) == VolumeKind::Rbd {
        return Err(invalid(
            "Ceph reports the nodes that serve an RBD pool; omit `served_by`",
        ));
    }
    let allowed = state.may_write(&command(state, VolumeId::default(), names)?);
    allowed.map_err(|rejection| rejected(state, &rejection))
}

/// Adds what Ceph has reported about a volume.
pub(super) fn describe_ceph(view: &mut VolumeView, observation: &CephObservation) {
    view.ceph = Some(views::ceph::status(observation));
    let denied = observation.report.denied.iter();
    view.key_limits = denied.map(|it| key_limit(*it).to_owned()).collect();
}

fn key_limit(topic: CephTopic) -> &'static str {
    match topic {
        CephTopic::Managers => "locate the managers by address",
        CephTopic::OsdMemory => "read the OSDs' memory targets",
        CephTopic::Noout => "set noout during maintenance",
    }
}

impl AdminService {
    /// Returns the leader's latest reports; none without a leader.
    pub(in crate::api::admin) async fn ceph_reports(&self) -> BTreeMap<VolumeId, CephObservation> {
        let has_pools = self.state().rbd_volumes().next().is_some();
        let Some(node) = self.backend.node().ok().filter(|_| has_pools) else {
            return BTreeMap::new();
        };
        observed_health(&node).await.unwrap_or_default().ceph
    }

    /// Completes the view of a pool to which this node has just signed in. The leader may not have that key yet.
    pub(in crate::api::admin) async fn with_new_key(&self, mut view: VolumeView) -> VolumeView {
        let is_pool = VolumeKind::of(&view.url) == VolumeKind::Rbd;
        let Some(broker) = self.backend.broker().ok().filter(|_| is_pool) else {
            return view;
        };
        let answer = broker.ask_ceph(&view.url, &CephRequest::Report).await;
        if let CephAnswer::Report(report) = answer {
            let report = Arc::new(*report);
            describe_ceph(&mut view, &CephObservation { report, age_ms: 0 });
        }
        view
    }

    /// Records the servers of a volume that this request has added.
    pub(in crate::api::admin) async fn record_servers(
        &self,
        change: &ChangeRequest<'_>,
        volume: VolumeId,
        names: &[String],
    ) -> Result<(), Status> {
        if !names.is_empty() {
            let command = command(&self.state(), volume, names)?;
            self.propose_part(change, "servers", command).await?;
        }
        Ok(())
    }

    pub(super) async fn set_servers(
        &self,
        change: &ChangeRequest<'_>,
        volume: &Volume,
        request: VolumeSetRequest,
    ) -> Result<VolumeView, Status> {
        let alone = VolumeSetRequest {
            change: request.change.clone(),
            name: request.name.clone(),
            served_by: request.served_by.clone(),
            external: request.served_by.is_empty(),
            ..VolumeSetRequest::default()
        };
        if request != alone {
            return Err(invalid(
                "specify either `served_by` or `external`, and make other changes separately",
            ));
        }
        let command = command(&self.state(), volume.id, &request.served_by)?;
        self.propose(change, command).await?;
        let state = self.state();
        let mut view = views::volume(&state, volume);
        if !request.external && state.settings.admission_policy == AdmissionPolicy::Enforce {
            view.report = "admission_policy is enforce, so VMs with failover on this volume now need `vm start --skip-admission`\n".into();
        }
        Ok(view)
    }
}
