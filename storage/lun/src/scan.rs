//! Finds and checks all files, from the LUN alone.

use std::collections::BTreeSet;

use crate::error::{Damage, Defect, LunError, Result};
use crate::geometry::{SEGMENT_BYTES, Segment};
use crate::label::{LABEL_OFFSETS, Label};
use crate::lun::{BATCH_RECORDS, Lun};
use crate::reader::Reader;
use crate::record::{Attributes, FileId, Record, Role};

/// The contents of a LUN.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Scan {
    pub files: Vec<FileSummary>,
    /// Excludes every segment that a damaged file may have.
    pub free: Vec<Segment>,
    pub damage: BTreeSet<Damage>,
    /// Whether one copy of the label is unusable. [`Lun::grow`] rewrites it.
    pub is_label_damaged: bool,
}

/// A file whose first record is intact.
#[derive(Debug)]
#[non_exhaustive]
pub struct FileSummary {
    pub id: FileId,
    pub attributes: Attributes,
    /// The size of its segments, or its first damaged record.
    pub used_bytes: std::result::Result<u64, Damage>,
}

impl Lun {
    /// Reads and verifies every record. No host may write meanwhile. It keeps one file's map in memory at a time.
    pub fn scan(&self) -> Result<Scan> {
        let count = self.read_segment_count()? as usize;
        // A power loss must not bring back a file whose segments are reported as free.
        self.device.flush()?;
        let mut scan = Scan::default();
        let is_unusable = |offset: &u64| Label::read_copy(&*self.device, *offset).is_err();
        scan.is_label_damaged = LABEL_OFFSETS.iter().any(is_unusable);
        // For each segment, the head that its record names, or else the segment itself.
        let mut heads = Vec::with_capacity(count);
        let mut is_used = vec![false; count];
        while heads.len() < count {
            for stored in self.read_records(Segment(heads.len() as u32), BATCH_RECORDS)? {
                let record = stored.as_ref().ok().and_then(Option::as_ref);
                heads.push(record.map_or(Segment(heads.len() as u32), |it| it.file.head));
                match stored {
                    Ok(Some(Record {
                        file: id,
                        role: Role::Head(attributes),
                        ..
                    })) => {
                        let used_bytes = match self.check_file(id, &mut is_used) {
                            Err(LunError::Damaged(damage)) => Err(damage),
                            used_bytes => Ok(used_bytes?),
                        };
                        scan.damage.extend(used_bytes.err());
                        scan.files.push(FileSummary {
                            id,
                            attributes,
                            used_bytes,
                        });
                    }
                    other => scan.damage.extend(other.err()),
                }
            }
        }
        let broken = scan.files.iter().filter(|file| file.used_bytes.is_err());
        let mut suspect: BTreeSet<Segment> = broken.map(|file| file.id.head).collect();
        suspect.extend(scan.damage.iter().map(|damage| damage.segment));
        let unused = (0..)
            .map(Segment)
            .zip(heads)
            .zip(is_used)
            .filter(|(_, is_used)| !is_used);
        let free = unused
            .filter(|((segment, head), _)| !suspect.contains(segment) && !suspect.contains(head));
        scan.free = free.map(|((segment, _), _)| segment).collect();
        Ok(scan)
    }

    /// Marks a file's segments, and returns their size.
    fn check_file(&self, file: FileId, is_used: &mut [bool]) -> Result<u64> {
        let map = Reader::open(self, file)?.chain.map;
        let beyond = map
            .blocks_from(map.blocks_of(0, map.size_bytes)?.end)
            .next();
        if let Some((segment, _)) = beyond.and_then(|block| map.locate(block)) {
            return Err(Defect::BeyondEnd.at(segment).into());
        }
        for segment in &map.segments {
            *is_used
                .get_mut(segment.0 as usize)
                .ok_or(LunError::NoSegment(*segment))? = true;
        }
        Ok(map.segments.len() as u64 * SEGMENT_BYTES)
    }
}
