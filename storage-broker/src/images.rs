//! Writes, reads and copies the contents of disks that no VM is using.

use std::sync::Arc;
use std::time::{Duration, Instant};

use cluster_model::ids::Token;
use futures::stream::FuturesUnordered;
use futures::{Stream, StreamExt, TryStreamExt};
use proto::broker as wire;
use ring::digest::{Context, SHA256};
use storage_disk::dialer::Dialer;
use storage_disk::disk::Disk;
use storage_disk::store::{Source, Store, VolumeRef};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};

use crate::opener::Opener;
use crate::parse::{token, volume};

/// The block size of a [`Sum`].
const BLOCK_BYTES: usize = 64 << 10;
/// Comparing with this is much faster than testing each byte.
static ZERO_BLOCK: [u8; BLOCK_BYTES] = [0; BLOCK_BYTES];
/// The largest piece accepted from a client.
const PIECE_BYTES_MAX: usize = 4 << 20;
/// The limit on concurrent reads or writes.
const IN_FLIGHT_MAX: usize = 8;
const READ_BYTES: u32 = 1 << 20;
/// A client that sends nothing for this long is gone, because it also sends messages for ranges of zeroes.
const IDLE_TIMEOUT: Duration = Duration::from_secs(300);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// The progress reports and the final checksum of a disk.
pub(crate) type Contents = ReceiverStream<Result<wire::DiskContent, Status>>;

/// A disk, as a request specifies it.
pub(crate) struct DiskRef {
    volume: VolumeRef,
    path: String,
    uid: u32,
    token: Token,
}

pub(crate) fn disk_ref(disk: wire::OpenedDisk) -> Result<DiskRef, Status> {
    let file = disk.file.unwrap_or_default();
    Ok(DiskRef {
        volume: volume(file.volume)?,
        path: file.path,
        uid: disk.uid,
        token: token(disk.token)?,
    })
}

pub(crate) fn opener<'b>((store, dialer): (&'b Store, &'b Dialer), disk: &DiskRef) -> Opener<'b> {
    Opener::new(store, dialer, disk.volume.clone(), disk.uid)
}

/// Opens a disk as the source of a copy.
pub(crate) async fn source(opener: &Opener<'_>, disk: &DiskRef) -> Result<Source, Status> {
    let opened = opener.open(&disk.path, Some(disk.token)).await?;
    Ok(Source::Disk(opened, disk.path.clone()))
}

/// A disk's checksum: SHA-256 over the number and contents of each block that is not all zeroes. Holes cost nothing,
/// and every copy has the same checksum.
struct Sum(Context);

impl Sum {
    fn new() -> Sum {
        Sum(Context::new(&SHA256))
    }

    /// Adds data that starts at a block boundary.
    fn add(&mut self, offset: u64, piece: &[u8]) {
        let first = offset / BLOCK_BYTES as u64;
        for (block, number) in piece.chunks(BLOCK_BYTES).zip(first..) {
            if *block != ZERO_BLOCK[..block.len()] {
                self.0.update(&number.to_be_bytes());
                self.0.update(block);
            }
        }
    }

    fn content(self, bytes: u64) -> wire::DiskContent {
        wire::DiskContent {
            bytes,
            sha256: self.0.finish().as_ref().to_vec(),
        }
    }
}

/// Writes the streamed pieces to a disk, and returns its size and checksum.
pub(crate) async fn fill(
    broker: (&Store, &Dialer),
    mut parts: Streaming<wire::WriteDiskPart>,
) -> Result<wire::DiskContent, Status> {
    let silent = |_| Status::deadline_exceeded("timed out waiting for more data");
    let first = tokio::time::timeout(IDLE_TIMEOUT, parts.message()).await;
    let first = first.map_err(silent)??.and_then(|part| part.disk);
    let disk = disk_ref(
        first.ok_or_else(|| Status::invalid_argument("the request does not specify a disk"))?,
    )?;
    let opener = opener(broker, &disk);
    let opened = opener.open(&disk.path, Some(disk.token)).await?;
    let size_bytes = opened.size_bytes();
    let write = async {
        let (mut sum, mut filled) = (Sum::new(), 0);
        let mut in_flight = FuturesUnordered::new();
        loop {
            let part = tokio::time::timeout(IDLE_TIMEOUT, parts.message()).await;
            let Some(part) = part.map_err(silent)?? else {
                break;
            };
            let ends = part.offset.saturating_add(part.data.len() as u64);
            let whole = part.data.len().is_multiple_of(BLOCK_BYTES) || ends == size_bytes;
            let fits = part.offset >= filled && ends <= size_bytes;
            let begins = part.offset.is_multiple_of(BLOCK_BYTES as u64);
            if !(whole && fits && begins) || part.data.len() > PIECE_BYTES_MAX {
                return Err(Status::invalid_argument(format!(
                    "{} bytes at {} are not valid next blocks for a disk of {size_bytes} bytes",
                    part.data.len(),
                    part.offset
                )));
            }
            filled = ends;
            if part.data.is_empty() {
                continue;
            }
            sum.add(part.offset, &part.data);
            in_flight.push(opened.write(part.offset, part.data.into()));
            while in_flight.len() >= IN_FLIGHT_MAX {
                in_flight.try_next().await.map_err(failed)?;
            }
        }
        while in_flight.try_next().await.map_err(failed)?.is_some() {}
        opened.flush().await.map_err(failed)?;
        Ok(sum.content(size_bytes))
    };
    tokio::select! {
        written = write => written,
        refused = opener.refused() => Err(refused),
        full = opener.is_full() => Err(full),
    }
}

fn failed(error: impl std::fmt::Display) -> Status {
    Status::failed_precondition(error.to_string())
}

/// Computes a disk's checksum, and streams the progress.
pub(crate) async fn sum(
    broker: (&Store, &Dialer),
    request: wire::SumDiskRequest,
) -> Result<Contents, Status> {
    let disk = disk_ref(request.disk.unwrap_or_default())?;
    let opener = opener(broker, &disk);
    let opened = opener.open(&disk.path, Some(disk.token)).await?;
    let (send, contents) = mpsc::channel(1);
    tokio::spawn(async move {
        let read = tokio::select! {
            read = read_through(&opened, &send) => read,
            () = send.closed() => return,
        };
        let _ = send.send(read).await;
    });
    Ok(ReceiverStream::new(contents))
}

/// Reads a disk in order.
fn pieces(
    disk: &Arc<dyn Disk>,
) -> impl Stream<Item = Result<(u64, bytes::Bytes), Status>> + use<'_> {
    let size_bytes = disk.size_bytes();
    let offsets = (0..size_bytes).step_by(READ_BYTES as usize);
    let read = offsets.map(move |offset| async move {
        let length = (size_bytes - offset).min(READ_BYTES.into());
        let piece = disk.read(offset, length as u32).await;
        Ok((offset, piece.map_err(failed)?))
    });
    futures::stream::iter(read).buffered(IN_FLIGHT_MAX)
}

async fn read_through(
    disk: &Arc<dyn Disk>,
    progress: &mpsc::Sender<Result<wire::DiskContent, Status>>,
) -> Result<wire::DiskContent, Status> {
    let (mut sum, mut said) = (Sum::new(), Instant::now());
    let mut pieces = std::pin::pin!(pieces(disk));
    while let Some((offset, piece)) = pieces.try_next().await? {
        sum.add(offset, &piece);
        if said.elapsed() >= PROGRESS_INTERVAL {
            said = Instant::now();
            let so_far = wire::DiskContent {
                bytes: offset + piece.len() as u64,
                ..wire::DiskContent::default()
            };
            // A slow client skips this report.
            let _ = progress.try_send(Ok(so_far));
        }
    }
    Ok(sum.content(disk.size_bytes()))
}
