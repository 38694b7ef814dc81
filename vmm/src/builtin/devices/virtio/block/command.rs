//! Parses a request from the queue into a disk command (virtio 1.x, section 5.2.6).

use bytes::Bytes;
use vm_memory::GuestMemoryError;
use vm_memory::bitmap::AtomicBitmap;

use super::{DISCARD_BYTES_MAX, SECTOR_BYTES, ZEROES_BYTES_MAX};
use crate::builtin::devices::virtio::buffers::REQUEST_BYTES_MAX;
use crate::builtin::devices::virtio::mmio::Request;

/// The header: type, reserved, sector.
const HEADER_BYTES: usize = 16;
/// The request types that name a range (virtio 1.x, section 5.2.6).
const DISCARD: u64 = 11;
const WRITE_ZEROES: u64 = 13;
/// The size of a range, which follows the header: first sector, count, flags.
const RANGE_BYTES: usize = 16;
/// The flag that allows deallocating a zeroed range.
const MAY_FREE: u64 = 1;
/// The length of a disk's serial number.
pub const ID_BYTES: usize = 20;

/// A valid request. Offsets and lengths are in bytes, and are multiples of the sector size.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    Read {
        offset: u64,
        bytes: u32,
    },
    Write {
        offset: u64,
        data: Bytes,
    },
    Discard {
        offset: u64,
        length: u64,
    },
    WriteZeroes {
        offset: u64,
        length: u64,
        /// Whether the range may be deallocated.
        may_free: bool,
    },
    Flush,
    /// Read the serial number.
    GetId,
    Unknown(u32),
}

#[derive(Debug, thiserror::Error)]
pub enum CommandError {
    #[error("the request has no header or no status buffer")]
    Incomplete,
    #[error("{bytes} bytes is not a whole number of sectors, or exceeds {REQUEST_BYTES_MAX} bytes")]
    Length { bytes: usize },
    #[error("{bytes} bytes at sector {sector} are beyond the disk's {sectors} sectors")]
    OutOfRange {
        sector: u64,
        bytes: usize,
        sectors: u64,
    },
    #[error("the disk is read-only")]
    ReadOnly,
    #[error("cannot read the request's memory: {0}")]
    Memory(#[from] GuestMemoryError),
}

impl Command {
    /// Reads and checks a request against a disk of `sectors` sectors.
    pub fn parse(
        request: &Request,
        memory: &vm_memory::GuestMemoryMmap<AtomicBitmap>,
        sectors: u64,
        read_only: bool,
    ) -> Result<Command, CommandError> {
        let mut header = [0; HEADER_BYTES];
        if request.readable.read(memory, 0, &mut header)? < HEADER_BYTES
            || request.writable.is_empty()
        {
            return Err(CommandError::Incomplete);
        }
        let [kind, sector] = [&header[..4], &header[8..]].map(number);
        match kind {
            0 => {
                let bytes = request.writable.len() - 1;
                let offset = check(sector, bytes, sectors)?;
                Ok(Command::Read {
                    offset,
                    bytes: bytes as u32,
                })
            }
            1 if read_only => Err(CommandError::ReadOnly),
            1 => {
                let bytes = request.readable.len() - HEADER_BYTES;
                let offset = check(sector, bytes, sectors)?;
                let mut data = vec![0; bytes];
                request.readable.read(memory, HEADER_BYTES, &mut data)?;
                Ok(Command::Write {
                    offset,
                    data: data.into(),
                })
            }
            DISCARD | WRITE_ZEROES if read_only => Err(CommandError::ReadOnly),
            DISCARD | WRITE_ZEROES => {
                let mut stretch = [0; RANGE_BYTES];
                let bytes = request.readable.len().saturating_sub(HEADER_BYTES);
                // The device offers only one range per request.
                if bytes != RANGE_BYTES {
                    return Err(CommandError::Length { bytes });
                }
                request.readable.read(memory, HEADER_BYTES, &mut stretch)?;
                let [sector, count, flags] =
                    [&stretch[..8], &stretch[8..12], &stretch[12..]].map(number);
                let (most, known) = match kind {
                    DISCARD => (DISCARD_BYTES_MAX, 0),
                    _ => (ZEROES_BYTES_MAX, MAY_FREE),
                };
                if flags & !known != 0 {
                    return Ok(Command::Unknown(kind as u32));
                }
                let length = count * SECTOR_BYTES;
                let end = sector.checked_add(count);
                if length > most || end.is_none_or(|end| end > sectors) {
                    return Err(CommandError::OutOfRange {
                        sector,
                        bytes: length as usize,
                        sectors,
                    });
                }
                let offset = sector * SECTOR_BYTES;
                Ok(match kind {
                    DISCARD => Command::Discard { offset, length },
                    _ => Command::WriteZeroes {
                        offset,
                        length,
                        may_free: flags & MAY_FREE != 0,
                    },
                })
            }
            4 => Ok(Command::Flush),
            8 => Ok(Command::GetId),
            other => Ok(Command::Unknown(other as u32)),
        }
    }
}

fn number(bytes: &[u8]) -> u64 {
    bytes
        .iter()
        .rev()
        .fold(0, |number, byte| number << 8 | u64::from(*byte))
}

fn check(sector: u64, bytes: usize, sectors: u64) -> Result<u64, CommandError> {
    if !(bytes as u64).is_multiple_of(SECTOR_BYTES) || bytes as u64 > REQUEST_BYTES_MAX {
        return Err(CommandError::Length { bytes });
    }
    let end = sector.checked_add(bytes as u64 / SECTOR_BYTES);
    if end.is_none_or(|end| end > sectors) {
        return Err(CommandError::OutOfRange {
            sector,
            bytes,
            sectors,
        });
    }
    Ok(sector * SECTOR_BYTES)
}
