//! Reads a disk as it was at a snapshot, while the disk is being written.

use std::ops::Range;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use cluster_model::SnapshotKind;
use futures::StreamExt;
use futures::future::try_join_all;

use super::{BLOCK_BYTES, ENTRY_BYTES, Entry, PAGE_ENTRIES, entries, is_zeroes};
use crate::disk::{Disk, DiskError};
use crate::snapshot::cow_disk::CowDisk;

/// The limit on retries of a read. Each retry follows a new entry, and a block gets at most one entry per file.
const TRIES_MAX: usize = 1_000;

/// The number of blocks that are restored concurrently.
const RESTORE_CONCURRENCY: usize = 16;

/// One call restores at most 4 MiB, so that it ends soon even on slow storage.
const RESTORE_BLOCKS_PER_CALL: usize = 64;

/// Entries that a search reads at once at most: 1 MiB of the table, 8 GiB of the disk.
pub(super) const SEARCH_ENTRIES_MAX: u64 = 256 * PAGE_ENTRIES;

/// A failure to read a snapshot.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ViewError {
    #[error(transparent)]
    Disk(#[from] DiskError),
    #[error("the snapshot is damaged: the block at {offset} does not match its checksum")]
    Damaged { offset: u64 },
    /// A snapshot file records that the block was written, but not its old contents.
    #[error("the snapshot did not preserve the block at {offset}")]
    NotKept { offset: u64 },
}

/// One disk's file of a snapshot, opened for reading.
#[derive(Clone, Debug)]
pub struct SnapshotLayer {
    pub file: Arc<dyn Disk>,
    /// The disk's size at the time of the snapshot.
    pub disk_bytes: u64,
}

impl SnapshotLayer {
    /// Reads the entries of `count` blocks.
    pub(super) async fn entries(&self, first: u64, count: u64) -> Result<Vec<Entry>, ViewError> {
        let blocks = self.disk_bytes.div_ceil(BLOCK_BYTES);
        let there = blocks.saturating_sub(first).min(count);
        let mut recorded = Vec::with_capacity(count as usize);
        if there > 0 {
            let length = (there * ENTRY_BYTES) as u32;
            recorded.extend(entries(&self.file.read(first * ENTRY_BYTES, length).await?));
        }
        // Blocks that were added by a later resize have no entry.
        recorded.resize(count as usize, Entry::Unchanged);
        Ok(recorded)
    }

    /// The blocks of a range that have an entry, in order. A hole in the table is not read.
    pub(super) async fn present(&self, blocks: Range<u64>) -> Result<Vec<(u64, Entry)>, ViewError> {
        let end = blocks.end.min(self.disk_bytes.div_ceil(BLOCK_BYTES));
        if end <= blocks.start {
            return Ok(Vec::new());
        }
        let (offset, length) = (
            blocks.start * ENTRY_BYTES,
            (end - blocks.start) * ENTRY_BYTES,
        );
        if let [only] = self.file.extents(offset, length).await?[..]
            && only.zeroes
            && only.length == length
        {
            return Ok(Vec::new());
        }
        let table = self.file.read(offset, length as u32).await?;
        if is_zeroes(&table) {
            return Ok(Vec::new());
        }
        let numbered = (blocks.start..).zip(entries(&table));
        Ok(numbered
            .filter(|(_, entry)| *entry != Entry::Unchanged)
            .collect())
    }

    /// Whether a range of the file lies behind the table and holds no block, so that a copy can skip it.
    pub async fn is_unused(&self, offset: u64, length: u64) -> Result<bool, ViewError> {
        let Some(at) = offset.checked_sub(self.block_offset(0)) else {
            return Ok(false);
        };
        let blocks = at / BLOCK_BYTES..(at + length).div_ceil(BLOCK_BYTES);
        let present = self.present(blocks).await?;
        Ok(!present
            .iter()
            .any(|(_, it)| matches!(it, Entry::Preserved(_))))
    }

    /// Like [`SnapshotView::search`], for a copy of this file itself. Its blocks are numbered from the start of the table.
    pub async fn search_file(&self, from: u64) -> Result<(Vec<u64>, u64), ViewError> {
        let table_bytes = self.block_offset(0);
        let table_blocks = table_bytes / BLOCK_BYTES;
        let Some(mut first) = from.checked_sub(table_blocks) else {
            let table = SnapshotView::new(Vec::new(), self.file.clone(), table_bytes);
            return table.search(from, true).await;
        };
        let mut count = PAGE_ENTRIES;
        loop {
            let present = self.present(first..first + count).await?.into_iter();
            let stored = present.filter(|(_, it)| matches!(it, Entry::Preserved(_)));
            let found: Vec<u64> = stored.map(|(block, _)| table_blocks + block).collect();
            first += count;
            if !found.is_empty() || count == SEARCH_ENTRIES_MAX {
                return Ok((found, table_blocks + first));
            }
            count *= 16;
        }
    }

    /// Passes the offset and length of each used part of the file to `mark`, for the disk's next range from `offset` on.
    /// Returns the end of that range.
    pub async fn mark_used(&self, offset: u64, mark: impl Fn(u64, u64)) -> Result<u64, ViewError> {
        let first = offset / BLOCK_BYTES;
        for (block, entry) in self.present(first..first + SEARCH_ENTRIES_MAX).await? {
            mark(block * ENTRY_BYTES, ENTRY_BYTES);
            if matches!(entry, Entry::Preserved(_)) {
                mark(self.block_offset(block), BLOCK_BYTES);
            }
        }
        Ok((first + SEARCH_ENTRIES_MAX) * BLOCK_BYTES)
    }

    /// The offset of a block in the file.
    pub(super) fn block_offset(&self, block: u64) -> u64 {
        SnapshotKind::blocks_at(self.disk_bytes) + block * BLOCK_BYTES
    }

    /// Reads a preserved block and verifies its checksum.
    pub(super) async fn block(&self, block: u64, entry: Entry) -> Result<Bytes, ViewError> {
        let begins = block * BLOCK_BYTES;
        let length = BLOCK_BYTES.min(self.disk_bytes.saturating_sub(begins));
        let kept = self
            .file
            .read(self.block_offset(block), length as u32)
            .await?;
        if Entry::of(&kept) != entry {
            return Err(ViewError::Damaged { offset: begins });
        }
        Ok(kept)
    }
}

/// A disk as it was at a snapshot.
#[derive(Debug)]
pub struct SnapshotView {
    /// The snapshot's own file, then those of all newer ones.
    layers: Vec<SnapshotLayer>,
    disk: Arc<dyn Disk>,
    disk_bytes: u64,
}

impl SnapshotView {
    /// Creates a view of a disk that had `disk_bytes` at the snapshot. The caller must ensure that `layers` is complete
    /// ([`cluster_model::Vm::read_through`]).
    pub fn new(layers: Vec<SnapshotLayer>, disk: Arc<dyn Disk>, disk_bytes: u64) -> SnapshotView {
        SnapshotView {
            layers,
            disk,
            disk_bytes,
        }
    }

    /// Returns the entries of `count` blocks from each layer, the snapshot's own first. The reads need no order, because
    /// [`SnapshotView::read`] accepts data only if no layer changed while it was read.
    async fn entries(&self, first: u64, count: u64) -> Result<Vec<Vec<Entry>>, ViewError> {
        let layers = self.layers.iter();
        try_join_all(layers.map(|layer| layer.entries(first, count))).await
    }

    /// Returns the blocks of a range that were written since the snapshot, in order.
    async fn written(&self, blocks: Range<u64>) -> Result<Vec<u64>, ViewError> {
        let end = blocks.end.min(self.disk_bytes.div_ceil(BLOCK_BYTES));
        let files = self.layers.iter();
        let present = try_join_all(files.map(|file| file.present(blocks.start..end))).await?;
        let mut written: Vec<u64> = present.iter().flatten().map(|(block, _)| *block).collect();
        written.sort_unstable();
        written.dedup();
        Ok(written)
    }

    /// Searches the next part of the disk for blocks that were written since; with `with_data`, also for all that may hold
    /// data. Returns them in order, and the block at which the search ended. `from` must be within the disk.
    pub async fn search(&self, from: u64, with_data: bool) -> Result<(Vec<u64>, u64), ViewError> {
        let disk_blocks = self.disk_bytes.div_ceil(BLOCK_BYTES);
        let (mut first, mut count) = (from, PAGE_ENTRIES);
        loop {
            let mut end = (first + count).min(disk_blocks);
            let mut found = Vec::new();
            if with_data {
                // The disk is asked first: a block that becomes a hole gets its entry before that.
                let mut at = first * BLOCK_BYTES;
                let length = (end * BLOCK_BYTES).min(self.disk_bytes) - at;
                for extent in self.disk.extents(at, length).await? {
                    if !extent.zeroes {
                        found.extend(at / BLOCK_BYTES..(at + extent.length).div_ceil(BLOCK_BYTES));
                    }
                    at += extent.length;
                }
                if at < first * BLOCK_BYTES + length {
                    // The extents ended early, perhaps within a block.
                    end = at.div_ceil(BLOCK_BYTES).max(first + 1);
                    found.extend(at / BLOCK_BYTES..end);
                }
            }
            found.extend(self.written(first..end).await?);
            found.sort_unstable();
            found.dedup();
            if !found.is_empty() || end >= disk_blocks || count == SEARCH_ENTRIES_MAX {
                return Ok((found, end));
            }
            (first, count) = (end, count * 16);
        }
    }

    /// Reads a range as it was at the snapshot, or returns `None` for all zeroes. The range must consist of whole
    /// blocks, except at the end of the disk.
    pub async fn read(&self, offset: u64, length: u32) -> Result<Option<Bytes>, ViewError> {
        let first = offset / BLOCK_BYTES;
        let count = u64::from(length).div_ceil(BLOCK_BYTES);
        let mut recorded = self.entries(first, count).await?;
        for _ in 0..TRIES_MAX {
            let content = self.disk.read(offset, length).await?;
            let restored = self.overlay_preserved(content, offset, &recorded).await;
            // If an entry appeared meanwhile, the data may be newer than the snapshot, or a merge has moved a block.
            let again = self.entries(first, count).await?;
            if again == recorded {
                return restored.map(|content| (!is_zeroes(&content)).then_some(content));
            }
            recorded = again;
        }
        Err(DiskError::Closed.into())
    }

    /// Replaces the changed blocks in `content`, which starts at disk offset `offset`, with their old contents.
    async fn overlay_preserved(
        &self,
        content: Bytes,
        offset: u64,
        recorded: &[Vec<Entry>],
    ) -> Result<Bytes, ViewError> {
        let first = offset / BLOCK_BYTES;
        let count = recorded.first().map_or(0, Vec::len);
        let old = (0..count).filter_map(|at| {
            let mut files = recorded.iter().map(|entries| entries[at]).zip(&self.layers);
            let (entry, layer) = files.find(|(entry, _)| *entry != Entry::Unchanged)?;
            let block = first + at as u64;
            Some(async move {
                match entry {
                    Entry::Unchanged | Entry::Zeroes => Ok((at, None)),
                    Entry::Changed => Err(ViewError::NotKept {
                        offset: block * BLOCK_BYTES,
                    }),
                    Entry::Preserved(_) => Ok((at, Some(layer.block(block, entry).await?))),
                }
            })
        });
        let old = try_join_all(old).await?;
        if old.is_empty() {
            return Ok(content);
        }
        let mut content = BytesMut::from(content);
        for (at, old) in old {
            let within = at * BLOCK_BYTES as usize;
            let ends = content.len().min(within + BLOCK_BYTES as usize);
            match old {
                Some(old) => content[within..ends].copy_from_slice(&old[..ends - within]),
                None => content[within..ends].fill(0),
            }
        }
        Ok(content.freeze())
    }

    /// Searches the next part of the disk for ranges that were written since the snapshot, each up to `max_bytes` long.
    /// Returns their offsets and lengths, and the offset at which to continue. `now_bytes` is the disk's current size; any
    /// growth counts as written.
    pub async fn written_ranges(
        &self,
        offset: u64,
        max_bytes: u32,
        now_bytes: u64,
    ) -> Result<(Vec<(u64, u32)>, u64), ViewError> {
        if offset >= self.disk_bytes {
            let grown = now_bytes.saturating_sub(offset).min(max_bytes.into());
            let range = (grown > 0).then_some((offset, grown as u32));
            return Ok((Vec::from_iter(range), offset + grown));
        }
        let (mut written, end) = self.search(offset / BLOCK_BYTES, false).await?;
        written.retain(|block| block * BLOCK_BYTES >= offset);
        let mut ranges = Vec::new();
        for run in written.chunk_by(|one, next| one + 1 == *next) {
            let start = run[0] * BLOCK_BYTES;
            let stop = self.disk_bytes.min(start + run.len() as u64 * BLOCK_BYTES);
            for at in (start..stop).step_by(max_bytes.max(1) as usize) {
                ranges.push((at, (stop - at).min(max_bytes.into()) as u32));
            }
        }
        Ok((ranges, (end * BLOCK_BYTES).min(self.disk_bytes)))
    }

    /// Zeroes the next data from `offset` on in the part of the disk that was added after the snapshot. Returns the offset at
    /// which to continue, or `None` at the end. `disk` is as for [`SnapshotView::restore_onto`].
    pub async fn clear_growth(
        &self,
        disk: &CowDisk,
        offset: u64,
    ) -> Result<Option<u64>, ViewError> {
        let (start, now_bytes) = (offset.max(self.disk_bytes), disk.size_bytes());
        if start >= now_bytes {
            return Ok(None);
        }
        let searched = (now_bytes - start).min(SEARCH_ENTRIES_MAX * BLOCK_BYTES);
        let extents = disk.extents(start, searched).await?;
        if let Some(hole) = extents.first().filter(|it| it.zeroes && it.length > 0) {
            return Ok(Some(start + hole.length));
        }
        // Some storage reports no holes, and writing zeroes over them would allocate the space.
        let blocks = (start / BLOCK_BYTES..).take(RESTORE_BLOCKS_PER_CALL);
        let end =
            now_bytes.min((start / BLOCK_BYTES + RESTORE_BLOCKS_PER_CALL as u64) * BLOCK_BYTES);
        let ranges = blocks.map(|it| start.max(it * BLOCK_BYTES)..end.min((it + 1) * BLOCK_BYTES));
        let clear = ranges.filter(|it| !it.is_empty()).map(|range| async move {
            let length = range.end - range.start;
            let has_data = !is_zeroes(&disk.read(range.start, length as u32).await?);
            if has_data {
                disk.write_zeroes(range.start, length, true).await?;
            }
            Ok::<_, ViewError>(has_data)
        });
        if try_join_all(clear.collect::<Vec<_>>())
            .await?
            .contains(&true)
        {
            disk.flush().await?;
        }
        Ok(Some(end))
    }

    /// Reverts the next few changed blocks from `offset` on. Returns the offset at which to continue, or `None` at the
    /// end. `disk` must be the viewed disk, and preserves its current contents for the existing snapshots.
    pub async fn restore_onto(
        &self,
        disk: &CowDisk,
        offset: u64,
    ) -> Result<Option<u64>, ViewError> {
        if offset >= self.disk_bytes {
            return Ok(None);
        }
        let (mut written, end) = self.search(offset / BLOCK_BYTES, false).await?;
        let next = written.get(RESTORE_BLOCKS_PER_CALL).copied().unwrap_or(end) * BLOCK_BYTES;
        written.truncate(RESTORE_BLOCKS_PER_CALL);
        let writes = !written.is_empty();
        let put = written.into_iter().map(|block| async move {
            let at = block * BLOCK_BYTES;
            let length = BLOCK_BYTES.min(self.disk_bytes - at);
            match self.read(at, length as u32).await? {
                Some(content) => disk.write(at, content).await?,
                None => disk.write_zeroes(at, length, true).await?,
            }
            Ok::<_, ViewError>(())
        });
        let mut put = futures::stream::iter(put).buffer_unordered(RESTORE_CONCURRENCY);
        while put.next().await.transpose()?.is_some() {}
        if writes {
            disk.flush().await?;
        }
        Ok((next < self.disk_bytes).then_some(next))
    }
}
