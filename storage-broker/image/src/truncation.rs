//! Detects a truncated qcow2 file. Readers return zeroes for anything beyond the end of a file, so an interrupted download
//! or copy would otherwise look like a valid disk.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

const OFFSET_MASK: u64 = 0x00ff_ffff_ffff_fe00;
const COMPRESSED: u64 = 1 << 62;
const ZERO: u64 = 1;
/// Incompatible features, in version 3.
const EXTERNAL_DATA: u64 = 1 << 2;
const SUBCLUSTERS: u64 = 1 << 4;

fn number(bytes: &[u8]) -> u64 {
    bytes
        .iter()
        .fold(0, |sum, byte| sum << 8 | u64::from(*byte))
}

/// Checks that the tables of a qcow2 file, and all clusters that they name, are within the file.
pub(crate) fn check(file: &File) -> io::Result<()> {
    let file_bytes = file.metadata()?.len();
    let within = |offset: u64, length: u64| match offset.saturating_add(length) <= file_bytes {
        true => Ok(()),
        false => Err(io::Error::other(
            "the file is truncated; copy or download it again",
        )),
    };
    let read = |offset: u64, length: u64| {
        within(offset, length)?;
        let mut data = vec![0; length as usize];
        file.read_exact_at(&mut data, offset).map(|()| data)
    };
    let header = read(0, 80)?;
    let (cluster_bits, disk_bytes) = (number(&header[20..24]), number(&header[24..32]));
    let features = if number(&header[4..8]) >= 3 {
        number(&header[72..80])
    } else {
        0
    };
    // The reader rejects other cluster sizes with a better message.
    if !(9..=21).contains(&cluster_bits) || features & EXTERNAL_DATA != 0 {
        return Ok(());
    }
    let (cluster_bytes, has_subclusters) = (1_u64 << cluster_bits, features & SUBCLUSTERS != 0);
    let entry_bytes = if has_subclusters { 16 } else { 8 };
    let l1 = read(number(&header[40..48]), number(&header[36..40]) * 8)?;
    let tables = l1
        .chunks(8)
        .map(|entry| number(entry) & OFFSET_MASK)
        .zip(0_u64..);
    // A valid file has room for all its tables; one that repeats a table must not cause endless reads.
    let tables = tables.filter(|(offset, _)| *offset != 0);
    for (offset, index) in tables.take((file_bytes / cluster_bytes) as usize + 1) {
        let first = index * (cluster_bytes / entry_bytes as u64);
        for (entry, cluster) in read(offset, cluster_bytes)?
            .chunks(entry_bytes)
            .zip(first..)
        {
            let (descriptor, bitmap) = (number(&entry[..8]), number(&entry[8..]));
            let needed = disk_bytes
                .saturating_sub(cluster * cluster_bytes)
                .min(cluster_bytes);
            let place = descriptor & OFFSET_MASK;
            if needed == 0 {
                break;
            } else if descriptor & COMPRESSED != 0 {
                within(descriptor & ((1 << (70 - cluster_bits)) - 1), 1)?;
            } else if has_subclusters {
                let allocated = u64::from(32 - (bitmap as u32).leading_zeros());
                let length = needed.min(allocated * (cluster_bytes / 32));
                within(if length > 0 { place } else { 0 }, length)?;
            } else if place != 0 && descriptor & ZERO == 0 {
                within(place, needed)?;
            }
        }
    }
    Ok(())
}
