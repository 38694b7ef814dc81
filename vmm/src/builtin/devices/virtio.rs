//! Virtio devices behind memory-mapped registers (virtio 1.x, no legacy).
//!
//! ```text
//!  guest ── registers ──► mmio::Transport ── take ──► the device's task ──► disk, tap
//!        ◄─ used ring, interrupt ──┘  ▲                      │
//!                                     └────── complete ──────┘
//! ```
//!
//! The transport owns the status, features and queues. The bus and the device's task share it, so requests are taken,
//! completed, saved and reset under one lock. A device only interprets the requests.

pub mod balloon;
pub mod block;
pub mod buffers;
#[cfg(test)]
pub(crate) mod driver;
pub mod mmio;
pub mod net;

use std::future::Future;

use tokio::task::AbortHandle;

/// `VIRTIO_F_VERSION_1`: not legacy. Always offered, and demanded.
pub const FEATURE_VERSION_1: u64 = 1 << 32;
/// `VIRTIO_F_INDIRECT_DESC`.
pub const FEATURE_INDIRECT: u64 = 1 << 28;
/// `VIRTIO_F_EVENT_IDX`.
pub const FEATURE_EVENT_INDEX: u64 = 1 << 29;

/// Tasks that end with their owner.
#[derive(Debug, Default)]
pub(crate) struct Tasks(Vec<AbortHandle>);

impl Tasks {
    /// Starts a task.
    pub(crate) fn spawn(
        &mut self,
        runtime: &tokio::runtime::Handle,
        task: impl Future<Output = ()> + Send + 'static,
    ) {
        let task = futures::FutureExt::boxed(task);
        self.0.push(runtime.spawn(task).abort_handle());
    }
}

impl Drop for Tasks {
    fn drop(&mut self) {
        for task in &self.0 {
            task.abort();
        }
    }
}
