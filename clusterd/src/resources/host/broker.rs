//! The client of this node's storage broker. It keeps the broker running, and gives every call a timeout.

mod backing;
pub(crate) mod ceph;
mod claims;
mod disks;
mod error;
mod filled_files;
mod heartbeats;
mod images;
mod requests;
mod snapshots;
mod supervisor;
mod trackers;
mod volumes;

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use std::sync::atomic::AtomicBool;
use std::time::Duration;

use cluster_model::VolumeId;
use proto::broker::broker_client::BrokerClient;
use tonic::transport::Channel;

use self::filled_files::FilledFiles;
use super::relays::Relays;

pub use error::BrokerError;
pub use requests::{files, volume};
pub(crate) use snapshots::PresentPart;
pub use snapshots::{DiskPart, Writer};
pub(crate) use trackers::NextWrite;

/// The timeout for reading file attributes.
const PROBE_TIMEOUT: Duration = Duration::from_secs(4);
/// The timeout for creating a disk, excluding the time to copy an image.
const CREATE_TIMEOUT: Duration = Duration::from_secs(600);
/// The time after which a long call needs a sign that its storage responds.
const SILENCE_MAX: Duration = Duration::from_secs(30);
/// Ends a long call that hangs on one file of a volume that otherwise responds.
const LONG_CALL_TIMEOUT: Duration = Duration::from_secs(3_600);
/// The timeout of all other calls.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// Enough for the names of 100,000 files.
const LIST_BYTES_MAX: usize = 32 << 20;

/// This node's broker. Clones share the state.
#[derive(Clone, Debug)]
pub struct Broker {
    program: PathBuf,
    socket: PathBuf,
    log: PathBuf,
    source: IpAddr,
    client: BrokerClient<Channel>,
    starting: std::sync::Arc<tokio::sync::Mutex<()>>,
    /// Whether this daemon has checked the broker's level, or started it from the installed program.
    is_current: std::sync::Arc<AtomicBool>,
    /// Whether the supervisor has failed to restart it.
    is_down: std::sync::Arc<AtomicBool>,
    relays: Relays,
    pub(crate) filled_files: FilledFiles,
    /// The fenced volumes whose server answers this host, but does not let it write.
    pub(crate) unwritable: tokio::sync::watch::Sender<BTreeSet<VolumeId>>,
}

impl Broker {
    /// The broker on `<data_dir>/broker.sock`; connections to storage servers come from `source`.
    pub fn new(program: PathBuf, data_dir: &Path, source: IpAddr) -> Broker {
        let socket = data_dir.join("broker.sock");
        Broker {
            program,
            client: BrokerClient::new(proto::unix::channel(&socket))
                .max_decoding_message_size(LIST_BYTES_MAX),
            socket,
            log: data_dir.join("broker.log"),
            source,
            starting: std::sync::Arc::default(),
            is_current: std::sync::Arc::default(),
            is_down: std::sync::Arc::default(),
            relays: Relays::default(),
            filled_files: FilledFiles::new(),
            unwritable: tokio::sync::watch::Sender::default(),
        }
    }

    /// Returns a client whose calls wait behind no others. The calling runtime drives its connection.
    pub(crate) fn with_own_connection(&self) -> Broker {
        Broker {
            client: BrokerClient::new(proto::unix::channel(&self.socket)),
            ..self.clone()
        }
    }

    /// The socket on which the broker serves.
    pub fn socket(&self) -> &Path {
        &self.socket
    }

    /// Returns the relays for redirected storage I/O.
    pub fn relays(&self) -> &Relays {
        &self.relays
    }

    /// Makes a call whose duration grows with the number or size of files, and waits while `volume` responds. The
    /// broker sees the progress, and ends a call that stalls.
    pub(super) async fn long_call<T, F>(
        &self,
        what: &'static str,
        volume: Option<proto::broker::Volume>,
        call: impl FnOnce(BrokerClient<Channel>) -> F,
    ) -> Result<T, BrokerError>
    where
        F: Future<Output = Result<tonic::Response<T>, tonic::Status>>,
    {
        let outage = Box::pin(async move {
            loop {
                tokio::time::sleep(SILENCE_MAX).await;
                // No cache can answer for a new name.
                let path = format!("probe-{}", rand::random::<u64>());
                let volume = volume.clone();
                let file = proto::broker::File { volume, path };
                if self.stat(vec![file]).await.is_err() {
                    break;
                }
                tracing::info!("still waiting for the storage broker to {what}");
            }
        });
        tokio::select! {
            biased;
            reply = Box::pin(self.call(what, LONG_CALL_TIMEOUT, call)) => reply,
            () = outage => Err(BrokerError::TimedOut { what, within: SILENCE_MAX }),
        }
    }

    async fn call<T, F>(
        &self,
        what: &'static str,
        within: Duration,
        call: impl FnOnce(BrokerClient<Channel>) -> F,
    ) -> Result<T, BrokerError>
    where
        F: Future<Output = Result<tonic::Response<T>, tonic::Status>>,
    {
        match tokio::time::timeout(within, call(self.client.clone())).await {
            Ok(Ok(reply)) => Ok(reply.into_inner()),
            Ok(Err(status)) => Err(BrokerError::Refused {
                what,
                status: Box::new(status),
            }),
            Err(_) => Err(BrokerError::TimedOut { what, within }),
        }
    }
}
