//! Whether a VMDK is all of its disk, by its header (VMware's "Virtual Disk Format 5.0", `SparseExtentHeader`).
//!
//! `qemu-img` can be told not to follow a VMDK to its parent, but not to leave its extents alone: one whose header has no capacity
//! is made of whatever files of this host the descriptor in it names.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

/// Where the header has the disk's size.
const CAPACITY: std::ops::Range<usize> = 12..20;
/// The descriptor follows the header's sector, and is given twenty.
const DESCRIPTOR_AT: usize = 512;
const HEAD_BYTES: u64 = 21 * 512;

/// Refuses one that leads to other files.
pub(super) fn is_whole(path: &Path) -> io::Result<()> {
    let mut head = Vec::new();
    File::open(path)?.take(HEAD_BYTES).read_to_end(&mut head)?;
    let Some(rest) = head.get(DESCRIPTOR_AT..) else {
        return Err(io::Error::other("it is cut short"));
    };
    let descriptor = rest.split(|byte| *byte == 0).next().unwrap_or_default();
    let why = if head[CAPACITY] == [0; 8] {
        "its content lies in other files"
    } else if String::from_utf8_lossy(descriptor).contains("parentFileNameHint") {
        "it is based on another disk, and holds only what was changed"
    } else {
        return Ok(());
    };
    Err(io::Error::other(format!(
        "{why}; if you trust it, make one file of them all: qemu-img convert -O qcow2"
    )))
}
