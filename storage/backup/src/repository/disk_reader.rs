//! Reads any range of a disk in a backup. Checksums cover whole files, so this reader cannot verify them.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use tokio::sync::OnceCell;

use super::Repository;
use crate::qcow2::{Cluster, L2_ENTRIES, LayerReader};
use crate::{BLOCK_BYTES, BackupError, DiskBackup};

/// Each cached table takes 128 KiB.
const TABLES_MAX: usize = 128;
/// Concurrent reads, which hide the storage's latency.
const IN_FLIGHT: usize = 8;

/// Tables by their layer and index. Concurrent requests for a table share one read.
type Tables = HashMap<(usize, u64), Arc<OnceCell<Arc<Vec<Cluster>>>>>;

/// An open backup of one disk, for random access.
pub struct DiskReader {
    repository: Arc<Repository>,
    size_bytes: u64,
    /// Newest first.
    layers: Vec<LayerReader>,
    tables: Mutex<Tables>,
}

impl DiskReader {
    /// Opens the files of a disk.
    ///
    /// # Errors
    /// As for [`Repository::open`].
    pub async fn open(
        repository: Arc<Repository>,
        disk: &DiskBackup,
    ) -> Result<DiskReader, BackupError> {
        let layers = repository.open(disk).await?.into_layers();
        Ok(DiskReader {
            repository,
            size_bytes: disk.size_bytes,
            layers,
            tables: Mutex::default(),
        })
    }

    /// The disk's size.
    pub fn size_bytes(&self) -> u64 {
        self.size_bytes
    }

    /// Reads exactly `length` bytes.
    ///
    /// # Errors
    /// If the range exceeds the disk, or a file cannot be read.
    pub async fn read(&self, offset: u64, length: u64) -> Result<Bytes, BackupError> {
        let end = offset.checked_add(length);
        let end = end.filter(|end| *end <= self.size_bytes);
        let end = end.ok_or(BackupError::Range { offset, length })?;
        let blocks = offset / BLOCK_BYTES..end.div_ceil(BLOCK_BYTES);
        let reads: Vec<_> = blocks.map(|block| self.block(block)).collect();
        let blocks: Vec<Bytes> = stream::iter(reads)
            .buffered(IN_FLIGHT)
            .try_collect()
            .await?;
        let skipped = (offset % BLOCK_BYTES) as usize;
        Ok(Bytes::from(blocks.concat()).slice(skipped..skipped + length as usize))
    }

    /// Reads a whole block. Only the disk's last block may be short.
    async fn block(&self, block: u64) -> Result<Bytes, BackupError> {
        let start = block * BLOCK_BYTES;
        let length = BLOCK_BYTES.min(self.size_bytes - start);
        let mut data = Vec::new();
        // The base of a disk that has grown may be shorter.
        let layers = self.layers.iter().take_while(|it| start < it.size_bytes);
        for (number, layer) in layers.enumerate().collect::<Vec<_>>() {
            let table = self.table(number, block / L2_ENTRIES).await?;
            match table.get((block % L2_ENTRIES) as usize) {
                None | Some(Cluster::Absent) => continue,
                Some(Cluster::Zeroes) => {}
                Some(&Cluster::Compressed(frame)) => {
                    data = layer
                        .read_frames(&*self.repository.directory, &[frame])
                        .await?;
                }
                Some(&Cluster::Data(place)) => {
                    let length = length.min(layer.size_bytes - start);
                    let stored = layer.read(&*self.repository.directory, place, length);
                    data = layer.decrypt(place, stored.await?).into();
                }
            }
            break;
        }
        data.resize(length as usize, 0);
        Ok(data.into())
    }

    async fn table(&self, layer: usize, index: u64) -> Result<Arc<Vec<Cluster>>, BackupError> {
        let cell = {
            let mut tables = self.tables.lock().unwrap_or_else(PoisonError::into_inner);
            if tables.len() >= TABLES_MAX && !tables.contains_key(&(layer, index)) {
                tables.clear();
            }
            tables.entry((layer, index)).or_default().clone()
        };
        let read = async {
            let table = self.layers[layer].table(&*self.repository.directory, index);
            table.await.map(Arc::new)
        };
        cell.get_or_try_init(|| read).await.cloned()
    }
}
