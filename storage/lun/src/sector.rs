//! Metadata sectors. Each has its own checksum, because a device need not write more than 512 bytes atomically.

use uuid::Uuid;
use xxhash_rust::xxh3::xxh3_64_with_seed;

pub(crate) const SECTOR_BYTES: usize = 512;
/// The bytes before the checksum.
pub(crate) const PAYLOAD_BYTES: usize = SECTOR_BYTES - 8;

/// Covers the volume and the position too, so that a misdirected write or a former volume's sector is invalid.
fn checksum(sector: &[u8], volume: Uuid, offset: u64) -> [u8; 8] {
    let seed = xxh3_64_with_seed(volume.as_bytes(), offset);
    xxh3_64_with_seed(&sector[..PAYLOAD_BYTES], seed).to_le_bytes()
}

/// Sets the checksums of sectors that will be written at `offset`.
pub(crate) fn seal(sectors: &mut [u8], volume: Uuid, offset: u64) {
    let offsets = (offset..).step_by(SECTOR_BYTES);
    for (sector, offset) in sectors
        .as_chunks_mut::<SECTOR_BYTES>()
        .0
        .iter_mut()
        .zip(offsets)
    {
        let sum = checksum(sector, volume, offset);
        put(sector, PAYLOAD_BYTES, &sum);
    }
}

pub(crate) fn are_intact(sectors: &[u8], volume: Uuid, offset: u64) -> bool {
    let offsets = (offset..).step_by(SECTOR_BYTES);
    let mut sectors = sectors.as_chunks::<SECTOR_BYTES>().0.iter().zip(offsets);
    sectors.all(|(sector, offset)| field(sector, PAYLOAD_BYTES) == checksum(sector, volume, offset))
}

pub(crate) fn field<const N: usize>(page: &[u8], at: usize) -> [u8; N] {
    let mut bytes = [0; N];
    bytes.copy_from_slice(&page[at..][..N]);
    bytes
}

pub(crate) fn put(page: &mut [u8], at: usize, bytes: &[u8]) {
    page[at..][..bytes.len()].copy_from_slice(bytes);
}
