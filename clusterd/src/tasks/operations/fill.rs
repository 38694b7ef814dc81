//! Fills one target file of an operation, with checkpoints from which another attempt resumes.

use std::time::{Duration, Instant};

use cluster_model::operations::Task;
use storage_disk::disk::DataRanges;
use tokio::sync::mpsc;

use super::target::Target;
use super::{Attempt, Fault, Source, broker_copy, source};

/// The file is flushed and its checkpoint recorded after this long or this much data, whichever comes first.
const CHECKPOINT_EVERY: Duration = Duration::from_secs(5);
const CHECKPOINT_BYTES: u64 = 1 << 30;

/// Chunks that wait for slow storage.
const QUEUED_MAX: usize = 4;

/// Writes a client's upload into the file with that index, and marks the file complete.
pub(crate) async fn fill(attempt: &Attempt, index: usize, upload: Source) -> Result<(), Fault> {
    let target = Target::open(attempt, index).await?;
    let is_image = matches!(
        attempt.operation.task,
        Task::ImportImage { .. } | Task::CreateImage { .. }
    );
    if is_image {
        return broker_copy::fill_image(&target, upload).await;
    }
    write(&target, upload).await
}

/// Copies the operation's source into the file with that index, and marks the file complete.
pub(super) async fn copy(attempt: &Attempt, index: usize) -> Result<(), Fault> {
    let target = Target::open(attempt, index).await?;
    if broker_copy::restore(&target).await?.is_some() {
        return Ok(());
    }
    let source = source::open(attempt, index, None, target.file.checkpoint);
    write(&target, source).await
}

/// Passes the data to the broker, in one call for each checkpoint.
async fn write(target: &Target<'_>, mut source: Source) -> Result<(), Fault> {
    let mut position = 0;
    // Beyond the checkpoint, other attempts write only the same data as this one.
    let mut ranges = DataRanges::before(target.file.checkpoint);
    loop {
        let (send, chunks) = mpsc::channel(QUEUED_MAX);
        let feed = async {
            let (send, began, mut sent_bytes) = (send, Instant::now(), 0);
            while began.elapsed() < CHECKPOINT_EVERY && sent_bytes < CHECKPOINT_BYTES {
                let next = tokio::select! {
                    next = source.next() => next?,
                    () = send.closed() => break,
                };
                let Some(extent) = next else {
                    return Ok(true);
                };
                let end = target.check(&extent, position)?;
                sent_bytes += extent.data.len() as u64;
                ranges.insert(extent.offset, extent.data.len() as u64);
                if !extent.data.is_empty() && send.send((extent.offset, extent.data)).await.is_err()
                {
                    break;
                }
                position = end;
                target.set_progress(position);
            }
            Ok::<_, Fault>(false)
        };
        // Both run to their end, so no write is in flight when this returns.
        let file = (target.file.path.as_str(), target.file.token);
        let write = target.volume.write_disk(file, target.uid, chunks);
        let (fed, written) = tokio::join!(feed, write);
        written.map_err(|error| target.write_fault(error))?;
        if matches!(fed, Ok(true)) {
            let deadline_ns = target.attempt.member.lease.view().deadline_ns;
            target.attempt.current()?;
            target
                .volume
                .save_allocation(file, &ranges, deadline_ns)
                .await;
        }
        target.checkpoint(position, matches!(fed, Ok(true))).await?;
        if fed? {
            return Ok(());
        }
    }
}
