//! Reads the footer of a VHD file (Microsoft's "Virtual Hard Disk Image Format Specification").
//!
//! Every VHD ends with the footer, so a truncated one lacks it. A dynamic VHD also starts with a copy.

use crate::error::Defect;
use crate::file::be;

pub(crate) const MAGIC: &[u8] = b"conectix";
pub(crate) const FOOTER_BYTES: usize = 512;

#[derive(Clone, Copy, Debug)]
pub(crate) struct Footer {
    pub size_bytes: u64,
    disk_type: u64,
}

impl Footer {
    /// Finds a footer with a valid checksum at the end of `tail`. Before 2004, footers were one byte shorter.
    pub fn find(tail: &[u8]) -> Option<Footer> {
        let last = |length: usize| tail.get(tail.len().checked_sub(length)?..);
        let candidates = [last(FOOTER_BYTES), last(FOOTER_BYTES - 1)];
        let footer = candidates
            .into_iter()
            .flatten()
            .find(|it| it.starts_with(MAGIC))?;
        let summed = footer[..64].iter().chain(&footer[68..]);
        let sum: u32 = summed.map(|byte| u32::from(*byte)).sum();
        (u64::from(!sum) == be(&footer[64..68])).then(|| Footer {
            size_bytes: be(&footer[48..56]),
            disk_type: be(&footer[60..64]),
        })
    }

    /// Whether the file is the raw disk followed by this footer.
    pub fn is_fixed(self) -> bool {
        self.disk_type == 2
    }

    pub fn check(self) -> Result<(), Defect> {
        match self.disk_type {
            2 | 3 => Ok(()),
            4 => Err(Defect::HYPER_V_CHECKPOINT),
            _ => Err(Defect::Damaged("its disk type is invalid")),
        }
    }
}
