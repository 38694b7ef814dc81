//! The destination side of post-copy: requests the missing pages, faulting ones first.
//!
//! The destination's driver starts this before it loads the device state. The guest may then run, and blocks when it
//! touches a missing page. Channel 0, the first connection, carries the requests; the source pushes other pages on the
//! rest.
//!
//! A page that is present is never overwritten, because the guest may have changed it. Each new set of connections (a
//! *generation*) gets the full list of missing pages, so link failures lose nothing.

use crate::admission::{self, Admitted};
use crate::error::{FrameError, HostError, ReceiveError};
use crate::frame::{
    Frame, Header, Kind, PageRun, RemainingPages, decode_error, decode_pages, decode_zero,
};
use crate::machine::PostCopyPages;
use crate::net::Acceptor;
use crate::options::{Credentials, ReceiveOptions};
use crate::pages::{PAGE_SIZE, Region, count_set};
use crate::stats::{PostCopyStatus, ReceiveStatus};
use crate::wire::{FrameReader, FrameWriter};
use host_util::lock::MutexExt;
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::sync::{Notify, mpsc, watch};
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{Instant, timeout};

/// An outage of this length is reported as a cut-off. A shorter one is not worth pausing the guest for.
const LOST_AFTER: Duration = Duration::from_millis(300);

/// The duration of one poll for page faults.
const TOUCHED_WAIT: Duration = Duration::from_millis(100);

const PUBLISH_EVERY: Duration = Duration::from_millis(100);

/// The time allowed for the source to read *Complete*. If it misses that, it tries to reconnect.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(500);

/// The task that fetches a VM's remaining memory. Dropping this stops it.
#[derive(Debug)]
pub struct Fetching(JoinHandle<Result<(), ReceiveError>>);

impl Fetching {
    pub(crate) fn spawn(
        work: impl Future<Output = Result<(), ReceiveError>> + Send + 'static,
    ) -> Fetching {
        Fetching(host_util::spawn(work))
    }

    /// Waits until all memory has arrived.
    ///
    /// # Errors
    /// If fetching has failed permanently. The VM must then be restarted.
    pub async fn whole(&mut self) -> Result<(), ReceiveError> {
        let whole = (&mut self.0).await;
        whole.unwrap_or_else(|panic| {
            let what = "fetch the remaining memory";
            let source = panic.into();
            Err(ReceiveError::Host { what, source })
        })
    }
}

impl Drop for Fetching {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// The missing pages and their pending faults.
#[derive(Debug)]
struct Missing {
    regions: Vec<Region>,
    /// One bitmap per region. A bit is cleared only after its page is installed.
    bits: Vec<Vec<AtomicU64>>,
    pages: AtomicU64,
    /// Pages on which a thread has faulted.
    touched: Mutex<BTreeSet<(usize, u64)>>,
    /// Signals a new fault, or that no page is missing.
    changed: Notify,
}

impl Missing {
    fn new(regions: Vec<Region>, bitmaps: Vec<Vec<u64>>) -> Missing {
        let pages = bitmaps.iter().map(|bits| count_set(bits)).sum();
        let atomic = |bits: Vec<u64>| bits.into_iter().map(AtomicU64::new).collect();
        Missing {
            regions,
            bits: bitmaps.into_iter().map(atomic).collect(),
            pages: AtomicU64::new(pages),
            touched: Mutex::default(),
            changed: Notify::new(),
        }
    }

    fn has(&self, region: usize, page: u64) -> bool {
        let word = self.bits[region][(page / 64) as usize].load(Ordering::Acquire);
        word >> (page % 64) & 1 == 1
    }

    fn count(&self) -> u64 {
        self.pages.load(Ordering::Acquire)
    }

    /// Marks a run as installed.
    fn arrived(&self, run: &PageRun) {
        for page in run.first_page..run.first_page + u64::from(run.count) {
            let bit = 1 << (page % 64);
            let word = &self.bits[run.region as usize][(page / 64) as usize];
            if word.fetch_and(!bit, Ordering::AcqRel) & bit != 0
                && self.pages.fetch_sub(1, Ordering::AcqRel) == 1
            {
                self.changed.notify_waiters();
            }
        }
    }

    fn bitmaps(&self) -> Vec<Vec<u64>> {
        let plain = |bits: &Vec<AtomicU64>| {
            let words = bits.iter().map(|word| word.load(Ordering::Acquire));
            words.collect()
        };
        self.bits.iter().map(plain).collect()
    }

    fn touched(&self) -> MutexGuard<'_, BTreeSet<(usize, u64)>> {
        self.touched.locked()
    }

    /// Returns the faulted pages that are still missing.
    fn waited_for(&self) -> Vec<(usize, u64)> {
        let mut touched = self.touched();
        touched.retain(|&(region, page)| self.has(region, page));
        touched.iter().copied().collect()
    }
}

/// The inputs for fetching.
pub struct Fetch {
    pub acceptor: Arc<dyn Acceptor>,
    pub credentials: Credentials,
    pub options: ReceiveOptions,
    pub memory: Arc<dyn PostCopyPages>,
    pub regions: Vec<Region>,
    pub status: watch::Sender<ReceiveStatus>,
}

/// A generation, and either that its connection works or why it failed.
type Report = (u32, Result<(), ReceiveError>);

impl Fetch {
    /// Makes accesses to the missing pages block, and starts fetching them.
    pub async fn begin(self, mut bitmaps: Vec<Vec<u64>>) -> Result<Fetching, HostError> {
        let memory = Arc::clone(&self.memory);
        let bitmaps = host_util::spawn_blocking(move || {
            memory.await_pages(&mut bitmaps)?;
            Ok::<_, HostError>(bitmaps)
        });
        let missing = Arc::new(Missing::new(self.regions.clone(), bitmaps.await??));
        self.publish(&missing, PostCopyStatus::Follows);
        Ok(Fetching(host_util::spawn(self.run(missing))))
    }

    fn publish(&self, missing: &Missing, rest: PostCopyStatus) {
        let missing_bytes = missing.count() * PAGE_SIZE as u64;
        self.status.send_if_modified(|status| {
            let changed = status.rest != rest || status.missing_bytes != missing_bytes;
            (status.rest, status.missing_bytes) = (rest, missing_bytes);
            changed
        });
    }

    async fn run(self, missing: Arc<Missing>) -> Result<(), ReceiveError> {
        let mut tasks = JoinSet::new();
        let mut admissions = self.start_admission(&mut tasks);
        let (touched, mut failed) = mpsc::channel(1);
        let (memory, of_faults) = (Arc::clone(&self.memory), Arc::clone(&missing));
        tokio::task::spawn_blocking(move || {
            while of_faults.count() != 0 && !touched.is_closed() {
                if let Err(error) = note_touched(&*memory, &of_faults) {
                    let _ = touched.blocking_send(error);
                    return;
                }
            }
        });
        let (sender, mut reports) = mpsc::channel::<Report>(16);
        let mut generation: Option<u32> = None;
        let mut connected = JoinSet::new();
        let mut lost_at = Some(Instant::now());
        let mut tick = tokio::time::interval(PUBLISH_EVERY);
        let host = |source| ReceiveError::Host {
            what: "fetch the remaining memory",
            source,
        };
        while missing.count() != 0 {
            tokio::select! {
                biased;
                Some(accepted) = admissions.recv() => {
                    let accepted: Admitted = match accepted {
                        Ok(accepted) => accepted,
                        Err(error) => {
                            tracing::warn!(%error, "waiting for the source to reconnect");
                            admissions = self.start_admission(&mut tasks);
                            continue;
                        }
                    };
                    if generation != Some(accepted.generation) {
                        connected.shutdown().await;
                        generation = Some(accepted.generation);
                    }
                    self.spawn_channel(accepted, &missing, &sender, &mut connected);
                }
                Some((of, report)) = reports.recv() => {
                    if generation != Some(of) {
                        continue;
                    }
                    let Err(error) = report else {
                        lost_at = None;
                        continue;
                    };
                    if let ReceiveError::Host { .. } = error {
                        return Err(error);
                    }
                    tracing::warn!(%error, "cannot fetch the remaining memory");
                    connected.shutdown().await;
                    // Ignore any further reports from these connections.
                    generation = None;
                    lost_at.get_or_insert_with(Instant::now);
                }
                Some(error) = failed.recv() => return Err(host(error)),
                () = missing.changed.notified() => {}
                _ = tick.tick() => {
                    let lost = lost_at.is_some_and(|since| since.elapsed() >= LOST_AFTER);
                    self.publish(&missing, if lost { PostCopyStatus::CutOff } else { PostCopyStatus::Follows });
                }
            }
        }
        // End fault handling first, so that the guest no longer waits on untouched pages.
        let memory = Arc::clone(&self.memory);
        let ended = host_util::spawn_blocking(move || memory.all_there()).await;
        ended
            .unwrap_or_else(|panic| Err(panic.into()))
            .map_err(host)?;
        self.publish(&missing, PostCopyStatus::Whole);
        // The task of channel 0 sends *Complete* to the source.
        let closed = async { while connected.join_next().await.is_some() {} };
        let _ = timeout(CLOSE_TIMEOUT, closed).await;
        Ok(())
    }

    fn start_admission(
        &self,
        tasks: &mut JoinSet<()>,
    ) -> mpsc::Receiver<Result<Admitted, ReceiveError>> {
        let (admitted, admissions) = mpsc::channel(1);
        let (acceptor, options) = (Arc::clone(&self.acceptor), self.options.clone());
        tasks.spawn(admission::run(
            acceptor,
            self.credentials,
            options,
            None,
            admitted,
        ));
        admissions
    }

    /// Starts receiving pages on a connection. Channel 0 also sends the requests.
    fn spawn_channel(
        &self,
        accepted: Admitted,
        missing: &Arc<Missing>,
        reports: &mpsc::Sender<Report>,
        connected: &mut JoinSet<()>,
    ) {
        let Admitted {
            channel,
            generation,
            mut reader,
            writer,
            ..
        } = accepted;
        // Allow time for the source to open the other channels and read the whole list.
        reader.set_dead_after(self.options.setup_timeout);
        let dead_after = self.options.dead_after;
        let (memory, here) = (Arc::clone(&self.memory), Arc::clone(missing));
        let reports = reports.clone();
        let heartbeat = self.options.heartbeat;
        connected.spawn(async move {
            let taking = async {
                match reader.expect(Kind::Heartbeat).await {
                    Ok(_) => {}
                    Err(Ok(reason)) => return Err(ReceiveError::Source(reason)),
                    Err(Err(error)) => return Err(error.at_destination(channel)),
                }
                reader.set_dead_after(dead_after);
                let _ = reports.send((generation, Ok(()))).await;
                take(channel, reader, memory, Arc::clone(&here)).await
            };
            let ended = match channel {
                0 => tokio::select! {
                    taken = taking => taken,
                    asked = request_pages(writer, &here, heartbeat) => asked,
                },
                _ => {
                    // Data channels send nothing. Keep the writer until the reader ends.
                    let _writer = writer;
                    tokio::select! {
                        taken = taking => taken,
                        () = until_complete(&here) => Ok(()),
                    }
                }
            };
            if let Err(error) = ended {
                let _ = reports.send((generation, Err(error))).await;
            }
        });
    }
}

async fn until_complete(missing: &Missing) {
    loop {
        let changed = missing.changed.notified();
        if missing.count() == 0 {
            return;
        }
        changed.await;
    }
}

/// Polls for page faults, and records those that need a request.
fn note_touched(memory: &dyn PostCopyPages, missing: &Missing) -> Result<(), HostError> {
    for (region, page) in memory.touched(TOUCHED_WAIT)? {
        if missing.has(region, page) {
            missing.touched().insert((region, page));
            missing.changed.notify_waiters();
        } else {
            // The page has just arrived, or it is a zero page that was never written.
            memory.put_zeroes(region, page, 1)?;
        }
    }
    Ok(())
}

/// Sends the list of missing pages, then a request for each fault, and finally *Complete*.
async fn request_pages(
    mut writer: FrameWriter,
    missing: &Missing,
    heartbeat: Duration,
) -> Result<(), ReceiveError> {
    let broke = |source| ReceiveError::Connection { channel: 0, source };
    let bitmaps = missing.bitmaps();
    let list = RemainingPages::pieces(&bitmaps).map(|left| left.encode());
    for mut frame in list.chain([Frame::new(Kind::Ready, &[])]) {
        writer.write(&mut frame).await.map_err(broke)?;
    }
    // The requests on this connection. Faults from earlier connections are requested again.
    let mut asked = BTreeSet::new();
    loop {
        let changed = missing.changed.notified();
        if missing.count() == 0 {
            let mut complete = Frame::new(Kind::Complete, &[]);
            writer.write(&mut complete).await.map_err(broke)?;
            writer.close().await;
            return Ok(());
        }
        let waited_for = missing.waited_for();
        let mut requested_any = false;
        for (region, page) in waited_for {
            if asked.insert((region, page)) {
                requested_any = true;
                let mut left = RemainingPages::page(region, page).encode();
                writer.write(&mut left).await.map_err(broke)?;
            }
        }
        if !requested_any && timeout(heartbeat, changed).await.is_err() {
            let mut beat = Frame::new(Kind::Heartbeat, &[]);
            writer.write(&mut beat).await.map_err(broke)?;
        }
    }
}

/// Receives and installs pages until an error occurs.
async fn take(
    channel: u16,
    mut reader: FrameReader,
    memory: Arc<dyn PostCopyPages>,
    missing: Arc<Missing>,
) -> Result<(), ReceiveError> {
    let mut buffer = Vec::new();
    loop {
        let next = reader.next(&mut buffer).await;
        let header = next.map_err(|error| error.at_destination(channel))?;
        let (memory, here) = (Arc::clone(&memory), Arc::clone(&missing));
        let putting = host_util::spawn_blocking(move || {
            let payload = &buffer[..header.length as usize];
            (put(channel, &header, payload, &*memory, &here), buffer)
        });
        let host = |source| ReceiveError::Host {
            what: "write fetched pages to guest memory",
            source,
        };
        let (put, back) = putting.await.map_err(|panic| host(panic.into()))?;
        put?;
        buffer = back;
    }
}

/// Verifies a frame and installs its pages.
fn put(
    channel: u16,
    header: &Header,
    payload: &[u8],
    memory: &dyn PostCopyPages,
    missing: &Missing,
) -> Result<(), ReceiveError> {
    let bad = |source| ReceiveError::Protocol { channel, source };
    let host = |source| ReceiveError::Host {
        what: "write fetched pages to guest memory",
        source,
    };
    header.verify(payload).map_err(bad)?;
    // Any connection carries any page.
    let regions = &missing.regions;
    match header.kind {
        Kind::Heartbeat => Ok(()),
        Kind::Pages => {
            let (runs, mut data) = decode_pages(payload, regions, 0, 1).map_err(bad)?;
            for run in &runs {
                let (these, rest) = data.split_at(run.count as usize * PAGE_SIZE);
                data = rest;
                let put = memory.put_pages(run.region as usize, run.first_page, these);
                put.map_err(host)?;
                missing.arrived(run);
            }
            Ok(())
        }
        Kind::Zero => {
            for run in &decode_zero(payload, regions, 0, 1).map_err(bad)? {
                let count = u64::from(run.count);
                let put = memory.put_zeroes(run.region as usize, run.first_page, count);
                put.map_err(host)?;
                missing.arrived(run);
            }
            Ok(())
        }
        Kind::Error => Err(ReceiveError::Source(decode_error(payload))),
        other => Err(bad(FrameError::Unexpected {
            kind: other.label(),
            what: "post-copy is in progress",
        })),
    }
}
