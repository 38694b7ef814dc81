//! Checks that VDI, QED and Parallels files are complete and have no parent. Each function returns the disk's size.

use crate::error::{CheckError, Defect};
use crate::file::{ImageFile, le, sectors};

/// VirtualBox appends blocks in the order of their allocation, and counts them in the header.
pub(crate) fn check_vdi(file: &ImageFile) -> Result<u64, CheckError> {
    let header = file.read(0, 0x188)?;
    let field = |at: usize| le(&header[at..at + 4]);
    let (image_type, data_at, allocated) = (field(0x4c), field(0x158), field(0x184));
    if image_type > 2 {
        return Err(Defect::Delta {
            what: "a VirtualBox snapshot",
            advice: "merge it with VBoxManage clonemedium, and import the result",
        }
        .into());
    }
    let block_bytes = field(0x178) + field(0x17c);
    file.require(
        0,
        data_at.saturating_add(allocated.saturating_mul(block_bytes)),
    )?;
    Ok(le(&header[0x170..0x178]))
}

/// See QEMU's docs/interop/qed_spec.txt.
pub(crate) fn check_qed(file: &ImageFile) -> Result<u64, CheckError> {
    const HAS_BACKING_FILE: u64 = 1;
    let header = file.read(0, 56)?;
    if le(&header[16..24]) & HAS_BACKING_FILE != 0 {
        return Err(Defect::Delta {
            what: "a QED overlay",
            advice: "if you trust it, merge it with qemu-img convert -O qcow2",
        }
        .into());
    }
    let cluster_bytes = le(&header[4..8]);
    let table_bytes = cluster_bytes * le(&header[8..12]);
    if table_bytes < 4096 {
        return Err(Defect::Damaged("its table size is invalid").into());
    }
    let l1 = file.read(le(&header[40..48]), table_bytes)?;
    let tables = l1
        .as_chunks()
        .0
        .iter()
        .copied()
        .map(u64::from_le_bytes)
        .filter(|offset| *offset != 0);
    for offset in tables.take(file.tables_max(table_bytes)) {
        let table = file.read(offset, table_bytes)?;
        // 0 is an unallocated cluster, and 1 a cluster of zeroes.
        for offset in table
            .as_chunks()
            .0
            .iter()
            .copied()
            .map(u64::from_le_bytes)
            .filter(|offset| *offset > 1)
        {
            file.require(offset, cluster_bytes)?;
        }
    }
    Ok(le(&header[48..56]))
}

/// See QEMU's docs/interop/parallels.rst.
pub(crate) fn check_parallels(file: &ImageFile) -> Result<u64, CheckError> {
    let header = file.read(0, 64)?;
    let cluster_sectors = le(&header[28..32]);
    let (unit, size) = if header.starts_with(b"WithoutFreeSpace") {
        (1, &header[36..40])
    } else {
        (cluster_sectors, &header[36..44])
    };
    let table = file.read(64, le(&header[32..36]) * 4)?;
    let last = table.as_chunks::<4>().0.iter().map(|entry| le(entry)).max();
    if let Some(last) = last.filter(|last| *last != 0) {
        file.require(sectors(last * unit), sectors(cluster_sectors))?;
    }
    Ok(sectors(le(size)))
}
