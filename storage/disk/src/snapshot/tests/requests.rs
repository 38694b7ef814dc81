//! Counts the storage requests and round trips of each kind of reader, on the largest disk with full metadata.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use cluster_model::SnapshotKind;
use cluster_model::ids::{SnapshotId, Token};
use futures::future::try_join_all;
use host_util::lock::MutexExt;
use tokio::time::{Instant, sleep, timeout};

use super::storage::{Handle, Storage};
use crate::backed::{BackedDisk, BackingFiles};
use crate::disk::{Disk, DiskError, DrainError, Drained, RekeyError};
use crate::snapshot::{BLOCK_BYTES, Merge, SnapshotLayer, SnapshotView, SnapshotWriter};
use crate::watched::WatchedDisk;

const DISK_BYTES: u64 = 64 << 40;
const SNAPSHOTS: usize = 32;
const DEPTH: usize = 16;
const MIB: u32 = 1 << 20;
/// The time of a read on the paused clock, which therefore counts round trips.
const ROUND_TRIP: Duration = Duration::from_secs(1);

/// The offsets of the reads of all files.
#[derive(Clone, Debug, Default)]
struct Reads(Arc<Mutex<Vec<u64>>>);

impl Reads {
    /// Opens a file without holes that repeats 16 bytes. In a table, these are two entries.
    fn file(&self, pattern: u128, size_bytes: u64) -> Arc<dyn Disk> {
        Arc::new(PatternFile {
            handle: Handle::open(&Storage::new(0), 0, size_bytes),
            pattern,
            reads: self.clone(),
        })
    }

    fn layer(&self, pattern: u128) -> SnapshotLayer {
        SnapshotLayer {
            file: self.file(pattern, SnapshotKind::Contents.file_bytes(DISK_BYTES)),
            disk_bytes: DISK_BYTES,
        }
    }

    fn view(&self, pattern: u128, layers: usize) -> SnapshotView {
        let layers = vec![self.layer(pattern); layers];
        SnapshotView::new(layers, self.file(1, DISK_BYTES), DISK_BYTES)
    }

    /// Returns the result of `work`, and its numbers of reads and of round trips.
    async fn count<T>(&self, work: impl Future<Output = T>) -> (T, (usize, u64)) {
        self.0.locked().clear();
        let began = Instant::now();
        let result = work.await;
        let reads = self.0.locked().len();
        (result, (reads, began.elapsed().as_secs()))
    }
}

#[derive(Debug)]
struct PatternFile {
    handle: Arc<Handle>,
    pattern: u128,
    reads: Reads,
}

#[async_trait]
impl Disk for PatternFile {
    crate::forward_to_disk! {
        self => self.handle;
        size_bytes, hold, release, is_held, give_back, watch, writes_unanswered, statistics
    }

    fn can_discard(&self) -> bool {
        true
    }

    async fn read(&self, offset: u64, length: u32) -> Result<Bytes, DiskError> {
        assert!(offset + u64::from(length) <= self.size_bytes());
        self.reads.0.locked().push(offset);
        sleep(ROUND_TRIP).await;
        let (start, length) = (offset as usize % 16, length as usize);
        let data = self.pattern.to_le_bytes().repeat(length / 16 + 2);
        Ok(Bytes::from(data).slice(start..start + length))
    }

    async fn write(&self, _: u64, _: Bytes) -> Result<(), DiskError> {
        Err(DiskError::Closed)
    }

    async fn flush(&self) -> Result<(), DiskError> {
        Ok(())
    }

    async fn rekey(&self, _: Token, _: Duration) -> Result<(), RekeyError> {
        Ok(())
    }

    async fn drain(&self, _: Duration) -> Result<Drained, DrainError> {
        Ok(Drained)
    }
}

/// Spreads concurrent requests up to the disk's last block.
fn offsets() -> impl Iterator<Item = u64> {
    (1..=DEPTH as u64).map(|part| DISK_BYTES / DEPTH as u64 * part - BLOCK_BYTES)
}

#[tokio::test(start_paused = true)]
async fn a_guests_reads_overlap_and_cost_one_request_each() {
    let reads = Reads::default();
    let plain = || reads.file(1, DISK_BYTES);
    let linked = |bits: u128| -> Arc<dyn Disk> {
        let (image, map) = (plain(), reads.file(bits, DISK_BYTES / BLOCK_BYTES / 8));
        Arc::new(BackedDisk::new(plain(), BackingFiles { image, map }).unwrap())
    };
    let file = reads.layer(0).file;
    let snapshot = SnapshotWriter::new(SnapshotId(1), SnapshotKind::Contents, file, DISK_BYTES);
    // The first read of a linked disk's region also loads a page of the map.
    for (kind, disk, snapshots, first) in [
        ("plain", plain(), vec![], 1_usize),
        ("under a snapshot", plain(), vec![snapshot], 1),
        ("linked, in the image", linked(0), vec![], 2),
        ("linked, overwritten", linked(u128::MAX), vec![], 2),
    ] {
        let disk = WatchedDisk::new(disk, snapshots);
        for each in [first, 1] {
            let all = try_join_all(offsets().map(|at| disk.read(at, 4096)));
            let (data, cost) = reads.count(all).await;
            assert!(data.unwrap().iter().all(|it| it[0] == 1), "{kind}");
            assert_eq!(cost, (each * DEPTH, each as u64), "{kind}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_backup_reads_through_all_snapshots_in_three_round_trips() {
    let reads = Reads::default();
    for layers in [1, SNAPSHOTS] {
        let view = reads.view(0, layers);
        let all = try_join_all(offsets().map(|at| view.read(at, BLOCK_BYTES as u32)));
        let (data, cost) = reads.count(all).await;
        assert!(data.unwrap().iter().all(Option::is_some));
        assert_eq!(cost, (DEPTH * (1 + 2 * layers), 3));
    }
}

#[tokio::test(start_paused = true)]
async fn a_search_of_an_unchanged_disk_returns_its_position() {
    let reads = Reads::default();
    let view = reads.view(0, 1);
    for offset in offsets() {
        let search = view.written_ranges(offset, MIB, DISK_BYTES);
        let (found, (requests, _)) = reads.count(search).await;
        let (ranges, next) = found.unwrap();
        assert!(ranges.is_empty() && requests <= 3);
        assert!((DISK_BYTES.min(offset + (8 << 30))..=DISK_BYTES).contains(&next));
    }
}

#[tokio::test(start_paused = true)]
async fn one_read_finds_all_changes_of_a_table_page() {
    let (reads, start) = (Reads::default(), DISK_BYTES - (32 << 20));
    // Every second block has changed, or every block.
    for (pattern, step, length) in [(2, MIB / 8, MIB / 16), ((2 << 64) | 2, MIB, MIB)] {
        let view = reads.view(pattern, 1);
        let search = view.written_ranges(start, MIB, DISK_BYTES);
        let starts = (start..DISK_BYTES).step_by(step as usize);
        let ranges = Vec::from_iter(starts.map(|at| (at, length)));
        assert_eq!(
            reads.count(search).await,
            (Ok((ranges, DISK_BYTES)), (1, 1))
        );
    }
}

#[tokio::test(start_paused = true)]
async fn interrupted_searches_for_duplicates_reach_both_halves_of_a_table() {
    let reads = Reads::default();
    let merge = Merge::new(reads.layer(0), reads.layer(0), DISK_BYTES);
    for _ in 0..64 {
        let search = timeout(ROUND_TRIP / 2, merge.discard_duplicates());
        assert!(search.await.is_err());
    }
    let (offsets, middle) = (reads.0.locked(), SnapshotKind::blocks_at(DISK_BYTES) / 2);
    assert!(offsets.iter().any(|at| *at < middle) && offsets.iter().any(|at| *at >= middle));
}
