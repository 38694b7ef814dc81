//! Reads a disk as it was at a snapshot, while the disk is being written.

use std::ops::Range;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use cluster_model::Keeps;
use futures::StreamExt;
use futures::future::try_join_all;

use super::{BLOCK_BYTES, ENTRY_BYTES, Entry, PAGE_ENTRIES, entries, is_zeroes};
use crate::disk::{Disk, DiskError};
use crate::snapshot::cow_disk::CowDisk;

/// A block that changes again and again while it is read is read so often; each time an entry has come, and no more than one comes in a file.
const TRIES_MAX: usize = 1_000;

/// Blocks that are put back at once.
const PUT_AT_ONCE: usize = 16;

/// Blocks that one call puts back: 4 MiB, so that a call ends soon on slow storage too.
const PUT_PER_CALL: usize = 64;

/// Entries that a search reads at once at most: 1 MiB of the table, 8 GiB of the disk.
pub(super) const SEARCH_ENTRIES_MAX: u64 = 256 * PAGE_ENTRIES;

/// Why a disk cannot be read as it was.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ViewError {
    /// The disk, or a file.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// What was kept is not what is there.
    #[error("the snapshot is damaged: the block at {offset} does not match its checksum")]
    Damaged {
        /// Where on the disk.
        offset: u64,
    },
    /// A newer file of snapshots says that a block was written, and not what it held.
    #[error("the snapshot did not preserve the block at {offset}")]
    NotKept {
        /// Where on the disk.
        offset: u64,
    },
}

/// One disk's file of a snapshot, opened for reading.
#[derive(Clone, Debug)]
pub struct SnapshotLayer {
    /// The file.
    pub file: Arc<dyn Disk>,
    /// How large the disk was then.
    pub disk_bytes: u64,
}

impl SnapshotLayer {
    /// What it says of some blocks.
    pub(super) async fn entries(&self, first: u64, count: u64) -> Result<Vec<Entry>, ViewError> {
        let blocks = self.disk_bytes.div_ceil(BLOCK_BYTES);
        let there = blocks.saturating_sub(first).min(count);
        let mut said = Vec::with_capacity(count as usize);
        if there > 0 {
            let length = (there * ENTRY_BYTES) as u32;
            said.extend(entries(&self.file.read(first * ENTRY_BYTES, length).await?));
        }
        // What the disk has grown by since.
        said.resize(count as usize, Entry::Unkept);
        Ok(said)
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
            .filter(|(_, entry)| *entry != Entry::Unkept)
            .collect())
    }

    /// Whether a range of the file lies behind the table and holds no block, so that a copy can skip it.
    ///
    /// # Errors
    /// See [`ViewError`].
    pub async fn is_unused(&self, offset: u64, length: u64) -> Result<bool, ViewError> {
        let Some(at) = offset.checked_sub(self.place(0)) else {
            return Ok(false);
        };
        let blocks = at / BLOCK_BYTES..(at + length).div_ceil(BLOCK_BYTES);
        let present = self.present(blocks).await?;
        Ok(!present.iter().any(|(_, it)| matches!(it, Entry::Kept(_))))
    }

    /// The offset of a block in the file.
    pub(super) fn place(&self, block: u64) -> u64 {
        Keeps::blocks_at(self.disk_bytes) + block * BLOCK_BYTES
    }

    /// A block that is in it.
    pub(super) async fn block(&self, block: u64, entry: Entry) -> Result<Bytes, ViewError> {
        let begins = block * BLOCK_BYTES;
        let length = BLOCK_BYTES.min(self.disk_bytes.saturating_sub(begins));
        let kept = self.file.read(self.place(block), length as u32).await?;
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
    through: Vec<SnapshotLayer>,
    disk: Arc<dyn Disk>,
    disk_bytes: u64,
}

impl SnapshotView {
    /// Of a disk that had `disk_bytes` then, through these files. Whoever reads must be sure that there are no others
    /// ([`cluster_model::Vm::read_through`]).
    pub fn new(through: Vec<SnapshotLayer>, disk: Arc<dyn Disk>, disk_bytes: u64) -> SnapshotView {
        SnapshotView {
            through,
            disk,
            disk_bytes,
        }
    }

    /// What each file says of some blocks, the snapshot's own first.
    async fn entries(&self, first: u64, count: u64) -> Result<Vec<Vec<Entry>>, ViewError> {
        let mut all = Vec::with_capacity(self.through.len());
        for through in &self.through {
            all.push(through.entries(first, count).await?);
        }
        Ok(all)
    }

    /// The blocks of a range that were written since, in order.
    async fn written(&self, blocks: Range<u64>) -> Result<Vec<u64>, ViewError> {
        let end = blocks.end.min(self.disk_bytes.div_ceil(BLOCK_BYTES));
        let files = self.through.iter();
        let present = try_join_all(files.map(|file| file.present(blocks.start..end))).await?;
        let mut written: Vec<u64> = present.iter().flatten().map(|(block, _)| *block).collect();
        written.sort_unstable();
        written.dedup();
        Ok(written)
    }

    /// Searches the next part of the disk for blocks that were written since; with `with_data`, also for all that may hold
    /// data. Returns them in order, and the block at which the search ended. `from` must be within the disk.
    ///
    /// # Errors
    /// See [`ViewError`].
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
                    found.push(at / BLOCK_BYTES);
                    end = at / BLOCK_BYTES + 1;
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

    /// Reads what a range held; whole blocks, or up to the disk's end. `None` for all zeroes.
    ///
    /// # Errors
    /// See [`ViewError`].
    pub async fn read(&self, offset: u64, length: u32) -> Result<Option<Bytes>, ViewError> {
        let first = offset / BLOCK_BYTES;
        let count = u64::from(length).div_ceil(BLOCK_BYTES);
        let mut said = self.entries(first, count).await?;
        for _ in 0..TRIES_MAX {
            let content = self.disk.read(offset, length).await?;
            let restored = self.put_back(content, offset, &said).await;
            // An entry that came meanwhile: what was read may be newer than the snapshot, or a merge has moved a block.
            let again = self.entries(first, count).await?;
            if again == said {
                return restored.map(|content| (!is_zeroes(&content)).then_some(content));
            }
            said = again;
        }
        Err(DiskError::Closed.into())
    }

    /// Puts into `content`, which begins at `offset` of the disk, what the blocks held that were written since.
    async fn put_back(
        &self,
        content: Bytes,
        offset: u64,
        said: &[Vec<Entry>],
    ) -> Result<Bytes, ViewError> {
        let first = offset / BLOCK_BYTES;
        let count = said.first().map_or(0, Vec::len);
        let old = (0..count).filter_map(|at| {
            let mut files = said.iter().map(|entries| entries[at]).zip(&self.through);
            let (entry, through) = files.find(|(entry, _)| *entry != Entry::Unkept)?;
            let block = first + at as u64;
            Some(async move {
                match entry {
                    Entry::Unkept | Entry::Zeroes => Ok((at, None)),
                    Entry::Noted => Err(ViewError::NotKept {
                        offset: block * BLOCK_BYTES,
                    }),
                    Entry::Kept(_) => Ok((at, Some(through.block(block, entry).await?))),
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

    /// What was written since, from `offset` on: the first stretch of blocks, `max_bytes` long at most. All that the disk, which
    /// has `now_bytes`, has grown by is new. `None`: nothing more up to the end.
    ///
    /// # Errors
    /// See [`ViewError`].
    pub async fn next_written(
        &self,
        mut offset: u64,
        max_bytes: u32,
        now_bytes: u64,
    ) -> Result<Option<(u64, u32)>, ViewError> {
        while offset < self.disk_bytes {
            let (written, end) = self.search(offset / BLOCK_BYTES, false).await?;
            let mut written = written.into_iter().filter(|at| at * BLOCK_BYTES >= offset);
            if let Some(first) = written.next() {
                let follow = written.zip(first + 1..).take_while(|(at, next)| at == next);
                let blocks = 1 + follow.count() as u64;
                let begins = first * BLOCK_BYTES;
                let length = (blocks * BLOCK_BYTES).min(max_bytes.into());
                let length = length.min(self.disk_bytes - begins);
                return Ok(Some((begins, length as u32)));
            }
            offset = (end * BLOCK_BYTES).min(self.disk_bytes);
        }
        let grown = now_bytes.saturating_sub(offset).min(max_bytes.into());
        Ok((grown > 0).then_some((offset, grown as u32)))
    }

    /// Puts the disk back to what this is, from `offset` on, a few blocks at a time; answers with where
    /// to go on, or nothing when the end was reached. `disk` is the same disk, and keeps what it holds now for the snapshots
    /// that there are.
    ///
    /// # Errors
    /// See [`ViewError`].
    pub async fn put_onto(&self, disk: &CowDisk, offset: u64) -> Result<Option<u64>, ViewError> {
        if offset >= self.disk_bytes {
            return Ok(None);
        }
        let (mut written, end) = self.search(offset / BLOCK_BYTES, false).await?;
        let next = written.get(PUT_PER_CALL).copied().unwrap_or(end) * BLOCK_BYTES;
        written.truncate(PUT_PER_CALL);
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
        let mut put = futures::stream::iter(put).buffer_unordered(PUT_AT_ONCE);
        while put.next().await.transpose()?.is_some() {}
        if writes {
            disk.flush().await?;
        }
        Ok((next < self.disk_bytes).then_some(next))
    }
}
