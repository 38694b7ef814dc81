//! A bounded set of the ranges of a file that may hold data.

use crate::disk::Extent;

const BLOCK_BYTES: u64 = 64 << 10;
/// Keeps a stored map near 128 KiB. Beyond this, the smallest holes count as data.
const RANGES_MAX: usize = 1 << 14;

/// The parts of a file that may hold data, in blocks of 64 KiB. The set only grows.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DataRanges {
    /// First and end blocks in ascending order, with a hole between any two ranges.
    blocks: Vec<(u32, u32)>,
}

impl DataRanges {
    /// Returns a set with everything before `end`.
    pub fn before(end: u64) -> DataRanges {
        let mut ranges = DataRanges::default();
        ranges.insert(0, end);
        ranges
    }

    /// Adds a range, in any order.
    pub fn insert(&mut self, offset: u64, length: u64) {
        if length > 0 {
            let number = |block| u32::try_from(block).unwrap_or(u32::MAX);
            let end = offset.saturating_add(length).div_ceil(BLOCK_BYTES);
            self.insert_blocks(number(offset / BLOCK_BYTES), number(end));
        }
    }

    pub(super) fn merge(&mut self, other: &DataRanges) {
        for &(first, end) in &other.blocks {
            self.insert_blocks(first, end);
        }
    }

    fn insert_blocks(&mut self, first: u32, end: u32) {
        let from = self.blocks.partition_point(|it| it.1 < first);
        let to = self.blocks.partition_point(|it| it.0 <= end);
        if from < to {
            self.blocks[from] = (
                first.min(self.blocks[from].0),
                end.max(self.blocks[to - 1].1),
            );
            self.blocks.drain(from + 1..to);
        } else {
            self.blocks.insert(from, (first, end));
        }
        if self.blocks.len() > RANGES_MAX {
            self.close_smallest_holes();
        }
    }

    fn close_smallest_holes(&mut self) {
        let pairs = self.blocks.windows(2);
        let mut holes: Vec<_> = pairs.map(|it| (it[1].0 - it[0].1, it[1].0)).collect();
        let largest = *holes.select_nth_unstable(RANGES_MAX / 8).1;
        self.blocks.dedup_by(|next, last| {
            let closes = (next.0 - last.1, next.0) <= largest;
            if closes {
                last.1 = next.1;
            }
            closes
        });
    }

    /// Describes a whole range of the file.
    pub(super) fn extents(&self, offset: u64, length: u64) -> Vec<Extent> {
        let (mut at, end, mut extents) = (offset, offset + length, Vec::new());
        let mut reach = |to: u64, zeroes| {
            let length = to.min(end).saturating_sub(at);
            extents.extend((length > 0).then_some(Extent { length, zeroes }));
            at += length;
        };
        let bytes = |block: u32| u64::from(block) * BLOCK_BYTES;
        let from = self.blocks.partition_point(|it| bytes(it.1) <= offset);
        for range in self.blocks[from..]
            .iter()
            .take_while(|it| bytes(it.0) < end)
        {
            reach(bytes(range.0), true);
            reach(bytes(range.1), false);
        }
        reach(end, true);
        extents
    }

    /// Encodes the first and the end block of each range, as big-endian 32-bit numbers.
    pub fn encode(&self) -> Vec<u8> {
        let numbers = self.blocks.iter().flat_map(|it| [it.0, it.1]);
        numbers.flat_map(u32::to_be_bytes).collect()
    }

    /// Returns `None` unless the bytes are a result of [`DataRanges::encode`].
    pub fn decode(bytes: &[u8]) -> Option<DataRanges> {
        let (pairs, rest) = bytes.as_chunks::<8>();
        let pairs = pairs.iter().map(|pair| u64::from_be_bytes(*pair));
        let blocks: Vec<_> = pairs.map(|it| ((it >> 32) as u32, it as u32)).collect();
        let ascends = blocks
            .iter()
            .flat_map(|it| [it.0, it.1])
            .is_sorted_by(|a, b| a < b);
        (ascends && rest.is_empty() && blocks.len() <= RANGES_MAX).then_some(DataRanges { blocks })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_set_keeps_every_write_and_the_largest_holes() {
        let offset = |number: u64| number * 7_919 % 100_003 * 4 * BLOCK_BYTES + BLOCK_BYTES - 1;
        let offsets = (0..2 * RANGES_MAX as u64).map(offset).chain([1 << 40]);
        let mut ranges = DataRanges::default();
        offsets.clone().for_each(|offset| ranges.insert(offset, 2));
        let ranges = DataRanges::decode(&ranges.encode()).unwrap();
        let only = |zeroes| [Extent { length: 2, zeroes }];
        for offset in offsets {
            assert_eq!(ranges.extents(offset, 2), only(false));
        }
        assert_eq!(ranges.extents(1 << 39, 2), only(true));
        assert_eq!(DataRanges::decode(&[0, 0, 0, 2, 0, 0, 0, 1]), None);
    }
}
