//! Turns chunks into frames and back, and compresses them when that is faster.
//!
//! A *chunk* is a numbered piece of a hypervisor's migration stream. Each connection (*channel*) has its own encoder
//! and decoder. The decoder never expands a chunk beyond its declared size, which is limited.

use bytes::Bytes;
use zstd::bulk::{Compressor, Decompressor};

use super::compression_policy::{Choice, CompressionPolicy};
use super::outbox::Chunk;
use crate::capabilities::Capabilities;
use crate::clock::thread_cpu_ns;
use crate::error::FrameError;
use crate::frame::{ChunkPrefix, Kind, SharedFrame};
use crate::options::BandwidthCap;
use crate::socket_options::LinkSample;

/// zstd's fastest level with entropy coding.
const LEVEL: i32 = 1;
/// The part of a chunk that is compressed as a sample. Shorter chunks hold protocol messages, and are sent as they are.
const SAMPLE_BYTES: usize = 16 << 10;

/// Encodes the chunks of one channel.
pub struct Encoder {
    kind: Kind,
    /// `None` if compression is off.
    compression: Option<Box<Compression>>,
}

struct Compression {
    zstd: Compressor<'static>,
    policy: CompressionPolicy,
    /// The bandwidth limit, and the number of channels that share it.
    cap: BandwidthCap,
    channels: u16,
}

impl Encoder {
    /// An encoder for one of `channels` channels, which uses the `agreed` capabilities.
    pub fn new(agreed: Capabilities, cap: BandwidthCap, channels: u16) -> Encoder {
        let kind = match agreed.has(Capabilities::CHUNKS) {
            true if agreed.has(Capabilities::BARE_CHUNKS) => Kind::BareChunk,
            true => Kind::Chunk,
            false => Kind::Stream,
        };
        let compresses = kind != Kind::Stream && agreed.has(Capabilities::PACKED);
        let zstd = compresses.then(|| Compressor::new(LEVEL).ok()).flatten();
        let compression = zstd.map(|zstd| Compression {
            zstd,
            policy: CompressionPolicy::default(),
            cap,
            channels,
        });
        Encoder {
            kind,
            compression: compression.map(Box::new),
        }
    }

    /// Encodes a chunk. `link` samples the connection that will carry it.
    pub fn encode(&mut self, chunk: &Chunk, link: impl FnOnce() -> LinkSample) -> SharedFrame {
        let compression = self.compression.as_mut();
        let payload = match compression.and_then(|it| it.compress_if_faster(chunk, link)) {
            Some(compressed) => compressed,
            None if self.kind == Kind::Stream => chunk.data(),
            None => chunk.payload.clone(),
        };
        SharedFrame::new(self.kind, payload)
    }
}

impl Compression {
    fn compress_if_faster(
        &mut self,
        chunk: &Chunk,
        link: impl FnOnce() -> LinkSample,
    ) -> Option<Bytes> {
        let data = chunk.data();
        if data.len() < SAMPLE_BYTES {
            return None;
        }
        let mut link = link();
        if let cap @ 1.. = self.cap.bytes_s() {
            link.bytes_s = link.bytes_s.min(cap / u64::from(self.channels.max(1)));
        }
        match self.policy.choose(data.len(), link) {
            Choice::Compress => self.compress(chunk.prefix, &data),
            Choice::Sample => self.compress(chunk.prefix, &data[..SAMPLE_BYTES]).and(None),
            Choice::Skip => None,
        }
    }

    /// Returns the payload, if it is shorter than the data.
    fn compress(&mut self, prefix: ChunkPrefix, data: &[u8]) -> Option<Bytes> {
        let began_ns = thread_cpu_ns();
        let prefix = ChunkPrefix {
            compressed: true,
            ..prefix
        };
        let bound = zstd::zstd_safe::compress_bound(data.len());
        let mut payload = Vec::with_capacity(ChunkPrefix::BYTES + bound);
        payload.extend(prefix.encode());
        let mut rest = std::io::Cursor::new(&mut payload);
        rest.set_position(ChunkPrefix::BYTES as u64);
        let length = self.zstd.compress_to_buffer(data, &mut rest).ok()?;
        (self.policy).record(data.len(), length, thread_cpu_ns().saturating_sub(began_ns));
        (length < data.len()).then(|| payload.into())
    }
}

/// Decodes the chunks of one channel.
#[derive(Default)]
pub struct Decoder {
    zstd: Option<Decompressor<'static>>,
}

impl Decoder {
    /// Returns the prefix and the uncompressed data.
    pub fn decode(&mut self, payload: &Bytes) -> Result<(ChunkPrefix, Bytes), FrameError> {
        let (prefix, data) = ChunkPrefix::decode(payload)?;
        if !prefix.compressed {
            return Ok((prefix, payload.slice_ref(data)));
        }
        let mut raw = Vec::with_capacity(prefix.length as usize);
        let zstd = self.zstd.get_or_insert_default();
        match zstd.decompress_to_buffer(data, &mut raw) {
            Ok(length) if length == prefix.length as usize => Ok((prefix, raw.into())),
            _ => Err(FrameError::Malformed {
                kind: Kind::Chunk.label(),
                what: "invalid zstd data, or not of its declared size",
            }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::frame::CHUNK_BYTES_MAX;

    fn payload(compressed: bool, length: usize, data: &[u8]) -> Bytes {
        let prefix = ChunkPrefix {
            lane: 0,
            compressed,
            length: length as u32,
            number: 0,
        };
        let data = if compressed {
            zstd::bulk::compress(data, LEVEL).unwrap()
        } else {
            data.to_vec()
        };
        [&prefix.encode()[..], &data].concat().into()
    }

    #[test]
    fn uncompressed_chunk_is_never_copied() {
        let sent = payload(false, 100, &[7; 100]);
        let (prefix, _) = ChunkPrefix::decode(&sent).unwrap();
        let chunk = Chunk {
            prefix,
            payload: sent,
        };
        let mut encoder = Encoder::new(Capabilities::OURS, BandwidthCap::default(), 1);
        let frame = encoder.encode(&chunk, LinkSample::default);
        let (_, data) = Decoder::default().decode(&frame.payload).unwrap();
        assert_eq!(
            (frame.kind, data.as_ptr()),
            (Kind::BareChunk, chunk.data().as_ptr())
        );
    }

    #[test]
    fn chunk_must_match_its_bounded_size() {
        let (mut decoder, bomb) = (Decoder::default(), vec![7; 8 * CHUNK_BYTES_MAX]);
        for compressed in [false, true] {
            let good = decoder.decode(&payload(compressed, 100, &bomb[..100]));
            assert_eq!(good.unwrap().1, &bomb[..100]);
            for (length, real) in [
                (bomb.len(), bomb.len()),
                (100, bomb.len()),
                (100, 99),
                (0, 0),
            ] {
                let bad = decoder.decode(&payload(compressed, length, &bomb[..real]));
                assert!(bad.is_err(), "{compressed}, {length}, {real}");
            }
        }
    }
}
