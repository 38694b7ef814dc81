//! Writes, reads and copies the contents of disks that no VM is using.

use std::sync::Arc;
use std::time::{Duration, Instant};

use cluster_model::ids::Token;
use cluster_model::replicated::state::image_name_of;
use futures::TryStreamExt;
use futures::stream::FuturesUnordered;
use proto::broker as wire;
use storage_disk::dialer::Dialer;
use storage_disk::disk::Disk;
use storage_disk::store::{DataMap, Source, Store, VolumeRef};
use storage_disk::volume::DiskPath;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};

use crate::checksum::{BLOCK_BYTES, Checksum};
use crate::opener::Opener;
use crate::parse::{path, token, volume};

/// The largest piece accepted from a client.
const PIECE_BYTES_MAX: usize = 4 << 20;
/// The limit on concurrent writes.
const IN_FLIGHT_MAX: usize = 8;
/// A client that sends nothing for this long is gone, because it also sends messages for ranges of zeroes.
const IDLE_TIMEOUT: Duration = Duration::from_secs(300);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// The progress reports and the final checksum of a disk.
pub(crate) type Contents = ReceiverStream<Result<wire::DiskContent, Status>>;

/// A disk, as a request specifies it.
pub(crate) struct DiskRef {
    pub(crate) volume: VolumeRef,
    pub(crate) path: DiskPath,
    uid: u32,
    pub(crate) token: Token,
}

pub(crate) fn disk_ref(disk: wire::OpenedDisk) -> Result<DiskRef, Status> {
    let file = disk.file.unwrap_or_default();
    Ok(DiskRef {
        volume: volume(file.volume)?,
        path: path(&file.path)?,
        uid: disk.uid,
        token: token(disk.token)?,
    })
}

pub(crate) fn opener<'b>((store, dialer): (&'b Store, &'b Dialer), disk: &DiskRef) -> Opener<'b> {
    Opener::new(store, dialer, disk.volume.clone(), disk.uid)
}

pub(crate) async fn open(opener: &Opener<'_>, disk: &DiskRef) -> Result<Arc<dyn Disk>, Status> {
    opener.open(disk.path.as_str(), Some(disk.token)).await
}

/// Fails permanently if the volume answers that it lacks an image's file. A failure to open it would be retried.
pub(crate) async fn check_exists(store: &Store, image: &DiskRef) -> Result<(), Status> {
    let Ok(None) = store.stat(&image.volume, &image.path).await else {
        return Ok(());
    };
    let path = image.path.as_str();
    let name = image_name_of(path).map_or_else(|| "NAME".to_owned(), |it| it.to_string());
    Err(Status::data_loss(format!(
        "the file {path} of its image is missing; import the same contents again: clusterctl image import FILE --name {name}"
    )))
}

/// Opens a disk as the source of a copy.
pub(crate) async fn source(opener: &Opener<'_>, disk: &DiskRef) -> Result<Source, Status> {
    let opened = open(opener, disk).await?;
    Ok(Source::Disk(opened, disk.path.to_string()))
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
    let opened = open(&opener, &disk).await?;
    let size_bytes = opened.size_bytes();
    let write = async {
        let (mut sum, mut filled) = (Checksum::new(size_bytes), 0);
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
        let (store, map) = (broker.0, sum.map_to(size_bytes));
        store.save_data_map(&disk.volume, &disk.path, map).await;
        Ok(wire::DiskContent {
            bytes: size_bytes,
            sha256: sum.finish(),
        })
    };
    tokio::select! {
        written = write => written,
        refused = opener.refused() => Err(refused),
        full = opener.is_full() => Err(full),
    }
}

pub(crate) fn failed(error: impl std::fmt::Display) -> Status {
    Status::failed_precondition(error.to_string())
}

/// Computes a disk's checksum, and streams the progress.
pub(crate) async fn sum(
    (store, dialer): (Arc<Store>, &Dialer),
    request: wire::SumDiskRequest,
) -> Result<Contents, Status> {
    let disk = disk_ref(request.disk.unwrap_or_default())?;
    let opened = open(&opener((&store, dialer), &disk), &disk).await?;
    let (send, contents) = mpsc::channel(1);
    host_util::spawn(async move {
        let report = |bytes| {
            let sha256 = Vec::new();
            // A slow client skips this report.
            let _ = send.try_send(Ok(wire::DiskContent { bytes, sha256 }));
        };
        let content = tokio::select! {
            content = content(&store, &disk, opened, report) => content,
            () = send.closed() => return,
        };
        let _ = send.send(content).await;
    });
    Ok(ReceiverStream::new(contents))
}

/// Reads a whole image, and stores its data map if it has no valid one.
async fn content(
    store: &Store,
    disk: &DiskRef,
    opened: Arc<dyn Disk>,
    report: impl Fn(u64),
) -> Result<wire::DiskContent, Status> {
    let bytes = opened.size_bytes();
    let stored = store.data_map(&disk.volume, &disk.path).await;
    let mut checksum = read_checksum(opened, stored.as_ref(), bytes, report).await?;
    let map = checksum.map_to(bytes);
    if stored.as_ref() != Some(map) {
        store.save_data_map(&disk.volume, &disk.path, map).await;
    }
    let sha256 = checksum.finish();
    Ok(wire::DiskContent { bytes, sha256 })
}

/// Starts a disk's checksum with its data before `end`, and reports the offset from time to time.
pub(crate) async fn read_checksum(
    disk: Arc<dyn Disk>,
    map: Option<&DataMap>,
    end: u64,
    report: impl Fn(u64),
) -> Result<Checksum, Status> {
    let (mut checksum, mut reported_at) = (Checksum::new(disk.size_bytes()), Instant::now());
    let mut pieces = map.unwrap_or(&DataMap::default()).read(disk, end);
    while let Some((offset, piece)) = pieces.try_next().await.map_err(failed)? {
        checksum.add(offset, &piece);
        if reported_at.elapsed() >= PROGRESS_INTERVAL {
            reported_at = Instant::now();
            report(offset + piece.len() as u64);
        }
    }
    Ok(checksum)
}
