//! A local disk to upload: an image file, or a disk of a backup.

use std::sync::Arc;

use bytes::Bytes;
use proto::admin::DiskChunk;
use tokio::sync::mpsc;
use vm_backup::{DiskBackup, Repository};

use super::Local;
use crate::client::CliError;

/// How much of an image file is read and sent at a time.
const CHUNK_BYTES: u64 = 1 << 20;

pub(crate) enum DiskSource {
    File(Arc<Local>),
    Backup(Arc<Repository>, DiskBackup),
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
                for offset in (from..self.size_bytes()).step_by(CHUNK_BYTES as usize) {
                    let local = local.clone();
                    let read = tokio::task::spawn_blocking(move || read(&local, offset)).await;
                    if !sent(read.map_err(std::io::Error::other)??).await {
                        return Ok(());
                    }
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

fn read(local: &Local, offset: u64) -> std::io::Result<DiskChunk> {
    let length = (local.disk_bytes() - offset).min(CHUNK_BYTES);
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
