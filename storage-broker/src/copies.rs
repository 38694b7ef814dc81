//! The `Copies` gRPC service: fills a new disk from an upload or a backup.
//!
//! ```text
//!  upload ─► checksum ─┐
//!                      ├─► segment: write, flush ─► report a checkpoint ─► next segment …
//!  backup ─► verify ───┘
//! ```
//!
//! A call ends when its caller disconnects. The caller records the checkpoints, so the broker keeps nothing between calls.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Buf;
use futures::stream::BoxStream;
use futures::{StreamExt, TryFutureExt};
use proto::broker as wire;
use proto::broker::copies_server::{Copies, CopiesServer};
use proto::broker::fill_image_part::Part as WirePart;
use storage_disk::dialer::Dialer;
use storage_disk::disk::{DataRanges, Disk};
use storage_disk::store::Store;
use storage_disk::store::files::READ_BYTES_MAX;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::task::AbortOnDropHandle;
use tonic::{Request, Response, Status, Streaming};

use crate::backup_reader::{self, BackupDirectory, Part};
use crate::files::{private, write_chunks};
use crate::images::{self, DiskRef, failed};
use crate::lease::Writers;
use crate::opener::Opener;

/// A segment ends after this long or this much data, whichever comes first.
const SEGMENT_TIME: Duration = Duration::from_secs(5);
const SEGMENT_BYTES: usize = 1 << 30;
/// Several times as often as `clusterd` records progress.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(250);
/// Reports that wait for a slow caller.
const REPORTS_MAX: usize = 4;

type Parts = BoxStream<'static, Result<Part, Status>>;
type Reports = ReceiverStream<Result<wire::CopyProgress, Status>>;

#[derive(Clone)]
pub(crate) struct CopyService {
    /// Separate from the store that claims disks, so that bulk data never delays a claim.
    store: Arc<Store>,
    dialer: Dialer,
    restores: Arc<Writers>,
}

pub(crate) fn service(dialer: Dialer, restores: Arc<Writers>) -> CopiesServer<CopyService> {
    let service = CopyService {
        store: Arc::new(Store::new(dialer.clone())),
        dialer,
        restores,
    };
    CopiesServer::new(service).max_decoding_message_size(2 * READ_BYTES_MAX as usize)
}

#[tonic::async_trait]
impl Copies for CopyService {
    type FillImageStream = Reports;
    async fn fill_image(
        &self,
        request: Request<Streaming<wire::FillImagePart>>,
    ) -> Result<Response<Reports>, Status> {
        let mut input = request.into_inner();
        let Some(WirePart::Target(target)) = input.message().await?.and_then(|it| it.part) else {
            return Err(Status::invalid_argument("expected the target"));
        };
        let parts = input.map(|message| match message?.part {
            Some(WirePart::Chunk(chunk)) => Ok(Part::Chunk(chunk.offset, chunk.data)),
            Some(WirePart::End(true)) => Ok(Part::End),
            _ => Err(Status::invalid_argument("expected a chunk")),
        });
        let (service, (reporter, reports)) = (self.clone(), Reporter::new());
        let copy = service.write_image(target, parts.boxed(), reporter.clone());
        reporter.spawn(copy);
        Ok(Response::new(reports))
    }

    type RestoreDiskStream = Reports;
    async fn restore_disk(
        &self,
        request: Request<wire::RestoreDiskRequest>,
    ) -> Result<Response<Reports>, Status> {
        let (service, (reporter, reports)) = (self.clone(), Reporter::new());
        let copy = service.restore(request.into_inner(), reporter.clone());
        reporter.spawn(copy);
        Ok(Response::new(reports))
    }
}

impl CopyService {
    fn opener(&self, disk: &DiskRef) -> Opener<'_> {
        images::opener((&self.store, &self.dialer), disk)
    }

    /// Hashes the data as it is written. A resumed upload first reads back the data before its checkpoint.
    async fn write_image(
        self,
        target: wire::CopyTarget,
        parts: Parts,
        reporter: Reporter,
    ) -> Result<(), Status> {
        let disk = images::disk_ref(target.disk.unwrap_or_default())?;
        let (store, volume, path) = (&self.store, &disk.volume, &disk.path);
        let opener = self.opener(&disk);
        let opened = images::open(&opener, &disk).await?;
        let size_bytes = opened.size_bytes();
        let mut writer = Writer::new(opened.clone(), parts, target.checkpoint)?;
        let copy = async {
            let map = match target.checkpoint {
                0 => None,
                _ => store.partial_data_map(volume, path).await,
            };
            let report = |offset| reporter.progress(offset);
            let read = images::read_checksum(opened, map.as_ref(), target.checkpoint, report);
            let mut checksum = read.await?;
            loop {
                let segment = writer.segment(|offset, data| checksum.add(offset, data));
                let stop = segment.await?;
                let is_end = matches!(stop, Stop::End);
                let offset = if is_end { size_bytes } else { writer.position };
                let map = checksum.map_to(offset);
                store.save_data_map(volume, path, map).await;
                if is_end {
                    // No VM ever gets an image's token.
                    store
                        .save_allocation(volume, path, disk.token, writer.written.clone(), u64::MAX)
                        .await;
                    reporter.complete(offset, checksum.finish()).await;
                    return Ok(());
                }
                reporter.checkpoint(offset, stop).await?;
            }
        };
        watched(&opener, copy).await
    }

    /// The backup is always read from its start, for its checksums.
    async fn restore(
        self,
        request: wire::RestoreDiskRequest,
        reporter: Reporter,
    ) -> Result<(), Status> {
        let lease = self.restores.admit(request.lease_id, request.deadline_ns);
        let target = request.target.unwrap_or_default();
        let disk = images::disk_ref(target.disk.unwrap_or_default())?;
        let backup = serde_json::from_slice(&request.backup);
        let backup = backup.map_err(|error| Status::invalid_argument(error.to_string()))?;
        let (volume, path) = private(request.directory.unwrap_or_default())?;
        let directory = BackupDirectory {
            store: self.store.clone(),
            volume,
            path,
        };
        let (send, batches) = mpsc::channel(1);
        let read = backup_reader::read(directory, backup, send, reporter.throttled());
        let _reader = AbortOnDropHandle::new(host_util::spawn(read));
        let parts = ReceiverStream::new(batches).flat_map(futures::stream::iter);
        let parts: Parts = parts.boxed();

        let opener = self.opener(&disk).under(lease.clone());
        let copy = async {
            let opened = images::open(&opener, &disk).await?;
            let mut writer = Writer::new(opened, parts, target.checkpoint)?;
            let write = async {
                loop {
                    match writer.segment(|_, _| {}).await? {
                        Stop::End => return Ok((writer.position, writer.written.clone())),
                        stop => reporter.checkpoint(writer.position, stop).await?,
                    }
                }
            };
            watched(&opener, write).await
        };
        let (offset, written) = lease.bound(copy).await?;
        self.store
            .save_allocation(
                &disk.volume,
                &disk.path,
                disk.token,
                written,
                lease.deadline_ns(),
            )
            .await;
        reporter.complete(offset, Vec::new()).await;
        Ok(())
    }
}

/// Runs a copy until its disk is fenced or full.
async fn watched<T>(
    opener: &Opener<'_>,
    copy: impl Future<Output = Result<T, Status>>,
) -> Result<T, Status> {
    tokio::select! {
        copied = copy => copied,
        refused = opener.refused() => Err(refused),
        full = opener.is_full() => Err(full),
    }
}

/// The reason why a segment has ended.
enum Stop {
    Checkpoint,
    End,
    /// The source has failed. The data before that is still worth a checkpoint.
    Interrupted(Status),
}

/// Writes a source's parts to a disk.
struct Writer {
    disk: Arc<dyn Disk>,
    parts: Parts,
    /// Earlier calls have written everything before this offset.
    start: u64,
    position: u64,
    /// Includes everything before `start`.
    written: DataRanges,
}

impl Writer {
    fn new(disk: Arc<dyn Disk>, parts: Parts, start: u64) -> Result<Writer, Status> {
        if start > disk.size_bytes() {
            return Err(Status::invalid_argument(
                "the checkpoint exceeds the disk size",
            ));
        }
        Ok(Writer {
            disk,
            parts,
            start,
            position: start,
            written: DataRanges::before(start),
        })
    }

    /// Writes the next parts, and passes their data to `observe`. Afterwards, everything before `position` is on stable
    /// storage.
    async fn segment(&mut self, mut observe: impl FnMut(u64, &[u8])) -> Result<Stop, Status> {
        let (disk, (send, chunks)) = (self.disk.clone(), mpsc::channel(1));
        let feed = async {
            let (send, began, mut bytes) = (send, Instant::now(), 0);
            while began.elapsed() < SEGMENT_TIME && bytes < SEGMENT_BYTES {
                let cut_off = || Err(Status::aborted("the source stopped sending"));
                let (offset, mut data) = match self.parts.next().await.unwrap_or_else(cut_off) {
                    Ok(Part::Chunk(offset, data)) => (offset, data),
                    Ok(Part::End) => return Ok(Stop::End),
                    Err(status) => return Ok(Stop::Interrupted(status)),
                };
                let end = offset.saturating_add(data.len() as u64);
                if end <= self.start {
                    continue;
                }
                data.advance(self.start.saturating_sub(offset) as usize);
                let offset = offset.max(self.start);
                if offset < self.position || end > self.disk.size_bytes() {
                    let message = format!("received an invalid disk range: {offset} to {end}");
                    return Ok(Stop::Interrupted(Status::invalid_argument(message)));
                }
                observe(offset, &data);
                self.written.insert(offset, data.len() as u64);
                (self.position, bytes) = (end, bytes + data.len());
                if !data.is_empty() {
                    // If the write has failed, its error ends the segment.
                    let _ = send.send((offset, data)).await;
                }
            }
            Ok(Stop::Checkpoint)
        };
        let write = write_chunks(&*disk, ReceiverStream::new(chunks)).map_err(failed);
        tokio::try_join!(feed, write).map(|(stop, ())| stop)
    }
}

/// Sends a call's reports.
#[derive(Clone)]
struct Reporter(mpsc::Sender<Result<wire::CopyProgress, Status>>);

impl Reporter {
    fn new() -> (Reporter, Reports) {
        let (send, reports) = mpsc::channel(REPORTS_MAX);
        (Reporter(send), ReceiverStream::new(reports))
    }

    /// Runs a copy until it ends or the caller disconnects.
    fn spawn(self, copy: impl Future<Output = Result<(), Status>> + Send + 'static) {
        host_util::spawn(async move {
            let copied = tokio::select! {
                copied = copy => copied,
                () = self.0.closed() => return,
            };
            if let Err(status) = copied {
                let _ = self.0.send(Err(status)).await;
            }
        });
    }

    /// A slow caller skips this report.
    fn progress(&self, offset: u64) {
        let _ = self.0.try_send(Ok(wire::CopyProgress {
            offset,
            ..Default::default()
        }));
    }

    fn throttled(&self) -> impl FnMut(u64) + use<> {
        let (reporter, mut reported_at) = (self.clone(), Instant::now());
        move |offset| {
            if reported_at.elapsed() >= PROGRESS_INTERVAL {
                reported_at = Instant::now();
                reporter.progress(offset);
            }
        }
    }

    /// Reports the end of a segment, and then returns the error that interrupted it.
    async fn checkpoint(&self, offset: u64, stop: Stop) -> Result<(), Status> {
        let checkpoint = wire::CopyProgress {
            offset,
            is_checkpoint: true,
            ..Default::default()
        };
        let _ = self.0.send(Ok(checkpoint)).await;
        match stop {
            Stop::Interrupted(status) => Err(status),
            Stop::Checkpoint | Stop::End => Ok(()),
        }
    }

    async fn complete(&self, offset: u64, sha256: Vec<u8>) {
        let complete = wire::CopyProgress {
            offset,
            is_checkpoint: true,
            is_complete: true,
            sha256,
        };
        let _ = self.0.send(Ok(complete)).await;
    }
}
