//! Cuts lanes into chunks, hands them to the channels, and keeps them until they are acknowledged.
//!
//! A *lane* is one byte stream of a hypervisor's migration data, and a *channel* is one connection to the peer. The
//! sender runs one reader per lane and one feeder per channel. Unacknowledged chunks are resent after a reconnect, so
//! the hypervisor never sees a link failure. Reading pauses while the [`Flow`] window is full.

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

/// The most unacknowledged chunks of a lane. It bounds the bookkeeping when chunks are tiny.
pub const LANE_CHUNKS_MAX: u64 = 4_096;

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
    /// 0 until it is sent on the current connections.
    wire_bytes: u64,
}

#[derive(Debug, Default)]
struct Lane {
    acknowledged: u64,
    chunks: VecDeque<Unacknowledged>,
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
    /// Chunks that no channel has taken yet.
    ready: VecDeque<Chunk>,
    /// Chunks that have not reached a channel's queue: those in `ready`, and those being compressed.
    unsent: usize,
    unacknowledged_bytes: u64,
    in_flight_wire_bytes: u64,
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
    has_chunk: Notify,
    has_room: Notify,
    drained: Notify,
}

impl Outbox {
    pub fn new(lanes: u16, phase: Phase) -> Outbox {
        Outbox {
            state: Mutex::new(State {
                lanes: (0..lanes).map(|_| Lane::default()).collect(),
                ready: VecDeque::new(),
                unsent: 0,
                unacknowledged_bytes: 0,
                in_flight_wire_bytes: 0,
                read_bytes: 0,
                acknowledged_bytes: 0,
                moved_ns: monotonic_ns(),
                flow: Flow::new(phase),
            }),
            has_chunk: Notify::new(),
            has_room: Notify::new(),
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
        let mut buffer = BytesMut::new();
        loop {
            let limit = self.wait(&self.has_room, |state| state.room(lane)).await;
            if buffer.capacity() < ChunkPrefix::BYTES + limit {
                buffer = BytesMut::with_capacity(BUFFER_BYTES);
            }
            buffer.put_bytes(0, ChunkPrefix::BYTES);
            match from.read_buf(&mut (&mut buffer).limit(limit)).await {
                Ok(0) | Err(_) => break,
                Ok(_) => self.state().push(lane, buffer.split()),
            }
            self.has_chunk.notify_one();
        }
        self.state().lanes[usize::from(lane)].ended = true;
        self.drained.notify_waiters();
    }

    /// Takes the next chunk to send. The caller reports it with [`sent`](Self::sent).
    pub async fn next(&self) -> Chunk {
        self.wait(&self.has_chunk, |state| state.ready.pop_front())
            .await
    }

    /// Records that a chunk is in a channel's queue.
    pub fn sent(&self, prefix: ChunkPrefix, wire_bytes: u64) {
        let mut state = self.state();
        let lane = &mut state.lanes[usize::from(prefix.lane)];
        let index = prefix.number.checked_sub(lane.acknowledged);
        if let Some(chunk) = index.and_then(|index| lane.chunks.get_mut(index as usize)) {
            chunk.wire_bytes = wire_bytes;
            state.in_flight_wire_bytes += wire_bytes;
        }
        state.unsent = state.unsent.saturating_sub(1);
        if state.unsent == 0 {
            self.drained.notify_waiters();
        }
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
                state.in_flight_wire_bytes -= done.wire_bytes;
                state.moved_ns = now_ns;
                (state.flow).delivered(bytes, done.wire_bytes, done.read_ns, now_ns);
            }
        }
        self.has_room.notify_waiters();
        Ok(())
    }

    /// Queues all unacknowledged chunks again, for new connections. No task may hold a chunk.
    pub fn requeue(&self) {
        let (state, now_ns) = (&mut *self.state(), monotonic_ns());
        let lanes = state.lanes.iter_mut();
        let mut all: Vec<_> = lanes.flat_map(|lane| &mut lane.chunks).collect();
        all.sort_by_key(|chunk| chunk.read_ns);
        all.iter_mut().for_each(|chunk| chunk.wire_bytes = 0);
        state.ready = all.iter().map(|it| it.chunk.clone()).collect();
        state.unsent = state.ready.len();
        (state.in_flight_wire_bytes, state.moved_ns) = (0, now_ns);
        state.flow.resume(now_ns);
    }

    /// Waits until all lanes have ended and every chunk is in a channel's queue. Returns each lane's number of chunks.
    pub async fn drained(&self) -> Vec<u64> {
        self.wait(&self.drained, |state| {
            let is_drained = state.unsent == 0 && state.lanes.iter().all(|lane| lane.ended);
            is_drained.then(|| state.lanes.iter().map(Lane::count).collect())
        })
        .await
    }

    pub fn set_phase(&self, phase: Phase) {
        self.state().flow.phase = phase;
        self.has_room.notify_waiters();
    }

    /// The measurements, and the bytes in flight on the link.
    pub(super) fn flow(&self) -> (Flow, u64) {
        let state = self.state();
        (state.flow, state.in_flight_wire_bytes)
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
    /// The size of the lane's next chunk, if it may be read now.
    fn room(&self, lane: u16) -> Option<usize> {
        let waiting = self.lanes[usize::from(lane)].chunks.len() as u64;
        // The hypervisor may stop reading one lane until another catches up, so each lane can always send one chunk.
        let fits = waiting == 0
            || (waiting < LANE_CHUNKS_MAX && self.unacknowledged_bytes < self.flow.window_bytes());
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
        self.unsent += 1;
        self.ready.push_back(chunk.clone());
        let chunks = &mut self.lanes[usize::from(lane)].chunks;
        chunks.push_back(Unacknowledged {
            chunk,
            read_ns: now_ns,
            wire_bytes: 0,
        });
    }
}
