//! The destination side of post-copy: requests the missing pages, faulting ones first.

use crate::error::{FrameError, HostError, ReceiveError};
use crate::frame::{
    Frame, Header, Kind, PageRun, RemainingPages, decode_error, decode_pages, decode_zero,
};
use crate::machine::PostCopyPages;
use crate::net::Acceptor;
use crate::options::{Credentials, ReceiveOptions};
use crate::pages::{PAGE_SIZE, Region, count_set};
use crate::receive::admission::{self, Admitted};
use crate::stats::{PostCopyStatus, ReceiveStatus};
use crate::wire::{FrameReader, FrameWriter};
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::{Notify, mpsc, watch};
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{Instant, timeout};

/// For so long without a connection a machine runs on, as long as it touches nothing that is missing. A short one is not worth
/// stopping for.
const LOST_AFTER: Duration = Duration::from_millis(300);

/// How long one look for pages that are waited for lasts.
const TOUCHED_WAIT: Duration = Duration::from_millis(100);

/// How often the status is published.
const PUBLISH_EVERY: Duration = Duration::from_millis(100);

/// How long the source may take to read that everything is there; it asks again otherwise.
const GOODBYE_MAX: Duration = Duration::from_millis(500);

/// What still has to come for a machine that arrived; it ends when this is dropped.
#[derive(Debug)]
pub struct Fetching(JoinHandle<Result<(), ReceiveError>>);

impl Fetching {
    pub(crate) fn spawn(
        work: impl Future<Output = Result<(), ReceiveError>> + Send + 'static,
    ) -> Fetching {
        Fetching(tokio::spawn(work))
    }

    /// When everything is there.
    ///
    /// # Errors
    /// When it will never be: then the machine has to begin anew.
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

/// What is missing, and who waits for it.
#[derive(Debug)]
struct Missing {
    regions: Vec<Region>,
    /// Of each region a bitmap. A page's bit goes when the page is there, never before.
    bits: Vec<Vec<AtomicU64>>,
    pages: AtomicU64,
    /// Pages that somebody has touched.
    touched: Mutex<BTreeSet<(usize, u64)>>,
    /// Somebody waits, or nothing is missing any more.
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

    /// Those are there now.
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
        self.touched.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Pages that somebody waits for.
    fn waited_for(&self) -> Vec<(usize, u64)> {
        let mut touched = self.touched();
        touched.retain(|&(region, page)| self.has(region, page));
        touched.iter().copied().collect()
    }
}

/// What it is fetched with.
pub struct Fetch {
    pub acceptor: Arc<dyn Acceptor>,
    pub credentials: Credentials,
    pub options: ReceiveOptions,
    pub late: Arc<dyn PostCopyPages>,
    pub regions: Vec<Region>,
    pub status: watch::Sender<ReceiveStatus>,
}

/// Of which life: that something has come, or why nothing will.
type Report = (u32, Result<(), ReceiveError>);

impl Fetch {
    /// Has whoever touches a missing page wait, and begins to fetch them.
    pub async fn begin(self, mut bitmaps: Vec<Vec<u64>>) -> Result<Fetching, HostError> {
        let late = Arc::clone(&self.late);
        let bitmaps = tokio::task::spawn_blocking(move || {
            late.await_pages(&mut bitmaps)?;
            Ok::<_, HostError>(bitmaps)
        });
        let missing = Arc::new(Missing::new(self.regions.clone(), bitmaps.await??));
        self.publish(&missing, PostCopyStatus::Follows);
        Ok(Fetching(tokio::spawn(self.run(missing))))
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
        let mut visitors = self.open_door(&mut tasks);
        let (touched, mut failed) = mpsc::channel(1);
        let (late, of_faults) = (Arc::clone(&self.late), Arc::clone(&missing));
        tokio::task::spawn_blocking(move || {
            while of_faults.count() != 0 && !touched.is_closed() {
                if let Err(error) = note_touched(&*late, &of_faults) {
                    let _ = touched.blocking_send(error);
                    return;
                }
            }
        });
        let (sender, mut reports) = mpsc::channel::<Report>(16);
        let mut life: Option<u32> = None;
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
                Some(visitor) = visitors.recv() => {
                    let visitor: Admitted = match visitor {
                        Ok(visitor) => visitor,
                        Err(error) => {
                            tracing::warn!(%error, "waiting for the source to reconnect");
                            visitors = self.open_door(&mut tasks);
                            continue;
                        }
                    };
                    if life != Some(visitor.life) {
                        connected.shutdown().await;
                        life = Some(visitor.life);
                    }
                    self.attend(visitor, &missing, &sender, &mut connected);
                }
                Some((of, report)) = reports.recv() => {
                    if life != Some(of) {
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
                    // What was still to be heard of them is of no interest.
                    life = None;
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
        // Before anything else: a guest that touches a page for the first time need not wait any more.
        let late = Arc::clone(&self.late);
        let ended = tokio::task::spawn_blocking(move || late.all_there()).await;
        ended
            .unwrap_or_else(|panic| Err(panic.into()))
            .map_err(host)?;
        self.publish(&missing, PostCopyStatus::Whole);
        // Told to the source by the task that talks to it.
        let told = async { while connected.join_next().await.is_some() {} };
        let _ = timeout(GOODBYE_MAX, told).await;
        Ok(())
    }

    fn open_door(&self, tasks: &mut JoinSet<()>) -> mpsc::Receiver<Result<Admitted, ReceiveError>> {
        let (admitted, visitors) = mpsc::channel(1);
        let (acceptor, options) = (Arc::clone(&self.acceptor), self.options.clone());
        tasks.spawn(admission::keep(
            acceptor,
            self.credentials,
            options,
            None,
            admitted,
        ));
        visitors
    }

    /// Takes what comes over one connection; on channel 0 it is said what should.
    fn attend(
        &self,
        visitor: Admitted,
        missing: &Arc<Missing>,
        reports: &mpsc::Sender<Report>,
        connected: &mut JoinSet<()>,
    ) {
        let Admitted {
            channel,
            life,
            mut reader,
            writer,
            ..
        } = visitor;
        // The source opens the others first, and then reads the whole list.
        reader.set_dead_after(self.options.setup_timeout);
        let dead_after = self.options.dead_after;
        let (late, here) = (Arc::clone(&self.late), Arc::clone(missing));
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
                let _ = reports.send((life, Ok(()))).await;
                take(channel, reader, late, Arc::clone(&here)).await
            };
            let ended = match channel {
                0 => tokio::select! {
                    taken = taking => taken,
                    asked = ask(writer, &here, heartbeat) => asked,
                },
                _ => {
                    // Nothing is said there, and it is closed with the other half.
                    let _writer = writer;
                    tokio::select! {
                        taken = taking => taken,
                        () = until_whole(&here) => Ok(()),
                    }
                }
            };
            if let Err(error) = ended {
                let _ = reports.send((life, Err(error))).await;
            }
        });
    }
}

async fn until_whole(missing: &Missing) {
    loop {
        let changed = missing.changed.notified();
        if missing.count() == 0 {
            return;
        }
        changed.await;
    }
}

/// Looks for a moment who waits for what.
fn note_touched(late: &dyn PostCopyPages, missing: &Missing) -> Result<(), HostError> {
    for (region, page) in late.touched(TOUCHED_WAIT)? {
        if missing.has(region, page) {
            missing.touched().insert((region, page));
            missing.changed.notify_waiters();
        } else {
            // It came meanwhile; or it was zero when the memory was first sent, and never written since.
            late.put_zeroes(region, page, 1)?;
        }
    }
    Ok(())
}

/// Says what is missing, then what is waited for, then that nothing is missing.
async fn ask(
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
    // In this life; whoever waited in an earlier one still does.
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
        let mut said = false;
        for (region, page) in waited_for {
            if asked.insert((region, page)) {
                said = true;
                let mut left = RemainingPages::page(region, page).encode();
                writer.write(&mut left).await.map_err(broke)?;
            }
        }
        if !said && timeout(heartbeat, changed).await.is_err() {
            let mut beat = Frame::new(Kind::Heartbeat, &[]);
            writer.write(&mut beat).await.map_err(broke)?;
        }
    }
}

/// Takes what comes over one connection.
async fn take(
    channel: u16,
    mut reader: FrameReader,
    late: Arc<dyn PostCopyPages>,
    missing: Arc<Missing>,
) -> Result<(), ReceiveError> {
    let mut buffer = Vec::new();
    loop {
        let next = reader.next(&mut buffer).await;
        let header = next.map_err(|error| error.at_destination(channel))?;
        let (late, here) = (Arc::clone(&late), Arc::clone(&missing));
        let putting = tokio::task::spawn_blocking(move || {
            let payload = &buffer[..header.length as usize];
            (put(channel, &header, payload, &*late, &here), buffer)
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

/// Puts the pages of a frame where they belong.
fn put(
    channel: u16,
    header: &Header,
    payload: &[u8],
    late: &dyn PostCopyPages,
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
                let put = late.put_pages(run.region as usize, run.first_page, these);
                put.map_err(host)?;
                missing.arrived(run);
            }
            Ok(())
        }
        Kind::Zero => {
            for run in &decode_zero(payload, regions, 0, 1).map_err(bad)? {
                let count = u64::from(run.count);
                let put = late.put_zeroes(run.region as usize, run.first_page, count);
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
