//! Lets QEMU have more writes in flight than the 16 requests that its NBD client allows, by acknowledging them early.
//!
//! The guest sees a disk with a volatile write cache, as it does anyway: only a flush makes a write durable. A request waits for
//! the acknowledged writes that it overlaps, and a flush for all of them.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use storage_disk::disk::DiskError;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};

/// Queued bytes of one disk. More would not fit the buffers that it shares with a broker, and cost two more copies.
const BYTES_MAX: u32 = 16 << 20;
/// Queued writes of one disk: the size of a virtio queue.
const WRITES_MAX: u32 = 256;
/// Writes that are aligned to this suit every device, so only a failure of the whole disk can refuse them.
const BLOCK_BYTES: u64 = 4_096;

#[derive(Debug, Default)]
struct State {
    next: u64,
    /// The acknowledged writes that have not completed, by their sequence number.
    pending: BTreeMap<u64, Range<u64>>,
    /// The first failure of one. It fails every later request.
    error: Option<DiskError>,
}

/// The acknowledged writes of one disk.
#[derive(Debug)]
pub(super) struct WriteQueue {
    state: watch::Sender<State>,
    room: Arc<Semaphore>,
}

impl Default for WriteQueue {
    fn default() -> WriteQueue {
        WriteQueue {
            state: watch::Sender::default(),
            room: Arc::new(Semaphore::new(BYTES_MAX as usize)),
        }
    }
}

impl WriteQueue {
    /// Waits for the writes to `range` that were acknowledged before this call.
    pub fn settled(
        &self,
        range: Range<u64>,
    ) -> impl Future<Output = Result<(), DiskError>> + use<> {
        let mut changes = self.state.subscribe();
        let until = changes.borrow().next;
        async move {
            let is_settled = |state: &State| {
                let mut earlier = state.pending.range(..until);
                earlier.all(|(_, write)| write.end <= range.start || range.end <= write.start)
            };
            let state = changes.wait_for(is_settled).await;
            let error = state.map_err(|_| DiskError::Closed)?.error.clone();
            error.map_or(Ok(()), Err)
        }
    }

    /// Waits for room in the queue. Returns `None` for a write that must complete before it is acknowledged.
    pub async fn reserve(
        &self,
        range: &Range<u64>,
        disk_bytes: u64,
    ) -> Option<OwnedSemaphorePermit> {
        let is_aligned = (range.start | range.end).is_multiple_of(BLOCK_BYTES);
        let bytes = u32::try_from(range.end - range.start).ok();
        let bytes =
            bytes.filter(|bytes| is_aligned && range.end <= disk_bytes && *bytes <= BYTES_MAX)?;
        let share = bytes.max(BYTES_MAX / WRITES_MAX);
        self.room.clone().acquire_many_owned(share).await.ok()
    }

    /// Runs `write` in the background. The caller may acknowledge it now.
    pub fn spawn(
        &self,
        (range, room): (Range<u64>, OwnedSemaphorePermit),
        write: impl Future<Output = Result<(), DiskError>> + Send + 'static,
    ) {
        let mut number = 0;
        self.state.send_if_modified(|state| {
            number = state.next;
            state.next += 1;
            state.pending.insert(number, range);
            false
        });
        let state = self.state.clone();
        host_util::spawn(async move {
            let written = write.await;
            state.send_modify(|state| {
                state.pending.remove(&number);
                state.error = state.error.take().or(written.err());
            });
            drop(room);
        });
    }
}
