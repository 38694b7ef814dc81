//! The state that a disk's handle shares with its engine.

use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Mutex, MutexGuard};

use host_util::lock::MutexExt;
use tokio::sync::Notify;

use crate::latency::LatencyHistogram;
use crate::nfs::{FileHandle, NfsClient};
use crate::relay::Relay;

#[derive(Debug)]
pub(crate) struct Shared {
    pub(super) held: Mutex<bool>,
    /// Wakes the engine after a hold, a release, a route change or a change of `gives_back`.
    pub(crate) released: Notify,
    /// The most recently requested relay; `None` for a direct connection.
    pub(super) route: Mutex<Option<Relay>>,
    /// The newest connection, which may have closed, and the file's handle on it. Probes use them.
    pub(super) connected: Mutex<(NfsClient, FileHandle)>,
    /// See [`Disk::give_back`](super::Disk::give_back).
    pub(crate) gives_back: AtomicBool,
    pub(crate) writes_unanswered: AtomicBool,
    pub(crate) read_bytes: AtomicU64,
    pub(crate) written_bytes: AtomicU64,
    pub(crate) latency: LatencyHistogram,
    /// Increases with each byte that the server accepts, and with the COMMIT that starts a replay.
    pub(crate) progress: AtomicU64,
}

impl Shared {
    pub(super) fn route(&self) -> MutexGuard<'_, Option<Relay>> {
        self.route.locked()
    }

    /// Locks the held flag. `hold` and `release` block until the guard is dropped.
    pub(crate) fn gate(&self) -> MutexGuard<'_, bool> {
        self.held.locked()
    }
}
