//! Tracks the blocks that a guest writes, so that the monitor can copy a disk in use during a storage migration.
//!
//! ```text
//!  guest ── write ──► WatchedDisk ──► Disk
//!                         └─ on completion: marks its blocks ──► bitmap ───► the copier unmarks a block,
//!                                                                            then reads it, then sends it
//! ```
//! A block is marked after its write completes and unmarked before it is read, so any write that the copier misses marks it again.
//! The copy is complete when no block is marked or in flight.

mod requests;

use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::time::{Duration, Instant};

use async_trait::async_trait;
use bytes::Bytes;
use cluster_model::ids::Token;
use host_util::lock::MutexExt;
use tokio::sync::Notify;

use self::requests::RequestCounter;
pub use self::requests::RequestTotals;
use crate::backed::BackedDisk;
use crate::disk::{Disk, DiskError, DrainError, Drained, Extent, ProbeError, RekeyError};
use crate::snapshot::{CowDisk, SnapshotWriter};

/// The tracking granularity: small enough that a small write is cheap to copy, and large enough that the bitmap of a 1
/// TiB disk takes 2 MiB.
pub const PIECE_BYTES: u64 = 64 << 10;

/// The longest time that a write waits for the copy to catch up.
const THROTTLE_MAX: Duration = Duration::from_secs(1);

/// The blocks of a disk that still have to be copied.
#[derive(Debug)]
pub struct DirtyBitmap {
    size_bytes: u64,
    pieces: Vec<AtomicU64>,
    /// The number of marked blocks. Briefly negative if a block is taken while it is being marked.
    dirty_blocks: AtomicI64,
    /// The block at which [`DirtyBitmap::take`] continues.
    next: AtomicU64,
    /// Notified when blocks are marked.
    more: Notify,
    /// Notified when blocks are taken.
    less: Notify,
    /// Writes wait while more than this many bytes are dirty.
    limit: AtomicU64,
    held_back_us: AtomicU64,
    /// The ranges of writes whose futures were dropped. They are known to be complete only after a drain.
    abandoned: Mutex<Vec<(u64, u64)>>,
}

impl DirtyBitmap {
    fn all_dirty(size_bytes: u64) -> DirtyBitmap {
        let bitmap = DirtyBitmap::clean(size_bytes);
        bitmap.note(0, size_bytes);
        bitmap
    }

    fn clean(size_bytes: u64) -> DirtyBitmap {
        let words = (0..size_bytes.div_ceil(64 * PIECE_BYTES)).map(|_| AtomicU64::new(0));
        DirtyBitmap {
            size_bytes,
            pieces: words.collect(),
            dirty_blocks: AtomicI64::new(0),
            next: AtomicU64::new(0),
            more: Notify::new(),
            less: Notify::new(),
            limit: AtomicU64::new(u64::MAX),
            held_back_us: AtomicU64::new(0),
            abandoned: Mutex::default(),
        }
    }

    /// Marks a range as dirty.
    pub fn note(&self, offset: u64, length: u64) {
        let end = offset.saturating_add(length).min(self.size_bytes);
        if offset >= end {
            return;
        }
        let mut new = 0;
        let (mut piece, last) = (offset / PIECE_BYTES, end.div_ceil(PIECE_BYTES));
        while piece < last {
            let count = (last - piece).min(64 - piece % 64);
            let bits = (u64::MAX >> (64 - count)) << (piece % 64);
            if let Some(word) = self.pieces.get((piece / 64) as usize) {
                new += i64::from((bits & !word.fetch_or(bits, Ordering::SeqCst)).count_ones());
            }
            piece += count;
        }
        self.dirty_blocks.fetch_add(new, Ordering::SeqCst);
        self.more.notify_one();
    }

    /// Unmarks the next run of dirty blocks, up to `max_bytes`, and returns its offset and length. The caller must read
    /// the run afterwards, and [mark](Self::note) it again if the transfer fails.
    pub fn take(&self, max_bytes: u64) -> Option<(u64, u64)> {
        // A search would visit the whole bitmap.
        if self.bytes() == 0 {
            return None;
        }
        let max = (max_bytes / PIECE_BYTES).max(1);
        let first = self.find(self.next.load(Ordering::Relaxed))?;
        let mut piece = first;
        while piece < first + max && self.clear(piece) {
            piece += 1;
        }
        self.next.store(piece, Ordering::Relaxed);
        self.dirty_blocks
            .fetch_sub((piece - first) as i64, Ordering::SeqCst);
        self.less.notify_waiters();
        let offset = first * PIECE_BYTES;
        let end = (piece * PIECE_BYTES).min(self.size_bytes);
        (piece > first).then_some((offset, end.saturating_sub(offset)))
    }

    fn clear(&self, piece: u64) -> bool {
        let bit = 1 << (piece % 64);
        let word = self.pieces.get((piece / 64) as usize);
        word.is_some_and(|word| word.fetch_and(!bit, Ordering::SeqCst) & bit != 0)
    }

    /// Finds the next dirty block, wrapping around at the end.
    fn find(&self, from: u64) -> Option<u64> {
        let words = self.pieces.len();
        if words == 0 {
            return None;
        }
        let (start, within) = ((from / 64) as usize % words, from % 64);
        (0..=words).find_map(|step| {
            let at = (start + step) % words;
            let word = self.pieces.get(at)?.load(Ordering::SeqCst);
            let word = if step == 0 {
                word & (u64::MAX << within)
            } else {
                word
            };
            (word != 0).then(|| at as u64 * 64 + u64::from(word.trailing_zeros()))
        })
    }

    /// Returns the number of dirty bytes.
    pub fn bytes(&self) -> u64 {
        self.dirty_blocks.load(Ordering::SeqCst).max(0) as u64 * PIECE_BYTES
    }

    /// Waits until a block is dirty.
    pub async fn more(&self) {
        while self.bytes() == 0 {
            self.more.notified().await;
        }
    }

    /// Delays each guest write by up to a second while more than `limit_bytes` are dirty. `None` ends the throttling.
    pub fn hold_back(&self, limit_bytes: Option<u64>) {
        self.limit
            .store(limit_bytes.unwrap_or(u64::MAX), Ordering::SeqCst);
        self.less.notify_waiters();
    }

    /// Returns the total time for which writes were throttled.
    pub fn held_back(&self) -> Duration {
        Duration::from_micros(self.held_back_us.load(Ordering::Relaxed))
    }

    /// Marks the ranges of abandoned writes again. Call this after a drain, when they have completed.
    pub fn drained(&self) {
        for (offset, length) in std::mem::take(&mut *self.abandoned()) {
            self.note(offset, length);
        }
    }

    fn abandoned(&self) -> MutexGuard<'_, Vec<(u64, u64)>> {
        self.abandoned.locked()
    }

    async fn throttle(&self) {
        if self.bytes() <= self.limit.load(Ordering::SeqCst) {
            return;
        }
        let began = Instant::now();
        let room = async {
            loop {
                let less = self.less.notified();
                if self.bytes() <= self.limit.load(Ordering::SeqCst) {
                    return;
                }
                less.await;
            }
        };
        let _ = tokio::time::timeout(THROTTLE_MAX, room).await;
        let waited_us = u64::try_from(began.elapsed().as_micros()).unwrap_or(u64::MAX);
        self.held_back_us.fetch_add(waited_us, Ordering::Relaxed);
    }
}

/// Marks a write's blocks when it completes or its future is dropped.
struct MarkOnDrop<'a> {
    disk: &'a WatchedDisk,
    offset: u64,
    length: u64,
    ended: bool,
}

impl Drop for MarkOnDrop<'_> {
    fn drop(&mut self) {
        // Looked up only now, because tracking may have started during the write.
        let Some(written) = self.disk.written() else {
            return;
        };
        if !self.ended {
            written.abandoned().push((self.offset, self.length));
        }
        written.note(self.offset, self.length);
    }
}

/// A disk whose writes can be tracked in a [`DirtyBitmap`].
pub struct WatchedDisk {
    disk: CowDisk,
    /// The layer below the snapshots, with the name of its map, until a storage move replaces it.
    backed: Option<(String, Weak<BackedDisk>)>,
    is_watched: AtomicBool,
    written: Mutex<Option<Arc<DirtyBitmap>>>,
    /// The volume's address and the file's name.
    location: (String, String),
    reads: RequestCounter,
    writes: RequestCounter,
}

impl fmt::Debug for WatchedDisk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("WatchedDisk").field(&self.disk).finish()
    }
}

impl WatchedDisk {
    /// Wraps a disk and its snapshot files. Tracking is initially off.
    pub fn new(disk: Arc<dyn Disk>, kept: Vec<SnapshotWriter>) -> WatchedDisk {
        WatchedDisk {
            disk: CowDisk::new(disk, kept).with_write_ahead(),
            backed: None,
            is_watched: AtomicBool::new(false),
            written: Mutex::default(),
            location: Default::default(),
            reads: RequestCounter::default(),
            writes: RequestCounter::default(),
        }
    }

    /// Labels the disk with its volume's address and its file's name.
    #[must_use]
    pub fn with_location(mut self, volume: String, path: String) -> WatchedDisk {
        self.location = (volume, path);
        self
    }

    /// Returns the labels of [`WatchedDisk::with_location`].
    pub fn location(&self) -> (&str, &str) {
        (&self.location.0, &self.location.1)
    }

    /// Returns the totals of the completed reads, and of the completed writes.
    pub fn request_totals(&self) -> (RequestTotals, RequestTotals) {
        (self.reads.totals(), self.writes.totals())
    }

    /// Like [`WatchedDisk::new`], for a backed disk whose block map is the file `map`.
    pub fn over_backed(disk: BackedDisk, map: String, kept: Vec<SnapshotWriter>) -> WatchedDisk {
        let disk = Arc::new(disk);
        WatchedDisk {
            backed: Some((map, Arc::downgrade(&disk))),
            ..WatchedDisk::new(disk, kept)
        }
    }

    /// Returns the backed disk below the snapshots, if its block map is the file `map`.
    pub fn backed(&self, map: &str) -> Option<Arc<BackedDisk>> {
        let (_, disk) = self.backed.as_ref().filter(|(name, _)| name == map)?;
        disk.upgrade()
    }

    /// Starts tracking in a new bitmap, with every block dirty. Any earlier bitmap gets no further updates.
    pub fn start_tracking(&self) -> Arc<DirtyBitmap> {
        self.track_in(DirtyBitmap::all_dirty(self.disk.size_bytes()))
    }

    /// Like [`WatchedDisk::start_tracking`], with no block dirty. The caller then marks those that hold data.
    pub fn start_tracking_changes(&self) -> Arc<DirtyBitmap> {
        self.track_in(DirtyBitmap::clean(self.disk.size_bytes()))
    }

    fn track_in(&self, written: DirtyBitmap) -> Arc<DirtyBitmap> {
        let written = Arc::new(written);
        *self.lock() = Some(written.clone());
        self.is_watched.store(true, Ordering::SeqCst);
        written
    }

    /// Stops tracking and throttling.
    pub fn stop_tracking(&self) {
        self.is_watched.store(false, Ordering::SeqCst);
        if let Some(written) = self.lock().take() {
            written.hold_back(None);
        }
    }

    /// Whether writes are being tracked.
    pub fn is_watched(&self) -> bool {
        self.is_watched.load(Ordering::SeqCst)
    }

    /// Returns the snapshot layer below this one.
    pub fn cow_disk(&self) -> &CowDisk {
        &self.disk
    }

    fn lock(&self) -> MutexGuard<'_, Option<Arc<DirtyBitmap>>> {
        self.written.locked()
    }

    /// Runs a change to a range, and then marks the range.
    async fn tracked(
        &self,
        offset: u64,
        length: u64,
        change: impl Future<Output = Result<(), DiskError>>,
    ) -> Result<(), DiskError> {
        let mut tracked = MarkOnDrop {
            disk: self,
            offset,
            length,
            ended: false,
        };
        let result = change.await;
        tracked.ended = true;
        result
    }

    fn written(&self) -> Option<Arc<DirtyBitmap>> {
        if !self.is_watched.load(Ordering::SeqCst) {
            return None;
        }
        self.lock().clone()
    }
}

#[async_trait]
impl Disk for WatchedDisk {
    crate::forward_to_disk! {
        self => self.disk;
        size_bytes, has_grown, can_discard, hold, release, is_held, give_back, watch,
        writes_unanswered, take_ways, statistics, allocation
    }

    async fn read(&self, offset: u64, length: u32) -> Result<Bytes, DiskError> {
        let began = Instant::now();
        let data = self.disk.read(offset, length).await?;
        self.reads.add(length.into(), began);
        Ok(data)
    }

    async fn write(&self, offset: u64, data: Bytes) -> Result<(), DiskError> {
        if let Some(written) = self.written() {
            written.throttle().await;
        }
        let (length, began) = (data.len() as u64, Instant::now());
        let change = self.disk.write(offset, data);
        self.tracked(offset, length, change).await?;
        self.writes.add(length, began);
        Ok(())
    }

    async fn write_through(&self, offset: u64, data: Bytes) -> Result<(), DiskError> {
        if let Some(written) = self.written() {
            written.throttle().await;
        }
        let (length, began) = (data.len() as u64, Instant::now());
        let change = self.disk.write_through(offset, data);
        self.tracked(offset, length, change).await?;
        self.writes.add(length, began);
        Ok(())
    }

    async fn write_zeroes(
        &self,
        offset: u64,
        length: u64,
        may_free: bool,
    ) -> Result<(), DiskError> {
        let change = self.disk.write_zeroes(offset, length, may_free);
        self.tracked(offset, length, change).await
    }

    async fn discard(&self, offset: u64, length: u64) -> Result<(), DiskError> {
        let change = self.disk.discard(offset, length);
        self.tracked(offset, length, change).await
    }

    async fn extents(&self, offset: u64, length: u64) -> Result<Vec<Extent>, DiskError> {
        self.disk.extents(offset, length).await
    }

    async fn flush(&self) -> Result<(), DiskError> {
        self.disk.flush().await
    }

    async fn rekey(&self, token: Token, timeout: Duration) -> Result<(), RekeyError> {
        self.disk.rekey(token, timeout).await
    }

    async fn drain(&self, timeout: Duration) -> Result<Drained, DrainError> {
        self.disk.drain(timeout).await
    }

    async fn probe_fence(&self) -> Result<Token, ProbeError> {
        self.disk.probe_fence().await
    }
}

#[cfg(test)]
mod tests;
