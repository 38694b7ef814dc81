//! Decides how long the destination's driver waits for the source after a connection (*channel*) fails.
//!
//! The source may reconnect only during the memory copy, before it pauses the guest and sends *Quiet*. The destination
//! expects it back after a silent link or an *Away* frame. A source that just closes its connections has probably died,
//! and gets only a short wait.
//!
//! Received pages are kept. The old connections' threads must exit first, so that they cannot overwrite newer pages.

use super::intake::ChannelEvent;
use super::{Driver, REPORTS_MAX};
use crate::capabilities::Capabilities;
use crate::error::ReceiveError;
use crate::machine::{MachineSink, MemorySink};
use crate::stats::ReceiveStage;
use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::timeout;

/// The wait for the source's own error after a connection closes.
const REASON_WAIT: Duration = Duration::from_millis(200);

/// The wait for *Away*, which the source sends only after it has waited for an error from this side.
const AWAY_WAIT: Duration = Duration::from_millis(600);

/// The reconnect timeout if a close arrived after a silence. The link works again, so a live source returns quickly.
const HEALED_WAIT: Duration = Duration::from_secs(5);

/// The reconnect timeout if the source closed without *Away*. That frame may have been stuck behind queued data.
const UNANNOUNCED_WAIT: Duration = Duration::from_secs(1);

/// The time allowed for threads to finish writing the pages from broken connections.
const WRITES_MAX: Duration = Duration::from_secs(1);

impl<S: MachineSink + ?Sized, P: MemorySink + ?Sized> Driver<S, P> {
    /// Handles a channel's failure. Returns `Ok` if the driver should wait for the source to reconnect.
    pub(super) async fn handle_disconnect(
        &mut self,
        channel: u16,
        error: ReceiveError,
    ) -> Result<(), ReceiveError> {
        let may_reconnect = {
            let status = self.status.borrow();
            let agreed = status.agreed.capabilities.has(Capabilities::REJOIN);
            agreed && status.stage == ReceiveStage::Incoming
        };
        let expects_reconnect = match error {
            ReceiveError::PeerSilent { .. } | ReceiveError::Away => true,
            // Keep this wait short, because the guest is paused after *Quiet*.
            ReceiveError::Connection { .. } if !may_reconnect => {
                self.read_close_reason(channel, REASON_WAIT).await?
            }
            ReceiveError::Connection { .. } => self.read_close_reason(channel, AWAY_WAIT).await?,
            _ => return Err(error),
        };
        if !may_reconnect {
            return Err(error);
        }
        self.await_reconnect(error, expects_reconnect).await
    }

    async fn await_reconnect(
        &mut self,
        lost: ReceiveError,
        expects_reconnect: bool,
    ) -> Result<(), ReceiveError> {
        tracing::warn!(error = %lost, "lost the connection to the source; waiting for it to reconnect");
        self.end_channels().await?;
        let bound = match lost {
            _ if !expects_reconnect => self.options.rejoin_timeout.min(UNANNOUNCED_WAIT),
            ReceiveError::PeerSilent { silent_ms, .. }
                if u128::from(silent_ms) < self.options.dead_after.as_millis() =>
            {
                self.options.rejoin_timeout.min(HEALED_WAIT)
            }
            _ => self.options.rejoin_timeout,
        };
        self.expect("waiting for the source to reconnect", bound);
        self.lost = Some(lost);
        Ok(())
    }

    /// Closes the current connections. Once this succeeds, none of their data is written to memory any more.
    pub(super) async fn end_channels(&mut self) -> Result<(), ReceiveError> {
        self.channels.clear();
        // Replacing the queue wakes threads that are blocked on it.
        (self.sender, self.reports) = mpsc::channel(REPORTS_MAX);
        self.channel_tasks.abort_all();
        let channel_tasks = &mut self.channel_tasks;
        let ended = async { while channel_tasks.join_next().await.is_some() {} };
        timeout(WRITES_MAX, ended)
            .await
            .map_err(|_| ReceiveError::TimedOut {
                what: "waiting for a thread that writes guest memory",
                limit_ms: WRITES_MAX.as_millis() as u64,
            })?;
        self.ended.clear();
        self.set_up = false;
        self.shared.set_up.store(false, Ordering::Release);
        Ok(())
    }

    /// Returns whether to expect the source back after `channel` closed. *Away* may still arrive on another channel, so
    /// this waits until all are closed or `bound` expires.
    ///
    /// # Errors
    /// If the source reports that it has aborted.
    async fn read_close_reason(
        &mut self,
        channel: u16,
        bound: Duration,
    ) -> Result<bool, ReceiveError> {
        let mut closed = BTreeSet::from([channel]);
        let (reports, open) = (&mut self.reports, self.channels.len());
        let close_reason = async {
            while closed.len() < open {
                match reports.recv().await {
                    Some((_, Err(reason @ ReceiveError::Source(_)))) => return Err(reason),
                    Some((_, Ok(ChannelEvent::Away) | Err(ReceiveError::PeerSilent { .. }))) => {
                        return Ok(true);
                    }
                    Some((other, Err(_))) => {
                        closed.insert(other);
                    }
                    Some((_, Ok(_))) => {}
                    None => break,
                }
            }
            Ok(false)
        };
        timeout(bound, close_reason).await.unwrap_or(Ok(false))
    }
}
