//! The pages that remain to be sent after a post-copy cutover, as pieces of the regions' bitmaps.
//!
//! In post-copy, the guest resumes on the destination before all memory is there. The source sends these *Left* frames
//! to list the missing pages, and the destination sends them to request pages. Decoding rejects pages outside guest
//! memory.

use super::payload::malformed;
use super::{Frame, Kind, Reader};
use crate::error::FrameError;
use crate::pages::Region;

/// The most words per piece: 64 KiB, which cover 2 GiB of memory.
pub const LEFT_WORDS_MAX: usize = 8192;

/// A piece of one region's bitmap. It starts at a word boundary.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RemainingPages {
    /// Region index.
    pub region: u32,
    /// The index of the first word in the region's bitmap.
    pub first_word: u32,
    /// The words: bit `p % 64` of word `p / 64` is page `p`.
    pub words: Vec<u64>,
}

impl RemainingPages {
    /// Splits the bitmaps into pieces, and omits the empty ones.
    pub fn pieces(bitmaps: &[Vec<u64>]) -> impl Iterator<Item = RemainingPages> + '_ {
        bitmaps.iter().enumerate().flat_map(|(region, words)| {
            let pieces = words.chunks(LEFT_WORDS_MAX).enumerate();
            let used = pieces.filter(|(_, words)| words.iter().any(|&word| word != 0));
            used.map(move |(piece, words)| RemainingPages {
                region: region as u32,
                first_word: (piece * LEFT_WORDS_MAX) as u32,
                words: words.to_vec(),
            })
        })
    }

    /// Creates a piece for a single page.
    pub fn page(region: usize, page: u64) -> RemainingPages {
        RemainingPages {
            region: region as u32,
            first_word: (page / 64) as u32,
            words: vec![1 << (page % 64)],
        }
    }

    pub fn encode(&self) -> Frame {
        let mut out = Vec::with_capacity(8 + self.words.len() * 8);
        out.extend_from_slice(&self.region.to_le_bytes());
        out.extend_from_slice(&self.first_word.to_le_bytes());
        for word in &self.words {
            out.extend_from_slice(&word.to_le_bytes());
        }
        Frame::new(Kind::Left, &out)
    }

    /// Decodes the payload, and checks that every page lies in its region.
    pub fn decode(payload: &[u8], regions: &[Region]) -> Result<RemainingPages, FrameError> {
        let bad = |what| malformed(Kind::Left, what);
        let mut reader = Reader::new(Kind::Left.label(), payload);
        let (region, first_word) = (reader.u32()?, reader.u32()?);
        let due = regions.get(region as usize);
        let due = due.ok_or(bad("no such region"))?;
        let mut words = Vec::with_capacity(reader.rest.len() / 8);
        while !reader.rest.is_empty() {
            words.push(reader.u64()?);
        }
        let end = first_word as usize + words.len();
        if words.is_empty() || end > due.bitmap_words() {
            return Err(bad("pages outside of the region"));
        }
        let used = due.pages % 64;
        let beyond = end == due.bitmap_words() && used != 0;
        if beyond && words.last().is_some_and(|last| last >> used != 0) {
            return Err(bad("pages outside of the region"));
        }
        Ok(RemainingPages {
            region,
            first_word,
            words,
        })
    }

    /// Sets these pages in `bitmaps`, which must match the regions used for decoding.
    pub fn add_to(&self, bitmaps: &mut [Vec<u64>]) {
        let region = bitmaps.get_mut(self.region as usize);
        let words = region.and_then(|words| words.get_mut(self.first_word as usize..));
        for (word, left) in words.into_iter().flatten().zip(&self.words) {
            *word |= left;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const REGIONS: [Region; 2] = [
        Region {
            guest_address: 0,
            pages: 70,
        },
        Region {
            guest_address: 1 << 32,
            pages: 64 * (LEFT_WORDS_MAX as u64 + 3),
        },
    ];

    #[test]
    fn pages_outside_of_their_region_are_refused() {
        let left = |region, first_word, words: &[u64]| {
            let words = words.to_vec();
            let left = RemainingPages {
                region,
                first_word,
                words,
            };
            let frame = left.encode().into_bytes();
            RemainingPages::decode(&frame[super::super::HEADER_BYTES..], &REGIONS).map(|_| ())
        };
        assert_eq!(left(0, 0, &[u64::MAX, 0b11_1111]), Ok(()));
        assert!(left(0, 1, &[1 << 6]).is_err(), "page 70 of 70");
        assert!(left(0, 2, &[0]).is_err());
        assert!(left(0, u32::MAX, &[1]).is_err());
        assert!(left(2, 0, &[1]).is_err());
        assert!(left(0, 0, &[]).is_err());
    }

    proptest! {
        #[test]
        fn bitmaps_round_trip_in_pieces(pages in proptest::collection::btree_set(0..REGIONS[1].pages, 0..9)) {
            let mut bitmaps = vec![vec![0; 2], vec![0; LEFT_WORDS_MAX + 3]];
            for page in &pages {
                bitmaps[1][(page / 64) as usize] |= 1 << (page % 64);
            }
            let mut arrived = vec![vec![0; 2], vec![0; LEFT_WORDS_MAX + 3]];
            for piece in RemainingPages::pieces(&bitmaps) {
                let frame = piece.encode().into_bytes();
                let piece = RemainingPages::decode(&frame[super::super::HEADER_BYTES..], &REGIONS).unwrap();
                piece.add_to(&mut arrived);
            }
            prop_assert_eq!(arrived, bitmaps);
        }
    }
}
