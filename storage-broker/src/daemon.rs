//! The broker daemon: the gRPC service through which `clusterd` manages volumes and disks.
//!
//! The daemon has no state of its own, because every answer comes from the volume or the log. It can be restarted at any time, and every
//! request can be repeated.

use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use cluster_model::ids::Token;
use proto::broker as wire;
use proto::broker::broker_server::{Broker, BrokerServer};
use tonic::{Request, Response, Status, Streaming};

use crate::certify::{
    FLOOD_ROUNDS, FLOOD_ROUNDS_THOROUGH, certify_device, certify_directory, certify_export,
};
use crate::lease::Writers;
use crate::luns::{self, Luns};
use crate::parse::{files, path, to_status, token, volume};
use crate::relay::{Admitted, Relay};
use crate::{heartbeats, images, snapshots};
use storage_disk::dialer::Dialer;
use storage_disk::nfs::FileHandle;
use storage_disk::relay::parse_ticket;
use storage_disk::store::{Adopted, DiskToDelete, NewDisk, Source, Store, VolumeError, VolumeRef};
use storage_disk::volume::VolumeAddress;

/// The limit on tickets per request. There is one for each pair of volume and node.
const RELAYED_MAX: usize = 4096;

/// The grace period for running requests at shutdown.
const STOP_TIMEOUT: Duration = Duration::from_secs(2);

/// The daemon's command-line options.
#[derive(Clone, Debug, clap::Args)]
pub struct ServeArgs {
    /// Unix socket to listen on; only its owner can connect.
    #[arg(long, value_name = "PATH")]
    pub socket: PathBuf,
    /// Local address for connections to storage servers.
    #[arg(long, value_name = "IP")]
    pub source_address: Option<IpAddr>,
    /// Require a source port below 1024. By default an ordinary port is used if none is available.
    #[arg(long)]
    pub privileged_port: bool,
}

/// Serves until `stop` resolves.
///
/// # Errors
/// If the socket is in use or cannot be created.
pub async fn serve(args: ServeArgs, stop: impl Future<Output = ()>) -> Result<(), ServeError> {
    let listen = |source| ServeError::Listen {
        socket: args.socket.clone(),
        source,
    };
    let incoming = proto::unix::listen(&args.socket).await.map_err(listen)?;
    let dialer = Dialer {
        source: args.source_address,
        privileged_port: args.privileged_port,
        ..Dialer::default()
    };
    let files = crate::files::service(dialer.clone());
    let restores = Arc::<Writers>::default();
    let copies = crate::copies::service(dialer.clone(), restores.clone());
    let luns = Arc::new(Luns::new(
        args.socket.with_file_name(""),
        args.source_address,
    ));
    let service = BrokerService {
        relay: Relay::with_luns(dialer.clone(), luns.servers.clone()),
        luns: luns.clone(),
        store: Arc::new(Store::new(dialer.clone())),
        dialer,
        writers: Writers::default(),
        restores,
    };
    tracing::info!(socket = %args.socket.display(), "the storage broker is ready");
    let stopping = tokio_util::sync::CancellationToken::new();
    let server = tonic::transport::Server::builder()
        .max_frame_size(proto::unix::FRAME_BYTES_MAX)
        .initial_stream_window_size(proto::unix::WINDOW_BYTES)
        .initial_connection_window_size(4 * proto::unix::WINDOW_BYTES)
        .add_service(BrokerServer::new(service))
        .add_service(files)
        .add_service(copies)
        .add_service(luns::service(luns))
        .serve_with_incoming_shutdown(incoming, stopping.clone().cancelled_owned());
    let deadline = async {
        stop.await;
        stopping.cancel();
        tokio::time::sleep(STOP_TIMEOUT).await;
    };
    tokio::select! {
        result = server => result.map_err(ServeError::Serve),
        // Open client connections must not delay the exit.
        () = deadline => Ok(()),
    }
}

/// A failure to start or run the daemon.
#[derive(Debug, thiserror::Error)]
pub enum ServeError {
    #[error("cannot listen on {}: {source}; check whether another storage broker is already running", socket.display())]
    Listen {
        socket: PathBuf,
        source: std::io::Error,
    },
    #[error("the broker's gRPC server failed: {0}")]
    Serve(tonic::transport::Error),
}

struct BrokerService {
    store: Arc<Store>,
    dialer: Dialer,
    relay: Relay,
    luns: Arc<Luns>,
    writers: Writers,
    /// These write no VM's files, so they do not keep the watchdog armed as `writers` do.
    restores: Arc<Writers>,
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
        let request = request.into_inner();
        let volume = VolumeRef::parse(
            &request.url,
            &request.tls_ca,
            &request.cluster_id,
            request.broker_uid,
        )
        .map_err(to_status)?;
        if let VolumeAddress::Lun(url) = volume.url.address() {
            return Ok(Response::new(self.luns.probe(url).await));
        }
        if let VolumeAddress::Session(url) = volume.url.address() {
            return Ok(Response::new(match self.luns.session_server(&url) {
                Ok(server) => server.probe().await,
                Err(status) => wire::VolumeProbe {
                    error: status.message().to_owned(),
                    ..Default::default()
                },
            }));
        }
        let offers_tls = request.ask_tls && self.store.offers_tls(&volume).await;
        let looked = async {
            let is_new =
                matches!(volume.url.address(), VolumeAddress::Device(url) if url.id.is_none());
            let volume = if request.root_in_clear || is_new {
                self.store.pin(&volume).await?
            } else {
                volume
            };
            Ok::<_, VolumeError>((self.store.probe(&volume).await?, volume.url.to_string()))
        };
        // A failed probe is a result, not an RPC error.
        let probe = match looked.await {
            Ok((probe, url)) => {
                let identity = probe
                    .identity
                    .unwrap_or_else(|| storage_disk::volume::Identity {
                        cluster_id: String::new(),
                        volume_uuid: String::new(),
                    });
                wire::VolumeProbe {
                    reachable: true,
                    error: String::new(),
                    owner_cluster_id: identity.cluster_id,
                    volume_uuid: identity.volume_uuid,
                    size_bytes: probe.size_bytes,
                    free_bytes: probe.free_bytes,
                    writable: probe.writable,
                    offers_tls,
                    url,
                    owner_uid: probe.owner_uid,
                }
            }
            Err(error) => wire::VolumeProbe {
                reachable: !error.is_unreachable(),
                error: error.to_string(),
                offers_tls,
                ..Default::default()
            },
        };
        Ok(Response::new(probe))
    }

    async fn adopt_volume(
        &self,
        request: Request<wire::AdoptVolumeRequest>,
    ) -> Result<Response<wire::AdoptVolumeReply>, Status> {
        let request = request.into_inner();
        let volume = volume(request.volume)?;
        if request.volume_uuid.is_empty() || request.volume_uuid.len() > 100 {
            return Err(Status::invalid_argument("the request has no volume ID"));
        }
        if let VolumeAddress::Lun(url) = volume.url.address() {
            let adopted = self.luns.adopt(
                url,
                (&volume.cluster_id, request.volume_uuid),
                request.swaps,
            );
            return adopted.await.map(Response::new);
        }
        if !request
            .volume_uuid
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || c == '-')
        {
            return Err(Status::invalid_argument(
                "the volume ID may contain only letters, digits and `-`",
            ));
        }
        if let VolumeAddress::Session(url) = volume.url.address() {
            let wanted = storage_disk::volume::Identity {
                cluster_id: volume.cluster_id,
                volume_uuid: request.volume_uuid,
            };
            let adopted = self.luns.session_server(&url)?.adopt(wanted, request.swaps);
            return adopted.await.map(Response::new);
        }
        let adopted = self.store.adopt(&volume, &request.volume_uuid).await;
        let (adopted, volume_uuid) = adopted.map_err(to_status)?;
        let certificate = match adopted {
            Adopted::Nfs(sides) => {
                let swaps = match request.swaps {
                    0 => FLOOD_ROUNDS,
                    swaps => swaps.min(FLOOD_ROUNDS_THOROUGH),
                };
                // In a separate task, the test removes its scratch file even if the caller disconnects.
                let test = host_util::spawn(async move { certify_export(&sides, swaps).await });
                let tested = test
                    .await
                    .map_err(|error| Status::internal(error.to_string()))?;
                tested.map_err(to_status)?
            }
            Adopted::Directory => certify_directory(),
            Adopted::Device { is_unique } => certify_device(is_unique),
        };
        if request.swaps > 0 && !certificate.is_whole {
            return Err(Status::unavailable(certificate.report));
        }
        tracing::info!(
            volume = %volume.url,
            class = certificate.class.as_str(),
            settle_ms = certificate.settle_ms,
            "adopted"
        );
        Ok(Response::new(wire::AdoptVolumeReply {
            fence_class: certificate.class.as_str().into(),
            settle_ms: certificate.settle_ms,
            report: certificate.report,
            volume_uuid,
        }))
    }

    async fn create_disk(
        &self,
        request: Request<wire::CreateDiskRequest>,
    ) -> Result<Response<wire::CreateDiskReply>, Status> {
        let request = request.into_inner();
        let volume = volume(request.volume)?;
        let from = request.from.map(images::disk_ref).transpose()?;
        let opener = from
            .as_ref()
            .map(|from| images::opener((&self.store, &self.dialer), from));
        let source = match (&from, &opener) {
            (Some(from), Some(opener)) => Some(images::source(opener, from).await?),
            _ => (!request.image.is_empty()).then(|| Source::File(request.image.into())),
        };
        let map = match &from {
            Some(from) => self.store.data_map(&from.volume, &from.path).await,
            None => None,
        };
        let disk = NewDisk {
            path: path(&request.path)?,
            size_bytes: request.size_bytes,
            token: token(request.token)?,
            since: if request.since == 0 {
                token(request.token)?
            } else {
                token(request.since)?
            },
            source,
        };
        if let Some(image) = request.map_of {
            let file = image.file.unwrap_or_default();
            let source = (crate::parse::volume(file.volume)?, path(&file.path)?);
            let data = self.store.data_map(&source.0, &source.1).await;
            let data = data.unwrap_or_default();
            let created = (self.store).create_block_map(&volume, &disk, (&data, image.size_bytes));
            created.await.map_err(to_status)?;
            return Ok(Response::new(wire::CreateDiskReply {}));
        }
        let gone = async {
            match &opener {
                Some(opener) => opener.refused().await,
                None => std::future::pending().await,
            }
        };
        let create = self
            .store
            .create_mapped_disk(&volume, &disk, map.unwrap_or_default());
        tokio::select! {
            created = create => created.map_err(to_status)?,
            gone = gone => return Err(gone),
        }
        tracing::info!(volume = %volume.url, path = %disk.path, token = %disk.token, "created");
        Ok(Response::new(wire::CreateDiskReply {}))
    }

    async fn grow_disk(
        &self,
        request: Request<wire::GrowDiskRequest>,
    ) -> Result<Response<wire::GrowDiskReply>, Status> {
        let request = request.into_inner();
        let (volume, path) = (volume(request.volume)?, path(&request.path)?);
        let (size_bytes, token) = (request.size_bytes, token(request.token)?);
        let grown = self.store.grow_disk(&volume, &path, size_bytes, token);
        grown.await.map_err(to_status)?;
        tracing::info!(volume = %volume.url, %path, size_bytes, "grown");
        Ok(Response::new(wire::GrowDiskReply {}))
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
        let request = request.into_inner();
        let (volume, path) = (volume(request.volume)?, path(&request.path)?);
        let file = request.file.ok_or_else(|| {
            Status::invalid_argument("the request does not identify the file: call StatDisks first")
        })?;
        let disk = DiskToDelete {
            path,
            file: (!file.is_empty()).then(|| FileHandle(file.into())),
            token: match request.token {
                // An adopted image or file has no token until a VM claims it.
                0 if volume.url.kind().has_account() => Token::NONE,
                value => token(value)?,
            },
            since: Token(request.since),
        };
        // First, so that a crash leaves no map without its image.
        self.store.remove_data_map(&volume, &disk.path).await;
        self.store
            .delete_disk(&volume, &disk)
            .await
            .map_err(to_status)?;
        tracing::info!(volume = %volume.url, path = %disk.path, token = %disk.token, "deleted");
        Ok(Response::new(wire::DeleteDiskReply {}))
    }

    async fn list_disks(
        &self,
        request: Request<wire::ListDisksRequest>,
    ) -> Result<Response<wire::ListDisksReply>, Status> {
        let volume = volume(request.into_inner().volume)?;
        let files = self.store.list(&volume).await.map_err(to_status)?;
        let disks = files.into_iter().map(|(path, stat)| wire::ListedDisk {
            path,
            size_bytes: stat.size_bytes,
            token: Token::from_gid(stat.gid).map_or(0, |token| token.0),
        });
        Ok(Response::new(wire::ListDisksReply {
            disks: disks.collect(),
        }))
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
        let files = files(request.into_inner().files)?;
        let stats = files.iter().map(|(volume, path)| async move {
            match self.store.stat(volume, path).await {
                Ok(Some((file, stat))) => wire::DiskStat {
                    found: true,
                    file: file.0.into(),
                    error: String::new(),
                    size_bytes: stat.size_bytes,
                    gid: stat.gid,
                    uid: stat.uid,
                    mode: stat.mode,
                },
                Ok(None) => wire::DiskStat::default(),
                Err(error) => wire::DiskStat {
                    error: error.to_string(),
                    ..Default::default()
                },
            }
        });
        let stats = futures::future::join_all(stats).await;
        Ok(Response::new(wire::StatDisksReply { stats }))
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
