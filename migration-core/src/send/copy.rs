//! The sender's basic steps: copy the pages in a bitmap, read the dirty log, and send a control frame.
//!
//! The source's driver calls these in each *round*, one pass over the dirty pages. Reading a page clears its dirty bit,
//! so a round keeps its bitmap until the destination acknowledges it. Long rounds are acknowledged in *portions*, and a
//! reconnect resends only those that some connection (*channel*) has not acknowledged.

use super::channel::Outgoing;
use super::portions::{ChunkPosition, forget_before, portion_end};
use super::scan::{Interrupted, Scan};
use super::{Driver, flatten, micros};
use crate::capabilities::Capabilities;
use crate::error::{HostError, SendError};
use crate::frame::{BATCH_PAGES_MAX, ChannelTotals, Frame, Kind, RoundMark};
use crate::machine::{MachineSource, MigrationSource};
use crate::pages::{PAGE_SIZE, count_set};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio::time::Instant;

/// The interval for reporting zero pages, well below the stall timeout.
const ZEROS_EVERY: Duration = Duration::from_millis(500);

pub(crate) const ALL_CHUNKS: Range<ChunkPosition> = ChunkPosition {
    region: 0,
    chunk: 0,
}..ChunkPosition::END;

impl<S: MigrationSource + ?Sized> Driver<S> {
    /// Copies the pages in the bitmaps and waits for their acknowledgement, reconnecting if necessary. Returns the time
    /// spent disconnected.
    pub(super) async fn copy_round(
        &mut self,
        round: u32,
        mut bitmaps: Vec<Vec<u64>>,
    ) -> Result<Duration, SendError> {
        let mut away = Duration::ZERO;
        loop {
            let (due, mut ends) = (Arc::new(bitmaps), Vec::new());
            let Err(lost) = self.copy_portions(round, &due, &mut ends).await else {
                return Ok(away);
            };
            let broke_at = Instant::now();
            let arrived = self.arrived(round, ends.len());
            self.reconnect(lost).await?;
            away += broke_at.elapsed();
            // The dirty log has already been cleared, so only these bitmaps record the pages to resend.
            bitmaps = Arc::unwrap_or_clone(due);
            if let Some(&position) = arrived.checked_sub(1).and_then(|last| ends.get(last)) {
                forget_before(&mut bitmaps, position);
            }
            let pages = bitmaps.iter().map(|bits| count_set(bits)).sum();
            let before = self.common.counters.pages.load(Ordering::Relaxed);
            self.meter.begin_round(pages, before);
        }
    }

    /// Sends a round in portions, and appends the end of each one except the last to `ends`.
    async fn copy_portions(
        &mut self,
        round: u32,
        bitmaps: &Arc<Vec<Vec<u64>>>,
        ends: &mut Vec<ChunkPosition>,
    ) -> Result<(), SendError> {
        let agreed = self.status.borrow().agreed.capabilities;
        let mut from = ChunkPosition::default();
        loop {
            let end = if agreed.has(Capabilities::REJOIN) {
                portion_end(bitmaps, from, self.options.portion_pages)
            } else {
                ChunkPosition::END
            };
            self.copy(bitmaps, from..end).await?;
            if end == ChunkPosition::END {
                break;
            }
            ends.push(end);
            self.mark_round(RoundMark {
                portion: ends.len() as u32,
                ..RoundMark::end(round)
            })
            .await?;
            from = end;
        }
        let end = RoundMark::end(round);
        self.mark_round(end).await?;
        self.wait_until(|driver| driver.acknowledged.iter().all(|acked| *acked == end))
            .await
            .map_err(stalled_at(
                "waiting for the destination to acknowledge a round",
            ))
    }

    /// Returns how many of the round's `portions` are acknowledged on every channel.
    fn arrived(&self, round: u32, portions: usize) -> usize {
        let on_channel = |acked: &RoundMark| match acked.portion as usize {
            _ if acked.round != round => 0,
            0 => portions,
            portion => portion,
        };
        let channels = self.acknowledged.iter().map(on_channel);
        channels.min().unwrap_or(0)
    }

    /// Copies the marked pages within `chunks`, over all channels in parallel.
    pub(super) async fn copy(
        &mut self,
        bitmaps: &Arc<Vec<Vec<u64>>>,
        chunks: Range<ChunkPosition>,
    ) -> Result<(), SendError> {
        let batch_pages = self.batch_pages();
        // Skip the delta cache in the first round, because most pages are sent only once.
        let agreed = self.status.borrow().agreed.capabilities;
        let changes = !self.rounds.is_empty() && agreed.has(Capabilities::CHANGES);
        let mut scans = JoinSet::new();
        for number in 0..self.channels.len() {
            let channel = &mut self.channels[number];
            let Some(buffers) = channel.buffers.take() else {
                continue;
            };
            let mut compressor = channel.compressor.take();
            if changes && let Some(compressor) = &mut compressor {
                compressor.remember(self.options.channels);
            }
            let scan = Scan {
                source: Arc::clone(&self.source),
                bitmaps: Arc::clone(bitmaps),
                chunks: chunks.clone(),
                channel: number as u16,
                channels: self.options.channels,
                batch_pages,
                outgoing: channel.outgoing.clone(),
                buffers,
                compressor,
                link: Arc::clone(&channel.link),
                spare: None,
                filled_ns: 0,
                stop: Arc::clone(&self.common.stop),
                zeros_interval: ZEROS_EVERY,
                sent_at: std::time::Instant::now(),
            };
            let alive = self.alive.clone();
            scans.spawn_blocking(move || {
                let _alive = alive;
                (number, scan.run())
            });
        }
        while let Some(joined) = self.supervise(scans.join_next()).await? {
            let what = "read guest memory";
            match joined.map_err(|panic| SendError::Host {
                what,
                source: panic.into(),
            })? {
                (number, Ok((buffers, compressor))) => {
                    self.channels[number].buffers = Some(buffers);
                    self.channels[number].compressor = compressor;
                }
                (_, Err(Interrupted::Host(error))) => return Err(error),
                // Wait for the channel to report its own error.
                (_, Err(Interrupted::Gone)) => return self.wait_until(|_| false).await,
            }
        }
        Ok(())
    }

    /// Returns the batch size. Under a bandwidth limit, a batch holds about 20 ms of data.
    fn batch_pages(&self) -> usize {
        match self.options.cap.bytes_s() {
            0 => BATCH_PAGES_MAX / 2,
            cap => (cap / 50 / PAGE_SIZE as u64).clamp(4, BATCH_PAGES_MAX as u64 / 2) as usize,
        }
    }

    pub(super) async fn harvest(&mut self) -> Result<Vec<Vec<u64>>, SendError> {
        let source = Arc::clone(&self.source);
        let regions = Arc::clone(&self.regions);
        let began = Instant::now();
        let bitmaps = self
            .host("read the dirty log", move || {
                let mut bitmaps = Vec::with_capacity(regions.len());
                for (index, region) in regions.iter().enumerate() {
                    let mut bits = source.harvest_dirty(index)?;
                    if bits.len() != region.bitmap_words() {
                        let due = region.bitmap_words();
                        let found = bits.len();
                        return Err(format!(
                            "the bitmap of region {index} has {found} words, expected {due}"
                        )
                        .into());
                    }
                    region.mask_tail(&mut bits);
                    bitmaps.push(bits);
                }
                Ok(bitmaps)
            })
            .await?;
        self.harvest_us = micros(began.elapsed());
        Ok(bitmaps)
    }
}

impl<S: MachineSource + ?Sized> Driver<S> {
    pub(super) async fn mark_round(&mut self, mark: RoundMark) -> Result<(), SendError> {
        for number in 0..self.channels.len() {
            self.send_frame(number, mark.encode(Kind::RoundEnd)).await?;
        }
        Ok(())
    }

    /// Waits until all queued frames are written, and returns each channel's totals.
    pub(super) async fn flush(&mut self) -> Result<Vec<ChannelTotals>, SendError> {
        let mut totals = Vec::with_capacity(self.channels.len());
        for number in 0..self.channels.len() {
            let (done, flushed) = oneshot::channel();
            self.order(number, Outgoing::Flush(done)).await?;
            match self.supervise(flushed).await? {
                Ok(channel) => totals.push(channel),
                Err(_) => self.wait_until(|_| false).await?,
            }
        }
        Ok(totals)
    }

    pub(super) async fn send_frame(
        &mut self,
        channel: usize,
        frame: Frame,
    ) -> Result<(), SendError> {
        self.order(channel, frame.into()).await
    }

    pub(super) async fn order(&mut self, channel: usize, order: Outgoing) -> Result<(), SendError> {
        let outgoing = self.channels[channel].outgoing.clone();
        match self.supervise(outgoing.send(order)).await? {
            Ok(()) => Ok(()),
            // The writer has exited. Wait for its error.
            Err(_) => self.wait_until(|_| false).await,
        }
    }

    /// Runs blocking monitor code.
    pub(super) async fn host<T: Send + 'static>(
        &mut self,
        what: &'static str,
        work: impl FnOnce() -> Result<T, HostError> + Send + 'static,
    ) -> Result<T, SendError> {
        let done = self.supervise(host_util::spawn_blocking(work)).await;
        flatten(what, done.map_err(stalled_at(what))?)
    }
}

/// Names the step in the error of a stall, which tells a stuck source from a stuck destination.
fn stalled_at(what: &'static str) -> impl FnOnce(SendError) -> SendError {
    move |error| match error {
        SendError::TimedOut { limit_ms, .. } => SendError::TimedOut { what, limit_ms },
        other => other,
    }
}
