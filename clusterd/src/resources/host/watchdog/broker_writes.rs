//! Tracks the storage broker's writes to shared directories, which the watchdog guards like those of a VM.
//!
//! Snapshot reverts and merges write there without a monitor. The agent registers each call and waits until it is
//! *guarded*, meaning that the watchdog is armed and has been fed. The safety check forgets the writes only after the
//! broker is idle, so the host is reset if they continue without a lease.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;

use tokio::sync::watch;

/// The broker's writes since it was last seen idle. Clones share the state.
#[derive(Clone, Debug, Default)]
pub(super) struct BrokerWrites(Arc<watch::Sender<Writes>>);

#[derive(Clone, Debug, Default)]
pub(super) struct Writes {
    pub(super) directories: BTreeSet<PathBuf>,
    /// The calls that this daemon waits for. One that has timed out may still be writing.
    pub(super) open_calls: usize,
    /// All calls so far.
    calls: u64,
    /// Whether the watchdog has been fed since these writes were first seen.
    is_guarded: bool,
}

/// Keeps the watchdog armed for one call to the broker.
#[derive(Debug)]
pub struct WatchedCall(BrokerWrites);

impl Drop for WatchedCall {
    fn drop(&mut self) {
        self.0.0.send_modify(|writes| writes.open_calls -= 1);
    }
}

impl BrokerWrites {
    pub(super) fn begin(&self, directories: BTreeSet<PathBuf>) -> WatchedCall {
        self.0.send_modify(|writes| {
            writes.directories.extend(directories);
            writes.open_calls += 1;
            writes.calls += 1;
        });
        WatchedCall(self.clone())
    }

    pub(super) fn current(&self) -> Writes {
        self.0.borrow().clone()
    }

    /// Forgets the writes in `seen` and returns their directories, unless another call has begun since.
    pub(super) fn finish(&self, seen: &Writes) -> BTreeSet<PathBuf> {
        let mut directories = BTreeSet::new();
        self.0.send_modify(|writes| {
            if writes.calls == seen.calls && writes.open_calls == 0 {
                directories = std::mem::take(&mut writes.directories);
                writes.is_guarded = false;
            }
        });
        directories
    }

    /// Records that the watchdog has just been fed. It stays armed until the writes are finished.
    pub(super) fn mark_guarded(&self) {
        self.0
            .send_modify(|writes| writes.is_guarded = !writes.directories.is_empty());
    }

    pub(super) async fn guarded(&self) {
        // The sender is `self`, so the wait cannot fail.
        let _ = self
            .0
            .subscribe()
            .wait_for(|writes| writes.is_guarded)
            .await;
    }

    /// Resolves when the first call begins.
    pub(super) async fn begun(&self) {
        let mut writes = self.0.subscribe();
        if writes.borrow_and_update().open_calls > 0 {
            return std::future::pending().await;
        }
        let _ = writes
            .wait_for(|it| it.open_calls > 0 && !it.is_guarded)
            .await;
    }
}
