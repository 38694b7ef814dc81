//! Discards ranges, and releases the segments that then hold only zeroes.
//!
//! Such a segment reads the same inside and outside the chain, so a release moves no data and changes no contents.

use std::collections::BTreeSet;

use host_util::lock::MutexExt;

use super::Writer;
use crate::device::Buffer;
use crate::error::{Defect, Result};
use crate::geometry::Segment;
use crate::record::{Bypass, Record};

/// A writer's record of its discards. It has at most one entry for each of the file's blocks and segments.
#[derive(Default)]
pub(super) struct Trims {
    /// The blocks that are known to be zero while no request is running. A block is marked *before* it is zeroed or
    /// read, and unmarked *after* a write, so an overlapping write always removes the mark.
    zeroed: BTreeSet<u32>,
    /// The segments that have had a discard since their last inspection.
    touched: BTreeSet<Segment>,
    /// The segments in which an inspection has found no data.
    empty: BTreeSet<Segment>,
}

impl Trims {
    pub(super) fn unmark(&mut self, blocks: impl IntoIterator<Item = u32>) {
        for block in blocks {
            self.zeroed.remove(&block);
        }
    }
}

impl Writer {
    /// Zeroes a range, and lets a thin array deallocate it. The file keeps its segments until [`Writer::release`].
    pub fn discard(&self, offset: u64, length: u64) -> Result<()> {
        let (mut whole, mut touched) = (Vec::new(), BTreeSet::new());
        let runs = {
            let map = self.map.locked();
            let (blocks, block_bytes) = (map.blocks_of(offset, length)?, map.block_size.bytes());
            let covered = offset.div_ceil(block_bytes)..(offset + length) / block_bytes;
            for block in map
                .blocks_from(blocks.start)
                .take_while(|it| *it < blocks.end)
            {
                touched.extend(map.locate(block).map(|(segment, _)| segment));
                if covered.contains(&u64::from(block)) {
                    whole.push(block);
                }
            }
            map.runs(offset, length)?
        };
        self.trims.locked().zeroed.extend(&whole);
        let stored = runs.iter().try_for_each(|run| self.store(run, None));
        match stored {
            Ok(()) => self.trims.locked().touched.extend(touched),
            Err(_) => self.trims.locked().unmark(whole),
        }
        stored
    }

    /// Whether a segment awaits its inspection or its release.
    pub fn has_trims(&self) -> bool {
        let trims = self.trims.locked();
        !trims.touched.is_empty() || !trims.empty.is_empty()
    }

    /// Searches one segment that has had a discard for data. Returns `false` if no such segment is left.
    pub fn inspect_trim(&self) -> Result<bool> {
        let Some(segment) = self.trims.locked().touched.pop_first() else {
            return Ok(false);
        };
        let is_inner = self.map.locked().neighbors(segment).is_some();
        if is_inner && self.has_only_zeroes(segment)? {
            self.trims.locked().empty.insert(segment);
        }
        Ok(true)
    }

    /// Lists up to `count_max` segments in which an inspection has found no data.
    pub fn empty_segments(&self, count_max: usize) -> Vec<Segment> {
        let trims = self.trims.locked();
        trims.empty.iter().copied().take(count_max).collect()
    }

    /// Counts the records that each reader loads again after a release.
    pub fn segment_count(&self) -> u32 {
        self.map.locked().segments.len() as u32
    }

    /// Removes an empty segment from the file, durably, and returns `true` unless it has been written meanwhile.
    ///
    /// After an error, only the device knows whether the file has the segment, so the file must be claimed again.
    /// Release 0.2.0 must no longer use the LUN, because its readers would not notice the change.
    pub fn release(mut self, segment: Segment) -> Result<(Writer, bool)> {
        self.trims.locked().empty.remove(&segment);
        let neighbors = self.map.locked().neighbors(segment);
        let Some((from, to)) = neighbors else {
            return Ok((self, false));
        };
        let Record { file, slots, .. } = self.read_own(segment)?;
        let blocks = Vec::from_iter(slots.into_iter().flatten());
        if !blocks
            .iter()
            .all(|it| self.trims.locked().zeroed.contains(it))
        {
            return Ok((self, false));
        }
        // The head has room for one bypass, so the records must be durable without the previous one.
        let (_, previous) = self.lun.read_live_head(file)?;
        if let Some(previous) = previous {
            self.relink(previous)?;
            self.lun.device.flush()?;
        }
        let serial = previous.map_or(0, |it| it.serial) + 1;
        let bypass = Bypass { serial, from, to };
        let mut head = self.lun.read_head(file)?;
        head.bypass = Some(bypass);
        self.lun.write_record(file.head, Some(&head))?;
        self.lun.device.flush()?;
        // These two steps may be lost. They spare other hosts a walk along the chain to find out which segments it has.
        self.relink(bypass)?;
        self.lun.write_record(segment, None)?;
        {
            let mut tail = self.tail.locked();
            tail.record = tail.record.clone().relinked(tail.segment, Some(bypass));
        }
        self.map.locked().remove(segment, &blocks);
        self.trims.locked().unmark(blocks);
        self.bypass = Some(bypass);
        Ok((self, true))
    }

    /// Reads the blocks without a mark, which may have been discarded in parts or by a former writer.
    fn has_only_zeroes(&self, segment: Segment) -> Result<bool> {
        let record = self.read_own(segment)?;
        let block_bytes = record.block_size.bytes() as usize;
        let (mut data, zeroes) = (Buffer::zeroed(block_bytes), vec![0u8; block_bytes]);
        let offsets = (segment.data_offset()..).step_by(block_bytes);
        for (block, offset) in record.slots.into_iter().zip(offsets) {
            let block = block.ok_or(Defect::MissingBlocks.at(segment))?;
            let is_unknown = self.trims.locked().zeroed.insert(block);
            if is_unknown {
                let read = self.lun.device.read_at(&mut data, offset);
                if read.is_err() || data[..] != zeroes[..] {
                    self.trims.locked().unmark([block]);
                    read?;
                    return Ok(false);
                }
            }
        }
        Ok(true)
    }

    /// Writes a bypass into the records at its ends.
    fn relink(&self, bypass: Bypass) -> Result<()> {
        for segment in [bypass.from, bypass.to] {
            let old = self.read_own(segment)?;
            let new = old.clone().relinked(segment, Some(bypass));
            if new != old {
                self.lun.write_record(segment, Some(&new))?;
            }
        }
        Ok(())
    }

    fn read_own(&self, segment: Segment) -> Result<Record> {
        let head = self.map.locked().segments[0];
        let record = self.lun.read_record(segment)?;
        let own = record.filter(|it| it.file.head == head);
        own.ok_or_else(|| Defect::Link.at(segment).into())
    }
}
