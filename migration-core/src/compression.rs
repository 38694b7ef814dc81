//! Compresses memory with zstd when that is faster than sending it uncompressed.
//!
//! ```text
//!  reader thread    read ─► compress? ─► queue              cost per byte: read, compress
//!  channel writer                        queue ─► link      cost per byte: wire
//! ```
//! Both run concurrently, so the slower one sets the rate: a byte takes `max(read, wire)` uncompressed, and
//! `max(read + compress, wire × ratio)` compressed. All four values are measured during the migration, so a fast link or
//! incompressible memory is not slowed down.

use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use zstd::bulk::{Compressor, Decompressor};

use xxhash_rust::xxh3::xxh3_64;

use crate::delta::{Changed, Sent};
use crate::error::FrameError;
use crate::frame::{BatchBuilder, Frame, HEADER_BYTES, Kind, PAYLOAD_BYTES_MAX};
use crate::pages::PAGE_SIZE;

/// zstd's quickest level that finds what memory repeats.
const LEVEL: i32 = 1;
/// Bytes before the packed ones: how long they are unpacked.
const LENGTH_BYTES: usize = 4;
/// Behind these, where pages are told as changes: the sum of the payload as it was, and which pages they are.
const CHANGES_BYTES: usize = 8 + size_of::<Changed>();
/// While memory goes as it is, a piece of one batch in so many is packed, to know what that would give...
const SAMPLE_EVERY: u32 = 16;
/// ...and this is the piece: a sixteenth of the largest batch.
const SAMPLE_BYTES: usize = 64 << 10;
/// Packing must be quicker by so much to begin with it: a change costs what is in the queues.
const GAIN_PERCENT: u64 = 5;

/// What the channel's writer spends, and on how many bytes.
#[derive(Debug, Default)]
pub struct Link {
    ns: AtomicU64,
    bytes: AtomicU64,
}

impl Link {
    /// Adds a frame's.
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

/// What memory costs on its way, picoseconds a byte.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Costs {
    /// To read it, look for zeros and sum it up.
    read: u64,
    /// To pack it.
    pack: u64,
    /// To hand a byte to the link; known while the link is what holds things up.
    wire: u64,
    /// What is left of it when it is packed, in a thousand.
    share: u64,
}

impl Costs {
    fn plain(&self) -> u64 {
        self.read.max(self.wire)
    }

    fn packed(&self) -> u64 {
        (self.read + self.pack).max(self.wire * self.share / 1_000)
    }

    /// Whether to pack, by what was done so far.
    fn pays(&self, packs: bool) -> bool {
        let margin = if packs { 0 } else { GAIN_PERCENT };
        self.share != 0 && self.packed() * 100 <= self.plain() * (100 - margin)
    }
}

/// Moves a mean by a quarter towards what was seen last.
fn towards(mean: &mut u64, seen: u64) {
    *mean = match *mean {
        0 => seen,
        known => (known * 3 + seen) / 4,
    };
}

fn a_byte(ns: u64, bytes: usize) -> u64 {
    ns.saturating_mul(1_000) / bytes.max(1) as u64
}

/// Compresses a channel's batches when that is faster than sending them uncompressed.
pub struct BatchCompressor {
    zstd: Compressor<'static>,
    costs: Costs,
    packs: bool,
    batches: u32,
    link_before: (u64, u64),
    /// The packed batch before it has a frame around it.
    out: Vec<u8>,
    /// What went of pages that went more than once, where the destination can take changes.
    sent: Sent,
    changes: Vec<u8>,
}

/// How a batch was queued, as input to the next decision.
#[derive(Clone, Copy, Debug)]
pub struct BatchOutcome {
    /// To fill it, ns.
    pub read_ns: u64,
    /// Until the writer had room for it, ns.
    pub waited_ns: u64,
    /// Its memory, bytes.
    pub bytes: usize,
}

impl BatchCompressor {
    /// One that knows nothing yet.
    ///
    /// # Errors
    /// When there is no memory for it.
    pub fn new() -> io::Result<BatchCompressor> {
        Ok(BatchCompressor {
            zstd: Compressor::new(LEVEL)?,
            costs: Costs::default(),
            packs: false,
            batches: 0,
            link_before: (0, 0),
            out: Vec::new(),
            sent: Sent::default(),
            changes: Vec::new(),
        })
    }

    /// From now on pages go that went before: they go as what has changed in them. The packer is that of one of `channels`.
    pub fn remember(&mut self, channels: u16) {
        self.sent.remember(channels);
    }

    /// A page is zero now, and is told so.
    pub fn zeroed(&mut self, region: u32, page: u64) {
        self.sent.forget(region, page);
    }

    /// The frame of a batch, and the batch's buffer where the frame does not have it.
    pub fn frame(&mut self, batch: BatchBuilder) -> (Frame, Option<Vec<u8>>) {
        let (runs, pages) = (batch.runs().to_vec(), batch.pages());
        let bytes = batch.into_bytes();
        let raw = &bytes[HEADER_BYTES..];
        self.batches = self.batches.wrapping_add(1);
        if !self.packs {
            self.sent.forget_all(&runs);
            if self.batches % SAMPLE_EVERY == 1 {
                self.pack(&raw[..raw.len().min(SAMPLE_BYTES)], &[]);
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
            (Kind::Packed, self.pack(raw, &[]))
        } else {
            let mut before = xxh3_64(raw).to_le_bytes().to_vec();
            before.extend(changed.iter().flat_map(|word| word.to_le_bytes()));
            (Kind::Changes, self.pack(&changes, &before))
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

    /// Packs into `out`, behind room for the header and `before`; notes what it took, and answers what is left.
    fn pack(&mut self, raw: &[u8], before: &[u8]) -> Option<usize> {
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
        towards(&mut self.costs.pack, a_byte(ns, raw.len()));
        let share = (packed as u64 * 1_000 / raw.len().max(1) as u64).max(1);
        towards(&mut self.costs.share, share);
        Some(packed)
    }

    /// Hears how the last batch went, and decides about the next.
    pub fn handed(&mut self, handed: BatchOutcome, link: &Link) {
        towards(&mut self.costs.read, a_byte(handed.read_ns, handed.bytes));
        let (ns, bytes) = link.total();
        let (ns_before, bytes_before) = std::mem::replace(&mut self.link_before, (ns, bytes));
        if bytes > bytes_before {
            let seen = a_byte(ns - ns_before, (bytes - bytes_before) as usize);
            // A writer that waits for memory finds room in the link's buffers: that says nothing of the link, so what is known
            // of it fades slowly, until it is tried again.
            if handed.waited_ns > handed.read_ns / 8 {
                towards(&mut self.costs.wire, seen);
            } else {
                self.costs.wire = (self.costs.wire - self.costs.wire / 128).max(seen);
            }
        }
        self.packs = self.costs.pays(self.packs);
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
    /// One with nothing in it.
    ///
    /// # Errors
    /// When there is no memory for it.
    pub fn new() -> io::Result<BatchDecompressor> {
        Ok(BatchDecompressor {
            zstd: Decompressor::new()?,
            raw: Vec::new(),
        })
    }

    /// The payload of the *Pages* frame that was packed: as long as it says, and no longer than one may be.
    pub fn unpack(&mut self, payload: &[u8]) -> Result<&[u8], FrameError> {
        let (length, packed) = payload
            .split_first_chunk::<LENGTH_BYTES>()
            .ok_or(malformed("too short"))?;
        self.unpack_behind(length, packed).map(|raw| &*raw)
    }

    /// The same of one in which some pages are changes: which, and the sum of it once they are put together.
    pub fn unpack_changes(
        &mut self,
        payload: &[u8],
    ) -> Result<(&mut [u8], Changed, u64), FrameError> {
        let (length, rest) = payload
            .split_first_chunk::<LENGTH_BYTES>()
            .ok_or(malformed("too short"))?;
        let (before, packed) = rest
            .split_first_chunk::<CHANGES_BYTES>()
            .ok_or(malformed("too short"))?;
        let mut words = before.chunks_exact(8).map(|word| {
            let mut bytes = [0; 8];
            bytes.copy_from_slice(word);
            u64::from_le_bytes(bytes)
        });
        let sum = words.next().unwrap_or_default();
        let mut changed = Changed::default();
        changed
            .iter_mut()
            .zip(words)
            .for_each(|(to, from)| *to = from);
        Ok((self.unpack_behind(length, packed)?, changed, sum))
    }

    fn unpack_behind(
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

    /// What a byte costs on this kind of host: 2 GiB/s to read, 600 MiB/s to pack, to a third.
    const HOST: Costs = Costs {
        read: 500,
        pack: 1_600,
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
    fn memory_is_packed_for_a_slow_link_and_only_where_it_packs() {
        // 1 Gbit/s, 10 Gbit/s, and a link that is quicker than packing.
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
    fn what_was_packed_comes_out_as_it_went_in() {
        let mut packer = BatchCompressor::new().expect("a packer");
        let fill = |at: usize| (at / 100) as u8;
        let (plain, _) = packer.frame(batch(fill));
        assert_eq!(plain.kind(), Kind::Pages);
        packer.packs = true;
        let (packed, spare) = packer.frame(batch(fill));
        assert!(packed.kind() == Kind::Packed && spare.is_some());
        assert!(packed.wire_bytes() * 4 < plain.wire_bytes());
        let mut unpacker = BatchDecompressor::new().expect("an unpacker");
        let packed = payload(packed);
        assert_eq!(unpacker.unpack(&packed).expect("whole"), payload(plain));
    }

    #[test]
    fn what_went_before_goes_as_what_has_changed_in_it_and_a_wrong_base_is_found() {
        let mut packer = BatchCompressor::new().expect("a packer");
        packer.packs = true;
        packer.remember(1);
        // Contents that nothing packs, but for a byte of each page that changes.
        let fill = |turn: u8| {
            move |at: usize| match at % PAGE_SIZE {
                7 => turn,
                _ => (at as u32).wrapping_mul(2_654_435_761).rotate_left(9) as u8,
            }
        };
        let (first, _) = packer.frame(batch(fill(0)));
        assert_ne!(first.kind(), Kind::Changes);
        let (again, _) = packer.frame(batch(fill(1)));
        assert_eq!(again.kind(), Kind::Changes);
        assert!(again.wire_bytes() < 1_000, "{}", again.wire_bytes());
        let mut unpacker = BatchDecompressor::new().expect("an unpacker");
        let again = payload(again);
        let (changes, changed, sum) = unpacker.unpack_changes(&again).expect("whole");
        let had = payload(batch(fill(0)).finish());
        assert_eq!(changed[0], 0xff);
        crate::delta::restore(&mut changes[..8 * PAGE_SIZE], &had);
        assert_eq!(xxh3_64(changes), sum);
        // What went as it is in between is known no more.
        packer.packs = false;
        packer.frame(batch(fill(2)));
        packer.packs = true;
        assert_ne!(packer.frame(batch(fill(3))).0.kind(), Kind::Changes);
    }

    #[test]
    fn a_link_that_holds_things_up_has_memory_packed_until_it_is_quick_again() {
        let mut packer = BatchCompressor::new().expect("a packer");
        let link = Link::default();
        let mut go = |wire_ns_a_kib: u64, waited_ns: u64| {
            let (frame, _) = packer.frame(batch(|at| (at / 100) as u8));
            link.add(
                frame.wire_bytes() / 1024 * wire_ns_a_kib,
                frame.wire_bytes(),
            );
            let handed = BatchOutcome {
                read_ns: 16_000,
                waited_ns,
                bytes: 8 * PAGE_SIZE,
            };
            packer.handed(handed, &link);
            frame.kind()
        };
        // A second a MiB: whatever a debug build takes to pack is less.
        let slow: Vec<Kind> = (0..8).map(|_| go(1_000_000, 9_000_000)).collect();
        assert_eq!((slow[0], slow[7]), (Kind::Pages, Kind::Packed));
        // It is quick now. That shows when memory goes as it is for once.
        let quick = (0..4_000).map(|_| go(100, 0)).last();
        assert_eq!(quick, Some(Kind::Pages));
    }

    #[test]
    fn bombs_lies_and_garbage_are_refused_within_a_batch_of_memory() {
        let mut unpacker = BatchDecompressor::new().expect("an unpacker");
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
            let refused = unpacker.unpack(&payload).expect_err(why).to_string();
            assert!(refused.contains(why), "{refused}");
        }
        assert!(unpacker.raw.capacity() <= PAYLOAD_BYTES_MAX);
    }
}
