//! Fills one target file of an operation, with checkpoints from which another attempt resumes.

use std::io;
use std::time::{Duration, Instant};

use cluster_model::VolumeId;
use cluster_model::operations::Report;
use host_util::failpoint;
use tokio::sync::mpsc;

use super::attempt::{files_of, uid_of};
use super::{Attempt, Fault, Source};

/// The file is flushed and its checkpoint recorded after this long or this much data, whichever comes first.
const CHECKPOINT_EVERY: Duration = Duration::from_secs(5);
const CHECKPOINT_BYTES: u64 = 1 << 30;

/// Chunks that wait for slow storage.
const QUEUED_MAX: usize = 4;

/// A full volume is worth another attempt as long as its trash can make room.
fn write_fault(attempt: &Attempt, volume: VolumeId, error: io::Error) -> Fault {
    let state = attempt.member.state();
    let mut unused = state
        .leftovers
        .values()
        .filter(|file| file.volume == volume);
    let frees_space = unused.any(|file| file.trash.is_some() || !file.keep);
    match error.kind() == io::ErrorKind::StorageFull && frees_space {
        true => Fault::Transient(error.to_string()),
        false => error.into(),
    }
}

/// Writes the source into the file with that index, and marks the file complete.
pub(crate) async fn fill(attempt: &Attempt, index: usize, mut source: Source) -> Result<(), Fault> {
    let operation = attempt.current()?;
    let file = operation.files.get(index).ok_or_else(Fault::superseded)?;
    let before_bytes: u64 = operation.files[..index]
        .iter()
        .map(|it| it.size_bytes)
        .sum();
    let (files, uid) = (
        files_of(&attempt.member, file.volume)?,
        uid_of(&attempt.member),
    );
    if file.checkpoint == 0 {
        files
            .create_disk(&file.path, file.size_bytes, file.token)
            .await?;
    }
    let mut position = 0;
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
                let end = extent.offset.saturating_add(extent.length);
                let has_its_length = extent.data.len() as u64 == extent.length;
                if extent.offset < position
                    || end > file.size_bytes
                    || !(has_its_length || extent.data.is_empty())
                {
                    let (offset, length) = (extent.offset, extent.length);
                    return Err(vm_backup::BackupError::Range { offset, length }.into());
                }
                sent_bytes += extent.data.len() as u64;
                if !extent.data.is_empty() && send.send((extent.offset, extent.data)).await.is_err()
                {
                    break;
                }
                position = end;
                attempt.set_progress(before_bytes + position);
            }
            Ok::<_, Fault>(false)
        };
        // Both run to their end, so no write is in flight when this returns.
        let write = files.write_disk((&file.path, file.token), uid, chunks);
        let (fed, written) = tokio::join!(feed, write);
        written.map_err(|error| write_fault(attempt, file.volume, error))?;
        let checkpoint = Report::Checkpoint {
            file: index as u32,
            offset: position,
            complete: matches!(fed, Ok(true)),
        };
        attempt.report(checkpoint).await?;
        if fed? {
            failpoint::reach("operation.after_disk").await?;
            return Ok(());
        }
    }
}
