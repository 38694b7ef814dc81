//! A local disk to upload: an image file, a disk of a backup, or a blank disk.

use std::sync::Arc;

use bytes::Bytes;
use proto::admin::DiskChunk;
use tokio::sync::mpsc;
use vm_backup::{DiskBackup, Repository};

use super::LocalImage;
use crate::client::CliError;

/// Chunks start at multiples of this, and blocks of zeroes are not sent.
const BLOCK_BYTES: usize = 64 << 10;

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
    /// Counts the data of each disk for the server's space check. That reads them, so the result is empty if there is
    /// clearly room.
    pub(crate) async fn data_bytes(
        disks: &[DiskSource],
        connection: &mut crate::client::Connection,
        volume: &str,
    ) -> Result<Vec<u64>, CliError> {
        let volumes = connection
            .api
            .volume_list(proto::admin::VolumeListRequest::default())
            .await?
            .into_inner()
            .volumes;
        let total_bytes: u64 = disks.iter().map(DiskSource::size_bytes).sum();
        if volumes
            .iter()
            .any(|it| it.name == volume && total_bytes + it.size_bytes / 10 < it.free_bytes)
        {
            return Ok(Vec::new());
        }
        let mut counts = Vec::new();
        for disk in disks {
            counts.push(match disk {
                DiskSource::File(local) => {
                    let local = local.clone();
                    host_util::spawn_blocking(move || count_data(&local))
                        .await
                        .map_err(CliError::local)?
                        .unwrap_or(0)
                }
                _ => 0,
            });
        }
        Ok(counts)
    }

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
                    let read = host_util::spawn_blocking(move || read(&local, offset)).await;
                    let chunks = read.map_err(std::io::Error::other)?.map_err(|error| {
                        CliError::Local(format!("cannot read the image at byte {offset}: {error}; it may be damaged or truncated"))
                    })?;
                    for chunk in chunks {
                        offset += chunk.length;
                        if !sent(chunk).await {
                            return Ok(());
                        }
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

/// The next consecutive chunks. An unallocated range is skipped without reading it.
fn read(local: &LocalImage, offset: u64) -> std::io::Result<Vec<DiskChunk>> {
    static ZEROES: [u8; BLOCK_BYTES] = [0; BLOCK_BYTES];
    let hole = |end: u64| chunk(offset, end - offset, Bytes::new());
    let range = local.image.next_data(offset)?;
    let is_last = range.end == local.image.size_bytes();
    if range.is_empty() {
        return Ok(vec![if is_last {
            hole(local.disk_bytes())
        } else {
            hole(range.end)
        }]);
    }
    // The disk may be longer than the image.
    let end = range.end.next_multiple_of(BLOCK_BYTES as u64);
    let mut data = vec![0; (end.min(local.disk_bytes()) - range.start) as usize];
    let present = (range.end - range.start) as usize;
    local.image.read(&mut data[..present], range.start)?;

    let mut data = Bytes::from(data);
    let blocks = data.chunks(BLOCK_BYTES);
    let is_zero: Vec<bool> = blocks.map(|it| *it == ZEROES[..it.len()]).collect();
    let mut chunks = Vec::from_iter((range.start > offset).then(|| hole(range.start)));
    let mut at = range.start;
    for run in is_zero.chunk_by(bool::eq) {
        let part = data.split_to(data.len().min(run.len() * BLOCK_BYTES));
        let length = part.len() as u64;
        chunks.push(chunk(at, length, if run[0] { Bytes::new() } else { part }));
        at += length;
    }
    Ok(chunks)
}

fn count_data(local: &LocalImage) -> std::io::Result<u64> {
    let (mut offset, mut bytes) = (0, 0);
    while offset < local.image.size_bytes() {
        for chunk in read(local, offset)? {
            (offset, bytes) = (chunk.offset + chunk.length, bytes + chunk.data.len() as u64);
        }
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::FileExt;

    use super::*;

    #[test]
    fn allocated_blocks_of_zeroes_are_not_sent() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let mut contents = vec![0; 5 * BLOCK_BYTES + 100];
        (contents[BLOCK_BYTES], contents[5 * BLOCK_BYTES + 99]) = (0xff, 0xff);
        std::fs::write(&file, contents).unwrap();
        let chunks = read(&LocalImage::open(file.path()).unwrap(), 0).unwrap();
        let sent = chunks.iter().filter(|it| !it.data.is_empty());
        let sent: Vec<_> = sent.map(|it| (it.offset as usize, it.data.len())).collect();
        assert_eq!(sent, [(BLOCK_BYTES, BLOCK_BYTES), (5 * BLOCK_BYTES, 512)]);
    }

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
                assert!(chunk.offset == position && position.is_multiple_of(BLOCK_BYTES as u64));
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
