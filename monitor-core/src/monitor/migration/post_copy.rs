//! Tracks post-copy on the destination, and freezes the VM while the source is unreachable.
//!
//! In post-copy, the guest already runs here while the engine fetches its remaining memory from the source. Freezing
//! closes the gate, which stops the vCPUs and holds the disks until `clusterd` sends a new run permit. If fetching
//! fails permanently, the VM fails.

use std::sync::Arc;
use std::time::Duration;

use migration_core::{Fetching, PostCopyStatus, ReceiveStatus};
use tokio::sync::watch;

use super::super::{Monitor, blocking};
use crate::phase::Event;

/// The interval for checking that the guest is still frozen, because a re-key and its permit may resume it.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

impl Monitor {
    /// Waits for the remaining memory. Without the source, freezes the whole guest instead of letting vCPUs stall one
    /// by one.
    pub(super) async fn supervise_post_copy(
        self: Arc<Self>,
        mut fetching: Fetching,
        mut status: watch::Receiver<ReceiveStatus>,
    ) {
        loop {
            tokio::select! {
                whole = fetching.whole() => {
                    match whole {
                        Ok(()) => tracing::info!("post-copy has finished"),
                        Err(error) => {
                            self.freeze(Event::Failed);
                            self.fail(&format!("post-copy failed: {error}"));
                        }
                    }
                    return;
                }
                _ = status.changed() => {}
                () = tokio::time::sleep(CHECK_INTERVAL) => {}
            }
            let cut_off = status.borrow_and_update().rest == PostCopyStatus::CutOff;
            if cut_off && self.machine.gate().is_open() {
                self.freeze_for_missing_memory().await;
            }
        }
    }

    async fn freeze_for_missing_memory(&self) {
        let _operation = self.operation.lock().await;
        let gate = self.machine.gate().clone();
        // A vCPU that is blocked on a missing page stops as soon as the page arrives.
        match blocking(move || gate.close()).await {
            Ok(_) => tracing::warn!("the post-copy source is unreachable; the VM is frozen"),
            Err(error) => {
                tracing::warn!(%error, "the VM is frozen, except for vCPUs that are waiting for memory")
            }
        }
        if let Err(error) = self.step(Event::MemoryCutOff) {
            tracing::error!(%error, "cannot record the post-copy interruption in this phase");
        }
    }
}
