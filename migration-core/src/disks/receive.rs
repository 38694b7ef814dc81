//! The destination side of a storage migration: writes the received blocks to the disks.
//!
//! The monitor runs [`take_disks`]. The source resends blocks that the guest rewrites, so overlapping writes must
//! complete in arrival order, even across a reconnect. *Flushed* acknowledges a *Flush* only when all earlier data is
//! durable. *Blank* names a range of zeros.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::{FuturesUnordered, StreamExt};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::{DiskSink, DiskStream};
use crate::error::{FrameError, HostError, ReceiveError};
use crate::frame::{
    Blank, Blocks, Frame, Kind, decode_error, encode_error, flush_number, numbered,
};
use crate::wire::{FrameReader, FrameWriter, WireError};

/// The limit of concurrent writes.
const WRITES_MAX: usize = 16;
/// The granularity of tracking written ranges. It is a multiple of the source's unit of zero detection.
const PIECE_BYTES: u64 = 64 << 10;
/// The size of the buffer of zeros.
const ZEROES: usize = 1 << 20;
const HEARTBEAT: Duration = Duration::from_millis(200);
/// The connection counts as broken after this much silence.
const DEAD_AFTER: Duration = Duration::from_millis(1500);
/// The time allowed for the source to read an error.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(300);

/// Writes the data from successive admitted connections to `disks`, until `streams` closes.
///
/// # Errors
/// If a write fails, or the source aborts or violates the protocol. A broken connection is not an error: the source
/// either reconnects, or its memory channels fail too.
pub async fn take_disks(
    mut streams: mpsc::Receiver<DiskStream>,
    disks: Vec<Arc<dyn DiskSink>>,
) -> Result<(), ReceiveError> {
    let mut taking = DiskReceiver {
        writes: Writes::default(),
        written: disks
            .iter()
            .map(|disk| Pieces::of(disk.size_bytes()))
            .collect(),
        disks,
    };
    let mut next = streams.recv().await;
    while let Some(stream) = next {
        let ended = tokio::select! {
            biased;
            // The source has reconnected, so its old connection is dead even if this side has not noticed.
            Some(newer) = streams.recv() => {
                next = Some(newer);
                continue;
            }
            ended = taking.session(stream) => ended,
        };
        match ended {
            Err(error @ (ReceiveError::Connection { .. } | ReceiveError::PeerSilent { .. })) => {
                tracing::warn!(%error, "the storage migration connection broke");
            }
            ended => ended?,
        }
        next = streams.recv().await;
    }
    Ok(())
}

/// A bitmap of the written pieces of a disk.
struct Pieces(Vec<u64>);

impl Pieces {
    fn of(size_bytes: u64) -> Pieces {
        Pieces(vec![0; size_bytes.div_ceil(PIECE_BYTES * 64) as usize])
    }

    /// Marks a piece, and returns whether it was already marked.
    fn note(&mut self, piece: u64) -> bool {
        let bit = 1 << (piece % 64);
        let word = &mut self.0[(piece / 64) as usize];
        let before = *word & bit != 0;
        *word |= bit;
        before
    }

    fn has(&self, piece: u64) -> bool {
        self.0[(piece / 64) as usize] & 1 << (piece % 64) != 0
    }
}

/// A disk index, a start offset and an exclusive end offset.
type Range = (u32, u64, u64);

struct DiskReceiver {
    disks: Vec<Arc<dyn DiskSink>>,
    /// Writes outlive their connection, and must finish before the next connection's begin.
    writes: Writes,
    written: Vec<Pieces>,
}

impl DiskReceiver {
    async fn session(&mut self, stream: DiskStream) -> Result<(), ReceiveError> {
        let DiskStream {
            sizes,
            mut reader,
            writer,
        } = stream;
        self.writes.all().await?;
        reader.set_dead_after(DEAD_AFTER);
        let mut tasks = JoinSet::new();
        let (answers, outgoing) = mpsc::channel(4);
        tasks.spawn(answer(writer, outgoing));
        let (sender, mut frames) = mpsc::channel(4);
        tasks.spawn(listen(reader, sender));
        let ours: Vec<u64> = self.disks.iter().map(|disk| disk.size_bytes()).collect();
        if sizes != ours {
            let why = format!(
                "disk sizes differ: {sizes:?} bytes on the source, {ours:?} on the destination"
            );
            return Err(refuse(&answers, &mut frames, why).await);
        }
        let _ = answers.send(Frame::new(Kind::Ready, &[])).await;
        let result = self.copy(&mut frames, &answers).await;
        if let Err(error @ (ReceiveError::Host { .. } | ReceiveError::Protocol { .. })) = &result {
            refuse(&answers, &mut frames, error.to_string()).await;
        }
        result
    }

    async fn copy(
        &mut self,
        frames: &mut mpsc::Receiver<Incoming>,
        answers: &mpsc::Sender<Frame>,
    ) -> Result<(), ReceiveError> {
        while let Some(frame) = frames.recv().await {
            let (kind, payload) = frame.map_err(|error| error.at_destination(0))?;
            let wrong = |source| ReceiveError::Protocol { channel: 0, source };
            match kind {
                Kind::Blocks => self.blocks(&payload).await.map_err(wrong)??,
                Kind::Blank => self.blank(&payload).await.map_err(wrong)??,
                Kind::Flush => {
                    let number = flush_number(kind, &payload).map_err(wrong)?;
                    self.writes.all().await?;
                    for disk in &self.disks {
                        disk.flush().await.map_err(host)?;
                    }
                    if answers.send(numbered(Kind::Flushed, number)).await.is_err() {
                        return Ok(());
                    }
                }
                Kind::Error => return Err(ReceiveError::Source(decode_error(&payload))),
                other => {
                    return Err(wrong(FrameError::Unexpected {
                        kind: other.label(),
                        what: "this connection carries only disk data",
                    }));
                }
            }
        }
        // The source has finished or will reconnect.
        self.writes.all().await
    }

    async fn blocks(&mut self, payload: &[u8]) -> Result<Result<(), ReceiveError>, FrameError> {
        let sizes: Vec<u64> = self.disks.iter().map(|disk| disk.size_bytes()).collect();
        let Blocks { disk, offset, data } = Blocks::decode(payload, &sizes)?;
        let end = offset + data.len() as u64;
        for piece in offset / PIECE_BYTES..end.div_ceil(PIECE_BYTES) {
            self.written[disk as usize].note(piece);
        }
        let range = (disk, offset, end);
        let data = Bytes::copy_from_slice(data);
        Ok(self
            .writes
            .begin(self.disks[disk as usize].clone(), range, data)
            .await)
    }

    /// Zeroes a range. Pieces that were never written are already zero.
    async fn blank(&mut self, payload: &[u8]) -> Result<Result<(), ReceiveError>, FrameError> {
        let sizes: Vec<u64> = self.disks.iter().map(|disk| disk.size_bytes()).collect();
        let Blank {
            disk,
            offset,
            length,
        } = Blank::decode(payload, &sizes)?;
        let (mut from, end) = (offset, offset + length);
        while from < end {
            let piece = from / PIECE_BYTES;
            let to = end.min((piece + 1) * PIECE_BYTES);
            if self.written[disk as usize].has(piece) {
                let zeroes = Bytes::from_static(&[0; ZEROES]).slice(..(to - from) as usize);
                let sink = self.disks[disk as usize].clone();
                if let Err(error) = self.writes.begin(sink, (disk, from, to), zeroes).await {
                    return Ok(Err(error));
                }
            }
            from = to;
        }
        Ok(Ok(()))
    }
}

/// Sends an error and briefly drains the input, because closing with unread data could destroy the reply.
async fn refuse(
    answers: &mpsc::Sender<Frame>,
    frames: &mut mpsc::Receiver<Incoming>,
    why: String,
) -> ReceiveError {
    let refusal = async {
        let _ = answers.send(encode_error(&why)).await;
        while frames.recv().await.is_some() {}
    };
    let _ = timeout(CLOSE_TIMEOUT, refusal).await;
    ReceiveError::Source(why)
}

/// A verified frame from the source.
type Incoming = Result<(Kind, Vec<u8>), WireError>;

/// The writes in progress. Overlapping ones never run concurrently, so the later one wins.
#[derive(Default)]
struct Writes {
    under_way: FuturesUnordered<BoxFuture<'static, (Range, Result<(), HostError>)>>,
    ranges: Vec<Range>,
}

impl Writes {
    async fn begin(
        &mut self,
        disk: Arc<dyn DiskSink>,
        range: Range,
        data: Bytes,
    ) -> Result<(), ReceiveError> {
        let touches = |other: &Range| other.0 == range.0 && other.1 < range.2 && range.1 < other.2;
        while self.ranges.len() >= WRITES_MAX || self.ranges.iter().any(touches) {
            self.one().await?;
        }
        self.ranges.push(range);
        let writing = async move { (range, disk.write(range.1, data).await) };
        self.under_way.push(Box::pin(writing));
        // Poll once, so that the write starts now.
        if let Some(Some(done)) = futures::FutureExt::now_or_never(self.under_way.next()) {
            self.ended(done)?;
        }
        Ok(())
    }

    async fn one(&mut self) -> Result<(), ReceiveError> {
        match self.under_way.next().await {
            Some(done) => self.ended(done),
            None => {
                self.ranges.clear();
                Ok(())
            }
        }
    }

    async fn all(&mut self) -> Result<(), ReceiveError> {
        while !self.ranges.is_empty() {
            self.one().await?;
        }
        Ok(())
    }

    fn ended(
        &mut self,
        (range, result): (Range, Result<(), HostError>),
    ) -> Result<(), ReceiveError> {
        self.ranges.retain(|known| *known != range);
        result.map_err(host)
    }
}

fn host(source: HostError) -> ReceiveError {
    let what = "write a disk for the storage migration";
    ReceiveError::Host { what, source }
}

/// Sends replies, and heartbeats while idle. Exits after sending *Error*.
///
/// The reply to the opening frame must come first, because the source accepts no heartbeat before it.
pub(super) async fn answer(mut writer: FrameWriter, mut outgoing: mpsc::Receiver<Frame>) {
    let mut next = outgoing.recv().await;
    while let Some(mut frame) = next {
        let last = frame.kind() == Kind::Error;
        if writer.write(&mut frame).await.is_err() || last {
            break;
        }
        next = timeout(HEARTBEAT, outgoing.recv())
            .await
            .unwrap_or_else(|_| Some(Frame::new(Kind::Heartbeat, &[])));
    }
    writer.close().await;
}

/// Reads and verifies the source's frames.
async fn listen(mut reader: FrameReader, frames: mpsc::Sender<Incoming>) {
    loop {
        let mut buffer = Vec::new();
        let frame = match reader.next(&mut buffer).await {
            Ok(header) => {
                buffer.truncate(header.length as usize);
                let verified = header.verify(&buffer);
                verified
                    .map(|()| (header.kind, buffer))
                    .map_err(WireError::Frame)
            }
            Err(error) => Err(error),
        };
        if matches!(frame, Ok((Kind::Heartbeat, _))) {
            continue;
        }
        let over = frame.is_err();
        if frames.send(frame).await.is_err() || over {
            return;
        }
    }
}
