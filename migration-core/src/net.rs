//! The connector and acceptor traits, and their TCP implementations. [`crate::tls`] wraps them to add encryption.
//!
//! A monitor passes them to the migration engine, which opens one connection per *channel*.

use crate::socket_options::limit_unsent;
use async_trait::async_trait;
use futures::future::BoxFuture;
use host_util::lock::MutexExt;
use nix::sys::socket::setsockopt;
use nix::sys::socket::sockopt::TcpMaxSeg;
use std::any::Any;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpSocket, TcpStream};

/// The connection timeout for each address.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// A two-way byte stream: TCP, TLS over it, or a test's own.
pub trait Stream: AsyncRead + AsyncWrite + Unpin + Send + Any {}
impl<T: AsyncRead + AsyncWrite + Unpin + Send + Any> Stream for T {}

/// A stream of any kind. One indirect call per system call has no measurable cost.
pub type BoxStream = Box<dyn Stream>;

/// Opens the source's connections.
#[async_trait]
pub trait Connector: Send + Sync + 'static {
    /// Connects channel `channel` (0 first, the others after it was accepted), TLS included.
    /// The engine bounds the wait.
    async fn connect(&self, channel: u16) -> io::Result<BoxStream>;

    /// Makes later connections use packets that fit any path, because this one appears to drop larger ones.
    fn send_small_packets(&self) {}

    /// Whether any connection has used RDMA.
    fn uses_rdma(&self) -> bool {
        false
    }

    /// Whether the connections detect any change to their data, which makes a checksum of guest memory unnecessary.
    fn is_authenticated(&self) -> bool {
        false
    }
}

/// Accepts the destination's connections.
#[async_trait]
pub trait Acceptor: Send + Sync + 'static {
    /// Accepts the next connection. Work that depends on the peer, such as a TLS handshake, belongs in the returned
    /// future. That runs in its own task with a timeout, so a slow peer delays no other.
    async fn accept(&self) -> io::Result<BoxFuture<'static, io::Result<BoxStream>>>;
}

/// An address that timed out is tried last for this long, so that not every channel waits for it.
const SILENT_FOR: Duration = Duration::from_secs(10);

/// A segment size that fits any path: 1,280 bytes (RFC 8200, section 5) minus the IPv6 header and the TCP header with
/// timestamps.
const SMALL_SEGMENT_BYTES: u32 = 1_280 - 40 - 20 - 12;

/// The most data that waits in a socket. With a deeper queue, a slow link would hold data that a faster one could carry.
const UNSENT_BYTES_MAX: usize = 1 << 20;

/// Connects over plain TCP, and distributes the channels over the destination's addresses.
#[derive(Debug)]
pub struct TcpConnector {
    addresses: Vec<SocketAddr>,
    /// The local address for each destination address. The kernel chooses any that are missing.
    from: Vec<IpAddr>,
    small_packets: AtomicBool,
    /// The time of each address's last timeout.
    silent: Mutex<Vec<Option<Instant>>>,
}

impl TcpConnector {
    /// Creates a connector. `addresses` must not be empty.
    pub fn new(addresses: Vec<SocketAddr>) -> TcpConnector {
        TcpConnector {
            silent: Mutex::new(vec![None; addresses.len()]),
            addresses,
            from: Vec::new(),
            small_packets: AtomicBool::new(false),
        }
    }

    /// Sets the local address for each destination address.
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
        limit_unsent(&socket, UNSENT_BYTES_MAX)?;
        socket.connect(to).await
    }

    /// Returns the address indexes in the order in which this channel tries them.
    fn order(&self, channel: u16) -> Vec<usize> {
        let count = self.addresses.len();
        let silent = self.silent.locked();
        let is_silent = |at: &usize| silent[*at].is_some_and(|since| since.elapsed() < SILENT_FOR);
        let dealt = (0..count).map(|attempt| (usize::from(channel) + attempt) % count);
        let (last, first): (Vec<_>, Vec<_>) = dealt.partition(is_silent);
        first.into_iter().chain(last).collect()
    }

    fn note(&self, at: usize, silent: bool) {
        let mut known = self.silent.locked();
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
    fn addresses_rotate_and_silent_ones_come_last() {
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
