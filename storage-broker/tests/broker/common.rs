//! A broker daemon in this process, on a socket of its own, and its client.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::{Mutex, OnceLock};

use host_util::testing::wait_until;
use nfs_server::ServerTls;
use nfs_server::TlsArgs;
use proto::broker::broker_client::BrokerClient;
use proto::broker::{self as wire};
use storage_broker::daemon::{ServeArgs, ServeError, serve};
use storage_disk::tls::ClientTls;
use tokio_util::sync::{CancellationToken, DropGuard};
use tonic::transport::Channel;

pub const CLUSTER: &str = "cluster-one";

pub const BROKER_UID: u32 = 50_000;

/// A running daemon; stops when dropped.
pub struct Daemon {
    pub client: BrokerClient<Channel>,
    stop: DropGuard,
    serving: tokio::task::JoinHandle<Result<(), ServeError>>,
    directory: tempfile::TempDir,
}

impl Daemon {
    pub async fn start() -> Daemon {
        Daemon::start_from(None).await
    }

    /// Starts a daemon that connects from `source`.
    pub async fn start_from(source: Option<IpAddr>) -> Daemon {
        Daemon::start_in(tempfile::tempdir().unwrap(), source).await
    }

    /// Replaces the daemon with a new one on the same socket.
    pub async fn restart(self) -> Daemon {
        drop(self.stop);
        self.serving.await.unwrap().unwrap();
        Daemon::start_in(self.directory, None).await
    }

    /// Returns the arguments for another daemon on the same socket.
    pub fn args(&self) -> ServeArgs {
        args(self.directory.path().join("broker.sock"))
    }

    async fn start_in(directory: tempfile::TempDir, source: Option<IpAddr>) -> Daemon {
        let socket: PathBuf = directory.path().join("broker.sock");
        let stop = CancellationToken::new();
        let args = ServeArgs {
            source_address: source,
            ..args(socket.clone())
        };
        let serving = tokio::spawn(serve(args, stop.clone().cancelled_owned()));
        let connect = async || Ok(Some(tokio::net::UnixStream::connect(&socket).await?));
        wait_until("the broker", connect).await.unwrap();
        Daemon {
            client: BrokerClient::new(proto::unix::channel(socket)),
            stop: stop.drop_guard(),
            serving,
            directory,
        }
    }

    /// Adopts a volume for the cluster.
    pub async fn adopt(&mut self, url: &str) -> Result<wire::AdoptVolumeReply, tonic::Status> {
        let request = wire::AdoptVolumeRequest {
            volume: Some(volume(url)),
            volume_uuid: "11111111-2222".into(),
            swaps: 0,
        };
        self.client
            .adopt_volume(request)
            .await
            .map(tonic::Response::into_inner)
    }

    /// Creates an empty disk.
    pub async fn create(
        &mut self,
        url: &str,
        path: &str,
        size_bytes: u64,
        token: u32,
    ) -> Result<(), tonic::Status> {
        let request = wire::CreateDiskRequest {
            volume: Some(volume(url)),
            path: path.into(),
            size_bytes,
            token,
            image: String::new(),
            ..Default::default()
        };
        self.client.create_disk(request).await.map(drop)
    }

    pub async fn claim(&mut self, url: &str, path: &str, token: u32) -> wire::ClaimReply {
        let request = wire::ClaimRequest {
            files: vec![file(url, path)],
            token,
        };
        self.client.claim(request).await.unwrap().into_inner()
    }

    pub async fn stat(&mut self, url: &str, path: &str) -> wire::DiskStat {
        let request = wire::StatDisksRequest {
            files: vec![file(url, path)],
        };
        self.client
            .stat_disks(request)
            .await
            .unwrap()
            .into_inner()
            .stats
            .remove(0)
    }

    pub async fn verify(
        &mut self,
        url: &str,
        path: &str,
        token: u32,
    ) -> wire::VerifyAndCommitReply {
        let request = wire::VerifyAndCommitRequest {
            files: vec![file(url, path)],
            token,
        };
        self.client
            .verify_and_commit(request)
            .await
            .unwrap()
            .into_inner()
    }

    /// Looks up a file and deletes it.
    pub async fn delete(&mut self, url: &str, path: &str, token: u32) -> Result<(), tonic::Status> {
        let file = self.stat(url, path).await.file;
        let request = wire::DeleteDiskRequest {
            file: Some(file),
            volume: Some(volume(url)),
            path: path.into(),
            token,
            since: 0,
        };
        self.client.delete_disk(request).await.map(drop)
    }

    pub async fn probe(&mut self, url: &str) -> wire::VolumeProbe {
        let request = wire::ProbeVolumeRequest {
            url: url.into(),
            cluster_id: CLUSTER.into(),
            broker_uid: BROKER_UID,
            tls_ca: authority_of(url),
            ..Default::default()
        };
        self.client
            .probe_volume(request)
            .await
            .unwrap()
            .into_inner()
    }
}

fn args(socket: PathBuf) -> ServeArgs {
    ServeArgs {
        socket,
        source_address: None,
        privileged_port: false,
    }
}

pub fn volume(url: &str) -> wire::Volume {
    wire::Volume {
        url: url.into(),
        cluster_id: CLUSTER.into(),
        broker_uid: BROKER_UID,
        tls_ca: authority_of(url),
        relay: relay(url),
        ..Default::default()
    }
}

/// The brokers that serve LUNs, by address.
static RELAYS: Mutex<BTreeMap<String, wire::Relay>> = Mutex::new(BTreeMap::new());

pub fn set_relay(url: &str, relay: wire::Relay) {
    RELAYS.lock().unwrap().insert(url.into(), relay);
}

pub fn relay(url: &str) -> Option<wire::Relay> {
    RELAYS.lock().unwrap().get(url).cloned()
}

/// Returns the directory of the certificate that this process's servers share.
fn certificates() -> &'static tempfile::TempDir {
    static CERTIFICATES: OnceLock<tempfile::TempDir> = OnceLock::new();
    CERTIFICATES.get_or_init(|| {
        let directory = tempfile::tempdir().unwrap();
        let args = TlsArgs {
            tls_self_signed: Some(directory.path().into()),
            ..TlsArgs::default()
        };
        // Generated once here, so that servers do not race to create it.
        ServerTls::load(&args, [127, 0, 0, 1].into()).unwrap();
        directory
    })
}

/// Returns the options for a server that requires TLS.
pub fn server_tls() -> TlsArgs {
    TlsArgs {
        tls_self_signed: Some(certificates().path().into()),
        tls_only: true,
        ..TlsArgs::default()
    }
}

/// Returns the server's authority (PEM), or an empty string if the address does not require TLS.
fn authority_of(url: &str) -> String {
    if !url.ends_with("?tls=require") {
        return String::new();
    }
    std::fs::read_to_string(certificates().path().join("ca.pem")).unwrap()
}

pub fn client_tls(url: &str) -> Option<ClientTls> {
    ClientTls::of_volume(&url.parse().unwrap(), &authority_of(url)).unwrap()
}

pub fn file(url: &str, path: &str) -> wire::File {
    wire::File {
        volume: Some(volume(url)),
        path: path.into(),
    }
}
