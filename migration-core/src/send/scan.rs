//! Turns one channel's share of a round's dirty bitmap into frames.

use crate::clock::monotonic_ns;
use crate::compression::{BatchCompressor, BatchOutcome, Link};
use crate::error::{HostError, SendError};
use crate::frame::{BatchBuilder, Frame, Kind, PageRun, RUNS_MAX, encode_zero, push_run};
use crate::machine::MemorySource;
use crate::pages::{CHUNK_PAGES, PAGE_SIZE, channel_of, is_zero, runs};
use crate::send::channel::Outgoing;
use crate::send::portions::{CHUNK_WORDS, Place};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use tokio::sync::mpsc;

/// Pages read at a time: small enough that the zero scan and the checksum find them in the cache.
const READ_PAGES: usize = 32;

/// What a scan needs; runs on a blocking thread of its own, so that page faults and ioctls of the
/// monitor hold up no one's heartbeat, and so that reading and sending overlap.
pub struct Scan<S: ?Sized> {
    pub source: Arc<S>,
    pub bitmaps: Arc<Vec<Vec<u64>>>,
    /// Which of its chunks.
    pub chunks: Range<Place>,
    pub channel: u16,
    pub channels: u16,
    /// Pages of a batch.
    pub batch_pages: usize,
    pub outgoing: mpsc::Sender<Outgoing>,
    pub buffers: mpsc::Receiver<Vec<u8>>,
    /// Packs batches, where the destination can unpack them.
    pub packer: Option<BatchCompressor>,
    pub link: Arc<Link>,
    /// A batch's buffer that was packed into another.
    pub spare: Option<Vec<u8>>,
    /// When the last batch was handed on, CLOCK_MONOTONIC ns; 0 before.
    pub filled_ns: u64,
    /// Set when the attempt is over.
    pub stop: Arc<AtomicBool>,
    /// Zero pages that were found are told of at least so often: a memory without content is no standstill, however
    /// large it is and however long its pages take to be touched first.
    pub tells_every: Duration,
    /// When something was last sent.
    pub told_at: Instant,
}

/// Why a scan ended early.
pub enum Interrupted {
    /// The channel or the attempt is gone; its own error says why.
    Gone,
    /// The monitor failed.
    Host(SendError),
}

fn host(what: &'static str) -> impl Fn(HostError) -> Interrupted {
    move |source| Interrupted::Host(SendError::Host { what, source })
}

impl<S: MemorySource + ?Sized> Scan<S> {
    /// Sends all that this channel carries of the bitmaps; gives the buffers and the packer back for the next round.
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
                let place = Place {
                    region: index,
                    chunk,
                };
                let ours = self.chunks.contains(&place)
                    && channel_of(index, first_page, self.channels) == self.channel;
                if !ours || bits.iter().all(|&word| word == 0) {
                    continue;
                }
                if self.stop.load(Ordering::Relaxed) {
                    return Err(Interrupted::Gone);
                }
                // Cleared before it is read: a write in between is read now, and sent again.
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
        Ok((self.buffers, self.packer))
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
                // The queue bounds how many there are; one that has not come back yet is replaced.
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
            // The copy is scanned, not guest memory: what is judged zero is what would be sent.
            let mut kept = 0;
            for at in 0..count {
                let number = page + at as u64;
                if is_zero(&builder.tail(at - kept + 1)[(at - kept) * PAGE_SIZE..]) {
                    push_run(zeros, region as u32, number, 1);
                    if let Some(packer) = &mut self.packer {
                        packer.zeroed(region as u32, number);
                    }
                } else {
                    builder.keep(at - kept, region as u32, number);
                    kept += 1;
                }
            }
            page += count as u64;
            if zeros.len() >= RUNS_MAX - READ_PAGES || self.told_at.elapsed() >= self.tells_every {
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
        let Some(packer) = &mut self.packer else {
            let frame = Frame::around(Kind::Pages, batch.into_bytes());
            return self.send(frame, pages as u64, 0);
        };
        let began_ns = self.filled_ns;
        let read_ns = monotonic_ns();
        let (frame, spare) = packer.frame(batch);
        self.spare = spare;
        let packed_ns = monotonic_ns();
        self.send(frame, pages as u64, 0)?;
        self.filled_ns = monotonic_ns();
        let handed = BatchOutcome {
            read_ns: read_ns - began_ns,
            waited_ns: self.filled_ns - packed_ns,
            bytes: pages * PAGE_SIZE,
        };
        if let Some(packer) = &mut self.packer {
            packer.handed(handed, &self.link);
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
        self.told_at = Instant::now();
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

    /// Memory without content.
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

    /// How many frames tell of 640 zero pages.
    fn frames(tells_every: Duration) -> usize {
        let (outgoing, mut sent) = mpsc::channel(64);
        let (_give_back, buffers) = mpsc::channel(1);
        let scan = Scan {
            source: Arc::new(Empty),
            bitmaps: Arc::new(vec![vec![u64::MAX; 10]]),
            chunks: Place::default()..Place::END,
            channel: 0,
            channels: 1,
            batch_pages: 64,
            outgoing,
            buffers,
            packer: None,
            link: Arc::default(),
            spare: None,
            filled_ns: 0,
            stop: Arc::default(),
            tells_every,
            told_at: Instant::now(),
        };
        assert!(scan.run().is_ok());
        let (mut frames, mut told) = (0, 0);
        while let Ok(Outgoing::Frame { zero_pages, .. }) = sent.try_recv() {
            frames += 1;
            told += zero_pages;
        }
        assert_eq!(told, 640);
        frames
    }

    #[test]
    fn a_memory_without_content_is_told_of_while_it_is_read() {
        assert_eq!(frames(Duration::MAX), 1);
        assert_eq!(frames(Duration::ZERO), 640 / READ_PAGES);
    }
}
