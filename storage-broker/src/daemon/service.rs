//! Implements the `Broker` gRPC service.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Instant;

use proto::broker as wire;
use proto::broker::broker_server::Broker;
use storage_disk::dialer::Dialer;
use storage_disk::relay::parse_ticket;
use storage_disk::store::{Store, VolumeError};
use storage_disk::volume::VolumeAddress;
use tonic::{Request, Response, Status, Streaming};

use super::{disks, volumes};
use crate::lease::Writers;
use crate::luns::Luns;
use crate::parse::{files, path, to_status, token, volume};
use crate::relay::{Admitted, Relay};
use crate::{heartbeats, images, snapshots};

/// The limit on tickets per request. There is one for each pair of volume and node.
const RELAYED_MAX: usize = 4096;

pub(super) struct BrokerService {
    pub(super) store: Arc<Store>,
    pub(super) dialer: Dialer,
    pub(super) relay: Relay,
    pub(super) luns: Arc<Luns>,
    pub(super) writers: Writers,
    /// These write no VM's files, so they do not keep the watchdog armed as `writers` do.
    pub(super) restores: Arc<Writers>,
}

#[tonic::async_trait]
impl wire::blocks_server::Blocks for BrokerService {
    async fn write_blocks(
        &self,
        request: Request<wire::WriteBlocksRequest>,
    ) -> Result<Response<wire::WriteBlocksReply>, Status> {
        let written = snapshots::write(
            &self.store,
            &self.dialer,
            &self.writers,
            request.into_inner(),
        );
        written.await.map(Response::new)
    }
}

#[tonic::async_trait]
impl Broker for BrokerService {
    async fn describe(
        &self,
        _request: Request<wire::DescribeRequest>,
    ) -> Result<Response<wire::DescribeReply>, Status> {
        Ok(Response::new(wire::DescribeReply {
            version: env!("CARGO_PKG_VERSION").into(),
            pid: std::process::id(),
            level: cluster_model::LEVELS.newest,
            follows_snapshot_layouts: true,
            writers: self.writers.count(),
            source_address: Some(
                self.dialer
                    .source
                    .map(|ip| ip.to_string())
                    .unwrap_or_default(),
            ),
        }))
    }

    async fn probe_volume(
        &self,
        request: Request<wire::ProbeVolumeRequest>,
    ) -> Result<Response<wire::VolumeProbe>, Status> {
        let reply = volumes::probe(&self.store, &self.luns, request.into_inner());
        reply.await.map(Response::new)
    }

    async fn test_risks(
        &self,
        request: Request<wire::TestRisksRequest>,
    ) -> Result<Response<wire::VolumeRisks>, Status> {
        let reply = super::risks::test(&self.store, &self.luns, request.into_inner());
        reply.await.map(Response::new)
    }

    async fn adopt_volume(
        &self,
        request: Request<wire::AdoptVolumeRequest>,
    ) -> Result<Response<wire::AdoptVolumeReply>, Status> {
        let reply = volumes::adopt(&self.store, &self.luns, request.into_inner());
        reply.await.map(Response::new)
    }

    async fn create_disk(
        &self,
        request: Request<wire::CreateDiskRequest>,
    ) -> Result<Response<wire::CreateDiskReply>, Status> {
        let reply = disks::create(&self.store, &self.dialer, request.into_inner());
        reply.await.map(Response::new)
    }

    async fn grow_disk(
        &self,
        request: Request<wire::GrowDiskRequest>,
    ) -> Result<Response<wire::GrowDiskReply>, Status> {
        let reply = disks::grow(&self.store, request.into_inner());
        reply.await.map(Response::new)
    }

    async fn write_disk(
        &self,
        request: Request<Streaming<wire::WriteDiskPart>>,
    ) -> Result<Response<wire::DiskContent>, Status> {
        images::fill((&self.store, &self.dialer), request.into_inner())
            .await
            .map(Response::new)
    }

    type SumDiskStream = images::Contents;
    async fn sum_disk(
        &self,
        request: Request<wire::SumDiskRequest>,
    ) -> Result<Response<Self::SumDiskStream>, Status> {
        images::sum((self.store.clone(), &self.dialer), request.into_inner())
            .await
            .map(Response::new)
    }

    async fn delete_disk(
        &self,
        request: Request<wire::DeleteDiskRequest>,
    ) -> Result<Response<wire::DeleteDiskReply>, Status> {
        let reply = disks::delete(&self.store, request.into_inner());
        reply.await.map(Response::new)
    }

    async fn list_disks(
        &self,
        request: Request<wire::ListDisksRequest>,
    ) -> Result<Response<wire::ListDisksReply>, Status> {
        let reply = disks::list(&self.store, request.into_inner());
        reply.await.map(Response::new)
    }

    async fn scan_lun(
        &self,
        request: Request<wire::ListDisksRequest>,
    ) -> Result<Response<wire::ListDisksReply>, Status> {
        let reply = disks::scan_lun(request.into_inner());
        reply.await.map(Response::new)
    }

    async fn keep_backups(
        &self,
        request: Request<wire::KeepBackupsRequest>,
    ) -> Result<Response<wire::KeepBackupsReply>, Status> {
        let request = request.into_inner();
        let volume = volume(request.volume)?;
        if !request.add.is_empty() {
            let file = PathBuf::from(&request.add);
            let name = file.file_name().and_then(|name| name.to_str());
            let name = path(name.unwrap_or_default())?;
            let added = self.store.add_backup(&volume, &name, &file).await;
            added.map_err(to_status)?;
        }
        for name in &request.remove {
            let removed = self.store.remove_backup(&volume, &path(name)?).await;
            removed.map_err(to_status)?;
        }
        let kept = self.store.backups(&volume).await.map_err(to_status)?;
        let kept = kept.into_iter().map(|one| wire::KeptBackup {
            name: one.name,
            size_bytes: one.size_bytes,
        });
        Ok(Response::new(wire::KeepBackupsReply {
            backups: kept.collect(),
        }))
    }

    async fn stat_disks(
        &self,
        request: Request<wire::StatDisksRequest>,
    ) -> Result<Response<wire::StatDisksReply>, Status> {
        let reply = disks::stat(&self.store, request.into_inner());
        reply.await.map(Response::new)
    }

    async fn check_trackers(
        &self,
        request: Request<wire::CheckTrackersRequest>,
    ) -> Result<Response<wire::CheckTrackersReply>, Status> {
        let reply = disks::check_trackers(&self.store, request.into_inner());
        reply.await.map(Response::new)
    }

    async fn claim(
        &self,
        request: Request<wire::ClaimRequest>,
    ) -> Result<Response<wire::ClaimReply>, Status> {
        let request = request.into_inner();
        let (files, token) = (files(request.files)?, token(request.token)?);
        for (volume, path) in &files {
            self.writers.wait_for_fill(&volume.url, path).await;
        }
        let began = Instant::now();
        let result = self.store.claim(&files, token).await;
        let duration_us = u64::try_from(began.elapsed().as_micros()).unwrap_or(u64::MAX);
        if let Err(error) = &result {
            tracing::warn!(%token, %error, "a claim was not acknowledged");
        }
        Ok(Response::new(wire::ClaimReply {
            acknowledged: result.is_ok(),
            refused: result.as_ref().is_err_and(VolumeError::is_permanent),
            error: result
                .err()
                .map(|error| error.to_string())
                .unwrap_or_default(),
            duration_us,
        }))
    }

    async fn verify_and_commit(
        &self,
        request: Request<wire::VerifyAndCommitRequest>,
    ) -> Result<Response<wire::VerifyAndCommitReply>, Status> {
        let request = request.into_inner();
        let (files, token) = (files(request.files)?, token(request.token)?);
        let result = self.store.verify_and_commit(&files, token).await;
        if let Err(error) = &result {
            tracing::warn!(%token, %error, "cannot verify the claimed files");
        }
        Ok(Response::new(wire::VerifyAndCommitReply {
            ok: result.is_ok(),
            refused: result.as_ref().is_err_and(VolumeError::is_permanent),
            error: result
                .err()
                .map(|error| error.to_string())
                .unwrap_or_default(),
        }))
    }

    async fn read_disk(
        &self,
        request: Request<wire::ReadDiskRequest>,
    ) -> Result<Response<wire::ReadDiskReply>, Status> {
        let read = snapshots::read(&self.store, &self.dialer, request.into_inner());
        read.await.map(Response::new)
    }

    async fn revert_disk(
        &self,
        request: Request<wire::RevertDiskRequest>,
    ) -> Result<Response<wire::RevertDiskReply>, Status> {
        let request = request.into_inner();
        let reverted = snapshots::revert(&self.store, &self.dialer, &self.writers, request);
        reverted.await.map(Response::new)
    }

    async fn merge_snapshot(
        &self,
        request: Request<wire::MergeSnapshotRequest>,
    ) -> Result<Response<wire::MergeSnapshotReply>, Status> {
        let request = request.into_inner();
        let merged = snapshots::merge(&self.store, &self.dialer, &self.writers, request);
        merged.await.map(Response::new)
    }

    async fn renew_lease(
        &self,
        request: Request<wire::RenewLeaseRequest>,
    ) -> Result<Response<wire::RenewLeaseReply>, Status> {
        let request = request.into_inner();
        self.writers.renew(request.lease_id, request.deadline_ns);
        self.restores.renew(request.lease_id, request.deadline_ns);
        Ok(Response::new(wire::RenewLeaseReply {}))
    }

    async fn measure_files(
        &self,
        request: Request<wire::MeasureFilesRequest>,
    ) -> Result<Response<wire::MeasureFilesReply>, Status> {
        let files = files(request.into_inner().files)?;
        let measured = files.iter();
        let measured = measured.map(|(volume, path)| self.store.used_bytes(volume, path));
        let used_bytes = futures::future::try_join_all(measured).await;
        Ok(Response::new(wire::MeasureFilesReply {
            used_bytes: used_bytes.map_err(to_status)?,
        }))
    }

    async fn write_heartbeat(
        &self,
        request: Request<wire::WriteHeartbeatRequest>,
    ) -> Result<Response<wire::WriteHeartbeatReply>, Status> {
        let written = heartbeats::write(&self.store, request.into_inner());
        written.await.map(Response::new)
    }

    async fn read_heartbeat(
        &self,
        request: Request<wire::ReadHeartbeatRequest>,
    ) -> Result<Response<wire::ReadHeartbeatReply>, Status> {
        let read = heartbeats::read(&self.store, request.into_inner());
        read.await.map(Response::new)
    }

    async fn ask_ceph(
        &self,
        request: Request<wire::AskCephRequest>,
    ) -> Result<Response<wire::AskCephReply>, Status> {
        let reply = volumes::ask_ceph(&self.luns, request.into_inner());
        reply.await.map(Response::new)
    }

    async fn relay(
        &self,
        request: Request<wire::RelayRequest>,
    ) -> Result<Response<wire::RelayReply>, Status> {
        let request = request.into_inner();
        let bad = |what: &str| Status::invalid_argument(format!("the request has {what}"));
        if request.relayed.len() > RELAYED_MAX {
            return Err(bad(&format!("more than {RELAYED_MAX} tickets")));
        }
        let mut admitted = Admitted::new();
        for relayed in request.relayed {
            let ticket = parse_ticket(&relayed.ticket).ok_or_else(|| bad("a malformed ticket"))?;
            let url = relayed.url.parse::<VolumeAddress>();
            let target = match url.map_err(|error| to_status(VolumeError::Url(error)))? {
                VolumeAddress::Nfs(url) => url.host,
                VolumeAddress::Session(url) => url.to_string(),
                VolumeAddress::Lun(url) => url.to_string(),
                VolumeAddress::Device(_) | VolumeAddress::Directory(_) => {
                    return Err(bad("a volume that has no server"));
                }
            };
            admitted.insert(ticket, target);
        }
        let listen = request
            .listen
            .parse()
            .map_err(|_| bad("an invalid IP address"))?;
        let port = |port: u32| u16::try_from(port).map_err(|_| bad("an invalid port"));
        let ports = port(request.port_first)?..=port(request.port_last)?;
        let offer = self.relay.admit(admitted, listen, ports).await;
        let offer = offer.map_err(|error| Status::unavailable(error.to_string()))?;
        Ok(Response::new(offer.map_or_else(
            Default::default,
            |offer| wire::RelayReply {
                port: offer.port.into(),
                certificate: offer.certificate,
            },
        )))
    }
}
