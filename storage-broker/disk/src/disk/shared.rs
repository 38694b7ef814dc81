//! The state that a disk's handle shares with its engine.

use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Mutex, MutexGuard};

use tokio::sync::Notify;

use crate::latency::LatencyHistogram;
use crate::relay::Relay;

/// What the handle and the engine both see.
#[derive(Debug)]
pub(crate) struct Shared {
    pub(super) held: Mutex<bool>,
    /// Told when the engine may do what it could not.
    pub(crate) released: Notify,
    /// The way to the server that was named last: through that relay, or directly.
    pub(super) way: Mutex<Option<Relay>>,
    /// See [`Disk::give_back`](super::Disk::give_back).
    pub(crate) gives_back: AtomicBool,
    pub(crate) writes_unanswered: AtomicBool,
    pub(crate) read_bytes: AtomicU64,
    pub(crate) written_bytes: AtomicU64,
    pub(crate) latency: LatencyHistogram,
    /// Grows with what the server takes: bytes written, and the COMMIT that begins a replay.
    pub(crate) progress: AtomicU64,
}

impl Shared {
    pub(super) fn way(&self) -> MutexGuard<'_, Option<Relay>> {
        self.way
            .lock()
            .unwrap_or_else(|poisoned| poisoned.into_inner())
    }

    /// The gate, locked: while it is, nobody can hold or release.
    pub(crate) fn gate(&self) -> MutexGuard<'_, bool> {
        self.held
            .lock()
            .unwrap_or_else(|poisoned| poisoned.into_inner())
    }
}
