//! A disk whose unwritten blocks are still in the image that it was created from.
//!
//! ```text
//!  read:   bit set? ── yes ─► the disk's file
//!             └─ no ─► the image's block is all zeroes? ── yes ─► the disk's file
//!                                 └─ no ─► the image
//!  write:  lock the blocks ─► copy partly written blocks from the image ─► write ─► set the bits in memory
//!  flush:  flush the disk's file ─► write the changed pages of the map ─► flush the map
//! ```
//!
//! A stored bit therefore implies its block after any crash, and a lost bit loses only a write that was never flushed.
//! Blocks of zeroes in the image need no copy and no bit, so a fill can skip them without reading the disk's file.

mod map;
mod source;

use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use cluster_model::ids::Token;
use futures::future::{join_all, try_join_all};
use host_util::lock::MutexExt;
use tokio::sync::{RwLock, watch};
use tokio::time::Instant;

pub(crate) use self::map::initial_map;
use self::source::{Change, Source};
use crate::disk::{
    Disk, DiskError, DiskState, DiskStatus, DrainError, Drained, Extent, ProbeError, RekeyError,
    StorageRoutes, check_range,
};
use crate::snapshot::{BLOCK_BYTES, status};

/// The files that complete a disk's own file.
#[derive(Debug)]
pub struct BackingFiles {
    pub image: Arc<dyn Disk>,
    pub map: Arc<dyn Disk>,
}

/// A map that cannot belong to the disk and its image.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "a disk of {disk_bytes} bytes with a block map of {map_bytes} bytes does not fit an image of {image_bytes} bytes"
)]
pub struct BackingMismatch {
    disk_bytes: u64,
    map_bytes: u64,
    image_bytes: u64,
}

/// The result of one step of a fill.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FillProgress {
    /// The disk's file has everything before this offset.
    Reached(u64),
    /// The disk's file is complete and durable, and the image and the map are closed.
    Complete,
}

/// A disk that reads its missing blocks from an image.
pub struct BackedDisk {
    inner: Arc<Inner>,
}

struct Inner {
    file: Arc<dyn Disk>,
    /// `None` once the file is complete.
    source: Mutex<Option<Arc<Source>>>,
    /// Outlives `source` while a request still uses the image or the map.
    used_source: Weak<Source>,
    /// Without ownership, the map is never written.
    is_owner: bool,
    /// A guest's write to missing blocks holds this lock shared, so that a flush can wait for it.
    first_writes: Arc<RwLock<()>>,
    /// The block at which the fill continues. A step holds this lock.
    next_block: tokio::sync::Mutex<u64>,
    /// Cleared by a drain, because a copy that arrives after the next owner's write would undo it.
    may_fill: AtomicBool,
    status: watch::Sender<DiskStatus>,
}

impl fmt::Debug for BackedDisk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("BackedDisk").field(&self.inner.file).finish()
    }
}

impl BackedDisk {
    /// Wraps the file of a disk for its owner.
    pub fn new(file: Arc<dyn Disk>, backing: BackingFiles) -> Result<BackedDisk, BackingMismatch> {
        BackedDisk::open(file, backing, true)
    }

    /// Wraps the file of a disk in order to read it, or to revert it to a snapshot.
    ///
    /// Writes bypass the map. That is correct for a revert: bits are never cleared, so a block without one had the
    /// image's contents in every snapshot.
    pub fn for_snapshots(
        file: Arc<dyn Disk>,
        backing: BackingFiles,
    ) -> Result<BackedDisk, BackingMismatch> {
        BackedDisk::open(file, backing, false)
    }

    fn open(
        file: Arc<dyn Disk>,
        backing: BackingFiles,
        is_owner: bool,
    ) -> Result<BackedDisk, BackingMismatch> {
        let (disk_bytes, image_bytes) = (file.size_bytes(), backing.image.size_bytes());
        let map_bytes = backing.map.size_bytes();
        if image_bytes > disk_bytes || map_bytes < map::needed_bytes(image_bytes) {
            return Err(BackingMismatch {
                disk_bytes,
                map_bytes,
                image_bytes,
            });
        }
        if let Some(allocation) = file.allocation() {
            allocation.set_backed(true);
        }
        let watches = [file.watch(), backing.map.watch(), backing.image.watch()];
        let status = watch::Sender::new(file.watch().borrow().clone());
        let source = Arc::new(Source::new(file.clone(), backing, is_owner));
        let inner = Arc::new(Inner {
            file,
            used_source: Arc::downgrade(&source),
            source: Mutex::new(Some(source)),
            is_owner,
            first_writes: Arc::default(),
            next_block: tokio::sync::Mutex::new(0),
            may_fill: AtomicBool::new(false),
            status,
        });
        for mut changes in watches {
            let inner = Arc::downgrade(&inner);
            host_util::spawn(async move {
                while changes.changed().await.is_ok() {
                    match inner.upgrade() {
                        Some(inner) => inner.publish(),
                        None => return,
                    }
                }
            });
        }
        Ok(BackedDisk { inner })
    }

    /// Lets [`BackedDisk::fill`] write until the next drain. The caller must know that no handover is under way.
    pub fn allow_fill(&self) {
        self.inner.may_fill.store(true, Ordering::SeqCst);
    }

    /// Copies missing blocks from the image for about `budget`, and makes them durable.
    pub async fn fill(&self, budget: Duration) -> Result<FillProgress, DiskError> {
        let inner = self.inner.clone();
        detached(async move { inner.fill(Instant::now() + budget).await }).await
    }

    /// Like [`BackedDisk::fill`], for a disk that nothing else uses. Continues from an offset that an earlier step has
    /// reached, and stops copying when the future is dropped.
    pub async fn fill_alone(
        self,
        offset: u64,
        budget: Duration,
    ) -> Result<FillProgress, DiskError> {
        self.allow_fill();
        *self.inner.next_block.lock().await = offset / BLOCK_BYTES;
        self.inner.fill(Instant::now() + budget).await
    }

    /// Applies a change to blocks of which some may be missing.
    async fn change(&self, offset: u64, change: Change) -> Result<(), DiskError> {
        let inner = &self.inner;
        check_range(offset, change.length(), inner.file.size_bytes())?;
        let Some(source) = inner.source().filter(|_| inner.is_owner) else {
            return change.apply(&*inner.file, offset).await;
        };
        if source.has_all(offset, change.length()).await? {
            return change.apply(&*inner.file, offset).await;
        }
        let writing = inner.first_writes.clone().read_owned().await;
        detached(async move {
            let _writing = writing;
            source.change(offset, change).await
        })
        .await
    }
}

/// Runs work that must keep its locks until its last write has ended, even if the caller stops waiting.
async fn detached<T: Send + 'static>(
    work: impl Future<Output = Result<T, DiskError>> + Send + 'static,
) -> Result<T, DiskError> {
    host_util::spawn(work)
        .await
        .unwrap_or(Err(DiskError::Closed))
}

impl Inner {
    fn source(&self) -> Option<Arc<Source>> {
        self.source.locked().clone()
    }

    /// Returns the files that carry the VM's token.
    fn written(&self) -> Vec<Arc<dyn Disk>> {
        let map = self.source().map(|source| source.map.file.clone());
        std::iter::once(self.file.clone()).chain(map).collect()
    }

    /// Publishes the worst state of all files. No new token can help the image.
    fn publish(&self) {
        self.status.send_if_modified(|shown| {
            let written = self.written();
            let written = written.iter().map(|file| file.watch().borrow().clone());
            let mut all: Vec<DiskStatus> = written.collect();
            if let Some(source) = self.source() {
                let stalled = |why: String| DiskState::Stalled {
                    reason: format!("cannot read the disk's image: {why}"),
                    unpromised: false,
                };
                let state = source.image.watch().borrow().state.clone();
                let state = match state {
                    DiskState::Ready | DiskState::Reconnecting { .. } => state,
                    DiskState::NeedsRekey { reason, .. } => stalled(reason.to_string()),
                    DiskState::Stalled { reason, .. } | DiskState::Failed { reason } => {
                        stalled(reason)
                    }
                };
                let token = all[0].token;
                all.push(DiskStatus { state, token });
            }
            let now = status::combine(all).filter(|now| now != shown);
            now.map(|now| *shown = now).is_some()
        });
    }

    async fn fill(&self, until: Instant) -> Result<FillProgress, DiskError> {
        let mut next = self.next_block.lock().await;
        let Some(source) = self.source() else {
            return Ok(FillProgress::Complete);
        };
        let may_fill = || self.may_fill.load(Ordering::SeqCst) && !self.file.is_held();
        if !may_fill() {
            return Ok(FillProgress::Reached(source.offset_of(*next)));
        }
        while *next < source.blocks() {
            *next = source.fill_from(*next).await?;
            if !may_fill() || Instant::now() >= until {
                break;
            }
        }
        source.map.save(&*self.file).await?;
        if *next < source.blocks() {
            return Ok(FillProgress::Reached(source.offset_of(*next)));
        }
        *self.source.locked() = None;
        if let Some(allocation) = self.file.allocation() {
            allocation.set_backed(false);
        }
        // No later release reaches the map, and a request may still be reading it.
        source.map.file.release();
        self.publish();
        Ok(FillProgress::Complete)
    }

    async fn flush(&self) -> Result<(), DiskError> {
        let Some(source) = self.source() else {
            return self.file.flush().await;
        };
        drop(self.first_writes.write().await);
        if source.map.is_saved() {
            return self.file.flush().await;
        }
        let file = self.file.clone();
        detached(async move { source.map.save(&*file).await }).await
    }

    /// Whether only the files themselves have anything left to drain.
    fn is_idle(&self) -> bool {
        self.next_block.try_lock().is_ok()
            && self.first_writes.try_write().is_ok()
            && self.source().is_none_or(|source| source.map.is_saved())
    }

    async fn needs_rekey(&self) -> DrainError {
        let mut status = self.status.subscribe();
        loop {
            let state = status.borrow_and_update().state.clone();
            if let DiskState::NeedsRekey { reason, .. } = state {
                return DrainError::NeedsRekey(reason);
            }
            if status.changed().await.is_err() {
                return DiskError::Closed.into();
            }
        }
    }
}

#[async_trait]
impl Disk for BackedDisk {
    crate::forward_to_disk! {
        self => self.inner.file;
        size_bytes, has_grown, can_discard, is_held, give_back, statistics, allocation
    }

    async fn read(&self, offset: u64, length: u32) -> Result<Bytes, DiskError> {
        check_range(offset, length.into(), self.size_bytes())?;
        match self.inner.source() {
            Some(source) => source.read(offset, length).await,
            None => self.inner.file.read(offset, length).await,
        }
    }

    async fn write(&self, offset: u64, data: Bytes) -> Result<(), DiskError> {
        self.change(offset, Change::Data(data)).await
    }

    async fn write_through(&self, offset: u64, data: Bytes) -> Result<(), DiskError> {
        check_range(offset, data.len() as u64, self.size_bytes())?;
        if let Some(source) = self.inner.source()
            && !(source.has_all(offset, data.len() as u64).await? && source.map.is_saved())
        {
            self.write(offset, data).await?;
            return self.flush().await;
        }
        self.inner.file.write_through(offset, data).await
    }

    async fn write_zeroes(
        &self,
        offset: u64,
        length: u64,
        may_free: bool,
    ) -> Result<(), DiskError> {
        self.change(offset, Change::Zeroes { length, may_free })
            .await
    }

    /// A missing block keeps the image's contents.
    async fn discard(&self, offset: u64, length: u64) -> Result<(), DiskError> {
        self.inner.file.discard(offset, length).await
    }

    async fn extents(&self, offset: u64, length: u64) -> Result<Vec<Extent>, DiskError> {
        check_range(offset, length, self.size_bytes())?;
        match self.inner.source() {
            Some(source) => source.extents(offset, length).await,
            None => self.inner.file.extents(offset, length).await,
        }
    }

    async fn flush(&self) -> Result<(), DiskError> {
        self.inner.flush().await
    }

    fn hold(&self) {
        let source = self.inner.source.locked();
        self.inner.file.hold();
        if let Some(source) = &*source {
            source.map.file.hold();
        }
    }

    fn release(&self) {
        if let Some(source) = self.inner.source() {
            source.map.expire_pages();
            source.map.file.release();
        }
        self.inner.file.release();
    }

    fn watch(&self) -> watch::Receiver<DiskStatus> {
        self.inner.publish();
        self.inner.status.subscribe()
    }

    fn writes_unanswered(&self) -> bool {
        let files = self.inner.written();
        files.iter().any(|file| file.writes_unanswered())
    }

    async fn rekey(&self, token: Token, timeout: Duration) -> Result<(), RekeyError> {
        let files = self.inner.written();
        let rekeyed = files.iter().map(|file| async move {
            let status = file.watch().borrow().clone();
            // An earlier attempt may have succeeded for one file only.
            if status.token == token && !matches!(status.state, DiskState::NeedsRekey { .. }) {
                Ok(())
            } else {
                file.rekey(token, timeout).await
            }
        });
        let rekeyed: Result<Vec<()>, RekeyError> = join_all(rekeyed).await.into_iter().collect();
        self.inner.publish();
        rekeyed.map(drop)
    }

    async fn drain(&self, timeout: Duration) -> Result<Drained, DrainError> {
        let (inner, began) = (&self.inner, Instant::now());
        inner.may_fill.store(false, Ordering::SeqCst);
        if !inner.is_idle() {
            if self.is_held() {
                return Err(DrainError::Held);
            }
            let settled = async {
                drop(inner.next_block.lock().await);
                inner.flush().await
            };
            tokio::select! {
                biased;
                settled = settled => settled?,
                error = inner.needs_rekey() => return Err(error),
                () = tokio::time::sleep(timeout) => return Err(DrainError::TimedOut(timeout)),
            }
        }
        let (files, left) = (inner.written(), timeout.saturating_sub(began.elapsed()));
        try_join_all(files.iter().map(|file| file.drain(left))).await?;
        Ok(Drained)
    }

    /// A new owner claims the disk as well as its map, so one probe is enough.
    async fn probe_fence(&self) -> Result<Token, ProbeError> {
        self.inner.file.probe_fence().await
    }

    fn take_ways(&self, routes: &StorageRoutes) {
        self.inner.file.take_ways(routes);
        if let Some(source) = self.inner.used_source.upgrade() {
            source.map.file.take_ways(routes);
            source.image.take_ways(routes);
        }
    }
}
