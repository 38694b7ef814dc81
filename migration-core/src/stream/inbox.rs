//! Puts received chunks in order and writes them to the hypervisor.
//!
//! A hypervisor's migration stream consists of byte streams (*lanes*), cut into numbered chunks. The destination's
//! connections add them here in any order, and may repeat them after a reconnect. Each chunk is delivered exactly once,
//! and acknowledged only when the hypervisor has accepted it. Buffering is bounded even if the source misbehaves. Older
//! sources send unnumbered *Stream* frames instead.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Condvar, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use host_util::lock::{LockResultExt, MutexExt};
use tokio::io::{AsyncWrite, AsyncWriteExt, ReadHalf};
use tokio::sync::{Notify, watch};
use tokio::task::JoinSet;

use super::flow::WINDOW_BYTES_MAX;
use super::outbox::LANE_CHUNKS_MAX;
use super::{LANES_MAX, StreamLayout, StreamSink};
use crate::error::{FrameError, HostError};
use crate::frame::{CHUNK_BYTES_MAX, ChunkPrefix, Kind, StreamOpen};
use crate::net::BoxStream;
use crate::relay::{self, channel_of, relayed};

const LANES: usize = LANES_MAX as usize;

/// The most that a correct source has in flight: a full window, which each lane may overshoot by two chunks.
const BUFFERED_BYTES_MAX: usize = WINDOW_BYTES_MAX as usize + 2 * LANES * CHUNK_BYTES_MAX;

/// A source without acknowledgements is slowed down once this much is buffered.
const UNNUMBERED_BYTES_MAX: usize = 1 << 20;
/// The time for which the hypervisor may refuse to read such a source's stream.
const UNNUMBERED_STALL_MAX: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
struct Lane {
    /// The number of the next chunk that the writer takes.
    next: u64,
    waiting: BTreeMap<u64, Bytes>,
}

impl Lane {
    /// Returns the number of received chunks, or `None` if there is a gap.
    fn count(&self) -> Option<u64> {
        let count = self.next + self.waiting.len() as u64;
        let last = self.waiting.last_key_value();
        last.is_none_or(|(number, _)| number + 1 == count)
            .then_some(count)
    }
}

#[derive(Debug, Default)]
struct State {
    lanes: [Lane; LANES],
    buffered_bytes: usize,
    delivered_bytes: u64,
    /// Whether the source sends *Stream* frames.
    is_unnumbered: bool,
    /// Whether the hypervisor can read nothing more.
    closed: bool,
}

/// The receiving end of a stream.
#[derive(Debug, Default)]
pub struct Inbox {
    state: Mutex<State>,
    has_chunk: [Notify; LANES],
    has_room: Condvar,
    /// For each channel, whether one of its lanes has delivered a chunk.
    has_delivered: [Notify; LANES],
    opening: watch::Sender<Option<StreamOpen>>,
    /// For each lane, the number of chunks that the hypervisor has accepted.
    delivered: watch::Sender<Vec<u64>>,
}

fn unexpected(kind: Kind, what: &'static str) -> FrameError {
    let kind = kind.label();
    FrameError::Unexpected { kind, what }
}

impl Inbox {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.locked()
    }

    /// Records the layout and header. A source that reconnects repeats them.
    pub fn open(&self, opening: StreamOpen) -> Result<(), FrameError> {
        let known = self.opening.borrow().clone();
        match known {
            None => drop(self.opening.send_replace(Some(opening))),
            Some(known) if known == opening => {}
            Some(_) => return Err(unexpected(Kind::StreamOpen, "it differs from the first")),
        }
        Ok(())
    }

    pub fn layout(&self) -> Option<StreamLayout> {
        self.opening.borrow().as_ref().map(|it| it.layout)
    }

    /// Adds a chunk. Only a source that has reconnected `may_repeat` one.
    pub fn put(&self, at: ChunkPrefix, data: Bytes, may_repeat: bool) -> Result<(), FrameError> {
        let refuse = |what| Err(unexpected(Kind::Chunk, what));
        if self.layout().is_some_and(|layout| at.lane >= layout.lanes) {
            return refuse("its lane does not exist");
        }
        let state = &mut *self.state();
        let lane = &mut state.lanes[usize::from(at.lane)];
        if at.number < lane.next || lane.waiting.contains_key(&at.number) {
            return if may_repeat {
                Ok(())
            } else {
                refuse("already received")
            };
        }
        if at.number - lane.next > LANE_CHUNKS_MAX
            || state.buffered_bytes + data.len() > BUFFERED_BYTES_MAX
        {
            return refuse("it is outside the window");
        }
        state.buffered_bytes += data.len();
        lane.waiting.insert(at.number, data);
        self.has_chunk[usize::from(at.lane)].notify_one();
        Ok(())
    }

    /// Adds the payload of a *Stream* frame. Blocks while the hypervisor is behind.
    pub fn put_unnumbered(&self, data: &[u8]) -> Result<(), HostError> {
        if self.layout().is_none() {
            let (layout, header) = (StreamLayout::SINGLE, data.to_vec());
            return Ok(self.open(StreamOpen { layout, header })?);
        }
        let is_full = |state: &mut State| {
            let has_many = state.lanes[0].waiting.len() as u64 >= LANE_CHUNKS_MAX;
            !state.closed && (has_many || state.buffered_bytes >= UNNUMBERED_BYTES_MAX)
        };
        let waited =
            (self.has_room).wait_timeout_while(self.state(), UNNUMBERED_STALL_MAX, is_full);
        let (mut state, waited) = waited.ignore_poison();
        if waited.timed_out() {
            return Err("the hypervisor has stopped reading".into());
        }
        // The code that closed the inbox reports the reason.
        if !state.closed {
            state.is_unnumbered = true;
            state.buffered_bytes += data.len();
            let lane = &mut state.lanes[0];
            let number = lane.next + lane.waiting.len() as u64;
            lane.waiting.insert(number, Bytes::copy_from_slice(data));
            self.has_chunk[0].notify_one();
        }
        Ok(())
    }

    /// The number of chunks that have arrived on each lane.
    ///
    /// # Errors
    /// If a chunk is missing.
    pub fn counts(&self) -> Result<Vec<u64>, FrameError> {
        let missing = |what| unexpected(Kind::Final, what);
        let layout = self.layout().ok_or(missing("the stream was not opened"))?;
        let state = self.state();
        let lanes = state.lanes.iter().take(layout.lanes.into());
        lanes
            .map(|lane| lane.count().ok_or(missing("a chunk is missing")))
            .collect()
    }

    pub fn watch_delivered(&self) -> watch::Receiver<Vec<u64>> {
        self.delivered.subscribe()
    }

    /// Waits until `channel` has something to acknowledge, and returns the counts of all lanes. Cancel-safe.
    pub(crate) async fn next_acknowledgement(&self, channel: u16) -> Vec<u64> {
        self.has_delivered[usize::from(channel)].notified().await;
        self.delivered.borrow().clone()
    }

    /// Makes `channel` repeat its acknowledgement, which an earlier connection may have lost.
    pub(crate) fn acknowledge_again(&self, channel: u16) {
        if !self.delivered.borrow().is_empty() {
            self.has_delivered[usize::from(channel)].notify_one();
        }
    }

    pub fn delivered_bytes(&self) -> u64 {
        self.state().delivered_bytes
    }

    async fn take(&self, lane: usize) -> Bytes {
        loop {
            {
                let lane = &mut self.state().lanes[lane];
                if let Some(data) = lane.waiting.remove(&lane.next) {
                    lane.next += 1;
                    return data;
                }
            }
            self.has_chunk[lane].notified().await;
        }
    }

    /// Writes a lane's chunks in order, until a write fails.
    pub async fn write_lane(&self, lane: usize, mut to: impl AsyncWrite + Unpin) -> io::Error {
        loop {
            let data = self.take(lane).await;
            if let Err(error) = to.write_all(&data).await.and(to.flush().await) {
                return error;
            }
            {
                let mut state = self.state();
                state.buffered_bytes -= data.len();
                state.delivered_bytes += data.len() as u64;
                // Notifying costs a system call even if nobody waits.
                if state.is_unnumbered {
                    self.has_room.notify_one();
                }
            }
            self.delivered.send_modify(|counts| {
                counts.resize(counts.len().max(lane + 1), 0);
                counts[lane] += 1;
            });
            self.has_delivered[usize::from(channel_of(lane as u16))].notify_one();
        }
    }

    fn close(&self) {
        self.state().closed = true;
        self.has_room.notify_all();
    }
}

/// Feeds an inbox to the destination's hypervisor until it is dropped.
pub struct Delivery {
    pub inbox: Arc<Inbox>,
    pub sink: Arc<dyn StreamSink>,
    /// Ends only with a failure.
    task: JoinSet<HostError>,
    /// The hypervisor's output on lane 0, which carries post-copy page requests.
    pub requests: tokio::sync::oneshot::Receiver<ReadHalf<BoxStream>>,
}

impl Delivery {
    pub fn start(sink: Arc<dyn StreamSink>) -> Delivery {
        let (inbox, mut task) = (Arc::<Inbox>::default(), JoinSet::new());
        let (opened, requests) = tokio::sync::oneshot::channel();
        task.spawn(deliver(inbox.clone(), sink.clone(), opened));
        Delivery {
            inbox,
            sink,
            task,
            requests,
        }
    }

    /// Waits until the hypervisor fails.
    pub async fn failed(&mut self) -> HostError {
        match self.task.join_next().await {
            Some(failed) => failed.unwrap_or_else(Into::into),
            None => std::future::pending().await,
        }
    }

    /// Waits until the hypervisor has accepted that many chunks of each lane.
    pub async fn completed(&mut self, counts: &[u64]) -> Result<(), HostError> {
        let mut delivered = self.inbox.watch_delivered();
        let has_all = |delivered: &Vec<u64>| {
            let mut lanes = counts.iter().enumerate();
            lanes.all(|(lane, count)| delivered.get(lane).unwrap_or(&0) >= count)
        };
        tokio::select! {
            biased;
            () = async { drop(delivered.wait_for(has_all).await) } => Ok(()),
            error = self.failed() => Err(error),
        }
    }
}

impl Drop for Delivery {
    fn drop(&mut self) {
        self.inbox.close();
    }
}

async fn deliver(
    inbox: Arc<Inbox>,
    sink: Arc<dyn StreamSink>,
    opened: tokio::sync::oneshot::Sender<ReadHalf<BoxStream>>,
) -> HostError {
    let mut opening = inbox.opening.subscribe();
    let opening = opening.wait_for(Option::is_some).await;
    let Some(StreamOpen { layout, header }) = opening.ok().and_then(|it| it.clone()) else {
        return "the stream was not opened".into();
    };
    let features = sink.features();
    if (layout.lanes > 1 && !features.parallel) || (layout.post_copy && !features.post_copy) {
        return "the source uses a feature that was not offered".into();
    }
    let lanes = match sink.open(&header, layout).await {
        Ok(lanes) => lanes,
        Err(error) => return error,
    };
    let (mut writers, mut opened) = (JoinSet::new(), Some(opened));
    for (lane, stream) in lanes.into_iter().enumerate().take(LANES) {
        let (reader, writer) = tokio::io::split(relayed(stream));
        if let Some(opened) = opened.take() {
            let _ = opened.send(reader);
        }
        let inbox = inbox.clone();
        let thread = relay::thread(channel_of(lane as u16));
        writers.spawn_on(async move { inbox.write_lane(lane, writer).await }, &thread);
    }
    let failed = writers.join_next().await;
    inbox.close();
    match failed {
        Some(failed) => sink.explain(failed.unwrap_or_else(Into::into)).await,
        None => "the hypervisor opened no lane".into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(lane: u16, number: u64) -> ChunkPrefix {
        ChunkPrefix {
            lane,
            compressed: false,
            length: 1,
            number,
        }
    }

    fn opened() -> Inbox {
        let (inbox, layout) = (Inbox::default(), StreamLayout::SINGLE);
        let header = Vec::new();
        inbox.open(StreamOpen { layout, header }).unwrap();
        inbox
    }

    #[tokio::test]
    async fn chunks_come_out_in_order_and_once() {
        let inbox = opened();
        for number in [2, 0] {
            inbox
                .put(at(0, number), vec![number as u8].into(), false)
                .unwrap();
        }
        assert!(inbox.counts().is_err(), "chunk 1 is missing");
        assert_eq!(inbox.take(0).await[..], [0]);
        for number in [0, 2] {
            assert!(inbox.put(at(0, number), vec![9].into(), false).is_err());
            inbox.put(at(0, number), vec![9].into(), true).unwrap();
        }
        inbox.put(at(0, 1), vec![1].into(), false).unwrap();
        assert_eq!(inbox.counts().unwrap(), [3]);
        assert_eq!([inbox.take(0).await, inbox.take(0).await].concat(), [1, 2]);
    }

    #[test]
    fn withheld_chunk_cannot_exhaust_memory() {
        let inbox = opened();
        assert!(
            inbox.put(at(1, 0), vec![0].into(), false).is_err(),
            "no such lane"
        );
        assert!(inbox.put(at(0, u64::MAX), vec![0].into(), false).is_err());
        let put = |number: &u64| inbox.put(at(0, *number), vec![0; CHUNK_BYTES_MAX].into(), false);
        let accepted = (1..).take_while(|number| put(number).is_ok()).count();
        assert_eq!(accepted * CHUNK_BYTES_MAX, BUFFERED_BYTES_MAX);
    }
}
