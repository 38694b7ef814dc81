//! Decodes the server's replies and matches them to requests (`doc/proto.md`, "Simple reply message", "Structured reply chunk message").

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use storage_disk::disk::Extent;
use tokio::io::{AsyncRead, AsyncReadExt, BufReader};
use tokio::sync::{OwnedSemaphorePermit, oneshot};
use tokio::time::Instant;

use super::NbdError;
use super::handshake::{ExportInfo, printable};
use crate::frame::read_payload;
use crate::wire::{Fields, chunk, magic, state};

/// The size of the buffer for reply headers.
const BUFFER_BYTES: usize = 64 << 10;

/// The largest error chunk: a message with a 16-bit length, and a few fixed fields.
const ERROR_BYTES_MAX: u32 = (64 << 10) + 64;

/// The longest list of extents that a server should send, in bytes.
const STATUS_BYTES_MAX: u32 = 4 + (8 << 20);

/// The limit on extents kept from one reply. The caller requests the rest again.
const EXTENTS_MAX: usize = 8192;

/// The kind of reply that a call expects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Expected {
    Nothing,
    Data { offset: u64, length: u32 },
    Extents { length: u32 },
}

impl Expected {
    /// Returns the memory that the reply needs.
    pub(super) fn bytes(self) -> u32 {
        match self {
            Expected::Data { length, .. } => length,
            Expected::Nothing | Expected::Extents { .. } => 0,
        }
    }
}

#[derive(Debug)]
pub(super) enum Reply {
    Done,
    Data(Bytes),
    Extents(Vec<Extent>),
}

/// A call's share of the limits on calls and payloads, held until its reply arrives.
pub(super) type Permits = (OwnedSemaphorePermit, OwnedSemaphorePermit);

/// A call whose reply is incomplete.
#[derive(Debug)]
struct Call {
    asked: Expected,
    begun: Instant,
    reply: oneshot::Sender<Result<Reply, NbdError>>,
    arrived: Received,
    /// The first error chunk: others may follow it.
    refused: Option<NbdError>,
    _held: Permits,
}

/// The part of a reply that has arrived.
#[derive(Debug)]
enum Received {
    Nothing,
    /// All data in one piece, which is the common case.
    Complete(Bytes),
    /// A buffer for pieces in any order, and their total size.
    Pieces(BytesMut, u64),
    Extents(Vec<Extent>),
}

/// The calls of a connection that have no reply yet, the oldest first.
#[derive(Debug, Default)]
pub(super) struct PendingCalls(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    calls: BTreeMap<u64, Call>,
    last_cookie: u64,
    /// The reason why the connection ended.
    ended: Option<Arc<str>>,
}

impl PendingCalls {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0
            .lock()
            .unwrap_or_else(|poisoned| poisoned.into_inner())
    }

    /// Registers a call that is about to be sent, and returns its cookie.
    pub(super) fn begin(
        &self,
        asked: Expected,
        reply: oneshot::Sender<Result<Reply, NbdError>>,
        held: Permits,
    ) -> Result<u64, NbdError> {
        let mut state = self.state();
        if let Some(why) = &state.ended {
            return Err(NbdError::Lost { why: why.clone() });
        }
        state.last_cookie += 1;
        let cookie = state.last_cookie;
        let call = Call {
            asked,
            begun: Instant::now(),
            reply,
            arrived: Received::Nothing,
            refused: None,
            _held: held,
        };
        state.calls.insert(cookie, call);
        Ok(cookie)
    }

    /// Fails all pending and future calls.
    pub(super) fn end(&self, why: &str) {
        let mut state = self.state();
        state.ended.get_or_insert_with(|| why.into());
        // Dropping the senders wakes the callers.
        state.calls.clear();
    }

    /// Returns the error for a call on a closed connection.
    pub(super) fn lost(&self) -> NbdError {
        let why = self.state().ended.clone();
        NbdError::Lost {
            why: why.unwrap_or_else(|| "it was closed".into()),
        }
    }

    /// Waits until a call has been pending for `timeout`.
    pub(super) async fn until_timeout(&self, timeout: Duration) {
        loop {
            let oldest = self
                .state()
                .calls
                .first_key_value()
                .map(|(_, call)| call.begun);
            let now = Instant::now();
            let until = oldest.unwrap_or(now) + timeout;
            if until <= now {
                return;
            }
            tokio::time::sleep_until(until).await;
        }
    }

    fn asked(&self, cookie: u64) -> io::Result<Expected> {
        let state = self.state();
        let call = state.calls.get(&cookie);
        call.map(|call| call.asked)
            .ok_or_else(|| protocol_error("reply to an unknown request"))
    }

    /// Adds a part to a reply, and hands the reply over when it is complete.
    fn arrived(
        &self,
        cookie: u64,
        is_last: bool,
        add: impl FnOnce(&mut Call) -> io::Result<()>,
    ) -> io::Result<()> {
        let mut state = self.state();
        let Some(call) = state.calls.get_mut(&cookie) else {
            // The connection ended meanwhile.
            return Ok(());
        };
        add(call)?;
        if is_last && let Some(call) = state.calls.remove(&cookie) {
            let result = match call.refused {
                Some(error) => Err(error),
                None => Ok(complete(call.asked, call.arrived)?),
            };
            // The caller may have dropped its future.
            let _ = call.reply.send(result);
        }
        Ok(())
    }
}

fn complete(asked: Expected, arrived: Received) -> io::Result<Reply> {
    match (asked, arrived) {
        (Expected::Nothing, Received::Nothing) => Ok(Reply::Done),
        (Expected::Data { .. }, Received::Complete(data)) => Ok(Reply::Data(data)),
        // The sum does not detect overlaps that are offset by gaps. That is acceptable, because such a server could
        // equally send wrong data.
        (Expected::Data { length, .. }, Received::Pieces(data, sum))
            if sum == u64::from(length) =>
        {
            Ok(Reply::Data(data.freeze()))
        }
        (Expected::Extents { .. }, Received::Extents(extents)) => Ok(Reply::Extents(extents)),
        _ => Err(protocol_error("incomplete reply")),
    }
}

fn protocol_error(why: &'static str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, why)
}

fn refusal(code: u32, why: String) -> NbdError {
    NbdError::Refused { code, why }
}

/// Reads replies until the stream ends or violates the protocol, and returns that error.
pub(super) async fn read(
    reader: impl AsyncRead + Unpin,
    open: &PendingCalls,
    negotiated: &ExportInfo,
) -> io::Error {
    let mut reader = BufReader::with_capacity(BUFFER_BYTES, reader);
    loop {
        if let Err(error) = read_one(&mut reader, open, negotiated).await {
            return error;
        }
    }
}

async fn read_one(
    reader: &mut (impl AsyncRead + Unpin),
    open: &PendingCalls,
    negotiated: &ExportInfo,
) -> io::Result<()> {
    match reader.read_u32().await? {
        magic::SIMPLE_REPLY => {
            let (error, cookie) = (reader.read_u32().await?, reader.read_u64().await?);
            let asked = open.asked(cookie)?;
            let data = match asked {
                _ if error != 0 => Bytes::new(),
                Expected::Nothing => Bytes::new(),
                Expected::Data { length, .. } if !negotiated.structured => {
                    read_payload(reader, length).await?
                }
                _ => return Err(protocol_error("wrong reply type")),
            };
            open.arrived(cookie, true, |call| {
                if error != 0 {
                    call.refused = Some(refusal(error, String::new()));
                } else if asked != Expected::Nothing {
                    call.arrived = Received::Complete(data);
                }
                Ok(())
            })
        }
        magic::CHUNK if negotiated.structured => {
            let (flags, kind) = (reader.read_u16().await?, reader.read_u16().await?);
            let (cookie, length) = (reader.read_u64().await?, reader.read_u32().await?);
            let asked = open.asked(cookie)?;
            let is_last = flags & chunk::DONE != 0;
            let part = read_chunk(reader, kind, length, asked, negotiated.allocation_id).await?;
            open.arrived(cookie, is_last, |call| part.add_to(call))
        }
        _ => Err(protocol_error("invalid reply magic")),
    }
}

/// The contents of one chunk.
enum Part {
    Nothing,
    /// Data at an offset within the requested range.
    Data(u64, Bytes),
    Zeroes(u64, u64),
    Extents(Vec<Extent>),
    Refused(NbdError),
}

async fn read_chunk(
    reader: &mut (impl AsyncRead + Unpin),
    kind: u16,
    length: u32,
    asked: Expected,
    allocation_id: Option<u32>,
) -> io::Result<Part> {
    // Returns a piece's offset within the requested range, which it must not exceed.
    let place = |from: u64, bytes: u32| match asked {
        Expected::Data { offset, length } => from
            .checked_sub(offset)
            .filter(|at| bytes > 0 && at.saturating_add(bytes.into()) <= u64::from(length))
            .ok_or_else(|| protocol_error("unrequested data")),
        _ => Err(protocol_error("unrequested data")),
    };
    match (kind, asked) {
        (chunk::NONE, _) if length == 0 => Ok(Part::Nothing),
        (chunk::DATA, _) if length > 8 => {
            let at = place(reader.read_u64().await?, length - 8)?;
            Ok(Part::Data(at, read_payload(reader, length - 8).await?))
        }
        (chunk::HOLE, _) if length == 12 => {
            let (from, bytes) = (reader.read_u64().await?, reader.read_u32().await?);
            Ok(Part::Zeroes(place(from, bytes)?, bytes.into()))
        }
        (chunk::BLOCK_STATUS, Expected::Extents { length: asked })
            if (12..=STATUS_BYTES_MAX).contains(&length) && length % 8 == 4 =>
        {
            let list = read_payload(reader, length).await?;
            let mut fields = Fields(&list);
            if fields.u32() != allocation_id {
                return Err(protocol_error("metadata context that was not negotiated"));
            }
            extents(fields, asked)
                .map(Part::Extents)
                .ok_or_else(|| protocol_error("empty extent"))
        }
        (kind, _) if kind >= chunk::ERROR && (6..=ERROR_BYTES_MAX).contains(&length) => {
            let error = read_payload(reader, length).await?;
            let mut fields = Fields(&error);
            let (code, text) = (fields.u32(), fields.u16());
            let text = text.and_then(|text| fields.0.get(..text.into()));
            match (code, text) {
                (Some(code), Some(text)) if code != 0 => {
                    Ok(Part::Refused(refusal(code, printable(text))))
                }
                _ => Err(protocol_error("malformed error chunk")),
            }
        }
        _ => Err(protocol_error("invalid chunk")),
    }
}

/// Decodes extents, merging equal neighbours and clipping the last one to the range.
fn extents(mut fields: Fields<'_>, asked: u32) -> Option<Vec<Extent>> {
    let mut extents: Vec<Extent> = Vec::new();
    let mut left = u64::from(asked);
    while left > 0 && extents.len() < EXTENTS_MAX && !fields.0.is_empty() {
        let (length, flags) = (u64::from(fields.u32()?), fields.u32()?);
        if length == 0 {
            return None;
        }
        let length = length.min(left);
        left -= length;
        let zeroes = flags & state::ZERO != 0;
        match extents.last_mut() {
            Some(last) if last.zeroes == zeroes => last.length += length,
            _ => extents.push(Extent { length, zeroes }),
        }
    }
    Some(extents)
}

impl Part {
    fn add_to(self, call: &mut Call) -> io::Result<()> {
        let Expected::Data { length, .. } = call.asked else {
            match self {
                Part::Extents(extents) => call.arrived = Received::Extents(extents),
                Part::Refused(error) => drop(call.refused.get_or_insert(error)),
                Part::Nothing | Part::Data(..) | Part::Zeroes(..) => {}
            }
            return Ok(());
        };
        let (at, bytes, data) = match self {
            Part::Data(0, data) if data.len() == length as usize => {
                call.arrived = Received::Complete(data);
                return Ok(());
            }
            Part::Data(at, data) => (at as usize, data.len(), Some(data)),
            Part::Zeroes(at, bytes) => (at as usize, bytes as usize, None),
            Part::Refused(error) => {
                call.refused.get_or_insert(error);
                return Ok(());
            }
            Part::Nothing | Part::Extents(_) => return Ok(()),
        };
        if let Received::Nothing = call.arrived {
            call.arrived = Received::Pieces(BytesMut::zeroed(length as usize), 0);
        }
        match &mut call.arrived {
            Received::Pieces(whole, sum) if *sum + bytes as u64 <= length.into() => {
                *sum += bytes as u64;
                if let Some(data) = data {
                    whole[at..at + bytes].copy_from_slice(&data);
                }
                Ok(())
            }
            _ => Err(protocol_error("more data than requested")),
        }
    }
}
