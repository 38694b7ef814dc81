//! Opens an image file that no VM is writing, and reads its metadata within bounds.
//!
//! QEMU and imago return zeroes for anything beyond the end of a file, so an interrupted copy looks like a valid disk to
//! them. Here, every such access is [`Defect::Truncated`].

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;

use nix::fcntl::{FcntlArg, fcntl};

use crate::error::{CheckError, Defect, ImageError};

pub(crate) const SECTOR_BYTES: u64 = 512;
/// Tables are read whole. The largest in real use, that of a 64 TiB VHDX with default blocks, has 16 MiB.
const TABLE_BYTES_MAX: u64 = 64 << 20;
/// QEMU holds a shared lock on this byte while it may write a file (block/file-posix.c).
const WRITER_LOCK: i64 = 101;
/// QEMU does not start to write a file while this byte is locked.
const NO_WRITER_LOCK: i64 = 201;

#[derive(Debug)]
pub(crate) struct ImageFile {
    pub file: File,
    pub bytes: u64,
}

impl ImageFile {
    /// Opens a regular file, and keeps QEMU from writing it until it is closed.
    pub fn open(path: &Path) -> Result<ImageFile, CheckError> {
        // Checked first, because opening a FIFO would block.
        if !path.metadata()?.is_file() {
            let path = path.to_owned();
            return Err(ImageError::NotAFile { path }.into());
        }
        let file = File::open(path)?;
        let lock = |kind: i32, byte: i64| libc::flock {
            l_type: kind as i16,
            l_whence: libc::SEEK_SET as i16,
            l_start: byte,
            l_len: 1,
            l_pid: 0,
        };
        // Both calls fail on a file system without locks, where QEMU cannot have any either.
        let _ = fcntl(
            &file,
            FcntlArg::F_OFD_SETLK(&lock(libc::F_RDLCK, NO_WRITER_LOCK)),
        );
        let mut holder = lock(libc::F_WRLCK, WRITER_LOCK);
        let asked = fcntl(&file, FcntlArg::F_OFD_GETLK(&mut holder));
        if asked.is_ok() && holder.l_type != libc::F_UNLCK as i16 {
            return Err(Defect::InUse.into());
        }
        let bytes = file.metadata()?.len();
        Ok(ImageFile { file, bytes })
    }

    /// Checks that a range is within the file.
    pub fn require(&self, offset: u64, length: u64) -> Result<(), Defect> {
        if length == 0 || offset.saturating_add(length) <= self.bytes {
            Ok(())
        } else {
            Err(Defect::Truncated)
        }
    }

    pub fn read(&self, offset: u64, length: u64) -> Result<Vec<u8>, CheckError> {
        self.require(offset, length)?;
        if length > TABLE_BYTES_MAX {
            return Err(Defect::Damaged("one of its tables is too large").into());
        }
        let mut data = vec![0; length as usize];
        self.file.read_exact_at(&mut data, offset)?;
        Ok(data)
    }

    /// The first `length` bytes, or all of a shorter file.
    pub fn head(&self, length: u64) -> Result<Vec<u8>, CheckError> {
        self.read(0, length.min(self.bytes))
    }

    /// Limits a list of tables to as many as fit into the file, so that a repeated table cannot cause endless reads.
    pub fn tables_max(&self, table_bytes: u64) -> usize {
        (self.bytes / table_bytes) as usize + 1
    }
}

/// A big-endian number of up to eight bytes.
pub(crate) fn be(bytes: &[u8]) -> u64 {
    bytes
        .iter()
        .fold(0, |sum, byte| sum << 8 | u64::from(*byte))
}

/// A little-endian number of up to eight bytes.
pub(crate) fn le(bytes: &[u8]) -> u64 {
    bytes
        .iter()
        .rfold(0, |sum, byte| sum << 8 | u64::from(*byte))
}

/// A number of sectors in bytes. An overflow yields a size that no file has.
pub(crate) fn sectors(count: u64) -> u64 {
    count.saturating_mul(SECTOR_BYTES)
}
