//! Ends a hypervisor's stream on the destination: checks that it is complete, or continues it as post-copy.
//!
//! The destination's driver calls this after the source's last frame, *Final*. The stream consists of byte streams
//! (*lanes*) cut into numbered chunks, which a [`Delivery`] feeds to the hypervisor. The hypervisor must accept every
//! chunk before the VM counts as received. The exception is *post-copy*, where the rest follows while the guest runs.

use super::Driver;
use crate::capabilities::Capabilities;
use crate::error::{FrameError, HostError, ReceiveError};
use crate::frame::{Frame, Kind, StreamEnd};
use crate::machine::{MachineSink, MemorySink};
use crate::stream::inbox::Delivery;
use crate::stream::post_copy::Fetch;

fn refused(source: HostError) -> ReceiveError {
    let what = "pass the stream to the hypervisor";
    ReceiveError::Host { what, source }
}

/// Waits until the hypervisor fails; `None` if there is no stream.
pub(super) async fn failure(delivery: &mut Option<Delivery>) -> Option<ReceiveError> {
    Some(refused(delivery.as_mut()?.failed().await))
}

impl<S: MachineSink + ?Sized, P: MemorySink + ?Sized> Driver<S, P> {
    /// Called when every channel has ended, so a chunk that has not arrived never will.
    pub(super) async fn finish_stream(
        &mut self,
        end: Option<StreamEnd>,
    ) -> Result<(), ReceiveError> {
        let Some(mut delivery) = self.delivery.take() else {
            return Ok(());
        };
        let bad = |source| ReceiveError::Protocol { channel: 0, source };
        let may_follow = delivery.inbox.layout().is_some_and(|it| it.post_copy);
        if let (true, Some(StreamEnd::Follows { remaining_bytes })) = (may_follow, &end) {
            // The source's next connection is for post-copy.
            self.tasks.shutdown().await;
            let fetch = Fetch {
                acceptor: self.acceptor.clone(),
                credentials: self.credentials,
                options: self.options.clone(),
                status: self.status.clone(),
                delivery,
            };
            self.fetching = Some(fetch.begin(*remaining_bytes));
            self.answer(Frame::new(Kind::Ready, &[]));
            return Ok(());
        }
        let counts = delivery.inbox.counts().map_err(bad)?;
        let has_chunks = (self.status.borrow().agreed.capabilities).has(Capabilities::CHUNKS);
        if has_chunks && end != Some(StreamEnd::Complete(counts.clone())) {
            let (kind, what) = (Kind::Final.label(), "the stream is incomplete");
            return Err(bad(FrameError::Unexpected { kind, what }));
        }
        let completed =
            tokio::time::timeout_at(self.deadline.at, delivery.completed(&counts)).await;
        completed
            .map_err(|_| self.timeout_error())?
            .map_err(refused)?;
        // The lanes stay open until the hypervisor has loaded the VM.
        self.delivery = Some(delivery);
        Ok(())
    }
}
