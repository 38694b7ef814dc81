//! The source side of post-copy: serves the pages that the destination still lacks.
//!
//! The source's driver starts this once the guest may be running on the destination. The guest stays paused here, so
//! its memory no longer changes. Channel 0, the first connection, answers page faults, and the others push the rest.
//! After any failure, the source opens a new set of connections (a *generation*) and receives the list of missing pages
//! again. It never gives up, because it holds the only copy.

use crate::clock::monotonic_ns;
use crate::error::{FrameError, HostError, SendError};
use crate::frame::{
    BATCH_PAGES_MAX, BatchBuilder, Frame, Kind, RemainingPages, decode_error, encode_zero, push_run,
};
use crate::handshake::open;
use crate::machine::MemorySource;
use crate::net::Connector;
use crate::options::{CHANNELS_MAX, Credentials, SendOptions};
use crate::pages::{Region, is_zero, runs};
use crate::rate_limit::RateLimiter;
use crate::wire::{FrameReader, FrameWriter};
use host_util::lock::MutexExt;
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{sleep, timeout};

const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// The wait for the destination's *Complete* after a connection breaks.
const COMPLETE_WAIT: Duration = Duration::from_millis(200);

/// The aligned block that is sent with a faulting page. Its neighbors will probably fault next, and sending them costs
/// less than more requests.
const AROUND_PAGES: u64 = 16;

/// The capacity of the request queue. Each request stands for a blocked thread.
const REQUESTS_MAX: usize = 64;

/// The task that serves a VM's remaining memory. Dropping this stops it.
#[derive(Debug)]
pub struct Serving(JoinHandle<()>);

impl Serving {
    pub(crate) fn spawn(work: impl Future<Output = ()> + Send + 'static) -> Serving {
        Serving(host_util::spawn(work))
    }

    /// Waits until the destination has all memory.
    pub async fn over(&mut self) {
        // A panic also ends the task, and has already been reported.
        let _ = (&mut self.0).await;
    }
}

impl Drop for Serving {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// The inputs for serving.
pub struct ServeContext<S: ?Sized> {
    pub connector: Arc<dyn Connector>,
    pub credentials: Credentials,
    pub source: Arc<S>,
    pub options: SendOptions,
    pub regions: Arc<[Region]>,
}

/// Starts serving a paused VM's remaining memory, and reconnects as often as necessary.
pub fn serve<S: MemorySource + ?Sized>(served: ServeContext<S>) -> Serving {
    let server = Server {
        limiter: Mutex::new(RateLimiter::new(served.options.cap.clone(), monotonic_ns())),
        pending: Mutex::default(),
        served,
    };
    Serving(host_util::spawn(async move {
        let server = Arc::new(server);
        for generation in 0.. {
            match server.serve_connections(generation).await {
                Ok(()) => return,
                Err(error) => tracing::warn!(%error, "cannot serve the remaining memory"),
            }
            sleep(RETRY_PAUSE).await;
        }
    }))
}

struct Server<S: ?Sized> {
    limiter: Mutex<RateLimiter>,
    pending: Mutex<PendingPages>,
    served: ServeContext<S>,
}

/// The missing pages that have not been sent on the current connections.
#[derive(Debug, Default)]
struct PendingPages {
    bitmaps: Vec<Vec<u64>>,
    /// The region and page at which the next batch starts. It follows the latest fault.
    at: (usize, u64),
}

impl PendingPages {
    /// Takes the next run of up to `pages_max` pages, as `(region, first page, count)`.
    fn next(&mut self, pages_max: u64) -> Option<(usize, u64, u64)> {
        let (region, page) = self.at;
        let from = |(index, words): (usize, &Vec<u64>), first: u64| {
            let words = words.get((first / 64) as usize..)?;
            let masked = words.first()? & u64::MAX << (first % 64);
            let (skipped, found) = match masked {
                0 => {
                    let at = words.iter().skip(1).position(|&word| word != 0)? + 1;
                    (at as u64, words[at])
                }
                word => (0, word),
            };
            let start = (first / 64 + skipped) * 64 + u64::from(found.trailing_zeros());
            Some((index, start))
        };
        let regions = || self.bitmaps.iter().enumerate();
        let (region, start) = regions()
            .skip(region)
            .find_map(|words| from(words, if words.0 == region { page } else { 0 }))
            .or_else(|| regions().find_map(|words| from(words, 0)))?;
        let words = &mut self.bitmaps[region];
        let mut end = start;
        while end < start + pages_max
            && let Some(word) = words.get_mut((end / 64) as usize)
            && *word >> (end % 64) & 1 == 1
        {
            *word &= !(1 << (end % 64));
            end += 1;
        }
        self.at = (region, end);
        Some((region, start, end - start))
    }

    /// Takes a page, even if it was already sent, with its pending neighbors. Later batches continue from there.
    fn around(&mut self, region: usize, page: u64) -> Vec<(usize, u64, u64)> {
        self.at = (region, page);
        let Some(words) = self.bitmaps.get_mut(region) else {
            return Vec::new();
        };
        let word = &mut words[(page / 64) as usize];
        let mask = ((1 << AROUND_PAGES) - 1) << (page % 64 / AROUND_PAGES * AROUND_PAGES);
        let taken = *word & mask | 1 << (page % 64);
        *word &= !mask;
        let first = page / 64 * 64;
        runs(&[taken])
            .map(|(start, count)| (region, first + start, count))
            .collect()
    }
}

/// A message from the destination on channel 0.
enum Request {
    Pages(RemainingPages),
    Complete,
}

impl<S: MemorySource + ?Sized> Server<S> {
    fn pending(&self) -> MutexGuard<'_, PendingPages> {
        self.pending.locked()
    }

    /// Serves one generation, until the destination has everything or a connection breaks.
    async fn serve_connections(self: &Arc<Self>, generation: u32) -> Result<(), SendError> {
        let mut options = self.served.options.clone();
        options.channels = options.channels.clamp(1, CHANNELS_MAX - 1) + 1;
        let what = "post-copy setup";
        let bound = options.setup_timeout;
        let limit_ms = bound.as_millis() as u64;
        let setting_up = async {
            let mut halves = Vec::new();
            for channel in 0..options.channels {
                let identity = (self.served.credentials, generation);
                let opened = open(&*self.served.connector, channel, identity, &options).await?;
                halves.push(opened.0);
            }
            Ok::<_, SendError>(halves)
        };
        let halves = timeout(bound, setting_up)
            .await
            .unwrap_or(Err(SendError::TimedOut { what, limit_ms }))?;
        let mut halves = halves.into_iter();
        let Some((mut reader, mut writer)) = halves.next() else {
            return Ok(());
        };
        let words = |region: &Region| vec![0; region.bitmap_words()];
        let mut bitmaps: Vec<_> = self.served.regions.iter().map(words).collect();
        while let Some(request) = self.read_request(&mut reader, true).await? {
            match request {
                Request::Pages(left) => left.add_to(&mut bitmaps),
                Request::Complete => return Ok(()),
            }
        }
        self.pending().bitmaps = bitmaps;
        // A first heartbeat shows the destination that each connection works.
        let beat = || vec![Frame::new(Kind::Heartbeat, &[])];
        self.write(0, &mut writer, beat()).await?;
        let mut tasks = JoinSet::new();
        for (number, (_, mut writer)) in halves.enumerate() {
            let server = Arc::clone(self);
            self.write(number as u16 + 1, &mut writer, beat()).await?;
            // Data channels receive nothing, so only the writer is kept.
            tasks.spawn(async move { server.push(number as u16 + 1, writer).await });
        }
        let (request, requests) = mpsc::channel(REQUESTS_MAX);
        let server = Arc::clone(self);
        tasks.spawn(async move {
            loop {
                let received = server.read_request(&mut reader, false).await;
                let over = received.is_err();
                if request.send(received).await.is_err() || over {
                    return Ok(());
                }
            }
        });
        let mut answering = pin!(self.answer(writer, requests));
        let ended = tokio::select! {
            answered = &mut answering => return answered,
            Some(ended) = tasks.join_next() => ended,
        };
        // A destination that has everything closes all connections, and sends *Complete* on channel 0.
        if let Ok(answered) = timeout(COMPLETE_WAIT, answering).await {
            return answered;
        }
        match ended {
            Ok(Err(error)) => Err(error),
            _ => Err(SendError::Refused("a connection was closed".into())),
        }
    }

    /// Reads the next request. With `list`, returns `None` at the end of the initial list.
    async fn read_request(
        &self,
        reader: &mut FrameReader,
        list: bool,
    ) -> Result<Option<Request>, SendError> {
        let protocol = |source| SendError::Protocol { channel: 0, source };
        let mut buffer = Vec::new();
        loop {
            let next = reader.next(&mut buffer).await;
            let header = next.map_err(|error| error.at_source(0))?;
            let payload = &buffer[..header.length as usize];
            header.verify(payload).map_err(protocol)?;
            return match header.kind {
                Kind::Heartbeat => continue,
                Kind::Left => {
                    let left =
                        RemainingPages::decode(payload, &self.served.regions).map_err(protocol)?;
                    Ok(Some(Request::Pages(left)))
                }
                Kind::Ready if list => Ok(None),
                Kind::Complete => Ok(Some(Request::Complete)),
                Kind::Error => Err(SendError::Destination(decode_error(payload))),
                other => Err(protocol(FrameError::Unexpected {
                    kind: other.label(),
                    what: "post-copy is in progress",
                })),
            };
        }
    }

    /// Answers requests until *Complete*. The destination closes right after that frame, so a write may fail before it
    /// is read.
    async fn answer(
        self: &Arc<Self>,
        writer: FrameWriter,
        mut requests: mpsc::Receiver<Result<Option<Request>, SendError>>,
    ) -> Result<(), SendError> {
        let answered = self.answer_requests(writer, &mut requests).await;
        if !matches!(answered, Err(SendError::Connection { .. })) {
            return answered;
        }
        let word = async {
            while let Some(Ok(request)) = requests.recv().await {
                if matches!(request, Some(Request::Complete)) {
                    return Ok(());
                }
            }
            answered
        };
        let silent = SendError::Refused("channel 0 was closed".into());
        timeout(COMPLETE_WAIT, word).await.unwrap_or(Err(silent))
    }

    /// Sends faulting pages as soon as they are requested.
    async fn answer_requests(
        self: &Arc<Self>,
        mut writer: FrameWriter,
        requests: &mut mpsc::Receiver<Result<Option<Request>, SendError>>,
    ) -> Result<(), SendError> {
        loop {
            let received = timeout(self.served.options.heartbeat, requests.recv()).await;
            match received {
                Err(_) => {
                    let beat = Frame::new(Kind::Heartbeat, &[]);
                    self.write(0, &mut writer, vec![beat]).await?;
                }
                Ok(None) => return Err(SendError::Refused("channel 0 was closed".into())),
                Ok(Some(request)) => match request? {
                    None => {}
                    Some(Request::Complete) => return Ok(()),
                    Some(Request::Pages(left)) => {
                        for (start, count) in runs(&left.words) {
                            for page in start..start + count {
                                let page = u64::from(left.first_word) * 64 + page;
                                let pages = self.pending().around(left.region as usize, page);
                                let frames = self.read(pages).await?;
                                // Faults count towards the bandwidth limit, but only background pages wait for it.
                                self.take_turn(&frames);
                                self.write(0, &mut writer, frames).await?;
                            }
                        }
                    }
                },
            }
        }
    }

    /// Sends the pending pages in the background.
    async fn push(
        self: &Arc<Self>,
        channel: u16,
        mut writer: FrameWriter,
    ) -> Result<(), SendError> {
        let heartbeat = self.served.options.heartbeat;
        loop {
            let next = self.pending().next(BATCH_PAGES_MAX as u64 / 2);
            let Some(pages) = next else {
                sleep(heartbeat).await;
                let beat = Frame::new(Kind::Heartbeat, &[]);
                self.write(channel, &mut writer, vec![beat]).await?;
                continue;
            };
            let frames = self.read(vec![pages]).await?;
            let mut rest = self.take_turn(&frames);
            while !rest.is_zero() {
                let nap = rest.min(heartbeat);
                sleep(nap).await;
                rest -= nap;
                let beat = Frame::new(Kind::Heartbeat, &[]);
                self.write(channel, &mut writer, vec![beat]).await?;
            }
            self.write(channel, &mut writer, frames).await?;
        }
    }

    /// Charges the frames to the bandwidth limit, and returns the required delay.
    fn take_turn(&self, frames: &[Frame]) -> Duration {
        let bytes = frames.iter().map(Frame::wire_bytes).sum();
        let mut limiter = self.limiter.locked();
        Duration::from_nanos(limiter.take(bytes, monotonic_ns()))
    }

    async fn write(
        &self,
        channel: u16,
        writer: &mut FrameWriter,
        frames: Vec<Frame>,
    ) -> Result<(), SendError> {
        for mut frame in frames {
            let written = writer.write(&mut frame).await;
            written.map_err(|source| SendError::Connection { channel, source })?;
        }
        Ok(())
    }

    /// Reads page runs into frames on a blocking thread.
    async fn read(
        self: &Arc<Self>,
        pages: Vec<(usize, u64, u64)>,
    ) -> Result<Vec<Frame>, SendError> {
        let server = Arc::clone(self);
        let what = "read guest memory";
        let read = host_util::spawn_blocking(move || server.read_now(&pages)).await;
        read.unwrap_or_else(|panic| Err(panic.into()))
            .map_err(|source| SendError::Host { what, source })
    }

    fn read_now(&self, pages: &[(usize, u64, u64)]) -> Result<Vec<Frame>, HostError> {
        let mut batch = BatchBuilder::new(Vec::new(), BATCH_PAGES_MAX);
        let mut zeros = Vec::new();
        for &(region, first, count) in pages {
            for page in first..first + count {
                self.served.source.read_pages(region, page, batch.tail(1))?;
                if is_zero(batch.tail(1)) {
                    push_run(&mut zeros, region as u32, page, 1)
                } else {
                    batch.keep(0, region as u32, page)
                }
            }
        }
        let mut frames = Vec::new();
        if !zeros.is_empty() {
            frames.push(encode_zero(&zeros));
        }
        if batch.pages() != 0 {
            frames.push(Frame::around(Kind::Pages, batch.into_bytes()));
        }
        Ok(frames)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages_are_sent_once_and_faults_first() {
        let mut pending = PendingPages {
            bitmaps: vec![vec![u64::MAX; 3], vec![0b101, 0]],
            at: (0, 0),
        };
        assert_eq!(pending.next(10), Some((0, 0, 10)));
        assert_eq!(pending.around(0, 70), [(0, 64, 16)]);
        // A repeated request is answered, because the page may have been lost.
        assert_eq!(pending.around(0, 70), [(0, 70, 1)]);
        assert_eq!(pending.next(50), Some((0, 80, 50)));
        let mut rest = Vec::new();
        while let Some((region, first, count)) = pending.next(100) {
            rest.extend((first..first + count).map(|page| (region, page)));
        }
        rest.sort_unstable();
        let pending = (10..64).chain(130..192).map(|page| (0, page));
        assert_eq!(rest, pending.chain([(1, 0), (1, 2)]).collect::<Vec<_>>());
    }
}
