//! Waits for work on the source while watching for destination messages, cancellation and stalls.
//!
//! The source's driver wraps its waits in these methods, so that a failed destination interrupts them. Cancellation is
//! ignored after *Quiet*, the promise to keep the guest paused: from then on, only the Raft log can abort. The
//! destination's confirmation, *Complete*, is valid only after the source's last frame, *Final*.

use super::Driver;
use super::channel::Reply;
use crate::clock::monotonic_ns;
use crate::error::{FrameError, SendError};
use crate::frame::Kind;
use crate::machine::MachineSource;
use crate::pages::PAGE_SIZE;
use crate::stats::SendStage;
use std::future::Future;
use std::pin::pin;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::{Instant, MissedTickBehavior, interval, timeout};

/// The interval for publishing the status and checking for stalls.
const PUBLISH_EVERY: Duration = Duration::from_millis(100);

/// The transfer fails after this long without progress, even if the peer still responds.
const STALL_MAX: Duration = Duration::from_secs(30);

/// The wait for the destination's own error after a connection breaks.
const REASON_WAIT: Duration = Duration::from_millis(200);

impl<S: MachineSource + ?Sized> Driver<S> {
    /// Awaits `work`, and fails on a channel error, cancellation or stall.
    pub(super) async fn supervise<F: Future>(&mut self, work: F) -> Result<F::Output, SendError> {
        let mut work = pin!(work);
        let cancel = self.cancel.clone();
        self.meter.moved(Instant::now());
        let mut tick = interval(PUBLISH_EVERY);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                biased;
                () = cancel.cancelled(), if !self.said_quiet => return Err(SendError::Cancelled),
                reply = self.replies.recv() => self.take(reply).await?,
                output = &mut work => return Ok(output),
                _ = tick.tick() => self.check_progress()?,
            }
        }
    }

    /// Handles replies until `done` holds.
    pub(super) async fn wait_until(
        &mut self,
        done: impl Fn(&Self) -> bool,
    ) -> Result<(), SendError> {
        let cancel = self.cancel.clone();
        self.meter.moved(Instant::now());
        let mut tick = interval(PUBLISH_EVERY);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        while !done(self) {
            tokio::select! {
                biased;
                () = cancel.cancelled(), if !self.said_quiet => return Err(SendError::Cancelled),
                reply = self.replies.recv() => self.take(reply).await?,
                _ = tick.tick() => self.check_progress()?,
            }
        }
        Ok(())
    }

    /// Handles a channel's reply or error.
    async fn take(&mut self, reply: Option<Result<Reply, SendError>>) -> Result<(), SendError> {
        match reply {
            // After *Complete*, the destination may close its connections.
            _ if self.complete => Ok(()),
            Some(Ok(Reply::Ready)) => {
                self.ready = true;
                Ok(())
            }
            Some(Ok(Reply::RoundAck(channel, mark))) => {
                if let Some(acked) = self.acknowledged.get_mut(usize::from(channel)) {
                    *acked = mark;
                }
                Ok(())
            }
            Some(Ok(Reply::Complete)) => self.note_complete(),
            Some(Err(error)) => self.resolve_disconnect(error).await,
            // This side holds a sender itself, so the queue cannot end.
            None => Ok(()),
        }
    }

    fn note_complete(&mut self) -> Result<(), SendError> {
        if self.status.borrow().stage != SendStage::FinalSent {
            let what = "the source has not sent everything yet";
            let source = FrameError::Unexpected {
                kind: Kind::Complete.label(),
                what,
            };
            return Err(SendError::Protocol { channel: 0, source });
        }
        self.complete = true;
        self.status.send_modify(|status| {
            status.stage = SendStage::Complete;
            status.timings.complete_ns = monotonic_ns();
        });
        Ok(())
    }

    /// Looks for the cause of a broken connection. The destination closes all of them when it finishes or fails, and
    /// its *Complete* or *Error* may still be in transit on channel 0.
    async fn resolve_disconnect(&mut self, error: SendError) -> Result<(), SendError> {
        if !matches!(error, SendError::Connection { .. }) {
            return Err(error);
        }
        let outcome = async {
            loop {
                match self.replies.recv().await {
                    Some(Err(better @ SendError::Destination(_))) => return Err(better),
                    Some(Ok(Reply::Complete)) => return Ok(()),
                    _ => {}
                }
            }
        };
        match timeout(REASON_WAIT, outcome).await {
            Ok(Ok(())) => self.note_complete(),
            Ok(Err(better)) => Err(better),
            Err(_) => Err(error),
        }
    }

    fn check_progress(&mut self) -> Result<(), SendError> {
        self.publish();
        if self.meter.stalled_for(Instant::now()) > STALL_MAX {
            let limit_ms = STALL_MAX.as_millis() as u64;
            return Err(SendError::TimedOut {
                what: "waiting for the transfer to make progress",
                limit_ms,
            });
        }
        Ok(())
    }

    /// Publishes the current counters.
    pub(super) fn publish(&mut self) {
        let counters = &self.common.counters;
        let bytes = counters.bytes.load(Ordering::Relaxed);
        let pages = counters.pages.load(Ordering::Relaxed);
        let zero_pages = counters.zero_pages.load(Ordering::Relaxed);
        self.meter.observe(Instant::now(), bytes);
        let remaining_bytes = self.meter.remaining_pages(pages) * PAGE_SIZE as u64;
        let rate_bytes_s = self.meter.rate_bytes_s();
        let cap_bytes_s = self.options.cap.bytes_s();
        self.status.send_modify(|status| {
            status.sent_bytes = bytes;
            status.pages = pages;
            status.zero_pages = zero_pages;
            status.remaining_bytes = remaining_bytes;
            status.rate_bytes_s = rate_bytes_s;
            status.cap_bytes_s = cap_bytes_s;
        });
    }
}
