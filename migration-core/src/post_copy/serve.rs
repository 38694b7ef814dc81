//! The source side of post-copy: serves the pages that the destination still lacks.

use crate::clock::monotonic_ns;
use crate::error::{FrameError, HostError, SendError};
use crate::frame::{
    BATCH_PAGES_MAX, BatchBuilder, Frame, Kind, RemainingPages, decode_error, encode_zero, push_run,
};
use crate::machine::MemorySource;
use crate::net::Connector;
use crate::options::{CHANNELS_MAX, Credentials, SendOptions};
use crate::pages::{Region, is_zero, runs};
use crate::rate_limit::RateLimiter;
use crate::send::open;
use crate::wire::{FrameReader, FrameWriter};
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{sleep, timeout};

/// Between two tries to reach the destination.
const PAUSE: Duration = Duration::from_millis(100);

/// How long a broken connection is given to yield the destination's word that it has everything.
const WORD_WAIT: Duration = Duration::from_millis(200);

/// What lies around a page that somebody waits for goes with it, pages: the next one is waited for soon, and to be asked costs more
/// than to send them.
const AROUND_PAGES: u64 = 16;

/// Requests that are read ahead: each of them is of somebody who waits.
const WANTS_MAX: usize = 64;

/// What the source serves until the destination has everything; it ends when this is dropped.
#[derive(Debug)]
pub struct Serving(JoinHandle<()>);

impl Serving {
    pub(crate) fn spawn(work: impl Future<Output = ()> + Send + 'static) -> Serving {
        Serving(tokio::spawn(work))
    }

    /// When the destination has everything.
    pub async fn over(&mut self) {
        // A panic has been told of by then, and ends it too.
        let _ = (&mut self.0).await;
    }
}

impl Drop for Serving {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// What it is served with.
pub struct Served<S: ?Sized> {
    pub connector: Arc<dyn Connector>,
    pub credentials: Credentials,
    pub source: Arc<S>,
    pub options: SendOptions,
    pub regions: Arc<[Region]>,
}

/// Serves the rest of a stopped machine's memory, over as many lives of the connections as it takes.
pub fn serve<S: MemorySource + ?Sized>(served: Served<S>) -> Serving {
    let server = Server {
        pace: Mutex::new(RateLimiter::new(served.options.cap.clone(), monotonic_ns())),
        due: Mutex::default(),
        served,
    };
    Serving(tokio::spawn(async move {
        let server = Arc::new(server);
        for life in 0.. {
            match server.life(life).await {
                Ok(()) => return,
                Err(error) => tracing::warn!(%error, "cannot serve the remaining memory"),
            }
            sleep(PAUSE).await;
        }
    }))
}

struct Server<S: ?Sized> {
    pace: Mutex<RateLimiter>,
    due: Mutex<Due>,
    served: Served<S>,
}

/// What the destination lacks and has not been sent in this life.
#[derive(Debug, Default)]
struct Due {
    bitmaps: Vec<Vec<u64>>,
    /// Where the next batch begins: behind what was waited for last.
    at: (usize, u64),
}

impl Due {
    /// Takes up to `pages_max` pages out, in at most one run.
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

    /// Takes out what is still due around a page, which is in it in any case; the next batches follow from there.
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

/// What the destination says on channel 0.
enum Said {
    Lacks(RemainingPages),
    Whole,
}

impl<S: MemorySource + ?Sized> Server<S> {
    fn due(&self) -> MutexGuard<'_, Due> {
        self.due.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// One set of connections, until the destination has everything or they break.
    async fn life(self: &Arc<Self>, life: u32) -> Result<(), SendError> {
        let mut options = self.served.options.clone();
        options.channels = options.channels.clamp(1, CHANNELS_MAX - 1) + 1;
        let what = "post-copy setup";
        let bound = options.setup_timeout;
        let limit_ms = bound.as_millis() as u64;
        let setting_up = async {
            let mut halves = Vec::new();
            for channel in 0..options.channels {
                let who = (self.served.credentials, life);
                let opened = open(&*self.served.connector, channel, who, &options).await?;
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
        while let Some(said) = self.hear(&mut reader, true).await? {
            match said {
                Said::Lacks(left) => left.add_to(&mut bitmaps),
                Said::Whole => return Ok(()),
            }
        }
        self.due().bitmaps = bitmaps;
        // The first thing on each connection: this life serves.
        let beat = || vec![Frame::new(Kind::Heartbeat, &[])];
        self.write(0, &mut writer, beat()).await?;
        let mut tasks = JoinSet::new();
        for (number, (_, mut writer)) in halves.enumerate() {
            let server = Arc::clone(self);
            self.write(number as u16 + 1, &mut writer, beat()).await?;
            // Its other half says nothing, and is closed with this one.
            tasks.spawn(async move { server.push(number as u16 + 1, writer).await });
        }
        let (said, wants) = mpsc::channel(WANTS_MAX);
        let server = Arc::clone(self);
        tasks.spawn(async move {
            loop {
                let heard = server.hear(&mut reader, false).await;
                let over = heard.is_err();
                if said.send(heard).await.is_err() || over {
                    return Ok(());
                }
            }
        });
        let mut answering = pin!(self.answer(writer, wants));
        let ended = tokio::select! {
            answered = &mut answering => return answered,
            Some(ended) = tasks.join_next() => ended,
        };
        // A destination that has everything closes all connections, and says so on this one.
        if let Ok(answered) = timeout(WORD_WAIT, answering).await {
            return answered;
        }
        match ended {
            Ok(Err(error)) => Err(error),
            _ => Err(SendError::Refused("a connection was closed".into())),
        }
    }

    /// The destination's next word; none at the end of its list.
    async fn hear(&self, reader: &mut FrameReader, list: bool) -> Result<Option<Said>, SendError> {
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
                    Ok(Some(Said::Lacks(left)))
                }
                Kind::Ready if list => Ok(None),
                Kind::Complete => Ok(Some(Said::Whole)),
                Kind::Error => Err(SendError::Destination(decode_error(payload))),
                other => Err(protocol(FrameError::Unexpected {
                    kind: other.label(),
                    what: "post-copy is in progress",
                })),
            };
        }
    }

    /// Answers until the destination has everything. It closes when it has said so, which a write may notice before the word is read.
    async fn answer(
        self: &Arc<Self>,
        writer: FrameWriter,
        mut wants: mpsc::Receiver<Result<Option<Said>, SendError>>,
    ) -> Result<(), SendError> {
        let answered = self.answer_wants(writer, &mut wants).await;
        if !matches!(answered, Err(SendError::Connection { .. })) {
            return answered;
        }
        let word = async {
            while let Some(Ok(said)) = wants.recv().await {
                if matches!(said, Some(Said::Whole)) {
                    return Ok(());
                }
            }
            answered
        };
        let silent = SendError::Refused("channel 0 was closed".into());
        timeout(WORD_WAIT, word).await.unwrap_or(Err(silent))
    }

    /// Sends what somebody waits for, as soon as it is asked for.
    async fn answer_wants(
        self: &Arc<Self>,
        mut writer: FrameWriter,
        wants: &mut mpsc::Receiver<Result<Option<Said>, SendError>>,
    ) -> Result<(), SendError> {
        loop {
            let heard = timeout(self.served.options.heartbeat, wants.recv()).await;
            match heard {
                Err(_) => {
                    let beat = Frame::new(Kind::Heartbeat, &[]);
                    self.write(0, &mut writer, vec![beat]).await?;
                }
                Ok(None) => return Err(SendError::Refused("channel 0 was closed".into())),
                Ok(Some(said)) => match said? {
                    None => {}
                    Some(Said::Whole) => return Ok(()),
                    Some(Said::Lacks(left)) => {
                        for (start, count) in runs(&left.words) {
                            for page in start..start + count {
                                let page = u64::from(left.first_word) * 64 + page;
                                let pages = self.due().around(left.region as usize, page);
                                let frames = self.read(pages).await?;
                                // It does not wait for its turn, and the others wait longer for it.
                                self.take_turn(&frames);
                                self.write(0, &mut writer, frames).await?;
                            }
                        }
                    }
                },
            }
        }
    }

    /// Sends the rest, one batch after the other.
    async fn push(
        self: &Arc<Self>,
        channel: u16,
        mut writer: FrameWriter,
    ) -> Result<(), SendError> {
        let heartbeat = self.served.options.heartbeat;
        loop {
            let next = self.due().next(BATCH_PAGES_MAX as u64 / 2);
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

    /// How long these have to wait under the cap.
    fn take_turn(&self, frames: &[Frame]) -> Duration {
        let bytes = frames.iter().map(Frame::wire_bytes).sum();
        let mut pace = self.pace.lock().unwrap_or_else(PoisonError::into_inner);
        Duration::from_nanos(pace.take(bytes, monotonic_ns()))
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

    /// Those pages as frames, on a thread that may wait for them.
    async fn read(
        self: &Arc<Self>,
        pages: Vec<(usize, u64, u64)>,
    ) -> Result<Vec<Frame>, SendError> {
        let server = Arc::clone(self);
        let what = "read guest memory";
        let read = tokio::task::spawn_blocking(move || server.read_now(&pages)).await;
        read.unwrap_or_else(|panic| Err(panic.into()))
            .map_err(|source| SendError::Host { what, source })
    }

    fn read_now(&self, pages: &[(usize, u64, u64)]) -> Result<Vec<Frame>, HostError> {
        let mut batch = BatchBuilder::new(Vec::new(), BATCH_PAGES_MAX);
        let mut zeros = Vec::new();
        for &(region, first, count) in pages {
            for page in first..first + count {
                self.served.source.read_pages(region, page, batch.tail(1))?;
                match is_zero(batch.tail(1)) {
                    true => push_run(&mut zeros, region as u32, page, 1),
                    false => batch.keep(0, region as u32, page),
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
    fn every_page_goes_once_and_what_is_waited_for_goes_first() {
        let mut due = Due {
            bitmaps: vec![vec![u64::MAX; 3], vec![0b101, 0]],
            at: (0, 0),
        };
        assert_eq!(due.next(10), Some((0, 0, 10)));
        assert_eq!(due.around(0, 70), [(0, 64, 16)]);
        // A second one who waits for it: it may have been lost on the way.
        assert_eq!(due.around(0, 70), [(0, 70, 1)]);
        assert_eq!(due.next(50), Some((0, 80, 50)));
        let mut rest = Vec::new();
        while let Some((region, first, count)) = due.next(100) {
            rest.extend((first..first + count).map(|page| (region, page)));
        }
        rest.sort_unstable();
        let due = (10..64).chain(130..192).map(|page| (0, page));
        assert_eq!(rest, due.chain([(1, 0), (1, 2)]).collect::<Vec<_>>());
    }
}
