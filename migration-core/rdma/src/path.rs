//! Tests whether two connected peers can use RDMA, and negotiates the switch.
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
use crate::verbs::{Device, Done, Found, Gid, Peer, QueuePair};

/// A message's contents at most. Larger ones gain nothing: a card has sent this in 5 µs at 100 Gbit/s.
const BUFFER_BYTES: usize = 64 << 10;
/// Buffers to send from: 1 MiB is on its way at most, 80 µs at 100 Gbit/s.
const SENDS: usize = 16;
/// Buffers to receive into: twice as many, so that half can be given back while the other half fills.
const RECEIVES: usize = 32;
/// How long the way is tried: a packet that was lost goes again within a third of it, and a destination gives a handshake three seconds.
const TRIAL_MAX: Duration = Duration::from_secs(1);
const GO: u8 = 1;
const STAY: u8 = 0;

/// The open RDMA devices of this host.
#[derive(Clone, Debug, Default)]
pub struct Devices(Vec<Arc<Device>>);

/// A device that has an address of this host.
#[derive(Clone, Debug)]
pub struct Place {
    device: Arc<Device>,
    gid: Gid,
}

/// Which side speaks first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Turn {
    /// The one that connected.
    First,
    /// The one that accepted.
    Second,
}

impl Devices {
    /// Opens what was found. The kernel lets nobody use a device who has changed user or rights since, so a process that gives
    /// some up looks before, and opens afterwards.
    pub fn open(found: Found) -> Devices {
        Devices(found.open())
    }

    /// The one that has this address now.
    pub fn at(&self, address: IpAddr) -> Option<Place> {
        let wanted = gid_of(address);
        self.0.iter().find_map(|device| {
            let gid = device.gids().into_iter().find(|gid| gid.gid == wanted)?;
            Some(Place {
                device: Arc::clone(device),
                gid,
            })
        })
    }
}

/// An address as RoCE v2 has it: IPv4 in IPv6's form (RFC 4291, section 2.5.5.2).
fn gid_of(address: IpAddr) -> [u8; 16] {
    match address {
        IpAddr::V4(address) => address.to_ipv6_mapped().octets(),
        IpAddr::V6(address) => address.octets(),
    }
}

/// A way by RDMA that was tried and that both sides have agreed to take.
#[derive(Debug)]
pub struct Path {
    pub(crate) queue: Queue,
    /// What the peer has posted.
    pub(crate) peer: Offer,
    pub(crate) receives: u32,
    /// A message's contents at most, both ways.
    pub(crate) message_bytes: usize,
}

/// Asks the peer at the other end of `stream` whether bytes can go by RDMA, tries it, and agrees with it on the answer: none, if
/// one of the two cannot, or nothing gets through. Both sides call this at the same point of the stream; if there is a path,
/// neither says anything more on it.
///
/// # Errors
/// When the stream breaks, or the peer says something else. The caller bounds the wait for its words.
pub async fn agree<S>(
    stream: &mut S,
    place: Option<Place>,
    peer: IpAddr,
    turn: Turn,
) -> io::Result<Option<Path>>
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    let mut own = place.and_then(|place| said(Own::new(&place)));
    let mut theirs = None;
    if turn == Turn::Second {
        theirs = hear(stream).await?;
        own = connect(own, theirs, peer);
    }
    let offer = Offer::encode(own.as_ref().map(|own| &own.offer));
    stream.write_all(&offer).await?;
    stream.flush().await?;
    if turn == Turn::First {
        theirs = hear(stream).await?;
        own = connect(own, theirs, peer);
    }
    // Who offered nothing waits for no word.
    let Some(theirs) = theirs else {
        return Ok(None);
    };
    if turn == Turn::Second && own.is_none() {
        return Ok(None);
    }
    let message_bytes = BUFFER_BYTES.min(theirs.buffer_bytes as usize);
    if let Some(own) = &mut own {
        let trial = timeout(TRIAL_MAX, try_out(&mut own.queue, message_bytes, turn)).await;
        let tried = trial.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
        own.works = said(tried).is_some();
    }
    let goes = own.as_ref().is_some_and(|own| own.works);
    stream.write_all(&[if goes { GO } else { STAY }]).await?;
    stream.flush().await?;
    let both = stream.read_u8().await? == GO && goes;
    Ok(own.filter(|_| both).map(|own| Path {
        queue: own.queue,
        peer: theirs,
        receives: own.offer.receives,
        message_bytes,
    }))
}

/// This side's end.
struct Own {
    queue: Queue,
    offer: Offer,
    works: bool,
}

impl Own {
    fn new(place: &Place) -> io::Result<Own> {
        let mtu = place.device.mtu(place.gid.port);
        let mtu = mtu.ok_or_else(|| io::Error::other("the port went down"))?;
        let device = Arc::clone(&place.device);
        let pair = QueuePair::new(device, place.gid, SENDS, RECEIVES, BUFFER_BYTES)?;
        // Packets of an earlier queue pair with the same number are told by it.
        let psn = getrandom::u32().map_err(|error| io::Error::other(error.to_string()))? >> 8;
        let offer = Offer {
            number: pair.number(),
            psn,
            mtu,
            receives: RECEIVES as u32,
            buffer_bytes: BUFFER_BYTES as u32,
        };
        Ok(Own {
            queue: Queue::new(pair)?,
            offer,
            works: false,
        })
    }
}

/// What fails on the way to a path is no error: the bytes stay where they are.
fn said<T>(tried: io::Result<T>) -> Option<T> {
    tried
        .inspect_err(|error| tracing::warn!(%error, "cannot use RDMA for a connection"))
        .ok()
}

async fn hear<S: AsyncRead + Unpin>(stream: &mut S) -> io::Result<Option<Offer>> {
    let mut bytes = [0; OFFER_BYTES];
    stream.read_exact(&mut bytes).await?;
    Offer::decode(&bytes)
}

fn connect(own: Option<Own>, theirs: Option<Offer>, peer: IpAddr) -> Option<Own> {
    let (mut own, theirs) = (own?, theirs?);
    let peer = Peer {
        gid: gid_of(peer),
        number: theirs.number,
        psn: theirs.psn,
        mtu: theirs.mtu.min(own.offer.mtu),
    };
    said(own.queue.pair.connect(&peer, own.offer.psn))?;
    Some(own)
}

/// One message each way, as large as any, so that a path which loses large packets is not taken. The second side waits for the
/// first: until then its packets would find nobody.
async fn try_out(queue: &mut Queue, bytes: usize, turn: Turn) -> io::Result<()> {
    let (mut sent, mut received) = (false, false);
    if turn == Turn::First {
        queue.pair.send(0, |_| bytes)?;
    }
    let mut done = Vec::new();
    poll_fn(|cx| {
        queue.take(cx, &mut done)?;
        for one in done.drain(..) {
            match one {
                Done::Sent => sent = true,
                Done::Received { buffer, .. } => {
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
        // What was sent just now may have ended since.
        queue.take(cx, &mut done)?;
        if !done.is_empty() {
            cx.waker().wake_by_ref();
        }
        Poll::Pending
    })
    .await
}
