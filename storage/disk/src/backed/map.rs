//! The block map of a backed disk: one bit for each 64 KiB of the image, which is set once the disk's file has the block.
//!
//! Bit `n % 8` of byte `n / 8` belongs to block `n`. Bits are never cleared, so a torn write of the map is harmless.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use futures::future::join_all;
use host_util::lock::MutexExt;

use crate::disk::{Disk, DiskError};
use crate::snapshot::BLOCK_BYTES;

/// The unit in which the map is read and written. A page covers 2 GiB, so the map of 1 TiB takes 2 MiB of memory.
const PAGE_BYTES: u64 = 4096;
pub(super) const PAGE_BLOCKS: u64 = PAGE_BYTES * 8;

/// Returns the size of the whole pages that an image needs.
pub(super) fn needed_bytes(image_bytes: u64) -> u64 {
    image_bytes.div_ceil(BLOCK_BYTES * PAGE_BLOCKS) * PAGE_BYTES
}

/// Builds a new map in which only the blocks that overlap `data` are missing.
pub(crate) fn initial_map(image_bytes: u64, data: &[Range<u64>]) -> Bytes {
    let mut bits = vec![u8::MAX; needed_bytes(image_bytes) as usize];
    for range in data {
        for block in range.start / BLOCK_BYTES..range.end.min(image_bytes).div_ceil(BLOCK_BYTES) {
            bits[(block / 8) as usize] &= !(1 << (block % 8));
        }
    }
    bits.into()
}

/// A map's file, and the pages that have been read from it.
pub(super) struct BlockMap {
    pub(super) file: Arc<dyn Disk>,
    is_owner: bool,
    cache: Mutex<Cache>,
    /// Saves never overlap, so an older version of a page cannot arrive after a newer one.
    saving: tokio::sync::Mutex<()>,
}

#[derive(Default)]
struct Cache {
    pages: BTreeMap<u64, Page>,
    /// A page that was read in an earlier epoch is read again.
    epoch: u64,
    /// Counts changes.
    version: u64,
    /// The newest version that is durable.
    saved: u64,
}

struct Page {
    bits: Vec<u8>,
    epoch: u64,
    /// The version of its last change.
    version: u64,
}

/// Returns the byte within its page, and the mask, of a block's bit.
fn position(block: u64) -> (usize, u8) {
    ((block % PAGE_BLOCKS / 8) as usize, 1 << (block % 8))
}

/// Splits blocks by the page that holds them.
fn by_page(blocks: Range<u64>) -> impl Iterator<Item = (u64, Range<u64>)> {
    let pages = blocks.start / PAGE_BLOCKS..blocks.end.div_ceil(PAGE_BLOCKS);
    let parts = pages.map(move |page| {
        let first = page * PAGE_BLOCKS;
        let part = blocks.start.max(first)..blocks.end.min(first + PAGE_BLOCKS);
        (page, part)
    });
    parts.filter(|(_, part)| !part.is_empty())
}

impl BlockMap {
    pub(super) fn new(file: Arc<dyn Disk>, is_owner: bool) -> BlockMap {
        BlockMap {
            file,
            is_owner,
            cache: Mutex::default(),
            saving: tokio::sync::Mutex::default(),
        }
    }

    /// Stops trusting the cached zero bits. A migration's source may have set them since they were read.
    pub(super) fn expire_pages(&self) {
        self.cache.locked().epoch += 1;
    }

    async fn load(&self, number: u64) -> Result<(), DiskError> {
        loop {
            let epoch = {
                let cache = self.cache.locked();
                match cache.pages.get(&number) {
                    Some(page) if page.epoch == cache.epoch => return Ok(()),
                    _ => cache.epoch,
                }
            };
            let offset = number * PAGE_BYTES;
            let stored = self.file.read(offset, PAGE_BYTES as u32).await?;
            if self.is_owner {
                // A former monitor may have left bits in a cache. The guest's flushed writes will depend on them.
                self.file.flush().await?;
            }
            let mut cache = self.cache.locked();
            let page = cache.pages.entry(number).or_insert_with(|| Page {
                bits: vec![0; PAGE_BYTES as usize],
                epoch,
                version: 0,
            });
            page.epoch = page.epoch.max(epoch);
            for (known, stored) in page.bits.iter_mut().zip(stored.iter()) {
                *known |= stored;
            }
        }
    }

    /// Returns the runs of blocks whose bits are not set, in order.
    pub(super) async fn missing(&self, blocks: Range<u64>) -> Result<Vec<Range<u64>>, DiskError> {
        let mut runs: Vec<Range<u64>> = Vec::new();
        for (number, part) in by_page(blocks) {
            self.load(number).await?;
            let cache = self.cache.locked();
            let bits = &cache.pages[&number].bits;
            for block in part {
                let (byte, mask) = position(block);
                match runs.last_mut() {
                    _ if bits[byte] & mask != 0 => {}
                    Some(last) if last.end == block => last.end += 1,
                    _ => runs.push(block..block + 1),
                }
            }
        }
        Ok(runs)
    }

    /// Sets bits in memory. [`BlockMap::missing`] must have returned these blocks, and their writes must have ended.
    pub(super) fn mark(&self, blocks: Range<u64>) {
        let mut cache = self.cache.locked();
        cache.version += 1;
        let version = cache.version;
        for (number, part) in by_page(blocks) {
            if let Some(page) = cache.pages.get_mut(&number) {
                page.version = version;
                for (byte, mask) in part.map(position) {
                    page.bits[byte] |= mask;
                }
            }
        }
    }

    /// Whether all set bits are durable.
    pub(super) fn is_saved(&self) -> bool {
        let cache = self.cache.locked();
        cache.saved == cache.version
    }

    /// Flushes `disk`, and then makes the bits durable that were set before. The caller must not drop this future.
    pub(super) async fn save(&self, disk: &dyn Disk) -> Result<(), DiskError> {
        let _saving = self.saving.lock().await;
        let (version, changed) = {
            let cache = self.cache.locked();
            let changed = (cache.pages.iter()).filter(|(_, page)| page.version > cache.saved);
            let changed = changed.map(|(number, page)| (*number, Bytes::from(page.bits.clone())));
            (cache.version, changed.collect::<Vec<_>>())
        };
        disk.flush().await?;
        if !changed.is_empty() {
            let mut writes = Vec::new();
            for (number, bits) in changed {
                writes.push(self.file.write(number * PAGE_BYTES, bits));
            }
            let written: Result<Vec<()>, DiskError> = join_all(writes).await.into_iter().collect();
            written?;
            self.file.flush().await?;
        }
        self.cache.locked().saved = version;
        Ok(())
    }
}
