//! The BLKDISCARD ioctl (`linux/fs.h`), for which the kernel sends UNMAP or the device's equivalent.

use std::io;
use std::os::fd::{AsFd, AsRawFd};

const BLKDISCARD: libc::Ioctl = 0x1277;

/// Implements [`lun_layout::Device::unmap`] on a block device.
pub(crate) fn discard(device: &impl AsFd, offset: u64, length: u64) -> io::Result<bool> {
    let range = [offset, length];
    // SAFETY: The kernel only reads two 64-bit numbers from `range`, which outlives the call.
    if unsafe { libc::ioctl(device.as_fd().as_raw_fd(), BLKDISCARD, range.as_ptr()) } == 0 {
        return Ok(true);
    }
    match io::Error::last_os_error() {
        error if error.raw_os_error() == Some(libc::EOPNOTSUPP) => Ok(false),
        error => Err(error),
    }
}
