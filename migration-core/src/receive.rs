//! The destination side of a migration: admits the source, receives the VM and reports when it is complete.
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

pub(crate) mod admission;
mod channel;
mod intake;
mod stream;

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
use admission::Admitted;
use channel::{Channel, Report};
use intake::{Arrived, Target, Whole};
pub(crate) use intake::{Intake, Shared};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, interval, timeout};
use tokio_util::sync::CancellationToken;

/// How often the status is published while nothing else happens.
const PUBLISH_EVERY: Duration = Duration::from_millis(100);

/// Reports that wait for the driver at most; then the thread that writes memory waits.
const REPORTS_MAX: usize = 64;

/// How long a closed connection is given to yield the source's own reason.
const REASON_WAIT: Duration = Duration::from_millis(200);

/// And its word that it comes back, which it says when it has waited as long for ours.
const AWAY_WAIT: Duration = Duration::from_millis(600);

/// How long the source may take to read why it was refused, or that all is complete.
const GOODBYE_MAX: Duration = Duration::from_millis(300);

/// A link over which the end of a connection came carries again: whoever lives is back by then.
const HEALED_WAIT: Duration = Duration::from_secs(5);

/// How long a source is waited for that closed its connections without a word. It may have had no room for one: what waited in a
/// link that was away comes first.
const MUTE_WAIT: Duration = Duration::from_secs(1);

/// How long a thread may take to end that still writes what came over a connection that broke.
const WRITES_MAX: Duration = Duration::from_secs(1);

/// Takes a machine from the source that shows `credentials`.
///
/// Returns when everything has arrived, was verified and is loaded, the machine not running; or with the
/// reason why not, and then what arrived must be thrown away. One call takes one migration: the ticket is spent
/// whatever comes of it.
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
    let (admitted, visitors) = mpsc::channel(1);
    let door = admission::keep(
        Arc::clone(&acceptor),
        credentials,
        options.clone(),
        sink.disks(),
        admitted,
    );
    tasks.spawn(door);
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
        visitors,
        sender,
        reports,
        channels: BTreeMap::new(),
        announced: 0,
        life: 0,
        lost: None,
        bounded: true,
        set_up: false,
        ended: BTreeMap::new(),
        last: None,
        inside: JoinSet::new(),
        tasks,
        acceptor,
        fetching: None,
    };
    // A cancel wins over whatever the driver waits for; what it waits for is never half done.
    let result = tokio::select! {
        biased;
        () = cancel.cancelled() => Err(ReceiveError::Cancelled),
        result = driver.run() => result,
    };
    driver.close(result).await
}

/// A machine that arrived and verified, loaded and not running.
#[derive(Debug)]
pub struct Received {
    /// The last status.
    pub status: ReceiveStatus,
    /// Length of the device state, bytes.
    pub device_state_bytes: u64,
    /// Where memory was left with the source: what fetches it.
    pub fetching: Option<Fetching>,
}

/// The bound of the phase under way.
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
    visitors: mpsc::Receiver<Result<Admitted, ReceiveError>>,
    sender: mpsc::Sender<Report>,
    reports: mpsc::Receiver<Report>,
    channels: BTreeMap<u16, Channel>,
    /// Channels the source will open.
    announced: u16,
    /// How often the source's connections have broken, as it says.
    life: u32,
    /// What the last ones broke with, until the source is back.
    lost: Option<ReceiveError>,
    /// Whether the deadline counts. Copying itself is bounded by the source: it answers for each round, or falls silent.
    bounded: bool,
    set_up: bool,
    /// Per channel that has sent its last page, what it carried.
    ended: BTreeMap<u16, ChannelTotals>,
    last: Option<Whole>,
    /// What works for the present connections.
    inside: JoinSet<()>,
    /// The door.
    tasks: JoinSet<()>,
    acceptor: Arc<dyn Acceptor>,
    /// What fetches memory that was left with the source.
    fetching: Option<Fetching>,
}

impl<S: MachineSink + ?Sized, P: MemorySink + ?Sized> Driver<S, P> {
    async fn run(&mut self) -> Result<u64, ReceiveError> {
        let mut tick = interval(PUBLISH_EVERY);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            if let Some(whole) = self.take_whole() {
                return self.finish(whole).await;
            }
            let deadline = self.deadline.at;
            tokio::select! {
                biased;
                Some(visitor) = self.visitors.recv() => self.admit(visitor?).await?,
                Some(error) = stream::failure(&mut self.delivery) => return Err(error),
                Some((channel, report)) = self.reports.recv() => match report {
                    Ok(Arrived::Away) => self.lose(channel, ReceiveError::Away).await?,
                    Ok(arrived) => self.note(channel, arrived),
                    Err(error) => self.lose(channel, error).await?,
                },
                _ = tick.tick() => {
                    if self.publish() && self.status.borrow().stage == ReceiveStage::QuietReceived {
                        // What remains may be much and the link slow: only a standstill ends it.
                        self.expect_more();
                    }
                }
                () = tokio::time::sleep_until(deadline), if self.bounded => return Err(self.too_late()),
            }
        }
    }

    async fn admit(&mut self, visitor: Admitted) -> Result<(), ReceiveError> {
        let Admitted {
            channel,
            channels,
            life,
            agreed,
            reader,
            writer,
        } = visitor;
        if life != self.life {
            // The source may know sooner than this side that the old connections are no good.
            if life < self.life || self.status.borrow().stage != ReceiveStage::Incoming {
                return Ok(());
            }
            self.end_channels().await?;
            (self.life, self.lost) = (life, None);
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
        if life != 0 {
            intake = intake.rejoined();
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
            &mut self.inside,
        );
        self.channels.insert(channel, opened);
        self.begin();
        Ok(())
    }

    /// Lets the source begin, once the regions fit and every channel is open, whichever came last.
    fn begin(&mut self) {
        if self.set_up && self.channels.len() == usize::from(self.announced) {
            self.answer(0, Frame::new(Kind::Ready, &[]));
            self.bounded = false;
            self.status.send_modify(|status| {
                status.stage = ReceiveStage::Incoming;
                status.round = status.round.max(1);
            });
        }
    }

    fn note(&mut self, channel: u16, arrived: Arrived) {
        match arrived {
            Arrived::Setup => {
                self.set_up = true;
                self.begin();
            }
            Arrived::RoundEnd(mark, totals) => {
                if mark.last {
                    self.ended.insert(channel, totals);
                } else {
                    self.answer(channel, mark.encode(Kind::RoundAck));
                    let under_way = mark.round + u32::from(mark.portion == 0);
                    self.status
                        .send_modify(|status| status.round = status.round.max(under_way));
                }
            }
            // Taken before.
            Arrived::Away => {}
            Arrived::Quiet { at_ns } => {
                self.expect_more();
                self.status.send_modify(|status| {
                    status.stage = ReceiveStage::QuietReceived;
                    status.quiet_received_ns = at_ns;
                });
            }
            Arrived::Final(whole) => {
                self.status
                    .send_modify(|status| status.source_timings = whole.last.timings);
                self.last = Some(whole);
            }
        }
    }

    /// A connection ended with `error`. A link that fell silent may carry again, and a source may say that it comes back: before
    /// *Quiet* it is waited for. One whose connections are closed without a word has most likely died, and is waited for briefly.
    async fn lose(&mut self, channel: u16, error: ReceiveError) -> Result<(), ReceiveError> {
        let may = {
            let status = self.status.borrow();
            let agreed = status.agreed.capabilities.has(Capabilities::REJOIN);
            agreed && status.stage == ReceiveStage::Incoming
        };
        let comes_back = match error {
            ReceiveError::PeerSilent { .. } | ReceiveError::Away => true,
            // After *Quiet* the guest stands still for as long as this takes.
            ReceiveError::Connection { .. } if !may => self.hear_why(channel, REASON_WAIT).await?,
            ReceiveError::Connection { .. } => self.hear_why(channel, AWAY_WAIT).await?,
            _ => return Err(error),
        };
        if !may {
            return Err(error);
        }
        self.wait_again(error, comes_back).await
    }

    async fn wait_again(&mut self, lost: ReceiveError, said_so: bool) -> Result<(), ReceiveError> {
        tracing::warn!(error = %lost, "lost the connection to the source; waiting for it to reconnect");
        self.end_channels().await?;
        let bound = match lost {
            _ if !said_so => self.options.rejoin_timeout.min(MUTE_WAIT),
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

    /// Ends the present connections. Nothing that came over them is written to memory after it.
    async fn end_channels(&mut self) -> Result<(), ReceiveError> {
        self.channels.clear();
        // A thread that waits for its report to be taken wakes up.
        (self.sender, self.reports) = mpsc::channel(REPORTS_MAX);
        self.inside.abort_all();
        let inside = &mut self.inside;
        let ended = async { while inside.join_next().await.is_some() {} };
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

    /// Whether the source comes back that closed the connection of `channel`. What it says of that may still be on its way on the
    /// others; when all are closed there is nothing to wait for.
    ///
    /// # Errors
    /// Its reason, where it gave up.
    async fn hear_why(&mut self, channel: u16, bound: Duration) -> Result<bool, ReceiveError> {
        let mut closed = BTreeSet::from([channel]);
        let (reports, open) = (&mut self.reports, self.channels.len());
        let word = async {
            while closed.len() < open {
                match reports.recv().await {
                    Some((_, Err(reason @ ReceiveError::Source(_)))) => return Err(reason),
                    Some((_, Ok(Arrived::Away) | Err(ReceiveError::PeerSilent { .. }))) => {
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
        timeout(bound, word).await.unwrap_or(Ok(false))
    }

    /// *Final* and the device state, once every channel has ended too.
    fn take_whole(&mut self) -> Option<Whole> {
        if self.announced == 0 || self.ended.len() < usize::from(self.announced) {
            return None;
        }
        self.last.take()
    }

    /// Everything is there: compare, load, and say so. Returns the device state's length.
    async fn finish(&mut self, whole: Whole) -> Result<u64, ReceiveError> {
        let Whole {
            last,
            state,
            left,
            stream_end,
            at_ns,
        } = whole;
        for (&channel, arrived) in &self.ended {
            // One for each channel: the control channel compared the number.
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
        // A task of its own, so that a cancel never leaves it half done.
        let passage = TransferTimes {
            sent_ns: last.timings.final_sent_ns,
            received_ns: at_ns,
        };
        let loading = tokio::spawn(async move { sink.load_device_state(state, passage).await });
        let loaded = tokio::time::timeout_at(self.deadline.at, loading)
            .await
            .map_err(|_| self.too_late())?;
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

    /// The source has memory that is missing here. Loading the device state may touch it already, so it is fetched from now on.
    async fn fetch(&mut self, left: Vec<Vec<u64>>) -> Result<(), ReceiveError> {
        let what = "prepare guest memory for post-copy";
        let host = |source| ReceiveError::Host { what, source };
        let late = match &self.target {
            Target::Pages(sink) => sink.late_pages(),
            Target::Stream(_) => None,
        };
        let late = late.ok_or_else(|| host("post-copy was not offered".into()))?;
        // The next connections are of another kind.
        self.tasks.shutdown().await;
        let fetch = Fetch {
            acceptor: Arc::clone(&self.acceptor),
            credentials: self.credentials,
            options: self.options.clone(),
            late,
            regions: self.shared.regions.clone(),
            status: self.status.clone(),
        };
        self.fetching = Some(fetch.begin(left).await.map_err(host)?);
        self.answer(0, Frame::new(Kind::Ready, &[]));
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
        self.answer(0, goodbye);
        self.delivery = None;
        // No more visitors, no more reports: readers throw away what still comes, so that the goodbye
        // is not lost to a reset, until the source closes or the bound has passed.
        self.visitors.close();
        self.reports.close();
        drop(self.sender);
        self.channels.clear();
        let (inside, door) = (&mut self.inside, &mut self.tasks);
        let _ = timeout(GOODBYE_MAX, async {
            while inside.join_next().await.is_some() {}
            while door.join_next().await.is_some() {}
        })
        .await;
        // A thread that is stuck in the monitor's memory cannot be ended from here; it is left behind.
        let ended = async {
            door.shutdown().await;
            inside.shutdown().await;
        };
        if timeout(GOODBYE_MAX, ended).await.is_err() {
            tracing::warn!(
                "a thread is still writing guest memory: the monitor is responding slowly"
            );
            self.inside.detach_all();
        }
        let status = self.status.borrow().clone();
        result.map(|device_state_bytes| Received {
            status,
            device_state_bytes,
            fetching: self.fetching,
        })
    }

    fn answer(&self, channel: u16, frame: Frame) {
        if let Some(channel) = self.channels.get(&channel) {
            // Full only when the source does not read; its silence is noticed elsewhere.
            let _ = channel.answers.try_send(frame);
        }
    }

    fn too_late(&mut self) -> ReceiveError {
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

    /// Brings the live figures up to date; answers whether anything had arrived since.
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
