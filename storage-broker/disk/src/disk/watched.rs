//! Tracks the blocks that a guest writes, so that a disk can be copied while it is in use.
//!
//! ```text
//!  guest ── write ──► WatchedDisk ──► Disk
//!                         └─ on completion: marks its blocks ──► Written ──► the copier unmarks a block,
//!                                                                            then reads it, then sends it
//! ```
//! A block is marked after its write completes and unmarked before it is read, so any write that the copier misses marks it again.
//! The copy is complete when no block is marked or in flight.

use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use async_trait::async_trait;
use bytes::Bytes;
use cluster_model::ids::Token;
use tokio::sync::{Notify, watch};

use super::{
    Disk, DiskError, DiskStatistics, DiskStatus, DrainError, Drained, Extent, RekeyError,
    StorageRoutes,
};
use crate::snapshot::{CowDisk, SnapshotWriter};

/// What is noted at a time, bytes: small enough that a small write costs little to copy, large enough that the notes of a
/// disk of 1 TiB take 2 MiB.
pub const PIECE_BYTES: u64 = 64 << 10;

/// A write that waits for the copy to catch up waits no longer than this.
const HELD_BACK_MAX: Duration = Duration::from_secs(1);

/// What has been written on a disk, and not been taken out yet.
#[derive(Debug)]
pub struct Written {
    size_bytes: u64,
    pieces: Vec<AtomicU64>,
    /// How many pieces are noted; below 0 for a moment, while one that is being noted is taken out.
    noted: AtomicI64,
    /// Where [`Written::take`] goes on.
    next: AtomicU64,
    /// Told when something is noted.
    more: Notify,
    /// Told when something is taken out.
    less: Notify,
    /// Writes wait while more than this is noted, bytes.
    limit: AtomicU64,
    held_back_us: AtomicU64,
    /// Writes that nobody waited for: whether they have ended is known when the disk has been drained.
    abandoned: Mutex<Vec<(u64, u64)>>,
}

impl Written {
    /// Of a disk of that size, as if all of it had just been written.
    fn everything(size_bytes: u64) -> Written {
        let pieces = size_bytes.div_ceil(PIECE_BYTES);
        let words = (0..pieces.div_ceil(64)).map(|word| {
            let left = pieces - word * 64;
            AtomicU64::new(if left >= 64 {
                u64::MAX
            } else {
                (1 << left) - 1
            })
        });
        Written {
            size_bytes,
            pieces: words.collect(),
            noted: AtomicI64::new(pieces as i64),
            next: AtomicU64::new(0),
            more: Notify::new(),
            less: Notify::new(),
            limit: AtomicU64::new(u64::MAX),
            held_back_us: AtomicU64::new(0),
            abandoned: Mutex::default(),
        }
    }

    /// Notes that these bytes have changed.
    pub fn note(&self, offset: u64, length: u64) {
        let end = offset.saturating_add(length).min(self.size_bytes);
        if offset >= end {
            return;
        }
        let mut new = 0;
        for piece in offset / PIECE_BYTES..end.div_ceil(PIECE_BYTES) {
            let bit = 1 << (piece % 64);
            if let Some(word) = self.pieces.get((piece / 64) as usize) {
                new += i64::from(word.fetch_or(bit, Ordering::SeqCst) & bit == 0);
            }
        }
        self.noted.fetch_add(new, Ordering::SeqCst);
        self.more.notify_one();
    }

    /// Takes out the next pieces that lie side by side, `max_bytes` of them at most: where they begin and how long they
    /// are. They must be read after this, and [noted](Self::note) again if they do not arrive.
    pub fn take(&self, max_bytes: u64) -> Option<(u64, u64)> {
        let max = (max_bytes / PIECE_BYTES).max(1);
        let first = self.find(self.next.load(Ordering::Relaxed))?;
        let mut piece = first;
        while piece < first + max && self.take_out(piece) {
            piece += 1;
        }
        self.next.store(piece, Ordering::Relaxed);
        self.noted
            .fetch_sub((piece - first) as i64, Ordering::SeqCst);
        self.less.notify_waiters();
        let offset = first * PIECE_BYTES;
        let end = (piece * PIECE_BYTES).min(self.size_bytes);
        (piece > first).then_some((offset, end.saturating_sub(offset)))
    }

    fn take_out(&self, piece: u64) -> bool {
        let bit = 1 << (piece % 64);
        let word = self.pieces.get((piece / 64) as usize);
        word.is_some_and(|word| word.fetch_and(!bit, Ordering::SeqCst) & bit != 0)
    }

    /// The next noted piece from there on, and from the beginning.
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

    /// How much is noted, bytes.
    pub fn bytes(&self) -> u64 {
        self.noted.load(Ordering::SeqCst).max(0) as u64 * PIECE_BYTES
    }

    /// Waits until something is noted.
    pub async fn more(&self) {
        while self.bytes() == 0 {
            self.more.notified().await;
        }
    }

    /// From now on the guest's writes wait while more than `limit_bytes` is noted, each for a second at most; `None`: none does.
    pub fn hold_back(&self, limit_bytes: Option<u64>) {
        self.limit
            .store(limit_bytes.unwrap_or(u64::MAX), Ordering::SeqCst);
        self.less.notify_waiters();
    }

    /// For how long writes have waited for the copy in all.
    pub fn held_back(&self) -> Duration {
        Duration::from_micros(self.held_back_us.load(Ordering::Relaxed))
    }

    /// The disk has been drained: writes that were given up by who had asked for them have ended, too.
    pub fn drained(&self) {
        for (offset, length) in std::mem::take(&mut *self.abandoned()) {
            self.note(offset, length);
        }
    }

    fn abandoned(&self) -> MutexGuard<'_, Vec<(u64, u64)>> {
        self.abandoned
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    async fn wait_for_room(&self) {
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
        let _ = tokio::time::timeout(HELD_BACK_MAX, room).await;
        let waited_us = u64::try_from(began.elapsed().as_micros()).unwrap_or(u64::MAX);
        self.held_back_us.fetch_add(waited_us, Ordering::Relaxed);
    }
}

/// Notes a write when it has ended, or when nobody waits for it any more.
struct Noting<'a> {
    disk: &'a WatchedDisk,
    offset: u64,
    length: u64,
    ended: bool,
}

impl Drop for Noting<'_> {
    fn drop(&mut self) {
        // Whoever began to look while it was under way hears of it, too.
        let Some(written) = self.disk.written() else {
            return;
        };
        if !self.ended {
            written.abandoned().push((self.offset, self.length));
        }
        written.note(self.offset, self.length);
    }
}

/// See the [module](self).
pub struct WatchedDisk {
    disk: CowDisk,
    is_watched: AtomicBool,
    written: Mutex<Option<Arc<Written>>>,
}

impl fmt::Debug for WatchedDisk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("WatchedDisk").field(&self.disk).finish()
    }
}

impl WatchedDisk {
    /// That disk, with these snapshots of it, which nobody looks at yet.
    pub fn new(disk: Arc<dyn Disk>, kept: Vec<SnapshotWriter>) -> WatchedDisk {
        WatchedDisk {
            disk: CowDisk::new(disk, kept),
            is_watched: AtomicBool::new(false),
            written: Mutex::default(),
        }
    }

    /// What is written from now on; all that is there counts as written. Whoever looked before hears no more.
    pub fn look(&self) -> Arc<Written> {
        let written = Arc::new(Written::everything(self.disk.size_bytes()));
        *self.lock() = Some(written.clone());
        self.is_watched.store(true, Ordering::SeqCst);
        written
    }

    /// Nobody looks any more.
    pub fn look_away(&self) {
        self.is_watched.store(false, Ordering::SeqCst);
        if let Some(written) = self.lock().take() {
            written.hold_back(None);
        }
    }

    /// Whether somebody looks.
    pub fn is_watched(&self) -> bool {
        self.is_watched.load(Ordering::SeqCst)
    }

    /// The disk, for whoever takes snapshots.
    pub fn keeping(&self) -> &CowDisk {
        &self.disk
    }

    fn lock(&self) -> MutexGuard<'_, Option<Arc<Written>>> {
        self.written.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Carries out a change of these bytes, and notes it.
    async fn noting(
        &self,
        offset: u64,
        length: u64,
        change: impl Future<Output = Result<(), DiskError>>,
    ) -> Result<(), DiskError> {
        let mut noting = Noting {
            disk: self,
            offset,
            length,
            ended: false,
        };
        let result = change.await;
        noting.ended = true;
        result
    }

    fn written(&self) -> Option<Arc<Written>> {
        if !self.is_watched.load(Ordering::SeqCst) {
            return None;
        }
        self.lock().clone()
    }
}

#[async_trait]
impl Disk for WatchedDisk {
    fn size_bytes(&self) -> u64 {
        self.disk.size_bytes()
    }

    fn has_grown(&self, size_bytes: u64) {
        self.disk.has_grown(size_bytes);
    }

    async fn read(&self, offset: u64, length: u32) -> Result<Bytes, DiskError> {
        self.disk.read(offset, length).await
    }

    async fn write(&self, offset: u64, data: Bytes) -> Result<(), DiskError> {
        if let Some(written) = self.written() {
            written.wait_for_room().await;
        }
        let length = data.len() as u64;
        let change = self.disk.write(offset, data);
        self.noting(offset, length, change).await
    }

    async fn write_zeroes(
        &self,
        offset: u64,
        length: u64,
        may_free: bool,
    ) -> Result<(), DiskError> {
        let change = self.disk.write_zeroes(offset, length, may_free);
        self.noting(offset, length, change).await
    }

    async fn discard(&self, offset: u64, length: u64) -> Result<(), DiskError> {
        let change = self.disk.discard(offset, length);
        self.noting(offset, length, change).await
    }

    async fn extents(&self, offset: u64, length: u64) -> Result<Vec<Extent>, DiskError> {
        self.disk.extents(offset, length).await
    }

    async fn flush(&self) -> Result<(), DiskError> {
        self.disk.flush().await
    }

    fn take_ways(&self, ways: &StorageRoutes) {
        self.disk.take_ways(ways);
    }

    fn hold(&self) {
        self.disk.hold();
    }

    fn release(&self) {
        self.disk.release();
    }

    fn is_held(&self) -> bool {
        self.disk.is_held()
    }

    fn give_back(&self, refused: bool) {
        self.disk.give_back(refused);
    }

    fn watch(&self) -> watch::Receiver<DiskStatus> {
        self.disk.watch()
    }

    fn writes_unanswered(&self) -> bool {
        self.disk.writes_unanswered()
    }

    async fn rekey(&self, token: Token, timeout: Duration) -> Result<(), RekeyError> {
        self.disk.rekey(token, timeout).await
    }

    async fn drain(&self, timeout: Duration) -> Result<Drained, DrainError> {
        self.disk.drain(timeout).await
    }

    fn statistics(&self) -> DiskStatistics {
        self.disk.statistics()
    }
}

#[cfg(test)]
mod tests;
