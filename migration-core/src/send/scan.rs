//! Turns one channel's share of a round's dirty bitmap into frames.
//!
//! The migration source runs one scan per connection (*channel*). Each 2 MiB chunk belongs to one channel, so an old
//! copy of a page cannot overtake a newer one. Dirty bits are cleared before the pages are read, so no guest write is
//! missed. Zero pages are listed without their contents.

use crate::clock::monotonic_ns;
use crate::compression::{BatchCompressor, BatchOutcome, Link};
use crate::error::{HostError, SendError};
use crate::frame::{BatchBuilder, Frame, Kind, PageRun, RUNS_MAX, encode_zero, push_run};
use crate::machine::MemorySource;
use crate::pages::{CHUNK_PAGES, PAGE_SIZE, channel_of, is_zero, runs};
use crate::send::channel::Outgoing;
use crate::send::portions::{CHUNK_WORDS, ChunkPosition};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use tokio::sync::mpsc;

/// Pages read at a time: small enough that the zero scan and the checksum find them in the cache.
const READ_PAGES: usize = 32;

/// One channel's scan. It runs on its own blocking thread, so that page faults and ioctls delay no heartbeat, and
/// reading overlaps with sending.
pub struct Scan<S: ?Sized> {
    pub source: Arc<S>,
    pub bitmaps: Arc<Vec<Vec<u64>>>,
    pub chunks: Range<ChunkPosition>,
    pub channel: u16,
    pub channels: u16,
    pub batch_pages: usize,
    pub outgoing: mpsc::Sender<Outgoing>,
    pub buffers: mpsc::Receiver<Vec<u8>>,
    /// Present if the destination supports compression.
    pub compressor: Option<BatchCompressor>,
    pub link: Arc<Link>,
    /// A batch buffer that is free again after compression.
    pub spare: Option<Vec<u8>>,
    /// The time at which the last batch was queued (CLOCK_MONOTONIC ns).
    pub filled_ns: u64,
    /// Set when the attempt is over.
    pub stop: Arc<AtomicBool>,
    /// Zero pages are reported at least this often, so that scanning a large empty memory does not look like a stall.
    pub zeros_interval: Duration,
    /// The time of the last frame.
    pub sent_at: Instant,
}

/// The reason why a scan ended early.
pub enum Interrupted {
    /// The channel or the attempt has ended, and reports its own error.
    Gone,
    /// The monitor failed.
    Host(SendError),
}

fn host(what: &'static str) -> impl Fn(HostError) -> Interrupted {
    move |source| Interrupted::Host(SendError::Host { what, source })
}

impl<S: MemorySource + ?Sized> Scan<S> {
    /// Sends this channel's share of the bitmaps. Returns the buffers and the compressor for reuse.
    pub fn run(
        mut self,
    ) -> Result<(mpsc::Receiver<Vec<u8>>, Option<BatchCompressor>), Interrupted> {
        self.filled_ns = monotonic_ns();
        let mut batch = None;
        let mut zeros = Vec::new();
        let bitmaps = Arc::clone(&self.bitmaps);
        for (index, bits) in bitmaps.iter().enumerate() {
            for (chunk, bits) in bits.chunks(CHUNK_WORDS).enumerate() {
                let first_page = chunk as u64 * CHUNK_PAGES;
                let position = ChunkPosition {
                    region: index,
                    chunk,
                };
                let ours = self.chunks.contains(&position)
                    && channel_of(index, first_page, self.channels) == self.channel;
                if !ours || bits.iter().all(|&word| word == 0) {
                    continue;
                }
                if self.stop.load(Ordering::Relaxed) {
                    return Err(Interrupted::Gone);
                }
                // Clear before reading: a concurrent write then marks the page again, and it is resent.
                self.source
                    .clear_dirty(index, first_page, bits)
                    .map_err(host("clear the dirty log"))?;
                for (start, count) in runs(bits) {
                    let start = first_page + start;
                    self.read_run(index, start, start + count, &mut batch, &mut zeros)?;
                }
            }
        }
        if let Some(batch) = batch {
            self.send_batch(batch)?;
        }
        self.send_zeros(&mut zeros)?;
        Ok((self.buffers, self.compressor))
    }

    fn read_run(
        &mut self,
        region: usize,
        mut page: u64,
        end: u64,
        batch: &mut Option<BatchBuilder>,
        zeros: &mut Vec<PageRun>,
    ) -> Result<(), Interrupted> {
        while page < end {
            let mut builder = match batch.take() {
                Some(builder) => builder,
                // Allocate if no buffer has been returned yet. The queue bounds their number.
                None => {
                    let spare = self.spare.take().or_else(|| self.buffers.try_recv().ok());
                    BatchBuilder::new(spare.unwrap_or_default(), self.batch_pages)
                }
            };
            let count = builder.room().min(READ_PAGES).min((end - page) as usize);
            let tail = builder.tail(count);
            self.source
                .read_pages(region, page, tail)
                .map_err(host("read guest memory"))?;
            // Test the copy for zeros, because guest memory may change at any time.
            let mut kept = 0;
            for at in 0..count {
                let number = page + at as u64;
                if is_zero(&builder.tail(at - kept + 1)[(at - kept) * PAGE_SIZE..]) {
                    push_run(zeros, region as u32, number, 1);
                    if let Some(compressor) = &mut self.compressor {
                        compressor.zeroed(region as u32, number);
                    }
                } else {
                    builder.keep(at - kept, region as u32, number);
                    kept += 1;
                }
            }
            page += count as u64;
            if zeros.len() >= RUNS_MAX - READ_PAGES || self.sent_at.elapsed() >= self.zeros_interval
            {
                self.send_zeros(zeros)?;
            }
            if builder.room() == 0 {
                self.send_batch(builder)?;
            } else {
                *batch = Some(builder);
            }
        }
        Ok(())
    }

    fn send_batch(&mut self, batch: BatchBuilder) -> Result<(), Interrupted> {
        if batch.pages() == 0 {
            return Ok(());
        }
        let pages = batch.pages();
        let Some(compressor) = &mut self.compressor else {
            let frame = Frame::around(Kind::Pages, batch.into_bytes());
            return self.send(frame, pages as u64, 0);
        };
        let began_ns = self.filled_ns;
        let read_ns = monotonic_ns();
        let (frame, spare) = compressor.frame(batch);
        self.spare = spare;
        let packed_ns = monotonic_ns();
        self.send(frame, pages as u64, 0)?;
        self.filled_ns = monotonic_ns();
        let outcome = BatchOutcome {
            read_ns: read_ns - began_ns,
            waited_ns: self.filled_ns - packed_ns,
            bytes: pages * PAGE_SIZE,
        };
        if let Some(compressor) = &mut self.compressor {
            compressor.record_outcome(outcome, &self.link);
        }
        Ok(())
    }

    fn send_zeros(&mut self, zeros: &mut Vec<PageRun>) -> Result<(), Interrupted> {
        if zeros.is_empty() {
            return Ok(());
        }
        let pages = zeros.iter().map(|run| u64::from(run.count)).sum();
        let frame = encode_zero(zeros);
        zeros.clear();
        self.send(frame, 0, pages)
    }

    fn send(&mut self, frame: Frame, pages: u64, zero_pages: u64) -> Result<(), Interrupted> {
        self.sent_at = Instant::now();
        self.outgoing
            .blocking_send(Outgoing::Frame {
                frame,
                pages,
                zero_pages,
            })
            .map_err(|_| Interrupted::Gone)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pages::Region;

    /// Memory that is all zeros.
    struct Empty;

    impl MemorySource for Empty {
        fn regions(&self) -> Vec<Region> {
            Vec::new()
        }

        fn start_dirty_log(&self) -> Result<(), HostError> {
            Ok(())
        }

        fn harvest_dirty(&self, _: usize) -> Result<Vec<u64>, HostError> {
            Ok(Vec::new())
        }

        fn clear_dirty(&self, _: usize, _: u64, _: &[u64]) -> Result<(), HostError> {
            Ok(())
        }

        fn read_pages(&self, _: usize, _: u64, buffer: &mut [u8]) -> Result<(), HostError> {
            buffer.fill(0);
            Ok(())
        }

        fn stop_dirty_log(&self) -> Result<(), HostError> {
            Ok(())
        }
    }

    /// Counts the frames that report 640 zero pages.
    fn frames(zeros_interval: Duration) -> usize {
        let (outgoing, mut sent) = mpsc::channel(64);
        let (_give_back, buffers) = mpsc::channel(1);
        let scan = Scan {
            source: Arc::new(Empty),
            bitmaps: Arc::new(vec![vec![u64::MAX; 10]]),
            chunks: ChunkPosition::default()..ChunkPosition::END,
            channel: 0,
            channels: 1,
            batch_pages: 64,
            outgoing,
            buffers,
            compressor: None,
            link: Arc::default(),
            spare: None,
            filled_ns: 0,
            stop: Arc::default(),
            zeros_interval,
            sent_at: Instant::now(),
        };
        assert!(scan.run().is_ok());
        let (mut frames, mut reported) = (0, 0);
        while let Ok(Outgoing::Frame { zero_pages, .. }) = sent.try_recv() {
            frames += 1;
            reported += zero_pages;
        }
        assert_eq!(reported, 640);
        frames
    }

    #[test]
    fn zero_pages_are_reported_during_the_scan() {
        assert_eq!(frames(Duration::MAX), 1);
        assert_eq!(frames(Duration::ZERO), 640 / READ_PAGES);
    }
}
