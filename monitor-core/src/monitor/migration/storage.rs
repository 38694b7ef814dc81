//! Connects the VM's disks to the engine's storage migration, and runs the copy.
//!
//! The guest keeps writing during the copy. [`OutgoingDisk`] tracks the dirty ranges, which the engine resends. Before
//! the source hands over the VM, it pauses the guest and calls [`StorageCopy::finish`], so the copies contain every
//! write.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use cluster_model::ids::{SnapshotId, Token};
use host_util::lock::MutexExt;
use migration_core::{
    Connector, CopyStatus, Credentials, DiskSink, DiskSource, Finish, HostError, SendError,
    SendOptions, copy_disks,
};
use storage_disk::disk::{Allocation, DiskStatus};
use storage_disk::snapshot::SnapshotLayer;
use storage_disk::watched::DirtyBitmap;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use crate::hypervisor::{Disk, DiskState, WatchedDisk};

/// The timeout for copying the last writes while the guest is paused.
const LAST_TIMEOUT: Duration = Duration::from_secs(8);
/// The search for a disk's data makes this many exact queries. Each further one that finds data covers at least this fraction
/// of the disk, which bounds the search of a fragmented disk. The copy skips the remaining holes with concurrent queries.
const EXACT_QUERIES_MAX: u64 = 8_192;

/// A snapshot's file that follows its disk.
#[derive(Clone, Debug)]
pub(crate) struct MovedSnapshotFile {
    pub(crate) disk: usize,
    pub(crate) snapshot: SnapshotId,
    pub(crate) path: String,
    /// The token that the file is under: older snapshots are not claimed with the disks.
    pub(crate) token: Token,
    /// The disk's size at the time of the snapshot; `None` for its present size.
    pub(crate) disk_bytes: Option<u64>,
}

/// A disk or snapshot file that is copied to the destination.
pub(super) struct OutgoingDisk {
    disk: Arc<WatchedDisk>,
    written: Arc<DirtyBitmap>,
    snapshot: Option<SnapshotLayer>,
    /// The disk offset before which all data has been marked.
    searched: AtomicU64,
}

impl OutgoingDisk {
    pub(super) fn disk(disk: Arc<WatchedDisk>) -> OutgoingDisk {
        OutgoingDisk {
            written: disk.start_tracking_changes(),
            disk,
            snapshot: None,
            searched: AtomicU64::new(0),
        }
    }

    /// Wraps a snapshot file of `disk`, which is read through a second handle.
    pub(super) fn snapshot(
        disk: &WatchedDisk,
        moved: &MovedSnapshotFile,
        file: Arc<dyn Disk>,
    ) -> OutgoingDisk {
        let mut outgoing = OutgoingDisk::disk(Arc::new(WatchedDisk::new(file.clone(), Vec::new())));
        let written = Arc::downgrade(&outgoing.written);
        let observer = move |offset, length| {
            if let Some(written) = written.upgrade() {
                written.note(offset, length);
            }
        };
        disk.cow_disk().observe(moved.snapshot, Box::new(observer));
        let disk_bytes = moved.disk_bytes.unwrap_or(disk.size_bytes());
        outgoing.snapshot = Some(SnapshotLayer { file, disk_bytes });
        outgoing
    }

    fn unsearched_bytes(&self) -> u64 {
        let snapshot = self.snapshot.as_ref();
        let end = snapshot.map_or(self.disk.size_bytes(), |it| it.disk_bytes);
        end.saturating_sub(self.searched.load(Ordering::SeqCst))
    }

    /// Marks the data in the next part from `offset` on, and returns the part's end. A disk's part has at least `min_bytes`,
    /// unless it is a hole: some storage reports a long hole in many parts.
    async fn mark_next(&self, offset: u64, min_bytes: u64) -> Result<u64, HostError> {
        if let Some(snapshot) = &self.snapshot {
            let mark = |offset, length| self.written.note(offset, length);
            return Ok(snapshot.mark_used(offset, mark).await?);
        }
        let (mut known, mut has_data) = (offset, false);
        for extent in self.disk.extents(offset, self.unsearched_bytes()).await? {
            if !extent.zeroes {
                self.written.note(known, extent.length);
                has_data = true;
            }
            known += extent.length;
        }
        if known > offset && !has_data {
            return Ok(known);
        }
        let end = known.max((offset + min_bytes).next_multiple_of(512));
        self.written.note(known, end - known);
        Ok(end)
    }
}

impl Drop for OutgoingDisk {
    fn drop(&mut self) {
        self.disk.stop_tracking();
    }
}

#[async_trait]
impl DiskSource for OutgoingDisk {
    fn size_bytes(&self) -> u64 {
        self.disk.size_bytes()
    }

    /// Tracking has begun, so a write that the search misses marks its own blocks.
    async fn find_data(&self) {
        let mut queries = 0;
        while self.unsearched_bytes() > 0 {
            let offset = self.searched.load(Ordering::SeqCst);
            let min_bytes = if queries < EXACT_QUERIES_MAX {
                0
            } else {
                self.disk.size_bytes().div_ceil(EXACT_QUERIES_MAX)
            };
            let Ok(next) = self.mark_next(offset, min_bytes).await else {
                // The copy reads the rest, and reports a lasting error. A snapshot's table precedes its blocks.
                let start = if self.snapshot.is_some() { 0 } else { offset };
                self.written.note(start, u64::MAX);
                break;
            };
            self.searched.store(next, Ordering::SeqCst);
            queries += 1;
            // Cached extents need no I/O, and the connection's heartbeats share this task.
            tokio::task::yield_now().await;
        }
        self.searched.store(u64::MAX, Ordering::SeqCst);
    }

    fn take(&self, max_bytes: u64) -> Option<(u64, u64)> {
        self.written.take(max_bytes)
    }

    fn put_back(&self, offset: u64, length: u64) {
        self.written.note(offset, length);
    }

    fn left_bytes(&self) -> u64 {
        self.unsearched_bytes() + self.written.bytes()
    }

    async fn more(&self) {
        self.written.more().await;
    }

    fn hold_back(&self, limit_bytes: Option<u64>) {
        self.written.hold_back(limit_bytes);
    }

    fn held_back_us(&self) -> u64 {
        u64::try_from(self.written.held_back().as_micros()).unwrap_or(u64::MAX)
    }

    async fn read(&self, offset: u64, length: u32) -> Result<Option<Bytes>, HostError> {
        if let Some(snapshot) = &self.snapshot
            && snapshot.is_unused(offset, length.into()).await?
        {
            return Ok(None);
        }
        let known = self.disk.extents(offset, length.into()).await?;
        if known
            .first()
            .is_some_and(|first| first.zeroes && first.length >= length.into())
        {
            return Ok(None);
        }
        Ok(Some(self.disk.read(offset, length).await?))
    }
}

/// A disk that is copied from the source. It has its own handle, because the VM's is held until the VM runs.
pub(super) struct IncomingDisk {
    file: Arc<dyn Disk>,
    /// The allocation maps of the VM's own handles, one of which may continue with this file.
    successors: Vec<Arc<Allocation>>,
}

#[async_trait]
impl DiskSink for IncomingDisk {
    fn size_bytes(&self) -> u64 {
        self.file.size_bytes()
    }

    async fn write(&self, offset: u64, data: Bytes) -> Result<(), HostError> {
        tokio::select! {
            biased;
            written = self.file.write(offset, data) => Ok(written?),
            why = self.stuck() => Err(why),
        }
    }

    async fn flush(&self) -> Result<(), HostError> {
        tokio::select! {
            biased;
            flushed = self.file.flush() => flushed?,
            why = self.stuck() => return Err(why),
        }
        // A flush follows the copy's last write.
        if let Some(copier) = self.file.allocation() {
            for successor in &self.successors {
                successor.continue_from(&copier);
            }
        }
        Ok(())
    }
}

impl IncomingDisk {
    pub(super) fn sink(file: Arc<dyn Disk>, successors: Vec<Arc<Allocation>>) -> Arc<dyn DiskSink> {
        if let Some(allocation) = file.allocation() {
            allocation.become_sole_writer();
        }
        Arc::new(IncomingDisk { file, successors })
    }

    /// Waits until the disk stalls, fails or needs a new token. A guest would wait for recovery, but a copy fails.
    async fn stuck(&self) -> HostError {
        let mut status = self.file.watch();
        let is_stuck = |status: &DiskStatus| {
            !matches!(
                status.state,
                DiskState::Ready | DiskState::Reconnecting { .. }
            )
        };
        let state = status.wait_for(is_stuck).await;
        match state.map(|status| status.state.clone()) {
            Ok(DiskState::Stalled { reason, .. } | DiskState::Failed { reason }) => reason.into(),
            Ok(DiskState::NeedsRekey { reason, .. }) => reason.into(),
            _ => "the disk was closed".into(),
        }
    }
}

/// The disk copy of one migration attempt. Dropping this stops it.
pub(super) struct StorageCopy {
    disks: Vec<Arc<OutgoingDisk>>,
    finish: Finish,
    status: watch::Receiver<CopyStatus>,
    copying: Mutex<Option<JoinHandle<Result<(), SendError>>>>,
}

impl Drop for StorageCopy {
    fn drop(&mut self) {
        if let Some(copying) = self.take() {
            copying.abort();
        }
    }
}

impl StorageCopy {
    /// Starts the copy, and cancels `failed` if it fails.
    pub(super) fn begin(
        disks: Vec<OutgoingDisk>,
        connector: Arc<dyn Connector>,
        credentials: Credentials,
        options: SendOptions,
        status: watch::Sender<CopyStatus>,
        failed: CancellationToken,
    ) -> StorageCopy {
        let disks: Vec<Arc<OutgoingDisk>> = disks.into_iter().map(Arc::new).collect();
        let sources = disks.iter().map(|disk| disk.clone() as Arc<dyn DiskSource>);
        let (finish, seen) = (Finish::new(), status.subscribe());
        let copy = copy_disks(
            connector,
            credentials,
            sources.collect(),
            options,
            status,
            finish.clone(),
        );
        let copying = host_util::spawn(async move {
            let ended = copy.await;
            if let Err(error) = &ended {
                tracing::warn!(error = error.to_string(), "the disk copy failed");
                failed.cancel();
            }
            ended
        });
        StorageCopy {
            disks,
            finish,
            status: seen,
            copying: Mutex::new(Some(copying)),
        }
    }

    fn take(&self) -> Option<JoinHandle<Result<(), SendError>>> {
        let mut copying = self.copying.locked();
        copying.take()
    }

    pub(super) fn status(&self) -> watch::Receiver<CopyStatus> {
        self.status.clone()
    }

    /// Waits until the copies are complete and durable. The guest must be paused, and its disks drained but not held.
    pub(super) async fn finish(&self) -> Result<(), HostError> {
        for disk in &self.disks {
            disk.written.drained();
        }
        self.finish.cancel();
        self.end(LAST_TIMEOUT).await.unwrap_or_else(|| {
            Err(format!("the disk copy did not finish within {LAST_TIMEOUT:?}").into())
        })
    }

    /// Returns the error of a failed copy. A copy that is still running is aborted, and has no error.
    pub(super) async fn failure(&self) -> Option<HostError> {
        self.end(Duration::ZERO).await?.err()
    }

    /// Waits for the result of the copy. Aborts the copy and returns `None` after the timeout.
    async fn end(&self, within: Duration) -> Option<Result<(), HostError>> {
        let Some(mut copying) = self.take() else {
            return Some(Err("the disk copy ended unexpectedly".into()));
        };
        match tokio::time::timeout(within, &mut copying).await {
            Ok(Ok(ended)) => Some(ended.map_err(Into::into)),
            Ok(Err(_)) => Some(Err("the disk copy was interrupted".into())),
            Err(_) => {
                copying.abort();
                None
            }
        }
    }
}

#[cfg(test)]
mod tests;
