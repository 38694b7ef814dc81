//! The guest memory buffers of one request, each validated before use.

use virtio_queue::DescriptorChain;
use vm_memory::bitmap::AtomicBitmap;
use vm_memory::{Bytes as _, GuestAddress, GuestMemoryBackend, GuestMemoryError, GuestMemoryMmap};

use crate::builtin::devices::GuestMemory;

/// Pieces of one request at most, readable and writable together. More than any driver uses with the segment limits
/// that the devices state.
pub const PIECES_MAX: usize = 256;

/// The largest request, which the monitor may have to buffer.
pub const REQUEST_BYTES_MAX: u64 = 4 << 20;
/// The additional allowance for a request's header and status.
const HEADER_BYTES_MAX: u64 = 4096;

/// Pieces of guest memory that make up one run of bytes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Buffers {
    pieces: Vec<(GuestAddress, usize)>,
    bytes: usize,
}

/// A malformed descriptor chain.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChainError {
    /// The chain has a loop, or an index or table that is out of range.
    #[error("the descriptor chain does not end properly")]
    Broken,
    #[error("the descriptor chain has more than {PIECES_MAX} descriptors")]
    TooManyPieces,
    #[error("the request is larger than {REQUEST_BYTES_MAX} bytes")]
    TooLarge,
    #[error("{length} bytes at {address:#x} are not in guest memory")]
    OutOfRange { address: u64, length: u32 },
    #[error("a readable descriptor follows a writable one")]
    Order,
}

impl Buffers {
    /// The total length in bytes.
    pub fn len(&self) -> usize {
        self.bytes
    }

    pub fn is_empty(&self) -> bool {
        self.bytes == 0
    }

    /// Adds a piece, if it is in guest memory.
    fn push(
        &mut self,
        address: GuestAddress,
        length: u32,
        memory: &GuestMemory,
    ) -> Result<(), ChainError> {
        if !memory.check_range(address, length as usize) {
            return Err(ChainError::OutOfRange {
                address: address.0,
                length,
            });
        }
        self.pieces.push((address, length as usize));
        self.bytes += length as usize;
        Ok(())
    }

    /// The pieces: guest-physical addresses and bytes.
    pub fn pieces(&self) -> Vec<(u64, u32)> {
        let pieces = self.pieces.iter();
        pieces.map(|(at, bytes)| (at.0, *bytes as u32)).collect()
    }

    /// Rebuilds and validates buffers from the result of [`Buffers::pieces`].
    pub fn from_pieces(pieces: &[(u64, u32)], memory: &GuestMemory) -> Result<Buffers, ChainError> {
        if pieces.len() > PIECES_MAX {
            return Err(ChainError::TooManyPieces);
        }
        let mut buffers = Buffers::default();
        for &(address, length) in pieces {
            buffers.push(GuestAddress(address), length, memory)?;
            if buffers.bytes as u64 > REQUEST_BYTES_MAX + HEADER_BYTES_MAX {
                return Err(ChainError::TooLarge);
            }
        }
        Ok(buffers)
    }

    /// The pieces that hold the bytes from `from` on, for `length` at most.
    fn range(&self, from: usize, length: usize) -> impl Iterator<Item = (GuestAddress, usize)> {
        let mut skip = from;
        let mut left = length;
        self.pieces.iter().filter_map(move |&(address, bytes)| {
            let skipped = skip.min(bytes);
            skip -= skipped;
            let taken = (bytes - skipped).min(left);
            left -= taken;
            (taken > 0).then_some((GuestAddress(address.0 + skipped as u64), taken))
        })
    }

    /// Copies the bytes from offset `from` into `data`, and returns the number copied.
    pub fn read(
        &self,
        memory: &GuestMemoryMmap<AtomicBitmap>,
        from: usize,
        data: &mut [u8],
    ) -> Result<usize, GuestMemoryError> {
        let mut done = 0;
        for (address, bytes) in self.range(from, data.len()) {
            memory.read_slice(&mut data[done..done + bytes], address)?;
            done += bytes;
        }
        Ok(done)
    }

    /// Copies as much of `data` as fits at offset `from`, marks the pages dirty, and returns the number of bytes.
    pub fn write(
        &self,
        memory: &GuestMemoryMmap<AtomicBitmap>,
        from: usize,
        data: &[u8],
    ) -> Result<usize, GuestMemoryError> {
        let mut done = 0;
        for (address, bytes) in self.range(from, data.len()) {
            memory.write_slice(&data[done..done + bytes], address)?;
            done += bytes;
        }
        Ok(done)
    }
}

/// Validates a chain, and splits it into its readable and writable buffers.
pub fn collect(
    chain: DescriptorChain<GuestMemory>,
    memory: &GuestMemory,
    bytes_max: u64,
) -> Result<(Buffers, Buffers), ChainError> {
    let (mut readable, mut writable) = (Buffers::default(), Buffers::default());
    // The iterator stops silently at an error. Its last descriptor then still has the NEXT flag.
    let mut ended = false;
    for (index, piece) in chain.enumerate() {
        if index == PIECES_MAX {
            return Err(ChainError::TooManyPieces);
        }
        ended = !piece.has_next();
        if piece.len() == 0 {
            continue;
        }
        let side = if piece.is_write_only() {
            &mut writable
        } else if writable.is_empty() {
            &mut readable
        } else {
            return Err(ChainError::Order);
        };
        side.push(piece.addr(), piece.len(), memory)?;
        if (readable.bytes + writable.bytes) as u64 > bytes_max.saturating_add(HEADER_BYTES_MAX) {
            return Err(ChainError::TooLarge);
        }
    }
    if ended {
        Ok((readable, writable))
    } else {
        Err(ChainError::Broken)
    }
}
