//! Validates the frames of one channel, writes their pages to memory, and reports progress.
//!
//! This code is synchronous and has no socket. For pages, the receiver runs it on a blocking thread, because a new page
//! costs a fault.
//!
//! A *channel* is one of a migration's parallel connections. All carry pages, in passes called *rounds*. Channel 0 also
//! carries the control frames, whose order is enforced here: *Setup* (the memory layout), *Quiet* (the source's promise
//! to keep the guest paused), the device state, and *Final* (the totals to verify). Any invalid frame fails the
//! migration.

use crate::clock::monotonic_ns;
use crate::compression::BatchDecompressor;
use crate::delta::{is_changed, restore};
use crate::error::{FrameError, HostError, ReceiveError};
use crate::frame::{
    ChannelTotals, DeviceStateChunk, Final, Header, Kind, PageRun, RemainingPages, RoundMark,
    Setup, StreamEnd, StreamOpen, decode_error, decode_pages, decode_zero,
};
use crate::machine::MemorySink;
use crate::pages::{PAGE_SIZE, Region};
use crate::stream::codec::Decoder;
use crate::stream::inbox::Inbox;
use bytes::Bytes;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// An event that a channel reports to the destination's driver.
#[derive(Debug, PartialEq, Eq)]
pub enum ChannelEvent {
    /// The source's memory layout matches.
    Setup,
    /// This channel's part of a round or portion is in memory. Includes the channel's totals so far.
    RoundEnd(RoundMark, ChannelTotals),
    /// The source is closing its connections and will reconnect.
    Away,
    /// The source's promise arrived at this time.
    Quiet { at_ns: u64 },
    /// *Final* arrived, and the device state matches its checksum.
    Final(FinalState),
}

/// *Final*, with the state that preceded it on channel 0.
#[derive(Debug, PartialEq, Eq)]
pub struct FinalState {
    pub last: Final,
    pub state: Vec<u8>,
    /// Bitmaps of the pages that post-copy must fetch. Empty without post-copy.
    pub left: Vec<Vec<u64>>,
    /// The end of a hypervisor's stream, if it came in chunks.
    pub stream_end: Option<StreamEnd>,
    /// The arrival time of *Final* (CLOCK_MONOTONIC ns).
    pub at_ns: u64,
}

/// The state that all channels of a migration share.
#[derive(Debug)]
pub struct Shared {
    /// The sink's memory.
    pub regions: Vec<Region>,
    /// One bitmap of written pages per region. All other pages are still zero.
    touched: Vec<Vec<AtomicU64>>,
    /// Whether *Setup* has arrived on the current connections.
    pub set_up: AtomicBool,
    /// Counters for the status.
    pub pages: AtomicU64,
    pub zero_pages: AtomicU64,
    pub bytes: AtomicU64,
}

impl Shared {
    /// Creates the state for a sink whose memory is all zeros.
    pub fn new(regions: Vec<Region>) -> Shared {
        let words = |region: &Region| {
            (0..region.bitmap_words())
                .map(|_| AtomicU64::new(0))
                .collect()
        };
        Shared {
            touched: regions.iter().map(words).collect(),
            regions,
            set_up: AtomicBool::new(false),
            pages: AtomicU64::new(0),
            zero_pages: AtomicU64::new(0),
            bytes: AtomicU64::new(0),
        }
    }

    /// Whether a page was written before.
    fn was_touched(&self, region: usize, page: u64) -> bool {
        let word = &self.touched[region][(page / 64) as usize];
        word.load(Ordering::Relaxed) >> (page % 64) & 1 == 1
    }

    /// Marks pages as written. Relaxed ordering suffices, because each page belongs to one channel.
    fn touch(&self, run: &PageRun) {
        for page in run.first_page..run.first_page + u64::from(run.count) {
            let word = &self.touched[run.region as usize][(page / 64) as usize];
            word.fetch_or(1 << (page % 64), Ordering::Relaxed);
        }
    }
}

/// The recipient of incoming memory.
pub enum Target<S: ?Sized> {
    Pages(Arc<S>),
    Stream(Arc<Inbox>),
}

impl<S: ?Sized> Clone for Target<S> {
    fn clone(&self) -> Target<S> {
        match self {
            Target::Pages(sink) => Target::Pages(sink.clone()),
            Target::Stream(inbox) => Target::Stream(inbox.clone()),
        }
    }
}

/// One channel's protocol state.
pub struct Intake<S: ?Sized> {
    target: Target<S>,
    /// Whether the source has reconnected, and may repeat chunks.
    reconnected: bool,
    decoder: Decoder,
    stream_end: Option<StreamEnd>,
    shared: Arc<Shared>,
    channel: u16,
    channels: u16,
    totals: ChannelTotals,
    /// The last completed round. After a reconnect, `None` until a round ends.
    round: Option<u32>,
    /// The number of completed portions of the current round.
    portion: u32,
    /// The last round has ended here: no memory follows.
    ended: bool,
    quiet: bool,
    finished: bool,
    device_state: Vec<u8>,
    left: Vec<Vec<u64>>,
    /// Created for the first compressed frame.
    decompressor: Option<BatchDecompressor>,
}

impl<S: MemorySink + ?Sized> Intake<S> {
    pub fn new(sink: Arc<S>, shared: Arc<Shared>, channel: u16, channels: u16) -> Intake<S> {
        Intake::of(Target::Pages(sink), shared, channel, channels)
    }

    pub fn of(target: Target<S>, shared: Arc<Shared>, channel: u16, channels: u16) -> Intake<S> {
        Intake {
            target,
            reconnected: false,
            decoder: Decoder::default(),
            stream_end: None,
            shared,
            channel,
            channels,
            totals: ChannelTotals::default(),
            round: Some(0),
            portion: 0,
            ended: false,
            quiet: false,
            finished: false,
            device_state: Vec::new(),
            left: Vec::new(),
            decompressor: None,
        }
    }

    /// Marks the channel as reconnected, so that it accepts the source's current round.
    pub fn reconnected(self) -> Intake<S> {
        Intake {
            round: None,
            reconnected: true,
            ..self
        }
    }

    /// The inbox of a hypervisor's stream.
    pub(crate) fn inbox(&self) -> Option<&Arc<Inbox>> {
        match &self.target {
            Target::Stream(inbox) => Some(inbox),
            Target::Pages(_) => None,
        }
    }

    /// Whether the channel has delivered everything, so that a disconnect is harmless.
    pub fn is_finished(&self) -> bool {
        if self.channel == 0 {
            self.finished
        } else {
            self.ended
        }
    }

    /// Verifies and applies one frame.
    pub fn take(
        &mut self,
        header: &Header,
        payload: &[u8],
    ) -> Result<Option<ChannelEvent>, ReceiveError> {
        let arrived = header.verify(payload).map_err(|error| self.bad(error));
        arrived.and_then(|()| self.dispatch(header, payload))
    }

    /// Like [`take`](Self::take), for a source that sends chunks. Keeps their payload, and never blocks.
    pub(crate) fn take_shared(
        &mut self,
        header: &Header,
        payload: &Bytes,
    ) -> Result<Option<ChannelEvent>, ReceiveError> {
        match header.kind {
            Kind::Chunk | Kind::BareChunk => {}
            Kind::Stream => {
                let (kind, what) = (Kind::Stream.label(), "chunks were negotiated");
                return Err(self.bad(FrameError::Unexpected { kind, what }));
            }
            _ => return self.take(header, payload),
        }
        header.verify(payload).map_err(|error| self.bad(error))?;
        self.require_order(header.kind)?;
        self.stream(header, payload).map(|()| None)
    }

    fn require_order(&self, kind: Kind) -> Result<(), ReceiveError> {
        self.check_order(kind).map_err(|what| {
            let kind = kind.label();
            self.bad(FrameError::Unexpected { kind, what })
        })
    }

    fn bad(&self, source: FrameError) -> ReceiveError {
        ReceiveError::Protocol {
            channel: self.channel,
            source,
        }
    }

    fn sink(&self) -> Result<&S, HostError> {
        match &self.target {
            Target::Pages(sink) => Ok(sink),
            Target::Stream(_) => Err("the hypervisor only accepts its own stream".into()),
        }
    }

    /// Handles a frame of a hypervisor's stream.
    fn stream(&mut self, header: &Header, payload: &Bytes) -> Result<(), ReceiveError> {
        let channel = self.channel;
        let bad = |source| ReceiveError::Protocol { channel, source };
        let failed = host("pass the stream to the hypervisor");
        let Target::Stream(inbox) = &self.target else {
            return Err(failed(
                "the hypervisor does not accept a migration stream".into(),
            ));
        };
        match header.kind {
            Kind::StreamOpen => {
                let opening = StreamOpen::decode(payload).map_err(bad)?;
                return inbox.open(opening).map_err(bad);
            }
            Kind::StreamEnd => {
                self.stream_end = Some(StreamEnd::decode(payload).map_err(bad)?);
                return Ok(());
            }
            Kind::Chunk | Kind::BareChunk => {
                let (prefix, data) = self.decoder.decode(payload).map_err(bad)?;
                inbox.put(prefix, data, self.reconnected).map_err(bad)?;
            }
            _ => inbox.put_unnumbered(payload).map_err(failed)?,
        }
        self.count(header, (payload.len() / PAGE_SIZE) as u64, 0);
        Ok(())
    }

    fn dispatch(
        &mut self,
        header: &Header,
        payload: &[u8],
    ) -> Result<Option<ChannelEvent>, ReceiveError> {
        let kind = header.kind;
        self.require_order(kind)?;
        let channel = self.channel;
        let bad = |source| ReceiveError::Protocol { channel, source };
        match kind {
            Kind::Pages => self.pages(header, payload).map(|()| None),
            Kind::Packed => self.packed(header, payload).map(|()| None),
            Kind::Changes => self.changes(header, payload).map(|()| None),
            Kind::Zero => self.zero(header, payload).map(|()| None),
            Kind::Stream | Kind::StreamOpen | Kind::Chunk | Kind::BareChunk | Kind::StreamEnd => {
                self.stream(header, &Bytes::copy_from_slice(payload))
                    .map(|()| None)
            }
            Kind::Heartbeat => Ok(None),
            Kind::Away => Ok(Some(ChannelEvent::Away)),
            Kind::Error => Err(ReceiveError::Source(decode_error(payload))),
            Kind::RoundEnd => {
                let mark = RoundMark::decode(kind, payload).map_err(bad)?;
                let due = self
                    .round
                    .map_or(mark.round, |round| round.saturating_add(1));
                if mark.round != due {
                    return Err(bad(FrameError::Sequence {
                        expected: due,
                        found: mark.round,
                    }));
                }
                if mark.portion != 0 && mark.portion != self.portion + 1 {
                    return Err(bad(FrameError::Sequence {
                        expected: self.portion + 1,
                        found: mark.portion,
                    }));
                }
                self.portion = mark.portion;
                if mark.portion != 0 {
                    return Ok(Some(ChannelEvent::RoundEnd(mark, self.totals)));
                }
                self.round = Some(mark.round);
                self.ended = mark.last;
                if let (false, Target::Pages(sink)) = (mark.last, &self.target) {
                    let arrived = sink.round_arrived(mark.round);
                    arrived.map_err(host("finish a round"))?;
                }
                Ok(Some(ChannelEvent::RoundEnd(mark, self.totals)))
            }
            Kind::Setup => {
                let setup = Setup::decode(payload).map_err(bad)?;
                compare(&setup.regions, &self.shared.regions)?;
                self.shared.set_up.store(true, Ordering::Release);
                Ok(Some(ChannelEvent::Setup))
            }
            Kind::Quiet => {
                self.quiet = true;
                Ok(Some(ChannelEvent::Quiet {
                    at_ns: monotonic_ns(),
                }))
            }
            Kind::DeviceState => {
                let arrived = self.device_state.len();
                let chunk = DeviceStateChunk::decode(payload, arrived).map_err(bad)?;
                self.device_state.extend_from_slice(chunk.bytes);
                Ok(None)
            }
            Kind::Left => {
                let regions = &self.shared.regions;
                let left = RemainingPages::decode(payload, regions).map_err(bad)?;
                if self.left.is_empty() {
                    let words = |region: &Region| vec![0; region.bitmap_words()];
                    self.left = regions.iter().map(words).collect();
                }
                left.add_to(&mut self.left);
                Ok(None)
            }
            Kind::Final => {
                let last = Final::decode(payload).map_err(bad)?;
                self.check_final(&last).map_err(bad)?;
                self.finished = true;
                Ok(Some(ChannelEvent::Final(FinalState {
                    last,
                    state: std::mem::take(&mut self.device_state),
                    left: std::mem::take(&mut self.left),
                    stream_end: self.stream_end.take(),
                    at_ns: monotonic_ns(),
                })))
            }
            Kind::Disks | Kind::Blocks | Kind::Blank | Kind::Flush => {
                let what = "disk data needs its own connection";
                let kind = kind.label();
                Err(bad(FrameError::Unexpected { kind, what }))
            }
            Kind::Hello
            | Kind::Accepted
            | Kind::Ready
            | Kind::RoundAck
            | Kind::ChunkAck
            | Kind::Complete
            | Kind::Flushed => {
                let what = "not valid from a source at this stage";
                Err(bad(FrameError::Unexpected {
                    kind: kind.label(),
                    what,
                }))
            }
        }
    }

    /// Checks that this kind of frame is valid on this channel at this stage.
    fn check_order(&self, kind: Kind) -> Result<(), &'static str> {
        let set_up = self.shared.set_up.load(Ordering::Acquire);
        let control = self.channel == 0;
        match kind {
            Kind::Heartbeat | Kind::Error | Kind::Away => Ok(()),
            _ if self.finished => Err("the migration is already complete"),
            Kind::Setup if !control => Err("only valid on channel 0"),
            Kind::Setup if set_up => Err("already received"),
            Kind::Setup => Ok(()),
            _ if !set_up => Err("Setup must come first"),
            Kind::Pages
            | Kind::Packed
            | Kind::Changes
            | Kind::Zero
            | Kind::Stream
            | Kind::Chunk
            | Kind::BareChunk
            | Kind::RoundEnd
                if self.ended =>
            {
                Err("the last round has ended")
            }
            Kind::Stream
            | Kind::StreamOpen
            | Kind::StreamEnd
            | Kind::Quiet
            | Kind::Left
            | Kind::DeviceState
            | Kind::Final
                if !control =>
            {
                Err("only valid on channel 0")
            }
            Kind::Quiet if self.quiet => Err("already received"),
            Kind::Left | Kind::StreamEnd | Kind::DeviceState | Kind::Final if !self.quiet => {
                Err("Quiet must come first")
            }
            Kind::Final if !self.ended => Err("the last round has not ended"),
            _ => Ok(()),
        }
    }

    fn decompressor(&mut self) -> Result<BatchDecompressor, ReceiveError> {
        match self.decompressor.take() {
            Some(decompressor) => Ok(decompressor),
            None => {
                BatchDecompressor::new().map_err(|error| host("decompress memory")(error.into()))
            }
        }
    }

    /// Applies deltas to the pages in memory. The checksum proves that both sides used the same base.
    fn changes(&mut self, header: &Header, payload: &[u8]) -> Result<(), ReceiveError> {
        let mut decompressor = self.decompressor()?;
        let unpacked = decompressor.decompress_changes(payload);
        let (raw, changed, due) = unpacked.map_err(|error| self.bad(error))?;
        let regions = &self.shared.regions;
        let (runs, _) = decode_pages(raw, regions, self.channel, self.channels)
            .map_err(|error| self.bad(error))?;
        let pages = runs.iter().flat_map(|run| {
            let pages = run.first_page..run.first_page + u64::from(run.count);
            pages.map(|page| (run.region as usize, page))
        });
        let mut had = [0; PAGE_SIZE];
        for (index, ((region, page), contents)) in pages.zip(raw.chunks_mut(PAGE_SIZE)).enumerate()
        {
            if !is_changed(&changed, index) {
                continue;
            }
            self.sink()
                .and_then(|sink| sink.arrived_pages(region, page, &mut had))
                .map_err(host("read guest memory"))?;
            restore(contents, &had);
        }
        let sum = xxhash_rust::xxh3::xxh3_64(raw);
        if sum != due {
            return Err(self.bad(FrameError::Digest {
                what: "pages rebuilt from deltas",
                sent: due,
                arrived: sum,
            }));
        }
        self.pages(header, raw)?;
        self.decompressor = Some(decompressor);
        Ok(())
    }

    fn packed(&mut self, header: &Header, payload: &[u8]) -> Result<(), ReceiveError> {
        let mut decompressor = self.decompressor()?;
        let unpacked = decompressor
            .decompress(payload)
            .map_err(|error| self.bad(error));
        unpacked.and_then(|payload| self.pages(header, payload))?;
        self.decompressor = Some(decompressor);
        Ok(())
    }

    fn pages(&mut self, header: &Header, payload: &[u8]) -> Result<(), ReceiveError> {
        let regions = &self.shared.regions;
        let (runs, mut data) = decode_pages(payload, regions, self.channel, self.channels)
            .map_err(|error| self.bad(error))?;
        let mut pages = 0;
        for run in &runs {
            let (these, rest) = data.split_at(run.count as usize * PAGE_SIZE);
            data = rest;
            self.sink()
                .and_then(|sink| sink.write_pages(run.region as usize, run.first_page, these))
                .map_err(host("write guest memory"))?;
            self.shared.touch(run);
            pages += u64::from(run.count);
        }
        self.count(header, pages, 0);
        Ok(())
    }

    fn zero(&mut self, header: &Header, payload: &[u8]) -> Result<(), ReceiveError> {
        let regions = &self.shared.regions;
        let runs = decode_zero(payload, regions, self.channel, self.channels)
            .map_err(|error| self.bad(error))?;
        let mut pages = 0;
        for run in &runs {
            self.zero_run(run).map_err(host("zero guest memory"))?;
            pages += u64::from(run.count);
        }
        self.count(header, 0, pages);
        Ok(())
    }

    /// Zeroes only pages that were written before. The others are already zero and stay unallocated.
    fn zero_run(&self, run: &PageRun) -> Result<(), HostError> {
        let region = run.region as usize;
        let end = run.first_page + u64::from(run.count);
        let mut page = run.first_page;
        while page < end {
            let touched = self.shared.was_touched(region, page);
            let mut next = page + 1;
            while next < end && self.shared.was_touched(region, next) == touched {
                next += 1;
            }
            if touched {
                self.sink()?.zero_pages(region, page, next - page)?;
            }
            page = next;
        }
        Ok(())
    }

    fn count(&mut self, header: &Header, pages: u64, zero_pages: u64) {
        self.totals.add(pages, zero_pages, header.payload_sum);
        self.shared.pages.fetch_add(pages, Ordering::Relaxed);
        self.shared
            .zero_pages
            .fetch_add(zero_pages, Ordering::Relaxed);
        self.shared
            .bytes
            .fetch_add(u64::from(header.length), Ordering::Relaxed);
    }

    /// Verifies the parts of *Final* that this channel knows. The driver compares the totals of all channels.
    fn check_final(&self, last: &Final) -> Result<(), FrameError> {
        let sum = xxhash_rust::xxh3::xxh3_64(&self.device_state);
        let figures = [
            (
                "channels",
                last.channels.len() as u64,
                u64::from(self.channels),
            ),
            (
                "rounds",
                u64::from(last.round),
                u64::from(self.round.unwrap_or_default()),
            ),
            (
                "device state bytes",
                last.device_state_bytes,
                self.device_state.len() as u64,
            ),
            ("device state checksum", last.device_state_sum, sum),
        ];
        match figures
            .into_iter()
            .find(|(_, sent, arrived)| sent != arrived)
        {
            None => Ok(()),
            Some((what, sent, arrived)) => Err(FrameError::Digest {
                what,
                sent,
                arrived,
            }),
        }
    }
}

fn host(what: &'static str) -> impl Fn(HostError) -> ReceiveError {
    move |source| ReceiveError::Host { what, source }
}

/// Compares two memory layouts, and reports the first difference.
fn compare(theirs: &[Region], ours: &[Region]) -> Result<(), ReceiveError> {
    if theirs.len() != ours.len() {
        return Err(ReceiveError::Regions(format!(
            "{} regions on the source, {} on the destination",
            theirs.len(),
            ours.len()
        )));
    }
    match theirs
        .iter()
        .zip(ours)
        .enumerate()
        .find(|(_, (theirs, ours))| theirs != ours)
    {
        None => Ok(()),
        Some((index, (theirs, ours))) => Err(ReceiveError::Regions(format!(
            "region {index} is {} pages at {:#x} on the source, {} pages at {:#x} on the destination",
            theirs.pages, theirs.guest_address, ours.pages, ours.guest_address
        ))),
    }
}

#[cfg(test)]
mod tests;
