//! Splits a round into acknowledged portions, so that they need not be resent after a reconnect.

use crate::pages::{CHUNK_PAGES, count_set};

/// Words of a chunk in a bitmap.
pub const CHUNK_WORDS: usize = (CHUNK_PAGES / 64) as usize;

/// A chunk of the memory: its region, and its number there.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Place {
    pub region: usize,
    pub chunk: usize,
}

impl Place {
    /// Behind all memory.
    pub const END: Place = Place {
        region: usize::MAX,
        chunk: 0,
    };
}

/// Where a portion ends that begins at `from`: behind the chunk with which it has `pages_max` pages, or at the end.
pub fn portion_end(bitmaps: &[Vec<u64>], from: Place, pages_max: u64) -> Place {
    let mut pages = 0;
    for (region, bits) in bitmaps.iter().enumerate().skip(from.region) {
        let first = if region == from.region { from.chunk } else { 0 };
        for (chunk, words) in bits.chunks(CHUNK_WORDS).enumerate().skip(first) {
            if pages >= pages_max {
                return Place { region, chunk };
            }
            pages += count_set(words);
        }
    }
    Place::END
}

/// Forgets all pages before a place.
pub fn forget_before(bitmaps: &mut [Vec<u64>], place: Place) {
    for (region, bits) in bitmaps.iter_mut().enumerate() {
        let words = match region.cmp(&place.region) {
            std::cmp::Ordering::Less => bits.len(),
            std::cmp::Ordering::Equal => (place.chunk * CHUNK_WORDS).min(bits.len()),
            std::cmp::Ordering::Greater => 0,
        };
        bits[..words].fill(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn portions_follow_each_other_through_all_regions_and_lose_no_page() {
        // Chunks with 512, 0, 1 and 512 pages; then one with 100.
        let mut sparse = vec![0; CHUNK_WORDS * 4];
        sparse[..CHUNK_WORDS].fill(u64::MAX);
        sparse[CHUNK_WORDS * 2] = 1;
        sparse[CHUNK_WORDS * 3..].fill(u64::MAX);
        let bitmaps = vec![sparse, vec![u64::MAX, (1 << 36) - 1]];
        let pages = |bitmaps: &[Vec<u64>]| bitmaps.iter().map(|bits| count_set(bits)).sum::<u64>();
        for pages_max in [1, 512, 513, 600, 2_000] {
            let (mut from, mut left) = (Place::default(), pages(&bitmaps));
            while from != Place::END {
                let end = portion_end(&bitmaps, from, pages_max);
                assert!(end > from);
                let mut rest = bitmaps.clone();
                forget_before(&mut rest, end);
                let portion = left - pages(&rest);
                assert!(portion >= pages_max || end == Place::END);
                assert!(portion < pages_max + CHUNK_PAGES);
                (from, left) = (end, pages(&rest));
            }
            assert_eq!(left, 0);
        }
    }
}
