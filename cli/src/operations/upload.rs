//! Sends local disks to a restore or an import, and resumes from the last checkpoint after a failure.

use proto::admin::{DiskChunk, OperationUploadRequest, OperationView};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use super::{is_transient, progress_bar, reconnect, run_client_part, watch};
use crate::Context;
use crate::client::{CliError, Connection};
use crate::upload::DiskSource;

/// Chunks that are read ahead.
const READ_AHEAD: usize = 4;

/// Uploads the disks, and waits until the operation has succeeded.
pub(crate) async fn upload(
    c: &Context,
    connection: &mut Connection,
    started: OperationView,
    disks: &[DiskSource],
) -> Result<OperationView, CliError> {
    let has_progress = next_disk(&started).is_some_and(|position| position != (0, 0));
    if has_progress && super::is_open(&started) {
        eprintln!("resuming {}", started.id);
    }
    let send = async |connection: &mut Connection| {
        send_disks(connection, &started, disks, |_| false).await
    };
    run_client_part(c, connection, &started, send).await
}

/// Uploads the disks, and waits until the operation has succeeded or satisfies the condition.
pub(crate) async fn send_disks(
    connection: &mut Connection,
    started: &OperationView,
    disks: &[DiskSource],
    condition: fn(&OperationView) -> bool,
) -> Result<OperationView, CliError> {
    loop {
        let is_ready = |it: &OperationView| next_disk(it).is_some() || condition(it);
        let operation = watch(connection, started.clone(), is_ready).await?;
        let Some((number, offset)) = next_disk(&operation) else {
            return Ok(operation);
        };
        match send_disk(connection, &operation, disks, (number, offset)).await {
            Err(error) if is_transient(&error) => reconnect(connection).await?,
            sent => sent?,
        }
    }
}

/// The first incomplete disk, and its checkpoint.
fn next_disk(operation: &OperationView) -> Option<(usize, u64)> {
    let mut uploads = operation.transfer.as_ref()?.uploads.iter().enumerate();
    let (number, upload) = uploads.find(|(_, upload)| !upload.complete)?;
    Some((number, upload.checkpoint))
}

async fn send_disk(
    connection: &mut Connection,
    operation: &OperationView,
    disks: &[DiskSource],
    (number, offset): (usize, u64),
) -> Result<(), CliError> {
    let disk = disks.get(number);
    let disk = disk.ok_or_else(|| CliError::local("the operation expects other disks"))?;
    let (send, requests) = mpsc::channel(READ_AHEAD);
    let _ = send.try_send(OperationUploadRequest {
        id: operation.id.clone(),
        disk: number as u32,
        offset,
        chunk: None,
    });
    let bar = progress_bar(operation);
    let before_bytes: u64 = disks[..number].iter().map(DiskSource::size_bytes).sum();
    let wrap = |chunk: DiskChunk| {
        bar.set_position(
            bar.position()
                .max(before_bytes + chunk.offset + chunk.length),
        );
        OperationUploadRequest {
            chunk: Some(chunk),
            ..OperationUploadRequest::default()
        }
    };
    let call = connection
        .operations
        .operation_upload(ReceiverStream::new(requests));
    let call = async { Ok::<_, CliError>(call.await?) };
    tokio::try_join!(biased; disk.send(offset, send, wrap), call).map(drop)
}
