//! Accepts NBD clients on an owner-only Unix socket, or on a TCP address with client certificates.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::BoxStream;
use nbd::{Export, ServeError};
use nfs_server::{TlsArgs, server_tls};
use tokio::net::{TcpListener, TcpStream, UnixStream};
use tokio::task::JoinSet;
use tokio_rustls::TlsAcceptor;
use tokio_stream::wrappers::TcpListenerStream;

use super::{ExportArgs, ExportError};

/// Clients at once: programs that copy quickly open a few connections each.
const CLIENTS_MAX: usize = 16;

/// How long to wait after a failed accept (no descriptors left), so as not to spin.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// After how long a silent client is asked whether it is still there.
const KEEPALIVE: Duration = Duration::from_secs(30);

/// Somebody who has connected.
enum Client {
    Unix(UnixStream),
    Tcp(TcpStream, TlsAcceptor),
}

impl Client {
    async fn serve(self, exports: Arc<[Export]>) -> Result<(), ServeError> {
        match self {
            Client::Unix(stream) => nbd::serve(stream, &exports).await,
            Client::Tcp(stream, acceptor) => {
                stream.set_nodelay(true)?;
                let keepalive = socket2::TcpKeepalive::new()
                    .with_time(KEEPALIVE)
                    .with_interval(KEEPALIVE / 3);
                socket2::SockRef::from(&stream).set_tcp_keepalive(&keepalive)?;
                nbd::serve_tls(stream, &acceptor, &exports).await
            }
        }
    }
}

/// A socket on which NBD clients are accepted.
pub(super) struct ExportListener {
    address: String,
    clients: BoxStream<'static, io::Result<Client>>,
    /// Goes with the door.
    _socket: Option<Socket>,
}

/// The file of a Unix socket.
struct Socket(PathBuf);

impl Drop for Socket {
    fn drop(&mut self) {
        // It may be gone already.
        let _ = std::fs::remove_file(&self.0);
    }
}

impl ExportListener {
    /// Listens where the arguments say.
    pub(super) async fn open(args: &ExportArgs) -> Result<ExportListener, ExportError> {
        let failed = |at: String| move |source| ExportError::Listen { at, source };
        let (Some(listen), None) = (args.listen, &args.socket) else {
            let path = args.socket.clone().unwrap_or_default();
            let clients = proto::unix::listen(&path).await;
            let clients = clients.map_err(failed(path.display().to_string()))?;
            return Ok(ExportListener {
                address: format!("nbd+unix:///?socket={}", path.display()),
                clients: clients.map(|client| client.map(Client::Unix)).boxed(),
                _socket: Some(Socket(path)),
            });
        };
        let acceptor = acceptor(args, listen)?;
        let listener = TcpListener::bind(listen).await;
        let listener = listener.map_err(failed(listen.to_string()))?;
        let address = listener.local_addr().map_err(failed(listen.to_string()))?;
        let clients = TcpListenerStream::new(listener)
            .map(move |client| client.map(|stream| Client::Tcp(stream, acceptor.clone())));
        Ok(ExportListener {
            address: format!("nbds://{address}/"),
            clients: clients.boxed(),
            _socket: None,
        })
    }

    /// Where clients find it, as a URI of NBD.
    pub(super) fn address(&self) -> &str {
        &self.address
    }

    /// Serves whoever comes, for ever.
    pub(super) async fn serve(mut self, exports: Arc<[Export]>) {
        let mut open = JoinSet::new();
        loop {
            let client = tokio::select! {
                Some(client) = self.clients.next() => client,
                Some(_) = open.join_next() => continue,
                else => return,
            };
            match client {
                Ok(_) if open.len() >= CLIENTS_MAX => {
                    tracing::warn!("closing a connection: the limit of {CLIENTS_MAX} is reached");
                }
                Ok(client) => {
                    let exports = exports.clone();
                    open.spawn(async move {
                        if let Err(error) = client.serve(exports).await {
                            tracing::warn!(%error, "an NBD client disconnected");
                        }
                    });
                }
                Err(error) => {
                    tracing::warn!(%error, "cannot accept a connection");
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                }
            }
        }
    }
}

fn acceptor(args: &ExportArgs, listen: SocketAddr) -> Result<TlsAcceptor, ExportError> {
    let files = TlsArgs {
        tls_cert: args.tls_cert.clone(),
        tls_key: args.tls_key.clone(),
        tls_client_ca: args.tls_client_ca.clone(),
        ..TlsArgs::default()
    };
    let config = server_tls(&files, listen.ip())?;
    // The command line asks for all three files.
    let config = config.ok_or(nfs_server::ServerTlsError::NoCertificate { flag: "--listen" })?;
    Ok(TlsAcceptor::from(Arc::new(config)))
}
