//! Reads a disk as it was at a snapshot, reverts or fills it, and merges the files of deleted snapshots.
//!
//! Each call opens its files and finishes within seconds, so a disk may change owners between calls. The caller supplies the
//! snapshot's files, and must check that they are still current when it has the reply.

mod blocks;

use std::sync::Arc;
use std::time::{Duration, Instant};

use cluster_model::SnapshotKind;
use cluster_model::ids::{SnapshotId, Token};
use futures::{StreamExt, TryStreamExt};
use proto::broker as wire;
use storage_disk::backed::{BackedDisk, BackingFiles, FillProgress};
use storage_disk::dialer::Dialer;
use storage_disk::disk::Disk;
use storage_disk::lun::progress;
use storage_disk::snapshot::{
    BLOCK_BYTES, CowDisk, Merge, SnapshotLayer, SnapshotView, SnapshotWriter,
};
use storage_disk::store::{DataMap, Store};
use tonic::{Code, Status};

pub(crate) use self::blocks::write;
use crate::images;
use crate::lease::Writers;
use crate::opener::Opener;
use crate::parse::{path, to_status, token, volume};

/// A call works for this long, and then returns its position.
const WORK_BUDGET: Duration = Duration::from_secs(2);

/// The same for a fill. A start of the VM waits for one such call.
const FILL_BUDGET: Duration = Duration::from_millis(500);

/// The additional time that a call waits for unresponsive storage. The load of a LUN file's map does not count.
const STORAGE_TIMEOUT: Duration = Duration::from_secs(15);

/// The size of one read.
const PIECE_BYTES: u32 = 1 << 20;
const IN_FLIGHT_MAX: usize = 8;

/// The limit on data that one merge call copies, and so on the extra space that a merge takes per disk.
const MERGE_BYTES_MAX: u64 = 256 << 20;

/// The limit on files per call, which exceeds a VM's limit on snapshots.
const FILES_MAX: usize = 256;

async fn through(
    opener: &Opener<'_>,
    files: &[wire::SnapshotFile],
) -> Result<Vec<SnapshotLayer>, Status> {
    if files.len() > FILES_MAX {
        return Err(Status::invalid_argument("too many files"));
    }
    futures::future::try_join_all(files.iter().map(|file| open(opener, file))).await
}

async fn open(opener: &Opener<'_>, file: &wire::SnapshotFile) -> Result<SnapshotLayer, Status> {
    let opened = opener.open(&file.path, None).await;
    // A merge may have removed it since the caller read the log; the caller then tries again without it.
    let opened = opened.map_err(|status| match status.code() {
        Code::NotFound => Status::unavailable(status.message()),
        _ => status,
    });
    Ok(SnapshotLayer {
        file: opened?,
        disk_bytes: file.disk_bytes,
    })
}

/// Opens a VM's disk, together with its image and block map if it is backed.
async fn open_disk(
    broker: (&Store, &Dialer),
    opener: &Opener<'_>,
    (path, backed): (&str, Option<wire::BackedFile>),
    under: Option<Token>,
) -> Result<Arc<dyn Disk>, Status> {
    let Some(backed) = backed else {
        return opener.open(path, under).await;
    };
    let (file, backing) = open_backed(broker, opener, backed, under).await?;
    let disk = BackedDisk::for_snapshots(file, backing);
    Ok(Arc::new(disk.map_err(failed)?))
}

async fn open_backed(
    broker: (&Store, &Dialer),
    opener: &Opener<'_>,
    backed: wire::BackedFile,
    under: Option<Token>,
) -> Result<(Arc<dyn Disk>, BackingFiles), Status> {
    let image = images::disk_ref(backed.image.unwrap_or_default())?;
    // A copy can be abandoned, while a revert or a fill must wait for the repair.
    if under.is_none() {
        images::check_exists(broker.0, &image).await?;
    }
    let image_opener = images::opener(broker, &image);
    let (file, map, image) = tokio::try_join!(
        opener.open(&backed.path, under),
        opener.open(&backed.map, under),
        images::open(&image_opener, &image),
    )?;
    // The blocks beyond a shorter file would read as zeroes.
    if image.size_bytes() < backed.image_bytes {
        let problem = format!("the image of {} is truncated", backed.path);
        return Err(Status::data_loss(problem));
    }
    Ok((file, BackingFiles { image, map }))
}

/// Copies the next missing blocks of a backed disk from its image.
async fn fill(
    broker: (&Store, &Dialer),
    opener: &Opener<'_>,
    (backed, under): (wire::BackedFile, Token),
    offset: u64,
) -> Result<wire::RevertDiskReply, Status> {
    let (file, backing) = open_backed(broker, opener, backed, Some(under)).await?;
    let disk = BackedDisk::new(file, backing).map_err(failed)?;
    let allocation = disk.allocation().inspect(|it| it.become_sole_writer());
    let progress = tokio::select! {
        progress = disk.fill_alone(offset, FILL_BUDGET) => progress.map_err(failed)?,
        refused = opener.refused() => return Err(refused),
        full = opener.is_full() => return Err(full),
    };
    if let Some(allocation) = allocation {
        allocation.save().await;
    }
    let next = match progress {
        FillProgress::Reached(offset) => Some(offset),
        FillProgress::Complete => None,
    };
    Ok(wire::RevertDiskReply { next })
}

async fn with_timeout<T>(work: impl Future<Output = Result<T, Status>>) -> Result<T, Status> {
    let late = || Status::unavailable("the storage is not responding");
    progress::timeout(WORK_BUDGET + STORAGE_TIMEOUT, work)
        .await
        .ok_or_else(late)?
}

/// Reads the next ranges of a snapshot that may hold data, or that a tracker marks as changed.
pub(crate) async fn read(
    store: &Store,
    dialer: &Dialer,
    request: wire::ReadDiskRequest,
) -> Result<wire::ReadDiskReply, Status> {
    let volume = volume(request.volume)?;
    let opener = Opener::new(store, dialer, volume.clone(), request.uid);
    let budget = u64::from(request.bytes_max.clamp(PIECE_BYTES, 64 * PIECE_BYTES));
    with_timeout(async {
        let file = (request.path.as_str(), request.backed.clone());
        let disk = open_disk((store, dialer), &opener, file, None).await?;
        let disk_bytes = request.disk_bytes;
        if disk_bytes > disk.size_bytes() {
            return Err(Status::invalid_argument("the range exceeds the disk size"));
        }
        let through = self::through(&opener, &request.through).await?;
        if let Some(allocation) = disk.allocation() {
            allocation.read_through(request.through.iter().map(|it| it.path.clone()).collect());
        }
        let layout = if !through.is_empty() || request.backed.is_some() {
            Layout::Disk(DataMap::default())
        } else if request.snapshot_disk_bytes > 0 {
            let (file, covered) = (disk.clone(), request.snapshot_disk_bytes);
            if covered > disk_bytes || SnapshotKind::Contents.file_bytes(covered) > disk_bytes {
                return Err(Status::invalid_argument("the snapshot exceeds its file"));
            }
            Layout::Snapshot(SnapshotLayer {
                file,
                disk_bytes: covered,
            })
        } else {
            let image = path(&request.path)?;
            Layout::Disk(store.data_map(&volume, &image).await.unwrap_or_default())
        };
        let view = SnapshotView::new(through, disk.clone(), disk_bytes);
        let since = match &request.since {
            Some(file) => Some(SnapshotView::new(
                vec![open(&opener, file).await?],
                disk,
                file.disk_bytes,
            )),
            None => None,
        };
        // Find the ranges first, then read them concurrently.
        let found = async {
            match &since {
                Some(since) => changed_pieces(since, request.offset, disk_bytes, budget).await,
                None => data_pieces(&view, &layout, request.offset, disk_bytes, budget).await,
            }
        };
        let (pieces, offset) = tokio::select! {
            found = found => found?,
            refused = opener.refused() => return Err(refused),
        };
        let next = (offset < disk_bytes).then_some(offset);
        let read = pieces.into_iter().map(|(offset, length)| {
            let view = &view;
            async move {
                let data = view.read(offset, length).await.map_err(failed)?;
                Ok::<_, Status>(wire::DiskPiece {
                    offset,
                    length,
                    data: data.unwrap_or_default().into(),
                })
            }
        });
        let read = futures::stream::iter(read).buffered(IN_FLIGHT_MAX);
        let pieces = tokio::select! {
            pieces = read.try_collect() => pieces?,
            refused = opener.refused() => return Err(refused),
        };
        Ok(wire::ReadDiskReply { pieces, next })
    })
    .await
}

/// Offsets and lengths, and the offset at which the search for them ended.
type Pieces = (Vec<(u64, u32)>, u64);

/// Finds the next ranges that were written since a tracker was started.
async fn changed_pieces(
    since: &SnapshotView,
    mut offset: u64,
    disk_bytes: u64,
    budget: u64,
) -> Result<Pieces, Status> {
    let (began, mut bytes, mut pieces) = (Instant::now(), 0, Vec::new());
    while offset < disk_bytes && bytes < budget && began.elapsed() < WORK_BUDGET {
        let found = since.written_ranges(offset, PIECE_BYTES, disk_bytes).await;
        let (ranges, next) = found.map_err(failed)?;
        for (at, length) in ranges {
            if bytes >= budget {
                return Ok((pieces, at));
            }
            bytes += u64::from(length);
            pieces.push((at, length));
        }
        offset = next;
    }
    Ok((pieces, offset))
}

/// The location of a file's data, in addition to the holes that the file reports.
enum Layout {
    /// Only an image has a map that lists holes.
    Disk(DataMap),
    Snapshot(SnapshotLayer),
}

/// Finds the next ranges that may hold data.
async fn data_pieces(
    view: &SnapshotView,
    layout: &Layout,
    mut offset: u64,
    disk_bytes: u64,
    budget: u64,
) -> Result<Pieces, Status> {
    let (began, mut bytes, mut pieces) = (Instant::now(), 0, Vec::new());
    while offset < disk_bytes && began.elapsed() < WORK_BUDGET {
        let (blocks, end) = match layout {
            Layout::Snapshot(file) => file
                .search_file(offset / BLOCK_BYTES)
                .await
                .map_err(failed)?,
            Layout::Disk(map) => {
                let data = map.data_from(offset);
                if data.start >= disk_bytes {
                    return Ok((pieces, disk_bytes));
                }
                let found = view.search(data.start / BLOCK_BYTES, true).await;
                let (mut blocks, end) = found.map_err(failed)?;
                let end = end.min(data.end.div_ceil(BLOCK_BYTES));
                blocks.retain(|block| *block < end);
                (blocks, end)
            }
        };
        let runs = blocks.chunk_by(|one, next| one + 1 == *next);
        for piece in runs.flat_map(|run| run.chunks(PIECE_BYTES as usize / BLOCK_BYTES as usize)) {
            let at = piece[0] * BLOCK_BYTES;
            if bytes >= budget {
                return Ok((pieces, at));
            }
            let length = (piece.len() as u64 * BLOCK_BYTES).min(disk_bytes - at);
            bytes += length;
            pieces.push((at, length as u32));
        }
        offset = end * BLOCK_BYTES;
    }
    Ok((pieces, offset))
}

fn failed(error: impl std::fmt::Display) -> Status {
    Status::failed_precondition(error.to_string())
}

/// Opens the snapshot files that must record the blocks that a call overwrites.
async fn writers_of(
    opener: &Opener<'_>,
    files: &[wire::SnapshotFile],
    under: Token,
) -> Result<Vec<SnapshotWriter>, Status> {
    let mut kept = Vec::new();
    for file in files {
        let keeps = if file.changes_only {
            SnapshotKind::Changes
        } else {
            SnapshotKind::Contents
        };
        let opened = opener.open(&file.path, Some(under)).await?;
        kept.push(SnapshotWriter::new(
            SnapshotId(file.id),
            keeps,
            opened,
            file.disk_bytes,
        ));
    }
    Ok(kept)
}

/// Reverts the next part of a disk to a snapshot.
pub(crate) async fn revert(
    store: &Store,
    dialer: &Dialer,
    writers: &Writers,
    request: wire::RevertDiskRequest,
) -> Result<wire::RevertDiskReply, Status> {
    let to_fill = request.backed.clone().filter(|backed| backed.fill);
    if request.disk_bytes == 0 && to_fill.is_none() {
        return Err(Status::invalid_argument(
            "the snapshot does not include the disk",
        ));
    }
    let lease = writers.admit(request.lease_id, request.deadline_ns.unwrap_or(u64::MAX));
    let volume = volume(request.volume)?;
    let opener = Opener::new(store, dialer, volume.clone(), request.uid).under(lease.clone());
    let under = token(request.token)?;
    if let Some(backed) = to_fill {
        lease.delay_claims(&volume.url, path(&backed.path)?);
        let step = fill((store, dialer), &opener, (backed, under), request.offset);
        return with_timeout(lease.bound(step)).await;
    }
    with_timeout(lease.bound(async {
        let file = (request.path.as_str(), request.backed.clone());
        let disk = open_disk((store, dialer), &opener, file, Some(under)).await?;
        let kept = writers_of(&opener, &request.kept, under).await?;
        let through = self::through(&opener, &request.through).await?;
        let view = SnapshotView::new(through, disk.clone(), request.disk_bytes);
        let allocation = disk.allocation().inspect(|it| it.become_sole_writer());
        let keeping = CowDisk::new(disk, kept);
        let until = Instant::now() + WORK_BUDGET;
        let mut next = Some(request.offset);
        while let Some(offset) = next
            && Instant::now() < until
        {
            let step = async {
                if offset >= request.disk_bytes {
                    return view.clear_growth(&keeping, offset).await;
                }
                let next = view.restore_onto(&keeping, offset).await;
                next.map(|next| next.or(Some(request.disk_bytes)))
            };
            next = tokio::select! {
                next = step => next.map_err(failed)?,
                refused = opener.refused() => return Err(refused),
            };
        }
        if let Some(allocation) = allocation {
            allocation.save().await;
        }
        Ok(wire::RevertDiskReply { next })
    }))
    .await
}

/// Frees the merged part of a deleted snapshot's file, and merges more of it.
pub(crate) async fn merge(
    store: &Store,
    dialer: &Dialer,
    writers: &Writers,
    request: wire::MergeSnapshotRequest,
) -> Result<wire::MergeSnapshotReply, Status> {
    let (Some(source), Some(target)) = (&request.source, &request.target) else {
        return Err(Status::invalid_argument("a merge needs two files"));
    };
    let (disk_bytes, before) = (source.disk_bytes, request.remaining_bytes);
    let is_aligned = before == disk_bytes || before.is_multiple_of(BLOCK_BYTES);
    if target.disk_bytes > disk_bytes
        || target.id >= source.id
        || before > disk_bytes
        || !is_aligned
    {
        return Err(Status::invalid_argument(
            "a merge must target an older file of the same disk and start at a block boundary",
        ));
    }
    let volume = volume(request.volume)?;
    let (source_path, target_path) = (path(&source.path)?, path(&target.path)?);
    let lease = writers.admit(request.lease_id, request.deadline_ns);
    let opener = Opener::new(store, dialer, volume.clone(), request.uid).under(lease.clone());
    let copy = lease.bound(async {
        let (source, target) = (open(&opener, source).await?, open(&opener, target).await?);
        let needed_bytes = SnapshotKind::blocks_at(disk_bytes) + before;
        let merged_bytes = source.file.size_bytes().saturating_sub(needed_bytes);
        if merged_bytes > 0 {
            // The most recently merged blocks come first. Terabytes of holes behind them must not stall the merge.
            let discard = source.file.discard(needed_bytes, merged_bytes);
            let discarded = tokio::time::timeout(WORK_BUDGET, discard).await;
            discarded.unwrap_or(Ok(())).map_err(failed)?;
            let truncated = store.truncate(&volume, &source_path, needed_bytes).await;
            truncated.map_err(to_status)?;
        }
        let mut merge = Merge::new(source, target, before);
        let until = Instant::now() + WORK_BUDGET;
        let batches = async {
            while merge.remaining_bytes() > 0
                && merge.copied_bytes() < MERGE_BYTES_MAX
                && Instant::now() < until
            {
                merge.advance().await.map_err(failed)?;
            }
            Ok(())
        };
        let stopped = tokio::select! {
            result = batches => result.err(),
            refused = opener.refused() => Some(refused),
            full = opener.is_full() => Some(full),
        };
        match stopped {
            Some(error) if merge.remaining_bytes() == before => {
                if error.code() == Code::ResourceExhausted {
                    // A large table takes several calls, each of which must report that the volume is full.
                    let discard = merge.discard_duplicates();
                    let discarded = tokio::time::timeout(STORAGE_TIMEOUT / 2, discard).await;
                    discarded.unwrap_or(Ok(())).map_err(failed)?;
                }
                Err(error)
            }
            _ => Ok(merge.remaining_bytes()),
        }
    });
    with_timeout(async {
        let remaining_bytes = copy.await?;
        // The target may show blocks that an interrupted call has written and not flushed.
        if remaining_bytes < before {
            let committed = store.commit(&volume, &target_path).await;
            committed.map_err(to_status)?;
        }
        Ok(wire::MergeSnapshotReply { remaining_bytes })
    })
    .await
}
