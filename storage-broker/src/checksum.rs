//! The checksum of an image: SHA-256 over the number and contents of each block that is not all zeroes.
//!
//! Holes cost nothing, and every copy has the same checksum.

use ring::digest::{Context, SHA256};
use storage_disk::store::DataMap;

pub(crate) const BLOCK_BYTES: usize = 64 << 10;
/// Comparing with this is much faster than testing each byte.
static ZERO_BLOCK: [u8; BLOCK_BYTES] = [0; BLOCK_BYTES];

/// Computes an image's checksum and data map from its data, which arrives in ascending order.
pub(crate) struct Checksum {
    context: Context,
    map: DataMap,
    size_bytes: u64,
    /// The offset up to which the last non-zero block is hashed, and that block's end.
    hashed_to: u64,
    block_end: u64,
}

impl Checksum {
    pub(crate) fn new(size_bytes: u64) -> Checksum {
        Checksum {
            context: Context::new(&SHA256),
            map: DataMap::default(),
            size_bytes,
            hashed_to: 0,
            block_end: 0,
        }
    }

    /// Adds the next data, which may start anywhere. Skipped ranges are zeroes.
    pub(crate) fn add(&mut self, mut offset: u64, mut data: &[u8]) {
        while !data.is_empty() {
            let (number, within) = (offset / BLOCK_BYTES as u64, offset % BLOCK_BYTES as u64);
            let (part, rest) = data.split_at(data.len().min(BLOCK_BYTES - within as usize));
            let end = offset + part.len() as u64;
            if *part != ZERO_BLOCK[..part.len()] {
                if offset >= self.block_end {
                    self.pad_to(self.block_end);
                    self.context.update(&number.to_be_bytes());
                    self.hashed_to = offset - within;
                    self.block_end = self.size_bytes.min(self.hashed_to + BLOCK_BYTES as u64);
                }
                self.pad_to(offset);
                self.context.update(part);
                self.hashed_to = end;
                self.map.add(offset..end);
            }
            (offset, data) = (end, rest);
        }
    }

    /// Returns the map, once all data before `offset` has been added.
    pub(crate) fn map_to(&mut self, offset: u64) -> &DataMap {
        self.map.complete_to(offset);
        &self.map
    }

    pub(crate) fn finish(mut self) -> Vec<u8> {
        self.pad_to(self.block_end);
        self.context.finish().as_ref().to_vec()
    }

    fn pad_to(&mut self, offset: u64) {
        let length = (offset - self.hashed_to) as usize;
        self.context.update(&ZERO_BLOCK[..length]);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checksum_follows_its_definition_however_the_data_is_divided() {
        let mut disk = vec![0; 5 * BLOCK_BYTES + 512];
        for at in [
            7,
            40_000,
            3 * BLOCK_BYTES - 1,
            3 * BLOCK_BYTES,
            5 * BLOCK_BYTES + 3,
        ] {
            disk[at] = 1;
        }
        let mut expected = Context::new(&SHA256);
        for number in [0_u64, 2, 3, 5] {
            expected.update(&number.to_be_bytes());
            expected.update(disk.chunks(BLOCK_BYTES).nth(number as usize).unwrap());
        }
        let expected = expected.finish();
        for length in [100, 4096, BLOCK_BYTES, 100_000, disk.len()] {
            let mut checksum = Checksum::new(disk.len() as u64);
            let pieces = (0..).step_by(length).zip(disk.chunks(length));
            for (offset, piece) in pieces.filter(|(_, piece)| piece.contains(&1)) {
                checksum.add(offset, piece);
            }
            assert_eq!(checksum.finish(), expected.as_ref(), "{length}");
        }
    }
}
