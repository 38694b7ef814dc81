//! Reconnects to the destination after the connections broke. Before *Quiet* this costs only time: the VM keeps running, and
//! unacknowledged pages are resent.
//!
//! The source's driver calls this when a copy round fails. *Quiet* is its promise to keep the guest paused for the
//! cutover, and it never reconnects after that. *Away* asks the destination to wait. Each attempt has a new
//! *generation* number, by which the destination rejects older connections.

use super::path::Advice;
use super::{Driver, SCANS_MAX, within};
use crate::capabilities::Capabilities;
use crate::error::SendError;
use crate::frame::{Frame, Kind, RoundMark};
use crate::machine::MachineSource;
use crate::send::channel::EVENTS_MAX;
use crate::stats::SendStatus;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout};

/// The timeout for sending *Away* on the remaining connections, where it queues behind memory.
const AWAY_MAX: Duration = Duration::from_millis(300);

/// A path that drops large packets still delivers a stream's first short chunks.
const ARRIVED_BYTES: u64 = 16 << 10;

const RETRY_PAUSE: Duration = Duration::from_millis(300);

impl<S: MachineSource + ?Sized> Driver<S> {
    /// Whether new connections may overcome this error.
    pub(super) fn may_reconnect(&self, lost: &SendError) -> bool {
        let broke = matches!(
            lost,
            SendError::Connection { .. } | SendError::PeerSilent { .. }
        );
        let agreed = self.status.borrow().agreed.capabilities;
        broke && !self.said_quiet && agreed.has(Capabilities::REJOIN)
    }

    /// Replaces the connections that failed with `lost`. Usually returns that error if reconnecting is impossible.
    pub(super) async fn reconnect(&mut self, lost: SendError) -> Result<(), SendError> {
        if !self.may_reconnect(&lost) {
            return Err(lost);
        }
        let sent_bytes = self.common.counters.bytes.load(Ordering::Relaxed);
        let marks = self.acknowledged.iter();
        let mut arrived = !self.acknowledged.is_empty()
            && marks.clone().all(|mark| *mark != RoundMark::default());
        if let Some(outbox) = self.common.outbox.get() {
            let bytes = outbox.acknowledged_bytes();
            arrived =
                bytes - std::mem::replace(&mut self.acknowledged_bytes, bytes) > ARRIVED_BYTES;
        }
        match self.path.broke(arrived, sent_bytes, self.options.channels) {
            Advice::AsBefore => {}
            Advice::SmallPackets => {
                tracing::warn!("connections succeed but data is lost; trying smaller packets");
                self.connector.send_small_packets();
            }
            Advice::GiveUp => return Err(SendError::NothingArrives),
        }
        tracing::warn!(error = %lost, "lost the connection to the destination; reconnecting");
        let note = |status: &mut SendStatus, lost: u32| {
            status.links_lost += lost;
            status.link_away = lost != 0;
        };
        self.status.send_modify(|status| note(status, 1));
        // Throttling is useless while nothing is sent.
        self.source.slow_down(0);
        let began = Instant::now();
        let away = || Frame::new(Kind::Away, &[]);
        self.send_closing_frame(self.channels.len(), away, AWAY_MAX)
            .await;
        loop {
            self.end_channels().await?;
            self.generation += 1;
            let bound = self.options.setup_timeout;
            let error = match within("reconnecting", bound, self.connect()).await {
                Ok(()) => break,
                Err(error) => error,
            };
            match error {
                SendError::Connect { ref source, .. }
                    if source.kind() == io::ErrorKind::ConnectionRefused =>
                {
                    // The host is reachable, but the destination no longer listens.
                    return Err(lost);
                }
                SendError::Connect { .. }
                | SendError::Connection { .. }
                | SendError::PeerSilent { .. }
                | SendError::TimedOut { .. }
                    if began.elapsed() < self.options.rejoin_timeout => {}
                SendError::Cancelled | SendError::Destination(_) => return Err(error),
                _ => return Err(lost),
            }
            self.end_channels().await?;
            self.supervise(sleep(RETRY_PAUSE)).await?;
        }
        let away_ms = began.elapsed().as_millis() as u64;
        self.source.slow_down(self.slowed_percent);
        tracing::info!(away_ms, "reconnected to the destination");
        self.status.send_modify(|status| note(status, 0));
        Ok(())
    }

    /// Closes all connections, stops their tasks and threads, and discards pending replies.
    pub(super) async fn end_channels(&mut self) -> Result<(), SendError> {
        self.common.stop.store(true, Ordering::Relaxed);
        // Stop the writers first, which wakes threads that are blocked on a full queue.
        self.channels.clear();
        self.tasks.shutdown().await;
        self.alive = None;
        // An old thread that still clears the dirty log would hide pages from its successors.
        if timeout(SCANS_MAX, self.ended.recv()).await.is_err() {
            return Err(SendError::TimedOut {
                what: "waiting for a thread that reads guest memory",
                limit_ms: SCANS_MAX.as_millis() as u64,
            });
        }
        let (alive, ended) = mpsc::channel(1);
        (self.alive, self.ended) = (Some(alive), ended);
        (self.common.replies, self.replies) = mpsc::channel(EVENTS_MAX);
        self.common.stop = Arc::new(AtomicBool::new(false));
        self.ready = false;
        Ok(())
    }
}
