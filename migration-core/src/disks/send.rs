//! The source side of a storage migration: reads dirty blocks and sends them.
//!
//! The monitor runs [`copy_disks`] while the guest keeps writing. A range counts as copied only when the destination
//! answers a later *Flush*. If the connection breaks, all unconfirmed ranges become dirty again, so no write is lost.
//! After the first pass, guest writes are throttled until the copy catches up (*mirrored*).

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::{BoxFuture, join_all, select_all};
use futures::stream::{FuturesOrdered, StreamExt};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use super::{CopyStage, CopyStatus, DiskSource, Finish, sum, throttle, update_status};
use crate::clock::monotonic_ns;
use crate::error::{FrameError, HostError, SendError};
use crate::frame::{
    BLOCKS_BYTES_MAX, Blank, Blocks, Disks, Frame, Kind, decode_error, flush_number, numbered,
};
use crate::net::Connector;
use crate::options::{Credentials, SendOptions};
use crate::rate_limit::RateLimiter;
use crate::wire::{FrameReader, FrameWriter, WireError, split};

/// The limit of concurrent reads, which hide the latency of network storage.
const READS_MAX: usize = 16;
/// The unit of zero detection.
const BLANK_BYTES: usize = 64 << 10;
/// A flush is requested after this much time or data.
const FLUSH_EVERY: (Duration, u64) = (Duration::from_millis(200), 256 << 20);
const PUBLISH_EVERY: Duration = Duration::from_millis(100);
/// The copy fails if the destination accepts no data for this long, even if it sends heartbeats.
const STALL_MAX: Duration = Duration::from_secs(30);
/// The wait for the destination's own error after the connection breaks.
const REASON_WAIT: Duration = Duration::from_millis(200);
const RETRY_PAUSE: Duration = Duration::from_millis(300);

/// A disk index, an offset and a length.
type Piece = (usize, u64, u64);

/// Copies the disks and all concurrent writes to a destination that accepts them
/// ([`MachineSink::disks`](crate::MachineSink::disks)). Returns once `finish` is cancelled and everything is durable
/// there.
///
/// # Errors
/// If a disk cannot be read, the destination fails, or the link stays down.
pub async fn copy_disks(
    connector: Arc<dyn Connector>,
    credentials: Credentials,
    disks: Vec<Arc<dyn DiskSource>>,
    options: SendOptions,
    status: watch::Sender<CopyStatus>,
    finish: Finish,
) -> Result<(), SendError> {
    let total_bytes = sum(&disks, |disk| disk.size_bytes());
    update_status(&status, |status| {
        *status = CopyStatus {
            total_bytes,
            left_bytes: sum(&disks, |disk| disk.left_bytes()),
            ..CopyStatus::default()
        };
    });
    let mut copy = DiskSender {
        limits: vec![None; disks.len()],
        next: 0,
        reading: VecDeque::new(),
        unconfirmed: VecDeque::new(),
        confirmed: 0,
        has_found_data: false,
        copied_bytes: 0,
        rate: Rate::new(),
        limiter: RateLimiter::new(options.cap.clone(), monotonic_ns()),
        disks,
        options,
        status,
        finish,
    };
    copy.run(&*connector, credentials).await
}

struct DiskSender {
    disks: Vec<Arc<dyn DiskSource>>,
    options: SendOptions,
    status: watch::Sender<CopyStatus>,
    finish: Finish,
    /// Each disk's limit of dirty bytes.
    limits: Vec<Option<u64>>,
    /// The next disk in round-robin order.
    next: usize,
    /// The ranges being read, in sending order.
    reading: VecDeque<Piece>,
    /// Sent ranges, each with the number of the flush that will confirm it.
    unconfirmed: VecDeque<(u64, Piece)>,
    /// The last flush that was answered.
    confirmed: u64,
    has_found_data: bool,
    copied_bytes: u64,
    rate: Rate,
    limiter: RateLimiter,
}

impl Drop for DiskSender {
    /// Ends the throttling of guest writes, however the copy ended.
    fn drop(&mut self) {
        self.unthrottle();
    }
}

impl DiskSender {
    async fn run(
        &mut self,
        connector: &dyn Connector,
        identity: Credentials,
    ) -> Result<(), SendError> {
        let mut away_since: Option<Instant> = None;
        loop {
            let error = match self.connect(connector, identity).await {
                Ok(halves) => {
                    away_since = None;
                    match self.session(halves).await {
                        Ok(()) => return Ok(()),
                        Err(error) => error,
                    }
                }
                Err(error) => error,
            };
            let broke = matches!(
                error,
                SendError::Connect { .. }
                    | SendError::Connection { .. }
                    | SendError::PeerSilent { .. }
                    | SendError::TimedOut { .. }
            );
            let sent = self.unconfirmed.drain(..).map(|(_, piece)| piece);
            for (disk, offset, length) in sent.chain(self.reading.drain(..)) {
                self.disks[disk].put_back(offset, length);
            }
            let since = *away_since.get_or_insert_with(Instant::now);
            // After `finish`, the guest is paused and must not wait for the link.
            if !broke || self.finish.is_cancelled() || since.elapsed() > self.options.rejoin_timeout
            {
                return Err(error);
            }
            tracing::warn!(%error, "the storage migration connection broke; reconnecting");
            // Throttling is useless while nothing is sent.
            self.unthrottle();
            update_status(&self.status, |status| status.links_lost += 1);
            sleep(RETRY_PAUSE).await;
        }
    }

    fn unthrottle(&mut self) {
        self.limits.fill(None);
        for disk in &self.disks {
            disk.hold_back(None);
        }
    }

    async fn connect(
        &self,
        connector: &dyn Connector,
        credentials: Credentials,
    ) -> Result<(FrameReader, FrameWriter), SendError> {
        let limit = self.options.setup_timeout;
        let connect = async {
            let failed = |source| SendError::Connect { channel: 0, source };
            let stream = connector.connect(0).await.map_err(failed)?;
            let (mut reader, mut writer) = split(stream, limit);
            let sizes = self.disks.iter().map(|disk| disk.size_bytes()).collect();
            let mut opening = Disks { credentials, sizes }.encode();
            let failed = |source| SendError::Connection { channel: 0, source };
            writer.write(&mut opening).await.map_err(failed)?;
            match reader.expect(Kind::Ready).await {
                Ok(_) => {}
                Err(Ok(reason)) => return Err(SendError::Destination(reason)),
                Err(Err(error)) => return Err(error.at_source(0)),
            }
            reader.set_dead_after(self.options.dead_after);
            Ok((reader, writer))
        };
        let what = "connecting for the storage migration";
        let limit_ms = limit.as_millis() as u64;
        let late = SendError::TimedOut { what, limit_ms };
        timeout(limit, connect).await.unwrap_or(Err(late))
    }

    /// Copies over one connection until the copy is complete or fails.
    async fn session(
        &mut self,
        (reader, writer): (FrameReader, FrameWriter),
    ) -> Result<(), SendError> {
        let (sender, replies) = mpsc::channel(4);
        let dead = CancellationToken::new();
        let mut listening = JoinSet::new();
        listening.spawn(listen(reader, sender, dead.clone()));
        let mut connection = DiskConnection {
            writer,
            replies,
            dead,
        };
        if !self.has_found_data {
            self.find_data(&mut connection).await?;
        }
        let mut reads: FuturesOrdered<BoxFuture<'static, Read>> = FuturesOrdered::new();
        let (mut last_flush, mut last_flush_at) = (self.confirmed, Instant::now());
        let mut since_flush = 0;
        let mut published = Instant::now();
        loop {
            while reads.len() < READS_MAX
                && let Some(piece) = self.take()
            {
                self.reading.push_back(piece);
                reads.push_back(read(self.disks[piece.0].clone(), piece));
            }
            self.update_stage();
            let idle = reads.is_empty();
            let over = self.finish.is_cancelled();
            // Only one flush is outstanding, so the destination's disks set their pace.
            let due = last_flush_at.elapsed() >= FLUSH_EVERY.0 || since_flush >= FLUSH_EVERY.1;
            if since_flush > 0 && last_flush == self.confirmed && (due || (idle && over)) {
                last_flush += 1;
                (last_flush_at, since_flush) = (Instant::now(), 0);
                connection.write(numbered(Kind::Flush, last_flush)).await?;
            }
            if idle && over && self.unconfirmed.is_empty() && self.left_bytes() == 0 {
                update_status(&self.status, |status| {
                    (status.stage, status.left_bytes) = (CopyStage::Whole, 0);
                });
                connection.writer.close().await;
                return Ok(());
            }
            if published.elapsed() >= PUBLISH_EVERY {
                published = Instant::now();
                self.publish();
            }
            let disks = &self.disks;
            let heartbeat = Instant::now() + self.options.heartbeat.min(FLUSH_EVERY.0);
            tokio::select! {
                biased;
                answer = connection.replies.recv() => {
                    let confirmed = answer.unwrap_or_else(|| Err(ended()))?;
                    self.confirmed = confirmed;
                    self.unconfirmed.retain(|(by, _)| *by > confirmed);
                }
                Some((piece, data)) = reads.next(), if !idle => {
                    let what = "read a disk for the storage migration";
                    let data = data.map_err(|source| SendError::Host { what, source })?;
                    self.reading.pop_front();
                    self.unconfirmed.push_back((last_flush + 1, piece));
                    let (disk, offset, length) = piece;
                    since_flush += length;
                    match data {
                        Some(data) => self.send(&mut connection, disk as u32, offset, &data).await?,
                        None => {
                            let disk = disk as u32;
                            connection.write(Blank { disk, offset, length }.encode()).await?;
                        }
                    }
                    self.record_sent(disk, length);
                }
                () = more(disks), if idle => {}
                () = self.finish.cancelled(), if !over => {}
                () = sleep_until(heartbeat) => connection.write(Frame::new(Kind::Heartbeat, &[])).await?,
            }
        }
    }

    /// Sends heartbeats and reports progress while the disks are searched, which takes long for large ones.
    async fn find_data(&mut self, connection: &mut DiskConnection) -> Result<(), SendError> {
        let disks = self.disks.clone();
        let searches: Vec<_> = disks.iter().map(|disk| disk.find_data()).collect();
        let mut searches = std::pin::pin!(join_all(searches));
        let interval = self.options.heartbeat.min(PUBLISH_EVERY);
        while !self.has_found_data {
            tokio::select! {
                biased;
                error = connection.close_reason() => return Err(error),
                () = sleep(interval) => connection.write(Frame::new(Kind::Heartbeat, &[])).await?,
                _ = &mut searches => self.has_found_data = true,
            }
            // Holes count as copied.
            self.copied_bytes = sum(&disks, |disk| {
                disk.size_bytes().saturating_sub(disk.left_bytes())
            });
            self.publish();
        }
        self.rate = Rate::new();
        Ok(())
    }

    /// Takes the next dirty range, rotating among the disks.
    fn take(&mut self) -> Option<Piece> {
        let count = self.disks.len();
        let max = match self.options.cap.bytes_s() {
            0 => BLOCKS_BYTES_MAX as u64,
            bytes_s => (bytes_s / 10).clamp(BLANK_BYTES as u64, BLOCKS_BYTES_MAX as u64),
        };
        for step in 0..count {
            let disk = (self.next + step) % count;
            if let Some((offset, length)) = self.disks[disk].take(max) {
                self.next = (disk + 1) % count;
                return Some((disk, offset, length));
            }
        }
        None
    }

    fn left_bytes(&self) -> u64 {
        sum(&self.disks, |disk| disk.left_bytes())
    }

    /// Counts a sent range, and tightens its disk's limit of dirty bytes.
    fn record_sent(&mut self, disk: usize, length: u64) {
        self.copied_bytes += length;
        self.rate.count(length);
        if self.copied_bytes < self.status.borrow().total_bytes {
            return;
        }
        // The first pass is over, so the rest was written during the copy.
        let target_backlog = throttle::target_backlog(self.rate.bytes_s) / self.disks.len() as u64;
        let left = self.disks[disk].left_bytes();
        let limit = throttle::limit(self.limits[disk], left, length, target_backlog);
        self.limits[disk] = Some(limit);
        self.disks[disk].hold_back(Some(limit));
    }

    /// Reports `Mirrored` once the backlog is small, which lets the memory copy start.
    fn update_stage(&mut self) {
        let status = *self.status.borrow();
        // A short last block is dirty with its full size, so the count can stay below the total.
        let is_idle = self.reading.is_empty() && self.left_bytes() == 0;
        let all_gone = is_idle || self.copied_bytes >= status.total_bytes;
        let target_backlog = throttle::target_backlog(self.rate.bytes_s);
        if status.stage == CopyStage::Copying && all_gone && self.left_bytes() <= target_backlog {
            self.publish();
            update_status(&self.status, |status| status.stage = CopyStage::Mirrored);
        }
    }

    fn publish(&mut self) {
        let (left_bytes, copied_bytes) = (self.left_bytes(), self.copied_bytes);
        let held_back_us = sum(&self.disks, |disk| disk.held_back_us());
        let rate_bytes_s = self.rate.measure();
        update_status(&self.status, |status| {
            status.left_bytes = left_bytes;
            status.copied_bytes = copied_bytes;
            status.held_back_us = held_back_us;
            status.rate_bytes_s = rate_bytes_s;
        });
    }

    /// Sends a range. Zero parts become *Blank* frames, which carry no data.
    async fn send(
        &mut self,
        connection: &mut DiskConnection,
        disk: u32,
        offset: u64,
        data: &[u8],
    ) -> Result<(), SendError> {
        for (from, to, blank) in runs(data) {
            let offset = offset + from as u64;
            let length = (to - from) as u64;
            let data = &data[from..to];
            let frame = if blank {
                Blank {
                    disk,
                    offset,
                    length,
                }
                .encode()
            } else {
                Blocks { disk, offset, data }.encode()
            };
            // Keep sending heartbeats while waiting for the bandwidth limit.
            let mut wait_ns = self.limiter.take(frame.wire_bytes(), monotonic_ns());
            while wait_ns > 0 {
                let now_ns = wait_ns.min(self.options.heartbeat.as_nanos() as u64);
                sleep(Duration::from_nanos(now_ns)).await;
                wait_ns -= now_ns;
                if wait_ns > 0 {
                    connection.write(Frame::new(Kind::Heartbeat, &[])).await?;
                }
            }
            connection.write(frame).await?;
        }
        Ok(())
    }
}

type Read = (Piece, Result<Option<Bytes>, HostError>);

/// Reads in a task of its own. Nothing polls the result while the link is busy, and a suspended read would keep queue slots
/// or locks that the guest needs.
pub(super) fn read(disk: Arc<dyn DiskSource>, piece: Piece) -> BoxFuture<'static, Read> {
    let (_, offset, length) = piece;
    let task = host_util::spawn(async move { disk.read(offset, length as u32).await });
    let task = AbortOnDropHandle::new(task);
    Box::pin(async move { (piece, task.await.unwrap_or_else(|error| Err(error.into()))) })
}

async fn more(disks: &[Arc<dyn DiskSource>]) {
    if !disks.is_empty() {
        select_all(disks.iter().map(|disk| disk.more())).await;
    }
}

/// Splits data into runs of `(start, end, is_zero)`.
fn runs(data: &[u8]) -> Vec<(usize, usize, bool)> {
    static ZEROES: [u8; BLANK_BYTES] = [0; BLANK_BYTES];
    let mut runs: Vec<(usize, usize, bool)> = Vec::new();
    let mut at = 0;
    for part in data.chunks(BLANK_BYTES) {
        let blank = part == &ZEROES[..part.len()];
        let end = at + part.len();
        match runs.last_mut() {
            Some(last) if last.2 == blank => last.1 = end,
            _ => runs.push((at, end, blank)),
        }
        at = end;
    }
    runs
}

fn ended() -> SendError {
    let source = io::Error::from(io::ErrorKind::UnexpectedEof);
    SendError::Connection { channel: 0, source }
}

/// The source's end of the disk connection.
struct DiskConnection {
    writer: FrameWriter,
    /// The numbers of confirmed flushes, or the error that ended the connection.
    replies: mpsc::Receiver<Result<u64, SendError>>,
    /// Cancelled when the reader exits.
    dead: CancellationToken,
}

impl DiskConnection {
    /// Writes a frame. Gives up if the reader fails, because a write to a dead peer would block.
    async fn write(&mut self, mut frame: Frame) -> Result<(), SendError> {
        tokio::select! {
            biased;
            written = self.writer.write(&mut frame) => match written {
                Ok(_) => Ok(()),
                Err(source) => {
                    // The destination may have sent an error before closing.
                    let broke = SendError::Connection { channel: 0, source };
                    let word = timeout(REASON_WAIT, self.close_reason()).await;
                    Err(word.unwrap_or(broke))
                }
            },
            () = self.dead.cancelled() => Err(self.close_reason().await),
            () = sleep(STALL_MAX) => Err(SendError::TimedOut {
                what: "waiting for the disk copy to make progress",
                limit_ms: STALL_MAX.as_millis() as u64,
            }),
        }
    }

    async fn close_reason(&mut self) -> SendError {
        loop {
            match self.replies.recv().await {
                Some(Ok(_)) => {}
                Some(Err(error)) => return error,
                None => return ended(),
            }
        }
    }
}

/// Forwards the destination's replies until an error occurs.
async fn listen(
    mut reader: FrameReader,
    replies: mpsc::Sender<Result<u64, SendError>>,
    dead: CancellationToken,
) {
    let _dead = dead.drop_guard();
    let mut buffer = Vec::new();
    loop {
        let answer = match next_answer(&mut reader, &mut buffer).await {
            Ok(None) => continue,
            Ok(Some(answer)) => answer,
            Err(error) => Err(error.at_source(0)),
        };
        let over = answer.is_err();
        if replies.send(answer).await.is_err() || over {
            return;
        }
    }
}

async fn next_answer(
    reader: &mut FrameReader,
    buffer: &mut Vec<u8>,
) -> Result<Option<Result<u64, SendError>>, WireError> {
    let header = reader.next(buffer).await?;
    let payload = &buffer[..header.length as usize];
    header.verify(payload)?;
    match header.kind {
        Kind::Heartbeat => Ok(None),
        Kind::Flushed => Ok(Some(Ok(flush_number(Kind::Flushed, payload)?))),
        Kind::Error => Ok(Some(Err(SendError::Destination(decode_error(payload))))),
        other => Err(WireError::Frame(FrameError::Unexpected {
            kind: other.label(),
            what: "this connection carries only disk data",
        })),
    }
}

/// The throughput over about the last second.
struct Rate {
    since: Instant,
    bytes: u64,
    bytes_s: u64,
}

impl Rate {
    fn new() -> Rate {
        Rate {
            since: Instant::now(),
            bytes: 0,
            bytes_s: 0,
        }
    }

    fn count(&mut self, bytes: u64) {
        self.bytes += bytes;
    }

    fn measure(&mut self) -> u64 {
        let took_ms = self.since.elapsed().as_millis() as u64;
        if took_ms >= 1_000 {
            self.bytes_s = self.bytes.saturating_mul(1_000) / took_ms;
            (self.since, self.bytes) = (Instant::now(), 0);
        }
        self.bytes_s
    }
}
