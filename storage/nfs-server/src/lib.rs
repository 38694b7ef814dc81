//! An NFSv3 server for a local directory, for clusters without a storage server.
//!
//! | Module | Purpose |
//! |---|---|
//! | `convert` | File system times and errors in their NFS forms |
//! | `permission` | Access checks, which enforce fencing |
//! | `journal` | The durable owner, group and mode of every file |
//! | `node` | A file's in-memory state; the gate between WRITE and SETATTR |
//! | `export` | Handles, names and the file index |
//! | `files` | READ, WRITE, COMMIT and SETATTR |
//! | `rpc` | Call headers: program, procedure, caller (AUTH_SYS) |
//! | `procedures` | NFSv3 arguments and results |
//! | `mount` | MOUNT v3, on the same port (there is no portmapper) |
//! | `tls` | The server's certificate, supplied or self-signed |
//! | `wire` | Connection limits and errors |
//! | `handshake` | Optional TLS (RFC 9289), before the first call |
//! | `connection` | Records and concurrent calls |
//! | `fuzzing` | Entry points for the fuzzers |
//!
//! The server uses only the XDR types of `nfs3_types` and no existing server crate, because fencing needs each call's credential at
//! the permission check, and needs the check and the write inside one gate. On a virtual disk it completes 500–2,800 FILE_SYNC writes
//! of 4 KiB per second one at a time, 6,000–10,000 with 8 in flight and 10,000–22,000 with 32. A SETATTR costs one `fdatasync`.
//!
//! # Guarantees
//!
//! - **Fencing is exact.** Each call's user and groups are checked against the file's owner, group and mode by POSIX rules, with no
//!   override for the owner. Once a SETATTR has been answered, no WRITE that it forbids can take effect, so no settle time is needed.
//! - **A SETATTR is durable before it is answered.** Owners, groups and modes are stored in `<root>/.baton-nfs/attributes`. If that
//!   file is damaged, the server does not start, because a lost record could undo a fence.
//! - **WRITE with FILE_SYNC or DATA_SYNC, and COMMIT, are answered after `fdatasync`.** UNSTABLE data survives a crash of the
//!   server but not of the host. The write verifier changes at every start and after every failed sync.
//! - **CREATE is atomic**, including GUARDED and EXCLUSIVE, and no client finds a file without an owner. Directory changes are
//!   durable before they are answered.
//! - **Handles survive restarts.** Those of deleted files are STALE, even if the inode is reused.
//! - It needs no privileges. All files on disk belong to its user. The root starts with mode 1777, so anyone can create entries and
//!   only their owners can remove them.
//! - **A killed server cannot overlap with its successor.** The directory's lock is released only when its last thread has exited.
//!
//! # Limitations
//!
//! - AUTH_SYS is not authentication: any client that reaches the port can claim any identity. It stops stale hosts, not hostile ones,
//!   so bind the server to a storage network. TLS (`--tls-cert`, `--tls-self-signed`) protects the traffic and authenticates the
//!   server; only `--tls-client-ca` authenticates clients.
//! - It is one process without replication, and is unavailable while its host is. Durability is that of the underlying file system;
//!   after a power loss, file times may be older than the data.
//! - There are no symbolic links, devices, locks (NLM), portmapper or duplicate-request cache: a client that repeats a CREATE or
//!   REMOVE must expect EXIST or NOENT.
//! - The server must be the directory's only writer. A file added by other means appears with its on-disk owner once it is looked up,
//!   and outside changes are not ordered with the server's calls.
//! - Files are identified by inode and birth time. In a copied or restored directory they are new files that belong to the server's
//!   user, so recreate the disks and copy their contents in.

#![forbid(unsafe_code)]

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio_util::sync::{CancellationToken, DropGuard};
use tokio_util::task::TaskTracker;

mod connection;
mod convert;
mod export;
mod files;
#[doc(hidden)]
pub mod fuzzing;
mod handshake;
mod journal;
mod mount;
mod node;
mod permission;
mod procedures;
mod rpc;
mod tls;
mod wire;

pub use export::ExportError;
pub use journal::JournalError;

pub use tls::{SelfSignedError, ServerTls, ServerTlsError, TlsArgs, server_tls};

/// The limit on connections; further ones are closed immediately. A monitor keeps one for each disk.
pub const CONNECTIONS_MAX: usize = 512;

/// The idle time before TCP keepalive probes start.
const KEEPALIVE: Duration = Duration::from_secs(30);

/// The pause after a failed accept, which avoids spinning when descriptors run out.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// The configuration of the embedded NFS server.
#[derive(Clone, Debug, clap::Args)]
pub struct Config {
    /// Address and port to listen on; port 0 selects a free port
    #[arg(long, value_name = "ADDRESS:PORT")]
    pub listen: SocketAddr,
    /// Directory to serve; no other program may modify it
    #[arg(long, value_name = "DIRECTORY")]
    pub root: PathBuf,
    /// Path that clients mount
    #[arg(long, value_name = "PATH", default_value = "/")]
    pub export: String,
    /// Give root full access instead of mapping it to nobody
    #[arg(long)]
    pub no_root_squash: bool,
    /// Reject all writes
    #[arg(long)]
    pub read_only: bool,
    /// TLS options.
    #[command(flatten)]
    pub tls: TlsArgs,
}

impl Config {
    /// Serves `root` as `/`, under root_squash.
    pub fn new(listen: SocketAddr, root: impl Into<PathBuf>) -> Config {
        Config {
            listen,
            root: root.into(),
            export: "/".into(),
            no_root_squash: false,
            read_only: false,
            tls: TlsArgs::default(),
        }
    }
}

/// A failure to start the server.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error(transparent)]
    Export(#[from] ExportError),
    #[error(transparent)]
    Tls(#[from] ServerTlsError),
    #[error(
        "`{export}` is not a valid export path; it must begin with `/` and must not contain `..` or control characters"
    )]
    ExportPath { export: String },
    #[error("cannot listen on {address}: {source}; is another server running there?")]
    Listen {
        address: SocketAddr,
        source: io::Error,
    },
}

/// The state that all connections share.
#[derive(Debug)]
struct Shared {
    export: Arc<export::Export>,
    name: String,
    root_squash: bool,
    tls: Option<ServerTls>,
}

impl Shared {
    /// Whether calls without TLS are refused.
    fn needs_tls(&self) -> bool {
        self.tls.as_ref().is_some_and(ServerTls::is_required)
    }
}

/// A running server. Dropping it stops it, without waiting.
#[derive(Debug)]
pub struct Server {
    /// The listening address.
    pub addr: SocketAddr,
    export: String,
    tasks: TaskTracker,
    stop: DropGuard,
}

impl Server {
    /// Returns the volume address for clients.
    pub fn url(&self) -> String {
        format!("nfs://{}{}", self.addr, self.export)
    }

    /// Closes every connection, and waits until running calls have ended and another server may take the directory.
    /// Their replies may be lost.
    pub async fn shutdown(self) {
        let Server { tasks, stop, .. } = self;
        drop(stop);
        tasks.wait().await;
    }
}

/// Starts serving, within this runtime.
pub async fn start(config: Config) -> Result<Server, StartError> {
    start_bounded(config, CONNECTIONS_MAX).await
}

async fn start_bounded(config: Config, connections_max: usize) -> Result<Server, StartError> {
    let Config {
        listen,
        root,
        export: name,
        no_root_squash,
        read_only,
        tls,
    } = config;
    let bad_name = !name.starts_with('/')
        || name.chars().any(char::is_control)
        || name.split('/').any(|part| part == "..");
    if bad_name {
        return Err(StartError::ExportPath { export: name });
    }
    let at_address = |source| StartError::Listen {
        address: listen,
        source,
    };
    let listener = bind(listen).map_err(at_address)?;
    let addr = listener.local_addr().map_err(at_address)?;
    let opened = host_util::spawn_blocking(move || {
        let tls = ServerTls::load(&tls, addr.ip())?;
        Ok::<_, StartError>((export::Export::open(&root, read_only)?, tls))
    });
    let (export, tls) = opened
        .await
        .map_err(|error| at_address(io::Error::other(error)))??;
    tracing::info!(
        %addr,
        root = %export.root_path().display(),
        export = name,
        tls = match &tls {
            None => "no",
            Some(tls) if tls.is_required() => "only",
            Some(_) => "offered",
        },
        "serving NFS"
    );
    let shared = Arc::new(Shared {
        export: Arc::new(export),
        name: name.clone(),
        root_squash: !no_root_squash,
        tls,
    });
    let tasks = TaskTracker::new();
    let stop = CancellationToken::new();
    tasks.spawn(accept(
        listener,
        shared,
        connections_max,
        tasks.clone(),
        stop.clone(),
    ));
    tasks.close();
    Ok(Server {
        addr,
        export: name,
        tasks,
        stop: stop.drop_guard(),
    })
}

/// Serves `root` on a single connection until it closes.
pub(crate) async fn serve_one(stream: TcpStream, root: &std::path::Path) -> Result<(), StartError> {
    let shared = Arc::new(Shared {
        export: Arc::new(export::Export::open(root, false)?),
        name: "/".into(),
        root_squash: true,
        tls: None,
    });
    let calls = TaskTracker::new();
    connection::serve(stream, shared, calls.clone(), CancellationToken::new()).await;
    calls.close();
    calls.wait().await;
    Ok(())
}

fn bind(address: SocketAddr) -> io::Result<TcpListener> {
    const BACKLOG: i32 = 1024;
    let socket = socket2::Socket::new(
        socket2::Domain::for_address(address),
        socket2::Type::STREAM,
        Some(socket2::Protocol::TCP),
    )?;
    // A restart must not wait for the previous server's connections to expire.
    socket.set_reuse_address(true)?;
    socket.set_nonblocking(true)?;
    socket.bind(&address.into())?;
    socket.listen(BACKLOG)?;
    TcpListener::from_std(socket.into())
}

async fn accept(
    listener: TcpListener,
    shared: Arc<Shared>,
    connections_max: usize,
    tasks: TaskTracker,
    stop: CancellationToken,
) {
    let connections = Arc::new(Semaphore::new(connections_max));
    loop {
        let accepted = tokio::select! {
            () = stop.cancelled() => return,
            accepted = listener.accept() => accepted,
        };
        let (stream, peer) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                tracing::warn!(%error, "cannot accept a connection");
                tokio::time::sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };
        let Ok(place) = connections.clone().try_acquire_owned() else {
            tracing::warn!(%peer, "closing a connection: the limit of {connections_max} is reached");
            continue;
        };
        if let Err(error) = tune(&stream) {
            tracing::debug!(%peer, %error, "a connection broke");
            continue;
        }
        let serving = connection::serve(stream, shared.clone(), tasks.clone(), stop.child_token());
        tasks.spawn(async move {
            serving.await;
            drop(place);
        });
    }
}

fn tune(stream: &TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let keepalive = socket2::TcpKeepalive::new()
        .with_time(KEEPALIVE)
        .with_interval(KEEPALIVE / 3);
    socket2::SockRef::from(stream).set_tcp_keepalive(&keepalive)
}

/// The command `storage-broker serve-nfs`: serves until SIGTERM or SIGINT. Prints the volume's
/// address once it can be used.
///
/// # Errors
/// If the server cannot start, or stdout is closed.
pub async fn run(config: Config) -> anyhow::Result<()> {
    use std::io::Write as _;
    use tokio::signal::unix::{SignalKind, signal};
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let server = start(config).await?;
    writeln!(io::stdout(), "{}", server.url())?;
    tokio::select! {
        _ = terminate.recv() => {}
        _ = interrupt.recv() => {}
    }
    server.shutdown().await;
    Ok(())
}

#[cfg(test)]
mod tests;
