//! The source side of a migration: measures progress, consults the policy, and carries out its verdict.
//!
//! The monitor calls [`send`] or [`send_stream`]. Memory is copied in *rounds* over parallel connections (*channels*)
//! while the guest runs. The source then pauses the guest and sends *Quiet*, its promise not to resume unless the Raft
//! log aborts the migration. This module never resumes a guest, and always reports whether the promise was made.
//!
//! *Final* follows, with totals for the destination to verify. With *post-copy*, the guest resumes there before all its
//! memory has arrived.
//!
//! ```text
//!  prepare ─► copy_rounds ─(verdict: stop)─► pause_and_drain ─► hand_over ──► Sent
//!    │            │ give up, error, cancel        │                 │
//!    └────────────┴──────────► Failed             └─ Failed         └─ Failed
//!                              not quiet,            not quiet,        quiet: stays paused
//!                              never paused          paused            until the log aborts
//! ```

mod channel;
mod copy;
mod cutover;
mod meter;
mod path;
mod portions;
mod post_copy;
mod reconnect;
mod rounds;
mod scan;
mod setup;
mod stream;
mod wait;

use crate::capabilities::Capabilities;
use crate::clock::monotonic_ns;
use crate::error::{HostError, SendError};
use crate::frame::{Frame, RoundMark, encode_error};
use crate::machine::{MachineSource, MigrationSource};
use crate::net::Connector;
use crate::options::{Credentials, SendOptions};
use crate::pages::{PAGE_SIZE, Region, count_set, total_pages};
use crate::policy::{Progress, StopReason, Verdict, judge, predict};
use crate::post_copy::Serving;
use crate::rate_limit::RateLimiter;
use crate::stats::{RoundStats, SendStage, SendStatus};
use crate::stream::StreamSource;
use crate::stream::adapters::OwnStreamSource;
use channel::{Channel, Common, Counters, EVENTS_MAX, Outgoing, Reply};
use futures::future::join_all;
use meter::Meter;
use path::PathHealth;
use std::convert::Infallible;
use std::future::Future;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;

/// The timeout for reporting a failure to the destination. It is short because dirty logging slows the guest meanwhile.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(50);

/// The status lists the first round and the latest ones, because it travels in every heartbeat.
const STATUS_ROUNDS_MAX: usize = 40;

/// The time allowed for scan threads to notice that the attempt is over.
const SCANS_MAX: Duration = Duration::from_secs(1);

/// Sends a VM to a destination that waits in [`receive`](crate::receive).
///
/// Pauses the VM when the policy decides to, and never resumes it. `cancel` has an effect only before *Quiet*. Prefer
/// it to dropping the future: that ends the attempt at any time, but leaves dirty logging to the source's `Drop`, and
/// only [`MachineSource::mark_quiet`] and `status` then record the promise.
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
    if !connector.is_authenticated() {
        options.capabilities = options.capabilities.except(Capabilities::BARE_CHUNKS);
    }
    let (peer, machine) = ((connector, credentials), (machine, hypervisor.regions()));
    let mut driver = Driver::new(peer, machine, options, status, cancel);
    let result = driver.run_stream(hypervisor).await;
    driver.close(result).await
}

/// A migration that the destination has confirmed. The VM stays paused here unless the Raft log aborts the migration.
#[derive(Debug)]
pub struct Sent {
    pub status: SendStatus,
    pub device_state_bytes: u64,
    /// Serves the remaining memory after a post-copy cutover.
    pub serving: Option<Serving>,
}

/// A migration that did not complete, seen from the source.
///
/// The engine has not resumed the VM. `said_quiet` determines whether the monitor may:
/// - `false`: no promise was made. If `machine_stopped`, the VM may resume under its current permit.
/// - `true`: the VM stays paused until the Raft log aborts the migration and the monitor gets a new fencing token.
#[derive(Debug, thiserror::Error)]
#[error("could not send the VM{}: {cause}", if *said_quiet { " (after quiet)" } else { "" })]
pub struct SendFailed {
    /// Whether *Quiet* was sent, or may have been.
    pub said_quiet: bool,
    /// Whether `pause` was called.
    pub machine_stopped: bool,
    #[source]
    pub cause: SendError,
    /// Serves post-copy memory, because the destination may be complete although its confirmation was lost.
    pub serving: Option<Serving>,
}

struct Driver<S: ?Sized> {
    connector: Arc<dyn Connector>,
    credentials: Credentials,
    /// Numbers the current set of connections. Each attempt to reconnect increments it.
    generation: u32,
    path: PathHealth,
    source: Arc<S>,
    options: SendOptions,
    status: watch::Sender<SendStatus>,
    cancel: CancellationToken,
    regions: Arc<[Region]>,
    common: Common,
    replies: mpsc::Receiver<Result<Reply, SendError>>,
    channels: Vec<Channel>,
    tasks: JoinSet<()>,
    /// Every scan thread holds a clone, so `ended` closes when the last one exits.
    alive: Option<mpsc::Sender<Infallible>>,
    ended: mpsc::Receiver<Infallible>,
    ready: bool,
    complete: bool,
    /// The last acknowledged mark on each channel.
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
    /// *Final* may have been sent with post-copy, so the destination may need the remaining memory.
    must_serve: bool,
    serving: Option<Serving>,
}

type Deferred<T> = Box<dyn FnOnce() -> T + Send + Sync>;

impl<S: ?Sized> Drop for Driver<S> {
    /// Stops the scan threads if the future is dropped early.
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
        let (sender, replies) = mpsc::channel(EVENTS_MAX);
        let (alive, ended) = mpsc::channel(1);
        let now_ns = monotonic_ns();
        let limiter = RateLimiter::new(options.cap.clone(), now_ns);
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
            generation: 0,
            path: PathHealth::default(),
            common: Common {
                limiter: Arc::new(Mutex::new(limiter)),
                counters: Arc::new(Counters::default()),
                replies: sender,
                heartbeat: options.heartbeat,
                stop: Arc::new(AtomicBool::new(false)),
                outbox: Arc::default(),
            },
            source,
            options,
            status,
            cancel,
            regions,
            replies,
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
            must_serve: false,
            serving: None,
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

    /// Asks the policy for its verdict on the rounds since `began`, and publishes its prediction.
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

    /// Ends the attempt: reports any error to the destination, stops the threads and the dirty log, and publishes the
    /// status.
    async fn close(mut self, result: Result<(), SendError>) -> Result<Sent, SendFailed> {
        // End throttling first, because the guest may stay here.
        if self.slowed_percent != 0 {
            self.source.slow_down(0);
        }
        if let Err(cause) = &result {
            let why = cause.to_string();
            self.send_closing_frame(1, || encode_error(&why), CLOSE_TIMEOUT)
                .await;
        }
        if let Err(error) = self.end_channels().await {
            tracing::warn!(%error, "the monitor is responding slowly");
        }
        if let Some(stop_dirty_log) = self.stop_dirty_log.take() {
            let stopped = host_util::spawn_blocking(stop_dirty_log).await;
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
        // Even after a failure, a destination that received *Final* may be running and need the remaining memory.
        let serve = self.serve.take().filter(|_| self.must_serve);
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

    /// Tries to send a last frame on the first `channels` connections. Queued memory is discarded.
    async fn send_closing_frame(
        &self,
        channels: usize,
        make_frame: impl Fn() -> Frame,
        bound: Duration,
    ) {
        self.common.stop.store(true, Ordering::Relaxed);
        let sending = self.channels.iter().take(channels).map(|channel| {
            let (outgoing, frame) = (channel.outgoing.clone(), make_frame());
            async move {
                let (done, flushed) = oneshot::channel();
                if outgoing.send(frame.into()).await.is_ok()
                    && outgoing.send(Outgoing::Flush(done)).await.is_ok()
                {
                    let _ = flushed.await;
                }
            }
        });
        let _ = timeout(bound, join_all(sending)).await;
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
        // `end_round` subtracts these starting totals.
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

/// Converts an error or panic in the monitor's code.
fn flatten<T>(
    what: &'static str,
    done: Result<Result<T, HostError>, tokio::task::JoinError>,
) -> Result<T, SendError> {
    done.unwrap_or_else(|panic| Err(panic.into()))
        .map_err(|source| SendError::Host { what, source })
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
