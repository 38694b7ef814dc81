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
use super::handshake::{Greeted, printable};
use crate::frame::read_payload;
use crate::wire::{Fields, chunk, magic, state};

/// Heads of replies are read so many bytes at a time.
const BUFFER_BYTES: usize = 64 << 10;

/// The longest error: a text, whose length has 16 bits, and some numbers.
const ERROR_BYTES_MAX: u32 = (64 << 10) + 64;

/// The longest list of extents that a server should send, in bytes.
const STATUS_BYTES_MAX: u32 = 4 + (8 << 20);

/// Of such a list so many are kept: whoever wants more asks again.
const EXTENTS_MAX: usize = 8192;

/// What a call waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Asked {
    Nothing,
    Data { offset: u64, length: u32 },
    Extents { length: u32 },
}

impl Asked {
    /// How much memory the reply takes.
    pub(super) fn bytes(self) -> u32 {
        match self {
            Asked::Data { length, .. } => length,
            Asked::Nothing | Asked::Extents { .. } => 0,
        }
    }
}

/// What it gets.
#[derive(Debug)]
pub(super) enum Reply {
    Done,
    Data(Bytes),
    Extents(Vec<Extent>),
}

/// What a call holds of the bounds until its reply is there.
pub(super) type Held = (OwnedSemaphorePermit, OwnedSemaphorePermit);

/// A call without its whole reply.
#[derive(Debug)]
struct Call {
    asked: Asked,
    begun: Instant,
    reply: oneshot::Sender<Result<Reply, NbdError>>,
    arrived: Arrived,
    /// The first error chunk: others may follow it.
    refused: Option<NbdError>,
    _held: Held,
}

/// What has come of a reply.
#[derive(Debug)]
enum Arrived {
    Nothing,
    /// All of it at once, as it mostly is.
    Whole(Bytes),
    /// Pieces in any order, and how many bytes they are together.
    Pieces(BytesMut, u64),
    Extents(Vec<Extent>),
}

/// The calls of a connection that have no reply yet, the oldest first.
#[derive(Debug, Default)]
pub(super) struct Open(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    calls: BTreeMap<u64, Call>,
    last_cookie: u64,
    /// Why there will be no more.
    ended: Option<Arc<str>>,
}

impl Open {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0
            .lock()
            .unwrap_or_else(|poisoned| poisoned.into_inner())
    }

    /// Notes a call that is about to be sent; answers its cookie.
    pub(super) fn begin(
        &self,
        asked: Asked,
        reply: oneshot::Sender<Result<Reply, NbdError>>,
        held: Held,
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
            arrived: Arrived::Nothing,
            refused: None,
            _held: held,
        };
        state.calls.insert(cookie, call);
        Ok(cookie)
    }

    /// Ends all calls, and every later one.
    pub(super) fn end(&self, why: &str) {
        let mut state = self.state();
        state.ended.get_or_insert_with(|| why.into());
        // Whoever waits is told by the end of its channel.
        state.calls.clear();
    }

    /// Why there is no answer.
    pub(super) fn lost(&self) -> NbdError {
        let why = self.state().ended.clone();
        NbdError::Lost {
            why: why.unwrap_or_else(|| "it was closed".into()),
        }
    }

    /// Returns when a call has waited for so long.
    pub(super) async fn too_late(&self, timeout: Duration) {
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

    fn asked(&self, cookie: u64) -> io::Result<Asked> {
        let state = self.state();
        let call = state.calls.get(&cookie);
        call.map(|call| call.asked)
            .ok_or_else(|| nonsense("reply to an unknown request"))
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
            // Ended meanwhile.
            return Ok(());
        };
        add(call)?;
        if is_last && let Some(call) = state.calls.remove(&cookie) {
            let result = match call.refused {
                Some(error) => Err(error),
                None => Ok(complete(call.asked, call.arrived)?),
            };
            // Whoever asked may have lost interest.
            let _ = call.reply.send(result);
        }
        Ok(())
    }
}

fn complete(asked: Asked, arrived: Arrived) -> io::Result<Reply> {
    match (asked, arrived) {
        (Asked::Nothing, Arrived::Nothing) => Ok(Reply::Done),
        (Asked::Data { .. }, Arrived::Whole(data)) => Ok(Reply::Data(data)),
        // Pieces must not overlap: were some to, and others missing, the sum could still be right. But who sends that could
        // as well send other data.
        (Asked::Data { length, .. }, Arrived::Pieces(data, sum)) if sum == u64::from(length) => {
            Ok(Reply::Data(data.freeze()))
        }
        (Asked::Extents { .. }, Arrived::Extents(extents)) => Ok(Reply::Extents(extents)),
        _ => Err(nonsense("incomplete reply")),
    }
}

fn nonsense(why: &'static str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, why)
}

fn refusal(code: u32, why: String) -> NbdError {
    NbdError::Refused { code, why }
}

/// Reads replies until the stream ends or makes no sense; returns why.
pub(super) async fn read(
    reader: impl AsyncRead + Unpin,
    open: &Open,
    greeted: &Greeted,
) -> io::Error {
    let mut reader = BufReader::with_capacity(BUFFER_BYTES, reader);
    loop {
        if let Err(error) = read_one(&mut reader, open, greeted).await {
            return error;
        }
    }
}

async fn read_one(
    reader: &mut (impl AsyncRead + Unpin),
    open: &Open,
    greeted: &Greeted,
) -> io::Result<()> {
    match reader.read_u32().await? {
        magic::SIMPLE_REPLY => {
            let (error, cookie) = (reader.read_u32().await?, reader.read_u64().await?);
            let asked = open.asked(cookie)?;
            let data = match asked {
                _ if error != 0 => Bytes::new(),
                Asked::Nothing => Bytes::new(),
                Asked::Data { length, .. } if !greeted.structured => {
                    read_payload(reader, length).await?
                }
                _ => return Err(nonsense("wrong reply type")),
            };
            open.arrived(cookie, true, |call| {
                if error != 0 {
                    call.refused = Some(refusal(error, String::new()));
                } else if asked != Asked::Nothing {
                    call.arrived = Arrived::Whole(data);
                }
                Ok(())
            })
        }
        magic::CHUNK if greeted.structured => {
            let (flags, kind) = (reader.read_u16().await?, reader.read_u16().await?);
            let (cookie, length) = (reader.read_u64().await?, reader.read_u32().await?);
            let asked = open.asked(cookie)?;
            let is_last = flags & chunk::DONE != 0;
            let part = read_chunk(reader, kind, length, asked, greeted.allocation_id).await?;
            open.arrived(cookie, is_last, |call| part.add_to(call))
        }
        _ => Err(nonsense("invalid reply magic")),
    }
}

/// What a chunk says.
enum Part {
    Nothing,
    /// Data, or zeroes, from there on within the reply.
    Data(u64, Bytes),
    Zeroes(u64, u64),
    Extents(Vec<Extent>),
    Refused(NbdError),
}

async fn read_chunk(
    reader: &mut (impl AsyncRead + Unpin),
    kind: u16,
    length: u32,
    asked: Asked,
    allocation_id: Option<u32>,
) -> io::Result<Part> {
    // Where a piece begins within what was asked for; it must fit there.
    let place = |from: u64, bytes: u32| match asked {
        Asked::Data { offset, length } => from
            .checked_sub(offset)
            .filter(|at| bytes > 0 && at + u64::from(bytes) <= length.into())
            .ok_or_else(|| nonsense("unrequested data")),
        _ => Err(nonsense("unrequested data")),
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
        (chunk::BLOCK_STATUS, Asked::Extents { length: asked })
            if (12..=STATUS_BYTES_MAX).contains(&length) && length % 8 == 4 =>
        {
            let list = read_payload(reader, length).await?;
            let mut fields = Fields(&list);
            if fields.u32() != allocation_id {
                return Err(nonsense("metadata context that was not negotiated"));
            }
            extents(fields, asked)
                .map(Part::Extents)
                .ok_or_else(|| nonsense("empty extent"))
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
                _ => Err(nonsense("malformed error chunk")),
            }
        }
        _ => Err(nonsense("invalid chunk")),
    }
}

/// Neighbours that are alike become one; the last one may reach beyond the range.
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
        let Asked::Data { length, .. } = call.asked else {
            match self {
                Part::Extents(extents) => call.arrived = Arrived::Extents(extents),
                Part::Refused(error) => drop(call.refused.get_or_insert(error)),
                Part::Nothing | Part::Data(..) | Part::Zeroes(..) => {}
            }
            return Ok(());
        };
        let (at, bytes, data) = match self {
            Part::Data(0, data) if data.len() == length as usize => {
                call.arrived = Arrived::Whole(data);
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
        if let Arrived::Nothing = call.arrived {
            call.arrived = Arrived::Pieces(BytesMut::zeroed(length as usize), 0);
        }
        match &mut call.arrived {
            Arrived::Pieces(whole, sum) if *sum + bytes as u64 <= length.into() => {
                *sum += bytes as u64;
                if let Some(data) = data {
                    whole[at..at + bytes].copy_from_slice(&data);
                }
                Ok(())
            }
            _ => Err(nonsense("more data than requested")),
        }
    }
}
