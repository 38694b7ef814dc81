//! Storage migration: copies a VM's disks while the guest keeps writing to them.
//!
//! ```text
//!  copying    every block is sent once; blocks written meanwhile are marked dirty and sent again
//!  mirrored   few blocks are dirty, so the memory copy can start. New writes are sent at once, and a guest that
//!             writes faster than they can be sent is throttled
//!  whole      the guest is paused, no block is dirty, and everything is on the destination's stable storage
//! ```
//! Disks use their own connection to the same listener, so that late writes do not queue behind memory. After a reconnect, the
//! source resends unacknowledged data. A disk's blocks arrive in the order in which they were read, so the last read wins.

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

/// A disk where it is now.
#[async_trait]
pub trait DiskSource: Send + Sync + 'static {
    /// Its size in bytes.
    fn size_bytes(&self) -> u64;

    /// Takes out the next piece that has to go, of at most so many bytes: where it begins, and how long it is. At first
    /// everything has to. What is written on a piece after it was taken out has it go again.
    fn take(&self, max_bytes: u64) -> Option<(u64, u64)>;

    /// It has to go again.
    fn put_back(&self, offset: u64, length: u64);

    /// How much has to go, bytes.
    fn left_bytes(&self) -> u64;

    /// Waits until something has to.
    async fn more(&self);

    /// The guest's writes wait while more than that has to go, none for longer than about a second; `None`: they do not.
    fn hold_back(&self, limit_bytes: Option<u64>);

    /// For how long writes have waited in all, µs.
    fn held_back_us(&self) -> u64;

    /// Reads exactly that much; `None`: it is known to be blank.
    async fn read(&self, offset: u64, length: u32) -> Result<Option<Bytes>, HostError>;
}

/// A disk where it will be. It is blank at first.
#[async_trait]
pub trait DiskSink: Send + Sync + 'static {
    /// Its size in bytes.
    fn size_bytes(&self) -> u64;

    /// Writes.
    async fn write(&self, offset: u64, data: Bytes) -> Result<(), HostError>;

    /// Puts everything written before on stable storage.
    async fn flush(&self) -> Result<(), HostError>;
}

/// How far the disks have come.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum CopyStage {
    /// The bulk is on its way.
    #[default]
    Copying,
    /// What is written arrives within a moment.
    Mirrored,
    /// Everything is there.
    Whole,
}

/// How the copying stands.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct CopyStatus {
    /// How far it is.
    pub stage: CopyStage,
    /// All disks that come along, bytes.
    pub total_bytes: u64,
    /// What has to go still, bytes.
    pub left_bytes: u64,
    /// What has gone, bytes, blank pieces included.
    pub copied_bytes: u64,
    /// Recent bytes a second, blank pieces included.
    pub rate_bytes_s: u64,
    /// For how long the guest's writes have waited for the copy, µs.
    pub held_back_us: u64,
    /// How often the connection broke.
    pub links_lost: u32,
}

/// Has the copy come to its end: the guest stands still and its disks are drained.
pub type Finish = tokio_util::sync::CancellationToken;

/// A connection for disks that showed the ticket.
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

/// Where the door hands them over, for [`take_disks`].
pub type DiskStreams = mpsc::Sender<DiskStream>;

fn sum(disks: &[Arc<dyn DiskSource>], of: impl Fn(&dyn DiskSource) -> u64) -> u64 {
    disks.iter().map(|disk| of(&**disk)).sum()
}

/// Publishes a change of the status.
fn tell(status: &watch::Sender<CopyStatus>, change: impl FnOnce(&mut CopyStatus)) {
    status.send_if_modified(|status| {
        let before = *status;
        change(status);
        *status != before
    });
}

#[cfg(test)]
mod tests;
