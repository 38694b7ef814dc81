//! The source side of a migration: measures progress, consults the policy, and carries out its verdict.
//!
//! ```text
//!  set_up ──► copy_rounds ──(verdict: stop)──► stop_machine ──► hand_over ──► Sent
//!    │            │ give up, error, cancel        │                 │
//!    └────────────┴──────────► Failed             └─ Failed         └─ Failed
//!                              not quiet,            not quiet,        quiet: stays paused
//!                              never paused          paused            until the log aborts
//! ```

mod channel;
mod copy;
mod meter;
mod path;
mod portions;
mod post_copy;
mod reconnect;
mod rounds;
mod scan;
mod stream;
mod wait;

use crate::capabilities::{Agreed, Capabilities};
use crate::clock::monotonic_ns;
use crate::compression::BatchCompressor;
use crate::disks::CopyStage;
use crate::error::{FrameError, HostError, SendError};
use crate::frame::{
    DEVICE_STATE_BYTES_MAX, DEVICE_STATE_CHUNK_BYTES, DeviceStateChunk, Final, Frame, Kind,
    REGIONS_MAX, RoundMark, Setup, encode_error,
};
use crate::machine::{MachineSource, MigrationSource};
use crate::net::Connector;
use crate::options::{CHANNELS_MAX, Credentials, SendOptions};
use crate::pages::{PAGE_SIZE, Region, count_set, total_pages};
use crate::policy::{Progress, StopReason, Verdict, judge, predict};
use crate::post_copy::Serving;
use crate::rate_limit::RateLimiter;
use crate::stats::{RoundStats, SendStage, SendStatus, UsedTransport};
use crate::stream::StreamSource;
use crate::stream::adapters::OwnStreamSource;
pub(crate) use channel::open;
use channel::{Channel, Common, Counters, EVENTS_MAX, Heard, Outgoing};
use futures::future::join_all;
use meter::Meter;
use path::Path;
use std::convert::Infallible;
use std::future::Future;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;
use xxhash_rust::xxh3::xxh3_64;

/// How long the goodbye of a failed attempt may take: the guest is slow until dirty logging is off.
const GOODBYE_MAX: Duration = Duration::from_millis(50);

/// The status lists the first round and the latest ones, because it travels in every heartbeat.
const STATUS_ROUNDS_MAX: usize = 40;

/// How often it is looked how far disks are that come along.
const DISKS_LOOK: Duration = Duration::from_secs(1);

/// How long reading threads may take to notice that the attempt is over.
const SCANS_MAX: Duration = Duration::from_secs(1);

/// Sends a machine to a destination that waits in [`receive`](crate::receive).
///
/// It stops the machine when the policy says so, and resumes it on no path. Until *Quiet* `cancel`
/// ends it; after, `cancel` has no effect. Dropping the future ends the attempt at any moment, but then only
/// [`MachineSource::mark_quiet`](crate::MachineSource::mark_quiet) and `status` know
/// what was said, and dirty logging is left to the source's own `Drop`: cancel instead where that is possible.
pub async fn send<S: MigrationSource + ?Sized>(
    connector: Arc<dyn Connector>,
    credentials: Credentials,
    source: Arc<S>,
    options: SendOptions,
    status: watch::Sender<SendStatus>,
    cancel: CancellationToken,
) -> Result<Sent, SendFailed> {
    let regions = source.regions();
    if let Some(stream) = source.stream() {
        let machine = (source, Arc::new(OwnStreamSource { regions, stream }) as _);
        return send_stream(connector, credentials, machine, options, status, cancel).await;
    }
    let peer = (connector, credentials);
    let mut driver = Driver::new(peer, (source, regions), options, status, cancel);
    let result = driver.run().await;
    driver.close(result).await
}

/// Sends a VM whose hypervisor serializes the memory itself to [`receive_stream`](crate::receive_stream).
///
/// The rules of [`send`] apply. A stream that does not move for [`SendOptions::final_timeout`] fails.
pub async fn send_stream<S: MachineSource + ?Sized>(
    connector: Arc<dyn Connector>,
    credentials: Credentials,
    (machine, hypervisor): (Arc<S>, Arc<dyn StreamSource>),
    mut options: SendOptions,
    status: watch::Sender<SendStatus>,
    cancel: CancellationToken,
) -> Result<Sent, SendFailed> {
    options.required = Capabilities::STREAM;
    options.capabilities = hypervisor.features().restrict(options.capabilities);
    let (peer, machine) = ((connector, credentials), (machine, hypervisor.regions()));
    let mut driver = Driver::new(peer, machine, options, status, cancel);
    let result = driver.run_stream(hypervisor).await;
    driver.close(result).await
}

/// A migration that the destination has confirmed complete. The machine is still stopped here, and
/// stays so unless the log says abort.
#[derive(Debug)]
pub struct Sent {
    /// The last status.
    pub status: SendStatus,
    /// Length of the device state, bytes.
    pub device_state_bytes: u64,
    /// Where memory was left here: what serves it.
    pub serving: Option<Serving>,
}

/// A migration that did not complete, seen from the source.
///
/// The engine has resumed nothing. `said_quiet` decides who may:
/// - `false`: the promise was not given. If `machine_stopped` the monitor may let the machine go on
///   under the permit it has; else it never stopped.
/// - `true`: the machine stays stopped until the log says *abort* (and the monitor was re-keyed).
#[derive(Debug, thiserror::Error)]
#[error("could not send the VM{}: {cause}", if *said_quiet { " (after quiet)" } else { "" })]
pub struct SendFailed {
    /// Whether *Quiet* was sent, or may have been.
    pub said_quiet: bool,
    /// Whether `pause` was called.
    pub machine_stopped: bool,
    /// What happened.
    #[source]
    pub cause: SendError,
    /// What serves memory that was left here: the destination may have all that it needs to run, and has not said so.
    pub serving: Option<Serving>,
}

struct Driver<S: ?Sized> {
    connector: Arc<dyn Connector>,
    credentials: Credentials,
    /// How often the connections have broken.
    life: u32,
    /// Whether the path takes what is sent.
    path: Path,
    source: Arc<S>,
    options: SendOptions,
    status: watch::Sender<SendStatus>,
    cancel: CancellationToken,
    regions: Arc<[Region]>,
    common: Common,
    heard: mpsc::Receiver<Result<Heard, SendError>>,
    channels: Vec<Channel>,
    tasks: JoinSet<()>,
    /// Held by every reading thread; `ended` ends with the last of them.
    alive: Option<mpsc::Sender<Infallible>>,
    ended: mpsc::Receiver<Infallible>,
    ready: bool,
    complete: bool,
    /// Per channel, the last thing acknowledged.
    acknowledged: Vec<RoundMark>,
    /// Set while the dirty log is on.
    stop_dirty_log: Option<Deferred<Result<(), HostError>>>,
    /// The bytes of a stream that were acknowledged when the connections last broke.
    acknowledged_bytes: u64,
    slowed_percent: u8,
    said_quiet: bool,
    machine_stopped: bool,
    rounds: Vec<RoundStats>,
    harvest_us: u64,
    meter: Meter,
    device_state_bytes: u64,
    /// Starts serving the memory that post-copy leaves here.
    serve: Option<Deferred<Serving>>,
    /// *Final* went out, or may have, with memory left here.
    left_here: bool,
    /// What serves that.
    serving: Option<Serving>,
}

type Deferred<T> = Box<dyn FnOnce() -> T + Send + Sync>;

impl<S: ?Sized> Drop for Driver<S> {
    /// A future that was dropped in the middle leaves threads behind that must notice.
    fn drop(&mut self) {
        self.common.stop.store(true, Ordering::Relaxed);
    }
}

impl<S: MachineSource + ?Sized> Driver<S> {
    fn new(
        (connector, credentials): (Arc<dyn Connector>, Credentials),
        (source, regions): (Arc<S>, Vec<Region>),
        mut options: SendOptions,
        status: watch::Sender<SendStatus>,
        cancel: CancellationToken,
    ) -> Driver<S> {
        options.channels = options.channels.max(1);
        let (sender, heard) = mpsc::channel(EVENTS_MAX);
        let (alive, ended) = mpsc::channel(1);
        let now_ns = monotonic_ns();
        let pace = RateLimiter::new(options.cap.clone(), now_ns);
        let regions: Arc<[Region]> = regions.into();
        status.send_modify(|status| {
            *status = SendStatus::default();
            status.timings.started_ns = now_ns;
            status.cap_bytes_s = options.cap.bytes_s();
            status.memory_total_bytes = total_pages(&regions).saturating_mul(PAGE_SIZE as u64);
        });
        Driver {
            connector,
            credentials,
            life: 0,
            path: Path::default(),
            common: Common {
                pace: Arc::new(Mutex::new(pace)),
                counters: Arc::new(Counters::default()),
                heard: sender,
                heartbeat: options.heartbeat,
                stop: Arc::new(AtomicBool::new(false)),
                outbox: Arc::default(),
            },
            source,
            options,
            status,
            cancel,
            regions,
            heard,
            channels: Vec::new(),
            tasks: JoinSet::new(),
            alive: Some(alive),
            ended,
            ready: false,
            complete: false,
            acknowledged: Vec::new(),
            stop_dirty_log: None,
            acknowledged_bytes: 0,
            slowed_percent: 0,
            said_quiet: false,
            machine_stopped: false,
            rounds: Vec::new(),
            harvest_us: 0,
            meter: Meter::new(Instant::now()),
            device_state_bytes: 0,
            serve: None,
            left_here: false,
            serving: None,
        }
    }

    /// Connects, and waits for the disks that migrate too.
    async fn prepare(&mut self) -> Result<(), SendError> {
        self.check()?;
        let bound = self.options.setup_timeout;
        within("setting up", bound, self.connect()).await?;
        self.await_disks().await
    }

    /// Refuses what cannot be sent before anyone is bothered.
    fn check(&self) -> Result<(), SendError> {
        let refused = |what: String| Err(SendError::Refused(what));
        if self.options.channels > CHANNELS_MAX {
            return refused(format!(
                "{} channels requested; the limit is {CHANNELS_MAX}",
                self.options.channels
            ));
        }
        if self.regions.is_empty() || self.regions.len() > REGIONS_MAX {
            return refused(format!(
                "{} memory regions; expected 1 to {REGIONS_MAX}",
                self.regions.len()
            ));
        }
        if self.regions.iter().any(|region| region.pages == 0) {
            return refused("a memory region is empty".into());
        }
        Ok(())
    }

    /// Opens all channels, and waits until the destination is ready.
    async fn connect(&mut self) -> Result<(), SendError> {
        for number in 0..self.options.channels {
            let options = self.options.clone();
            let connector = Arc::clone(&self.connector);
            let who = (self.credentials, self.life);
            let opening = async move { channel::open(&*connector, number, who, &options).await };
            let (halves, agreed) = self.attend(opening).await??;
            self.agree(number, agreed)?;
            let packs = agreed.capabilities.has(Capabilities::PACKED);
            let packer = if packs {
                BatchCompressor::new().ok()
            } else {
                None
            };
            let opened = channel::start(number, halves, &self.common, packer, &mut self.tasks);
            self.channels.push(opened);
        }
        self.acknowledged = vec![RoundMark::default(); self.channels.len()];
        self.publish_transport();
        self.say(
            0,
            Setup {
                regions: self.regions.to_vec(),
            }
            .encode(),
        )
        .await?;
        self.wait_until(|driver| driver.ready).await
    }

    fn publish_transport(&self) {
        self.status.send_modify(|status| {
            let agreed = status.agreed.capabilities;
            // A destination without chunks takes a stream on one channel, uncompressed.
            let is_basic = self.options.required.has(Capabilities::STREAM)
                && !agreed.has(Capabilities::CHUNKS);
            status.transport = UsedTransport {
                channels: if is_basic { 1 } else { self.options.channels },
                compression: !is_basic && agreed.has(Capabilities::PACKED),
                rdma: self.connector.uses_rdma(),
            };
        });
    }

    /// What was agreed on the first channel holds for all: payloads are written in it.
    fn agree(&self, channel: u16, agreed: Agreed) -> Result<(), SendError> {
        if channel == 0 && self.life == 0 {
            tracing::debug!(version = agreed.version, capabilities = %agreed.capabilities, "negotiated the protocol");
            self.status.send_modify(|status| status.agreed = agreed);
            return Ok(());
        }
        if self.status.borrow().agreed != agreed {
            let source = FrameError::Malformed {
                kind: Kind::Accepted.label(),
                what: "the version or capabilities differ from those of channel 0",
            };
            return Err(SendError::Protocol { channel, source });
        }
        Ok(())
    }

    /// Waits until disks that come along are mirrored, however long that takes.
    async fn await_disks(&mut self) -> Result<(), SendError> {
        let mut disks = self.source.disks();
        if disks.borrow().stage == CopyStage::Whole {
            return Ok(());
        }
        self.set_stage(SendStage::StorageCopy);
        loop {
            let stage = disks.borrow_and_update().stage;
            if stage != CopyStage::Copying {
                return Ok(());
            }
            // No memory moves meanwhile, and that is no standstill: each look begins anew.
            match self.attend(timeout(DISKS_LOOK, disks.changed())).await {
                Ok(Ok(Err(_))) => {
                    let source = "the copy ended unexpectedly".into();
                    let what = "copy the disks";
                    return Err(SendError::Host { what, source });
                }
                Ok(_) => {}
                Err(lost) => self.rejoin(lost).await?,
            }
        }
    }

    fn progress(&self, began: Instant) -> Progress<'_> {
        Progress {
            rounds: &self.rounds,
            elapsed_us: micros(began.elapsed()),
            harvest_us: self.harvest_us,
            fixed_us: self.options.fixed_us,
            bandwidth_max_bytes_s: self.options.cap.bytes_s(),
        }
    }

    /// What comes after the rounds so far, of a copying that began then.
    fn judge(&self, began: Instant) -> Verdict {
        let progress = self.progress(began);
        let prediction = predict(&progress);
        let verdict = judge(&self.options.policy, &progress);
        let round = self.rounds.last();
        tracing::debug!(?round, ?prediction, ?verdict, "finished a copy round");
        self.status.send_modify(|status| {
            status.remaining_bytes = prediction.remaining_bytes;
            status.dirty_bytes_s = prediction.dirty_bytes_s;
            status.predicted_blackout_us = prediction.blackout_us;
        });
        verdict
    }

    fn explain_stop(&self, reason: StopReason) {
        self.status.send_modify(|status| {
            let mut why = reason.to_string();
            if status.slowed_percent != 0 {
                why += &format!("; the guest was throttled by {} %", status.slowed_percent);
            }
            if status.links_lost != 0 {
                let times = status.links_lost;
                why += &format!("; the connection was lost and restored {times} times");
            }
            if self.path.takes_small_packets_only() {
                why += "; large packets to the destination are lost while small ones arrive: check the MTUs along the path";
            }
            status.why_stopped_copying = why;
        });
    }

    /// Stops the vCPUs and drains the disks; the last moment to cancel is at its end.
    async fn stop_machine(&mut self, reason: StopReason) -> Result<(), SendError> {
        self.explain_stop(reason);
        self.set_stage(SendStage::Stopping);
        let bound = self.options.stop_timeout;
        self.machine_stopped = true;
        // Neither is given up half way for a cancel or a broken link: whoever lets the machine go on
        // must not do so while it is still being stopped.
        let source = Arc::clone(&self.source);
        let pause = tokio::spawn(async move { source.pause().await });
        let stopped_ns = finished("stop the vCPUs", bound, pause).await?;
        self.status
            .send_modify(|status| status.timings.vcpus_stopped_ns = stopped_ns);
        let source = Arc::clone(&self.source);
        let drain = tokio::spawn(async move { source.drain_disks().await });
        finished("drain the disks", bound, drain).await
    }

    /// Gives the promise of *Quiet*, if nothing prevents it. [`say_quiet`](Self::say_quiet) follows.
    fn promise(&mut self) -> Result<(), SendError> {
        if self.cancel.is_cancelled() {
            return Err(SendError::Cancelled);
        }
        // Nothing is promised to who is gone: the machine goes on at once.
        if let Ok(Err(gone)) = self.heard.try_recv() {
            return Err(gone);
        }
        let marked = self.source.mark_quiet();
        marked.map_err(|source| SendError::Host {
            what: "report that the VM is quiesced",
            source,
        })?;
        // The promise counts as given, whatever becomes of the bytes.
        self.said_quiet = true;
        let quiet_ns = monotonic_ns();
        self.status.send_modify(|status| {
            status.said_quiet = true;
            status.stage = SendStage::Quiet;
            status.timings.quiet_ns = quiet_ns;
        });
        Ok(())
    }

    async fn say_quiet(&mut self) -> Result<(), SendError> {
        self.say(0, Frame::new(Kind::Quiet, &[])).await
    }

    /// Once all memory of the round `number` has gone: the device state, and what must have arrived; then waits for *Complete*.
    async fn conclude(
        &mut self,
        number: u32,
        (mut round, round_began): (RoundStats, Instant),
        state: &[u8],
    ) -> Result<(), SendError> {
        let leaves = self.serve.is_some();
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
            self.say(0, chunk.encode()).await?;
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
        self.left_here = leaves;
        self.say(0, done.encode()).await?;
        self.status.send_modify(|status| {
            status.timings.final_sent_ns = final_sent_ns;
            status.stage = SendStage::FinalSent;
            status.remaining_bytes = 0;
        });
        // Until here a standstill was the bound: what remains may be much, and the link slow.
        let bound = self.options.final_timeout;
        if leaves {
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

    /// Ends the attempt: goodbye, threads, dirty log, status.
    async fn close(mut self, result: Result<(), SendError>) -> Result<Sent, SendFailed> {
        // First of all: a guest that stays here goes on at full speed.
        if self.slowed_percent != 0 {
            self.source.slow_down(0);
        }
        if let Err(cause) = &result {
            let why = cause.to_string();
            self.tell(1, || encode_error(&why), GOODBYE_MAX).await;
        }
        if let Err(error) = self.end_channels().await {
            tracing::warn!(%error, "the monitor is responding slowly");
        }
        if let Some(stop_dirty_log) = self.stop_dirty_log.take() {
            let stopped = tokio::task::spawn_blocking(stop_dirty_log).await;
            if let Err(error) = flatten("stop the dirty log", stopped) {
                tracing::warn!(%error, "dirty logging may still be enabled, which slows the guest");
            }
        }
        self.publish();
        if let Err(cause) = &result {
            self.status.send_modify(|status| {
                status.stage = SendStage::Failed;
                status.failure = cause.to_string();
            });
        }
        let status = self.status.borrow().clone();
        // Whatever became of the old connections: who has *Final* may run by now, and needs the rest.
        let serve = self.serve.take().filter(|_| self.left_here);
        let serving = self.serving.take().or_else(|| serve.map(|serve| serve()));
        match result {
            Ok(()) => Ok(Sent {
                status,
                device_state_bytes: self.device_state_bytes,
                serving,
            }),
            Err(cause) => Err(SendFailed {
                said_quiet: self.said_quiet,
                machine_stopped: self.machine_stopped,
                cause,
                serving,
            }),
        }
    }

    /// Says a last thing on the first `channels` connections, if it still gets through. Memory that waits does not go any more.
    async fn tell(&self, channels: usize, word: impl Fn() -> Frame, bound: Duration) {
        self.common.stop.store(true, Ordering::Relaxed);
        let telling = self.channels.iter().take(channels).map(|channel| {
            let (outgoing, frame) = (channel.outgoing.clone(), word());
            async move {
                let (done, flushed) = oneshot::channel();
                if outgoing.send(frame.into()).await.is_ok()
                    && outgoing.send(Outgoing::Flush(done)).await.is_ok()
                {
                    let _ = flushed.await;
                }
            }
        });
        let _ = timeout(bound, join_all(telling)).await;
    }

    fn begin_round(&mut self, number: u32, bitmaps: &[Vec<u64>]) -> RoundStats {
        let pages = bitmaps.iter().map(|bits| count_set(bits)).sum();
        let counters = &self.common.counters;
        self.meter
            .begin_round(pages, counters.pages.load(Ordering::Relaxed));
        self.status.send_modify(|status| {
            status.round = number;
            status.remaining_bytes = pages * PAGE_SIZE as u64;
        });
        // The totals so far are taken off in `end_round`.
        RoundStats {
            number,
            pages,
            zero_pages: counters.zero_pages.load(Ordering::Relaxed),
            bytes: counters.bytes.load(Ordering::Relaxed),
            duration_us: 0,
            dirty_pages_after: 0,
            slowed_percent: self.slowed_percent,
        }
    }

    fn end_round(&mut self, mut round: RoundStats) {
        let counters = &self.common.counters;
        round.zero_pages = counters.zero_pages.load(Ordering::Relaxed) - round.zero_pages;
        round.bytes = counters.bytes.load(Ordering::Relaxed) - round.bytes;
        self.record_round(round);
    }

    fn record_round(&mut self, round: RoundStats) {
        self.rounds.push(round);
        self.publish();
        self.status.send_modify(|status| {
            if status.rounds.len() == STATUS_ROUNDS_MAX {
                status.rounds.remove(1);
            }
            status.rounds.push(round);
        });
    }

    fn set_stage(&self, stage: SendStage) {
        self.status.send_modify(|status| status.stage = stage);
    }
}

fn micros(duration: Duration) -> u64 {
    duration.as_micros() as u64
}

/// A result of the monitor's own code, which may also have panicked.
fn flatten<T>(
    what: &'static str,
    done: Result<Result<T, HostError>, tokio::task::JoinError>,
) -> Result<T, SendError> {
    done.unwrap_or_else(|panic| Err(panic.into()))
        .map_err(|source| SendError::Host { what, source })
}

/// Waits for a part of the monitor that runs in a task of its own and is never dropped half done.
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

async fn within<T>(
    what: &'static str,
    limit: Duration,
    work: impl Future<Output = Result<T, SendError>>,
) -> Result<T, SendError> {
    timeout(limit, work)
        .await
        .unwrap_or(Err(SendError::TimedOut {
            what,
            limit_ms: limit.as_millis() as u64,
        }))
}
