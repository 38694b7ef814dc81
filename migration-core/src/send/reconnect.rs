//! Reconnects to the destination after the connections broke. Before *Quiet* this costs only time: the VM keeps running, and
//! unacknowledged pages are resent.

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

/// How long the destination may take to be told on the connections that are left: behind a piece of memory that is on its way.
const AWAY_MAX: Duration = Duration::from_millis(300);

/// A path that drops large packets still delivers a stream's first short chunks.
const ARRIVED_BYTES: u64 = 16 << 10;

/// Between two tries.
const PAUSE: Duration = Duration::from_millis(300);

impl<S: MachineSource + ?Sized> Driver<S> {
    /// Whether new connections may overcome this error.
    pub(super) fn may_rejoin(&self, lost: &SendError) -> bool {
        let broke = matches!(
            lost,
            SendError::Connection { .. } | SendError::PeerSilent { .. }
        );
        let agreed = self.status.borrow().agreed.capabilities;
        broke && !self.said_quiet && agreed.has(Capabilities::REJOIN)
    }

    /// Makes new connections instead of those that broke with `lost`; that error, where there is no coming back.
    pub(super) async fn rejoin(&mut self, lost: SendError) -> Result<(), SendError> {
        if !self.may_rejoin(&lost) {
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
        // Nothing is gained by it while nothing is sent.
        self.source.slow_down(0);
        let began = Instant::now();
        let away = || Frame::new(Kind::Away, &[]);
        self.tell(self.channels.len(), away, AWAY_MAX).await;
        loop {
            self.end_channels().await?;
            self.life += 1;
            let bound = self.options.setup_timeout;
            let error = match within("reconnecting", bound, self.connect()).await {
                Ok(()) => break,
                Err(error) => error,
            };
            match error {
                SendError::Connect { ref source, .. }
                    if source.kind() == io::ErrorKind::ConnectionRefused =>
                {
                    // The host is there, and nobody waits on it any more.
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
            self.attend(sleep(PAUSE)).await?;
        }
        let away_ms = began.elapsed().as_millis() as u64;
        self.source.slow_down(self.slowed_percent);
        tracing::info!(away_ms, "reconnected to the destination");
        self.status.send_modify(|status| note(status, 0));
        Ok(())
    }

    /// Ends all connections and whatever works for them; what they still had to say is forgotten.
    pub(super) async fn end_channels(&mut self) -> Result<(), SendError> {
        self.common.stop.store(true, Ordering::Relaxed);
        // Writers first, so that a thread that waits for room in a queue wakes up.
        self.channels.clear();
        self.tasks.shutdown().await;
        self.alive = None;
        // A thread that still clears the dirty log would take away what the next ones have to see.
        if timeout(SCANS_MAX, self.ended.recv()).await.is_err() {
            return Err(SendError::TimedOut {
                what: "waiting for a thread that reads guest memory",
                limit_ms: SCANS_MAX.as_millis() as u64,
            });
        }
        let (alive, ended) = mpsc::channel(1);
        (self.alive, self.ended) = (Some(alive), ended);
        (self.common.heard, self.heard) = mpsc::channel(EVENTS_MAX);
        self.common.stop = Arc::new(AtomicBool::new(false));
        self.ready = false;
        Ok(())
    }
}
