//! Storage migration: copies a VM's disks while the guest keeps writing to them.
//!
//! ```text
//!  copying    all data is sent once; blocks written meanwhile are marked dirty and sent again
//!  mirrored   few blocks are dirty, so the memory copy can start. New writes are sent at once, and a guest that
//!             writes faster than they can be sent is throttled
//!  whole      the guest is paused, no block is dirty, and everything is on the destination's stable storage
//! ```
//! Disks use their own connection to the same listener, so that late writes do not queue behind memory. After a reconnect, the
//! source resends unacknowledged data. A disk's blocks arrive in the order in which they were read, so the last read wins.
//!
//! The source's monitor calls [`copy_disks`], and the destination's calls [`take_disks`]. The source waits for
//! *whole* before it hands the VM over, so the destination never runs on an incomplete copy.

mod local;
mod receive;
mod send;
mod throttle;

use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use serde::Serialize;
use tokio::sync::{mpsc, watch};

use crate::error::HostError;
use crate::wire::{FrameReader, FrameWriter};

pub use local::local_sinks;
pub use receive::take_disks;
pub use send::copy_disks;

/// A disk to be copied, with its dirty ranges.
#[async_trait]
pub trait DiskSource: Send + Sync + 'static {
    fn size_bytes(&self) -> u64;

    /// Finds the data to copy, before the first [`DiskSource::take`]. Meanwhile, [`DiskSource::left_bytes`] includes the
    /// part that has not been searched. If the connection breaks, this is cancelled and called again.
    async fn find_data(&self) {}

    /// Removes the next dirty range, of at most `max_bytes`, and returns its offset and length. Initially all
    /// data is dirty. A later write marks the range again.
    fn take(&self, max_bytes: u64) -> Option<(u64, u64)>;

    /// Marks a range as dirty again.
    fn put_back(&self, offset: u64, length: u64);

    /// Returns the number of dirty bytes.
    fn left_bytes(&self) -> u64;

    /// Waits until a range is dirty.
    async fn more(&self);

    /// Delays guest writes, each by up to about a second, while more than `limit_bytes` are dirty. `None` removes the
    /// limit.
    fn hold_back(&self, limit_bytes: Option<u64>);

    /// Returns the total delay of guest writes.
    fn held_back_us(&self) -> u64;

    /// Reads exactly `length` bytes. `None` means that the range is known to be zero.
    async fn read(&self, offset: u64, length: u32) -> Result<Option<Bytes>, HostError>;
}

/// The target of a disk copy. It must initially be all zeros.
#[async_trait]
pub trait DiskSink: Send + Sync + 'static {
    fn size_bytes(&self) -> u64;

    async fn write(&self, offset: u64, data: Bytes) -> Result<(), HostError>;

    /// Makes all earlier writes durable.
    async fn flush(&self) -> Result<(), HostError>;
}

/// The stage of a storage migration.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum CopyStage {
    /// The bulk copy is in progress.
    #[default]
    Copying,
    /// The copy has caught up, and new writes follow promptly.
    Mirrored,
    /// The copy is complete and durable.
    Whole,
}

/// The progress of a storage migration.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct CopyStatus {
    pub stage: CopyStage,
    /// The total size of the disks being copied.
    pub total_bytes: u64,
    /// Dirty bytes that remain to be sent.
    pub left_bytes: u64,
    /// Bytes copied, including zero ranges.
    pub copied_bytes: u64,
    /// The recent copy rate, including zero ranges.
    pub rate_bytes_s: u64,
    /// The total delay that the copy has imposed on guest writes.
    pub held_back_us: u64,
    /// The number of connection failures.
    pub links_lost: u32,
}

/// Cancel this to complete the copy, once the guest is paused and its disks are drained.
pub type Finish = tokio_util::sync::CancellationToken;

/// A disk connection that presented the migration's ticket.
pub struct DiskStream {
    pub(crate) sizes: Vec<u64>,
    pub(crate) reader: FrameReader,
    pub(crate) writer: FrameWriter,
}

impl std::fmt::Debug for DiskStream {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("DiskStream")
            .field("sizes", &self.sizes)
            .finish_non_exhaustive()
    }
}

/// The queue through which admitted connections reach [`take_disks`].
pub type DiskStreams = mpsc::Sender<DiskStream>;

fn sum(disks: &[Arc<dyn DiskSource>], of: impl Fn(&dyn DiskSource) -> u64) -> u64 {
    disks.iter().map(|disk| of(&**disk)).sum()
}

/// Publishes a change of the status.
fn update_status(status: &watch::Sender<CopyStatus>, change: impl FnOnce(&mut CopyStatus)) {
    status.send_if_modified(|status| {
        let before = *status;
        change(status);
        *status != before
    });
}

#[cfg(test)]
mod tests;
