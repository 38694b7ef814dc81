//! Measures volumes, and refuses a copy that does not [fit](cluster_model::storage::space).

use std::collections::BTreeMap;
use std::time::Duration;

use cluster_model::storage::space::{self, Demand};
use cluster_model::{ClusterState, Volume, VolumeId};
use proto::admin::{VolumeFilesReply, VolumeFilesRequest};
use proto::broker::ProbeVolumeRequest;
use tonic::{Code, Status};

use super::forwarding::forwarded;
use super::volumes::broker_failed;
use crate::api::admin::AdminService;
use crate::api::admin::error::status;
use crate::api::admin::principal::Principal;
use crate::api::admin::service::ChangeRequest;
use crate::resources::host::volume_files::VolumeFiles;

/// Limits the delay that unresponsive volumes add to a request.
pub(super) const CHECK_TIMEOUT: Duration = Duration::from_secs(5);

/// A volume's space, and the data that it is to take.
pub(in crate::api::admin) struct MeasuredDemand {
    pub(in crate::api::admin) volume: VolumeId,
    pub(in crate::api::admin) size_bytes: u64,
    pub(in crate::api::admin) free_bytes: u64,
    pub(in crate::api::admin) data_bytes: u64,
}

impl AdminService {
    /// A volume that cannot be measured refuses nothing, because the copy also watches the free space.
    pub(in crate::api::admin) async fn check_space(
        &self,
        change: &ChangeRequest<'_>,
        demands: Vec<Demand>,
        replaces: bool,
    ) -> Result<(), Status> {
        if demands.is_empty() || self.answered(change)?.is_some() {
            return Ok(());
        }
        let Err(shortage) = self.check_demands(change, demands.clone(), replaces).await else {
            return Ok(());
        };
        // A script may have just deleted files to make room.
        let is_deleting = |state: &ClusterState| {
            state
                .leftovers
                .values()
                .any(|file| !file.keep && demands.iter().any(|it| it.volume == file.volume))
        };
        if !is_deleting(&self.state()) {
            return Err(shortage);
        }
        let mut states = self.backend.state();
        let _ =
            tokio::time::timeout(CHECK_TIMEOUT, states.wait_for(|state| !is_deleting(state))).await;
        self.check_demands(change, demands, replaces).await
    }

    async fn check_demands(
        &self,
        change: &ChangeRequest<'_>,
        demands: Vec<Demand>,
        replaces: bool,
    ) -> Result<(), Status> {
        for it in self.measure_demands(change, demands).await {
            let found = (it.size_bytes, it.free_bytes);
            space::check(&self.state(), it.volume, found, it.data_bytes, replaces).map_err(
                |shortage| status(Code::FailedPrecondition, "E-STORAGE", shortage.to_string()),
            )?;
        }
        Ok(())
    }

    /// Adds up the demands on each volume that responds in time.
    pub(in crate::api::admin) async fn measure_demands(
        &self,
        change: &ChangeRequest<'_>,
        demands: Vec<Demand>,
    ) -> Vec<MeasuredDemand> {
        let (state, mut volumes) = (self.state(), Vec::new());
        let measure = async {
            let mut totals: BTreeMap<VolumeId, u64> = BTreeMap::new();
            for demand in demands {
                let mut bytes = if demand.sources.is_empty() {
                    demand.bytes_max
                } else {
                    0
                };
                for (volume, path) in demand.sources {
                    let measured = self
                        .measure_volume(change.principal, &state, volume, vec![path])
                        .await;
                    bytes += measured.map_or(0, |it| it.used_bytes);
                }
                let total = totals.entry(demand.volume).or_default();
                *total = total.saturating_add(bytes.min(demand.bytes_max));
            }
            for (volume, bytes) in totals {
                if let Some(found) = self
                    .measure_volume(change.principal, &state, volume, Vec::new())
                    .await
                {
                    volumes.push(MeasuredDemand {
                        volume,
                        size_bytes: found.size_bytes,
                        free_bytes: found.free_bytes,
                        data_bytes: bytes,
                    });
                }
            }
        };
        let _ = tokio::time::timeout(CHECK_TIMEOUT, measure).await;
        volumes
    }

    pub(super) async fn measure_volume(
        &self,
        principal: &Principal,
        state: &ClusterState,
        volume: VolumeId,
        paths: Vec<String>,
    ) -> Option<VolumeFilesReply> {
        let volume = state.volumes.get(&volume).filter(|it| !it.is_device())?;
        let Some(mut other) = self.node_for_volume(state, volume).ok()? else {
            return self.measure_here(state, volume, &paths).await.ok();
        };
        let request = VolumeFilesRequest {
            name: volume.name.to_string(),
            measure: true,
            paths,
            ..Default::default()
        };
        Some(
            other
                .volume_files(forwarded(principal, request))
                .await
                .ok()?
                .into_inner(),
        )
    }

    /// Fails unless this node finds the volume at its address.
    pub(super) async fn measure_here(
        &self,
        state: &ClusterState,
        volume: &Volume,
        paths: &[String],
    ) -> Result<VolumeFilesReply, Status> {
        let (broker, owner) = (self.backend.broker()?, state.volume_owner(volume.id));
        let request = ProbeVolumeRequest {
            url: volume.url.clone(),
            cluster_id: owner.cluster,
            broker_uid: owner.broker_uid,
            tls_ca: volume.tls_ca.clone().unwrap_or_default(),
            ..Default::default()
        };
        let probe = broker
            .probe_volume(request)
            .await
            .map_err(|error| broker_failed(&error))?;
        let refuse = |message: String| status(Code::FailedPrecondition, "E-VOLUME", message);
        if !probe.reachable {
            return Err(refuse(probe.error));
        }
        if !volume.is_device() && probe.volume_uuid != volume.uuid {
            return Err(refuse(format!(
                "other storage is at {}; mount the volume there",
                volume.url
            )));
        }
        let (files, mut used_bytes) = (VolumeFiles::new(&broker, state, volume), 0);
        for path in paths {
            used_bytes += files
                .used_bytes(path)
                .await
                .map_err(|error| refuse(error.to_string()))?;
        }
        Ok(VolumeFilesReply {
            size_bytes: probe.size_bytes,
            free_bytes: probe.free_bytes,
            used_bytes,
            ..Default::default()
        })
    }
}
