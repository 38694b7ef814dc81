//! Forwards storage connections for nodes that cannot reach a server: the server side of [`storage_disk::relay`].
//!
//! Each update replaces the list of admitted tickets and disconnects clients that are no longer on it. Nothing is stored: a
//! restarted relay has a new certificate, which its clients must fetch.

use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use rustls::ServerConfig;
use rustls::pki_types::PrivatePkcs8KeyDer;
use socket2::{SockRef, TcpKeepalive};
use storage_disk::dialer::Dialer;
use storage_disk::relay::{ALPN, NAME, REQUEST_BYTES, TICKET_BYTES, Ticket};
use storage_disk::tls::{Stream, provider};
use tokio::io::{AsyncReadExt, AsyncWriteExt, copy_bidirectional_with_sizes};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Mutex, watch};
use tokio::task::JoinSet;
use tokio_rustls::{TlsAcceptor, TlsStream};

/// Connections that pass at a time: a disk has one or two, a node some hundred disks.
const CONNECTIONS_MAX: usize = 1024;

/// How long a caller has to say what it wants, and the server to let it in.
const GREETING_TIMEOUT: Duration = Duration::from_secs(5);

/// Bytes on their way in each direction of one connection: a WRITE of the largest size, nearly.
const BUFFER_BYTES: usize = 256 << 10;

/// After how long a silent end is asked whether it is still there.
const KEEPALIVE: Duration = Duration::from_secs(15);

/// How long to wait after a failed accept (no descriptors left), so as not to spin.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// To the server of which volume each ticket leads: the host in its address.
pub type Admitted = HashMap<Ticket, String>;

/// Where callers come, and what they must find there.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Offer {
    /// The port.
    pub port: u16,
    /// The certificate (PEM).
    pub certificate: String,
}

/// Why nobody can be let through.
#[derive(Debug, thiserror::Error)]
pub enum RelayServerError {
    /// No port is free.
    #[error(
        "no port from {first} to {last} is free on {address}: {source}; configure a larger range (--migration-ports)"
    )]
    NoPort {
        /// Where it would listen.
        address: IpAddr,
        /// The first port.
        first: u16,
        /// The last port.
        last: u16,
        /// What the system said of the last try.
        source: io::Error,
    },
    /// No certificate can be made.
    #[error("cannot generate a certificate for the relay: {0}")]
    Certificate(String),
}

/// The relay of this node. It listens from the first time on that somebody may pass.
#[derive(Debug)]
pub struct Relay {
    dialer: Dialer,
    open: Mutex<Option<Open>>,
}

#[derive(Debug)]
struct Open {
    offer: Offer,
    admitted: watch::Sender<Arc<Admitted>>,
    /// Ends with it.
    _serving: JoinSet<()>,
}

impl Relay {
    /// One that reaches servers as `dialer` does.
    pub fn new(dialer: Dialer) -> Relay {
        Relay {
            dialer,
            open: Mutex::default(),
        }
    }

    /// From now on whoever has one of these tickets may pass, and nobody else. Says where; `None`: nobody may.
    ///
    /// # Errors
    /// See [`RelayServerError`].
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
        tracing::info!(%address, port, "relaying storage connections for other nodes");
        let (sender, admitted) = watch::channel(Arc::new(admitted));
        let offer = Offer { port, certificate };
        let mut serving = JoinSet::new();
        serving.spawn(serve(listener, acceptor, self.dialer.clone(), admitted));
        *open = Some(Open {
            offer: offer.clone(),
            admitted: sender,
            _serving: serving,
        });
        Ok(Some(offer))
    }
}

/// The last free port: memory streams take the first.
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

/// A key that lives as long as this process, and the certificate by which callers know it.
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
    dialer: Dialer,
    admitted: watch::Receiver<Arc<Admitted>>,
) {
    let mut open = JoinSet::new();
    loop {
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            Some(_) = open.join_next() => continue,
        };
        match accepted {
            Ok((_, from)) if open.len() >= CONNECTIONS_MAX => {
                tracing::warn!(%from, "closing a connection: the limit of {CONNECTIONS_MAX} is reached");
            }
            Ok((stream, from)) => {
                let passing = pass(stream, acceptor.clone(), dialer.clone(), admitted.clone());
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

async fn pass(
    stream: TcpStream,
    acceptor: TlsAcceptor,
    dialer: Dialer,
    mut admitted: watch::Receiver<Arc<Admitted>>,
) -> io::Result<()> {
    let greeting = greet(stream, &acceptor, &dialer, &admitted);
    let greeted = tokio::time::timeout(GREETING_TIMEOUT, greeting).await??;
    let Some((ticket, host, mut here, mut there)) = greeted else {
        return Ok(());
    };
    let withdrawn = admitted.wait_for(|admitted| admitted.get(&ticket) != Some(&host));
    tokio::select! {
        copied = copy_bidirectional_with_sizes(&mut here, &mut there, BUFFER_BYTES, BUFFER_BYTES) => {
            copied.map(drop)
        }
        _ = withdrawn => Ok(()),
    }
}

type Greeted = (Ticket, String, Stream, TcpStream);

/// Hears what a caller wants and connects it; `None`: it was told why not.
async fn greet(
    stream: TcpStream,
    acceptor: &TlsAcceptor,
    dialer: &Dialer,
    admitted: &watch::Receiver<Arc<Admitted>>,
) -> io::Result<Option<Greeted>> {
    stream.set_nodelay(true)?;
    keep_alive(&stream)?;
    let secured = acceptor.accept(Stream::from(stream)).await?;
    let mut here = Stream::from(TlsStream::from(secured));
    let mut request = [0; REQUEST_BYTES];
    here.read_exact(&mut request).await?;
    let (ticket, port) = request.split_at(TICKET_BYTES);
    let mut own = Ticket::default();
    own.copy_from_slice(ticket);
    let port = u16::from_be_bytes([port[0], port[1]]);
    let host = admitted.borrow().get(&own).cloned();
    let connected = match &host {
        Some(host) => dialer
            .connect_plain(host, port)
            .await
            .map_err(|error| error.to_string()),
        None => Err("unknown or revoked ticket".to_owned()),
    };
    let reason = connected.as_ref().err().map_or("", String::as_str);
    let told = &reason.as_bytes()[..reason.len().min(u8::MAX.into())];
    here.write_all(&[&[told.len() as u8], told].concat())
        .await?;
    here.flush().await?;
    let (Some(host), Ok(there)) = (host, connected) else {
        here.shutdown().await?;
        return Ok(None);
    };
    keep_alive(&there)?;
    Ok(Some((own, host, here, there)))
}

/// An end that dies without a word is noticed.
fn keep_alive(stream: &TcpStream) -> io::Result<()> {
    let keepalive = TcpKeepalive::new()
        .with_time(KEEPALIVE)
        .with_interval(KEEPALIVE / 3);
    SockRef::from(stream).set_tcp_keepalive(&keepalive)
}
