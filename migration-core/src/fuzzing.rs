//! Exposes the destination's frame handling to the fuzz targets, without sockets. Not for other use.
//!
//! No input may cause a panic or a write outside guest memory. A *channel* is one of a migration's parallel
//! connections.

use std::sync::Arc;
use std::time::Duration;

use crate::capabilities::Capabilities;
use crate::error::{FrameError, ReceiveError};
use crate::frame::{HEADER_BYTES, Header, Hello, Kind, MAGIC};
use crate::machine::MemorySink;
use crate::net::BoxStream;
use crate::receive::{Intake, Shared};
use crate::wire::{WireError, split};
use xxhash_rust::xxh3::xxh3_64;

/// A read timeout that in-memory input never reaches.
const SILENCE_MAX: Duration = Duration::from_secs(60);

/// The channels of one migration, as if each had already presented a valid ticket.
pub struct Receiver<S> {
    channels: Vec<Intake<S>>,
}

impl<S: MemorySink> Receiver<S> {
    pub fn new(sink: Arc<S>, channels: u16) -> Receiver<S> {
        let shared = Arc::new(Shared::new(sink.regions()));
        let intake =
            |channel| Intake::new(Arc::clone(&sink), Arc::clone(&shared), channel, channels);
        Receiver {
            channels: (0..channels).map(intake).collect(),
        }
    }

    /// Handles one complete frame on `channel`, and ignores its sequence number.
    pub fn take(&mut self, channel: u16, frame: &[u8]) -> Result<(), ReceiveError> {
        let bad = |source| ReceiveError::Protocol { channel, source };
        let short = FrameError::Malformed {
            kind: "header",
            what: "too short",
        };
        let (header, payload) = frame.split_first_chunk().ok_or(bad(short))?;
        let header = Header::decode(header).map_err(bad)?;
        match self.channels.get_mut(usize::from(channel)) {
            Some(intake) => intake.take(&header, payload).map(|_| ()),
            None => Ok(()),
        }
    }

    /// Handles the frames that follow admission, until one is invalid. The end of the stream is an error too.
    pub async fn listen(&mut self, channel: u16, stream: BoxStream) -> Result<(), ReceiveError> {
        let (mut reader, _writer) = split(stream, SILENCE_MAX);
        let mut buffer = Vec::new();
        let Some(intake) = self.channels.get_mut(usize::from(channel)) else {
            return Ok(());
        };
        loop {
            let header = reader
                .next(&mut buffer)
                .await
                .map_err(|error| error.at_destination(channel))?;
            intake.take(&header, &buffer[..header.length as usize])?;
        }
    }
}

/// Parses a connection's first frame. Returns its channel, the number of channels and the negotiated version.
pub async fn introduce(stream: BoxStream) -> Result<(u16, u16, u16), ReceiveError> {
    let (mut reader, _writer) = split(stream, SILENCE_MAX);
    let hello = match reader.expect(Kind::Hello).await {
        Ok(payload) => Hello::decode(&payload).map_err(WireError::Frame),
        Err(Ok(reason)) => return Err(ReceiveError::Source(reason)),
        Err(Err(error)) => Err(error),
    };
    let hello = hello.map_err(|error| error.at_destination(0))?;
    let agreed = hello
        .agree(Capabilities::OURS)
        .map_err(|error| WireError::Frame(error).at_destination(0))?;
    Ok((hello.channel, hello.channels, agreed.version))
}

/// Builds a frame with correct checksums, even for an unknown kind or an oversized payload.
pub fn seal(kind: u8, sequence: u32, payload: &[u8]) -> Vec<u8> {
    let mut frame = Vec::with_capacity(HEADER_BYTES + payload.len());
    frame.extend_from_slice(&MAGIC.to_le_bytes());
    frame.extend_from_slice(&[kind, 0, 0, 0]);
    frame.extend_from_slice(&(payload.len() as u32).to_le_bytes());
    frame.extend_from_slice(&sequence.to_le_bytes());
    frame.extend_from_slice(&xxh3_64(payload).to_le_bytes());
    let sum = xxh3_64(&frame);
    frame.extend_from_slice(&sum.to_le_bytes());
    frame.extend_from_slice(payload);
    frame
}
