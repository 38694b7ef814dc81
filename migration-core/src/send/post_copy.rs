//! The source's post-copy cutover, which leaves memory for the destination to fetch ([`crate::post_copy`]).

use super::Driver;
use crate::capabilities::Capabilities;
use crate::error::SendError;
use crate::frame::RemainingPages;
use crate::machine::MigrationSource;
use crate::pages::{PAGE_SIZE, count_set};
use crate::policy::PostCopy;
use crate::post_copy::{Served, Serving, serve};
use std::sync::Arc;

impl<S: MigrationSource + ?Sized> Driver<S> {
    /// A destination whose memory cannot be waited for gets all of it before it runs.
    pub(super) fn forget_what_it_cannot(&mut self) {
        let agreed = self.status.borrow().agreed.capabilities;
        let allowed = self.options.policy.post_copy == PostCopy::Allowed;
        if allowed && !agreed.has(Capabilities::POST_COPY) {
            self.options.policy.post_copy = PostCopy::Impossible;
        }
    }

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
        // From now on it is the destination's word that it can wait for these.
        self.ready = false;
        Ok(())
    }

    pub(super) fn serve_what_is_left(&self) -> Serving {
        serve(Served {
            connector: Arc::clone(&self.connector),
            credentials: self.credentials,
            source: Arc::clone(&self.source),
            options: self.options.clone(),
            regions: Arc::clone(&self.regions),
        })
    }
}
