//! Continues a hypervisor's stream after *Final*, and carries the destination's page requests back.
//!
//! This is post-copy for hypervisors such as QEMU: after *Final*, the last frame of the ordinary transfer, the guest
//! runs on the destination while its remaining memory follows. The source's driver calls [`Remainder::serve`], and the
//! destination's calls [`Fetch::begin`].
//!
//! Both directions are chunked streams on one connection. Neither side gives up when the connection breaks: the source
//! reconnects, and both resend their unacknowledged chunks.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use tokio::io::WriteHalf;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, interval, sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::codec::{Decoder, Encoder};
use super::inbox::{Delivery, Inbox};
use super::outbox::{Outbox, Phase};
use crate::admission;
use crate::capabilities::Capabilities;
use crate::clock::monotonic_ns;
use crate::error::{FrameError, ReceiveError};
use crate::frame::{Frame, Kind, decode_numbers, encode_numbers};
use crate::net::{Acceptor, BoxStream, Connector};
use crate::options::{BandwidthCap, Credentials, ReceiveOptions, SendOptions};
use crate::post_copy::{Fetching, Serving};
use crate::rate_limit::RateLimiter;
use crate::stats::{PostCopyStatus, ReceiveStatus};
use crate::wire::{FrameReader, FrameWriter, WireError};

/// The pause between the source's attempts to connect.
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// A shorter outage is not worth pausing the guest for.
const LOST_AFTER: Duration = Duration::from_millis(300);
const PUBLISH_EVERY: Duration = Duration::from_millis(100);
/// The time allowed for the source to read *Complete*.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(500);

/// One side of the two streams.
#[derive(Clone)]
struct Endpoint {
    outbox: Arc<Outbox>,
    inbox: Arc<Inbox>,
    /// The capabilities that outgoing chunks may use.
    agreed: Capabilities,
    cap: BandwidthCap,
    heartbeat: Duration,
    /// Cancelled on the destination once it has all memory.
    complete: CancellationToken,
}

impl Endpoint {
    /// Exchanges chunks until the peer sends *Complete* or the connection fails.
    async fn exchange(self, reader: FrameReader, writer: FrameWriter) -> Result<(), WireError> {
        self.outbox.requeue();
        tokio::select! {
            biased;
            read = self.read(reader) => read,
            Err(error) = self.write(writer) => Err(WireError::Io(error)),
        }
    }

    async fn read(&self, mut reader: FrameReader) -> Result<(), WireError> {
        let (mut buffer, mut decoder) = (BytesMut::new(), Decoder::default());
        loop {
            let (header, payload) = reader.next_shared(&mut buffer).await?;
            let payload = &payload;
            header.verify(payload)?;
            match header.kind {
                Kind::Chunk | Kind::BareChunk => {
                    let (prefix, data) = decoder.decode(payload)?;
                    self.inbox.put(prefix, data, true)?;
                }
                Kind::ChunkAck => {
                    (self.outbox).acknowledge(&decode_numbers(Kind::ChunkAck, payload)?)?;
                }
                Kind::Heartbeat => {}
                Kind::Complete => return Ok(()),
                other => {
                    let (kind, what) = (other.label(), "not valid during post-copy");
                    return Err(FrameError::Unexpected { kind, what }.into());
                }
            }
        }
    }

    async fn write(&self, mut writer: FrameWriter) -> std::io::Result<Infallible> {
        let mut encoder = Encoder::new(self.agreed, self.cap.clone(), 1);
        let mut limiter = RateLimiter::new(self.cap.clone(), monotonic_ns());
        let mut delivered = self.inbox.watch_delivered();
        delivered.mark_changed();
        let mut may_send_at = Instant::now();
        loop {
            let next = async {
                if may_send_at > Instant::now() {
                    tokio::time::sleep_until(may_send_at).await;
                }
                self.outbox.next(0).await
            };
            let mut frame = tokio::select! {
                biased;
                () = self.complete.cancelled() => break,
                Ok(()) = delivered.changed() => {
                    encode_numbers(Kind::ChunkAck, &delivered.borrow_and_update())
                }
                chunk = next => {
                    let frame = encoder.encode(&chunk, || writer.sample_link());
                    let wait_ns = limiter.take(writer.write_shared(&frame).await?, monotonic_ns());
                    may_send_at = Instant::now() + Duration::from_nanos(wait_ns);
                    continue;
                }
                () = sleep(self.heartbeat) => Frame::new(Kind::Heartbeat, &[]),
            };
            writer.write(&mut frame).await?;
        }
        writer.write(&mut Frame::new(Kind::Complete, &[])).await?;
        // The reader ends the exchange when the source has closed the connection.
        std::future::pending().await
    }
}

/// The source's state for continuing its stream.
pub struct Remainder {
    pub connector: Arc<dyn Connector>,
    pub credentials: Credentials,
    pub options: SendOptions,
    pub agreed: Capabilities,
    pub outbox: Arc<Outbox>,
    /// The tasks that read the lanes.
    pub readers: JoinSet<()>,
    /// Takes the destination's page requests to the hypervisor.
    pub requests: WriteHalf<BoxStream>,
}

impl Remainder {
    pub fn serve(mut self) -> Serving {
        self.options.channels = 1;
        self.outbox.set_phase(Phase::PostCopy);
        let endpoint = Endpoint {
            outbox: self.outbox,
            inbox: Arc::default(),
            agreed: self.agreed,
            cap: self.options.cap.clone(),
            heartbeat: self.options.heartbeat,
            complete: CancellationToken::new(),
        };
        let (inbox, mut tasks) = (endpoint.inbox.clone(), self.readers);
        tasks.spawn(async move { drop(inbox.write_lane(0, self.requests).await) });
        Serving::spawn(async move {
            let _tasks = tasks;
            for generation in 0.. {
                let identity = (self.credentials, generation);
                let opening = crate::handshake::open(&*self.connector, 0, identity, &self.options);
                let error = match timeout(self.options.setup_timeout, opening).await {
                    Ok(Ok(((reader, writer), _))) => {
                        match endpoint.clone().exchange(reader, writer).await {
                            Ok(()) => return,
                            Err(error) => error.at_source(0).to_string(),
                        }
                    }
                    Ok(Err(error)) => error.to_string(),
                    Err(elapsed) => elapsed.to_string(),
                };
                tracing::warn!(error, "cannot serve the remaining memory");
                sleep(RETRY_PAUSE).await;
            }
        })
    }
}

/// The destination's state for receiving the rest of a stream.
pub struct Fetch {
    pub acceptor: Arc<dyn Acceptor>,
    pub credentials: Credentials,
    pub options: ReceiveOptions,
    pub status: watch::Sender<ReceiveStatus>,
    pub delivery: Delivery,
}

impl Fetch {
    pub fn begin(self, remaining_bytes: u64) -> Fetching {
        let total_bytes = (self.delivery.inbox.delivered_bytes()).saturating_add(remaining_bytes);
        self.publish(PostCopyStatus::Follows, total_bytes);
        Fetching::spawn(self.run(total_bytes))
    }

    fn publish(&self, rest: PostCopyStatus, total_bytes: u64) {
        let missing_bytes = total_bytes.saturating_sub(self.delivery.inbox.delivered_bytes());
        self.status.send_modify(|status| {
            (status.rest, status.missing_bytes) = (rest, missing_bytes);
        });
    }

    async fn run(mut self, total_bytes: u64) -> Result<(), ReceiveError> {
        let what = "fetch the remaining memory";
        let host = |source| ReceiveError::Host { what, source };
        let Ok(requests) = (&mut self.delivery.requests).await else {
            return Err(host(self.delivery.failed().await));
        };
        let endpoint = Endpoint {
            outbox: Arc::new(Outbox::new(1, Phase::Unlimited)),
            inbox: self.delivery.inbox.clone(),
            agreed: Capabilities::CHUNKS,
            cap: BandwidthCap::default(),
            heartbeat: self.options.heartbeat,
            complete: CancellationToken::new(),
        };
        let (mut tasks, mut connection) = (JoinSet::new(), JoinSet::new());
        let outbox = endpoint.outbox.clone();
        tasks.spawn(async move { outbox.read_lane(0, requests).await });
        let mut admissions = self.listen(&mut tasks);
        let sink = self.delivery.sink.clone();
        let mut finished = sink.finished();
        let (mut lost_at, mut tick) = (Some(Instant::now()), interval(PUBLISH_EVERY));
        loop {
            tokio::select! {
                finished = &mut finished => break finished.map_err(host)?,
                Some(accepted) = admissions.recv() => match accepted {
                    Ok(accepted) => {
                        connection.shutdown().await;
                        connection.spawn(endpoint.clone().exchange(accepted.reader, accepted.writer));
                        lost_at = None;
                    }
                    Err(error) => {
                        tracing::warn!(%error, "waiting for the source to reconnect");
                        admissions = self.listen(&mut tasks);
                    }
                },
                Some(ended) = connection.join_next() => {
                    if let Ok(Err(error)) = ended {
                        let error = error.at_destination(0);
                        tracing::warn!(%error, "cannot fetch the remaining memory");
                    }
                    lost_at = Some(Instant::now());
                }
                _ = tick.tick() => {
                    let rest = if lost_at.is_some_and(|since| since.elapsed() >= LOST_AFTER) {
                        PostCopyStatus::CutOff
                    } else {
                        PostCopyStatus::Follows
                    };
                    self.publish(rest, total_bytes);
                }
            }
        }
        self.publish(PostCopyStatus::Whole, 0);
        endpoint.complete.cancel();
        let _ = timeout(CLOSE_TIMEOUT, connection.join_next()).await;
        Ok(())
    }

    fn listen(
        &self,
        tasks: &mut JoinSet<()>,
    ) -> mpsc::Receiver<Result<admission::Admitted, ReceiveError>> {
        let (admitted, admissions) = mpsc::channel(1);
        let (acceptor, options) = (self.acceptor.clone(), self.options.clone());
        let keep = admission::run(acceptor, self.credentials, options, None, admitted);
        tasks.spawn(keep);
        admissions
    }
}
