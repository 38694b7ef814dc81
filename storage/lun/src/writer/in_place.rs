//! Lets a caller transfer mapped sectors itself, for example asynchronously. Only `await_overwrites` blocks.

use std::sync::atomic::Ordering;
use std::sync::{Condvar, Mutex};

use host_util::lock::{LockResultExt, MutexExt};

use super::Writer;

/// The writes that callers are performing. Each counts as a shared holder of [`Writer::sectors`].
#[derive(Default)]
pub(super) struct Overwrites {
    count: Mutex<usize>,
    ended: Condvar,
}

impl Writer {
    /// Returns the device offset of a range that consists of whole, mapped and adjacent sectors.
    pub fn locate(&self, offset: u64, length: u64) -> Option<u64> {
        let runs = self.runs(offset, length).ok()?;
        let run = runs.first()?;
        let is_whole = (offset | length).is_multiple_of(self.lun.device.sector_bytes());
        (is_whole && run.part.len() as u64 == length).then_some(run.device_offset)
    }

    /// Like [`Writer::locate`], for a write that needs no [`Writer::save`]. After a `Some`, call [`Writer::end_overwrite`]
    /// when the write has completed or failed.
    pub fn begin_overwrite(&self, offset: u64, length: u64) -> Option<u64> {
        let device_offset = self.locate(offset, length)?;
        if self.has_unsaved_entries.load(Ordering::SeqCst) {
            return None;
        }
        let _shared = self.sectors.try_read().ok()?;
        *self.overwrites.count.locked() += 1;
        Some(device_offset)
    }

    pub fn end_overwrite(&self, offset: u64, length: u64) {
        let blocks = self.map.locked().blocks_of(offset, length);
        self.trims.locked().unmark(blocks.unwrap_or_default());
        *self.overwrites.count.locked() -= 1;
        // A notification is a system call, and only an exclusive holder can be waiting.
        if self.sectors.try_read().is_err() {
            self.overwrites.ended.notify_all();
        }
    }

    /// The caller must hold `sectors` exclusively.
    pub(super) fn await_overwrites(&self) {
        let Overwrites { count, ended } = &self.overwrites;
        drop(
            ended
                .wait_while(count.locked(), |count| *count > 0)
                .ignore_poison(),
        );
    }
}
