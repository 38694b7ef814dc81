//! Tracks post-copy on the destination, and freezes the VM while the source is unreachable.

use std::sync::Arc;
use std::time::Duration;

use migration_core::{Fetching, PostCopyStatus, ReceiveStatus};
use tokio::sync::watch;

use super::super::{Monitor, blocking};
use crate::phase::Event;

/// How often it is looked whether a guest runs that should not: a re-key may have let it go.
const LOOK_EVERY: Duration = Duration::from_millis(500);

impl Monitor {
    /// Fetches the rest. While the source is not reached the guest stands still, as a whole and not one processor after the other.
    pub(super) async fn fetch_rest(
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
                () = tokio::time::sleep(LOOK_EVERY) => {}
            }
            let cut_off = status.borrow_and_update().rest == PostCopyStatus::CutOff;
            if cut_off && self.machine.gate().is_open() {
                self.stand_without_memory().await;
            }
        }
    }

    async fn stand_without_memory(&self) {
        let _operation = self.operation.lock().await;
        let gate = self.machine.gate().clone();
        // One that waits inside a device for a page leaves that when the page comes, and does not go on then.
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
