//! Encodes and decodes the payloads that carry a hypervisor's stream.
//!
//! A hypervisor such as QEMU serializes the VM into byte streams (*lanes*), which the source cuts into numbered
//! *chunks*. The destination validates each lane number and length before it uses them.

use super::payload::malformed;
use super::{Frame, Kind, Reader};
use crate::error::FrameError;
use crate::options::{LANES_MAX, StreamLayout};

/// The most data in a chunk. Every stage handles a chunk while it is in the CPU's cache.
pub const CHUNK_BYTES_MAX: usize = 256 << 10;
/// The most bytes of a hypervisor's header.
pub const STREAM_HEADER_BYTES_MAX: usize = 64 << 10;

/// The start of a *Chunk* payload. The data follows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ChunkPrefix {
    pub lane: u16,
    /// Whether the data is compressed with zstd.
    pub compressed: bool,
    /// The length of the uncompressed data.
    pub length: u32,
    /// The chunk's position in its lane, from 0.
    pub number: u64,
}

impl ChunkPrefix {
    pub const BYTES: usize = 16;

    pub fn encode(&self) -> [u8; Self::BYTES] {
        let mut out = [0; Self::BYTES];
        out[..2].copy_from_slice(&self.lane.to_le_bytes());
        out[2] = self.compressed.into();
        out[4..8].copy_from_slice(&self.length.to_le_bytes());
        out[8..].copy_from_slice(&self.number.to_le_bytes());
        out
    }

    /// Returns the prefix and the data.
    pub fn decode(payload: &[u8]) -> Result<(ChunkPrefix, &[u8]), FrameError> {
        let mut reader = Reader::new(Kind::Chunk.label(), payload);
        let (lane, flags) = (reader.u16()?, reader.u16()?);
        let prefix = ChunkPrefix {
            lane,
            compressed: flags == 1,
            length: reader.u32()?,
            number: reader.u64()?,
        };
        if flags > 1 || lane >= LANES_MAX {
            return Err(malformed(Kind::Chunk, "invalid lane or flags"));
        }
        let length = prefix.length as usize;
        let has_its_length = prefix.compressed || reader.rest.len() == length;
        if !(1..=CHUNK_BYTES_MAX).contains(&length) || !has_its_length {
            return Err(malformed(Kind::Chunk, "invalid length"));
        }
        Ok((prefix, reader.rest))
    }
}

/// The information that the destination needs to prepare its hypervisor.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StreamOpen {
    pub layout: StreamLayout,
    pub header: Vec<u8>,
}

impl StreamOpen {
    pub fn encode(&self) -> Frame {
        let fields = [self.layout.lanes, self.layout.post_copy.into()].map(u16::to_le_bytes);
        let payload = [fields.as_flattened(), &self.header].concat();
        Frame::new(Kind::StreamOpen, &payload)
    }

    pub fn decode(payload: &[u8]) -> Result<StreamOpen, FrameError> {
        let mut reader = Reader::new(Kind::StreamOpen.label(), payload);
        let (lanes, flags) = (reader.u16()?, reader.u16()?);
        if !(1..=LANES_MAX).contains(&lanes) || flags > 1 {
            return Err(malformed(Kind::StreamOpen, "invalid lanes or flags"));
        }
        let post_copy = flags == 1;
        Ok(StreamOpen {
            layout: StreamLayout { lanes, post_copy },
            header: reader.rest.to_vec(),
        })
    }
}

/// Marks the end of the stream, or its switch to post-copy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StreamEnd {
    /// Each lane has this many chunks, and all were sent.
    Complete(Vec<u64>),
    /// About this many bytes follow in post-copy.
    Follows { remaining_bytes: u64 },
}

impl StreamEnd {
    pub fn encode(&self) -> Frame {
        let numbers = match self {
            StreamEnd::Complete(counts) => [&[0], &counts[..]].concat(),
            StreamEnd::Follows { remaining_bytes } => vec![1, *remaining_bytes],
        };
        encode_numbers(Kind::StreamEnd, &numbers)
    }

    pub fn decode(payload: &[u8]) -> Result<StreamEnd, FrameError> {
        match decode_numbers(Kind::StreamEnd, payload)?[..] {
            [0, ref counts @ ..] => Ok(StreamEnd::Complete(counts.to_vec())),
            [1, remaining_bytes] => Ok(StreamEnd::Follows { remaining_bytes }),
            _ => Err(malformed(Kind::StreamEnd, "invalid field values")),
        }
    }
}

/// A frame that consists of numbers. Those of a *ChunkAck* count each lane's delivered chunks.
pub fn encode_numbers(kind: Kind, numbers: &[u64]) -> Frame {
    let bytes = numbers.iter().flat_map(|number| number.to_le_bytes());
    Frame::new(kind, &bytes.collect::<Vec<u8>>())
}

pub fn decode_numbers(kind: Kind, payload: &[u8]) -> Result<Vec<u64>, FrameError> {
    let mut reader = Reader::new(kind.label(), payload);
    (0..payload.len().div_ceil(8))
        .map(|_| reader.u64())
        .collect()
}
