//! Copies the blocks of a deleted snapshot's file into its predecessor's.
//!
//! The copy runs backwards from the end of the disk, because truncation is the only way to free space on NFSv3.
//! [`cluster_model::storage::snapshots::merge`] explains why it is safe beside readers and a monitor.

use std::ops::Range;

use bytes::Bytes;
use futures::future::try_join_all;

use super::view::{SEARCH_ENTRIES_MAX, SnapshotLayer, ViewError};
use super::{BLOCK_BYTES, ENTRY_BYTES, Entry, PAGE_ENTRIES};

/// Blocks per flush at most: 8 MiB.
const BATCH_BLOCKS_MAX: usize = 128;

/// The merge of one disk's files.
#[derive(Debug)]
pub struct Merge {
    source: SnapshotLayer,
    target: SnapshotLayer,
    /// The target has every block from this one on.
    remaining: u64,
    /// Batches start small, so that a nearly full volume has room for one.
    batch_blocks: usize,
    /// Searches grow while they find nothing.
    search_entries: u64,
    copied_bytes: u64,
}

impl Merge {
    /// Continues a merge whose target has all blocks from `remaining_bytes` on. If the disk has grown between the two
    /// snapshots, the target needs none of the added part.
    pub fn new(source: SnapshotLayer, target: SnapshotLayer, remaining_bytes: u64) -> Merge {
        let remaining_bytes = remaining_bytes.min(target.disk_bytes);
        Merge {
            remaining: remaining_bytes.min(source.disk_bytes).div_ceil(BLOCK_BYTES),
            source,
            target,
            batch_blocks: 1,
            search_entries: PAGE_ENTRIES,
            copied_bytes: 0,
        }
    }

    /// Returns the offset from which the target has all blocks. Blocks that another writer copied may not be flushed
    /// yet.
    pub fn remaining_bytes(&self) -> u64 {
        (self.remaining * BLOCK_BYTES).min(self.source.disk_bytes)
    }

    /// Returns the bytes copied, which occupy space twice until the source is shortened.
    pub fn copied_bytes(&self) -> u64 {
        self.copied_bytes
    }

    /// Copies the next batch. May be cancelled at any point.
    pub async fn advance(&mut self) -> Result<(), ViewError> {
        let blocks = self.remaining.saturating_sub(self.search_entries)..self.remaining;
        let (_, mut missing) = self.compare(blocks.clone()).await?;
        self.search_entries = if missing.is_empty() {
            SEARCH_ENTRIES_MAX.min(self.search_entries * 16)
        } else {
            PAGE_ENTRIES
        };
        let batch = missing.split_off(missing.len().saturating_sub(self.batch_blocks));
        if let Some((last, _)) = batch.last() {
            // This much is progress even if the volume has no room for the batch.
            self.remaining = last + 1;
            self.copy(&batch).await?;
            self.batch_blocks = BATCH_BLOCKS_MAX.min(self.batch_blocks * 2);
        }
        self.remaining = missing.last().map_or(blocks.start, |(block, _)| block + 1);
        Ok(())
    }

    /// Splits the source's blocks in a range into those that the target has, and those that it lacks.
    async fn compare(
        &self,
        blocks: Range<u64>,
    ) -> Result<(Vec<(u64, Entry)>, Vec<(u64, Entry)>), ViewError> {
        let source = self.source.present(blocks.clone()).await?;
        let target = if source.is_empty() {
            Vec::new()
        } else {
            self.target.present(blocks).await?
        };
        let has = |block: &u64| target.binary_search_by_key(block, |(at, _)| *at).is_ok();
        Ok(source.into_iter().partition(|(block, _)| has(block)))
    }

    async fn copy(&mut self, batch: &[(u64, Entry)]) -> Result<(), ViewError> {
        let (source, target) = (&self.source, &self.target);
        let stored = batch.iter();
        let copied = stored
            .filter(|(_, it)| matches!(it, Entry::Preserved(_)))
            .count() as u64;
        let batch = try_join_all(batch.iter().map(|&(block, mut entry)| async move {
            if let Entry::Preserved(_) = entry {
                let mut content = source.block(block, entry).await?;
                // The target's last block is shorter if the disk has grown since.
                let length = target.disk_bytes - block * BLOCK_BYTES;
                if length < content.len() as u64 {
                    content.truncate(length as usize);
                    entry = Entry::of(&content);
                }
                target
                    .file
                    .write(target.block_offset(block), content)
                    .await?;
            }
            Ok::<_, ViewError>((block, entry))
        }));
        let batch = batch.await?;
        target.file.flush().await?;
        // Only these entries are written: a monitor may be writing their neighbours.
        let runs = batch.chunk_by(|(one, _), (next, _)| one + 1 == *next);
        try_join_all(runs.map(|run| {
            let numbers = run.iter().flat_map(|(_, it)| it.number().to_le_bytes());
            let numbers = Bytes::from(numbers.collect::<Vec<u8>>());
            target.file.write(run[0].0 * ENTRY_BYTES, numbers)
        }))
        .await?;
        target.file.flush().await?;
        self.copied_bytes += copied * BLOCK_BYTES;
        Ok(())
    }

    /// Makes room on a full volume that can punch holes: discards the source's blocks that the target has too.
    ///
    /// May be cancelled. Nothing stores a position, so each call starts at a random part of the table.
    pub async fn discard_duplicates(&self) -> Result<(), ViewError> {
        let source = &self.source;
        if !source.file.can_discard() {
            return Ok(());
        }
        let parts = self.remaining.div_ceil(SEARCH_ENTRIES_MAX);
        let start = u64::from(rand::random::<u32>());
        for part in start..start + parts {
            let first = part % parts * SEARCH_ENTRIES_MAX;
            let (duplicates, _) = self.compare(first..first + SEARCH_ENTRIES_MAX).await?;
            if !duplicates.is_empty() {
                self.target.file.flush().await?;
            }
            for run in duplicates.chunk_by(|(one, _), (next, _)| one + 1 == *next) {
                let offset = source.block_offset(run[0].0);
                let left = source.file.size_bytes().saturating_sub(offset);
                let length = left.min(run.len() as u64 * BLOCK_BYTES);
                source.file.discard(offset, length).await?;
            }
        }
        Ok(())
    }
}
