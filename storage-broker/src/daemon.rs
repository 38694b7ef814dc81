//! The broker daemon: the gRPC service through which `clusterd` manages volumes and disks.
//!
//! The daemon has no state of its own, because every answer comes from the volume or the log. It can be restarted at any time, and every
//! request can be repeated.

mod disks;
mod risks;
mod service;
mod volumes;

use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use proto::broker::blocks_server::BlocksServer;
use proto::broker::broker_server::BrokerServer;
use storage_disk::dialer::Dialer;
use storage_disk::store::Store;

use self::service::BrokerService;
use crate::lease::Writers;
use crate::luns::{self, Luns};
use crate::relay::Relay;

/// The grace period for running requests at shutdown.
const STOP_TIMEOUT: Duration = Duration::from_secs(2);

/// Twice the data that `clusterd` writes in one call.
const BLOCKS_BYTES_MAX: usize = 16 << 20;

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
    let service = Arc::new(BrokerService {
        relay: Relay::with_luns(dialer.clone(), luns.servers.clone()),
        luns: luns.clone(),
        store: Arc::new(Store::new(dialer.clone())),
        dialer,
        writers: Writers::default(),
        restores,
    });
    tracing::info!(socket = %args.socket.display(), "the storage broker is ready");
    let stopping = tokio_util::sync::CancellationToken::new();
    let server = tonic::transport::Server::builder()
        .max_frame_size(proto::unix::FRAME_BYTES_MAX)
        .initial_stream_window_size(proto::unix::WINDOW_BYTES)
        .initial_connection_window_size(4 * proto::unix::WINDOW_BYTES)
        .add_service(BrokerServer::from_arc(service.clone()))
        .add_service(BlocksServer::from_arc(service).max_decoding_message_size(BLOCKS_BYTES_MAX))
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
