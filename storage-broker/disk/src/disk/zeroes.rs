//! Writes zeroes to a range when the storage has no faster way to clear it.

use std::sync::LazyLock;

use bytes::Bytes;

/// As many as any server takes in one WRITE.
pub(super) const PIECE_BYTES: u64 = 1 << 20;

/// One block of them for every write of zeroes there is.
static ZEROES: LazyLock<Bytes> = LazyLock::new(|| Bytes::from(vec![0; PIECE_BYTES as usize]));

/// So many zeroes, [`PIECE_BYTES`] at most; none of them copied.
pub(super) fn zeroes(length: u64) -> Bytes {
    ZEROES.slice(..length.min(PIECE_BYTES) as usize)
}

/// The writes that fill a range, in order.
pub(super) fn pieces(offset: u64, length: u64) -> impl Iterator<Item = (u64, Bytes)> + Send {
    (0..length)
        .step_by(PIECE_BYTES as usize)
        .map(move |done| (offset + done, zeroes(length - done)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pieces_cover_a_range_once() {
        let pieces: Vec<(u64, usize)> = pieces(7, 2 * PIECE_BYTES + 3)
            .map(|(offset, zeroes)| (offset, zeroes.len()))
            .collect();
        let whole = PIECE_BYTES as usize;
        assert_eq!(
            pieces,
            [
                (7, whole),
                (7 + PIECE_BYTES, whole),
                (7 + 2 * PIECE_BYTES, 3)
            ]
        );
        assert_eq!(super::pieces(7, 0).count(), 0);
    }
}
