//! Writes zeroes to a range when the storage has no faster way to clear it.

use std::sync::LazyLock;

use bytes::Bytes;

/// The size of the largest WRITE.
pub(super) const PIECE_BYTES: u64 = 1 << 20;

/// The buffer that all writes of zeroes share.
static ZEROES: LazyLock<Bytes> = LazyLock::new(|| Bytes::from(vec![0; PIECE_BYTES as usize]));

/// Returns up to [`PIECE_BYTES`] zeroes without copying.
pub(super) fn zeroes(length: u64) -> Bytes {
    ZEROES.slice(..length.min(PIECE_BYTES) as usize)
}

/// Returns the writes that zero a range, in order.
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
