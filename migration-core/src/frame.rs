//! The frames of the migration stream: a checksummed header, a checksummed payload, and the limits of each kind.
//!
//! Both sides use these frames on each of a migration's parallel connections (*channels*). [`Kind`] lists them.
//!
//! ```text
//!  0       4     5      6        8         12         16            24            32
//!  +-------+-----+------+--------+---------+----------+-------------+-------------+---------
//!  | magic | kind| zero |  zero  | length  | sequence | payload sum | header sum  | payload
//!  +-------+-----+------+--------+---------+----------+-------------+-------------+---------
//! ```
//!
//! All numbers are little-endian. The checksums are xxh3-64; the header's covers its first 24 bytes, so a corrupted length is never
//! used. The sequence number counts the frames in one direction of one channel. The header is the same in all protocol versions.
//! The payloads are negotiated in *Hello* and *Accepted*, which only ever grow at their end.

mod chunks;
mod disks;
mod pages;
mod payload;
mod remaining;
mod totals;

pub use chunks::{
    CHUNK_BYTES_MAX, ChunkPrefix, STREAM_HEADER_BYTES_MAX, StreamEnd, StreamOpen, decode_numbers,
    encode_numbers,
};
pub use disks::{Blank, Blocks, Disks, flush_number, numbered};
pub use pages::{BatchBuilder, PageRun, decode_pages, decode_zero, encode_zero, push_run};
pub use payload::{
    DeviceStateChunk, Hello, Offer, RoundMark, Setup, accepted, decode_accepted, decode_error,
    encode_error,
};
pub use remaining::RemainingPages;
pub use totals::{ChannelTotals, Final};

use crate::error::FrameError;
use crate::options::LANES_MAX;
use crate::pages::PAGE_SIZE;
use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

pub const HEADER_BYTES: usize = 32;
/// "BTNM", as the first four bytes of every frame.
pub const MAGIC: u32 = u32::from_le_bytes(*b"BTNM");
/// The oldest version this side understands; a release accepts its own and the one before.
pub const VERSION_MIN: u16 = 1;
/// The newest version this side understands.
pub const VERSION_MAX: u16 = 1;

/// The most pages per batch: 1 MiB. That makes the frame overhead negligible, without delaying a heartbeat or *Quiet*.
pub const BATCH_PAGES_MAX: usize = 256;
/// The most runs of consecutive pages per frame.
pub const RUNS_MAX: usize = 4096;
/// The encoded size of a run: region, count and first page.
pub const RUN_BYTES: usize = 16;
/// The most memory regions. Real VMs have only a few.
pub const REGIONS_MAX: usize = 64;
pub const DEVICE_STATE_CHUNK_BYTES: usize = 256 << 10;
/// The largest device state. A vCPU needs about 11 KiB.
pub const DEVICE_STATE_BYTES_MAX: usize = 64 << 20;
/// The longest message in an *Error*. Longer ones are truncated.
pub const REASON_BYTES_MAX: usize = 1024;
/// The most files in a storage migration: 32 disks with 128 snapshots each.
pub const DISKS_MAX: usize = 32 * 129;
/// The most disk data per frame.
pub const BLOCKS_BYTES_MAX: usize = 1 << 20;
/// The most hypervisor stream data per frame.
pub const STREAM_BYTES_MAX: usize = 1 << 20;
/// The longest payload of any kind.
pub const PAYLOAD_BYTES_MAX: usize = BATCH_PAGES_MAX * PAGE_SIZE + RUNS_MAX * RUN_BYTES + 4;

macro_rules! kinds {
    ($($(#[$doc:meta])* $name:ident = $number:literal, $label:literal, $limit:expr;)*) => {
        /// The type of a frame.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Kind { $($(#[$doc])* $name = $number,)* }

        impl Kind {
            #[cfg(test)]
            pub const ALL: &'static [Kind] = &[$(Kind::$name,)*];

            fn from_number(kind: u8) -> Result<Kind, FrameError> {
                match kind { $($number => Ok(Kind::$name),)* _ => Err(FrameError::UnknownKind { kind }) }
            }

            /// Returns the name for messages.
            pub fn label(self) -> &'static str {
                match self { $(Kind::$name => $label,)* }
            }

            /// Returns the maximum payload length.
            pub fn limit(self) -> usize {
                match self { $(Kind::$name => $limit,)* }
            }
        }
    };
}

kinds! {
    /// Opens a channel: versions, role, channel, migration, ticket and capabilities. Trailing bytes are ignored, so
    /// that newer releases can extend it.
    Hello = 1, "Hello", 128;
    /// The source's memory layout.
    Setup = 2, "Setup", 8 + REGIONS_MAX * 16;
    /// Page contents, followed by the runs that locate them.
    Pages = 3, "Pages", PAYLOAD_BYTES_MAX;
    /// Runs of pages that are zero.
    Zero = 4, "Zero", 4 + RUNS_MAX * RUN_BYTES;
    /// All frames of a round on this channel have been sent.
    RoundEnd = 5, "RoundEnd", 8;
    /// The source's promise not to resume the VM unless the Raft log aborts the migration.
    Quiet = 6, "Quiet", 16;
    /// A piece of the device state.
    DeviceState = 7, "DeviceState", 16 + DEVICE_STATE_CHUNK_BYTES;
    /// The counts and checksums that the received data must match.
    Final = 8, "Final", 72 + crate::options::CHANNELS_MAX as usize * 32;
    /// Keeps an idle connection alive. Both directions.
    Heartbeat = 9, "Heartbeat", 0;
    /// A compressed *Pages* payload: its length, then zstd data.
    Packed = 10, "Packed", PAYLOAD_BYTES_MAX;
    /// The source is closing its connections and will reconnect. A source that closes without this has probably died.
    Away = 11, "Away", 0;
    /// A compressed *Pages* payload with delta-encoded pages: its length, its checksum, the bitmap of deltas, then zstd
    /// data.
    Changes = 12, "Changes", PAYLOAD_BYTES_MAX;
    /// A part of the bitmap of pages that post-copy must transfer. Both directions.
    Left = 13, "Left", 8 + remaining::LEFT_WORDS_MAX * 8;
    /// A part of a hypervisor's stream, for peers that do not support *Chunk*. The first one is the header.
    Stream = 14, "Stream", STREAM_BYTES_MAX;
    /// Answer to Hello: the negotiated version and capabilities. Trailing bytes are ignored.
    Accepted = 16, "Accepted", 32;
    /// Answer to Setup: the regions fit.
    Ready = 17, "Ready", 0;
    /// Answer to RoundEnd: everything before it is in memory.
    RoundAck = 18, "RoundAck", 8;
    /// Answer to Final: everything verified and loaded.
    Complete = 19, "Complete", 0;
    /// The reason why the sender aborts. Both directions.
    Error = 20, "Error", REASON_BYTES_MAX;
    /// Opens the storage migration connection, instead of *Hello*: migration, ticket and disk sizes.
    Disks = 21, "Disks", 44 + DISKS_MAX * 8;
    /// Disk data at an offset.
    Blocks = 22, "Blocks", 12 + BLOCKS_BYTES_MAX;
    /// A piece of a disk that is zero.
    Blank = 23, "Blank", 20;
    /// Asks the destination to make all earlier disk data durable.
    Flush = 24, "Flush", 8;
    /// Answer to Flush: the data is durable.
    Flushed = 25, "Flushed", 8;
    /// The layout and header of a hypervisor's stream. It is repeated after each reconnection.
    StreamOpen = 26, "StreamOpen", 4 + STREAM_HEADER_BYTES_MAX;
    /// A numbered part of one lane of that stream.
    Chunk = 27, "Chunk", ChunkPrefix::BYTES + CHUNK_BYTES_MAX;
    /// The number of chunks of each lane that the hypervisor has read.
    ChunkAck = 28, "ChunkAck", 8 * LANES_MAX as usize;
    /// The length of each lane, or the switch to post-copy.
    StreamEnd = 29, "StreamEnd", 8 + 8 * LANES_MAX as usize;
    /// A *Chunk* on an authenticated connection. Its checksum covers only its prefix.
    BareChunk = 30, "Chunk", ChunkPrefix::BYTES + CHUNK_BYTES_MAX;
}

impl Kind {
    fn checksum(self, payload: &[u8]) -> u64 {
        match self {
            Kind::BareChunk => xxh3_64(payload.get(..ChunkPrefix::BYTES).unwrap_or(payload)),
            _ => xxh3_64(payload),
        }
    }
}

/// A verified frame header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Header {
    pub kind: Kind,
    /// The payload length in bytes.
    pub length: u32,
    /// The frame's number on its channel.
    pub sequence: u32,
    /// The payload's xxh3-64 checksum.
    pub payload_sum: u64,
}

impl Header {
    /// Encodes the header with its checksum.
    pub fn encode(&self, out: &mut [u8; HEADER_BYTES]) {
        out[0..4].copy_from_slice(&MAGIC.to_le_bytes());
        out[4] = self.kind as u8;
        out[5..8].fill(0);
        out[8..12].copy_from_slice(&self.length.to_le_bytes());
        out[12..16].copy_from_slice(&self.sequence.to_le_bytes());
        out[16..24].copy_from_slice(&self.payload_sum.to_le_bytes());
        let sum = xxh3_64(&out[..24]);
        out[24..32].copy_from_slice(&sum.to_le_bytes());
    }

    /// Decodes a header, and validates its magic number, checksum, kind and length.
    pub fn decode(bytes: &[u8; HEADER_BYTES]) -> Result<Header, FrameError> {
        let mut reader = Reader::new("header", bytes);
        let magic = reader.u32()?;
        if magic != MAGIC {
            return Err(FrameError::Magic { found: magic });
        }
        let [kind, zeros @ ..] = reader.u32()?.to_le_bytes();
        let length = reader.u32()?;
        let sequence = reader.u32()?;
        let payload_sum = reader.u64()?;
        if xxh3_64(&bytes[..24]) != reader.u64()? {
            return Err(FrameError::HeaderChecksum);
        }
        let kind = Kind::from_number(kind)?;
        if zeros != [0; 3] {
            return Err(FrameError::Malformed {
                kind: kind.label(),
                what: "unknown flags",
            });
        }
        if length as usize > kind.limit() {
            return Err(FrameError::TooLong {
                kind: kind.label(),
                length,
                limit: kind.limit() as u32,
            });
        }
        Ok(Header {
            kind,
            length,
            sequence,
            payload_sum,
        })
    }

    /// Checks the payload's length and checksum.
    pub fn verify(&self, payload: &[u8]) -> Result<(), FrameError> {
        if payload.len() == self.length as usize && self.kind.checksum(payload) == self.payload_sum
        {
            Ok(())
        } else {
            Err(FrameError::PayloadChecksum {
                sequence: self.sequence,
            })
        }
    }
}

/// An outgoing frame, with space for its header. The channel's writer assigns the sequence number.
#[derive(Debug)]
pub struct Frame {
    kind: Kind,
    bytes: Vec<u8>,
    payload_sum: u64,
}

impl Frame {
    pub fn new(kind: Kind, payload: &[u8]) -> Frame {
        let mut bytes = Vec::with_capacity(HEADER_BYTES + payload.len());
        bytes.resize(HEADER_BYTES, 0);
        bytes.extend_from_slice(payload);
        Frame::around(kind, bytes)
    }

    /// Wraps a buffer that already starts with space for the header.
    pub fn around(kind: Kind, bytes: Vec<u8>) -> Frame {
        debug_assert!(bytes.len() - HEADER_BYTES <= kind.limit());
        let payload_sum = kind.checksum(&bytes[HEADER_BYTES..]);
        Frame {
            kind,
            bytes,
            payload_sum,
        }
    }

    pub fn kind(&self) -> Kind {
        self.kind
    }

    /// Returns the size including the header.
    pub fn wire_bytes(&self) -> u64 {
        self.bytes.len() as u64
    }

    /// Returns the payload's checksum, which goes into the channel's digest.
    pub fn payload_sum(&self) -> u64 {
        self.payload_sum
    }

    /// Fills in the header, and returns the bytes to send.
    pub fn seal(&mut self, sequence: u32) -> &[u8] {
        let header = Header {
            kind: self.kind,
            length: (self.bytes.len() - HEADER_BYTES) as u32,
            sequence,
            payload_sum: self.payload_sum,
        };
        if let Some(room) = self.bytes.first_chunk_mut() {
            header.encode(room);
        }
        &self.bytes
    }

    /// Returns the buffer for reuse.
    pub fn into_bytes(self) -> Vec<u8> {
        self.bytes
    }
}

/// A frame whose payload is shared, because it may have to be sent again.
#[derive(Debug)]
pub struct SharedFrame {
    pub kind: Kind,
    pub payload: Bytes,
    pub payload_sum: u64,
}

impl SharedFrame {
    pub fn new(kind: Kind, payload: Bytes) -> SharedFrame {
        debug_assert!(payload.len() <= kind.limit());
        SharedFrame {
            kind,
            payload_sum: kind.checksum(&payload),
            payload,
        }
    }

    pub fn wire_bytes(&self) -> u64 {
        (HEADER_BYTES + self.payload.len()) as u64
    }
}

/// Reads fields from a payload. Its errors name the frame kind.
struct Reader<'a> {
    kind: &'static str,
    rest: &'a [u8],
}

impl<'a> Reader<'a> {
    fn new(kind: &'static str, rest: &'a [u8]) -> Reader<'a> {
        Reader { kind, rest }
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], FrameError> {
        let short = FrameError::Malformed {
            kind: self.kind,
            what: "too short",
        };
        let (value, rest) = self.rest.split_first_chunk::<N>().ok_or(short)?;
        self.rest = rest;
        Ok(*value)
    }

    fn u16(&mut self) -> Result<u16, FrameError> {
        self.array().map(u16::from_le_bytes)
    }

    fn u32(&mut self) -> Result<u32, FrameError> {
        self.array().map(u32::from_le_bytes)
    }

    fn u64(&mut self) -> Result<u64, FrameError> {
        self.array().map(u64::from_le_bytes)
    }

    fn end(self) -> Result<(), FrameError> {
        if self.rest.is_empty() {
            Ok(())
        } else {
            Err(FrameError::Malformed {
                kind: self.kind,
                what: "too long",
            })
        }
    }
}

#[cfg(test)]
mod tests;
