//! Direct I/O on the storage below a LUN.

use std::fs::File;
use std::io::{self, Seek, SeekFrom};
use std::ops::{Deref, DerefMut};
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::fs::{FileExt, FileTypeExt};

use rustix::fs::{FallocateFlags, OFlags};
use rustix::io::Errno;

use crate::geometry::PAGE_BYTES;

/// Storage that all hosts see alike. Offsets and lengths are multiples of the sector size.
///
/// A power loss may keep any subset of the 512-byte sectors that were written since the last flush. A failed request
/// may have had any part of its effect, but must have none after it has returned.
pub trait Device: Send + Sync {
    fn size_bytes(&self) -> io::Result<u64>;

    /// A power of two from 512 to 4096.
    fn sector_bytes(&self) -> u64;

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()>;

    fn write_at(&self, data: &[u8], offset: u64) -> io::Result<()>;

    /// Makes a range read as zeroes, and deallocates it if the storage can.
    fn zero(&self, offset: u64, length: u64) -> io::Result<()>;

    /// Lets thin storage deallocate a range, whose contents are then undefined. Returns `false` if it has no such command.
    fn unmap(&self, _offset: u64, _length: u64) -> io::Result<bool> {
        Ok(false)
    }

    /// Makes the completed writes of every host durable.
    fn flush(&self) -> io::Result<()>;
}

/// Memory that direct I/O can use without a copy.
pub struct Buffer {
    memory: Memory,
}

enum Memory {
    Heap { bytes: Vec<u8>, start: usize },
    External(Box<dyn DerefMut<Target = [u8]> + Send + Sync>),
}

impl Buffer {
    pub fn zeroed(length: usize) -> Buffer {
        let mut bytes = vec![0; length + PAGE_BYTES];
        let start = bytes.as_ptr().addr().wrapping_neg() % PAGE_BYTES;
        bytes.truncate(start + length);
        Buffer {
            memory: Memory::Heap { bytes, start },
        }
    }

    /// Wraps memory that starts at a page boundary.
    pub fn external(memory: impl DerefMut<Target = [u8]> + Send + Sync + 'static) -> Buffer {
        assert!(is_aligned(&memory));
        Buffer {
            memory: Memory::External(Box::new(memory)),
        }
    }
}

impl Deref for Buffer {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        match &self.memory {
            Memory::Heap { bytes, start } => &bytes[*start..],
            Memory::External(memory) => memory,
        }
    }
}

impl DerefMut for Buffer {
    fn deref_mut(&mut self) -> &mut [u8] {
        match &mut self.memory {
            Memory::Heap { bytes, start } => &mut bytes[*start..],
            Memory::External(memory) => memory,
        }
    }
}

/// A block device, or a regular file in its place.
#[derive(Debug)]
pub struct DirectFile {
    file: File,
    sector_bytes: u64,
}

impl DirectFile {
    /// Turns the page cache off, because it would hide the writes of other hosts.
    pub fn new(file: File) -> io::Result<DirectFile> {
        let is_device = file.metadata()?.file_type().is_block_device();
        let sector_bytes = if is_device {
            rustix::fs::ioctl_blksszget(&file)?.into()
        } else {
            PAGE_BYTES as u64
        };
        if sector_bytes > PAGE_BYTES as u64 {
            let message = format!(
                "the device has sectors of {sector_bytes} bytes; the limit is {PAGE_BYTES}"
            );
            return Err(io::Error::new(io::ErrorKind::Unsupported, message));
        }
        match rustix::fs::fcntl_setfl(&file, OFlags::DIRECT) {
            // Some file systems have no direct I/O. A regular file serves only one host, so its cache is coherent.
            Err(Errno::INVAL) if !is_device => {}
            result => result?,
        }
        Ok(DirectFile { file, sector_bytes })
    }

    fn write_zeroes(&self, offset: u64, length: u64) -> io::Result<()> {
        const STEP_BYTES: u64 = 4 << 20;
        let zeroes = Buffer::zeroed(length.min(STEP_BYTES) as usize);
        (0..length)
            .step_by(STEP_BYTES as usize)
            .try_for_each(|done| {
                self.write_at(
                    &zeroes[..(length - done).min(STEP_BYTES) as usize],
                    offset + done,
                )
            })
    }
}

impl AsFd for DirectFile {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.file.as_fd()
    }
}

fn is_aligned(memory: &[u8]) -> bool {
    memory.as_ptr().addr().is_multiple_of(PAGE_BYTES)
}

impl Device for DirectFile {
    fn size_bytes(&self) -> io::Result<u64> {
        (&self.file).seek(SeekFrom::End(0))
    }

    fn sector_bytes(&self) -> u64 {
        self.sector_bytes
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        if is_aligned(buffer) {
            return self.file.read_exact_at(buffer, offset);
        }
        let mut aligned = Buffer::zeroed(buffer.len());
        self.file.read_exact_at(&mut aligned, offset)?;
        buffer.copy_from_slice(&aligned);
        Ok(())
    }

    fn write_at(&self, data: &[u8], offset: u64) -> io::Result<()> {
        if is_aligned(data) {
            return self.file.write_all_at(data, offset);
        }
        let mut aligned = Buffer::zeroed(data.len());
        aligned.copy_from_slice(data);
        self.file.write_all_at(&aligned, offset)
    }

    // On a block device, both modes guarantee zeroes. BLKDISCARD does not, so it could expose a deleted file.
    fn zero(&self, offset: u64, length: u64) -> io::Result<()> {
        for mode in [FallocateFlags::PUNCH_HOLE, FallocateFlags::ZERO_RANGE] {
            match rustix::fs::fallocate(
                &self.file,
                mode | FallocateFlags::KEEP_SIZE,
                offset,
                length,
            ) {
                Err(Errno::OPNOTSUPP) => {}
                result => return Ok(result?),
            }
        }
        self.write_zeroes(offset, length)
    }

    fn unmap(&self, offset: u64, length: u64) -> io::Result<bool> {
        let mode = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
        match rustix::fs::fallocate(&self.file, mode, offset, length) {
            Ok(()) => Ok(true),
            Err(Errno::OPNOTSUPP) => Ok(false),
            Err(error) => Err(error.into()),
        }
    }

    fn flush(&self) -> io::Result<()> {
        self.file.sync_data()
    }
}

/// Reads a range that need not consist of whole sectors.
pub(crate) fn read_bytes(device: &dyn Device, buffer: &mut [u8], offset: u64) -> io::Result<()> {
    let (sector, length) = (device.sector_bytes() as usize, buffer.len());
    let skipped = (offset % sector as u64) as usize;
    if skipped == 0 && length.is_multiple_of(sector) {
        return device.read_at(buffer, offset);
    }
    let mut sectors = Buffer::zeroed((skipped + length).next_multiple_of(sector));
    device.read_at(&mut sectors, offset - skipped as u64)?;
    buffer.copy_from_slice(&sectors[skipped..][..length]);
    Ok(())
}
