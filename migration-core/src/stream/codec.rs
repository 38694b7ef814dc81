//! Turns chunks into frames and back, and compresses them when that is faster.
//!
//! A *chunk* is a numbered piece of a hypervisor's migration stream. Each connection (*channel*) has its own encoder
//! and decoder. The decoder never expands a chunk beyond its declared size, which is limited.

use std::time::Instant;

use bytes::Bytes;
use zstd::bulk::{Compressor, Decompressor};

use super::outbox::{Chunk, Outbox};
use crate::error::FrameError;
use crate::frame::{ChunkPrefix, Kind, SharedFrame};

/// zstd's fastest level with entropy coding.
const LEVEL: i32 = 1;
/// While chunks are sent uncompressed, the start of one in this many is compressed as a sample.
const SAMPLE_EVERY: u32 = 8;
const SAMPLE_BYTES: usize = 16 << 10;
/// The first measurements include zstd's allocations and can be a hundred times too slow, so the best of this many counts.
const WARM_UP_SAMPLES: u32 = 4;
/// Data that keeps more of its size than this, in thousandths, is not worth compressing.
const RATIO_MAX: u64 = 950;

/// Encodes the chunks of one channel.
pub struct Encoder {
    /// `None` if compression is off.
    compression: Option<Box<Compression>>,
}

struct Compression {
    zstd: Compressor<'static>,
    /// The number of compressors that can run at the same time.
    threads: u64,
    cost: Cost,
    /// The average compressed size in thousandths; 0 until measured.
    ratio: u64,
    chunks: u32,
}

/// An estimate of the time that compression takes.
#[derive(Default)]
struct Cost {
    ns_per_kib: u64,
    samples: u32,
}

impl Cost {
    fn is_known(&self) -> bool {
        self.samples >= WARM_UP_SAMPLES
    }

    fn record(&mut self, ns_per_kib: u64) {
        let known = self.ns_per_kib;
        match self.samples {
            0 => self.ns_per_kib = ns_per_kib,
            1..WARM_UP_SAMPLES => self.ns_per_kib = known.min(ns_per_kib),
            // A thread that was preempted is not a slow compressor.
            _ => average(&mut self.ns_per_kib, ns_per_kib.min(known * 2)),
        }
        self.samples = self.samples.saturating_add(1);
    }
}

impl Encoder {
    /// An encoder for one of `channels` channels.
    pub fn new(compresses: bool, channels: u16) -> Encoder {
        // Half of the CPUs are left for encryption, the hypervisor and the guests.
        let cpus = std::thread::available_parallelism().map_or(1, usize::from) as u64;
        let zstd = compresses.then(|| Compressor::new(LEVEL).ok()).flatten();
        let compression = zstd.map(|zstd| Compression {
            zstd,
            threads: u64::from(channels).min(cpus / 2).max(1),
            cost: Cost::default(),
            ratio: 0,
            chunks: 0,
        });
        Encoder {
            compression: compression.map(Box::new),
        }
    }

    pub async fn encode(&mut self, chunk: &Chunk, outbox: &Outbox) -> SharedFrame {
        let compressed = self.compress(chunk, outbox).await;
        let payload = compressed.unwrap_or_else(|| chunk.payload.clone());
        SharedFrame::new(Kind::Chunk, payload)
    }

    async fn compress(&mut self, chunk: &Chunk, outbox: &Outbox) -> Option<Bytes> {
        let (compression, data) = (self.compression.as_mut()?, chunk.data());
        // Short chunks hold protocol messages, which are not typical of guest memory.
        if data.len() < SAMPLE_BYTES {
            return None;
        }
        if !compression.pays(data.len(), outbox) {
            if !compression.cost.is_known() || compression.chunks.is_multiple_of(SAMPLE_EVERY) {
                compression.compress(chunk.prefix, &data[..SAMPLE_BYTES]);
            }
            compression.chunks = compression.chunks.wrapping_add(1);
            return None;
        }
        let (mut compression, prefix) = (self.compression.take()?, chunk.prefix);
        let work = move || (compression.compress(prefix, &data), compression);
        let (payload, compression) = tokio::task::spawn_blocking(work).await.ok()?;
        self.compression = Some(compression);
        payload
    }
}

impl Compression {
    fn pays(&self, bytes: usize, outbox: &Outbox) -> bool {
        if !self.cost.is_known() || self.ratio > RATIO_MAX {
            return false;
        }
        let (flow, in_flight_bytes) = outbox.flow();
        let bytes_s = self.threads * 1_024_000_000_000 / self.cost.ns_per_kib.max(1);
        // An uncompressed chunk for a link that would otherwise idle also shows when the link has become faster.
        let gap_ns = self.cost.ns_per_kib * bytes as u64 / 1_024 / self.threads;
        flow.is_slower_than(bytes_s) && flow.stays_busy(in_flight_bytes, gap_ns)
    }

    /// Returns the payload, if it is shorter than the data.
    fn compress(&mut self, prefix: ChunkPrefix, data: &[u8]) -> Option<Bytes> {
        let began = Instant::now();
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
        let ns_per_kib = began.elapsed().as_nanos() as u64 * 1_024 / data.len() as u64;
        self.cost.record(ns_per_kib.max(1));
        average(&mut self.ratio, (length * 1_000 / data.len()) as u64);
        (length < data.len()).then(|| payload.into())
    }
}

fn average(mean: &mut u64, sample: u64) {
    *mean = match *mean {
        0 => sample,
        known => (known * 3 + sample) / 4,
    }
    .max(1);
}

/// Decodes the chunks of one channel.
#[derive(Default)]
pub struct Decoder {
    zstd: Option<Decompressor<'static>>,
}

impl Decoder {
    /// Returns the prefix and the uncompressed data.
    pub fn decode(&mut self, payload: &[u8]) -> Result<(ChunkPrefix, Vec<u8>), FrameError> {
        let (prefix, data) = ChunkPrefix::decode(payload)?;
        if !prefix.compressed {
            return Ok((prefix, data.to_vec()));
        }
        let mut raw = Vec::with_capacity(prefix.length as usize);
        let zstd = self.zstd.get_or_insert_default();
        match zstd.decompress_to_buffer(data, &mut raw) {
            Ok(length) if length == prefix.length as usize => Ok((prefix, raw)),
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

    fn payload(compressed: bool, length: usize, data: &[u8]) -> Vec<u8> {
        let prefix = ChunkPrefix {
            lane: 0,
            compressed,
            length: length as u32,
            number: 0,
        };
        let data = match compressed {
            true => zstd::bulk::compress(data, LEVEL).unwrap(),
            false => data.to_vec(),
        };
        [&prefix.encode()[..], &data].concat()
    }

    #[test]
    fn slow_outliers_do_not_disable_compression() {
        let mut cost = Cost::default();
        for ns_per_kib in [341_000, 24_000, 3_000, 5_000] {
            assert!(!cost.is_known());
            cost.record(ns_per_kib);
        }
        assert!(cost.is_known());
        assert_eq!(cost.ns_per_kib, 3_000);
        cost.record(100_000);
        assert_eq!(cost.ns_per_kib, 3_750);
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
