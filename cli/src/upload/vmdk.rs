//! Checks that a VMDK is self-contained, from its header (VMware's "Virtual Disk Format 5.0", `SparseExtentHeader`).
//!
//! `qemu-img` can be told to ignore a VMDK's parent, but not its extents. If the header has no capacity, the disk consists of
//! whichever files on this host the descriptor names.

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
        return Err(io::Error::other("the VMDK is truncated"));
    };
    let descriptor = rest.split(|byte| *byte == 0).next().unwrap_or_default();
    let why = if head[CAPACITY] == [0; 8] {
        "the VMDK's data is in other files"
    } else if String::from_utf8_lossy(descriptor).contains("parentFileNameHint") {
        "the VMDK is based on another disk, and contains only the changes"
    } else {
        return Ok(());
    };
    Err(io::Error::other(format!(
        "{why}; if you trust it, merge the files first: qemu-img convert -O qcow2"
    )))
}
