//! The source side for a hypervisor's own [stream](crate::stream). The cutover follows the same steps as for any other VM.
//!
//! [`super::send_stream`] runs this. The hypervisor writes opaque byte streams (*lanes*), which the *outbox* cuts into
//! chunks and keeps until they are acknowledged. After each round, the policy may request the *switchover*, at which
//! the hypervisor pauses the guest. The hypervisor may send the rest only after the source has promised, with *Quiet*,
//! not to resume the guest unless the Raft log aborts the migration.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::io::WriteHalf;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

use super::channel::Outgoing;
use super::{Driver, flatten, micros};
use crate::capabilities::Capabilities;
use crate::error::{HostError, SendError};
use crate::frame::{Kind, STREAM_HEADER_BYTES_MAX, SharedFrame, StreamEnd, StreamOpen};
use crate::machine::MachineSource;
use crate::net::BoxStream;
use crate::pages::{PAGE_SIZE, total_pages};
use crate::policy::{
    PostCopy, StopReason, SwitchoverLimit, Verdict, needs_throttling, predict, switchover_limit_us,
};
use crate::relay::{self, channel_of};
use crate::stats::{RoundStats, SendStage};
use crate::stream::codec::Encoder;
use crate::stream::outbox::{Outbox, Phase};
use crate::stream::post_copy::Remainder;
use crate::stream::{StreamEvent, StreamLayout, StreamProgress, StreamSource, Switchover};

/// The protocol sees one round; the hypervisor's own rounds are inside the stream.
const ROUND: u32 = 1;

/// The time allowed for the hypervisor to slow down when the link fails.
const SLOW_DOWN_MAX: Duration = Duration::from_millis(200);

/// A stream in progress.
struct Transfer {
    hypervisor: Arc<dyn StreamSource>,
    opening: StreamOpen,
    events: mpsc::Receiver<Result<StreamEvent, HostError>>,
    outbox: Arc<Outbox>,
    readers: JoinSet<()>,
    /// The write half of lane 0.
    requests: WriteHalf<BoxStream>,
    progress: StreamProgress,
    /// The expected size of the next round.
    next_round_bytes: u64,
    /// The wire bytes sent before the current round.
    bytes_before: u64,
    requested: Option<Request>,
    /// Whether the hypervisor has been allowed to throttle the guest.
    may_throttle: bool,
    began: Instant,
}

/// Under a lower bandwidth limit, the hypervisor gets one lane. Each lane buffers about half a MiB that the hypervisor
/// counts as sent, and that a slow link would still have to carry while the guest is paused.
const PARALLEL_BYTES_S_MIN: u64 = 8 << 20;

/// The latest request for the switchover.
#[derive(Clone, Copy)]
struct Request {
    reason: StopReason,
    when: Switchover,
    at: Instant,
}

impl<S: MachineSource + ?Sized> Driver<S> {
    pub(super) async fn run_stream(
        &mut self,
        hypervisor: Arc<dyn StreamSource>,
    ) -> Result<(), SendError> {
        self.prepare().await?;
        if self.agreed(Capabilities::NO_DESCRIPTION) {
            hypervisor.omit_description();
        }
        let mut transfer = self.begin_stream(hypervisor).await?;
        let reason = self.stream_rounds(&mut transfer).await?;
        self.pause_and_drain(reason).await?;
        self.stream_rest(transfer).await
    }

    fn agreed(&self, capability: Capabilities) -> bool {
        self.status.borrow().agreed.capabilities.has(capability)
    }

    async fn begin_stream(
        &mut self,
        hypervisor: Arc<dyn StreamSource>,
    ) -> Result<Transfer, SendError> {
        self.check_post_copy_support();
        let post_copy = self.options.policy.post_copy == PostCopy::Allowed;
        let channels = self.options.channels;
        // QEMU does not combine several lanes with post-copy.
        let is_parallel = self.agreed(Capabilities::LANES)
            && channels > 1
            && !post_copy
            && !(1..PARALLEL_BYTES_S_MIN).contains(&self.options.cap.bytes_s());
        let lanes = if is_parallel { channels + 1 } else { 1 };
        let layout = StreamLayout { lanes, post_copy };
        self.set_stage(SendStage::MemoryCopy);
        let pages = total_pages(&self.regions);
        self.begin_streamed_round(pages);
        let what = "start the hypervisor's migration";
        let host = |source| SendError::Host { what, source };
        let begun = hypervisor.begin(layout, self.options.policy.slow_max_percent);
        let outflow = self.supervise(begun).await?.map_err(host)?;
        let backlog_bytes = pages * PAGE_SIZE as u64;
        let outbox = Arc::new(Outbox::new(lanes, Phase::PreCopy { backlog_bytes }));
        let is_valid = outflow.lanes.len() == usize::from(lanes)
            && outflow.header.len() <= STREAM_HEADER_BYTES_MAX;
        let (mut readers, mut requests) = (JoinSet::new(), None);
        for (lane, stream) in (0..lanes).zip(outflow.lanes) {
            let ((reader, writer), outbox) = (tokio::io::split(stream), outbox.clone());
            let thread = relay::thread(channel_of(lane));
            readers.spawn_on(async move { outbox.read_lane(lane, reader).await }, &thread);
            requests.get_or_insert(writer);
        }
        let requests = requests.filter(|_| is_valid);
        self.common.outbox.get_or_init(|| outbox.clone());
        Ok(Transfer {
            requests: requests.ok_or_else(|| host("invalid lanes or header".into()))?,
            hypervisor,
            opening: StreamOpen {
                layout,
                header: outflow.header,
            },
            events: outflow.events,
            outbox,
            readers,
            progress: StreamProgress::default(),
            next_round_bytes: 0,
            bytes_before: 0,
            requested: None,
            may_throttle: false,
            began: Instant::now(),
        })
    }

    /// Starts sending chunks on the current connections.
    async fn feed_channels(&mut self, transfer: &mut Transfer) -> Result<(), SendError> {
        transfer.outbox.requeue();
        let agreed = self.status.borrow().agreed.capabilities;
        let channels = if agreed.has(Capabilities::CHUNKS) {
            self.send_frame(0, transfer.opening.encode()).await?;
            self.options.channels
        } else {
            let header = SharedFrame::new(Kind::Stream, transfer.opening.header.clone().into());
            self.order(0, Outgoing::StreamHeader(header)).await?;
            1
        };
        for channel in 0..channels {
            let encoder = Encoder::new(agreed, self.options.cap.clone(), channels);
            self.order(channel.into(), Outgoing::Feed(Some(encoder)))
                .await?;
        }
        Ok(())
    }

    /// Carries the stream until the hypervisor has paused the guest, over new connections if necessary.
    async fn stream_rounds(&mut self, transfer: &mut Transfer) -> Result<StopReason, SendError> {
        loop {
            match self.stream_until_paused(transfer).await {
                Ok(()) => break,
                Err(lost) => self.reconnect_stream(transfer, lost).await?,
            }
        }
        Ok(self.stop_reason(transfer))
    }

    fn stop_reason(&self, transfer: &Transfer) -> StopReason {
        let remaining_bytes = transfer.progress.remaining_bytes;
        let little = StopReason::NothingToGain { remaining_bytes };
        transfer.requested.map_or(little, |request| request.reason)
    }

    async fn stream_until_paused(&mut self, transfer: &mut Transfer) -> Result<(), SendError> {
        self.feed_channels(transfer).await?;
        loop {
            match self.next_event(transfer).await? {
                StreamEvent::Progress(progress) => self.note_progress(transfer, progress),
                StreamEvent::Round(round) => {
                    let bytes = self.common.counters.bytes.load(Ordering::Relaxed);
                    self.end_streamed_round(transfer, round, bytes);
                    self.begin_streamed_round(round.dirty_pages_after);
                    self.judge_stream(transfer).await?;
                }
                StreamEvent::Paused => return Ok(()),
                StreamEvent::Finished => return Err(ended_early()),
            }
        }
    }

    async fn reconnect_stream(
        &mut self,
        transfer: &mut Transfer,
        lost: SendError,
    ) -> Result<(), SendError> {
        if !self.may_reconnect(&lost) || !self.agreed(Capabilities::CHUNKS) {
            return Err(lost);
        }
        // A hypervisor that is blocked in a write may hold locks that the guest needs, so it gets room for a trickle.
        let _ = timeout(SLOW_DOWN_MAX, transfer.hypervisor.set_link_down(true)).await;
        transfer.outbox.disconnect();
        let events = &mut transfer.events;
        let ended = async {
            loop {
                match event_or_error(events.recv().await) {
                    Ok(StreamEvent::Progress(_) | StreamEvent::Round(_)) => {}
                    // The guest must not stay paused until the link returns.
                    Ok(StreamEvent::Paused | StreamEvent::Finished) => {
                        let source =
                            "the link to the destination was down at the switchover".into();
                        let what = "finish the migration";
                        return SendError::Host { what, source };
                    }
                    Err(error) => return error,
                }
            }
        };
        tokio::select! {
            reconnected = self.reconnect(lost) => reconnected?,
            error = ended => return Err(error),
        }
        self.note_progress(transfer, transfer.progress);
        transfer.hypervisor.set_link_down(false).await;
        Ok(())
    }

    fn note_progress(&mut self, transfer: &mut Transfer, progress: StreamProgress) {
        transfer.progress = progress;
        let backlog_bytes = (progress.remaining_bytes).saturating_add(transfer.next_round_bytes);
        transfer.outbox.set_phase(Phase::PreCopy { backlog_bytes });
        let counters = &self.common.counters;
        counters.pages.store(progress.pages, Ordering::Relaxed);
        (counters.zero_pages).store(progress.zero_pages, Ordering::Relaxed);
        let remaining_pages = progress.remaining_bytes / PAGE_SIZE as u64;
        self.meter.begin_round(remaining_pages, progress.pages);
        self.status
            .send_modify(|status| status.slowed_percent = progress.throttle_percent);
        self.publish();
    }

    fn begin_streamed_round(&mut self, pages: u64) {
        let before = self.common.counters.pages.load(Ordering::Relaxed);
        self.meter.begin_round(pages, before);
        let round = self.rounds.len() as u32 + 1;
        self.status.send_modify(|status| {
            status.round = round;
            status.remaining_bytes = pages.saturating_mul(PAGE_SIZE as u64);
        });
    }

    /// Records a round that ended when `bytes` had been sent in total.
    fn end_streamed_round(&mut self, transfer: &mut Transfer, mut round: RoundStats, bytes: u64) {
        round.bytes = bytes - std::mem::replace(&mut transfer.bytes_before, bytes);
        round.number = self.rounds.len() as u32 + 1;
        self.record_round(round);
    }

    /// Asks the policy after a round, and passes its decision to the hypervisor.
    async fn judge_stream(&mut self, transfer: &mut Transfer) -> Result<(), SendError> {
        let (requested, began) = (transfer.requested, transfer.began);
        if requested.is_some_and(|request| !matches!(request.when, Switchover::Within(_))) {
            return Ok(());
        }
        let (verdict, prediction) = (self.judge(began), predict(&self.progress(began)));
        transfer.next_round_bytes = prediction.expected_bytes.min(prediction.remaining_bytes);
        let dirty_bytes_s = match transfer.progress.dirty_bytes_s {
            0 => prediction.dirty_bytes_s,
            measured => measured,
        };
        self.status
            .send_modify(|status| status.dirty_bytes_s = dirty_bytes_s);
        let reason = match verdict {
            Verdict::AnotherRound => {
                self.set_stage(SendStage::ModifiedPages);
                return self.throttle_if_needed(transfer).await;
            }
            Verdict::GiveUp(mut why) => {
                why.dirty_bytes_s = dirty_bytes_s;
                return Err(SendError::GaveUp(why));
            }
            Verdict::Stop(reason) => reason,
        };
        let earlier = requested.and_then(|request| match request.when {
            Switchover::Within(limit) => Some(SwitchoverLimit {
                limit_us: micros(limit),
                age_us: micros(request.at.elapsed()),
            }),
            Switchover::Now | Switchover::PostCopy => None,
        });
        let limit_us = switchover_limit_us(&self.options.policy, &self.progress(began), earlier);
        let when = match (reason, limit_us) {
            (StopReason::PostCopy { .. }, _) => Switchover::PostCopy,
            (StopReason::StopAndCopy { .. }, _) => Switchover::Now,
            (_, Some(limit_us)) => Switchover::Within(Duration::from_micros(limit_us)),
            (_, None) => return Ok(()),
        };
        // Rounds that pass while the hypervisor has yet to pause are not why the copy ends.
        let reason = match (reason, requested) {
            (StopReason::BoundReached { .. }, Some(earlier)) => earlier.reason,
            _ => reason,
        };
        let at = Instant::now();
        transfer.requested = Some(Request { reason, when, at });
        let what = "pause the VM in the hypervisor";
        let requested = self.supervise(transfer.hypervisor.request_switchover(when));
        (requested.await?).map_err(|source| SendError::Host { what, source })
    }

    async fn throttle_if_needed(&mut self, transfer: &mut Transfer) -> Result<(), SendError> {
        let (policy, progress) = (&self.options.policy, self.progress(transfer.began));
        if transfer.may_throttle || !needs_throttling(policy, &progress) {
            return Ok(());
        }
        transfer.may_throttle = true;
        let what = "throttle the guest";
        let allowed = transfer
            .hypervisor
            .allow_throttling(policy.slow_max_percent);
        (self.supervise(allowed).await?).map_err(|source| SendError::Host { what, source })
    }

    /// Sends *Quiet* and the rest of the stream, or leaves the rest for post-copy.
    async fn stream_rest(&mut self, mut transfer: Transfer) -> Result<(), SendError> {
        let requested = transfer.requested.map(|request| request.when);
        let follows = requested == Some(Switchover::PostCopy);
        self.promise_quiet()?;
        transfer.hypervisor.send_rest();
        self.send_quiet().await?;
        let source = Arc::clone(&self.source);
        let saving = host_util::spawn(async move { source.save_device_state().await });
        let (began, read_before) = (Instant::now(), transfer.outbox.read_bytes());
        let mut round = self.begin_round(self.rounds.len() as u32 + 1, &[]);
        let end = if follows {
            for channel in 0..self.channels.len() {
                self.order(channel, Outgoing::Feed(None)).await?;
            }
            let remaining_bytes = transfer.progress.remaining_bytes;
            StreamEnd::Follows { remaining_bytes }
        } else {
            transfer.outbox.set_phase(Phase::Unlimited);
            self.await_finished(&mut transfer, round.bytes).await?;
            round.number = self.rounds.len() as u32 + 1;
            round.zero_pages = self.common.counters.zero_pages.load(Ordering::Relaxed);
            let counts = self.supervise(transfer.outbox.drained()).await?;
            round.pages = (transfer.outbox.read_bytes() - read_before) / PAGE_SIZE as u64;
            (self.common.counters.pages).fetch_add(round.pages, Ordering::Relaxed);
            StreamEnd::Complete(counts)
        };
        if self.agreed(Capabilities::CHUNKS) {
            self.send_frame(0, end.encode()).await?;
        }
        let state = flatten("save the device state", self.supervise(saving).await?)?;
        if follows {
            let remainder = Remainder {
                connector: self.connector.clone(),
                credentials: self.credentials,
                options: self.options.clone(),
                agreed: self.status.borrow().agreed.capabilities,
                outbox: transfer.outbox,
                readers: transfer.readers,
                requests: transfer.requests,
            };
            self.leave_remainder(move || remainder.serve());
        }
        self.send_final(ROUND, (round, began), &state).await
    }

    /// Waits until the hypervisor has written everything. It may still report the round that ended with the pause.
    async fn await_finished(
        &mut self,
        transfer: &mut Transfer,
        bytes_at_pause: u64,
    ) -> Result<(), SendError> {
        loop {
            match self.next_event(transfer).await? {
                StreamEvent::Progress(progress) => {
                    self.note_progress(transfer, progress);
                    transfer.outbox.set_phase(Phase::Unlimited);
                    self.explain_stop(self.stop_reason(transfer));
                }
                StreamEvent::Round(round) => {
                    self.end_streamed_round(transfer, round, bytes_at_pause);
                    self.judge(transfer.began);
                }
                StreamEvent::Paused => {}
                StreamEvent::Finished => return Ok(()),
            }
        }
    }

    async fn next_event(&mut self, transfer: &mut Transfer) -> Result<StreamEvent, SendError> {
        let event = event_or_error(self.supervise(transfer.events.recv()).await?)?;
        // Events keep arriving while the stream is stuck, so `supervise` cannot notice that.
        let limit = self.options.final_timeout;
        if transfer.outbox.stalled_for() > limit {
            return Err(SendError::TimedOut {
                what: "waiting for the transfer to make progress",
                limit_ms: limit.as_millis() as u64,
            });
        }
        Ok(event)
    }
}

fn event_or_error(event: Option<Result<StreamEvent, HostError>>) -> Result<StreamEvent, SendError> {
    let what = "read the hypervisor's migration stream";
    (event.ok_or_else(ended_early)?).map_err(|source| SendError::Host { what, source })
}

fn ended_early() -> SendError {
    SendError::Host {
        what: "read the hypervisor's migration stream",
        source: "the stream ended early".into(),
    }
}
