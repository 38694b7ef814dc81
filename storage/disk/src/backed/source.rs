//! Reads the missing blocks of a backed disk from its image, and copies them to the disk's file.

use std::ops::Range;
use std::sync::{Arc, Mutex};

use bytes::{Bytes, BytesMut};
use futures::future::{join_all, try_join_all};
use host_util::lock::MutexExt;
use tokio::sync::Notify;

use super::BackingFiles;
use super::map::{BlockMap, PAGE_BLOCKS};
use crate::disk::{Disk, DiskError, Extent};
use crate::snapshot::{BLOCK_BYTES, is_zeroes};

/// A fill locks and copies 1 MiB at a time, so a guest's write waits for little more than its own copy.
const PIECE_BLOCKS: u64 = 16;

/// The concurrent copies of a fill. More would fill the queues that the guest shares.
const PIECES_IN_FLIGHT: usize = 4;

/// A write of data or of zeroes.
pub(super) enum Change {
    Data(Bytes),
    Zeroes { length: u64, may_free: bool },
}

impl Change {
    pub(super) fn length(&self) -> u64 {
        match self {
            Change::Data(data) => data.len() as u64,
            Change::Zeroes { length, .. } => *length,
        }
    }

    pub(super) async fn apply(self, file: &dyn Disk, offset: u64) -> Result<(), DiskError> {
        match self {
            Change::Data(data) => file.write(offset, data).await,
            Change::Zeroes { length, may_free } => {
                file.write_zeroes(offset, length, may_free).await
            }
        }
    }
}

/// The three files of a disk that is incomplete.
pub(super) struct Source {
    file: Arc<dyn Disk>,
    pub(super) image: Arc<dyn Disk>,
    pub(super) map: BlockMap,
    image_bytes: u64,
    /// The blocks that are being copied or written for the first time.
    locked: Mutex<Vec<Range<u64>>>,
    unlocked: Notify,
}

struct BlockLock<'s> {
    source: &'s Source,
    blocks: Range<u64>,
}

impl Drop for BlockLock<'_> {
    fn drop(&mut self) {
        self.source.locked.locked().retain(|it| *it != self.blocks);
        self.source.unlocked.notify_waiters();
    }
}

impl Source {
    pub(super) fn new(file: Arc<dyn Disk>, backing: BackingFiles, is_owner: bool) -> Source {
        Source {
            file,
            image_bytes: backing.image.size_bytes(),
            image: backing.image,
            map: BlockMap::new(backing.map, is_owner),
            locked: Mutex::default(),
            unlocked: Notify::new(),
        }
    }

    /// The number of blocks in the image. The last may be short.
    pub(super) fn blocks(&self) -> u64 {
        self.image_bytes.div_ceil(BLOCK_BYTES)
    }

    pub(super) fn offset_of(&self, block: u64) -> u64 {
        (block * BLOCK_BYTES).min(self.image_bytes)
    }

    /// Returns the image's blocks that a range of the disk overlaps.
    fn blocks_in(&self, offset: u64, length: u64) -> Range<u64> {
        let end = (offset + length).min(self.image_bytes);
        if offset < end {
            offset / BLOCK_BYTES..end.div_ceil(BLOCK_BYTES)
        } else {
            0..0
        }
    }

    /// Whether the disk's file has every block of a range.
    pub(super) async fn has_all(&self, offset: u64, length: u64) -> Result<bool, DiskError> {
        let missing = self.map.missing(self.blocks_in(offset, length)).await?;
        Ok(missing.is_empty())
    }

    async fn lock(&self, blocks: Range<u64>) -> BlockLock<'_> {
        loop {
            let unlocked = self.unlocked.notified();
            {
                let mut locked = self.locked.locked();
                let overlaps = |it: &Range<u64>| it.start < blocks.end && blocks.start < it.end;
                if !locked.iter().any(overlaps) {
                    locked.push(blocks.clone());
                    return BlockLock {
                        source: self,
                        blocks,
                    };
                }
            }
            unlocked.await;
        }
    }

    async fn read_image(&self, range: Range<u64>) -> Result<Bytes, DiskError> {
        let length = (range.end - range.start) as u32;
        self.image.read(range.start, length).await
    }

    /// Reads the part of missing blocks that lies in `within`. Omits the blocks that are all zeroes in the image.
    async fn read_missing(
        &self,
        blocks: Range<u64>,
        within: Range<u64>,
    ) -> Result<Vec<(u64, Bytes)>, DiskError> {
        let clip = |block: u64| self.offset_of(block).clamp(within.start, within.end);
        let start = clip(blocks.start);
        let data = self.read_image(start..clip(blocks.end)).await?;
        let mut found: Vec<Range<u64>> = Vec::new();
        let slice =
            |it: &Range<u64>| data.slice((it.start - start) as usize..(it.end - start) as usize);
        for block in blocks {
            let part = clip(block)..clip(block + 1);
            let whole = self.offset_of(block)..self.offset_of(block + 1);
            if is_zeroes(&slice(&part))
                && (part == whole || is_zeroes(&self.read_image(whole).await?))
            {
                continue;
            }
            match found.last_mut() {
                Some(last) if last.end == part.start => last.end = part.end,
                _ => found.push(part),
            }
        }
        Ok(found.iter().map(|it| (it.start, slice(it))).collect())
    }

    pub(super) async fn read(&self, offset: u64, length: u32) -> Result<Bytes, DiskError> {
        let blocks = self.blocks_in(offset, length.into());
        let mut reads = Vec::new();
        for run in self.map.missing(blocks).await? {
            reads.push(self.read_missing(run, offset..offset + u64::from(length)));
        }
        let pieces = try_join_all(reads).await?.concat();
        match &pieces[..] {
            [] => return self.file.read(offset, length).await,
            [(_, whole)] if whole.len() == length as usize => return Ok(whole.clone()),
            _ => {}
        }
        let mut contents = BytesMut::from(self.file.read(offset, length).await?);
        for (at, data) in pieces {
            let at = (at - offset) as usize;
            contents[at..at + data.len()].copy_from_slice(&data);
        }
        Ok(contents.freeze())
    }

    /// Reports a hole only where both the file and the image have one.
    pub(super) async fn extents(&self, offset: u64, length: u64) -> Result<Vec<Extent>, DiskError> {
        if offset >= self.image_bytes {
            return self.file.extents(offset, length).await;
        }
        let length = length.min(self.image_bytes - offset);
        let mut own = self.file.extents(offset, length).await?.into_iter();
        let mut shared = self.image.extents(offset, length).await?.into_iter();
        let (mut one, mut other) = (own.next(), shared.next());
        let mut merged: Vec<Extent> = Vec::new();
        while let (Some(a), Some(b)) = (one, other) {
            let (length, zeroes) = (a.length.min(b.length), a.zeroes && b.zeroes);
            match merged.last_mut() {
                Some(last) if last.zeroes == zeroes => last.length += length,
                _ => merged.push(Extent { length, zeroes }),
            }
            let rest = |extent: Extent| {
                let length = extent.length - length;
                (length > 0).then_some(Extent { length, ..extent })
            };
            one = rest(a).or_else(|| own.next());
            other = rest(b).or_else(|| shared.next());
        }
        Ok(merged)
    }

    /// Copies missing blocks that the caller has locked.
    async fn copy(&self, blocks: Range<u64>) -> Result<(), DiskError> {
        for (offset, data) in self.read_missing(blocks, 0..self.image_bytes).await? {
            self.file.write(offset, data).await?;
        }
        Ok(())
    }

    /// Writes a range that has missing blocks. The caller must not drop this future.
    pub(super) async fn change(&self, offset: u64, change: Change) -> Result<(), DiskError> {
        let end = offset + change.length();
        let blocks = self.blocks_in(offset, change.length());
        let _lock = self.lock(blocks.clone()).await;
        let missing = self.map.missing(blocks).await?;
        let first = missing.first().map(|run| run.start);
        let last = missing.last().map(|run| run.end - 1);
        for block in [first, last.filter(|_| last != first)] {
            if let Some(block) = block
                && (self.offset_of(block) < offset || self.offset_of(block + 1) > end)
            {
                self.copy(block..block + 1).await?;
            }
        }
        change.apply(&*self.file, offset).await?;
        for run in missing {
            self.map.mark(run);
        }
        Ok(())
    }

    async fn fill_piece(&self, blocks: Range<u64>) -> Result<(), DiskError> {
        let _lock = self.lock(blocks.clone()).await;
        for run in self.map.missing(blocks).await? {
            self.copy(run.clone()).await?;
            self.map.mark(run);
        }
        Ok(())
    }

    /// Completes some blocks from `first` on, and returns the block after them. The caller must not drop this future.
    pub(super) async fn fill_from(&self, first: u64) -> Result<u64, DiskError> {
        let end = self.blocks().min(first + PAGE_BLOCKS);
        let mut missing = self.map.missing(first..end).await?;
        let Some(run) = missing.first().cloned() else {
            return Ok(end);
        };
        let offset = self.offset_of(run.start);
        let length = self.offset_of(run.end) - offset;
        let extents = self.image.extents(offset, length).await?;
        let hole = extents.first().filter(|extent| extent.zeroes);
        let empty = hole.map_or(0, |hole| hole.length / BLOCK_BYTES);
        if empty > 0 {
            self.map.mark(run.start..run.start + empty);
            return Ok(run.start + empty);
        }
        // The copies stop at the image's next hole.
        let data = extents
            .iter()
            .take_while(|it| !it.zeroes || it.length < BLOCK_BYTES);
        let data_blocks = data.map(|it| it.length).sum::<u64>().div_ceil(BLOCK_BYTES);
        let data_end = run.start + data_blocks.max(1);
        if data_end < run.end {
            missing.truncate(1);
            missing[0].end = data_end;
        }
        let (mut copies, mut next) = (Vec::new(), run.start);
        for run in missing {
            next = run.start;
            while next < run.end && copies.len() < PIECES_IN_FLIGHT {
                let piece = next..run.end.min(next + PIECE_BLOCKS);
                next = piece.end;
                copies.push(self.fill_piece(piece));
            }
            if copies.len() == PIECES_IN_FLIGHT {
                break;
            }
        }
        let copied: Result<Vec<()>, DiskError> = join_all(copies).await.into_iter().collect();
        copied.map(|_| next)
    }
}
