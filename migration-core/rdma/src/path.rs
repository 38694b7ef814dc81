//! Tests whether two connected peers can use RDMA, and negotiates the switch.
//!
//! The migration engine calls [`agree`] on both sides after the TLS handshake. A *queue pair* is the RDMA equivalent of
//! a socket.
//!
//! ```text
//!  first                                          second
//!  Offer (queue pair, buffers)  ───── stream ───►
//!                               ◄──── stream ────  Offer, when its queue pair is connected
//!  a message as large as any    ═════ RDMA ═════►
//!                               ◄════ RDMA ══════  another
//!  go, or stay                  ◄──── stream ───►  go, or stay
//! ```
//! The peers switch only if both send *go*. The original stream must be authenticated, because its messages are trusted within bounds.
//! The peer's address comes from the connection, so a peer cannot make this host send to another address.

use std::future::poll_fn;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::timeout;

use crate::offer::{OFFER_BYTES, Offer};
use crate::queue::Queue;
use crate::verbs::{Device, DeviceList, Gid, Peer, QueuePair, WorkCompletion};

/// The largest message. It takes 5 µs at 100 Gbit/s, so larger ones gain nothing.
const BUFFER_BYTES: usize = 64 << 10;
/// The number of send buffers. They allow 1 MiB in flight, or 80 µs at 100 Gbit/s.
const SENDS: usize = 16;
/// Twice as many receive buffers, so that half can be reposted while the other half fills.
const RECEIVES: usize = 32;
/// A lost packet is resent within a third of this, and a destination allows three seconds for the whole handshake.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
const GO: u8 = 1;
const STAY: u8 = 0;

/// The open RDMA devices of this host.
#[derive(Clone, Debug, Default)]
pub struct Devices(Vec<Arc<Device>>);

/// A local address, with the RDMA device that has it.
#[derive(Clone, Debug)]
pub struct DeviceAddress {
    device: Arc<Device>,
    gid: Gid,
}

/// A side's order in the negotiation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Turn {
    /// The one that connected.
    First,
    /// The one that accepted.
    Second,
}

impl Devices {
    /// Opens the devices. The kernel rejects a handle once the process has changed its user or privileges, so list the
    /// devices before dropping privileges and open them afterwards.
    pub fn open(found: DeviceList) -> Devices {
        Devices(found.open())
    }

    /// Finds the device that currently has this address.
    pub fn at(&self, address: IpAddr) -> Option<DeviceAddress> {
        let wanted = gid_of(address);
        self.0.iter().find_map(|device| {
            let gid = device.gids().into_iter().find(|gid| gid.gid == wanted)?;
            Some(DeviceAddress {
                device: Arc::clone(device),
                gid,
            })
        })
    }
}

/// Converts an address to a RoCE v2 GID. IPv4 is mapped into IPv6 (RFC 4291, section 2.5.5.2).
fn gid_of(address: IpAddr) -> [u8; 16] {
    match address {
        IpAddr::V4(address) => address.to_ipv6_mapped().octets(),
        IpAddr::V6(address) => address.octets(),
    }
}

/// A tested RDMA connection that both sides have agreed to use.
#[derive(Debug)]
pub struct Path {
    pub(crate) queue: Queue,
    pub(crate) peer: Offer,
    pub(crate) receives: u32,
    /// The largest message in either direction.
    pub(crate) message_bytes: usize,
}

/// Negotiates and tests RDMA with the peer. Returns `None` if either side lacks it or the test fails. Both sides must
/// call this at the same point of the stream, and send no more data on it if they get a path.
///
/// # Errors
/// If the stream breaks or the peer violates the protocol. The caller sets the timeout.
pub async fn agree<S>(
    stream: &mut S,
    local: Option<DeviceAddress>,
    peer: IpAddr,
    turn: Turn,
) -> io::Result<Option<Path>>
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    let mut own = local.and_then(|local| ok_or_warn(LocalEndpoint::new(&local)));
    let mut theirs = None;
    if turn == Turn::Second {
        theirs = read_offer(stream).await?;
        own = connect(own, theirs, peer);
    }
    let offer = Offer::encode(own.as_ref().map(|own| &own.offer));
    stream.write_all(&offer).await?;
    stream.flush().await?;
    if turn == Turn::First {
        theirs = read_offer(stream).await?;
        own = connect(own, theirs, peer);
    }
    // A peer that declined expects no decision.
    let Some(theirs) = theirs else {
        return Ok(None);
    };
    if turn == Turn::Second && own.is_none() {
        return Ok(None);
    }
    let message_bytes = BUFFER_BYTES.min(theirs.buffer_bytes as usize);
    if let Some(own) = &mut own {
        let trial = timeout(PROBE_TIMEOUT, probe(&mut own.queue, message_bytes, turn)).await;
        let tried = trial.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
        own.works = ok_or_warn(tried).is_some();
    }
    let accepts = own.as_ref().is_some_and(|own| own.works);
    stream.write_all(&[if accepts { GO } else { STAY }]).await?;
    stream.flush().await?;
    let both = stream.read_u8().await? == GO && accepts;
    Ok(own.filter(|_| both).map(|own| Path {
        queue: own.queue,
        peer: theirs,
        receives: own.offer.receives,
        message_bytes,
    }))
}

struct LocalEndpoint {
    queue: Queue,
    offer: Offer,
    works: bool,
}

impl LocalEndpoint {
    fn new(local: &DeviceAddress) -> io::Result<LocalEndpoint> {
        let mtu = local.device.mtu(local.gid.port);
        let mtu = mtu.ok_or_else(|| io::Error::other("the port went down"))?;
        let device = Arc::clone(&local.device);
        let pair = QueuePair::new(device, local.gid, SENDS, RECEIVES, BUFFER_BYTES)?;
        // A random start distinguishes packets from an earlier queue pair with the same number.
        let psn = getrandom::u32().map_err(|error| io::Error::other(error.to_string()))? >> 8;
        let offer = Offer {
            number: pair.number(),
            psn,
            mtu,
            receives: RECEIVES as u32,
            buffer_bytes: BUFFER_BYTES as u32,
        };
        Ok(LocalEndpoint {
            queue: Queue::new(pair)?,
            offer,
            works: false,
        })
    }
}

/// Logs a setup failure. It is not an error, because the original connection remains usable.
fn ok_or_warn<T>(tried: io::Result<T>) -> Option<T> {
    tried
        .inspect_err(|error| tracing::warn!(%error, "cannot use RDMA for a connection"))
        .ok()
}

async fn read_offer<S: AsyncRead + Unpin>(stream: &mut S) -> io::Result<Option<Offer>> {
    let mut bytes = [0; OFFER_BYTES];
    stream.read_exact(&mut bytes).await?;
    Offer::decode(&bytes)
}

fn connect(
    own: Option<LocalEndpoint>,
    theirs: Option<Offer>,
    peer: IpAddr,
) -> Option<LocalEndpoint> {
    let (mut own, theirs) = (own?, theirs?);
    let peer = Peer {
        gid: gid_of(peer),
        number: theirs.number,
        psn: theirs.psn,
        mtu: theirs.mtu.min(own.offer.mtu),
    };
    ok_or_warn(own.queue.pair.connect(&peer, own.offer.psn))?;
    Some(own)
}

/// Exchanges one message of maximum size, to detect a path that drops large packets. The second side sends only after
/// receiving, because the first may not be connected before that.
async fn probe(queue: &mut Queue, bytes: usize, turn: Turn) -> io::Result<()> {
    let (mut sent, mut received) = (false, false);
    if turn == Turn::First {
        queue.pair.send(0, |_| bytes)?;
    }
    let mut done = Vec::new();
    poll_fn(|cx| {
        queue.take(cx, &mut done)?;
        for one in done.drain(..) {
            match one {
                WorkCompletion::Sent => sent = true,
                WorkCompletion::Received { buffer, .. } => {
                    queue.pair.post_receive(buffer)?;
                    if turn == Turn::Second && !received {
                        queue.pair.send(0, |_| bytes)?;
                    }
                    received = true;
                }
            }
        }
        if sent && received {
            return Poll::Ready(Ok(()));
        }
        // The send above may already have completed.
        queue.take(cx, &mut done)?;
        if !done.is_empty() {
            cx.waker().wake_by_ref();
        }
        Poll::Pending
    })
    .await
}
