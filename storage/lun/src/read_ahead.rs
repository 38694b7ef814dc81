//! Reads the records that a file is likely to link next, in large, concurrent requests.
//!
//! Each record names only its successor, but pools hand segments out in ascending order. The window grows with the use
//! that the previous one had, so a small or scattered file does not pay for whole tables.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::thread;

use crate::error::{LunError, Result};
use crate::geometry::Segment;
use crate::lun::{BATCH_RECORDS, Lun, Stored};

/// The records of one pool.
const WINDOW_MIN: u32 = 32;
/// Bounds one load to 16 threads and 16 MiB of buffers.
const WINDOW_MAX: u32 = 16 * BATCH_RECORDS;
/// The records that each used one adds to the next window.
const GROWTH: u32 = 4;
/// The same after a gap, which would have cost a request. An array transfers about this many records in that time.
const GROWTH_AFTER_GAP: u32 = 128;

pub(crate) struct ReadAhead {
    records: BTreeMap<Segment, Stored>,
    last: Segment,
    next_window: u32,
}

impl ReadAhead {
    pub(crate) fn new(segment: Segment, record: Stored) -> ReadAhead {
        ReadAhead {
            records: BTreeMap::from([(segment, record)]),
            last: segment,
            next_window: 0,
        }
    }

    /// Returns a record of the current window.
    pub(crate) fn take(&mut self, segment: Segment) -> Option<Stored> {
        let stored = self.records.remove(&segment)?;
        self.next_window += match segment.0.abs_diff(self.last.0) {
            0 | 1 => GROWTH,
            _ => GROWTH_AFTER_GAP,
        };
        self.last = segment;
        Some(stored)
    }

    /// Reads the window that begins at `first`, and returns that segment's record.
    pub(crate) fn read(&mut self, lun: &Lun, first: Segment) -> Result<Stored> {
        let earned = std::mem::take(&mut self.next_window).clamp(WINDOW_MIN, WINDOW_MAX);
        // A link backwards leads into space that other files have freed, which is mostly scattered.
        let window = if first > self.last {
            earned
        } else {
            WINDOW_MIN
        };
        let mut records = match read_window(lun, first, window) {
            // The unreadable sector may be another file's.
            Err(LunError::Io(_)) => lun.read_records(first, 1)?,
            records => records?,
        };
        lun.progress.fetch_add(1, Ordering::Relaxed);
        let stored = records.remove(0);
        self.records = (first.0 + 1..).map(Segment).zip(records).collect();
        self.last = first;
        Ok(stored)
    }
}

/// Reads between one and `count_max` adjacent records. A single batch needs no thread, on which the simulation relies.
fn read_window(lun: &Lun, first: Segment, count_max: u32) -> Result<Vec<Stored>> {
    let count = first.adjacent_records(count_max, lun.known_segments());
    if count <= BATCH_RECORDS {
        return lun.read_records(first, count_max.min(BATCH_RECORDS));
    }
    thread::scope(|scope| {
        let mut threads = Vec::new();
        for done in (0..count).step_by(BATCH_RECORDS as usize) {
            let (start, count) = (Segment(first.0 + done), BATCH_RECORDS.min(count - done));
            let read = move || lun.read_records(start, count);
            threads.push(thread::Builder::new().spawn_scoped(scope, read)?);
        }
        let mut records = Vec::with_capacity(count as usize);
        for thread in threads {
            records.extend(thread.join().expect("reading records does not panic")?);
        }
        Ok(records)
    })
}
