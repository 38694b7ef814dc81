//! The free segments that one host may give to its files without asking the others.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

use host_util::lock::MutexExt;

use crate::error::{LunError, Result};
use crate::geometry::{SEGMENT_BYTES, Segment};
use crate::lun::Lun;
use crate::reader::Reader;
use crate::record::{Record, Role};

/// The segments in one request to unmap. Linux zeroes no new segment on the device meanwhile.
const UNMAP_SEGMENTS_MAX: usize = 8;

/// A set of granted segments, which its clones share.
#[derive(Clone, Debug, Default)]
pub struct Pool(Arc<Mutex<BTreeSet<Segment>>>);

impl Pool {
    /// Adds segments that no file and no other pool has.
    pub fn grant(&self, segments: impl IntoIterator<Item = Segment>) {
        self.0.locked().extend(segments);
    }

    /// Counts the remaining segments, so that the caller can grant more in time.
    pub fn remaining(&self) -> usize {
        self.0.locked().len()
    }

    /// Lists the remaining segments.
    pub fn segments(&self) -> Vec<Segment> {
        self.0.locked().iter().copied().collect()
    }

    /// Takes a segment, zeroes it and replaces its record. Then it flushes the device.
    pub(crate) fn take(&self, lun: &Lun, record: Option<&Record>) -> Result<Segment> {
        loop {
            let segment = self.0.locked().pop_first().ok_or(LunError::Full)?;
            match lun.prepare(segment, record) {
                // The damage is another file's, and a scan reports it.
                Err(LunError::Damaged(_)) => {}
                // Retries during an outage must not drain the pool.
                Err(error @ (LunError::Io(_) | LunError::Truncated)) => {
                    self.grant([segment]);
                    return Err(error);
                }
                prepared => return prepared.map(|()| segment),
            }
        }
    }
}

impl Lun {
    /// Returns those segments of a pool that no file has. All I/O of the pool's holder must have ended. A segment whose
    /// state depends on a damaged record counts as used.
    pub fn reclaim(&self, granted: impl IntoIterator<Item = Segment>) -> Result<Vec<Segment>> {
        let mut unused = Vec::new();
        for segment in granted {
            match self.is_used(segment) {
                Ok(false) => unused.push(segment),
                Ok(true) | Err(LunError::Damaged(_)) => {}
                Err(error) => return Err(error),
            }
        }
        // A power loss must not undo the records on which the result depends.
        self.device.flush()?;
        Ok(unused)
    }

    /// Returns segments that have left their file to a thin array. They must not be granted before the call has ended.
    pub fn unmap(&self, segments: impl IntoIterator<Item = Segment>) -> Result<()> {
        let offsets = Vec::from_iter(segments.into_iter().map(Segment::data_offset));
        let adjacent = offsets.chunk_by(|a, b| a + SEGMENT_BYTES == *b);
        for run in adjacent.flat_map(|it| it.chunks(UNMAP_SEGMENTS_MAX)) {
            if !self
                .device
                .unmap(run[0], run.len() as u64 * SEGMENT_BYTES)?
            {
                break;
            }
        }
        Ok(())
    }

    pub(crate) fn prepare(&self, segment: Segment, record: Option<&Record>) -> Result<()> {
        // A log that was restored from a backup could grant a segment that has been used since.
        if self.is_used(segment)? {
            return Err(LunError::InUse(segment));
        }
        self.device.zero(segment.data_offset(), SEGMENT_BYTES)?;
        self.write_record(segment, record)?;
        Ok(self.device.flush()?)
    }

    fn is_used(&self, segment: Segment) -> Result<bool> {
        let Some(record) = self.read_record(segment)? else {
            return Ok(false);
        };
        let previous = match record.role {
            Role::Head(_) => return Ok(true),
            Role::DeletedHead => return Ok(false),
            Role::Extension { previous } => previous,
        };
        let (_, bypass) = match self.read_live_head(record.file) {
            Err(LunError::NotFound) => return Ok(false),
            head => head?,
        };
        let previous = self
            .read_record(previous)?
            .map(|it| it.relinked(previous, bypass));
        // One link is proof enough, because it is written only after all earlier ones are durable. A released
        // segment keeps its link, but its successor names another predecessor before it is released too.
        if previous.is_some_and(|it| it.file == record.file && it.next == Some(segment)) {
            return Ok(true);
        }
        // Only the whole chain distinguishes an interrupted extension from damage.
        match Reader::open(self, record.file) {
            Err(LunError::NotFound) => Ok(false),
            reader => Ok(reader?.chain.map.segments.contains(&segment)),
        }
    }
}
