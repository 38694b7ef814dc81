//! The source's post-copy cutover, which leaves memory for the destination to fetch ([`crate::post_copy`]).
//!
//! The source's driver uses this if the guest dirties memory too fast to be copied. After pausing the guest, it sends
//! only the list of dirty pages. Once the closing frame, *Final*, may have arrived, the guest may run on the
//! destination, so the source must serve those pages even if the migration appears to have failed.

use super::Driver;
use crate::capabilities::Capabilities;
use crate::error::SendError;
use crate::frame::RemainingPages;
use crate::machine::{MachineSource, MigrationSource};
use crate::pages::{PAGE_SIZE, count_set};
use crate::policy::PostCopy;
use crate::post_copy::{ServeContext, Serving, serve};
use host_util::lock::LockResultExt;
use std::sync::{Arc, Mutex};

impl<S: MachineSource + ?Sized> Driver<S> {
    /// Disables post-copy if the destination does not support it.
    pub(super) fn check_post_copy_support(&mut self) {
        let agreed = self.status.borrow().agreed.capabilities;
        let allowed = self.options.policy.post_copy == PostCopy::Allowed;
        if allowed && !agreed.has(Capabilities::POST_COPY) {
            self.options.policy.post_copy = PostCopy::Impossible;
        }
    }

    /// Ends the migration with post-copy. `serve` is called once the destination may have *Final*.
    pub(super) fn leave_remainder(&mut self, serve: impl FnOnce() -> Serving + Send + 'static) {
        // The mutex only makes the driver `Sync`.
        let serve = Mutex::new(serve);
        let take = move || serve.into_inner().ignore_poison();
        self.serve = Some(Box::new(move || take()()));
        // The destination sends *Ready* again when it is prepared for post-copy.
        self.ready = false;
    }
}

impl<S: MigrationSource + ?Sized> Driver<S> {
    /// Sends the list of pages that were written since they were last sent, and prepares to serve them.
    pub(super) async fn send_remaining_list(&mut self) -> Result<(), SendError> {
        let bitmaps = self.harvest().await?;
        let pages: u64 = bitmaps.iter().map(|bits| count_set(bits)).sum();
        let left_bytes = pages * PAGE_SIZE as u64;
        tracing::info!(
            left_bytes,
            "switching to post-copy: the destination will fetch the remaining memory"
        );
        for left in RemainingPages::pieces(&bitmaps) {
            self.send_frame(0, left.encode()).await?;
        }
        let served = ServeContext {
            connector: Arc::clone(&self.connector),
            credentials: self.credentials,
            source: Arc::clone(&self.source),
            options: self.options.clone(),
            regions: Arc::clone(&self.regions),
        };
        self.leave_remainder(move || serve(served));
        Ok(())
    }
}
