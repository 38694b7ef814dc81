//! The `Files` gRPC service: private files on volumes, and bulk writes into new disks.

use bytes::Bytes;
use futures::stream::FuturesUnordered;
use futures::{Stream, StreamExt, TryStreamExt};
use proto::broker as wire;
use proto::broker::files_server::{Files, FilesServer};
use proto::broker::write_file_request::Part;
use storage_disk::dialer::Dialer;
use storage_disk::disk::{DataRanges, Disk};
use storage_disk::store::files::{PrivatePath, PrivatePathError, READ_BYTES_MAX};
use storage_disk::store::{Store, VolumeRef};
use tonic::{Request, Response, Status, Streaming};

use crate::opener::Opener;
use crate::parse::{path, to_status, token, volume};

/// Chunks that are written to a disk concurrently.
const IN_FLIGHT: usize = 8;

/// A flush is started after this much data, so that write-back overlaps the transfer.
const FLUSH_BYTES: usize = 32 << 20;

pub(crate) struct FileService {
    /// Separate from the store that claims disks, so that bulk data never delays a claim.
    store: Store,
    dialer: Dialer,
}

pub(crate) fn service(dialer: Dialer) -> FilesServer<FileService> {
    let store = Store::new(dialer.clone());
    FilesServer::new(FileService { store, dialer })
        .max_decoding_message_size(2 * READ_BYTES_MAX as usize)
}

fn invalid(error: PrivatePathError) -> Status {
    Status::invalid_argument(error.to_string())
}

pub(crate) fn private(file: wire::File) -> Result<(VolumeRef, PrivatePath), Status> {
    let path = PrivatePath::parse(&file.path).map_err(invalid)?;
    Ok((volume(file.volume)?, path))
}

fn private_file(file: Option<wire::File>) -> Result<(VolumeRef, PrivatePath), Status> {
    let (volume, path) = private(file.unwrap_or_default())?;
    if path.has_parent() {
        Ok((volume, path))
    } else {
        Err(Status::invalid_argument(format!("`{path}` is reserved")))
    }
}

#[tonic::async_trait]
impl Files for FileService {
    async fn list(
        &self,
        request: Request<wire::File>,
    ) -> Result<Response<wire::ListFilesReply>, Status> {
        let (volume, directory) = private(request.into_inner())?;
        let files = self.store.list_versions(&volume, &directory).await;
        let files = files.map_err(to_status)?.into_iter();
        let entries = files.map(|(name, size_bytes, version)| wire::FileEntry {
            name,
            size_bytes,
            version,
        });
        Ok(Response::new(wire::ListFilesReply {
            entries: entries.collect(),
        }))
    }

    async fn read(
        &self,
        request: Request<wire::ReadFileRequest>,
    ) -> Result<Response<wire::FileChunk>, Status> {
        let wire::ReadFileRequest {
            file,
            offset,
            length,
        } = request.into_inner();
        let (volume, path) = private_file(file)?;
        let data = self.store.read_file(&volume, &path, offset, length).await;
        let data = data.map_err(to_status)?;
        Ok(Response::new(wire::FileChunk { offset, data }))
    }

    async fn write(
        &self,
        request: Request<Streaming<wire::WriteFileRequest>>,
    ) -> Result<Response<wire::FileReply>, Status> {
        let mut input = request.into_inner();
        let target = input.message().await?.and_then(|first| first.part);
        let mut broken = None;
        let chunks = input.scan(&mut broken, |broken, message| {
            let chunk = match message.map(|message| message.part) {
                Ok(Some(Part::Chunk(chunk))) => Ok((chunk.offset, chunk.data)),
                Ok(_) => Err(Status::invalid_argument("expected a chunk")),
                Err(status) => Err(status),
            };
            std::future::ready(chunk.map_err(|status| **broken = Some(status)).ok())
        });
        match target {
            Some(Part::File(file)) => {
                let (volume, path) = private_file(Some(file))?;
                let written = self.store.write_file(&volume, &path, chunks).await;
                written.map_err(to_status)?;
            }
            Some(Part::Disk(disk)) => self.write_disk(disk, chunks).await?,
            Some(Part::Chunk(_)) | None => {
                return Err(Status::invalid_argument("expected the target"));
            }
        }
        broken.map_or(Ok(Response::new(wire::FileReply {})), Err)
    }

    async fn save_allocation(
        &self,
        request: Request<wire::SaveAllocationRequest>,
    ) -> Result<Response<wire::FileReply>, Status> {
        let request = request.into_inner();
        let file = request.file.unwrap_or_default();
        let (volume, path, token) = (
            volume(file.volume)?,
            path(&file.path)?,
            token(request.token)?,
        );
        let ranges = DataRanges::decode(&request.ranges);
        let ranges = ranges.ok_or_else(|| Status::invalid_argument("the ranges are malformed"))?;
        self.store
            .save_allocation(&volume, &path, token, ranges, request.deadline_ns)
            .await;
        Ok(Response::new(wire::FileReply {}))
    }

    async fn rename(
        &self,
        request: Request<wire::RenameFileRequest>,
    ) -> Result<Response<wire::FileReply>, Status> {
        let request = request.into_inner();
        let (volume, from) = private_file(request.file)?;
        let to = from.sibling(&request.new_name).map_err(invalid)?;
        let renamed = self.store.rename_file(&volume, &from, &to).await;
        renamed.map_err(to_status)?;
        Ok(Response::new(wire::FileReply {}))
    }

    async fn remove(
        &self,
        request: Request<wire::File>,
    ) -> Result<Response<wire::FileReply>, Status> {
        let (volume, path) = private_file(Some(request.into_inner()))?;
        let removed = self.store.remove_file(&volume, &path).await;
        removed.map_err(to_status)?;
        Ok(Response::new(wire::FileReply {}))
    }
}

impl FileService {
    async fn write_disk(
        &self,
        disk: wire::OpenedDisk,
        chunks: impl Stream<Item = (u64, Bytes)> + Unpin,
    ) -> Result<(), Status> {
        let file = disk.file.unwrap_or_default();
        let opener = Opener::new(&self.store, &self.dialer, volume(file.volume)?, disk.uid);
        let opened = opener.open(&file.path, Some(token(disk.token)?)).await?;
        tokio::select! {
            written = write_chunks(&*opened, chunks) => {
                written.map_err(|error| Status::failed_precondition(error.to_string()))
            }
            refused = opener.refused() => Err(refused),
            full = opener.is_full() => Err(full),
        }
    }
}

/// Writes the chunks concurrently, and flushes the disk.
pub(crate) async fn write_chunks(
    disk: &dyn Disk,
    mut chunks: impl Stream<Item = (u64, Bytes)> + Unpin,
) -> Result<(), storage_disk::disk::DiskError> {
    let (mut in_flight, mut flushing) = (FuturesUnordered::new(), FuturesUnordered::new());
    let mut dirty_bytes = 0;
    loop {
        tokio::select! {
            chunk = chunks.next(), if in_flight.len() < IN_FLIGHT => match chunk {
                Some((offset, data)) => {
                    dirty_bytes += data.len();
                    in_flight.push(disk.write(offset, data));
                }
                None => break,
            },
            written = in_flight.try_next(), if !in_flight.is_empty() => { written?; }
            flushed = flushing.try_next(), if !flushing.is_empty() => { flushed?; }
        }
        if dirty_bytes >= FLUSH_BYTES && flushing.is_empty() {
            dirty_bytes = 0;
            flushing.push(disk.flush());
        }
    }
    in_flight.extend(flushing);
    while in_flight.try_next().await?.is_some() {}
    disk.flush().await
}
