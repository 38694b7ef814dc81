//! The destination side of a migration: admits the source, receives the VM and reports when it is complete.
//!
//! The monitor calls [`receive`] or [`receive_stream`]. Neither starts the guest. The source opens its connections
//! (*channels*) with a secret *ticket*. *Quiet* is its promise to keep the guest paused, and *Final* carries the totals
//! that must match the received data.
//!
//! ```text
//!  Waiting ──ticket──► Setup ──regions──► Incoming ──Quiet──► QuietReceived ──Final, verified, loaded──► Complete
//!     └──────────────────┴───────────────────┴───────────────────┴──── any error, cancel ──► Failed
//! ```
//!
//! A connection that breaks during the memory copy is not yet an error: the source may reconnect, and received pages are kept. The
//! old connections' writers finish first, so that they cannot overwrite newer pages.
//!
//! Once *Final* is verified, the destination reaches *Complete* even if the source dies.

mod channel;
mod intake;
mod reconnect;
mod stream;

use crate::admission::{self, Admitted};
use crate::capabilities::Capabilities;
use crate::clock::monotonic_ns;
use crate::error::ReceiveError;
use crate::frame::{ChannelTotals, Frame, Kind, encode_error};
use crate::machine::{MachineSink, MemorySink, MigrationSink, TransferTimes};
use crate::net::Acceptor;
use crate::options::{Credentials, ReceiveOptions};
use crate::pages::{PAGE_SIZE, Region, total_pages};
use crate::post_copy::{Fetch, Fetching};
use crate::stats::{ReceiveStage, ReceiveStatus};
use crate::stream::StreamSink;
use crate::stream::adapters::MemoryStreamSink;
use crate::stream::inbox::Delivery;
use channel::{Channel, Report};
use intake::{ChannelEvent, FinalState, Target};
pub(crate) use intake::{Intake, Shared};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, interval, timeout};
use tokio_util::sync::CancellationToken;

/// The interval for publishing the status.
const PUBLISH_EVERY: Duration = Duration::from_millis(100);

/// The capacity of the driver's report queue. A full queue blocks the threads that write memory.
const REPORTS_MAX: usize = 64;

/// The time allowed for the source to read *Error* or *Complete*.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(300);

/// Receives a VM from the source that presents `credentials`.
///
/// On success, the VM is verified and loaded, but not running. On failure, the caller must discard it. Either outcome
/// uses up the ticket.
pub async fn receive<S: MigrationSink + ?Sized>(
    acceptor: Arc<dyn Acceptor>,
    credentials: Credentials,
    sink: Arc<S>,
    mut options: ReceiveOptions,
    status: watch::Sender<ReceiveStatus>,
    cancel: CancellationToken,
) -> Result<Received, ReceiveError> {
    if sink.takes_stream() {
        let machine = (sink.clone(), Arc::new(MemoryStreamSink(sink)) as _);
        return receive_stream(acceptor, credentials, machine, options, status, cancel).await;
    }
    if sink.late_pages().is_none() {
        options.capabilities = options.capabilities.except(Capabilities::POST_COPY);
    }
    options.capabilities = options.capabilities.except(Capabilities::STREAMS);
    let memory = Memory {
        regions: sink.regions(),
        target: Target::Pages(sink.clone()),
        delivery: None,
    };
    drive(
        acceptor,
        credentials,
        (sink, memory),
        options,
        status,
        cancel,
    )
    .await
}

/// Receives a VM from [`send_stream`](crate::send_stream), under the rules of [`receive`].
pub async fn receive_stream<S: MachineSink + ?Sized>(
    acceptor: Arc<dyn Acceptor>,
    credentials: Credentials,
    (sink, hypervisor): (Arc<S>, Arc<dyn StreamSink>),
    mut options: ReceiveOptions,
    status: watch::Sender<ReceiveStatus>,
    cancel: CancellationToken,
) -> Result<Received, ReceiveError> {
    options.capabilities = hypervisor.features().restrict(options.capabilities);
    let (regions, delivery) = (hypervisor.regions(), Delivery::start(hypervisor));
    let memory = Memory::<dyn MemorySink> {
        regions,
        target: Target::Stream(delivery.inbox.clone()),
        delivery: Some(delivery),
    };
    drive(
        acceptor,
        credentials,
        (sink, memory),
        options,
        status,
        cancel,
    )
    .await
}

/// The memory that a VM arrives in.
struct Memory<P: ?Sized> {
    regions: Vec<Region>,
    target: Target<P>,
    delivery: Option<Delivery>,
}

async fn drive<S: MachineSink + ?Sized, P: MemorySink + ?Sized>(
    acceptor: Arc<dyn Acceptor>,
    credentials: Credentials,
    (sink, memory): (Arc<S>, Memory<P>),
    options: ReceiveOptions,
    status: watch::Sender<ReceiveStatus>,
    cancel: CancellationToken,
) -> Result<Received, ReceiveError> {
    let mut tasks = JoinSet::new();
    let (admitted, admissions) = mpsc::channel(1);
    let admission_task = admission::run(
        Arc::clone(&acceptor),
        credentials,
        options.clone(),
        sink.disks(),
        admitted,
    );
    tasks.spawn(admission_task);
    let (sender, reports) = mpsc::channel(REPORTS_MAX);
    let regions = memory.regions;
    status.send_modify(|status| {
        *status = ReceiveStatus::default();
        status.memory_total_bytes = total_pages(&regions).saturating_mul(PAGE_SIZE as u64);
    });
    let mut driver = Driver {
        shared: Arc::new(Shared::new(regions)),
        sink,
        target: memory.target,
        delivery: memory.delivery,
        deadline: Deadline::new("waiting for the source", options.source_timeout),
        credentials,
        options,
        status,
        admissions,
        sender,
        reports,
        channels: BTreeMap::new(),
        announced: 0,
        generation: 0,
        lost: None,
        bounded: true,
        set_up: false,
        ended: BTreeMap::new(),
        last: None,
        channel_tasks: JoinSet::new(),
        tasks,
        acceptor,
        fetching: None,
    };
    // Cancellation takes priority. Steps that must not be interrupted run in their own tasks.
    let result = tokio::select! {
        biased;
        () = cancel.cancelled() => Err(ReceiveError::Cancelled),
        result = driver.run() => result,
    };
    driver.close(result).await
}

/// A VM that has been received, verified and loaded. It is not running.
#[derive(Debug)]
pub struct Received {
    pub status: ReceiveStatus,
    pub device_state_bytes: u64,
    /// Fetches the remaining memory after a post-copy cutover.
    pub fetching: Option<Fetching>,
}

/// The timeout of the current stage.
struct Deadline {
    what: &'static str,
    limit: Duration,
    at: Instant,
}

impl Deadline {
    fn new(what: &'static str, limit: Duration) -> Deadline {
        Deadline {
            what,
            limit,
            at: Instant::now() + limit,
        }
    }
}

struct Driver<S: ?Sized, P: ?Sized> {
    sink: Arc<S>,
    target: Target<P>,
    /// Feeds a stream to the hypervisor.
    delivery: Option<Delivery>,
    shared: Arc<Shared>,
    credentials: Credentials,
    options: ReceiveOptions,
    status: watch::Sender<ReceiveStatus>,
    deadline: Deadline,
    admissions: mpsc::Receiver<Result<Admitted, ReceiveError>>,
    sender: mpsc::Sender<Report>,
    reports: mpsc::Receiver<Report>,
    channels: BTreeMap<u16, Channel>,
    /// The number of channels that the source will open.
    announced: u16,
    /// The source's number for its current set of connections.
    generation: u32,
    /// The error of the last connections, until the source reconnects.
    lost: Option<ReceiveError>,
    /// Whether `deadline` applies. During the copy, the source limits the rounds, and heartbeats detect its failure.
    bounded: bool,
    set_up: bool,
    /// The totals of each channel that has ended its last round.
    ended: BTreeMap<u16, ChannelTotals>,
    last: Option<FinalState>,
    /// The tasks and threads of the current connections.
    channel_tasks: JoinSet<()>,
    /// The admission task.
    tasks: JoinSet<()>,
    acceptor: Arc<dyn Acceptor>,
    fetching: Option<Fetching>,
}

impl<S: MachineSink + ?Sized, P: MemorySink + ?Sized> Driver<S, P> {
    async fn run(&mut self) -> Result<u64, ReceiveError> {
        let mut tick = interval(PUBLISH_EVERY);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            if let Some(final_state) = self.take_final_state() {
                return self.finish(final_state).await;
            }
            let deadline = self.deadline.at;
            tokio::select! {
                biased;
                Some(accepted) = self.admissions.recv() => self.admit(accepted?).await?,
                Some(error) = stream::failure(&mut self.delivery) => return Err(error),
                Some((channel, report)) = self.reports.recv() => match report {
                    Ok(ChannelEvent::Away) => self.handle_disconnect(channel, ReceiveError::Away).await?,
                    Ok(arrived) => self.handle_event(channel, arrived),
                    Err(error) => self.handle_disconnect(channel, error).await?,
                },
                _ = tick.tick() => {
                    if self.publish() && self.status.borrow().stage == ReceiveStage::QuietReceived {
                        // Much data may have to cross a slow link, so only a stall times out.
                        self.expect_more();
                    }
                }
                () = tokio::time::sleep_until(deadline), if self.bounded => return Err(self.timeout_error()),
            }
        }
    }

    async fn admit(&mut self, accepted: Admitted) -> Result<(), ReceiveError> {
        let Admitted {
            channel,
            channels,
            generation,
            agreed,
            reader,
            writer,
        } = accepted;
        if generation != self.generation {
            // The source may notice before this side that the old connections are broken.
            if generation < self.generation || self.status.borrow().stage != ReceiveStage::Incoming
            {
                return Ok(());
            }
            self.end_channels().await?;
            (self.generation, self.lost) = (generation, None);
            self.expect(
                "setup after the source reconnected",
                self.options.setup_timeout,
            );
        } else if channel == 0 {
            tracing::debug!(version = agreed.version, capabilities = %agreed.capabilities, "negotiated the protocol");
            self.announced = channels;
            self.expect("setting up", self.options.setup_timeout);
            self.status.send_modify(|status| {
                status.stage = ReceiveStage::Setup;
                status.agreed = agreed;
            });
        }
        let target = self.target.clone();
        let mut intake = Intake::of(target, Arc::clone(&self.shared), channel, channels);
        if generation != 0 {
            intake = intake.reconnected();
        }
        let opened = channel::start(
            channel,
            (
                (reader, writer),
                agreed.capabilities.has(Capabilities::CHUNKS),
            ),
            intake,
            self.sender.clone(),
            self.options.heartbeat,
            &mut self.channel_tasks,
        );
        self.channels.insert(channel, opened);
        self.begin();
        Ok(())
    }

    /// Sends *Ready* once the regions match and every channel is open.
    fn begin(&mut self) {
        if self.set_up && self.channels.len() == usize::from(self.announced) {
            self.answer(Frame::new(Kind::Ready, &[]));
            self.bounded = false;
            self.status.send_modify(|status| {
                status.stage = ReceiveStage::Incoming;
                status.round = status.round.max(1);
            });
        }
    }

    fn handle_event(&mut self, channel: u16, arrived: ChannelEvent) {
        match arrived {
            ChannelEvent::Setup => {
                self.set_up = true;
                self.begin();
            }
            ChannelEvent::RoundEnd(mark, totals) => {
                if mark.last {
                    self.ended.insert(channel, totals);
                } else {
                    if let Some(channel) = self.channels.get(&channel) {
                        channel.acknowledged.send_replace(mark);
                    }
                    let under_way = mark.round + u32::from(mark.portion == 0);
                    self.status
                        .send_modify(|status| status.round = status.round.max(under_way));
                }
            }
            // `run` handles this event.
            ChannelEvent::Away => {}
            ChannelEvent::Quiet { at_ns } => {
                self.expect_more();
                self.status.send_modify(|status| {
                    status.stage = ReceiveStage::QuietReceived;
                    status.quiet_received_ns = at_ns;
                });
            }
            ChannelEvent::Final(final_state) => {
                self.status
                    .send_modify(|status| status.source_timings = final_state.last.timings);
                self.last = Some(final_state);
            }
        }
    }

    /// Takes *Final* and the device state, once every channel has ended its last round.
    fn take_final_state(&mut self) -> Option<FinalState> {
        if self.announced == 0 || self.ended.len() < usize::from(self.announced) {
            return None;
        }
        self.last.take()
    }

    /// Verifies the totals, loads the device state and publishes *Complete*. Returns the state's length.
    async fn finish(&mut self, final_state: FinalState) -> Result<u64, ReceiveError> {
        let FinalState {
            last,
            state,
            left,
            stream_end,
            at_ns,
        } = final_state;
        for (&channel, arrived) in &self.ended {
            // Channel 0 has checked that there is one entry per channel.
            let sent = last
                .channels
                .get(usize::from(channel))
                .copied()
                .unwrap_or_default();
            let bad = |source| ReceiveError::Protocol { channel, source };
            sent.compare(arrived).map_err(bad)?;
        }
        let bytes = state.len() as u64;
        self.expect_more();
        if !left.is_empty() {
            self.fetch(left).await?;
        }
        self.finish_stream(stream_end).await?;
        let sink = Arc::clone(&self.sink);
        // Load in a separate task, so that cancellation cannot interrupt it.
        let passage = TransferTimes {
            sent_ns: last.timings.final_sent_ns,
            received_ns: at_ns,
        };
        let loading = host_util::spawn(async move { sink.load_device_state(state, passage).await });
        let loaded = tokio::time::timeout_at(self.deadline.at, loading)
            .await
            .map_err(|_| self.timeout_error())?;
        loaded
            .unwrap_or_else(|panic| Err(panic.into()))
            .map_err(|source| ReceiveError::Host {
                what: "load the device state",
                source,
            })?;
        self.publish();
        self.status.send_modify(|status| {
            status.stage = ReceiveStage::Complete;
            status.complete_ns = monotonic_ns();
        });
        Ok(bytes)
    }

    /// Starts post-copy. This precedes loading the device state, which may touch missing pages.
    async fn fetch(&mut self, left: Vec<Vec<u64>>) -> Result<(), ReceiveError> {
        let what = "prepare guest memory for post-copy";
        let host = |source| ReceiveError::Host { what, source };
        let late = match &self.target {
            Target::Pages(sink) => sink.late_pages(),
            Target::Stream(_) => None,
        };
        let late = late.ok_or_else(|| host("post-copy was not offered".into()))?;
        // Post-copy admits the next connections itself.
        self.tasks.shutdown().await;
        let fetch = Fetch {
            acceptor: Arc::clone(&self.acceptor),
            credentials: self.credentials,
            options: self.options.clone(),
            memory: late,
            regions: self.shared.regions.clone(),
            status: self.status.clone(),
        };
        self.fetching = Some(fetch.begin(left).await.map_err(host)?);
        self.answer(Frame::new(Kind::Ready, &[]));
        Ok(())
    }

    async fn close(mut self, result: Result<u64, ReceiveError>) -> Result<Received, ReceiveError> {
        if let Err(error) = &result {
            self.publish();
            self.status.send_modify(|status| {
                status.stage = ReceiveStage::Failed;
                status.failure = error.to_string();
            });
        }
        let goodbye = match &result {
            Ok(_) => Frame::new(Kind::Complete, &[]),
            Err(error) => encode_error(&error.to_string()),
        };
        self.answer(goodbye);
        self.delivery = None;
        // With the queues closed, readers discard input until the source disconnects or the timeout expires. Closing
        // with unread data would cause a reset, which could lose the last frame.
        self.admissions.close();
        self.reports.close();
        drop(self.sender);
        self.channels.clear();
        let (channel_tasks, admission_task) = (&mut self.channel_tasks, &mut self.tasks);
        let _ = timeout(CLOSE_TIMEOUT, async {
            while channel_tasks.join_next().await.is_some() {}
            while admission_task.join_next().await.is_some() {}
        })
        .await;
        // A thread that is stuck writing guest memory cannot be stopped, so it is detached.
        let ended = async {
            admission_task.shutdown().await;
            channel_tasks.shutdown().await;
        };
        if timeout(CLOSE_TIMEOUT, ended).await.is_err() {
            tracing::warn!(
                "a thread is still writing guest memory: the monitor is responding slowly"
            );
            self.channel_tasks.detach_all();
        }
        let status = self.status.borrow().clone();
        result.map(|device_state_bytes| Received {
            status,
            device_state_bytes,
            fetching: self.fetching,
        })
    }

    /// Sends a control frame on channel 0.
    fn answer(&self, frame: Frame) {
        if let Some(channel) = self.channels.get(&0) {
            // The queue has room for all of them. A closed one means that the source is gone, which the reader reports.
            let _ = channel.answers.try_send(frame);
        }
    }

    fn timeout_error(&mut self) -> ReceiveError {
        if let Some(lost) = self.lost.take() {
            return lost;
        }
        let Deadline { what, limit, .. } = self.deadline;
        let limit_ms = limit.as_millis() as u64;
        if self.announced == 0 {
            let migration_id = self.credentials.migration_id;
            return ReceiveError::NoSource {
                migration_id,
                limit_ms,
            };
        }
        ReceiveError::TimedOut { what, limit_ms }
    }

    fn expect_more(&mut self) {
        self.expect("waiting for the final transfer", self.options.final_timeout);
    }

    fn expect(&mut self, what: &'static str, limit: Duration) {
        self.deadline = Deadline::new(what, limit);
        self.bounded = true;
    }

    /// Publishes the counters, and returns whether data has arrived since the last call.
    fn publish(&self) -> bool {
        let shared = &self.shared;
        let before = self.status.borrow().received_bytes;
        self.status.send_modify(|status| {
            status.pages = shared.pages.load(Ordering::Relaxed);
            status.zero_pages = shared.zero_pages.load(Ordering::Relaxed);
            status.received_bytes = shared.bytes.load(Ordering::Relaxed);
        });
        self.status.borrow().received_bytes != before
    }
}
