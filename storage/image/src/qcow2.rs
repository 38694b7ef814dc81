//! Reads the header of a qcow2 file, and checks that the file is complete (QEMU's docs/interop/qcow2.rst).

use crate::error::{CheckError, Defect};
use crate::file::{ImageFile, SECTOR_BYTES, be};

pub(crate) const MAGIC: &[u8] = b"QFI\xfb";
/// The header, its extensions and the backing file's name are in the first cluster, which has at most this size.
pub(crate) const HEADER_BYTES_MAX: u64 = 2 << 20;
/// QEMU's limit. The table is read whole.
const L1_ENTRIES_MAX: u64 = 4 << 20;

// Parts of a table entry.
const OFFSET_MASK: u64 = 0x00ff_ffff_ffff_fe00;
const COMPRESSED: u64 = 1 << 62;
const ZERO: u64 = 1;

// Incompatible features.
const CORRUPT: u64 = 1 << 1;
pub(crate) const EXTERNAL_DATA: u64 = 1 << 2;
const SUBCLUSTERS: u64 = 1 << 4;

// Header extensions.
const BACKING_FORMAT: u64 = 0xe279_2aca;
const DATA_FILE: u64 = 0x4441_5441;

/// The fixed fields of the header.
#[derive(Debug)]
pub(crate) struct Header {
    pub size_bytes: u64,
    cluster_bits: u64,
    features: u64,
    l1_offset: u64,
    l1_entries: u64,
    extensions_at: usize,
}

/// The other files that an image names.
#[derive(Debug, Default)]
pub(crate) struct References<'a> {
    pub backing: Option<&'a [u8]>,
    pub backing_format: Option<&'a [u8]>,
    pub data_file: Option<&'a [u8]>,
}

impl Header {
    pub fn parse(head: &[u8]) -> Result<Header, Defect> {
        let field = |at: usize, length| head.get(at..at + length).map(be).ok_or(Defect::Truncated);
        let (features, extensions_at) = match field(4, 4)? {
            2 => (0, 72),
            3 => (field(72, 8)?, field(100, 4)? as usize),
            _ => {
                return Err(Defect::Unsupported {
                    what: "a qcow image of a version other than 2 or 3",
                    advice: "convert it with qemu-img convert -O qcow2",
                });
            }
        };
        let header = Header {
            size_bytes: field(24, 8)?,
            cluster_bits: field(20, 4)?,
            features,
            l1_offset: field(40, 8)?,
            l1_entries: field(36, 4)?,
            extensions_at,
        };
        if field(32, 4)? != 0 {
            Err(Defect::Encrypted {
                advice: "decrypt it: qemu-img convert --object secret,id=key,file=PASSPHRASE_FILE --image-opts driver=qcow2,file.filename=FILE,encrypt.key-secret=key -O qcow2 plain.qcow2",
            })
        } else if features & CORRUPT != 0 {
            Err(Defect::Damaged(
                "QEMU has marked it as corrupt; repair a copy with qemu-img check -r all",
            ))
        } else if !(9..=21).contains(&header.cluster_bits) {
            Err(Defect::Damaged("its cluster size is invalid"))
        } else if header.l1_entries > L1_ENTRIES_MAX {
            Err(Defect::Damaged("its L1 table is too large"))
        } else {
            Ok(header)
        }
    }

    /// Whether it has features that only QEMU reads: zstd, extended L2 entries or the dirty bit.
    pub fn needs_qemu(&self) -> bool {
        self.features & !EXTERNAL_DATA != 0
    }

    pub fn references<'a>(&self, head: &'a [u8]) -> Result<References<'a>, Defect> {
        let slice = |at: usize, length: usize| {
            let found = head.get(at..).and_then(|rest| rest.get(..length));
            found.ok_or(Defect::Truncated)
        };
        let mut references = References::default();
        let (name_at, name_bytes) = (be(slice(8, 8)?) as usize, be(slice(16, 4)?) as usize);
        let mut end = 1 << self.cluster_bits;
        if name_at != 0 && name_bytes != 0 {
            references.backing = Some(slice(name_at, name_bytes)?);
            end = name_at;
        }
        let mut at = self.extensions_at;
        while at + 8 <= end {
            let length = be(slice(at + 4, 4)?) as usize;
            match be(slice(at, 4)?) {
                0 => break,
                BACKING_FORMAT => references.backing_format = Some(slice(at + 8, length)?),
                DATA_FILE if self.features & EXTERNAL_DATA != 0 => {
                    references.data_file = Some(slice(at + 8, length)?);
                }
                _ => {}
            }
            at += 8 + length.next_multiple_of(8);
        }
        if self.features & EXTERNAL_DATA != 0 && references.data_file.is_none() {
            return Err(Defect::Damaged("it does not name its external data file"));
        }
        Ok(references)
    }

    /// Checks that the tables are within `file`, and the clusters that they name within `data`.
    pub fn check_complete(&self, file: &ImageFile, data: &ImageFile) -> Result<(), CheckError> {
        let cluster_bytes = 1_u64 << self.cluster_bits;
        let entry_bytes = if self.features & SUBCLUSTERS != 0 {
            16
        } else {
            8
        };
        let l1 = file.read(self.l1_offset, self.l1_entries * 8)?;
        let tables = l1.chunks(8).map(|entry| be(entry) & OFFSET_MASK);
        let tables = tables.zip(0_u64..).filter(|(offset, _)| *offset != 0);
        for (offset, index) in tables.take(file.tables_max(cluster_bytes)) {
            let first = index * (cluster_bytes / entry_bytes as u64);
            let table = file.read(offset, cluster_bytes)?;
            for (entry, cluster) in table.chunks(entry_bytes).zip(first..) {
                let rest = self.size_bytes.saturating_sub(cluster * cluster_bytes);
                let (offset, length) = self.stored_range(entry);
                data.require(offset, length.min(rest))?;
            }
        }
        Ok(())
    }

    /// The offset and length of the data that an L2 entry names.
    fn stored_range(&self, entry: &[u8]) -> (u64, u64) {
        let (descriptor, cluster_bytes) = (be(&entry[..8]), 1_u64 << self.cluster_bits);
        let offset = descriptor & OFFSET_MASK;
        if descriptor & COMPRESSED != 0 {
            // The length is rounded up to sectors. A shorter loss makes the decompression fail.
            let offset_bits = 70 - self.cluster_bits;
            let more_sectors = (descriptor & (COMPRESSED - 1)) >> offset_bits;
            let length = more_sectors.saturating_sub(1) * SECTOR_BYTES;
            (descriptor & ((1 << offset_bits) - 1), length.max(1))
        } else if self.features & SUBCLUSTERS != 0 {
            let allocated = 32 - (be(&entry[8..]) as u32).leading_zeros();
            (offset, u64::from(allocated) * (cluster_bytes / 32))
        } else if offset != 0 && descriptor & ZERO == 0 {
            (offset, cluster_bytes)
        } else {
            (0, 0)
        }
    }
}
