//! Counts a disk's completed reads and writes, for the usage history of its volume.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

/// The completed requests of one direction, since the disk was opened.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RequestTotals {
    pub requests: u64,
    pub bytes: u64,
    /// The sum of their durations.
    pub duration_us: u64,
}

#[derive(Debug, Default)]
pub(super) struct RequestCounter {
    requests: AtomicU64,
    bytes: AtomicU64,
    duration_us: AtomicU64,
}

impl RequestCounter {
    /// Counts a request that has just completed.
    pub(super) fn add(&self, bytes: u64, began: Instant) {
        let duration_us = began.elapsed().as_nanos().div_ceil(1_000) as u64;
        self.requests.fetch_add(1, Ordering::Relaxed);
        self.bytes.fetch_add(bytes, Ordering::Relaxed);
        self.duration_us.fetch_add(duration_us, Ordering::Relaxed);
    }

    pub(super) fn totals(&self) -> RequestTotals {
        RequestTotals {
            requests: self.requests.load(Ordering::Relaxed),
            bytes: self.bytes.load(Ordering::Relaxed),
            duration_us: self.duration_us.load(Ordering::Relaxed),
        }
    }
}
