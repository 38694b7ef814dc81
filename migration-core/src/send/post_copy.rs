//! The source's post-copy cutover, which leaves memory for the destination to fetch ([`crate::post_copy`]).

use super::Driver;
use crate::capabilities::Capabilities;
use crate::error::SendError;
use crate::frame::RemainingPages;
use crate::machine::{MachineSource, MigrationSource};
use crate::pages::{PAGE_SIZE, count_set};
use crate::policy::PostCopy;
use crate::post_copy::{Served, Serving, serve};
use std::sync::{Arc, Mutex, PoisonError};

impl<S: MachineSource + ?Sized> Driver<S> {
    /// A destination whose memory cannot be waited for gets all of it before it runs.
    pub(super) fn forget_what_it_cannot(&mut self) {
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
        let take = move || serve.into_inner().unwrap_or_else(PoisonError::into_inner);
        self.serve = Some(Box::new(move || take()()));
        // The destination sends *Ready* again when it is prepared for post-copy.
        self.ready = false;
    }
}

impl<S: MigrationSource + ?Sized> Driver<S> {
    /// Names the pages that the destination does not have as they are: all that were written since they went last.
    pub(super) async fn name_what_is_left(&mut self) -> Result<(), SendError> {
        let bitmaps = self.harvest().await?;
        let pages: u64 = bitmaps.iter().map(|bits| count_set(bits)).sum();
        let left_bytes = pages * PAGE_SIZE as u64;
        tracing::info!(
            left_bytes,
            "switching to post-copy: the destination will fetch the remaining memory"
        );
        for left in RemainingPages::pieces(&bitmaps) {
            self.say(0, left.encode()).await?;
        }
        let served = Served {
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
