//! Translates offsets in a file into offsets on the device.

use std::collections::BTreeMap;
use std::ops::Range;

use crate::device::{Device, read_bytes};
use crate::error::{Defect, LunError, Result};
use crate::geometry::{BlockSize, Segment};

/// The blocks in one node of the map. A dense file needs about 8 bytes of memory per block.
const LEAF_BLOCKS: u32 = 64;

/// Adjacent bytes of a request that are also adjacent on the device.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Run {
    /// The bytes, counted from the start of the request.
    pub part: Range<usize>,
    pub device_offset: u64,
}

pub(crate) struct BlockMap {
    pub block_size: BlockSize,
    pub size_bytes: u64,
    /// The file's segments, in the order of their links.
    pub segments: Vec<Segment>,
    /// The slot of each block, counted from one across the LUN. Zero is a hole.
    leaves: BTreeMap<u32, Box<[u64; LEAF_BLOCKS as usize]>>,
}

impl BlockMap {
    pub(crate) fn new(block_size: BlockSize, head: Segment) -> BlockMap {
        BlockMap {
            block_size,
            size_bytes: 0,
            segments: vec![head],
            leaves: BTreeMap::new(),
        }
    }

    pub(crate) fn last_segment(&self) -> Segment {
        self.segments[self.segments.len() - 1]
    }

    /// Maps a block to a slot of the last segment.
    pub(crate) fn insert(&mut self, block: u32, slot: usize) {
        let slot = u64::from(self.last_segment().0) * self.block_size.slots() as u64 + slot as u64;
        let leaf = self.leaves.entry(block / LEAF_BLOCKS);
        leaf.or_insert_with(|| Box::new([0; _]))[(block % LEAF_BLOCKS) as usize] = slot + 1;
    }

    /// Maps those of the last segment's `slots` that `known` lacks, and adds them there.
    pub(crate) fn merge(&mut self, known: &mut [Option<u32>], slots: &[Option<u32>]) -> Result<()> {
        let segment = self.last_segment();
        let first = u64::from(segment.0) * self.block_size.slots() as u64 + 1;
        let mut slot = 0;
        while slot < slots.len() {
            let (Some(block), None) = (slots[slot], known[slot]) else {
                slot += 1;
                continue;
            };
            // Neighboring slots mostly share a leaf, and a search for each of them would dominate a load.
            let number = block / LEAF_BLOCKS;
            let leaf = self
                .leaves
                .entry(number)
                .or_insert_with(|| Box::new([0; _]));
            while let Some(&Some(block)) = slots.get(slot)
                && known[slot].is_none()
                && block / LEAF_BLOCKS == number
            {
                let entry = &mut leaf[(block % LEAF_BLOCKS) as usize];
                if *entry != 0 {
                    return Err(Defect::DuplicateBlock.at(segment).into());
                }
                *entry = first + slot as u64;
                known[slot] = Some(block);
                slot += 1;
            }
        }
        Ok(())
    }

    /// Returns the segments before and after one that is neither the first nor the last.
    pub(crate) fn neighbors(&self, segment: Segment) -> Option<(Segment, Segment)> {
        let found = self.segments.windows(3).find(|it| it[1] == segment);
        found.map(|it| (it[0], it[2]))
    }

    /// Removes a segment, and turns its blocks into holes.
    pub(crate) fn remove(&mut self, segment: Segment, blocks: &[u32]) {
        self.segments.retain(|it| *it != segment);
        for block in blocks {
            if let Some(leaf) = self.leaves.get_mut(&(block / LEAF_BLOCKS)) {
                leaf[(block % LEAF_BLOCKS) as usize] = 0;
                if leaf.iter().all(|slot| *slot == 0) {
                    self.leaves.remove(&(block / LEAF_BLOCKS));
                }
            }
        }
    }

    /// Returns a block's segment and slot.
    pub(crate) fn locate(&self, block: u32) -> Option<(Segment, u64)> {
        let leaf = self.leaves.get(&(block / LEAF_BLOCKS))?;
        let slot = leaf[(block % LEAF_BLOCKS) as usize].checked_sub(1)?;
        let slots = self.block_size.slots() as u64;
        Some((Segment((slot / slots) as u32), slot % slots))
    }

    /// Lists the mapped blocks from `first` on.
    pub(crate) fn blocks_from(&self, first: u32) -> impl Iterator<Item = u32> {
        let leaves = self.leaves.range(first / LEAF_BLOCKS..);
        leaves.flat_map(move |(number, leaf)| {
            let start = number * LEAF_BLOCKS;
            let mapped =
                (first.saturating_sub(start)..LEAF_BLOCKS).filter(|at| leaf[*at as usize] != 0);
            mapped.map(move |at| start + at)
        })
    }

    /// Returns the start of the first mapped range at or after `offset`.
    pub(crate) fn next_data(&self, offset: u64) -> Option<Range<u64>> {
        /// Bounds the time of one call on a large, dense file.
        const BLOCKS_MAX: usize = 1 << 14;
        if offset >= self.size_bytes {
            return None;
        }
        let block_bytes = self.block_size.bytes();
        let mut blocks = self
            .blocks_from((offset / block_bytes) as u32)
            .map(u64::from);
        let first = blocks.next()?;
        let adjacent = blocks
            .zip(first + 1..)
            .take_while(|(block, next)| block == next);
        let end = first + 1 + adjacent.take(BLOCKS_MAX).count() as u64;
        let range = offset.max(first * block_bytes)..self.size_bytes.min(end * block_bytes);
        (!range.is_empty()).then_some(range)
    }

    /// Returns the blocks that a request touches, if it lies within the file.
    pub(crate) fn blocks_of(&self, offset: u64, length: u64) -> Result<Range<u32>> {
        let (size_bytes, block_bytes) = (self.size_bytes, self.block_size.bytes());
        match offset.checked_add(length).filter(|end| *end <= size_bytes) {
            None => Err(LunError::OutOfRange {
                offset,
                length,
                size_bytes,
            }),
            Some(_) if length == 0 => Ok(0..0),
            Some(end) => Ok((offset / block_bytes) as u32..end.div_ceil(block_bytes) as u32),
        }
    }

    /// Translates the mapped parts of a request.
    pub(crate) fn runs(&self, offset: u64, length: u64) -> Result<Vec<Run>> {
        let (blocks, block_bytes) = (self.blocks_of(offset, length)?, self.block_size.bytes());
        let mapped = self
            .blocks_from(blocks.start)
            .take_while(|block| *block < blocks.end);
        let mut runs: Vec<Run> = Vec::new();
        for (block, (segment, slot)) in
            mapped.filter_map(|block| Some((block, self.locate(block)?)))
        {
            let start = offset.max(u64::from(block) * block_bytes);
            let end = (offset + length).min(u64::from(block + 1) * block_bytes);
            let run = Run {
                part: (start - offset) as usize..(end - offset) as usize,
                device_offset: segment.data_offset() + slot * block_bytes + start % block_bytes,
            };
            match runs.last_mut().filter(|last| last.precedes(&run)) {
                Some(last) => last.part.end = run.part.end,
                None => runs.push(run),
            }
        }
        Ok(runs)
    }
}

impl Run {
    fn precedes(&self, next: &Run) -> bool {
        self.part.end == next.part.start
            && self.device_offset + self.part.len() as u64 == next.device_offset
    }
}

/// Reads the runs of a request, and zeroes the holes between them.
pub(crate) fn read_runs(device: &dyn Device, runs: Vec<Run>, buffer: &mut [u8]) -> Result<()> {
    let mut done = 0;
    for run in runs {
        buffer[done..run.part.start].fill(0);
        done = run.part.end;
        read_bytes(device, &mut buffer[run.part], run.device_offset)?;
    }
    buffer[done..].fill(0);
    Ok(())
}
