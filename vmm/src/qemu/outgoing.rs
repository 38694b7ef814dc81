//! Runs QEMU's outgoing migration for the migration engine, or for saving a snapshot's memory.
//!
//! QEMU writes its stream to one or more *lanes*, which are Unix connections that the engine reads. At the
//! *switchover*, QEMU pauses the guest and waits. The source then flushes its disks and reports *quiet*: a promise not
//! to resume the guest unless the cluster aborts the migration. `send_rest` lets QEMU finish.
//!
//! If the stream fails between the last pages and its end, QEMU resumes the guest on its own (migration_iteration_finish in
//! migration/migration.c). This end of the stream therefore never fails: it is read to the end even when the destination is gone,
//! and QEMU's migration is cancelled only before *quiet*.

mod lanes;
mod rounds;

use std::convert::Infallible;
use std::os::unix::net::UnixStream as StdStream;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use async_trait::async_trait;
use futures::future::join_all;
use migration_core::stream::{
    Outflow, StreamEvent, StreamFeatures, StreamLayout, StreamSource, Switchover,
};
use migration_core::{BoxStream, HostError, Region};
use monitor_core::hypervisor::Disk;
use monitor_core::hypervisor::SENT_WHILE_PAUSED;
use serde_json::{Value, json};
use tokio::net::UnixStream;
use tokio::sync::{mpsc, watch};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use self::rounds::{Rounds, Sample};
use super::compatibility::{Compatibility, StreamHeader};
use super::consoles::on_runtime;
use super::guest::{MigrationProgress, QemuGuest, blocking};
use super::kvmclock::ClockLatch;
use crate::qemu_process::MigrationListener;

/// Events that wait for the engine.
const EVENTS_MAX: usize = 8;
/// QEMU pauses the guest by itself when the rest takes no longer than this. With 0 it would skip its last synchronization.
const DOWNTIME_MS_MIN: u64 = 1;
/// QEMU's largest limit (MAX_MIGRATE_DOWNTIME), with which it pauses at once.
const DOWNTIME_MS_MAX: u64 = 2_000_000;
/// More than any link carries: the engine applies the bandwidth limit.
const BYTES_S_MAX: u64 = 1 << 40;
/// A rate at which the largest guest fits into the shortest downtime limit.
const INSTANT_BYTES_S: u64 = 1 << 52;
/// The lowest rate that QEMU does not treat as unlimited.
const BYTES_S_MIN: u64 = 10;
/// QEMU's first throttling step and the following ones, percent.
const THROTTLE_FIRST_PERCENT: u8 = 20;
const THROTTLE_STEP_PERCENT: u8 = 10;
/// QEMU throttles once the guest has twice dirtied more than this share of what was sent in a second, percent.
const THROTTLE_TRIGGER_PERCENT: u8 = 50;
/// The time that QEMU may take to connect, to answer, or to finish an earlier migration.
const QEMU_TIMEOUT: Duration = Duration::from_secs(5);
/// The interval at which QEMU's counters are read. They are also read after each pass.
const SAMPLE_EVERY: Duration = Duration::from_millis(50);
/// The shortest time between readings, because the passes of an idle guest take microseconds.
const SAMPLE_PAUSE: Duration = Duration::from_millis(5);
/// That time once the switchover is requested. QEMU applies a new limit within 100 ms, and its passes until then form one round.
const SAMPLE_PAUSE_REQUESTED: Duration = Duration::from_millis(125);
/// Disks are flushed this often during the copy, which leaves little for the flush within the downtime.
const FLUSH_EVERY: Duration = Duration::from_millis(500);
/// The pause between flushes once the switchover is near.
const FLUSH_EVERY_NEAR_END: Duration = Duration::from_millis(10);

type Events = mpsc::Sender<Result<StreamEvent, HostError>>;

/// One outgoing migration.
#[derive(Clone)]
pub(super) struct OutgoingStream {
    pub guest: Arc<QemuGuest>,
    pub compatibility: Arc<Compatibility>,
    pub regions: Vec<Region>,
    /// Whether a running guest must pause before any memory is copied; see [`super::hot_add::HotAdd::loses_writes`].
    pub pauses_first: bool,
    pub disks: Arc<[Arc<dyn Disk>]>,
    pub listener: Option<Arc<MigrationListener>>,
    pub attempt: Arc<Attempt>,
}

/// The engine's decisions so far.
#[derive(Default)]
pub(super) struct Attempt {
    quiet: AtomicBool,
    post_copy: AtomicBool,
    omits_description: AtomicBool,
    has_requested_switchover: AtomicBool,
    /// Cancelled when the migration ends without post-copy.
    pre_copy: CancellationToken,
}

/// Returns the reason that QEMU cannot migrate the VM, given its replies to `query-status` and `query-migrate`.
pub(super) fn blocked(status: &Value, migration: &Value, clock: &ClockLatch) -> Option<String> {
    /// The reason is part of every heartbeat.
    const REASON_CHARS_MAX: usize = 200;
    if status["status"] == "postmigrate" || clock.is_needed() {
        return Some(SENT_WHILE_PAUSED.into());
    }
    let reason = migration["blocked-reasons"][0].as_str()?;
    let reason = reason
        .chars()
        .filter(|letter| !letter.is_control())
        .take(REASON_CHARS_MAX);
    Some(format!(
        "QEMU cannot migrate the VM: {}",
        reason.collect::<String>()
    ))
}

#[async_trait]
impl StreamSource for OutgoingStream {
    fn regions(&self) -> Vec<Region> {
        self.regions.clone()
    }

    fn features(&self) -> StreamFeatures {
        StreamFeatures {
            parallel: self.listener.is_some() && self.compatibility.has_multifd(),
            post_copy: true,
        }
    }

    fn omit_description(&self) {
        self.attempt.omits_description.store(true, Ordering::SeqCst);
    }

    async fn begin(
        &self,
        layout: StreamLayout,
        throttle_max_percent: u8,
    ) -> Result<Outflow, HostError> {
        // In its own task, so that an attempt that is dropped meanwhile leaves no stream without a reader.
        host_util::spawn(self.clone().start(layout, throttle_max_percent)).await?
    }

    async fn allow_throttling(&self, max_percent: u8) -> Result<(), HostError> {
        if max_percent < THROTTLE_FIRST_PERCENT {
            return Ok(());
        }
        let parameters = json!({
            "throttle-trigger-threshold": THROTTLE_TRIGGER_PERCENT,
            "cpu-throttle-initial": THROTTLE_FIRST_PERCENT,
            "cpu-throttle-increment": THROTTLE_STEP_PERCENT,
            "max-cpu-throttle": max_percent.min(99),
        });
        self.ask("migrate-set-parameters", parameters).await
    }

    async fn request_switchover(&self, when: Switchover) -> Result<(), HostError> {
        (self.attempt.has_requested_switchover).store(true, Ordering::SeqCst);
        let limit_ms = match when {
            Switchover::Within(limit) => u64::try_from(limit.as_millis()).unwrap_or(u64::MAX),
            Switchover::Now => DOWNTIME_MS_MAX,
            Switchover::PostCopy => {
                self.attempt.post_copy.store(true, Ordering::SeqCst);
                return self.ask("migrate-start-postcopy", Value::Null).await;
            }
        };
        let limit_ms = limit_ms.saturating_add(1).min(DOWNTIME_MS_MAX);
        let limit = json!({ "downtime-limit": limit_ms });
        self.ask("migrate-set-parameters", limit).await
    }

    /// Throttles QEMU while the link is down, so that its main loop does not hang: QEMU holds its bitmap's mutex while
    /// a write blocks, and its auto-converge timer takes that mutex.
    async fn set_link_down(&self, down: bool) {
        let limit = json!({ "max-bandwidth": if down { BYTES_S_MIN } else { BYTES_S_MAX } });
        if let Err(error) = self.guest.qmp.give("migrate-set-parameters", limit) {
            tracing::warn!(%error, "cannot change QEMU's migration bandwidth");
        }
    }

    fn send_rest(&self) {
        self.attempt.quiet.store(true, Ordering::SeqCst);
        // The pause may have suspended the process.
        if let Err(error) = self.guest.process.thaw() {
            tracing::warn!(%error, "cannot resume the QEMU process");
        }
        let state = json!({ "state": "pre-switchover" });
        if let Err(error) = self.guest.qmp.give("migrate-continue", state) {
            tracing::warn!(%error, "QEMU did not send the remaining state");
        }
        if !self.attempt.post_copy.load(Ordering::SeqCst) {
            self.attempt.pre_copy.cancel();
        }
    }
}

impl OutgoingStream {
    async fn ask(&self, command: &'static str, arguments: Value) -> Result<(), HostError> {
        let guest = self.guest.clone();
        blocking(move || guest.ask(command, arguments).map(drop)).await
    }

    async fn start(
        self,
        layout: StreamLayout,
        throttle_max_percent: u8,
    ) -> Result<Outflow, HostError> {
        let mut sending = self.guest.sending.subscribe();
        if timeout(QEMU_TIMEOUT, sending.wait_for(|sending| !sending))
            .await
            .is_err()
        {
            return Err("QEMU is still ending the previous migration".into());
        }
        let header = serde_json::to_vec(&StreamHeader {
            compatibility: (*self.compatibility).clone(),
            omits_description: self.attempt.omits_description.load(Ordering::SeqCst),
        })?;
        let multifd = self.listener.as_deref().filter(|_| layout.lanes > 1);
        multifd.inspect(|sockets| sockets.discard_pending());
        let pair = multifd.is_none().then(StdStream::pair).transpose()?;
        let (near, far) = pair.unzip();
        let near = near.map(on_runtime).transpose()?;
        let stream = self.clone();
        blocking(move || stream.start_qemu(layout, throttle_max_percent, far)).await?;
        let ((report, events), (open, closed)) = (mpsc::channel(EVENTS_MAX), mpsc::channel(1));
        host_util::spawn(self.clone().supervise(report, closed));
        let mut lanes = Vec::from_iter(near.map(|socket| self.lane(socket, layout, &open)));
        if let Some(multifd) = multifd {
            // QEMU connects its main channel first.
            for _ in 0..layout.lanes {
                let accepted = timeout(QEMU_TIMEOUT, multifd.accept()).await;
                let socket = accepted.map_err(|_| "QEMU did not open its migration channels")??;
                lanes.push(self.lane(socket, layout, &open));
            }
        }
        Ok(Outflow {
            header,
            lanes,
            events,
        })
    }

    fn lane(&self, socket: UnixStream, layout: StreamLayout, open: &lanes::Open) -> BoxStream {
        if layout.post_copy {
            lanes::with_return_path(socket, open.clone(), self.attempt.pre_copy.clone())
        } else {
            lanes::one_way(socket, open.clone())
        }
    }

    /// Starts the migration into `socket`, or to the listener.
    fn start_qemu(
        &self,
        layout: StreamLayout,
        throttle_max_percent: u8,
        socket: Option<StdStream>,
    ) -> Result<(), HostError> {
        let guest = &self.guest;
        if guest.runs() {
            self.compatibility.qemu.lets_go()?;
        }
        let query = |command| guest.ask(command, Value::Null);
        if let Some(why) = blocked(
            &query("query-status")?,
            &query("query-migrate")?,
            &guest.clock_latch,
        ) {
            return Err(why.into());
        }
        let throttles = throttle_max_percent >= THROTTLE_FIRST_PERCENT;
        guest.configure_migration(
            layout,
            &[
                ("pause-before-switchover", true),
                ("auto-converge", throttles),
            ],
        )?;
        guest.omit_description(self.attempt.omits_description.load(Ordering::SeqCst))?;
        // Auto-converge cannot be enabled later. QEMU compares the dirtied with the sent bytes, which are equal for any
        // guest in its last passes, so until `allow_throttling` it gets the highest trigger and the lowest throttling
        // that it accepts (migration_trigger_throttle in migration/ram.c).
        let mut parameters = json!({
            "downtime-limit": DOWNTIME_MS_MIN,
            "max-bandwidth": BYTES_S_MAX,
            "throttle-trigger-threshold": 100,
            "cpu-throttle-initial": 1,
            "max-cpu-throttle": 1,
        });
        if self.pauses_first && guest.runs() {
            // The stream's setup uses up this rate, and by its first estimate QEMU expects to send everything at once. It
            // lifts the rate limit for the switchover.
            parameters["max-bandwidth"] = BYTES_S_MIN.into();
            parameters["avail-switchover-bandwidth"] = INSTANT_BYTES_S.into();
        }
        guest.ask("migrate-set-parameters", parameters)?;
        let uri = match socket {
            Some(socket) => guest
                .lend("machine", socket)
                .map(|()| "fd:machine".into())?,
            None => MigrationListener::uri(),
        };
        guest.migration.send_replace(Default::default());
        guest.sending.send_replace(true);
        let begun = guest.ask("migrate", json!({ "uri": uri }));
        if begun.is_err() {
            guest.sending.send_replace(false);
        }
        begun.map(drop)
    }

    /// Reports on QEMU's migration while the engine listens, and sees it to its end in any case.
    async fn supervise(self, events: Events, mut lanes_closed: mpsc::Receiver<Infallible>) {
        let (is_near_end, flushes) = watch::channel(false);
        host_util::spawn(flush_ahead(self.disks.clone(), flushes));
        tokio::select! {
            () = self.report(&events, is_near_end) => {}
            () = events.closed() => {}
        }
        let is_over = self.guest.migration.borrow().is_over();
        if !is_over
            && !self.attempt.quiet.load(Ordering::SeqCst)
            && let Err(error) = self.ask("migrate_cancel", Value::Null).await
        {
            tracing::warn!(error = &*error, "cannot cancel QEMU's migration");
        }
        // QEMU closes its connections last, and accepts `cont` only after that.
        lanes_closed.recv().await;
        let mut progress = self.guest.migration.subscribe();
        let _ = timeout(QEMU_TIMEOUT, progress.wait_for(MigrationProgress::is_over)).await;
        self.guest.sending.send_replace(false);
        self.guest.poll_wakeup.notify_one();
    }

    async fn report(&self, events: &Events, is_near_end: watch::Sender<bool>) {
        self.report_rounds(events, is_near_end).await;
        let mut progress = self.guest.migration.subscribe();
        let is_complete = (progress.wait_for(MigrationProgress::is_over).await)
            .is_ok_and(|progress| progress.status == "completed");
        let last = if is_complete {
            Ok(StreamEvent::Finished)
        } else {
            let guest = self.guest.clone();
            blocking(move || Err(guest.failure_reason().into())).await
        };
        let _ = events.send(last).await;
    }

    /// Reports QEMU's counters until it has paused the guest or failed.
    async fn report_rounds(&self, events: &Events, is_near_end: watch::Sender<bool>) -> Option<()> {
        let mut progress = self.guest.migration.subscribe();
        let (began, mut rounds) = (Instant::now(), Rounds::default());
        let report = async |event| events.send(Ok(event)).await.ok();
        loop {
            let now = progress.borrow_and_update().clone();
            if now.is_over() {
                return None;
            }
            // At the switchover, the query precedes `migrate-continue` without delaying it.
            let (query, at) = (
                self.guest.qmp.give("query-migrate", Value::Null),
                began.elapsed(),
            );
            if now.is_paused() {
                report(StreamEvent::Paused).await?;
            }
            let reply = blocking(move || Ok(query?.answer(QEMU_TIMEOUT)?)).await;
            if let Some(sample) = reply.ok().and_then(|reply| Sample::of(&reply, at)) {
                let is_near = rounds.ends_within(sample, FLUSH_EVERY);
                is_near_end.send_if_modified(|known| std::mem::replace(known, is_near) != is_near);
                report(StreamEvent::Progress(sample.progress)).await?;
                let round = if now.is_paused() {
                    rounds.finish(sample)
                } else {
                    rounds.observe(sample)
                };
                if let Some(round) = round {
                    report(StreamEvent::Round(round)).await?;
                }
            }
            if now.is_paused() {
                return Some(());
            }
            let has_stopped = |it: &MigrationProgress| it.is_paused() || it.is_over();
            let pause = if self.attempt.has_requested_switchover.load(Ordering::SeqCst) {
                SAMPLE_PAUSE_REQUESTED
            } else {
                SAMPLE_PAUSE
            };
            drop(timeout(pause, progress.wait_for(has_stopped)).await);
            let has_news = |it: &MigrationProgress| has_stopped(it) || it.pass != now.pass;
            drop(timeout(SAMPLE_EVERY, progress.wait_for(has_news)).await);
        }
    }
}

/// Flushes the disks until the sender is dropped.
async fn flush_ahead(disks: Arc<[Arc<dyn Disk>]>, mut is_near_end: watch::Receiver<bool>) {
    loop {
        let pause = if *is_near_end.borrow_and_update() {
            FLUSH_EVERY_NEAR_END
        } else {
            FLUSH_EVERY
        };
        if let Ok(Err(_)) = timeout(pause, is_near_end.changed()).await {
            return;
        }
        // The flush at the switchover reports failures.
        join_all(disks.iter().map(|disk| disk.flush())).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn migration_blocker_is_reported() {
        let runs = json!({ "status": "running" });
        assert_eq!(blocked(&runs, &json!({}), &ClockLatch::default()), None);
        let why = blocked(
            &runs,
            &json!({ "blocked-reasons": ["non-migratable CPU (invtsc)"] }),
            &ClockLatch::default(),
        );
        assert_eq!(
            why.unwrap(),
            "QEMU cannot migrate the VM: non-migratable CPU (invtsc)"
        );
    }
}
