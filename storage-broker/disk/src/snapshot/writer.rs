//! Writes one snapshot file: preserves each block before the disk overwrites it. A change *tracker* only notes which
//! blocks were written.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::{Bytes, BytesMut};
use cluster_model::SnapshotKind;
use cluster_model::ids::SnapshotId;
use futures::future::try_join_all;
use host_util::lock::MutexExt;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use super::{BLOCK_BYTES, ENTRY_BYTES, Entry, PAGE_ENTRIES, entries};
use crate::disk::{Disk, DiskError, StorageRoutes};

/// Blocks that are copied together: 1 MiB, so that a large write waits for a few requests and not for hundreds.
const COPY_BATCH_MAX: usize = 16;

/// Blocks that a tracker notes together: 256 MiB of the disk, 32 KiB of the table.
const TRACK_BATCH_MAX: usize = 4_096;

/// A tracker pays one flush per update, so it notes ahead of a sequential write of at least this many blocks (4 MiB)...
const STREAM_BLOCKS_MIN: u64 = 64;
/// ...by this fraction of the write's length, which bounds what an incremental backup copies needlessly.
const AHEAD_DIVISOR: u64 = 4;

/// A callback that receives the offset and length of each change to a snapshot's file, after the change.
pub type Observer = Box<dyn Fn(u64, u64) + Send>;

/// One bit for each block of a table page.
type Page = [u64; PAGE_ENTRIES as usize / 64];

/// The writer of one disk's file of a snapshot.
pub struct SnapshotWriter {
    pub id: SnapshotId,
    pub(super) keeps: SnapshotKind,
    pub(super) file: Arc<dyn Disk>,
    /// Newer snapshots that are being merged into this one. Their blocks need no copy, and their files are only read.
    retired: Mutex<Vec<Arc<SnapshotWriter>>>,
    observer: Mutex<Option<Observer>>,
    disk_bytes: u64,
    table: Mutex<Table>,
    /// Notified when a copy succeeds or fails.
    changed: Notify,
    /// Cancelled when the snapshot is dropped, so that writers stop waiting for its file.
    pub(super) cancelled: CancellationToken,
}

/// The cached state of the file's table.
#[derive(Debug, Default)]
struct Table {
    /// For each page loaded so far, one bit per block that has an entry.
    pages: BTreeMap<u64, Page>,
    /// The blocks that are being copied.
    busy: BTreeSet<u64>,
    /// The blocks of a tracker's latest sequential write.
    stream: Range<u64>,
}

impl fmt::Debug for SnapshotWriter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Kept").field(&self.id).finish()
    }
}

/// The next step before a range may be overwritten.
enum Next {
    Nothing,
    /// Another task is copying one of the blocks.
    Wait,
    /// This table page must be loaded first.
    LoadPage(u64),
    /// The caller must copy these blocks.
    Copy(Vec<u64>),
}

/// Blocks that are being copied. The copy may be cancelled.
struct CopyGuard<'k> {
    kept: &'k SnapshotWriter,
    blocks: Vec<u64>,
    done: bool,
}

impl Drop for CopyGuard<'_> {
    fn drop(&mut self) {
        let mut table = self.kept.table();
        for block in &self.blocks {
            table.busy.remove(block);
            if self.done {
                table.mark(*block);
            }
        }
        drop(table);
        if let Some(observer) = &*self.kept.observer() {
            for block in &self.blocks {
                observer(block * ENTRY_BYTES, ENTRY_BYTES);
                let place = SnapshotKind::blocks_at(self.kept.disk_bytes) + block * BLOCK_BYTES;
                observer(place, BLOCK_BYTES);
            }
        }
        self.kept.changed.notify_waiters();
    }
}

impl Table {
    fn mark(&mut self, block: u64) {
        if let Some(page) = self.pages.get_mut(&(block / PAGE_ENTRIES)) {
            let at = block % PAGE_ENTRIES;
            page[(at / 64) as usize] |= 1 << (at % 64);
        }
    }

    /// Extends the blocks that a tracker is about to note, if they continue a long sequential write.
    fn note_ahead(&mut self, blocks: &mut Vec<u64>, disk_blocks: u64) {
        let (Some(&first), Some(&last)) = (blocks.first(), blocks.last()) else {
            return;
        };
        // The concurrent requests of one stream arrive slightly out of order.
        if first.abs_diff(self.stream.end) > STREAM_BLOCKS_MIN / AHEAD_DIVISOR {
            self.stream = first..first;
        }
        let written = (self.stream.start..=last).rev();
        let is_written = |block: &u64| *block >= first || self.is_taken(*block);
        let length = written.take_while(is_written).take(TRACK_BATCH_MAX).count() as u64;
        let ahead = match length >= STREAM_BLOCKS_MIN {
            true => length / AHEAD_DIVISOR,
            false => 0,
        };
        let end = (last + 1 + ahead).min(disk_blocks);
        let is_free = |block: &u64| self.has(*block).is_some() && !self.is_taken(*block);
        blocks.extend((last + 1..end).take_while(is_free));
        self.stream.end = self.stream.end.max(blocks.last().unwrap_or(&last) + 1);
    }

    fn is_taken(&self, block: u64) -> bool {
        self.has(block) == Some(true) || self.busy.contains(&block)
    }

    /// Whether a block has an entry; `None` if its page is not loaded.
    fn has(&self, block: u64) -> Option<bool> {
        let page = self.pages.get(&(block / PAGE_ENTRIES))?;
        let at = block % PAGE_ENTRIES;
        Some(page[(at / 64) as usize] & 1 << (at % 64) != 0)
    }
}

impl SnapshotWriter {
    /// Changes the route to the file's server.
    pub fn take_ways(&self, ways: &StorageRoutes) {
        self.file.take_ways(ways);
    }

    /// Creates a writer for a disk of `disk_bytes`. The file's existing entries are loaded on demand.
    pub fn new(
        id: SnapshotId,
        keeps: SnapshotKind,
        file: Arc<dyn Disk>,
        disk_bytes: u64,
    ) -> SnapshotWriter {
        SnapshotWriter {
            id,
            keeps,
            file,
            retired: Mutex::default(),
            observer: Mutex::default(),
            disk_bytes,
            table: Mutex::default(),
            changed: Notify::new(),
            cancelled: CancellationToken::new(),
        }
    }

    fn table(&self) -> MutexGuard<'_, Table> {
        self.table.locked()
    }

    pub(super) fn retired(&self) -> MutexGuard<'_, Vec<Arc<SnapshotWriter>>> {
        self.retired.locked()
    }

    pub(super) fn observer(&self) -> MutexGuard<'_, Option<Observer>> {
        self.observer.locked()
    }

    /// Returns this snapshot's file and those of its retired snapshots.
    pub(super) fn files(&self) -> Vec<Arc<dyn Disk>> {
        let mut files = vec![self.file.clone()];
        files.extend(self.retired().iter().map(|retired| retired.file.clone()));
        files
    }

    /// Copies the table of the file's last writer. The file itself may also show entries that are not flushed yet.
    pub(super) fn inherit_table(&self, writer: &SnapshotWriter) {
        self.table().pages = writer.table().pages.clone();
    }

    fn next(&self, blocks: Range<u64>) -> Next {
        let mut table = self.table();
        let (mut copy, mut waits) = (Vec::new(), false);
        let together_max = match self.keeps {
            SnapshotKind::Contents => COPY_BATCH_MAX,
            SnapshotKind::Changes => TRACK_BATCH_MAX,
        };
        for block in blocks {
            match table.has(block) {
                None => return Next::LoadPage(block / PAGE_ENTRIES),
                Some(true) => {}
                Some(false) if table.busy.contains(&block) => waits = true,
                Some(false) if copy.len() < together_max => copy.push(block),
                Some(false) => break,
            }
        }
        if !copy.is_empty() {
            if self.keeps == SnapshotKind::Changes {
                table.note_ahead(&mut copy, self.disk_bytes.div_ceil(BLOCK_BYTES));
            }
            table.busy.extend(&copy);
            Next::Copy(copy)
        } else if waits {
            Next::Wait
        } else {
            Next::Nothing
        }
    }

    /// Durably preserves or notes every block of the range that has no entry yet.
    pub(super) async fn preserve(
        &self,
        disk: &dyn Disk,
        offset: u64,
        length: u64,
    ) -> Result<(), DiskError> {
        // Blocks that were added by a later resize are not part of the snapshot.
        let end = offset.saturating_add(length).min(self.disk_bytes);
        if offset >= end {
            return Ok(());
        }
        let blocks = offset / BLOCK_BYTES..end.div_ceil(BLOCK_BYTES);
        loop {
            let changed = self.changed.notified();
            match self.next(blocks.clone()) {
                Next::Nothing => return Ok(()),
                Next::Wait => changed.await,
                Next::LoadPage(page) => self.load_page(page).await?,
                Next::Copy(blocks) => {
                    let mut busy = CopyGuard {
                        kept: self,
                        blocks,
                        done: false,
                    };
                    self.copy(disk, &busy.blocks).await?;
                    busy.done = true;
                }
            }
        }
    }

    async fn load_page(&self, page: u64) -> Result<(), DiskError> {
        // A retired snapshot leaves the list once this file has its blocks, so the list is read before the file.
        let retired = self.retired().clone();
        let mut bits = self.read_page(page).await?;
        for retired in retired {
            let known = retired.table().pages.get(&page).copied();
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
        self.table().pages.entry(page).or_insert(bits);
        Ok(())
    }

    async fn read_page(&self, page: u64) -> Result<Page, DiskError> {
        let bytes = PAGE_ENTRIES * ENTRY_BYTES;
        let table = self.file.read(page * bytes, bytes as u32).await?;
        let mut bits = Page::default();
        for (at, entry) in entries(&table).enumerate() {
            bits[at / 64] |= u64::from(entry != Entry::Unchanged) << (at % 64);
        }
        Ok(bits)
    }

    async fn copy(&self, disk: &dyn Disk, blocks: &[u64]) -> Result<(), DiskError> {
        let runs = blocks.chunk_by(|one, next| one + 1 == *next);
        let kept = try_join_all(runs.map(|run| self.copy_run(disk, run))).await?;
        if kept.iter().any(|(_, has_blocks)| *has_blocks) {
            self.file.flush().await?;
        }
        let written = kept.into_iter().map(|((first, entries), _)| {
            let at = first * ENTRY_BYTES;
            self.file.write(at, entries)
        });
        try_join_all(written).await?;
        self.file.flush().await
    }

    /// Copies consecutive blocks into the file. Returns their entries, which the caller must write, and whether any
    /// data was written.
    async fn copy_run(
        &self,
        disk: &dyn Disk,
        run: &[u64],
    ) -> Result<((u64, Bytes), bool), DiskError> {
        let first = run.first().copied().unwrap_or(0);
        let mut numbers = BytesMut::with_capacity(run.len() * ENTRY_BYTES as usize);
        if self.keeps == SnapshotKind::Changes {
            for _ in run {
                numbers.extend_from_slice(&Entry::Changed.number().to_le_bytes());
            }
            return Ok(((first, numbers.freeze()), false));
        }
        let offset = first * BLOCK_BYTES;
        let end = (offset + run.len() as u64 * BLOCK_BYTES).min(self.disk_bytes);
        let content = disk.read(offset, (end - offset) as u32).await?;
        let mut has_blocks = false;
        for block in content.chunks(BLOCK_BYTES as usize) {
            let entry = Entry::of(block);
            has_blocks |= entry != Entry::Zeroes;
            numbers.extend_from_slice(&entry.number().to_le_bytes());
        }
        if has_blocks {
            let at = SnapshotKind::blocks_at(self.disk_bytes) + offset;
            self.file.write(at, content).await?;
        }
        Ok(((first, numbers.freeze()), has_blocks))
    }
}
