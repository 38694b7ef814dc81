//! A local disk to upload: an image file, a disk of a backup, or a blank disk.

use std::sync::Arc;

use bytes::Bytes;
use proto::admin::DiskChunk;
use tokio::sync::mpsc;
use vm_backup::{DiskBackup, Repository};

use super::LocalImage;
use crate::client::CliError;

const CHUNK_BYTES: u64 = 1 << 20;
/// Chunks start at multiples of this.
const BLOCK_BYTES: u64 = 64 << 10;
/// The longest unallocated range in one chunk, so that the node hears from the client regularly.
const HOLE_BYTES_MAX: u64 = 1 << 30;

pub(crate) enum DiskSource {
    File(Arc<LocalImage>),
    Backup(Arc<Repository>, DiskBackup),
    Blank { size_bytes: u64 },
}

fn chunk(offset: u64, length: u64, data: Bytes) -> DiskChunk {
    DiskChunk {
        offset,
        length,
        data,
        end: false,
    }
}

impl DiskSource {
    pub(crate) fn size_bytes(&self) -> u64 {
        match self {
            DiskSource::File(local) => local.disk_bytes(),
            DiskSource::Backup(_, disk) => disk.size_bytes,
            DiskSource::Blank { size_bytes } => *size_bytes,
        }
    }

    /// Sends the disk from an offset on, and then the end marker, unless the disk is damaged. Returns early, without an
    /// error, if the receiver stops: the node reports why.
    pub(crate) async fn send<T>(
        &self,
        from: u64,
        to: mpsc::Sender<T>,
        wrap: impl Fn(DiskChunk) -> T,
    ) -> Result<(), CliError> {
        let sent = async |chunk| to.send(wrap(chunk)).await.is_ok();
        match self {
            DiskSource::File(local) => {
                let mut offset = from;
                while offset < local.disk_bytes() {
                    let local = local.clone();
                    let read = tokio::task::spawn_blocking(move || read(&local, offset)).await;
                    let chunk = read.map_err(std::io::Error::other)?.map_err(|error| {
                        CliError::Local(format!("cannot read the image at byte {offset}: {error}; it may be damaged or truncated"))
                    })?;
                    offset += chunk.length;
                    if !sent(chunk).await {
                        return Ok(());
                    }
                }
            }
            DiskSource::Blank { size_bytes } => {
                if from < *size_bytes && !sent(chunk(from, size_bytes - from, Bytes::new())).await {
                    return Ok(());
                }
            }
            DiskSource::Backup(repository, disk) => {
                // Always read from the start, for the checksums.
                let mut chain = repository.open(disk).await?;
                while let Some(mut extents) = repository.read_next(&mut chain).await? {
                    extents.retain(|extent| extent.offset >= from);
                    let alive = chunk(chain.position().max(from), 0, Bytes::new());
                    let alive =
                        (extents.is_empty() && alive.offset < disk.size_bytes).then_some(alive);
                    let chunks = extents
                        .into_iter()
                        .map(|it| chunk(it.offset, it.length, it.data));
                    for chunk in chunks.chain(alive) {
                        if !sent(chunk).await {
                            return Ok(());
                        }
                    }
                }
            }
        }
        let end = DiskChunk {
            end: true,
            ..DiskChunk::default()
        };
        sent(end).await;
        Ok(())
    }
}

/// The next chunk. An unallocated range is skipped without reading it.
fn read(local: &LocalImage, offset: u64) -> std::io::Result<DiskChunk> {
    let rest = (local.disk_bytes() - offset).min(HOLE_BYTES_MAX);
    let hole = match offset < local.image.size_bytes() {
        true => local.image.unallocated_bytes(offset, rest)? / BLOCK_BYTES * BLOCK_BYTES,
        false => rest,
    };
    if hole > 0 {
        return Ok(chunk(offset, hole, Bytes::new()));
    }
    let length = rest.min(CHUNK_BYTES);
    let mut data = vec![0; length as usize];
    let present = length.min(local.image.size_bytes().saturating_sub(offset));
    local.image.read(&mut data[..present as usize], offset)?;
    if data
        .chunks(4096)
        .all(|part| *part == [0; 4096][..part.len()])
    {
        data.clear();
    }
    Ok(chunk(offset, length, data.into()))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::FileExt;

    use super::*;

    #[tokio::test]
    async fn holes_and_added_space_are_sent_as_long_empty_chunks() {
        const GIB: u64 = 1 << 30;
        let file = tempfile::NamedTempFile::new().unwrap();
        file.as_file()
            .write_all_at(b"data", 4 * GIB + 70_000)
            .unwrap();
        let local = LocalImage::open(file.path()).unwrap().grow_to(10 * GIB);
        let (send, mut chunks) = mpsc::channel(100);
        let source = DiskSource::File(local.into());
        let receive = async {
            let (mut position, mut count, mut found) = (0, 0, Vec::new());
            while let Some(chunk) = chunks.recv().await.filter(|it: &DiskChunk| !it.end) {
                assert!(chunk.offset == position && position.is_multiple_of(BLOCK_BYTES));
                found.extend(
                    chunk
                        .data
                        .iter()
                        .position(|byte| *byte != 0)
                        .map(|at| position + at as u64),
                );
                (position, count) = (position + chunk.length, count + 1);
            }
            assert_eq!((position, found), (10 * GIB, vec![4 * GIB + 70_000]));
            assert!(count < 20, "{count} chunks");
        };
        tokio::join!(source.send(0, send, |chunk| chunk), receive)
            .0
            .unwrap();
    }
}
