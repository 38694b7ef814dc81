//! Forwards storage connections for nodes that cannot reach a server: the server side of [`storage_disk::relay`].
//!
//! Each update replaces the list of admitted tickets and disconnects clients that are no longer on it. Nothing is stored: a
//! restarted relay has a new certificate, which its clients must fetch. A ticket for a LUN, share or pool leads to this broker's
//! own server of it.

use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use host_util::lock::MutexExt;
use lun_server::LunServer;
use rustls::ServerConfig;
use rustls::pki_types::PrivatePkcs8KeyDer;
use socket2::{SockRef, TcpKeepalive};
use storage_disk::dialer::Dialer;
use storage_disk::lun::channel::Channel;
use storage_disk::lun::wire;
use storage_disk::relay::{ALPN, NAME, REQUEST_BYTES, TICKET_BYTES, Ticket};
use storage_disk::tls::{Stream, provider};
use storage_disk::volume::VolumeAddress;
use tokio::io::{AsyncReadExt, AsyncWriteExt, copy_bidirectional_with_sizes};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Mutex, watch};
use tokio::task::JoinSet;
use tokio_rustls::{TlsAcceptor, TlsStream};

use crate::sessions::SessionServer;

/// The limit on relayed connections. A disk has one or two, and a node a few hundred disks.
const CONNECTIONS_MAX: usize = 1024;

/// The limit for the monitors of this host, which keep a connection for each file on a LUN.
const LOCAL_CONNECTIONS_MAX: usize = 16_384;

/// The timeout for the client's request and the connection to the server together.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// The buffer size for each direction of a connection.
const BUFFER_BYTES: usize = 256 << 10;

/// The idle time before TCP keepalive probes start.
const KEEPALIVE: Duration = Duration::from_secs(15);

/// The pause after a failed accept, which avoids spinning when descriptors run out.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// Maps each valid ticket to the host of its volume's server, or to the address of a volume that this broker serves.
pub type Admitted = HashMap<Ticket, String>;

/// The port and certificate that clients need to use the relay.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Offer {
    pub port: u16,
    /// The certificate (PEM).
    pub certificate: String,
}

/// A failure to start the relay.
#[derive(Debug, thiserror::Error)]
pub enum RelayServerError {
    #[error(
        "no port from {first} to {last} is free on {address}: {source}; configure a larger range (--migration-ports)"
    )]
    NoPort {
        address: IpAddr,
        first: u16,
        last: u16,
        source: io::Error,
    },
    #[error("cannot generate a certificate for the relay: {0}")]
    Certificate(String),
}

/// The volumes that this broker serves, by address. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct LunServers {
    pub(crate) luns: ByAddress<LunServer>,
    pub(crate) sessions: ByAddress<SessionServer>,
}

type ByAddress<T> = Arc<std::sync::Mutex<HashMap<String, Arc<T>>>>;

impl LunServers {
    pub(crate) fn get(&self, url: &str) -> Option<Arc<LunServer>> {
        self.luns.locked().get(url).cloned()
    }
}

impl std::fmt::Debug for LunServers {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_list().entries(self.luns.locked().keys()).finish()
    }
}

/// This node's relay. It starts listening when the first ticket is admitted.
#[derive(Debug)]
pub struct Relay {
    dialer: Dialer,
    luns: LunServers,
    open: Mutex<Option<Open>>,
}

#[derive(Debug)]
struct Open {
    offer: Offer,
    admitted: watch::Sender<Arc<Admitted>>,
    /// Dropping this stops the listener.
    _serving: JoinSet<()>,
}

impl Relay {
    /// Creates a relay that reaches servers through `dialer`.
    pub fn new(dialer: Dialer) -> Relay {
        Relay::with_luns(dialer, LunServers::default())
    }

    pub(crate) fn with_luns(dialer: Dialer, luns: LunServers) -> Relay {
        Relay {
            dialer,
            luns,
            open: Mutex::default(),
        }
    }

    /// Replaces the valid tickets. Returns `None` if there are none and the relay has not started.
    pub async fn admit(
        &self,
        admitted: Admitted,
        address: IpAddr,
        ports: RangeInclusive<u16>,
    ) -> Result<Option<Offer>, RelayServerError> {
        let mut open = self.open.lock().await;
        if let Some(open) = &*open {
            let now = Arc::new(admitted);
            open.admitted.send_if_modified(|known| {
                let differs = *known != now;
                *known = now;
                differs
            });
            return Ok(Some(open.offer.clone()));
        }
        if admitted.is_empty() {
            return Ok(None);
        }
        let (listener, port) = listen(address, ports).await?;
        let (acceptor, certificate) = identity()?;
        tracing::info!(%address, port, "accepting storage connections");
        let (sender, admitted) = watch::channel(Arc::new(admitted));
        let offer = Offer { port, certificate };
        let mut serving = JoinSet::new();
        let targets = (self.dialer.clone(), self.luns.clone());
        serving.spawn(serve(listener, acceptor, targets, admitted));
        *open = Some(Open {
            offer: offer.clone(),
            admitted: sender,
            _serving: serving,
        });
        Ok(Some(offer))
    }
}

/// Binds the last free port of the range, because migrations take the first ones.
async fn listen(
    address: IpAddr,
    ports: RangeInclusive<u16>,
) -> Result<(TcpListener, u16), RelayServerError> {
    let (first, last) = (*ports.start(), *ports.end());
    let mut source = io::Error::from(io::ErrorKind::AddrInUse);
    for port in ports.rev() {
        match TcpListener::bind(SocketAddr::new(address, port)).await {
            Ok(listener) => {
                let port = listener.local_addr().map_or(port, |address| address.port());
                return Ok((listener, port));
            }
            Err(error) => source = error,
        }
    }
    Err(RelayServerError::NoPort {
        address,
        first,
        last,
        source,
    })
}

/// Generates a key for this process's lifetime, and the certificate that clients pin.
fn identity() -> Result<(TlsAcceptor, String), RelayServerError> {
    let failed = |error: &dyn std::fmt::Display| RelayServerError::Certificate(error.to_string());
    let made = rcgen::generate_simple_self_signed([NAME.to_owned()]);
    let made = made.map_err(|error| failed(&error))?;
    let key = PrivatePkcs8KeyDer::from(made.signing_key.serialize_der());
    let mut config = ServerConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&rustls::version::TLS13])
        .and_then(|builder| {
            builder
                .with_no_client_auth()
                .with_single_cert(vec![made.cert.der().clone()], key.into())
        })
        .map_err(|error| failed(&error))?;
    config.alpn_protocols = vec![ALPN.to_vec()];
    config.send_tls13_tickets = 0;
    Ok((TlsAcceptor::from(Arc::new(config)), made.cert.pem()))
}

async fn serve(
    listener: TcpListener,
    acceptor: TlsAcceptor,
    targets: (Dialer, LunServers),
    admitted: watch::Receiver<Arc<Admitted>>,
) {
    let mut open = JoinSet::new();
    let is_local = listener
        .local_addr()
        .is_ok_and(|it| it.ip() == Ipv4Addr::LOCALHOST);
    let connections_max = if is_local {
        LOCAL_CONNECTIONS_MAX
    } else {
        CONNECTIONS_MAX
    };
    loop {
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            Some(_) = open.join_next() => continue,
        };
        match accepted {
            Ok((_, from)) if open.len() >= connections_max => {
                tracing::warn!(%from, "closing a connection: the limit of {connections_max} is reached");
            }
            Ok((stream, from)) => {
                let passing = forward(stream, acceptor.clone(), targets.clone(), admitted.clone());
                open.spawn(async move {
                    if let Err(error) = passing.await {
                        tracing::debug!(%from, %error, "a relayed connection has ended");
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

async fn forward(
    stream: TcpStream,
    acceptor: TlsAcceptor,
    targets: (Dialer, LunServers),
    mut admitted: watch::Receiver<Arc<Admitted>>,
) -> io::Result<()> {
    let greeting = establish(stream, &acceptor, &targets, &admitted);
    let greeted = tokio::time::timeout(HANDSHAKE_TIMEOUT, greeting).await??;
    let Some((ticket, host, mut client, server)) = greeted else {
        return Ok(());
    };
    let withdrawn = admitted.wait_for(|admitted| admitted.get(&ticket) != Some(&host));
    let served = async {
        match server {
            Server::Remote(mut server) => {
                let copied = copy_bidirectional_with_sizes(
                    &mut client,
                    &mut server,
                    BUFFER_BYTES,
                    BUFFER_BYTES,
                );
                copied.await.map(drop)
            }
            Server::Lun(lun, protocol) => {
                let serving = lun.serve_channel(open_channel(client, protocol).await?);
                // A connection must not keep a detached LUN's server alive.
                drop(lun);
                serving.await
            }
            Server::Sessions(server, protocol) => {
                let serving = server.serve(open_channel(client, protocol).await?);
                drop(server);
                serving.await
            }
        }
    };
    tokio::select! {
        served = served => served,
        _ = withdrawn => Ok(()),
    }
}

async fn open_channel(client: Stream, protocol: u16) -> io::Result<Channel> {
    tokio::time::timeout(HANDSHAKE_TIMEOUT, Channel::accept(client, protocol)).await?
}

enum Server {
    Remote(TcpStream),
    Lun(Arc<LunServer>, u16),
    Sessions(Arc<SessionServer>, u16),
}

type Established = (Ticket, String, Stream, Server);

/// Reads a client's request and connects to the server. Returns `None` after sending a refusal.
async fn establish(
    stream: TcpStream,
    acceptor: &TlsAcceptor,
    (dialer, luns): &(Dialer, LunServers),
    admitted: &watch::Receiver<Arc<Admitted>>,
) -> io::Result<Option<Established>> {
    stream.set_nodelay(true)?;
    keep_alive(&stream)?;
    let secured = acceptor.accept(Stream::from(stream)).await?;
    let mut client = Stream::from(TlsStream::from(secured));
    let mut request = [0; REQUEST_BYTES];
    client.read_exact(&mut request).await?;
    let (ticket, port) = request.split_at(TICKET_BYTES);
    let mut own = Ticket::default();
    own.copy_from_slice(ticket);
    let port = u16::from_be_bytes([port[0], port[1]]);
    let host = admitted.borrow().get(&own).cloned();
    let connected = match &host {
        Some(url) if url.parse::<VolumeAddress>().is_ok() => {
            match (luns.get(url), luns.sessions.locked().get(url)) {
                _ if ![wire::LOCAL, wire::REMOTE, wire::UNIX].contains(&port) => {
                    Err("unknown protocol".into())
                }
                (Some(lun), _) => Ok(Server::Lun(lun, port)),
                (_, Some(server)) => Ok(Server::Sessions(server.clone(), port)),
                (None, None) => Err("its node has not attached the volume".to_owned()),
            }
        }
        Some(host) => dialer
            .connect_plain(host, port)
            .await
            .map(Server::Remote)
            .map_err(|error| error.to_string()),
        None => Err("unknown or revoked ticket".to_owned()),
    };
    let reason = connected.as_ref().err().map_or("", String::as_str);
    let truncated = &reason.as_bytes()[..reason.len().min(u8::MAX.into())];
    client
        .write_all(&[&[truncated.len() as u8], truncated].concat())
        .await?;
    client.flush().await?;
    let (Some(host), Ok(server)) = (host, connected) else {
        client.shutdown().await?;
        return Ok(None);
    };
    if let Server::Remote(server) = &server {
        keep_alive(server)?;
    }
    Ok(Some((own, host, client, server)))
}

fn keep_alive(stream: &TcpStream) -> io::Result<()> {
    let keepalive = TcpKeepalive::new()
        .with_time(KEEPALIVE)
        .with_interval(KEEPALIVE / 3);
    SockRef::from(stream).set_tcp_keepalive(&keepalive)
}

#[cfg(test)]
mod tests {
    use cluster_model::Token;
    use storage_disk::disk::{DiskSpec, OpenError, open_disk};
    use storage_disk::lun::wire::{Failure, Frame, REQUEST_BYTES_MAX, Reply, Request};

    use super::*;

    /// Accepts a client that asks for `protocol`, and sends `answer`.
    async fn greet(
        listener: &TcpListener,
        acceptor: &TlsAcceptor,
        protocol: u16,
        answer: &[u8],
    ) -> Stream {
        let stream = Stream::from(listener.accept().await.unwrap().0);
        let mut client = Stream::from(TlsStream::from(acceptor.accept(stream).await.unwrap()));
        let mut request = [0u8; REQUEST_BYTES];
        client.read_exact(&mut request).await.unwrap();
        assert_eq!(request[TICKET_BYTES..], protocol.to_be_bytes());
        client.write_all(answer).await.unwrap();
        client.flush().await.unwrap();
        client
    }

    #[tokio::test]
    async fn a_disk_uses_tcp_with_an_old_broker_and_after_a_failed_handover() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let (acceptor, certificate) = identity().unwrap();
        let ticket = "00".repeat(TICKET_BYTES);
        let relay = storage_disk::relay::Relay::parse(&address, &certificate, &ticket);
        let (volume, path) = ("lun:/dev/mock/lun", "disk.raw");
        let spec = DiskSpec {
            relay: Some(relay.unwrap()),
            ..DiskSpec::new(volume.parse().unwrap(), path.parse().unwrap(), 1, Token(1))
        };
        let dialer = Dialer {
            connect_timeout: host_util::testing::PATIENCE,
            ..Dialer::default()
        };
        for answer in ["\x10unknown protocol", "\0"] {
            let broker = async {
                drop(greet(&listener, &acceptor, wire::UNIX, answer.as_bytes()).await);
                let client = greet(&listener, &acceptor, wire::LOCAL, &[0]).await;
                let mut channel = open_channel(client, wire::LOCAL).await.unwrap();
                let lookup = wire::read_message::<Request>(&mut channel.input, REQUEST_BYTES_MAX);
                let reply = Frame::<Reply, Vec<u8>> {
                    id: lookup.await.unwrap().id,
                    message: Err(Failure::NotFound),
                    data: Vec::new(),
                };
                let (replies, queue) = tokio::sync::mpsc::unbounded_channel();
                assert!(replies.send(reply).is_ok());
                drop(replies);
                wire::send_frames(channel.output, queue).await.unwrap();
            };
            let client = async {
                let error = open_disk(&spec, &dialer).await.err();
                assert!(
                    matches!(error, Some(OpenError::NotFound { .. })),
                    "{error:?}"
                );
            };
            tokio::join!(broker, client);
        }
    }
}
