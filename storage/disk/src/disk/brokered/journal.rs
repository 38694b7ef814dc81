//! The acknowledged writes that an SMB server could still lose, in the order of their replies.

use std::collections::VecDeque;
use std::ops::Range;

use bytes::Bytes;

use crate::disk::UNCOMMITTED_BYTES_MAX;
use crate::lun::wire::{Request, Target};

/// The memory that an entry counts as, in addition to its data.
const ENTRY_BYTES: usize = 512;

/// A request that changes a disk's contents.
#[derive(Clone, Debug)]
pub(super) enum Change {
    Write { offset: u64, data: Bytes },
    Zero { offset: u64, length: u64 },
}

impl Change {
    pub(super) fn request(&self, target: Target) -> Request {
        match *self {
            Change::Write { offset, .. } => Request::Write { target, offset },
            Change::Zero { offset, length } => Request::Zero {
                target,
                offset,
                length,
            },
        }
    }

    pub(super) fn range(&self) -> Range<u64> {
        match *self {
            Change::Write { offset, ref data } => offset..offset + data.len() as u64,
            Change::Zero { offset, length } => offset..offset + length,
        }
    }

    pub(super) fn data(&self) -> Bytes {
        match self {
            Change::Write { data, .. } => data.clone(),
            Change::Zero { .. } => Bytes::new(),
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct Journal {
    changes: VecDeque<Change>,
    /// The number of changes that have left the journal.
    flushed: u64,
    bytes: usize,
}

impl Journal {
    pub(super) fn push(&mut self, change: Change) {
        self.bytes += ENTRY_BYTES + change.data().len();
        self.changes.push_back(change);
    }

    /// Returns the mark for [`Journal::forget`] of a flush that is sent now.
    pub(super) fn mark(&self) -> u64 {
        self.flushed + self.changes.len() as u64
    }

    pub(super) fn forget(&mut self, mark: u64) {
        let count = mark.saturating_sub(self.flushed) as usize;
        for change in self.changes.drain(..count) {
            self.bytes -= ENTRY_BYTES + change.data().len();
            self.flushed += 1;
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.changes.is_empty()
    }

    /// Whether a flush should begin, so that writers rarely have to wait for one.
    pub(super) fn is_half_full(&self) -> bool {
        self.bytes >= UNCOMMITTED_BYTES_MAX / 2
    }

    pub(super) fn is_full(&self) -> bool {
        self.bytes >= UNCOMMITTED_BYTES_MAX
    }

    pub(super) fn changes(&self) -> Vec<Change> {
        self.changes.iter().cloned().collect()
    }
}
