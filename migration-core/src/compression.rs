//! Compresses memory with zstd when that is faster than sending it uncompressed.
//!
//! ```text
//!  reader thread    read ─► compress? ─► queue              cost per byte: read, compress
//!  channel writer                        queue ─► link      cost per byte: wire
//! ```
//! Both run concurrently, so the slower one sets the rate: a byte takes `max(read, wire)` uncompressed, and
//! `max(read + compress, wire × ratio)` compressed. All four values are measured during the migration, so a fast link or
//! incompressible memory is not slowed down.
//!
//! Each migration connection (*channel*) has its own compressor and decompressor, which work on *batches* of pages. A
//! batch becomes a *Pages* frame if uncompressed, *Packed* if compressed, or *Changes* if some pages are also XOR
//! deltas against their last sent contents. Decompression never produces more than the largest valid batch.

use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use zstd::bulk::{Compressor, Decompressor};

use xxhash_rust::xxh3::xxh3_64;

use crate::delta::{Changed, PageCache};
use crate::error::FrameError;
use crate::frame::{BatchBuilder, Frame, HEADER_BYTES, Kind, PAYLOAD_BYTES_MAX};
use crate::pages::PAGE_SIZE;

/// zstd's fastest standard level.
const LEVEL: i32 = 1;
/// The size of the prefix that holds the uncompressed length.
const LENGTH_BYTES: usize = 4;
/// The further prefix of a *Changes* frame: the original payload's checksum, and the bitmap of delta pages.
const CHANGES_BYTES: usize = 8 + size_of::<Changed>();
/// While compression is off, one batch in this many is sampled to estimate its benefit.
const SAMPLE_EVERY: u32 = 16;
/// The sample size: a sixteenth of the largest batch.
const SAMPLE_BYTES: usize = 64 << 10;
/// Compression must be this much faster to be turned on, because switching has a cost in the queues.
const GAIN_PERCENT: u64 = 5;

/// The total time and bytes of a channel's writes.
#[derive(Debug, Default)]
pub struct Link {
    ns: AtomicU64,
    bytes: AtomicU64,
}

impl Link {
    /// Records one frame.
    pub fn add(&self, ns: u64, bytes: u64) {
        self.ns.fetch_add(ns, Ordering::Relaxed);
        self.bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    fn total(&self) -> (u64, u64) {
        (
            self.ns.load(Ordering::Relaxed),
            self.bytes.load(Ordering::Relaxed),
        )
    }
}

/// The cost of each stage, in picoseconds per byte.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Costs {
    /// Reading, scanning for zeros and checksumming.
    read: u64,
    compress: u64,
    /// Writing to the link. Measurable only while the link is the bottleneck.
    wire: u64,
    /// The compressed size in thousandths of the original; 0 until measured.
    share: u64,
}

impl Costs {
    fn plain(&self) -> u64 {
        self.read.max(self.wire)
    }

    fn packed(&self) -> u64 {
        (self.read + self.compress).max(self.wire * self.share / 1_000)
    }

    /// Whether to compress, given whether compression is on now.
    fn pays(&self, compresses: bool) -> bool {
        let margin = if compresses { 0 } else { GAIN_PERCENT };
        self.share != 0 && self.packed() * 100 <= self.plain() * (100 - margin)
    }
}

/// Moves the average a quarter of the way towards a new sample.
fn update_average(mean: &mut u64, seen: u64) {
    *mean = match *mean {
        0 => seen,
        known => (known * 3 + seen) / 4,
    };
}

fn picoseconds_per_byte(ns: u64, bytes: usize) -> u64 {
    ns.saturating_mul(1_000) / bytes.max(1) as u64
}

/// Compresses a channel's batches when that is faster than sending them uncompressed.
pub struct BatchCompressor {
    zstd: Compressor<'static>,
    costs: Costs,
    compresses: bool,
    batches: u32,
    link_before: (u64, u64),
    /// The output buffer, with space for the frame header.
    out: Vec<u8>,
    /// The bases for delta encoding, if the destination supports it.
    sent: PageCache,
    changes: Vec<u8>,
}

/// The measurements of one queued batch, for the next decision.
#[derive(Clone, Copy, Debug)]
pub struct BatchOutcome {
    /// The time spent filling the batch.
    pub read_ns: u64,
    /// The time spent waiting for space in the writer's queue.
    pub waited_ns: u64,
    /// The uncompressed size.
    pub bytes: usize,
}

impl BatchCompressor {
    pub fn new() -> io::Result<BatchCompressor> {
        Ok(BatchCompressor {
            zstd: Compressor::new(LEVEL)?,
            costs: Costs::default(),
            compresses: false,
            batches: 0,
            link_before: (0, 0),
            out: Vec::new(),
            sent: PageCache::default(),
            changes: Vec::new(),
        })
    }

    /// Enables delta encoding, with this channel's share of the cache.
    pub fn remember(&mut self, channels: u16) {
        self.sent.remember(channels);
    }

    /// Removes a page from the delta cache, because it is being sent as a zero page.
    pub fn zeroed(&mut self, region: u32, page: u64) {
        self.sent.forget(region, page);
    }

    /// Encodes a batch. Also returns the batch's buffer if the frame does not use it.
    pub fn frame(&mut self, batch: BatchBuilder) -> (Frame, Option<Vec<u8>>) {
        let (runs, pages) = (batch.runs().to_vec(), batch.pages());
        let bytes = batch.into_bytes();
        let raw = &bytes[HEADER_BYTES..];
        self.batches = self.batches.wrapping_add(1);
        if !self.compresses {
            self.sent.forget_all(&runs);
            if self.batches % SAMPLE_EVERY == 1 {
                self.compress(&raw[..raw.len().min(SAMPLE_BYTES)], &[]);
            }
            return (Frame::around(Kind::Pages, bytes), None);
        }
        let mut changes = std::mem::take(&mut self.changes);
        let mut changed = Changed::default();
        if self.sent.remembers() {
            changes.clear();
            changes.extend_from_slice(raw);
            changed = self.sent.replace(&runs, &mut changes[..pages * PAGE_SIZE]);
        }
        let (kind, packed) = if changed == Changed::default() {
            (Kind::Packed, self.compress(raw, &[]))
        } else {
            let mut before = xxh3_64(raw).to_le_bytes().to_vec();
            before.extend(changed.iter().flat_map(|word| word.to_le_bytes()));
            (Kind::Changes, self.compress(&changes, &before))
        };
        self.changes = changes;
        match packed {
            Some(packed) if packed < raw.len() => {
                let frame = std::mem::take(&mut self.out);
                (Frame::around(kind, frame), Some(bytes))
            }
            _ => (Frame::around(Kind::Pages, bytes), None),
        }
    }

    /// Compresses into `out`, after the header, the length and `before`. Records the cost, and returns the compressed
    /// size.
    fn compress(&mut self, raw: &[u8], before: &[u8]) -> Option<usize> {
        let began = Instant::now();
        let from = HEADER_BYTES + LENGTH_BYTES + before.len();
        self.out
            .resize(from + zstd::zstd_safe::compress_bound(raw.len()), 0);
        let length = u32::try_from(raw.len()).ok()?.to_le_bytes();
        self.out[HEADER_BYTES..][..LENGTH_BYTES].copy_from_slice(&length);
        self.out[from - before.len()..from].copy_from_slice(before);
        let packed = self
            .zstd
            .compress_to_buffer(raw, &mut self.out[from..])
            .ok()?;
        self.out.truncate(from + packed);
        let ns = u64::try_from(began.elapsed().as_nanos()).unwrap_or(u64::MAX);
        update_average(
            &mut self.costs.compress,
            picoseconds_per_byte(ns, raw.len()),
        );
        let share = (packed as u64 * 1_000 / raw.len().max(1) as u64).max(1);
        update_average(&mut self.costs.share, share);
        Some(packed)
    }

    /// Records the last batch's measurements, and decides whether to compress the next one.
    pub(crate) fn record_outcome(&mut self, outcome: BatchOutcome, link: &Link) {
        update_average(
            &mut self.costs.read,
            picoseconds_per_byte(outcome.read_ns, outcome.bytes),
        );
        let (ns, bytes) = link.total();
        let (ns_before, bytes_before) = std::mem::replace(&mut self.link_before, (ns, bytes));
        if bytes > bytes_before {
            let seen = picoseconds_per_byte(ns - ns_before, (bytes - bytes_before) as usize);
            // An idle writer only fills socket buffers, which does not measure the link. The old estimate then decays
            // slowly, until the link is tested again.
            if outcome.waited_ns > outcome.read_ns / 8 {
                update_average(&mut self.costs.wire, seen);
            } else {
                self.costs.wire = (self.costs.wire - self.costs.wire / 128).max(seen);
            }
        }
        self.compresses = self.costs.pays(self.compresses);
    }
}

fn malformed(what: &'static str) -> FrameError {
    FrameError::Malformed {
        kind: Kind::Packed.label(),
        what,
    }
}

/// Decompresses the batches that arrive on a channel.
pub struct BatchDecompressor {
    zstd: Decompressor<'static>,
    raw: Vec<u8>,
}

impl BatchDecompressor {
    pub fn new() -> io::Result<BatchDecompressor> {
        Ok(BatchDecompressor {
            zstd: Decompressor::new()?,
            raw: Vec::new(),
        })
    }

    /// Restores a *Pages* payload. Its size must match the declared one and fit a batch.
    pub fn decompress(&mut self, payload: &[u8]) -> Result<&[u8], FrameError> {
        let (length, packed) = payload
            .split_first_chunk::<LENGTH_BYTES>()
            .ok_or(malformed("too short"))?;
        self.decompress_exact(length, packed).map(|raw| &*raw)
    }

    /// Decompresses a *Changes* payload. Also returns the bitmap of delta pages, and the checksum after applying them.
    pub(crate) fn decompress_changes(
        &mut self,
        payload: &[u8],
    ) -> Result<(&mut [u8], Changed, u64), FrameError> {
        let (length, rest) = payload
            .split_first_chunk::<LENGTH_BYTES>()
            .ok_or(malformed("too short"))?;
        let (before, packed) = rest
            .split_first_chunk::<CHANGES_BYTES>()
            .ok_or(malformed("too short"))?;
        let mut words = before.as_chunks().0.iter().copied().map(u64::from_le_bytes);
        let sum = words.next().unwrap_or_default();
        let mut changed = Changed::default();
        changed
            .iter_mut()
            .zip(words)
            .for_each(|(to, from)| *to = from);
        Ok((self.decompress_exact(length, packed)?, changed, sum))
    }

    fn decompress_exact(
        &mut self,
        length: &[u8; LENGTH_BYTES],
        packed: &[u8],
    ) -> Result<&mut [u8], FrameError> {
        let length = u32::from_le_bytes(*length) as usize;
        if length > PAYLOAD_BYTES_MAX {
            return Err(malformed("the decompressed size exceeds a batch"));
        }
        if self.raw.len() < length {
            self.raw.resize(length, 0);
        }
        let room = &mut self.raw[..length];
        match self.zstd.decompress_to_buffer(packed, room) {
            Ok(unpacked) if unpacked == length => Ok(&mut self.raw[..length]),
            Ok(_) => Err(malformed("shorter than its declared size")),
            Err(_) => Err(malformed(
                "invalid zstd data, or longer than its declared size",
            )),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A host that reads 2 GiB/s, and compresses 600 MiB/s to about a third.
    const HOST: Costs = Costs {
        read: 500,
        compress: 1_600,
        wire: 0,
        share: 300,
    };

    fn pays(wire: u64, share: u64) -> bool {
        Costs {
            wire,
            share,
            ..HOST
        }
        .pays(false)
    }

    #[test]
    fn compresses_only_when_it_is_faster() {
        // 1 Gbit/s, 10 Gbit/s, and a link that is faster than reading.
        assert!(pays(8_000, 300));
        assert!(!pays(800, 300));
        assert!(!pays(300, 300));
        assert!(!pays(8_000, 980), "random contents");
        assert!(!pays(8_000, 0), "nothing is known yet");
    }

    fn batch(fill: impl Fn(usize) -> u8) -> BatchBuilder {
        let mut batch = BatchBuilder::new(Vec::new(), 8);
        for page in 0..8 {
            let room = batch.tail(1);
            room.iter_mut()
                .enumerate()
                .for_each(|(at, byte)| *byte = fill(page * PAGE_SIZE + at));
            batch.keep(0, 0, page as u64);
        }
        batch
    }

    fn payload(mut frame: Frame) -> Vec<u8> {
        frame.seal(0)[HEADER_BYTES..].to_vec()
    }

    #[test]
    fn compression_round_trips() {
        let mut compressor = BatchCompressor::new().expect("a packer");
        let fill = |at: usize| (at / 100) as u8;
        let (plain, _) = compressor.frame(batch(fill));
        assert_eq!(plain.kind(), Kind::Pages);
        compressor.compresses = true;
        let (packed, spare) = compressor.frame(batch(fill));
        assert!(packed.kind() == Kind::Packed && spare.is_some());
        assert!(packed.wire_bytes() * 4 < plain.wire_bytes());
        let mut decompressor = BatchDecompressor::new().expect("an unpacker");
        let packed = payload(packed);
        assert_eq!(
            decompressor.decompress(&packed).expect("whole"),
            payload(plain)
        );
    }

    #[test]
    fn resent_pages_become_checksummed_deltas() {
        let mut compressor = BatchCompressor::new().expect("a packer");
        compressor.compresses = true;
        compressor.remember(1);
        // Incompressible contents, in which one byte per page changes.
        let fill = |turn: u8| {
            move |at: usize| match at % PAGE_SIZE {
                7 => turn,
                _ => (at as u32).wrapping_mul(2_654_435_761).rotate_left(9) as u8,
            }
        };
        let (first, _) = compressor.frame(batch(fill(0)));
        assert_ne!(first.kind(), Kind::Changes);
        let (again, _) = compressor.frame(batch(fill(1)));
        assert_eq!(again.kind(), Kind::Changes);
        assert!(again.wire_bytes() < 1_000, "{}", again.wire_bytes());
        let mut decompressor = BatchDecompressor::new().expect("an unpacker");
        let again = payload(again);
        let (changes, changed, sum) = decompressor.decompress_changes(&again).expect("whole");
        let had = payload(batch(fill(0)).finish());
        assert_eq!(changed[0], 0xff);
        crate::delta::restore(&mut changes[..8 * PAGE_SIZE], &had);
        assert_eq!(xxh3_64(changes), sum);
        // An uncompressed send removes its pages from the cache.
        compressor.compresses = false;
        compressor.frame(batch(fill(2)));
        compressor.compresses = true;
        assert_ne!(compressor.frame(batch(fill(3))).0.kind(), Kind::Changes);
    }

    #[test]
    fn compression_follows_the_link_speed() {
        let mut compressor = BatchCompressor::new().expect("a packer");
        let link = Link::default();
        let mut go = |wire_ns_a_kib: u64, waited_ns: u64| {
            let (frame, _) = compressor.frame(batch(|at| (at / 100) as u8));
            link.add(
                frame.wire_bytes() / 1024 * wire_ns_a_kib,
                frame.wire_bytes(),
            );
            let outcome = BatchOutcome {
                read_ns: 16_000,
                waited_ns,
                bytes: 8 * PAGE_SIZE,
            };
            compressor.record_outcome(outcome, &link);
            frame.kind()
        };
        // One second per KiB is slower than compression on any host.
        let slow: Vec<Kind> = (0..8).map(|_| go(1_000_000_000, 9_000_000)).collect();
        assert_eq!((slow[0], slow[7]), (Kind::Pages, Kind::Packed));
        // The link is fast now, which shows once a batch is sent uncompressed.
        let quick = (0..4_000).map(|_| go(100, 0)).last();
        assert_eq!(quick, Some(Kind::Pages));
    }

    #[test]
    fn invalid_input_is_rejected_in_bounded_memory() {
        let mut decompressor = BatchDecompressor::new().expect("an unpacker");
        let packed = |raw: &[u8], says: usize| {
            let mut payload = u32::try_from(says)
                .expect("a length")
                .to_le_bytes()
                .to_vec();
            payload.extend(zstd::bulk::compress(raw, LEVEL).expect("packed"));
            payload
        };
        let bomb = vec![0; 64 << 20];
        for (payload, why) in [
            (packed(&bomb, bomb.len()), "exceeds a batch"),
            (packed(&bomb, 4_096), "longer than its declared size"),
            (
                packed(&bomb[..100], 4_096),
                "shorter than its declared size",
            ),
            (vec![0, 16, 0, 0, 1, 2, 3], "invalid zstd"),
            (vec![1], "too short"),
        ] {
            let refused = decompressor
                .decompress(&payload)
                .expect_err(why)
                .to_string();
            assert!(refused.contains(why), "{refused}");
        }
        assert!(decompressor.raw.capacity() <= PAYLOAD_BYTES_MAX);
    }
}
