//! Creates an image from a request body.
//!
//! Raw and ISO data goes straight to the volume. A qcow2 file needs random access, so it is stored on this node first.

use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, BodyDataStream};
use axum::http::request::Parts;
use axum::http::{StatusCode, header};
use axum::response::Response;
use bytes::{Bytes, BytesMut};
use disk_image::{Defect, DiskImage, signature};
use futures::StreamExt;
use prost::Message;
use proto::admin::{ImageKind, ImagePart, ImageProgress};
use tokio::io::AsyncWriteExt;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use super::endpoint::Endpoint;
use super::request::Parsed;
use crate::caller::Caller;
use crate::error::ApiError;
use crate::spool::Spool;
use crate::{grpc, headers};

/// The unit in which zeroes are skipped. `ImagePut` requires whole blocks.
const BLOCK_BYTES: usize = 64 << 10;
/// The data that is read at once.
const CHUNK_BYTES: usize = 1 << 20;
/// Parts that wait for the volume.
const QUEUE: usize = 4;
/// The longest pause in an upload.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// A request body, read in chunks.
struct Source {
    stream: BodyDataStream,
    buffer: BytesMut,
    length: u64,
}

impl Source {
    /// Buffers a whole chunk, or the rest of the body. The HTTP server reports a body that is shorter than announced.
    async fn fill(&mut self) -> Result<(), ApiError> {
        while self.buffer.len() < CHUNK_BYTES {
            match tokio::time::timeout(IDLE_TIMEOUT, self.stream.next()).await {
                Ok(Some(Ok(data))) => self.buffer.extend_from_slice(&data),
                Ok(None) => break,
                Ok(Some(Err(_))) | Err(_) => {
                    return Err(ApiError::invalid("the upload ended early"));
                }
            }
        }
        Ok(())
    }

    async fn next(&mut self) -> Result<Option<Bytes>, ApiError> {
        self.fill().await?;
        let chunk = self.buffer.split_to(self.buffer.len().min(CHUNK_BYTES));
        Ok((!chunk.is_empty()).then(|| chunk.freeze()))
    }
}

pub async fn image(
    spool: &Spool,
    caller: Caller,
    endpoint: &Endpoint,
    parsed: &Parsed,
    request: &Parts,
    body: Body,
) -> Result<Response, ApiError> {
    let length = headers::text(&request.headers, header::CONTENT_LENGTH);
    let length = length.and_then(|text| text.parse().ok()).ok_or_else(|| {
        let message = "an upload needs a Content-Length header";
        ApiError::new(StatusCode::LENGTH_REQUIRED, "E-INVALID", message)
    })?;
    let mut source = Source {
        stream: body.into_data_stream(),
        buffer: BytesMut::new(),
        length,
    };
    let first = ImagePart::decode(&*parsed.message.encode_to_vec()).map_err(ApiError::internal)?;
    let kind = first
        .begins
        .as_ref()
        .map_or(ImageKind::Disk, |begins| begins.kind());
    let (parts, queue) = mpsc::channel(QUEUE);
    // The call is authorized before it reads its first message, and so before the file is examined.
    let call = async {
        let input = ReceiverStream::new(queue).map(|part: ImagePart| part.encode_to_vec().into());
        let replies = caller
            .client
            .open(&endpoint.grpc_path, input.boxed())
            .await?;
        grpc::last(&mut replies.into_inner()).await
    };
    let feed = async {
        source.fill().await?;
        let (size_bytes, is_stored) = examine(&source.buffer, length, kind)?;
        let mut first = first;
        if let Some(begins) = &mut first.begins {
            begins.size_bytes = size_bytes;
        }
        send(&parts, first).await;
        if is_stored {
            send_stored(spool, source, kind, &parts).await?
        } else {
            let (mut offset, mut tail) = (0, Vec::new());
            while let Some(chunk) = source.next().await? {
                send_chunk(&parts, offset, &chunk).await;
                offset += chunk.len() as u64;
                tail.extend_from_slice(&chunk[chunk.len().saturating_sub(signature::TAIL_BYTES)..]);
                tail.drain(..tail.len().saturating_sub(signature::TAIL_BYTES));
            }
            signature::check_upload_end(&tail).map_err(unusable)?;
        }
        send(
            &parts,
            ImagePart {
                end: true,
                ..ImagePart::default()
            },
        )
        .await;
        std::future::pending().await
    };
    let last = tokio::select! {
        biased;
        last = call => last?,
        failure = feed => return failure,
        ended = caller.ended() => return Err(ended.unwrap_or_else(|| tonic::Status::unavailable("this node is stopping").into())),
    };
    let image = ImageProgress::decode(last)
        .map_err(ApiError::internal)?
        .image;
    let image = image.ok_or_else(|| ApiError::internal("the upload ended without an image"))?;
    let json = super::typed_json("ImageView", &image)?.to_string();
    Ok(crate::body::json_response(json.into_bytes(), false))
}

/// Returns the size of the image, and whether the file must be stored to be read.
pub(crate) fn examine(head: &[u8], length: u64, kind: ImageKind) -> Result<(u64, bool), ApiError> {
    let start = &head[..head.len().min(signature::HEAD_BYTES)];
    signature::check_upload(start, length).map_err(unusable)?;
    if let Some(format) = signature::foreign_format(start) {
        return Err(refused(&format!(
            "has the format {format}; upload a raw, qcow2 or ISO file, or use: clusterctl image import"
        )));
    }
    let qcow2 = signature::qcow2_header(head);
    if qcow2.is_some_and(|header| header.needs_other_files) {
        return Err(refused(
            "refers to a backing or data file; make it standalone: qemu-img convert -O qcow2",
        ));
    }
    if kind == ImageKind::Iso {
        signature::check_iso(head).map_err(refused)?;
        signature::check_iso_length(head, length).map_err(refused)?;
    }
    let size = qcow2.map_or(length, |header| header.size_bytes);
    let size = size.max(BLOCK_BYTES as u64).checked_next_multiple_of(512);
    let size = size.ok_or_else(|| refused("is too large"))?;
    Ok((size, qcow2.is_some() || kind == ImageKind::Firmware))
}

fn unusable(defect: Defect) -> ApiError {
    refused(&defect.to_string())
}

fn refused(predicate: &str) -> ApiError {
    ApiError::new(
        StatusCode::BAD_REQUEST,
        "E-IMAGE",
        format!("the file {predicate}"),
    )
}

async fn send_stored(
    spool: &Spool,
    mut source: Source,
    kind: ImageKind,
    parts: &mpsc::Sender<ImagePart>,
) -> Result<(), ApiError> {
    // A full queue drains only once the call has accepted the image, so nothing is stored for a refused one.
    for _ in 0..=QUEUE {
        send(parts, ImagePart::default()).await;
    }
    let _slot = spool.slot.try_acquire().map_err(|_| {
        ApiError::busy("this node is converting another upload; try again, or use another node")
    })?;
    let stored = spool.create(source.length)?;
    let mut file = tokio::fs::File::from_std(stored.reopen().map_err(ApiError::internal)?);
    while let Some(chunk) = source.next().await? {
        file.write_all(&chunk).await.map_err(ApiError::internal)?;
        // A part without data keeps the call alive.
        send(parts, ImagePart::default()).await;
    }
    file.flush().await.map_err(ApiError::internal)?;
    let damaged = |cause: &dyn std::fmt::Display| refused(&format!("cannot be read: {cause}"));
    let path = stored.path().to_owned();
    let image = blocking(move || DiskImage::open(&path))
        .await?
        .map_err(|error| match error {
            disk_image::ImageError::Read { source, .. } => damaged(&source),
            disk_image::ImageError::Unusable { defect, .. } => unusable(defect),
            _ => refused("is not a disk image"),
        })?;
    if kind == ImageKind::Firmware {
        image.check_firmware().map_err(refused)?;
    }
    let (disk_bytes, image) = (image.size_bytes(), Arc::new(image));
    let mut offset = 0;
    while offset < disk_bytes {
        let image = image.clone();
        let read = blocking(move || {
            let range = image.next_data(offset)?;
            let mut chunk = vec![0; (range.end - range.start) as usize];
            if !chunk.is_empty() {
                image.read(&mut chunk, range.start)?;
            }
            std::io::Result::Ok((range, chunk))
        });
        let (range, chunk) = read.await?.map_err(|error| damaged(&error))?;
        // The end of the disk need not be a block boundary, so a hole there is left to the end marker.
        if range.start < disk_bytes {
            send_chunk(parts, range.start, &chunk).await;
        }
        offset = range.end;
    }
    Ok(())
}

async fn blocking<T: Send + 'static>(
    read: impl FnOnce() -> T + Send + 'static,
) -> Result<T, ApiError> {
    host_util::spawn_blocking(read)
        .await
        .map_err(|_| refused("is damaged"))
}

/// Sends the blocks of a chunk that are not all zeroes, or else an empty part that keeps the call alive.
async fn send_chunk(parts: &mpsc::Sender<ImagePart>, offset: u64, chunk: &[u8]) {
    let mut runs = data_runs(offset, chunk);
    if runs.is_empty() {
        runs.push((offset, Vec::new()));
    }
    for (offset, data) in runs {
        let part = ImagePart {
            offset,
            data,
            ..ImagePart::default()
        };
        send(parts, part).await;
    }
}

/// Splits the chunk at `offset` into runs of blocks that are not all zeroes, each with its offset.
pub(crate) fn data_runs(offset: u64, chunk: &[u8]) -> Vec<(u64, Vec<u8>)> {
    static ZEROES: [u8; BLOCK_BYTES] = [0; BLOCK_BYTES];
    let mut runs: Vec<(u64, Vec<u8>)> = Vec::new();
    let blocks = chunk.chunks(BLOCK_BYTES);
    for (block, at) in blocks.zip((offset..).step_by(BLOCK_BYTES)) {
        match runs.last_mut() {
            _ if *block == ZEROES[..block.len()] => {}
            Some((start, data)) if *start + data.len() as u64 == at => {
                data.extend_from_slice(block)
            }
            _ => runs.push((at, block.to_vec())),
        }
    }
    // The image ends with a whole sector, and is at least one block long.
    if let Some((start, data)) = runs.last_mut() {
        let end = (*start + data.len() as u64).max(BLOCK_BYTES as u64);
        data.resize((end.next_multiple_of(512) - *start) as usize, 0);
    }
    runs
}

/// Queues a part. If the call has ended, this waits to be dropped, because the call's own result has the reason.
async fn send(parts: &mpsc::Sender<ImagePart>, part: ImagePart) {
    if parts.send(part).await.is_err() {
        std::future::pending::<()>().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_disks_that_the_node_can_read_are_accepted() {
        let qcow2_with = |at: usize, value: u8| {
            let mut head = vec![0; 512];
            head[..4].copy_from_slice(b"QFI\xfb");
            (head[7], head[23]) = (3, 16);
            head[at] = value;
            head
        };
        let (plain, encrypted, zstd) = (qcow2_with(35, 0), qcow2_with(35, 2), qcow2_with(79, 8));
        let is_accepted = |file: &[u8]| examine(file, file.len() as u64, ImageKind::Disk).is_ok();
        assert!(is_accepted(&plain) && is_accepted(&[7; 1000]));
        for file in [&b""[..], b"<html>", b"COWD\0", b"QED\0", &encrypted, &zstd] {
            assert!(!is_accepted(file), "{file:?}");
        }
    }
}
