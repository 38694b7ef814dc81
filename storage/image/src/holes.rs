//! Finds the holes of a sparse file.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::sync::{Mutex, PoisonError};

use nix::errno::Errno;
use nix::unistd::{Whence, lseek};

/// A file, and the range of data that was found in it last. Remembering that range saves a call for each block, which
/// is a round trip on a network file system.
#[derive(Debug)]
pub(crate) struct SparseFile {
    pub(crate) file: File,
    data: Mutex<Range<u64>>,
}

impl SparseFile {
    pub(crate) fn new(file: File) -> SparseFile {
        let data = Mutex::default();
        SparseFile { file, data }
    }

    /// The length of the hole at `offset`; 0 if there is data, or the file system cannot tell.
    pub(crate) fn hole_bytes(&self, offset: u64) -> io::Result<u64> {
        let mut data = self.data.lock().unwrap_or_else(PoisonError::into_inner);
        if data.contains(&offset) {
            return Ok(0);
        }
        let seek = |whence| lseek(&self.file, offset as i64, whence).map(|at| at as u64);
        let data_at = match seek(Whence::SeekData) {
            Ok(at) => at,
            // If the file has shrunk, the read that follows reports it.
            Err(Errno::ENXIO) => self.file.metadata()?.len(),
            Err(_) => offset,
        };
        if data_at == offset {
            *data = offset..seek(Whence::SeekHole).unwrap_or(u64::MAX);
        }
        Ok(data_at.saturating_sub(offset))
    }
}
