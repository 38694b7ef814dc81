//! The connector and acceptor traits, and their TCP implementations. [`crate::tls`] wraps them to add encryption.

use async_trait::async_trait;
use futures::future::BoxFuture;
use nix::sys::socket::setsockopt;
use nix::sys::socket::sockopt::TcpMaxSeg;
use std::any::Any;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpSocket, TcpStream};

/// How long one address may take to answer while others are left to try.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// A two-way byte stream: TCP, TLS over it, or a test's own.
pub trait Stream: AsyncRead + AsyncWrite + Unpin + Send + Any {}
impl<T: AsyncRead + AsyncWrite + Unpin + Send + Any> Stream for T {}

/// A stream of any kind. One indirect call a system call costs nothing measurable.
pub type BoxStream = Box<dyn Stream>;

/// The addresses of this host and of the peer, of a stream that is TCP itself.
#[cfg(feature = "rdma")]
pub(crate) fn ends(stream: &BoxStream) -> Option<(IpAddr, IpAddr)> {
    let stream: &dyn Any = &**stream;
    let tcp = stream.downcast_ref::<TcpStream>()?;
    let ends = (tcp.local_addr().ok()?, tcp.peer_addr().ok()?);
    Some((ends.0.ip().to_canonical(), ends.1.ip().to_canonical()))
}

/// Makes the source's connections.
#[async_trait]
pub trait Connector: Send + Sync + 'static {
    /// Connects channel `channel` (0 first, the others after it was accepted), TLS included.
    /// The engine bounds the wait.
    async fn connect(&self, channel: u16) -> io::Result<BoxStream>;

    /// From now on connections send packets that get over every path, however small: larger ones seem to be lost on this one.
    fn send_small_packets(&self) {}

    /// Whether any connection has used RDMA.
    fn uses_rdma(&self) -> bool {
        false
    }
}

/// Takes the destination's connections.
#[async_trait]
pub trait Acceptor: Send + Sync + 'static {
    /// The next connection. What may take the peer's time (a TLS handshake) belongs into the
    /// returned future: it is run apart, under the bound of a handshake, so that one slow peer holds up nobody.
    async fn accept(&self) -> io::Result<BoxFuture<'static, io::Result<BoxStream>>>;
}

/// For so long an address that did not answer is asked after all others: each of many channels would wait for it again.
const SILENT_FOR: Duration = Duration::from_secs(10);

/// What a packet carries that every path lets through: 1,280 bytes (RFC 8200, section 5) less the headers of IPv6 and of TCP with
/// time stamps.
const SMALL_SEGMENT_BYTES: u32 = 1_280 - 40 - 20 - 12;

/// Plain TCP to one or several addresses of the destination; channels are dealt out over them.
#[derive(Debug)]
pub struct TcpConnector {
    addresses: Vec<SocketAddr>,
    /// Of this host, where each of them is called from; those that are not there are left to the kernel.
    from: Vec<IpAddr>,
    small_packets: AtomicBool,
    /// Of each address, when it last did not answer.
    silent: Mutex<Vec<Option<Instant>>>,
}

impl TcpConnector {
    /// To a destination that listens there; at least one address.
    pub fn new(addresses: Vec<SocketAddr>) -> TcpConnector {
        TcpConnector {
            silent: Mutex::new(vec![None; addresses.len()]),
            addresses,
            from: Vec::new(),
            small_packets: AtomicBool::new(false),
        }
    }

    /// The same, each address called from this one of the host's.
    pub fn calling_from(self, from: Vec<IpAddr>) -> TcpConnector {
        TcpConnector { from, ..self }
    }

    async fn call(&self, at: usize) -> io::Result<TcpStream> {
        let to = self.addresses[at];
        let socket = match to {
            SocketAddr::V4(_) => TcpSocket::new_v4()?,
            SocketAddr::V6(_) => TcpSocket::new_v6()?,
        };
        if let Some(from) = self.from.get(at) {
            socket.bind(SocketAddr::new(*from, 0))?;
        }
        if self.small_packets.load(Ordering::Relaxed) {
            setsockopt(&socket, TcpMaxSeg, &SMALL_SEGMENT_BYTES)?;
        }
        socket.connect(to).await
    }

    /// The addresses for a channel, by number, in the order in which they are tried.
    fn order(&self, channel: u16) -> Vec<usize> {
        let count = self.addresses.len();
        let silent = self.silent.lock().unwrap_or_else(PoisonError::into_inner);
        let is_silent = |at: &usize| silent[*at].is_some_and(|since| since.elapsed() < SILENT_FOR);
        let dealt = (0..count).map(|attempt| (usize::from(channel) + attempt) % count);
        let (last, first): (Vec<_>, Vec<_>) = dealt.partition(is_silent);
        first.into_iter().chain(last).collect()
    }

    fn note(&self, at: usize, silent: bool) {
        let mut known = self.silent.lock().unwrap_or_else(PoisonError::into_inner);
        known[at] = silent.then(Instant::now);
    }
}

#[async_trait]
impl Connector for TcpConnector {
    async fn connect(&self, channel: u16) -> io::Result<BoxStream> {
        let mut last = io::Error::new(io::ErrorKind::InvalidInput, "no address to connect to");
        // An address that does not answer must not fail the migration while another does.
        for at in self.order(channel) {
            let address = self.addresses[at];
            let connected = tokio::time::timeout(CONNECT_TIMEOUT, self.call(at)).await;
            self.note(at, connected.is_err());
            match connected {
                Ok(Ok(stream)) => {
                    stream.set_nodelay(true)?;
                    return Ok(Box::new(stream));
                }
                Ok(Err(error)) => {
                    last = io::Error::new(error.kind(), format!("{address}: {error}"))
                }
                Err(_) => {
                    last =
                        io::Error::new(io::ErrorKind::TimedOut, format!("{address}: no response"))
                }
            }
        }
        Err(last)
    }

    fn send_small_packets(&self) {
        self.small_packets.store(true, Ordering::Relaxed);
    }
}

/// Plain TCP from one listener.
#[derive(Debug)]
pub struct TcpAcceptor {
    /// The bound listener.
    pub listener: TcpListener,
}

#[async_trait]
impl Acceptor for TcpAcceptor {
    async fn accept(&self) -> io::Result<BoxFuture<'static, io::Result<BoxStream>>> {
        let (stream, _) = self.listener.accept().await?;
        Ok(Box::pin(async move {
            stream.set_nodelay(true)?;
            Ok(Box::new(stream) as BoxStream)
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn channels_are_dealt_out_over_the_addresses_and_a_silent_one_comes_last() {
        let addresses = (1..=3).map(|port| SocketAddr::from(([127, 0, 0, 1], port)));
        let connector = TcpConnector::new(addresses.collect());
        assert_eq!(connector.order(0), [0, 1, 2]);
        assert_eq!(connector.order(4), [1, 2, 0]);
        connector.note(1, true);
        assert_eq!(connector.order(4), [2, 0, 1]);
        connector.note(1, false);
        assert_eq!(connector.order(4), [1, 2, 0]);
    }
}
