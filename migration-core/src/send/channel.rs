//! One connection on the source: a writer task and a reader task.
//!
//! The source's driver starts one such *channel* per connection. The writer sends queued frames in order within the
//! bandwidth limit, and heartbeats while idle. It counts every memory frame in totals that the destination verifies at
//! the end. With a hypervisor's stream, it also takes chunks from the outbox. The reader passes replies and errors to
//! the driver. Both run on the channel's own thread.
//!
//! The *driver* is the task that runs the migration. A *scan thread* reads dirty pages into frames for one channel.

use crate::clock::monotonic_ns;
use crate::compression::{BatchCompressor, Link};
use crate::error::{FrameError, SendError};
use crate::frame::{
    ChannelTotals, Frame, Kind, RoundMark, SharedFrame, decode_error, decode_numbers,
};
use crate::pages::PAGE_SIZE;
use crate::rate_limit::RateLimiter;
use crate::relay;
use crate::stream::codec::Encoder;
use crate::stream::outbox::{Chunk, Outbox};
use crate::wire::{FrameReader, FrameWriter};
use host_util::lock::MutexExt;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;

/// The most batches that wait for the network.
const QUEUE_FRAMES: usize = 2;

/// Buffers of a channel: those in the queue, the one being filled, the one being written.
const BUFFERS: usize = QUEUE_FRAMES + 2;

/// The longest sleep of a rate-limited writer before it checks for a stop.
const NAP_MAX: Duration = Duration::from_millis(20);

/// The capacity of the driver's reply queue. Only a misbehaving peer can fill it, and is then blocked.
pub const EVENTS_MAX: usize = 64;

/// A request to the writer. Requests are handled in order.
pub enum Outgoing {
    /// Send this frame, which covers the given numbers of data pages and zero pages.
    Frame {
        frame: Frame,
        pages: u64,
        zero_pages: u64,
    },
    /// Send the outbox's chunks between further requests; with `None`, stop doing so.
    Feed(Option<Encoder>),
    /// Send the header of a hypervisor's stream to a peer that does not support chunks.
    StreamHeader(SharedFrame),
    /// Report the channel's totals once all earlier frames are written.
    Flush(oneshot::Sender<ChannelTotals>),
}

impl From<Frame> for Outgoing {
    fn from(frame: Frame) -> Outgoing {
        Outgoing::Frame {
            frame,
            pages: 0,
            zero_pages: 0,
        }
    }
}

/// A reply from the destination.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reply {
    /// The destination is ready for memory, or for post-copy.
    Ready,
    /// This channel's part of a round is in the destination's memory.
    RoundAck(u16, RoundMark),
    /// The VM is verified and loaded.
    Complete,
}

/// The totals of all channels, for the status.
#[derive(Debug, Default)]
pub struct Counters {
    /// Bytes on the wire.
    pub bytes: AtomicU64,
    /// Pages sent, including zero pages.
    pub pages: AtomicU64,
    pub zero_pages: AtomicU64,
}

/// The state that all channels of a migration share.
#[derive(Clone)]
pub struct Common {
    pub limiter: Arc<Mutex<RateLimiter>>,
    pub counters: Arc<Counters>,
    pub replies: mpsc::Sender<Result<Reply, SendError>>,
    pub heartbeat: Duration,
    /// Set when the connections are ending, so that queued memory is discarded.
    pub stop: Arc<AtomicBool>,
    /// Takes the acknowledgements, once a hypervisor's stream has begun.
    pub outbox: Arc<OnceLock<Arc<Outbox>>>,
}

/// The driver's end of a channel.
pub struct Channel {
    pub outgoing: mpsc::Sender<Outgoing>,
    /// Buffers that the writer returns for reuse. The scan thread takes this receiver while it runs.
    pub buffers: Option<mpsc::Receiver<Vec<u8>>>,
    /// Present if the destination supports compression. The scan thread takes it too.
    pub compressor: Option<BatchCompressor>,
    /// The writer's measurements of the link.
    pub link: Arc<Link>,
}

/// Starts the tasks of a connected channel.
pub fn start(
    channel: u16,
    halves: (FrameReader, FrameWriter),
    common: &Common,
    compressor: Option<BatchCompressor>,
    tasks: &mut JoinSet<()>,
) -> Channel {
    let link = Arc::new(Link::default());
    let (outgoing, orders) = mpsc::channel(QUEUE_FRAMES);
    let (give_back, buffers) = mpsc::channel(BUFFERS);
    let (reader, writer) = halves;
    let writing = ChannelWriter {
        channel,
        writer,
        common: common.clone(),
        give_back,
        link: Arc::clone(&link),
        totals: ChannelTotals::default(),
        encoder: None,
    };
    let thread = relay::thread(channel);
    tasks.spawn_on(writing.run(orders), &thread);
    tasks.spawn_on(listen(channel, reader, common.clone()), &thread);
    Channel {
        outgoing,
        buffers: Some(buffers),
        compressor,
        link,
    }
}

struct ChannelWriter {
    channel: u16,
    writer: FrameWriter,
    common: Common,
    give_back: mpsc::Sender<Vec<u8>>,
    link: Arc<Link>,
    totals: ChannelTotals,
    /// Present while the channel sends chunks.
    encoder: Option<Encoder>,
}

impl ChannelWriter {
    async fn run(mut self, mut orders: mpsc::Receiver<Outgoing>) {
        let outbox = self.common.outbox.clone();
        loop {
            let (feeding, channel) = (
                outbox.get().filter(|_| self.encoder.is_some()),
                self.channel,
            );
            let chunk = async {
                let outbox = feeding?;
                Some((outbox.next(channel).await, outbox))
            };
            let done = tokio::select! {
                biased;
                order = orders.recv() => match order {
                    Some(order) => self.obey(order).await,
                    None => break,
                },
                Some((chunk, outbox)) = chunk => self.send_chunk(&chunk, outbox).await,
                () = tokio::time::sleep(self.common.heartbeat) => self.beat().await,
            };
            if let Err(source) = done {
                let error = SendError::Connection {
                    channel: self.channel,
                    source,
                };
                let _ = self.common.replies.send(Err(error)).await;
                return;
            }
        }
        self.writer.close().await;
    }

    async fn obey(&mut self, order: Outgoing) -> std::io::Result<()> {
        match order {
            Outgoing::Frame {
                frame,
                pages,
                zero_pages,
            } => self.send(frame, pages, zero_pages).await?,
            Outgoing::Feed(encoder) => self.encoder = encoder,
            Outgoing::StreamHeader(frame) => self.send_shared(&frame).await?,
            Outgoing::Flush(done) => drop(done.send(self.totals)),
        }
        Ok(())
    }

    async fn send_chunk(&mut self, chunk: &Chunk, outbox: &Outbox) -> std::io::Result<()> {
        let Some(encoder) = &mut self.encoder else {
            return Ok(());
        };
        let frame = encoder.encode(chunk, || self.writer.sample_link());
        if frame.kind == Kind::Stream {
            // The peer does not acknowledge these. The chunk exists, so this cannot fail.
            let _ = outbox.acknowledge(&[chunk.prefix.number + 1]);
        }
        self.send_shared(&frame).await
    }

    async fn beat(&mut self) -> std::io::Result<()> {
        self.writer
            .write(&mut Frame::new(Kind::Heartbeat, &[]))
            .await?;
        Ok(())
    }

    async fn send(&mut self, mut frame: Frame, pages: u64, zero_pages: u64) -> std::io::Result<()> {
        let began_ns = monotonic_ns();
        let contents = matches!(frame.kind(), Kind::Pages | Kind::Packed | Kind::Changes);
        let memory = contents || frame.kind() == Kind::Zero;
        if memory {
            self.wait_turn(frame.wire_bytes()).await?;
            if self.common.stop.load(Ordering::Relaxed) {
                return Ok(());
            }
            self.totals.add(pages, zero_pages, frame.payload_sum());
        }
        let written = self.writer.write(&mut frame).await?;
        let counters = &self.common.counters;
        counters.bytes.fetch_add(written, Ordering::Relaxed);
        counters
            .pages
            .fetch_add(pages + zero_pages, Ordering::Relaxed);
        counters.zero_pages.fetch_add(zero_pages, Ordering::Relaxed);
        if contents {
            // Include the wait for the bandwidth limit, which acts like a slow link.
            self.link.add(monotonic_ns() - began_ns, written);
            // If the scan thread is gone, the buffer is dropped.
            let _ = self.give_back.try_send(frame.into_bytes());
        }
        Ok(())
    }

    async fn send_shared(&mut self, frame: &SharedFrame) -> std::io::Result<()> {
        self.wait_turn(frame.wire_bytes()).await?;
        if self.common.stop.load(Ordering::Relaxed) {
            return Ok(());
        }
        let pages = (frame.payload.len() / PAGE_SIZE) as u64;
        self.totals.add(pages, 0, frame.payload_sum);
        let written = self.writer.write_shared(frame).await?;
        (self.common.counters.bytes).fetch_add(written, Ordering::Relaxed);
        Ok(())
    }

    /// Waits until the bandwidth limit allows `bytes`, and sends heartbeats meanwhile.
    async fn wait_turn(&mut self, bytes: u64) -> std::io::Result<()> {
        let wait_ns = {
            let mut limiter = self.common.limiter.locked();
            limiter.take(bytes, monotonic_ns())
        };
        let mut rest = Duration::from_nanos(wait_ns);
        let mut silent = Duration::ZERO;
        while !rest.is_zero() && !self.common.stop.load(Ordering::Relaxed) {
            let nap = rest.min(NAP_MAX);
            tokio::time::sleep(nap).await;
            rest -= nap;
            silent += nap;
            if silent >= self.common.heartbeat {
                silent = Duration::ZERO;
                self.beat().await?;
            }
        }
        Ok(())
    }
}

async fn listen(channel: u16, mut reader: FrameReader, common: Common) {
    let mut buffer = Vec::new();
    loop {
        let reply = match reader.next(&mut buffer).await {
            Ok(header) => {
                let payload = &buffer[..header.length as usize];
                header
                    .verify(payload)
                    .and_then(|()| match (header.kind, common.outbox.get()) {
                        (Kind::ChunkAck, Some(outbox)) => {
                            let counts = decode_numbers(Kind::ChunkAck, payload)?;
                            outbox.acknowledge(&counts).map(|()| None)
                        }
                        (kind, _) => decode_reply(channel, kind, payload),
                    })
                    .unwrap_or_else(|source| Some(Err(SendError::Protocol { channel, source })))
            }
            Err(error) => Some(Err(error.at_source(channel))),
        };
        if let Some(reply) = reply {
            let over = reply.is_err();
            if common.replies.send(reply).await.is_err() || over {
                return;
            }
        }
    }
}

fn decode_reply(
    channel: u16,
    kind: Kind,
    payload: &[u8],
) -> Result<Option<Result<Reply, SendError>>, FrameError> {
    let reply = match kind {
        Kind::Heartbeat => return Ok(None),
        Kind::Ready if channel == 0 => Ok(Reply::Ready),
        Kind::Complete if channel == 0 => Ok(Reply::Complete),
        Kind::RoundAck => Ok(Reply::RoundAck(channel, RoundMark::decode(kind, payload)?)),
        Kind::Error => Err(SendError::Destination(decode_error(payload))),
        other => {
            let what = "not valid from a destination on this channel";
            return Err(FrameError::Unexpected {
                kind: other.label(),
                what,
            });
        }
    };
    Ok(Some(reply))
}
