//! Queries and frees the allocated ranges of a local file.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

use nix::errno::Errno;
use nix::fcntl::{FallocateFlags, fallocate};
use nix::unistd::{Whence, lseek};

use super::super::Extent;
use super::super::zeroes::pieces;

/// The limit on extents per call. A file with a hole in every other block could have millions.
const EXTENTS_MAX: usize = 4096;

/// Zeroes a range by the cheapest method that the file system supports. With `may_free`, it may be deallocated.
pub(super) fn write_zeroes(
    file: &File,
    offset: u64,
    length: u64,
    may_free: bool,
) -> io::Result<()> {
    if length == 0
        || (may_free && allocate(file, FallocateFlags::FALLOC_FL_PUNCH_HOLE, offset, length)?)
        || allocate(file, FallocateFlags::FALLOC_FL_ZERO_RANGE, offset, length)?
    {
        return Ok(());
    }
    for (offset, zeroes) in pieces(offset, length) {
        file.write_all_at(&zeroes, offset)?;
    }
    Ok(())
}

/// Deallocates a range, if the file system supports that.
pub(super) fn discard(file: &File, offset: u64, length: u64) -> io::Result<()> {
    if length > 0 {
        allocate(file, FallocateFlags::FALLOC_FL_PUNCH_HOLE, offset, length)?;
    }
    Ok(())
}

/// Calls `fallocate`. Returns `false` if the file system does not support the mode.
fn allocate(file: &File, how: FallocateFlags, offset: u64, length: u64) -> io::Result<bool> {
    let how = how | FallocateFlags::FALLOC_FL_KEEP_SIZE;
    match fallocate(file, how, offset as i64, length as i64) {
        Ok(()) => Ok(true),
        Err(Errno::EOPNOTSUPP | Errno::ENOSYS) => Ok(false),
        Err(error) => Err(error.into()),
    }
}

/// Lists holes and data. Ranges of unknown status count as data.
pub(super) fn extents(file: &File, offset: u64, length: u64) -> io::Result<Vec<Extent>> {
    let end = offset + length;
    let mut at = offset;
    let mut found = Vec::new();
    while at < end && found.len() < EXTENTS_MAX {
        let data = match lseek(file, at as i64, Whence::SeekData) {
            Ok(data) => (data as u64).clamp(at, end),
            // The rest of the file is a hole.
            Err(Errno::ENXIO) => end,
            Err(Errno::EINVAL | Errno::EOPNOTSUPP) => at,
            Err(error) => return Err(error.into()),
        };
        let zeroes = data > at;
        let next = if zeroes {
            data
        } else {
            match lseek(file, at as i64, Whence::SeekHole) {
                Ok(hole) if hole as u64 > at => end.min(hole as u64),
                // A hole that appeared since the previous seek counts as data.
                _ => end,
            }
        };
        found.push(Extent {
            length: next - at,
            zeroes,
        });
        at = next;
    }
    Ok(found)
}
