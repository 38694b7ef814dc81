//! Tests snapshots of local disks with concurrent writers.

mod backed;
mod commits;
mod requests;
mod storage;

use std::str::FromStr;
use std::sync::Arc;

use bytes::Bytes;
use cluster_model::SnapshotKind;
use cluster_model::ids::{SnapshotId, Token};

use super::*;
use crate::disk::{Disk, DiskSpec, LocalDisk};
use crate::volume::{DiskPath, VolumeAddress};

/// Deliberately not a multiple of the block size.
const DISK_BYTES: u64 = BLOCK_BYTES * 600 + 512;

struct Fixture {
    directory: tempfile::TempDir,
}

impl Fixture {
    fn new() -> Fixture {
        let directory = tempfile::tempdir().unwrap();
        Fixture { directory }
    }

    /// Opens or creates a file of that size.
    async fn open(&self, name: &str, size_bytes: u64) -> Arc<dyn Disk> {
        let path = self.directory.path().join(name);
        let mut options = std::fs::File::options();
        let file = options.create(true).truncate(false).write(true).open(path);
        file.unwrap().set_len(size_bytes).unwrap();
        let volume = VolumeAddress::Directory(self.directory.path().to_owned());
        let spec = DiskSpec::new(volume, DiskPath::from_str(name).unwrap(), 1, Token(1));
        Arc::new(LocalDisk::open(&spec).await.unwrap())
    }

    async fn file(&self, id: u64, keeps: SnapshotKind) -> Arc<dyn Disk> {
        let size_bytes = keeps.file_bytes(DISK_BYTES).next_multiple_of(512);
        self.open(&format!("{id}.snap"), size_bytes).await
    }

    async fn kept(&self, id: u64, keeps: SnapshotKind) -> SnapshotWriter {
        let file = self.file(id, keeps).await;
        SnapshotWriter::new(SnapshotId(id), keeps, file, DISK_BYTES)
    }

    async fn disk(&self) -> Arc<CowDisk> {
        let disk = self.open("disk.raw", DISK_BYTES).await;
        Arc::new(CowDisk::new(disk, Vec::new()))
    }

    async fn take(&self, disk: &CowDisk, id: u64, keeps: SnapshotKind) {
        let new = vec![self.kept(id, keeps).await];
        let stands = disk.pause_writes().await.unwrap();
        let mut ids = disk.ids();
        ids.push(SnapshotId(id));
        disk.keep_up(&stands, &ids, new);
    }

    async fn view(&self, ids: &[u64]) -> SnapshotView {
        let mut through = Vec::new();
        for id in ids {
            through.push(SnapshotLayer {
                file: self.file(*id, SnapshotKind::Contents).await,
                disk_bytes: DISK_BYTES,
            });
        }
        SnapshotView::new(through, self.open("disk.raw", DISK_BYTES).await, DISK_BYTES)
    }
}

async fn all(view: &SnapshotView) -> Vec<u8> {
    let mut content = Vec::new();
    while (content.len() as u64) < DISK_BYTES {
        let offset = content.len() as u64;
        let length = (7 * BLOCK_BYTES).min(DISK_BYTES - offset) as u32;
        match view.read(offset, length).await.unwrap() {
            Some(bytes) => content.extend_from_slice(&bytes),
            None => content.resize(content.len() + length as usize, 0),
        }
    }
    content
}

async fn whole(disk: &dyn Disk) -> Vec<u8> {
    disk.read(0, DISK_BYTES as u32).await.unwrap().to_vec()
}

/// Writes a range that is derived from `number` and may span blocks.
async fn write(disk: &dyn Disk, number: u64) {
    let offset = number * 7_919 % (DISK_BYTES / 512) * 512;
    let length = (number % 300 * 512 + 512).min(DISK_BYTES - offset);
    if number.is_multiple_of(17) {
        return disk.write_zeroes(offset, length, true).await.unwrap();
    }
    let data = Bytes::from(vec![number as u8 | 1; length as usize]);
    disk.write(offset, data).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn snapshots_are_stable_during_writes() {
    let scene = Fixture::new();
    let disk = scene.disk().await;
    let mut held = Vec::new();
    for snapshot in 1..=3 {
        for number in 0..40 {
            write(&*disk, snapshot * 1_000 + number).await;
        }
        held.push(whole(&*disk).await);
        scene.take(&disk, snapshot, SnapshotKind::Contents).await;
        assert_eq!(
            disk.ids(),
            [SnapshotId(snapshot)],
            "one takes over from the other"
        );
    }
    // Several writers hit the same blocks while the snapshots are read.
    let writers = (0..4).map(|writer| {
        let disk = disk.clone();
        tokio::spawn(async move {
            for number in 0..200 {
                write(&*disk, writer * 31 + number * 5).await;
            }
        })
    });
    let writers: Vec<_> = writers.collect();
    let views = [vec![1, 2, 3], vec![2, 3], vec![3]];
    while !writers.iter().all(tokio::task::JoinHandle::is_finished) {
        for (ids, held) in views.iter().zip(&held) {
            assert!(all(&scene.view(ids).await).await == *held, "{ids:?}");
        }
    }
    for (ids, held) in views.iter().zip(&held) {
        assert!(all(&scene.view(ids).await).await == *held, "{ids:?}");
    }
}

#[tokio::test]
async fn reopened_snapshot_keeps_its_blocks() {
    let scene = Fixture::new();
    let disk = scene.disk().await;
    write(&*disk, 1).await;
    let held = whole(&*disk).await;
    scene.take(&disk, 1, SnapshotKind::Contents).await;
    for number in 0..30 {
        write(&*disk, number).await;
    }
    drop(disk);
    let again = scene.open("disk.raw", DISK_BYTES).await;
    let again = CowDisk::new(again, vec![scene.kept(1, SnapshotKind::Contents).await]);
    for number in 0..300 {
        write(&again, number).await;
    }
    assert!(all(&scene.view(&[1]).await).await == held);
}

#[tokio::test]
async fn revert_preserves_newer_snapshots() {
    let scene = Fixture::new();
    let disk = scene.disk().await;
    let mut held = Vec::new();
    for snapshot in [1, 2] {
        for number in 0..60 {
            write(&*disk, snapshot * 77 + number).await;
        }
        held.push(whole(&*disk).await);
        scene.take(&disk, snapshot, SnapshotKind::Contents).await;
    }
    for number in 500..600 {
        write(&*disk, number).await;
    }
    for (ids, held) in [(vec![1, 2], &held[0]), (vec![2], &held[1])] {
        let view = scene.view(&ids).await;
        let mut offset = Some(0);
        while let Some(from) = offset {
            offset = view.restore_onto(&disk, from).await.unwrap();
        }
        assert!(whole(&*disk).await == *held, "{ids:?}");
    }
    assert!(all(&scene.view(&[1, 2]).await).await == held[0]);
}

#[tokio::test]
async fn tracker_reports_changed_blocks() {
    let scene = Fixture::new();
    let disk = scene.disk().await;
    scene.take(&disk, 1, SnapshotKind::Changes).await;
    scene.take(&disk, 2, SnapshotKind::Contents).await;
    assert_eq!(disk.ids().len(), 2, "one does not take over from the other");
    for block in [3, 4, 5, 200, 599] {
        let data = Bytes::from(vec![1; 512]);
        disk.write(block * BLOCK_BYTES + 1024, data).await.unwrap();
    }
    // The last block is partial. The search below also pretends that the disk has grown.
    disk.write(DISK_BYTES - 512, Bytes::from(vec![1; 512]))
        .await
        .unwrap();
    let since = SnapshotLayer {
        file: scene.file(1, SnapshotKind::Changes).await,
        disk_bytes: DISK_BYTES,
    };
    let base = scene.open("disk.raw", DISK_BYTES).await;
    let since = SnapshotView::new(vec![since], base, DISK_BYTES);
    let (mut offset, mut reported) = (0, Vec::new());
    let most = 2 * BLOCK_BYTES as u32;
    loop {
        let found = since.written_ranges(offset, most, DISK_BYTES + 512).await;
        let (ranges, next) = found.unwrap();
        let in_blocks = |&(at, length): &(u64, u32)| (at / BLOCK_BYTES, u64::from(length));
        reported.extend(ranges.iter().map(in_blocks));
        if next == offset {
            break;
        }
        offset = next;
    }
    let block = BLOCK_BYTES;
    assert_eq!(
        reported,
        [
            (3, 2 * block),
            (5, block),
            (200, block),
            (599, block + 512),
            (600, 512)
        ]
    );
    assert!(matches!(
        since.read(3 * block, 512).await,
        Err(ViewError::NotKept { .. })
    ));
}

#[tokio::test]
async fn corrupt_snapshot_is_detected() {
    let scene = Fixture::new();
    let disk = scene.disk().await;
    disk.write(0, Bytes::from(vec![7; 4096])).await.unwrap();
    scene.take(&disk, 1, SnapshotKind::Contents).await;
    disk.write(0, Bytes::from(vec![8; 4096])).await.unwrap();
    let file = scene.file(1, SnapshotKind::Contents).await;
    let place = SnapshotKind::blocks_at(DISK_BYTES);
    file.write(place + 9, Bytes::from(vec![9])).await.unwrap();
    let read = scene.view(&[1]).await.read(0, 512).await;
    assert!(matches!(read, Err(ViewError::Damaged { offset: 0 })));
}

#[tokio::test]
async fn hold_and_drain_include_snapshot_files() {
    let scene = Fixture::new();
    let disk = scene.disk().await;
    disk.hold();
    disk.release();
    scene.take(&disk, 1, SnapshotKind::Contents).await;
    disk.hold();
    let writer = disk.clone();
    let waits = tokio::spawn(async move { write(&*writer, 3).await });
    let soon = std::time::Duration::from_secs(10);
    while disk.drain(soon).await != Err(crate::disk::DrainError::Held) {
        tokio::task::yield_now().await;
    }
    assert!(!waits.is_finished());
    disk.release();
    waits.await.unwrap();
    disk.drain(soon).await.unwrap();
}

impl Fixture {
    async fn merge(&self, source: u64, target: u64, remaining_bytes: u64) -> Merge {
        let through = async |id| SnapshotLayer {
            file: self.file(id, SnapshotKind::Contents).await,
            disk_bytes: DISK_BYTES,
        };
        Merge::new(
            through(source).await,
            through(target).await,
            remaining_bytes,
        )
    }

    /// Merges as the broker does: each batch in a new call, and the merged part of the source freed after it.
    async fn merge_all(&self, source: u64, target: u64) {
        let file = self.file(source, SnapshotKind::Contents).await;
        let mut remaining = DISK_BYTES;
        while remaining > 0 {
            let mut merge = self.merge(source, target, remaining).await;
            for _ in 0..4 {
                merge.advance().await.unwrap();
            }
            remaining = merge.remaining_bytes();
            let from = SnapshotKind::blocks_at(DISK_BYTES) + remaining;
            file.discard(from, DISK_BYTES - remaining).await.unwrap();
        }
    }

    /// Takes snapshots 1 and 2 with writes after each. Returns the disk, and its contents at snapshot 1.
    async fn two_snapshots(&self) -> (Arc<CowDisk>, Vec<u8>) {
        let disk = self.disk().await;
        for number in 0..200 {
            write(&*disk, number).await;
        }
        let held = whole(&*disk).await;
        for snapshot in [1, 2] {
            self.take(&disk, snapshot, SnapshotKind::Contents).await;
            for number in 0..60 {
                write(&*disk, snapshot * 1_001 + number * 3).await;
            }
        }
        (disk, held)
    }

    fn used_bytes(&self, name: &str) -> u64 {
        use std::os::unix::fs::MetadataExt;
        let path = self.directory.path().join(name);
        std::fs::metadata(path).unwrap().blocks() * 512
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn merge_is_safe_with_concurrent_access() {
    let scene = Fixture::new();
    let (disk, held) = scene.two_snapshots().await;
    let merged = tokio_util::sync::CancellationToken::new();
    let writers = (0..4).map(|writer| {
        let (disk, merged) = (disk.clone(), merged.clone());
        tokio::spawn(async move {
            for number in (0..).take_while(|number| *number < 50 || !merged.is_cancelled()) {
                write(&*disk, writer * 37 + number * 11).await;
            }
        })
    });
    let writers: Vec<_> = writers.collect();
    let older = scene.kept(1, SnapshotKind::Contents).await;
    disk.resume(older, vec![scene.kept(2, SnapshotKind::Contents).await]);
    assert_eq!(disk.ids(), [SnapshotId(1)]);
    while !disk.is_sealed() {
        tokio::task::yield_now().await;
    }
    let view = scene.view(&[1, 2]).await;
    let (_, _, during) = tokio::join!(
        scene.merge_all(2, 1),
        // The first merge may have freed a block already, which fails this call harmlessly.
        async { scene.merge(2, 1, DISK_BYTES).await.advance().await },
        all(&view),
    );
    assert!(during == held);
    disk.retain_retired(&[]);
    merged.cancel();
    futures::future::try_join_all(writers).await.unwrap();
    assert!(all(&scene.view(&[1]).await).await == held);
    assert!(scene.used_bytes("2.snap") <= 2 * BLOCK_BYTES);
}

#[tokio::test]
async fn new_writer_skips_retired_blocks() {
    let scene = Fixture::new();
    let (disk, held) = scene.two_snapshots().await;
    drop(disk);
    scene.merge(2, 1, DISK_BYTES).await.advance().await.unwrap();
    let kept = vec![
        scene.kept(2, SnapshotKind::Contents).await,
        scene.kept(1, SnapshotKind::Contents).await,
    ];
    let disk = CowDisk::new(scene.open("disk.raw", DISK_BYTES).await, kept);
    let used = scene.used_bytes("2.snap");
    let ones = Bytes::from(vec![1; DISK_BYTES as usize]);
    disk.write(0, ones).await.unwrap();
    assert_eq!(scene.used_bytes("2.snap"), used);
    scene.merge_all(2, 1).await;
    assert!(all(&scene.view(&[1]).await).await == held);
}

#[tokio::test]
async fn duplicate_blocks_are_freed_without_a_copy() {
    let scene = Fixture::new();
    let disk = scene.disk().await;
    let fill = async |byte| disk.write(0, vec![byte; 1 << 20].into()).await.unwrap();
    fill(1).await;
    let held = whole(&*disk).await;
    for snapshot in [1, 2] {
        scene.take(&disk, snapshot, SnapshotKind::Contents).await;
        fill(1 + snapshot as u8).await;
    }
    let merge = scene.merge(2, 1, DISK_BYTES).await;
    merge.discard_duplicates().await.unwrap();
    assert!(scene.used_bytes("2.snap") <= BLOCK_BYTES);
    assert!(all(&scene.view(&[1, 2]).await).await == held);
}

/// The blocks that tracker 1 has noted.
async fn noted(scene: &Fixture) -> Vec<u64> {
    let through = SnapshotLayer {
        file: scene.file(1, SnapshotKind::Changes).await,
        disk_bytes: DISK_BYTES,
    };
    let present = through.present(0..u64::MAX).await.unwrap();
    present.into_iter().map(|(block, _)| block).collect()
}

#[tokio::test]
async fn tracked_discard_frees_and_records_blocks() {
    let scene = Fixture::new();
    let disk = scene.disk().await;
    let data = Bytes::from(vec![7; 2 * BLOCK_BYTES as usize]);
    disk.write(5 * BLOCK_BYTES, data).await.unwrap();
    scene.take(&disk, 1, SnapshotKind::Changes).await;
    disk.discard(0, DISK_BYTES).await.unwrap();
    assert!(scene.used_bytes("disk.raw") < BLOCK_BYTES);
    assert_eq!(noted(&scene).await, [5, 6]);
}

#[tokio::test]
async fn search_skips_holes_but_not_preserved_data() {
    let scene = Fixture::new();
    let disk = scene.disk().await;
    for block in [2, 550] {
        disk.write(block * BLOCK_BYTES, vec![1; 512].into())
            .await
            .unwrap();
    }
    scene.take(&disk, 1, SnapshotKind::Contents).await;
    disk.write_zeroes(550 * BLOCK_BYTES, BLOCK_BYTES, true)
        .await
        .unwrap();
    let view = scene.view(&[1]).await;
    assert_eq!(view.search(0, true).await.unwrap(), (vec![2], 512));
    assert_eq!(view.search(3, true).await.unwrap(), (vec![550], 601));
}

/// The disk grows within its last block, between snapshots 1 and 2.
#[tokio::test]
async fn snapshot_survives_growth_a_merge_and_a_revert() {
    const GROWN_BYTES: u64 = DISK_BYTES + 9_000 * BLOCK_BYTES;
    let (scene, keeps) = (Fixture::new(), SnapshotKind::Contents);
    let boundary = DISK_BYTES - 512;
    let disk = scene.disk().await;
    disk.write(boundary, vec![1; 512].into()).await.unwrap();
    let first = whole(&*disk).await;

    let grown = scene.open("disk.raw", GROWN_BYTES).await;
    let disk = CowDisk::new(grown.clone(), vec![scene.kept(1, keeps).await]);
    disk.write(DISK_BYTES, vec![2; 512].into()).await.unwrap();
    let layer = |file, disk_bytes| SnapshotLayer { file, disk_bytes };
    let older = layer(scene.file(1, keeps).await, DISK_BYTES);
    let newer = scene.open("2.snap", keeps.file_bytes(GROWN_BYTES)).await;
    let writer = SnapshotWriter::new(SnapshotId(2), keeps, newer.clone(), GROWN_BYTES);
    let disk = CowDisk::new(grown.clone(), vec![writer]);
    for offset in [0, boundary, GROWN_BYTES - 1_024] {
        disk.write(offset, vec![3; 1_024].into()).await.unwrap();
    }

    let mut merge = Merge::new(layer(newer, GROWN_BYTES), older.clone(), GROWN_BYTES);
    while merge.remaining_bytes() > 0 {
        merge.advance().await.unwrap();
    }
    let view = SnapshotView::new(vec![older], grown.clone(), DISK_BYTES);
    assert!(all(&view).await == first);

    let disk = CowDisk::new(grown, vec![scene.kept(1, keeps).await]);
    let mut next = Some(0);
    while let Some(offset) = next {
        next = view.restore_onto(&disk, offset).await.unwrap();
    }
    next = Some(0);
    while let Some(offset) = next {
        next = view.clear_growth(&disk, offset).await.unwrap();
    }
    assert!(whole(&disk).await == first);
    for offset in [DISK_BYTES, GROWN_BYTES - 1_024] {
        assert!(is_zeroes(&disk.read(offset, 1_024).await.unwrap()));
    }
}
