//! A disk that copies old contents to its snapshot files before overwriting them.

use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use cluster_model::SnapshotKind;
use cluster_model::ids::{SnapshotId, Token};
use futures::future::{join_all, try_join_all};
use host_util::lock::MutexExt;
use tokio::sync::{OwnedRwLockWriteGuard, RwLock, watch};

use super::committer::Observer;
use super::status;
use super::write_ahead::{ExactTracking, WriteAhead};
use super::writer::SnapshotWriter;
use crate::disk::{
    Disk, DiskError, DiskState, DiskStatus, DrainError, Drained, Extent, ProbeError, RekeyError,
    StorageRoutes,
};

/// A large range is preserved and zeroed in chunks of this size.
const ZEROES_CHUNK_BYTES: u64 = 8 << 20;

/// A disk that copies each block to its snapshot files before overwriting it.
pub struct CowDisk {
    inner: Arc<Inner>,
}

struct Inner {
    disk: Mutex<Arc<dyn Disk>>,
    /// Writes hold this lock shared. Adding a snapshot holds it exclusively.
    writers: Arc<RwLock<()>>,
    kept: Mutex<Vec<Arc<SnapshotWriter>>>,
    /// Held files of retired snapshots, whose last writes may still be under way.
    abandoned: Mutex<Vec<Arc<dyn Disk>>>,
    write_ahead: Arc<WriteAhead>,
    /// The worst status of the disk and its snapshot files.
    status: watch::Sender<DiskStatus>,
}

/// Blocks all writes to a disk until it is dropped.
#[derive(Debug)]
pub struct WritePause {
    _writers: OwnedRwLockWriteGuard<()>,
    _exact: ExactTracking,
}

impl fmt::Debug for CowDisk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("KeepingDisk")
            .field("disk", &self.inner.disk())
            .field("kept", &self.inner.kept())
            .finish()
    }
}

impl Inner {
    fn disk(&self) -> Arc<dyn Disk> {
        self.disk.locked().clone()
    }

    fn kept(&self) -> Vec<Arc<SnapshotWriter>> {
        self.lock().clone()
    }

    fn trackers(&self) -> Vec<Arc<SnapshotWriter>> {
        let mut kept = self.kept();
        kept.retain(|kept| kept.keeps == SnapshotKind::Changes);
        kept
    }

    fn lock(&self) -> MutexGuard<'_, Vec<Arc<SnapshotWriter>>> {
        self.kept.locked()
    }

    fn abandoned(&self) -> MutexGuard<'_, Vec<Arc<dyn Disk>>> {
        self.abandoned.locked()
    }

    /// Returns the disk and all snapshot files.
    fn all(&self) -> Vec<Arc<dyn Disk>> {
        let kept = self.kept().into_iter().flat_map(|kept| kept.files());
        std::iter::once(self.disk()).chain(kept).collect()
    }

    /// Publishes the worst state and the oldest token of all files.
    fn publish(&self) {
        self.status.send_if_modified(|shown| {
            let all = self.all();
            let all = all.iter().map(|disk| disk.watch().borrow().clone());
            match status::combine(all.collect()).filter(|now| now != shown) {
                Some(now) => {
                    *shown = now;
                    true
                }
                None => false,
            }
        });
    }

    async fn preserve(&self, offset: u64, length: u64) -> Result<(), DiskError> {
        if self.lock().iter().all(|kept| kept.admit(offset, length)) {
            return Ok(());
        }
        loop {
            let (kept, disk) = (self.kept(), &*self.disk());
            let contents = kept.iter().find(|it| it.keeps == SnapshotKind::Contents);
            let contents = contents.map(|kept| kept.id);
            let keeping = kept.iter().map(|kept| async move {
                // A backup may be reading a tracker that is older than the snapshot. Marking ahead would enlarge that backup,
                // and gain nothing: each block that is new to this tracker waits for its copy too.
                let may_mark_ahead = || Some(kept.id) > contents && self.write_ahead.is_allowed();
                tokio::select! {
                    biased;
                    () = kept.cancelled.cancelled() => Ok(()),
                    done = kept.preserve(disk, (offset, length), &may_mark_ahead) => done,
                }
            });
            try_join_all(keeping).await?;
            // An older snapshot may have replaced a cancelled one.
            if !kept.iter().any(|kept| kept.cancelled.is_cancelled()) {
                return Ok(());
            }
        }
    }
}

/// Republishes the combined status whenever `disk` changes, until either is dropped.
fn forward_status(inner: &Arc<Inner>, disk: &Arc<dyn Disk>) {
    let (inner, mut watch) = (Arc::downgrade(inner), disk.watch());
    host_util::spawn(async move {
        while watch.changed().await.is_ok() {
            match inner.upgrade() {
                Some(inner) => inner.publish(),
                None => return,
            }
        }
    });
}

impl CowDisk {
    /// Wraps a disk with its snapshot files. Among snapshots with contents, the last in the list is written, and newer
    /// ones are *retired*: they are only read while they are merged. See [`cluster_model::Vm::written_snapshots`].
    pub fn new(disk: Arc<dyn Disk>, mut kept: Vec<SnapshotWriter>) -> CowDisk {
        let status = watch::Sender::new(disk.watch().borrow().clone());
        let inner = Arc::new(Inner {
            disk: Mutex::new(disk.clone()),
            writers: Arc::default(),
            kept: Mutex::default(),
            abandoned: Mutex::default(),
            write_ahead: Arc::default(),
            status,
        });
        forward_status(&inner, &disk);
        let disk = CowDisk { inner };
        let has_contents = |kept: &SnapshotWriter| kept.keeps == SnapshotKind::Contents;
        let written = kept.iter().rfind(|kept| has_contents(kept));
        let written = written.map(|kept| kept.id);
        let retired = kept.extract_if(.., |kept| has_contents(kept) && Some(kept.id) > written);
        let retired: Vec<Arc<SnapshotWriter>> = retired.map(Arc::new).collect();
        if let Some(written) = kept.iter().rfind(|kept| has_contents(kept)) {
            *written.retired() = retired;
        }
        disk.take(kept.into_iter().map(Arc::new).collect());
        disk
    }

    /// Lets the trackers mark ahead. Only a monitor may: a trim removes entries, so no other writer may follow under its token.
    pub(crate) fn with_write_ahead(self) -> CowDisk {
        let inner = Arc::downgrade(&self.inner);
        let trackers = move || Some(inner.upgrade()?.trackers());
        self.inner.write_ahead.enable(trackers);
        self
    }

    /// Trims the trackers in the background and keeps them exact, so that a later drain does not have to write them.
    pub fn track_exactly(&self) -> ExactTracking {
        self.inner.write_ahead.suspend(&self.inner.trackers())
    }

    /// Replaces the list of snapshots. Among those with contents, only the newest stays.
    fn take(&self, mut kept: Vec<Arc<SnapshotWriter>>) {
        let contents = kept
            .iter()
            .filter(|kept| kept.keeps == SnapshotKind::Contents);
        let newest = contents.map(|kept| kept.id).max();
        kept.retain(|kept| kept.keeps == SnapshotKind::Changes || Some(kept.id) == newest);
        kept.sort_by_key(|kept| kept.id);
        // If a snapshot was opened twice, the existing writer wins.
        kept.dedup_by_key(|kept| kept.id);
        let mut present = self.inner.lock();
        let is_new = |kept: &&Arc<SnapshotWriter>| present.iter().all(|known| known.id != kept.id);
        for new in kept.iter().filter(is_new) {
            self.adopt(new);
        }
        for old in present.iter() {
            if kept.iter().all(|kept| kept.id != old.id) {
                old.cancelled.cancel();
            }
        }
        *present = kept;
        drop(present);
        self.inner.publish();
    }

    /// Continues with complete copies of the disk and its snapshots. The disk must be drained and held; the copies are held too.
    pub fn replace_files(&self, disk: Arc<dyn Disk>, kept: Vec<SnapshotWriter>) {
        self.take(Vec::new());
        disk.hold();
        forward_status(&self.inner, &disk);
        *self.inner.disk.locked() = disk;
        self.take(kept.into_iter().map(Arc::new).collect());
    }

    /// Makes a snapshot's files follow the disk. The caller holds the lock on the list.
    fn adopt(&self, kept: &SnapshotWriter) {
        if kept.keeps == SnapshotKind::Contents
            && let Some(disk) = self.allocation()
            && let Some(snapshot) = kept.file.allocation()
        {
            disk.cover_with(&snapshot);
        }
        for file in kept.files() {
            if self.inner.disk().is_held() {
                file.hold();
            }
            forward_status(&self.inner, &file);
        }
    }

    /// Reports later changes of a snapshot's file to `observer`, in place of any earlier one. Only written files change.
    pub fn observe(&self, id: SnapshotId, observer: Observer) {
        if let Some(kept) = self.inner.lock().iter().find(|kept| kept.id == id) {
            *kept.observer() = Some(observer);
        }
    }

    /// Returns the snapshot that receives overwritten contents.
    pub fn written_snapshot(&self) -> Option<SnapshotId> {
        let kept = self.inner.lock();
        let written = kept
            .iter()
            .find(|kept| kept.keeps == SnapshotKind::Contents);
        written.map(|kept| kept.id)
    }

    /// Writes an older snapshot in place of the current one. `retired` are all newer ones, including the current one.
    ///
    /// Waits for no write, so it works on a full volume. [`CowDisk::is_sealed`] tells when the last one has ended.
    pub fn resume(&self, older: SnapshotWriter, retired: Vec<SnapshotWriter>) {
        let mut present = self.inner.lock();
        let has_contents = |kept: &&mut Arc<SnapshotWriter>| kept.keeps == SnapshotKind::Contents;
        let Some(written) = present.iter_mut().find(has_contents) else {
            return;
        };
        // A write that passes its check for cancellation has marked its blocks before the table is copied.
        written.cancelled.cancel();
        written.file.hold();
        self.inner.abandoned().push(written.file.clone());
        if let Some(same) = retired.iter().find(|retired| retired.id == written.id) {
            same.inherit_table(written);
        }
        *older.retired() = retired.into_iter().map(Arc::new).collect();
        self.adopt(&older);
        *written = Arc::new(older);
        present.sort_by_key(|kept| kept.id);
        drop(present);
        self.inner.publish();
    }

    /// Whether no write to a retired snapshot's file can arrive any more.
    pub fn is_sealed(&self) -> bool {
        let mut abandoned = self.inner.abandoned();
        abandoned.retain(|file| file.writes_unanswered());
        abandoned.is_empty()
    }

    /// Closes the files of all retired snapshots but these: the others have been merged.
    pub fn retain_retired(&self, ids: &[SnapshotId]) {
        for kept in self.inner.kept() {
            for merged in kept.retired().extract_if(.., |it| !ids.contains(&it.id)) {
                merged.cancelled.cancel();
            }
        }
        self.inner.publish();
    }

    /// Returns the snapshots being maintained, in ascending order.
    pub fn ids(&self) -> Vec<SnapshotId> {
        self.inner.lock().iter().map(|kept| kept.id).collect()
    }

    /// Drops all snapshots except `ids`. Waits for no write, so it can unblock a guest on a full volume.
    pub fn let_go(&self, ids: &[SnapshotId]) {
        let mut kept = self.inner.kept();
        kept.retain(|kept| ids.contains(&kept.id));
        self.take(kept);
    }

    /// Flushes the disk, and blocks further writes until the result is dropped.
    pub async fn pause_writes(&self) -> Result<WritePause, DiskError> {
        // A backup reads the trackers once its snapshot is taken.
        let exact = self.track_exactly();
        join_all(self.inner.trackers().iter().map(|tracker| tracker.trim())).await;
        // Flush most of the data while the guest is still running.
        self.inner.disk().flush().await?;
        let writers = self.inner.writers.clone().write_owned().await;
        // A write whose future was dropped may still be in flight.
        self.inner.disk().flush().await?;
        Ok(WritePause {
            _writers: writers,
            _exact: exact,
        })
    }

    /// Adds the `new` snapshots, and from then on maintains only those in `ids`.
    pub fn keep_up(&self, _: &WritePause, ids: &[SnapshotId], new: Vec<SnapshotWriter>) {
        self.keep_up_at_rest(ids, new);
    }

    /// Like [`CowDisk::keep_up`], for a VM that has not started running and so needs no pause.
    pub fn keep_up_at_rest(&self, ids: &[SnapshotId], new: Vec<SnapshotWriter>) {
        let mut kept = self.inner.kept();
        kept.extend(new.into_iter().map(Arc::new));
        kept.retain(|kept| ids.contains(&kept.id));
        self.take(kept);
    }
}

#[async_trait]
impl Disk for CowDisk {
    crate::forward_to_disk! {
        self => self.inner.disk();
        size_bytes, has_grown, can_discard, is_held, statistics, allocation
    }

    async fn read(&self, offset: u64, length: u32) -> Result<Bytes, DiskError> {
        self.inner.disk().read(offset, length).await
    }

    async fn write(&self, offset: u64, data: Bytes) -> Result<(), DiskError> {
        let _writer = self.inner.writers.read().await;
        self.inner.preserve(offset, data.len() as u64).await?;
        self.inner.disk().write(offset, data).await
    }

    async fn write_through(&self, offset: u64, data: Bytes) -> Result<(), DiskError> {
        let _writer = self.inner.writers.read().await;
        self.inner.preserve(offset, data.len() as u64).await?;
        self.inner.disk().write_through(offset, data).await
    }

    async fn write_zeroes(
        &self,
        offset: u64,
        length: u64,
        may_free: bool,
    ) -> Result<(), DiskError> {
        let (mut at, end) = (offset, offset.saturating_add(length));
        loop {
            let piece = (end - at).min(ZEROES_CHUNK_BYTES);
            let _writer = self.inner.writers.read().await;
            if self.inner.lock().is_empty() {
                return self.inner.disk().write_zeroes(at, end - at, may_free).await;
            }
            self.inner.preserve(at, piece).await?;
            self.inner.disk().write_zeroes(at, piece, may_free).await?;
            at += piece;
            if at >= end {
                return Ok(());
            }
        }
    }

    /// With a snapshot of the contents nothing is discarded: the data would have to be copied first.
    async fn discard(&self, offset: u64, length: u64) -> Result<(), DiskError> {
        let _writer = self.inner.writers.read().await;
        let disk = self.inner.disk();
        if self.inner.lock().is_empty() || !disk.can_discard() {
            return disk.discard(offset, length).await;
        }
        if self.written_snapshot().is_some() {
            return Ok(());
        }
        // Holes do not change, and noting them would put all of a guest's free space into the next backup.
        let (mut at, end) = (offset, offset.saturating_add(length));
        while at < end {
            for extent in disk.extents(at, end - at).await? {
                if !extent.zeroes {
                    self.inner.preserve(at, extent.length).await?;
                    disk.discard(at, extent.length).await?;
                }
                at += extent.length;
            }
        }
        Ok(())
    }

    async fn extents(&self, offset: u64, length: u64) -> Result<Vec<Extent>, DiskError> {
        self.inner.disk().extents(offset, length).await
    }

    async fn flush(&self) -> Result<(), DiskError> {
        // Snapshot files need no flush here, because each copy is flushed before its block is overwritten.
        self.inner.disk().flush().await
    }

    fn hold(&self) {
        // The lock ensures that a file that is added concurrently is held too.
        let kept = self.inner.lock();
        self.inner.disk().hold();
        for file in kept.iter().flat_map(|kept| kept.files()) {
            file.hold();
        }
    }

    fn release(&self) {
        let kept = self.inner.lock();
        for file in kept.iter().flat_map(|kept| kept.files()) {
            file.release();
        }
        self.inner.disk().release();
    }

    fn give_back(&self, refused: bool) {
        for disk in self.inner.all() {
            disk.give_back(refused);
        }
    }

    fn watch(&self) -> watch::Receiver<DiskStatus> {
        // A new subscriber must see the current status.
        self.inner.publish();
        self.inner.status.subscribe()
    }

    fn writes_unanswered(&self) -> bool {
        !self.is_sealed() || self.inner.all().iter().any(|disk| disk.writes_unanswered())
    }

    async fn rekey(&self, token: Token, timeout: Duration) -> Result<(), RekeyError> {
        // The claim of the new token has fenced off any writes in flight.
        self.inner.abandoned().clear();
        let all = self.inner.all();
        let rekeyed = all.iter().map(|disk| async move {
            let status = disk.watch().borrow().clone();
            let wants = matches!(status.state, DiskState::NeedsRekey { .. });
            // An earlier attempt may have succeeded for this file and failed for another.
            if status.token == token && !wants {
                Ok(())
            } else {
                disk.rekey(token, timeout).await
            }
        });
        let rekeyed: Result<Vec<()>, RekeyError> = join_all(rekeyed).await.into_iter().collect();
        // The caller reads the status immediately afterwards.
        self.inner.publish();
        rekeyed.map(drop)
    }

    async fn drain(&self, timeout: Duration) -> Result<Drained, DrainError> {
        let waited = async {
            // A write that is still preserving old contents has not reached the disk yet.
            let _writers = self.inner.writers.write().await;
            join_all(self.inner.kept().iter().map(|kept| kept.finish())).await;
        };
        if self.inner.lock().is_empty() {
            return self.inner.disk().drain(timeout).await;
        }
        if self.is_held() && self.inner.writers.try_write().is_err() {
            return Err(DrainError::Held);
        }
        let began = tokio::time::Instant::now();
        let late = |_| DrainError::TimedOut(timeout);
        tokio::time::timeout(timeout, waited).await.map_err(late)?;
        let all = self.inner.all();
        let left = timeout.saturating_sub(began.elapsed());
        try_join_all(all.iter().map(|disk| disk.drain(left))).await?;
        Ok(Drained)
    }

    fn take_ways(&self, routes: &StorageRoutes) {
        for disk in self.inner.all() {
            disk.take_ways(routes);
        }
    }

    /// A new owner claims the disk as well as its snapshot files, so one probe is enough.
    async fn probe_fence(&self) -> Result<Token, ProbeError> {
        self.inner.disk().probe_fence().await
    }
}
