//! The source's last steps, which its driver calls in order once the copy rounds end: pause, drain, *Quiet*, *Final*.
//!
//! *Quiet* promises not to resume the guest unless the Raft log aborts the migration, and allows the destination to
//! claim the disks. The promise is recorded before it is sent, so the destination can never rely on a promise that the
//! source does not know about.
//!
//! *Final* carries the totals that the destination verifies before it answers *Complete*. With *post-copy*, some memory
//! stays here and is served after *Final*.

use super::{Driver, flatten, micros, within};
use crate::clock::monotonic_ns;
use crate::error::{HostError, SendError};
use crate::frame::{
    DEVICE_STATE_BYTES_MAX, DEVICE_STATE_CHUNK_BYTES, DeviceStateChunk, Final, Frame, Kind,
    RoundMark,
};
use crate::machine::MachineSource;
use crate::policy::StopReason;
use crate::stats::{RoundStats, SendStage};
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout};
use xxhash_rust::xxh3::xxh3_64;

impl<S: MachineSource + ?Sized> Driver<S> {
    /// Stops the vCPUs and drains the disks. The migration can still be cancelled afterwards, until *Quiet*.
    pub(super) async fn pause_and_drain(&mut self, reason: StopReason) -> Result<(), SendError> {
        self.explain_stop(reason);
        self.set_stage(SendStage::Stopping);
        let bound = self.options.stop_timeout;
        self.machine_stopped = true;
        // A cancellation or broken link must not interrupt either step, or the caller could resume the VM while it is
        // still being paused.
        let source = Arc::clone(&self.source);
        let pause = host_util::spawn(async move { source.pause().await });
        let stopped_ns = finished("stop the vCPUs", bound, pause).await?;
        self.status
            .send_modify(|status| status.timings.vcpus_stopped_ns = stopped_ns);
        let source = Arc::clone(&self.source);
        let drain = host_util::spawn(async move { source.drain_disks().await });
        finished("drain the disks", bound, drain).await
    }

    /// Makes the *Quiet* promise, if nothing prevents it. [`send_quiet`](Self::send_quiet) follows.
    pub(super) fn promise_quiet(&mut self) -> Result<(), SendError> {
        if self.cancel.is_cancelled() {
            return Err(SendError::Cancelled);
        }
        // Make no promise to a destination that has failed, so that the VM can resume at once.
        if let Ok(Err(gone)) = self.replies.try_recv() {
            return Err(gone);
        }
        let marked = self.source.mark_quiet();
        marked.map_err(|source| SendError::Host {
            what: "report that the VM is quiesced",
            source,
        })?;
        // The promise is binding even if the frame never arrives.
        self.said_quiet = true;
        let quiet_ns = monotonic_ns();
        self.status.send_modify(|status| {
            status.said_quiet = true;
            status.stage = SendStage::Quiet;
            status.timings.quiet_ns = quiet_ns;
        });
        Ok(())
    }

    pub(super) async fn send_quiet(&mut self) -> Result<(), SendError> {
        self.send_frame(0, Frame::new(Kind::Quiet, &[])).await
    }

    /// Sends the device state and *Final* after the memory of the last round, then waits for *Complete*.
    pub(super) async fn send_final(
        &mut self,
        number: u32,
        (mut round, round_began): (RoundStats, Instant),
        state: &[u8],
    ) -> Result<(), SendError> {
        let uses_post_copy = self.serve.is_some();
        if state.len() > DEVICE_STATE_BYTES_MAX {
            let source: HostError = format!("it is {} bytes long", state.len()).into();
            return Err(SendError::Host {
                what: "save the device state",
                source,
            });
        }
        self.device_state_bytes = state.len() as u64;
        for (index, bytes) in state.chunks(DEVICE_STATE_CHUNK_BYTES).enumerate() {
            let offset = (index * DEVICE_STATE_CHUNK_BYTES) as u64;
            let chunk = DeviceStateChunk {
                total: state.len() as u64,
                offset,
                bytes,
            };
            self.send_frame(0, chunk.encode()).await?;
        }
        self.mark_round(RoundMark {
            last: true,
            ..RoundMark::end(number)
        })
        .await?;
        let channels = self.flush().await?;
        round.duration_us = micros(round_began.elapsed());
        self.end_round(round);
        let final_sent_ns = monotonic_ns();
        let mut timings = self.status.borrow().timings;
        timings.final_sent_ns = final_sent_ns;
        let done = Final {
            round: number,
            channels,
            device_state_bytes: state.len() as u64,
            device_state_sum: xxh3_64(state),
            timings,
        };
        self.must_serve = uses_post_copy;
        self.send_frame(0, done.encode()).await?;
        self.status.send_modify(|status| {
            status.timings.final_sent_ns = final_sent_ns;
            status.stage = SendStage::FinalSent;
            status.remaining_bytes = 0;
        });
        // Until now only a stall could time out, because much data may have had to cross a slow link.
        let bound = self.options.final_timeout;
        if uses_post_copy {
            let ready = self.wait_until(|driver| driver.ready || driver.complete);
            within(
                "waiting for the destination to prepare for post-copy",
                bound,
                ready,
            )
            .await?;
            self.serving = self.serve.take().map(|serve| serve());
        }
        let complete = self.wait_until(|driver| driver.complete);
        within(
            "waiting for the destination to verify and load the VM",
            bound,
            complete,
        )
        .await
    }
}

/// Waits for a monitor task. On a timeout, the task keeps running.
async fn finished<T>(
    what: &'static str,
    limit: Duration,
    work: JoinHandle<Result<T, HostError>>,
) -> Result<T, SendError> {
    let limit_ms = limit.as_millis() as u64;
    match timeout(limit, work).await {
        Ok(done) => flatten(what, done),
        Err(_) => Err(SendError::TimedOut { what, limit_ms }),
    }
}
