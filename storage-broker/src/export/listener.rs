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

/// The limit on connections. Fast copy tools open several each.
const CLIENTS_MAX: usize = 16;

/// The pause after a failed accept, which avoids spinning when descriptors run out.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// The idle time before TCP keepalive probes start.
const KEEPALIVE: Duration = Duration::from_secs(30);

/// An accepted connection.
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
    _socket: Option<Socket>,
}

/// Removes a Unix socket's file when dropped.
struct Socket(PathBuf);

impl Drop for Socket {
    fn drop(&mut self) {
        // The file may already be gone.
        let _ = std::fs::remove_file(&self.0);
    }
}

impl ExportListener {
    /// Listens on the configured socket or address.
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

    /// Returns the NBD URI for clients.
    pub(super) fn address(&self) -> &str {
        &self.address
    }

    /// Accepts and serves clients until the future is dropped.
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
    // With `--listen`, the command line requires all three files.
    let config = config.ok_or(nfs_server::ServerTlsError::NoCertificate { flag: "--listen" })?;
    Ok(TlsAcceptor::from(Arc::new(config)))
}
