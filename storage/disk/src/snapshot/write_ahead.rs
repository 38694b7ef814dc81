//! Decides when a disk's change trackers may mark regions ahead of the guest's writes, and trims them in the background.
//!
//! A tracker's file lists at least the written blocks at every moment. Nothing in this module is therefore needed for a complete
//! backup: a missed trim only makes the next one larger.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use futures::future::join_all;
use tokio::sync::Notify;
use tokio::time::timeout;

use super::writer::SnapshotWriter;

/// A region is trimmed after one whole period without a first write. Shorter periods would spend more flushes on trims, and
/// longer ones would add more regions to the backup after a crash.
const PERIOD: Duration = Duration::from_secs(10);

/// The write-ahead state that the trackers of one disk share.
#[derive(Debug, Default)]
pub(super) struct WriteAhead {
    is_enabled: AtomicBool,
    /// The number of [`ExactTracking`] guards.
    suspensions: AtomicUsize,
    /// Notified when regions are given up before the end of a period.
    given_up: Notify,
}

/// Keeps a disk's change trackers from marking ahead until it is dropped.
#[derive(Debug)]
#[must_use]
pub struct ExactTracking(Arc<WriteAhead>);

impl Drop for ExactTracking {
    fn drop(&mut self) {
        self.0.suspensions.fetch_sub(1, Ordering::SeqCst);
    }
}

impl WriteAhead {
    /// Allows marking ahead, and trims the disk's `trackers` until that returns `None`.
    pub(super) fn enable(
        self: &Arc<Self>,
        trackers: impl Fn() -> Option<Vec<Arc<SnapshotWriter>>> + Send + 'static,
    ) {
        self.is_enabled.store(true, Ordering::SeqCst);
        let shared = self.clone();
        host_util::spawn(async move {
            loop {
                let has_ended = timeout(PERIOD, shared.given_up.notified()).await.is_err();
                let Some(trackers) = trackers() else {
                    return;
                };
                if has_ended {
                    trackers.iter().for_each(|tracker| tracker.end_period());
                }
                // Unresponsive storage must not keep the files of a closed disk open. The next period continues the trim.
                let _ = timeout(PERIOD, join_all(trackers.iter().map(|it| it.trim()))).await;
            }
        });
    }

    pub(super) fn is_allowed(&self) -> bool {
        self.is_enabled.load(Ordering::SeqCst) && self.suspensions.load(Ordering::SeqCst) == 0
    }

    /// Suspends marking ahead, and starts to trim all regions.
    pub(super) fn suspend(self: &Arc<Self>, trackers: &[Arc<SnapshotWriter>]) -> ExactTracking {
        self.suspensions.fetch_add(1, Ordering::SeqCst);
        trackers.iter().for_each(|it| it.give_up_regions());
        self.given_up.notify_one();
        ExactTracking(self.clone())
    }
}
