//! The sizes, limits and offsets of the format.

use std::fmt;

/// The unit in which files get space.
pub const SEGMENT_BYTES: u64 = 32 << 20;
/// The offset of 1 MiB that holds nothing, where any host may test a write.
pub const SCRATCH_OFFSET: u64 = 8 << 20;
/// The offset of 4 MiB in which hosts write their heartbeats.
pub const HEARTBEATS_OFFSET: u64 = 16 << 20;
/// The unit of metadata I/O, which suits devices with either sector size.
pub(crate) const PAGE_BYTES: usize = 4096;
/// The segments that one table describes. A table is as large as a segment.
pub(crate) const GROUP_SEGMENTS: u32 = (SEGMENT_BYTES / PAGE_BYTES as u64) as u32;
/// Allows 512 TiB, and bounds the memory of a scan.
pub(crate) const SEGMENTS_MAX: u32 = 1 << 24;
/// Keeps the numbers of the smallest blocks within 32 bits.
pub(crate) const FILE_BYTES_MAX: u64 = 64 << 40;
pub(crate) const NAME_BYTES_MAX: usize = 255;

/// The number of a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Segment(pub u32);

impl Segment {
    pub(crate) fn record_offset(self) -> u64 {
        self.table_offset() + u64::from(self.0 % GROUP_SEGMENTS) * PAGE_BYTES as u64
    }

    pub(crate) fn data_offset(self) -> u64 {
        self.table_offset() + u64::from(1 + self.0 % GROUP_SEGMENTS) * SEGMENT_BYTES
    }

    /// Counts the adjacent records from this one, up to `count_max` and below the segment `end`.
    pub(crate) fn adjacent_records(self, count_max: u32, end: u32) -> u32 {
        let in_table = GROUP_SEGMENTS - self.0 % GROUP_SEGMENTS;
        count_max.min(in_table).min(end.saturating_sub(self.0))
    }

    fn table_offset(self) -> u64 {
        (1 + u64::from(self.0 / GROUP_SEGMENTS) * u64::from(GROUP_SEGMENTS + 1)) * SEGMENT_BYTES
    }
}

impl fmt::Display for Segment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "segment {}", self.0)
    }
}

/// Counts the segments that fit on a device.
pub(crate) fn segments_in(size_bytes: u64) -> u64 {
    let units = (size_bytes / SEGMENT_BYTES).saturating_sub(1);
    units - units.div_ceil(u64::from(GROUP_SEGMENTS + 1))
}

/// The unit in which a file maps its contents into its segments.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum BlockSize {
    /// 64 KiB, for files with scattered contents, such as snapshots.
    Small,
    /// 1 MiB, for disks.
    Large,
}

impl BlockSize {
    pub(crate) fn bytes(self) -> u64 {
        match self {
            BlockSize::Small => 64 << 10,
            BlockSize::Large => 1 << 20,
        }
    }

    /// The blocks that one segment holds.
    pub(crate) fn slots(self) -> usize {
        (SEGMENT_BYTES / self.bytes()) as usize
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_segment_counts_once_all_of_it_fits() {
        for number in [0, 1, 8191, 8192, 8193, 16_384, SEGMENTS_MAX - 1] {
            let end = Segment(number).data_offset() + SEGMENT_BYTES;
            assert_eq!(segments_in(end - 1), u64::from(number));
            assert_eq!(segments_in(end), u64::from(number) + 1);
        }
        assert_eq!(segments_in(0), 0);
    }
}
