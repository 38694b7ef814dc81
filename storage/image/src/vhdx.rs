//! Checks that a VHDX file is complete and has no parent (Microsoft's [MS-VHDX]).

use crate::error::{CheckError, Defect};
use crate::file::{ImageFile, SECTOR_BYTES, le};

const HEADERS_AT: [u64; 2] = [64 << 10, 128 << 10];
const REGION_TABLE_AT: u64 = 192 << 10;
/// The size of the region table and of the metadata table.
const TABLE_BYTES: u64 = 64 << 10;

// Regions and metadata items, by the first eight bytes of their GUIDs.
const BLOCK_TABLE: u64 = 0x4200_f623_2dc2_7766;
const METADATA: u64 = 0x4b9a_4790_8b7c_a206;
const FILE_PARAMETERS: u64 = 0x4d43_fa36_caa1_6737;
const DISK_SIZE: u64 = 0x4876_cd1b_2fa5_4224;
const LOGICAL_SECTOR_SIZE: u64 = 0x4709_a96f_8141_bf1d;

const HAS_PARENT: u64 = 1 << 1;
const BLOCK_PRESENT: u64 = 6;
/// In the block table, one entry for a sector bitmap follows the entries for this much data.
const CHUNK_BYTES: u64 = SECTOR_BYTES << 23;

const INVALID: Defect = Defect::Damaged("its VHDX metadata is invalid");

pub(crate) struct Vhdx {
    pub size_bytes: u64,
    /// Whether the file was not closed cleanly, so that its log must be replayed.
    pub has_log: bool,
}

pub(crate) fn check(file: &ImageFile) -> Result<Vhdx, CheckError> {
    let headers = [file.read(HEADERS_AT[0], 64)?, file.read(HEADERS_AT[1], 64)?];
    let valid = headers.iter().filter(|header| header.starts_with(b"head"));
    let current = valid
        .max_by_key(|header| le(&header[8..16]))
        .ok_or(INVALID)?;

    let regions = file.read(REGION_TABLE_AT, TABLE_BYTES)?;
    let region = |id| entry(&regions[16..], le(&regions[8..12]), id);
    let metadata_at = le(&region(METADATA)?[..8]);
    let items = file.read(metadata_at, TABLE_BYTES)?;
    let item = |id, length| {
        let offset = le(&entry(&items[32..], le(&items[10..12]), id)?[..4]);
        file.read(metadata_at + offset, length)
    };
    let parameters = item(FILE_PARAMETERS, 8)?;
    if le(&parameters[4..]) & HAS_PARENT != 0 {
        return Err(Defect::HYPER_V_CHECKPOINT.into());
    }
    if le(&item(LOGICAL_SECTOR_SIZE, 4)?) != SECTOR_BYTES {
        return Err(Defect::Unsupported {
            what: "a VHDX with 4 KiB logical sectors",
            advice: "copy its files to a disk with 512-byte logical sectors",
        }
        .into());
    }
    let (size_bytes, block_bytes) = (le(&item(DISK_SIZE, 8)?), le(&parameters[..4]));
    if !block_bytes.is_power_of_two() {
        return Err(INVALID.into());
    }

    let blocks = region(BLOCK_TABLE)?;
    let blocks = file.read(le(&blocks[..8]), le(&blocks[8..12]))?;
    let period = CHUNK_BYTES / block_bytes + 1;
    for (entry, index) in blocks
        .as_chunks()
        .0
        .iter()
        .copied()
        .map(u64::from_le_bytes)
        .zip(0_u64..)
    {
        if entry & 7 == BLOCK_PRESENT {
            let rest = size_bytes.saturating_sub((index - index / period) * block_bytes);
            file.require(entry >> 20 << 20, rest.min(block_bytes))?;
        }
    }
    Ok(Vhdx {
        size_bytes,
        has_log: current[48..64] != [0; 16],
    })
}

/// Finds a table entry, and returns the 16 bytes after its GUID.
fn entry(table: &[u8], count: u64, id: u64) -> Result<&[u8], Defect> {
    let mut entries = table.as_chunks::<32>().0.iter().take(count as usize);
    let found = entries.find(|entry| le(&entry[..8]) == id);
    found.map(|entry| &entry[16..]).ok_or(INVALID)
}
