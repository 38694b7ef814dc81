//! Converts blocks to and from their form on the link between two clusters.

use cluster_model::replica::PassPosition;
use proto::broker::{DiskPiece, ReadDiskReply};
use proto::peer as wire;
use storage_disk::snapshot::BLOCK_BYTES;

use super::ReplicaError;

/// The longest piece. On a slow link, a message has just one.
pub(super) const PIECE_BYTES_MAX: u32 = 256 << 10;
/// The disk bytes that one message covers with pieces, which the broker writes in one call.
pub(super) const PART_BYTES_MAX: usize = 8 << 20;

/// The start of a block's SHA-256. A guest could make a weaker checksum hide its writes.
pub(super) type Sum = [u8; 16];

pub(super) fn is_zero(data: &[u8]) -> bool {
    let (words, rest) = data.as_chunks::<16>();
    words.iter().all(|it| *it == [0; 16]) && rest.iter().all(|it| *it == 0)
}

/// A disk's last block is padded with zeroes, because the other disk may be longer.
pub(super) fn sum(block: &[u8]) -> Sum {
    let mut context = ring::digest::Context::new(&ring::digest::SHA256);
    context.update(block);
    context.update(&vec![0; BLOCK_BYTES as usize - block.len()]);
    let mut sum = Sum::default();
    sum.copy_from_slice(&context.finish().as_ref()[..size_of::<Sum>()]);
    sum
}

/// The numbers and checksums of a read's blocks that are not zero.
pub(super) fn sums(read: &ReadDiskReply) -> Vec<(u64, Sum)> {
    let pieces = read.pieces.iter();
    let blocks =
        pieces.flat_map(|it| (it.offset / BLOCK_BYTES..).zip(it.data.chunks(BLOCK_BYTES as usize)));
    let blocks = blocks.filter(|(_, block)| !is_zero(block));
    blocks.map(|(number, block)| (number, sum(block))).collect()
}

pub(super) fn to_wire(position: PassPosition) -> Option<wire::PassPosition> {
    let PassPosition { disk, offset } = position;
    Some(wire::PassPosition { disk, offset })
}

pub(super) fn from_wire(position: Option<wire::PassPosition>) -> PassPosition {
    let wire::PassPosition { disk, offset } = position.unwrap_or_default();
    PassPosition { disk, offset }
}

/// Compresses the data if that makes it shorter.
pub(super) fn encode(data: &[u8]) -> Vec<u8> {
    let compressed = zstd::bulk::compress(data, 1).ok();
    compressed
        .filter(|it| it.len() < data.len())
        .unwrap_or_else(|| data.to_vec())
}

/// Checks and decompresses a part's pieces. Returns them for each of the disks, which have these sizes.
pub(super) fn decode(
    pieces: Vec<wire::PassPiece>,
    sizes: &[u64],
) -> Result<Vec<Vec<DiskPiece>>, ReplicaError> {
    let mut disks = vec![Vec::new(); sizes.len()];
    let (mut reached, mut total_bytes) = (PassPosition::default(), 0);
    for piece in pieces {
        let (at, length) = (from_wire(piece.at), piece.length as usize);
        let left_bytes = (sizes.get(at.disk as usize)).and_then(|it| it.checked_sub(at.offset));
        total_bytes += length;
        let is_valid = (1..=PIECE_BYTES_MAX).contains(&piece.length)
            && total_bytes <= PART_BYTES_MAX
            && at >= reached
            && at.offset.is_multiple_of(BLOCK_BYTES);
        let Some(left_bytes) = left_bytes.filter(|it| *it > 0 && is_valid) else {
            return Err(ReplicaError::Invalid("a piece is out of range"));
        };
        let mut data = match piece.data.len() {
            0 => Vec::new(),
            encoded if encoded == length => piece.data,
            _ => zstd::bulk::decompress(&piece.data, length)
                .ok()
                .filter(|it| it.len() == length)
                .ok_or(ReplicaError::Invalid("a piece cannot be decompressed"))?,
        };
        // The disk may end within the last block.
        let length = left_bytes.min(length as u64);
        if !is_zero(data.get(length as usize..).unwrap_or_default()) {
            return Err(ReplicaError::Invalid("a piece exceeds its disk"));
        }
        data.truncate(length as usize);
        reached = PassPosition {
            offset: at.offset + length,
            ..at
        };
        disks[at.disk as usize].push(DiskPiece {
            offset: at.offset,
            length: length as u32,
            data,
        });
    }
    Ok(disks)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn piece(disk: u32, block: u64, data: &[u8]) -> wire::PassPiece {
        let offset = block * BLOCK_BYTES;
        wire::PassPiece {
            at: to_wire(PassPosition { disk, offset }),
            length: data.len() as u32,
            data: encode(data),
        }
    }

    #[test]
    fn a_padded_last_block_is_cut_to_its_disk() {
        let mut block = vec![0; BLOCK_BYTES as usize];
        block[..512].fill(7);
        let disks = decode(vec![piece(1, 1, &block)], &[512, BLOCK_BYTES + 512]).unwrap();
        assert!(disks[0].is_empty());
        assert_eq!(
            (disks[1][0].length, &disks[1][0].data[..]),
            (512, &block[..512])
        );
        assert_eq!(sum(&block), sum(&block[..512]));
    }

    #[test]
    fn bad_pieces_are_refused() {
        let block = vec![1; BLOCK_BYTES as usize];
        let bomb = wire::PassPiece {
            length: 4_096,
            ..piece(0, 0, &block)
        };
        let too_many = (0..129).map(|at| piece(0, at, &block)).collect();
        let sizes = [200 * BLOCK_BYTES + 512];
        for pieces in [
            vec![piece(1, 0, &block)],
            vec![piece(0, 200, &block)],
            vec![piece(0, 201, &block)],
            vec![piece(0, 1, &block), piece(0, 1, &block)],
            vec![piece(0, 0, &block.repeat(5))],
            vec![piece(0, 0, &[])],
            vec![bomb],
            too_many,
        ] {
            assert!(decode(pieces, &sizes).is_err());
        }
    }
}
