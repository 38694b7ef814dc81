//! Cuts lanes into chunks, hands them to the channels, and keeps them until they are acknowledged.
//!
//! A *lane* is one byte stream of a hypervisor's migration data, and a *channel* is one connection to the peer. The
//! sender reads each lane on the thread of the channel that carries it; a single lane is carried by all channels.
//! Unacknowledged chunks are resent after a reconnect, so the hypervisor never sees a link failure. A lane is read only
//! when a channel is about to need a chunk, and not while the [`Flow`] window is full.

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use host_util::lock::MutexExt;
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::sync::Notify;

use super::flow::Flow;
pub use super::flow::Phase;
use crate::clock::monotonic_ns;
use crate::error::FrameError;
use crate::frame::{CHUNK_BYTES_MAX, ChunkPrefix, Kind};
use crate::relay::channel_of;

/// The most unacknowledged chunks of a lane. It bounds the bookkeeping when chunks are tiny.
pub const LANE_CHUNKS_MAX: u64 = 4_096;

/// The most chunks of a lane that wait for a channel. More would leave the CPU's cache before they are encrypted.
const READ_AHEAD_CHUNKS: usize = 1;

/// Chunks are cut from buffers of this size, so that short ones waste no memory.
const BUFFER_BYTES: usize = 4 * (ChunkPrefix::BYTES + CHUNK_BYTES_MAX);

/// An uncompressed chunk.
#[derive(Clone, Debug)]
pub struct Chunk {
    pub prefix: ChunkPrefix,
    /// The encoded prefix, then the data.
    pub payload: Bytes,
}

impl Chunk {
    pub fn data(&self) -> Bytes {
        self.payload.slice(ChunkPrefix::BYTES..)
    }
}

#[derive(Debug)]
struct Unacknowledged {
    chunk: Chunk,
    read_ns: u64,
}

#[derive(Debug, Default)]
struct Lane {
    acknowledged: u64,
    chunks: VecDeque<Unacknowledged>,
    /// The chunks that no channel has taken yet.
    waiting: usize,
    ended: bool,
}

impl Lane {
    fn count(&self) -> u64 {
        self.acknowledged + self.chunks.len() as u64
    }
}

#[derive(Debug)]
struct State {
    lanes: Vec<Lane>,
    /// The chunks that no channel has taken yet, for each channel that has its own lanes.
    ready: Vec<VecDeque<Chunk>>,
    /// Whether the channels have failed. The lanes are then read without waiting for them.
    is_disconnected: bool,
    unacknowledged_bytes: u64,
    read_bytes: u64,
    acknowledged_bytes: u64,
    /// The time at which a chunk was last read or acknowledged.
    moved_ns: u64,
    flow: Flow,
}

/// The sending end of a stream.
#[derive(Debug)]
pub struct Outbox {
    state: Mutex<State>,
    /// One for each queue in `ready`.
    has_chunk: Vec<Notify>,
    /// One for each lane.
    has_room: Vec<Notify>,
    drained: Notify,
}

impl Outbox {
    pub fn new(lanes: u16, phase: Phase) -> Outbox {
        let queues = 0..=channel_of(lanes.saturating_sub(1));
        Outbox {
            state: Mutex::new(State {
                lanes: (0..lanes).map(|_| Lane::default()).collect(),
                ready: queues.clone().map(|_| VecDeque::new()).collect(),
                is_disconnected: false,
                unacknowledged_bytes: 0,
                read_bytes: 0,
                acknowledged_bytes: 0,
                moved_ns: monotonic_ns(),
                flow: Flow::new(phase),
            }),
            has_chunk: queues.map(|_| Notify::new()).collect(),
            has_room: (0..lanes).map(|_| Notify::new()).collect(),
            drained: Notify::new(),
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.locked()
    }

    async fn wait<T>(&self, on: &Notify, mut find: impl FnMut(&mut State) -> Option<T>) -> T {
        loop {
            let notified = on.notified();
            if let Some(found) = find(&mut self.state()) {
                return found;
            }
            notified.await;
        }
    }

    /// Reads a lane to its end. A read error also ends it, because the hypervisor reports its failures itself.
    pub async fn read_lane(&self, lane: u16, mut from: impl AsyncRead + Unpin) {
        let (mut buffer, has_room) = (BytesMut::new(), &self.has_room[usize::from(lane)]);
        loop {
            let limit = self.wait(has_room, |state| state.room(lane)).await;
            if buffer.capacity() < ChunkPrefix::BYTES + limit {
                buffer = BytesMut::with_capacity(BUFFER_BYTES);
            }
            buffer.put_bytes(0, ChunkPrefix::BYTES);
            match from.read_buf(&mut (&mut buffer).limit(limit)).await {
                Ok(0) | Err(_) => break,
                Ok(_) => self.state().push(lane, buffer.split()),
            }
            self.has_chunk[usize::from(channel_of(lane))].notify_one();
        }
        self.state().lanes[usize::from(lane)].ended = true;
        self.drained.notify_waiters();
    }

    /// Takes the next chunk for a channel, which must send it before any later frame. Cancel-safe.
    pub async fn next(&self, channel: u16) -> Chunk {
        let queue = usize::from(channel) % self.has_chunk.len();
        let take = |state: &mut State| {
            let chunk = state.ready[queue].pop_front()?;
            state.lanes[usize::from(chunk.prefix.lane)].waiting -= 1;
            Some((chunk, state.is_drained()))
        };
        let (chunk, is_drained) = self.wait(&self.has_chunk[queue], take).await;
        self.has_room[usize::from(chunk.prefix.lane)].notify_waiters();
        if is_drained {
            self.drained.notify_waiters();
        }
        chunk
    }

    /// Releases the first `counts[lane]` chunks of each lane.
    pub fn acknowledge(&self, counts: &[u64]) -> Result<(), FrameError> {
        let (state, now_ns) = (&mut *self.state(), monotonic_ns());
        for (index, &count) in counts.iter().enumerate() {
            let lane = state.lanes.get_mut(index);
            let lane = lane.filter(|lane| count <= lane.count());
            let lane = lane.ok_or(FrameError::Unexpected {
                kind: Kind::ChunkAck.label(),
                what: "it acknowledges a chunk that was not sent",
            })?;
            while lane.acknowledged < count
                && let Some(done) = lane.chunks.pop_front()
            {
                let bytes = u64::from(done.chunk.prefix.length);
                lane.acknowledged += 1;
                state.unacknowledged_bytes -= bytes;
                state.acknowledged_bytes += bytes;
                state.moved_ns = now_ns;
                state.flow.delivered(bytes, done.read_ns, now_ns);
            }
        }
        self.wake_readers(state);
        Ok(())
    }

    /// Queues all unacknowledged chunks again, for new connections. No task may hold a chunk.
    pub fn requeue(&self) {
        let (state, now_ns) = (&mut *self.state(), monotonic_ns());
        let lanes = state.lanes.iter();
        let mut all: Vec<_> = lanes.flat_map(|lane| &lane.chunks).collect();
        all.sort_by_key(|chunk| chunk.read_ns);
        state.ready.iter_mut().for_each(VecDeque::clear);
        for Unacknowledged { chunk, .. } in all {
            state.ready[usize::from(channel_of(chunk.prefix.lane))].push_back(chunk.clone());
        }
        for lane in &mut state.lanes {
            lane.waiting = lane.chunks.len();
        }
        (state.is_disconnected, state.moved_ns) = (false, now_ns);
        state.flow.resume(now_ns);
        self.wake_readers(state);
    }

    /// Reads the lanes without a channel, up to the largest window, until [`requeue`](Self::requeue).
    pub fn disconnect(&self) {
        self.state().is_disconnected = true;
        self.set_phase(Phase::Unlimited);
    }

    /// Waits until all lanes have ended and the channels have taken every chunk. Returns each lane's number of chunks.
    pub async fn drained(&self) -> Vec<u64> {
        self.wait(&self.drained, |state| {
            (state.is_drained()).then(|| state.lanes.iter().map(Lane::count).collect())
        })
        .await
    }

    pub fn set_phase(&self, phase: Phase) {
        let state = &mut *self.state();
        state.flow.phase = phase;
        self.wake_readers(state);
    }

    fn wake_readers(&self, state: &State) {
        for (lane, has_room) in (0..).zip(&self.has_room) {
            if state.room(lane).is_some() {
                has_room.notify_waiters();
            }
        }
    }

    pub fn read_bytes(&self) -> u64 {
        self.state().read_bytes
    }

    pub fn acknowledged_bytes(&self) -> u64 {
        self.state().acknowledged_bytes
    }

    /// Returns the time since a chunk was last read or acknowledged.
    pub fn stalled_for(&self) -> Duration {
        let moved_ns = self.state().moved_ns;
        Duration::from_nanos(monotonic_ns().saturating_sub(moved_ns))
    }
}

impl State {
    fn is_drained(&self) -> bool {
        (self.lanes.iter()).all(|lane| lane.ended && lane.waiting == 0)
    }

    /// The size of the lane's next chunk, if it may be read now.
    fn room(&self, lane: u16) -> Option<usize> {
        let lane = &self.lanes[usize::from(lane)];
        let unacknowledged = lane.chunks.len() as u64;
        // The hypervisor may stop reading one lane until another catches up, so each lane can always send one chunk.
        let fits = unacknowledged == 0
            || ((lane.waiting < READ_AHEAD_CHUNKS || self.is_disconnected)
                && unacknowledged < LANE_CHUNKS_MAX
                && self.unacknowledged_bytes < self.flow.window_bytes());
        fits.then(|| self.flow.chunk_bytes())
    }

    fn push(&mut self, lane: u16, mut payload: BytesMut) {
        let (now_ns, length) = (monotonic_ns(), payload.len() - ChunkPrefix::BYTES);
        let prefix = ChunkPrefix {
            lane,
            compressed: false,
            length: length as u32,
            number: self.lanes[usize::from(lane)].count(),
        };
        payload[..ChunkPrefix::BYTES].copy_from_slice(&prefix.encode());
        let payload = payload.freeze();
        let chunk = Chunk { prefix, payload };
        if self.unacknowledged_bytes == 0 {
            self.flow.resume(now_ns);
        }
        self.flow.read(length as u64);
        self.unacknowledged_bytes += length as u64;
        self.read_bytes += length as u64;
        self.moved_ns = now_ns;
        self.ready[usize::from(channel_of(lane))].push_back(chunk.clone());
        let lane = &mut self.lanes[usize::from(lane)];
        lane.waiting += 1;
        lane.chunks.push_back(Unacknowledged {
            chunk,
            read_ns: now_ns,
        });
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[tokio::test]
    async fn lane_is_read_only_as_its_channel_takes_chunks() {
        let outbox = Outbox::new(3, Phase::Unlimited);
        let data = vec![7; 4 * CHUNK_BYTES_MAX];
        let mut reader = Box::pin(outbox.read_lane(2, &data[..]));
        let mut chunks_read = || {
            let _ = (&mut reader).now_or_never();
            outbox.read_bytes() / CHUNK_BYTES_MAX as u64
        };
        assert_eq!(chunks_read(), 1);
        assert!(outbox.next(0).now_or_never().is_none());
        assert_eq!(outbox.next(1).await.prefix.number, 0);
        assert_eq!(chunks_read(), 2);
        outbox.disconnect();
        assert_eq!(chunks_read(), 4);
        outbox.acknowledge(&[0, 0, 1]).unwrap();
        outbox.requeue();
        assert_eq!(outbox.next(1).await.prefix.number, 1);
    }
}
