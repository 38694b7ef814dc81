//! Splits a round into acknowledged portions, so that they need not be resent after a reconnect.
//!
//! A *round* is one pass of the migration source over its dirty bitmaps, which have one bit per page and one bitmap per
//! memory region. A *portion* is a consecutive range of 2 MiB *chunks*. Together, the portions cover each page exactly
//! once.

use crate::pages::{CHUNK_PAGES, count_set};

/// Bitmap words per chunk.
pub const CHUNK_WORDS: usize = (CHUNK_PAGES / 64) as usize;

/// A chunk's region, and its index within that region.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct ChunkPosition {
    pub region: usize,
    pub chunk: usize,
}

impl ChunkPosition {
    /// A position after all memory.
    pub const END: ChunkPosition = ChunkPosition {
        region: usize::MAX,
        chunk: 0,
    };
}

/// Returns the exclusive end of the portion that starts at `from`: after the chunk that brings it to `pages_max` pages,
/// or [`ChunkPosition::END`].
pub fn portion_end(bitmaps: &[Vec<u64>], from: ChunkPosition, pages_max: u64) -> ChunkPosition {
    let mut pages = 0;
    for (region, bits) in bitmaps.iter().enumerate().skip(from.region) {
        let first = if region == from.region { from.chunk } else { 0 };
        for (chunk, words) in bits.chunks(CHUNK_WORDS).enumerate().skip(first) {
            if pages >= pages_max {
                return ChunkPosition { region, chunk };
            }
            pages += count_set(words);
        }
    }
    ChunkPosition::END
}

/// Clears all pages before `position`.
pub fn forget_before(bitmaps: &mut [Vec<u64>], position: ChunkPosition) {
    for (region, bits) in bitmaps.iter_mut().enumerate() {
        let words = match region.cmp(&position.region) {
            std::cmp::Ordering::Less => bits.len(),
            std::cmp::Ordering::Equal => (position.chunk * CHUNK_WORDS).min(bits.len()),
            std::cmp::Ordering::Greater => 0,
        };
        bits[..words].fill(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn portions_cover_every_page() {
        // Chunks with 512, 0, 1 and 512 pages; then one with 100.
        let mut sparse = vec![0; CHUNK_WORDS * 4];
        sparse[..CHUNK_WORDS].fill(u64::MAX);
        sparse[CHUNK_WORDS * 2] = 1;
        sparse[CHUNK_WORDS * 3..].fill(u64::MAX);
        let bitmaps = vec![sparse, vec![u64::MAX, (1 << 36) - 1]];
        let pages = |bitmaps: &[Vec<u64>]| bitmaps.iter().map(|bits| count_set(bits)).sum::<u64>();
        for pages_max in [1, 512, 513, 600, 2_000] {
            let (mut from, mut left) = (ChunkPosition::default(), pages(&bitmaps));
            while from != ChunkPosition::END {
                let end = portion_end(&bitmaps, from, pages_max);
                assert!(end > from);
                let mut rest = bitmaps.clone();
                forget_before(&mut rest, end);
                let portion = left - pages(&rest);
                assert!(portion >= pages_max || end == ChunkPosition::END);
                assert!(portion < pages_max + CHUNK_PAGES);
                (from, left) = (end, pages(&rest));
            }
            assert_eq!(left, 0);
        }
    }
}
