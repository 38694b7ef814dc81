//! Checks sparse and stream-optimized VMDK files (VMware's "Virtual Disk Format 5.0").

pub(crate) mod descriptor;

use self::descriptor::Descriptor;
use crate::error::{CheckError, Defect};
use crate::file::{ImageFile, SECTOR_BYTES, le, sectors};

pub(crate) const MAGIC: &[u8] = b"KDMV";
/// The grain directory's offset in a stream whose real header is in the footer.
const DIRECTORY_AT_END: u64 = u64::MAX;
/// A compressed grain starts with its position on the disk (8 bytes) and its length (4 bytes).
const HAS_MARKERS: u64 = 1 << 17;
const MARKER_BYTES: u64 = 12;

/// Checks a sparse file that is a whole disk, and returns the disk's size.
pub(crate) fn check_monolithic(file: &ImageFile) -> Result<u64, CheckError> {
    let header = file.read(0, SECTOR_BYTES)?;
    let length = sectors(le(&header[36..44])).min(descriptor::BYTES_MAX);
    let descriptor = Descriptor::parse(&file.read(sectors(le(&header[28..36])), length)?)?;
    let size_bytes = check_extent(file)?;
    if descriptor.extents.len() != 1 {
        return Err(Defect::NotADisk {
            what: "one extent of a split VMDK",
            advice: "specify the descriptor, the small .vmdk file beside it",
        }
        .into());
    }
    Ok(size_bytes)
}

/// Checks that a sparse file has all its grains, and returns the size of the range that it stores.
pub(crate) fn check_extent(file: &ImageFile) -> Result<u64, CheckError> {
    let mut header = file.read(0, SECTOR_BYTES)?;
    if !header.starts_with(MAGIC) {
        return Err(Defect::Damaged("it is not a sparse VMDK extent").into());
    }
    // Without a capacity, qemu-img would open whichever files the embedded descriptor names.
    if le(&header[12..20]) == 0 {
        return Err(
            Defect::Damaged("its header has no capacity, so its data is in other files").into(),
        );
    }
    if le(&header[56..64]) == DIRECTORY_AT_END {
        let end = file.bytes.next_multiple_of(SECTOR_BYTES);
        header = file.read(end.saturating_sub(2 * SECTOR_BYTES), SECTOR_BYTES)?;
        if !header.starts_with(MAGIC) || le(&header[56..64]) == DIRECTORY_AT_END {
            return Err(Defect::Truncated.into());
        }
    }
    let (size_bytes, grain_bytes) = (sectors(le(&header[12..20])), sectors(le(&header[20..28])));
    let table_entries = le(&header[44..48]);
    if !(1..=512).contains(&table_entries) || !(1..=1 << 30).contains(&grain_bytes) {
        return Err(Defect::Damaged("its grain size is invalid").into());
    }
    file.require(0, sectors(le(&header[64..72])))?;
    let has_markers = le(&header[8..12]) & HAS_MARKERS != 0;
    let table_count = size_bytes.div_ceil(table_entries * grain_bytes);
    let directory = file.read(sectors(le(&header[56..64])), table_count * 4)?;
    let tables = directory.chunks(4).map(le).zip(0_u64..);
    let tables = tables.filter(|(sector, _)| *sector != 0);
    let mut last = None;
    for (sector, index) in tables.take(file.tables_max(table_entries * 4)) {
        let table = file.read(sectors(sector), table_entries * 4)?;
        let grains = table.chunks(4).map(le).zip(index * table_entries..);
        // 0 is an unallocated grain, and 1 a grain of zeroes.
        last = last.max(grains.filter(|(sector, _)| *sector > 1).max());
    }
    if let Some((sector, grain)) = last {
        let rest = size_bytes.saturating_sub(grain.saturating_mul(grain_bytes));
        let length = if has_markers {
            MARKER_BYTES + le(&file.read(sectors(sector), MARKER_BYTES)?[8..])
        } else {
            rest.min(grain_bytes)
        };
        file.require(sectors(sector), length)?;
    }
    Ok(size_bytes)
}
