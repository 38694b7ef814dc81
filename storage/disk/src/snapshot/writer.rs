//! Writes one snapshot file: preserves each block before the disk overwrites it. A change *tracker* only notes which
//! blocks were written.

use std::fmt;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard};

use cluster_model::SnapshotKind;
use cluster_model::ids::SnapshotId;
use futures::future::try_join_all;
use host_util::lock::MutexExt;
use tokio::sync::OnceCell;
use tokio_util::sync::CancellationToken;

use super::committer::{Committer, Observer, State};
use super::table::{self, Next, Page};
use super::{BLOCK_BYTES, ENTRY_BYTES, Entry, PAGE_ENTRIES, entries};
use crate::disk::{Disk, DiskError, DiskState, DiskStatus, StorageRoutes};

/// The blocks of one request that wait at a time: 256 MiB of the disk. A discard can cover terabytes.
const BATCH_BLOCKS_MAX: u64 = 4_096;

/// The writer of one disk's file of a snapshot.
pub struct SnapshotWriter {
    pub id: SnapshotId,
    pub(super) keeps: SnapshotKind,
    pub(super) file: Arc<dyn Disk>,
    /// Newer snapshots that are being merged into this one. Their blocks need no copy, and their files are only read.
    retired: Mutex<Vec<Arc<SnapshotWriter>>>,
    disk_bytes: u64,
    committer: Committer,
    /// Set once the entries of earlier writers are stable.
    inherited: OnceCell<()>,
    /// Cancelled when the snapshot is dropped, so that writers stop waiting for its file.
    pub(super) cancelled: CancellationToken,
}

impl fmt::Debug for SnapshotWriter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Kept").field(&self.id).finish()
    }
}

/// Frees blocks whose copy has failed or was cancelled.
struct CopyGuard<'c> {
    committer: &'c Committer,
    blocks: Vec<u64>,
}

impl Drop for CopyGuard<'_> {
    fn drop(&mut self) {
        for block in &self.blocks {
            self.committer.state().table.release(*block);
        }
        if !self.blocks.is_empty() {
            self.committer.changed.notify_waiters();
        }
    }
}

impl SnapshotWriter {
    /// Changes the route to the file's server.
    pub fn take_ways(&self, routes: &StorageRoutes) {
        self.file.take_ways(routes);
    }

    /// Creates a writer for a disk of `disk_bytes`. The file's existing entries are loaded on demand.
    pub fn new(
        id: SnapshotId,
        keeps: SnapshotKind,
        file: Arc<dyn Disk>,
        disk_bytes: u64,
    ) -> SnapshotWriter {
        let cancelled = CancellationToken::new();
        SnapshotWriter {
            id,
            keeps,
            committer: Committer::new(file.clone(), keeps, disk_bytes, cancelled.clone()),
            file,
            retired: Mutex::default(),
            disk_bytes,
            inherited: OnceCell::new(),
            cancelled,
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.committer.state()
    }

    pub(super) fn retired(&self) -> MutexGuard<'_, Vec<Arc<SnapshotWriter>>> {
        self.retired.locked()
    }

    pub(super) fn observer(&self) -> MutexGuard<'_, Option<Observer>> {
        self.committer.observer.locked()
    }

    /// Returns this snapshot's file and those of its retired snapshots.
    pub(super) fn files(&self) -> Vec<Arc<dyn Disk>> {
        let mut files = vec![self.file.clone()];
        files.extend(self.retired().iter().map(|retired| retired.file.clone()));
        files
    }

    /// Copies the table of the file's last writer. The file itself may also show entries that are not flushed yet.
    pub(super) fn inherit_table(&self, writer: &SnapshotWriter) {
        self.state().table.pages = writer.state().table.pages.clone();
    }

    /// Returns the blocks of a range. Those that were added by a later resize are not part of the snapshot.
    fn blocks(&self, offset: u64, length: u64) -> Range<u64> {
        let end = offset.saturating_add(length).min(self.disk_bytes);
        if offset < end {
            offset / BLOCK_BYTES..end.div_ceil(BLOCK_BYTES)
        } else {
            0..0
        }
    }

    /// Whether a range may be overwritten without [`SnapshotWriter::preserve`].
    pub(super) fn admit(&self, offset: u64, length: u64) -> bool {
        let (mut blocks, mut state) = (self.blocks(offset, length), self.state());
        blocks.all(|block| state.table.admit(block))
    }

    /// Durably preserves or notes every block of the range that has no entry yet.
    pub(super) async fn preserve(
        &self,
        disk: &dyn Disk,
        (offset, length): (u64, u64),
        may_mark_ahead: &(dyn Fn() -> bool + Sync),
    ) -> Result<(), DiskError> {
        let mut blocks = self.blocks(offset, length);
        while !blocks.is_empty() {
            let batch = blocks.start..blocks.end.min(blocks.start + BATCH_BLOCKS_MAX);
            let changed = self.committer.changed.notified();
            let next = self.state().table.next(batch.clone());
            match next {
                Next::Nothing => blocks.start = batch.end,
                Next::Commit => self.committer.advance(changed, may_mark_ahead).await?,
                Next::LoadPage(page) => self.load_page(page).await?,
                Next::Copy(blocks) => self.copy(disk, blocks).await?,
            }
        }
        Ok(())
    }

    pub(super) fn end_period(&self) {
        self.state().table.end_period();
    }

    pub(super) fn give_up_regions(&self) {
        self.state().table.give_up_regions();
    }

    /// Trims the regions that were given up.
    pub(super) async fn trim(&self) {
        self.commit_until(|state| !state.table.has_trims()).await;
    }

    /// Trims all regions and completes the work of dropped requests, so that the file changes no more without a new request.
    pub(super) async fn finish(&self) {
        self.give_up_regions();
        self.commit_until(State::is_idle).await;
    }

    /// Runs commits that no request needs. They are skipped if the file cannot be written, and their failure is harmless.
    async fn commit_until(&self, is_done: fn(&State) -> bool) {
        let commits = async {
            loop {
                let changed = self.committer.changed.notified();
                if is_done(&self.state()) || self.file.is_held() {
                    return;
                }
                let _ = self.committer.advance(changed, &|| false).await;
            }
        };
        let needs_rekey = async {
            let wants = |status: &DiskStatus| matches!(status.state, DiskState::NeedsRekey { .. });
            let _ = self.file.watch().wait_for(wants).await;
        };
        tokio::select! {
            biased;
            () = self.cancelled.cancelled() => {}
            () = needs_rekey => {}
            () = commits => {}
        }
    }

    async fn load_page(&self, page: u64) -> Result<(), DiskError> {
        // A retired snapshot leaves the list once this file has its blocks, so the list is read before the file.
        let retired = self.retired().clone();
        let mut bits = self.read_page(page).await?;
        if bits != Page::default() {
            // A killed writer may have left entries in a cache, which a power failure would lose.
            self.inherited.get_or_try_init(|| self.file.flush()).await?;
        }
        for retired in retired {
            let known = retired.state().table.pages.get(&page).copied();
            let theirs = match known {
                Some(known) => known,
                None => tokio::select! {
                    read = retired.read_page(page) => read?,
                    // The caller retries.
                    () = retired.cancelled.cancelled() => return Ok(()),
                },
            };
            for (bits, theirs) in bits.iter_mut().zip(theirs) {
                *bits |= theirs;
            }
        }
        // Another task may have loaded the page and marked more blocks meanwhile.
        self.state().table.pages.entry(page).or_insert(bits);
        Ok(())
    }

    async fn read_page(&self, page: u64) -> Result<Page, DiskError> {
        let bytes = PAGE_ENTRIES * ENTRY_BYTES;
        let table = self.file.read(page * bytes, bytes as u32).await?;
        let mut bits = Page::default();
        let present = (0..).zip(entries(&table));
        for (block, _) in present.filter(|(_, entry)| *entry != Entry::Unchanged) {
            table::set(&mut bits, block);
        }
        Ok(bits)
    }

    /// Copies blocks into the file, and queues their entries for a commit.
    async fn copy(&self, disk: &dyn Disk, blocks: Vec<u64>) -> Result<(), DiskError> {
        let committer = &self.committer;
        let mut guard = CopyGuard { committer, blocks };
        let runs = guard.blocks.chunk_by(|one, next| one + 1 == *next);
        let entries = try_join_all(runs.map(|run| self.copy_run(disk, run))).await?;
        let mut state = self.state();
        for (block, entry) in guard.blocks.drain(..).zip(entries.concat()) {
            state.table.enqueue(block, entry);
        }
        Ok(())
    }

    /// Copies consecutive blocks into the file, and returns their entries.
    async fn copy_run(&self, disk: &dyn Disk, run: &[u64]) -> Result<Vec<Entry>, DiskError> {
        let offset = run[0] * BLOCK_BYTES;
        let end = (offset + run.len() as u64 * BLOCK_BYTES).min(self.disk_bytes);
        let content = disk.read(offset, (end - offset) as u32).await?;
        let blocks = content.chunks(BLOCK_BYTES as usize);
        let entries: Vec<Entry> = blocks.map(Entry::of).collect();
        if entries.iter().any(|entry| *entry != Entry::Zeroes) {
            let at = SnapshotKind::blocks_at(self.disk_bytes) + offset;
            self.file.write(at, content).await?;
        }
        Ok(entries)
    }
}
