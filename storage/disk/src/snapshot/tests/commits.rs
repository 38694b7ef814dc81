//! Tests group commit and marking ahead on simulated files: their flushes, and their state at every crash point.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use cluster_model::SnapshotKind::{self, Changes, Contents};
use cluster_model::ids::SnapshotId;
use futures::future::{join_all, try_join_all};
use host_util::lock::MutexExt;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::storage::{Handle, Storage, Write, pass, read};
use crate::disk::{Disk, DiskError};
use crate::snapshot::{BLOCK_BYTES, SnapshotWriter};
use crate::watched::WatchedDisk;

/// Two regions and a part of a third.
const BLOCKS: u64 = 1_100;
const DISK_BYTES: u64 = BLOCKS * BLOCK_BYTES;
const PATIENCE: Duration = Duration::from_secs(600);

/// The numbers of the simulated files.
const DISK: usize = 0;
const TRACKER: usize = 1;
const SNAPSHOT: usize = 2;

type Shared = Arc<Mutex<Storage>>;

fn writer(storage: &Shared, id: usize, kind: SnapshotKind) -> SnapshotWriter {
    let number = if kind == Changes { TRACKER } else { SNAPSHOT };
    let file = Handle::open(storage, number, kind.file_bytes(DISK_BYTES));
    SnapshotWriter::new(SnapshotId(id as u64), kind, file, DISK_BYTES)
}

/// Opens the disk as a monitor does, with these snapshots, oldest first.
fn open(storage: &Shared, kinds: &[SnapshotKind]) -> Arc<WatchedDisk> {
    let writers = kinds.iter().enumerate();
    let writers = writers.map(|(id, kind)| writer(storage, id, *kind));
    let disk = Handle::open(storage, DISK, DISK_BYTES);
    Arc::new(WatchedDisk::new(disk, writers.collect()))
}

/// Distinct blocks in all regions.
fn scattered(count: u64) -> impl Iterator<Item = u64> {
    (0..count).map(|number| number * 389 % BLOCKS)
}

/// Writes the first word of a block.
async fn write(disk: &dyn Disk, block: u64, word: u64) -> Result<(), DiskError> {
    let data = word.to_le_bytes().to_vec();
    disk.write(block * BLOCK_BYTES, data.into()).await
}

async fn write_together(disk: &dyn Disk, count: u64) {
    let writes = scattered(count).map(|block| write(disk, block, u64::MAX));
    try_join_all(writes).await.unwrap();
}

/// The first word of a block before any snapshot. Every third block is empty.
fn original(block: u64) -> u64 {
    block % 3 * block
}

/// Creates a disk whose first `count` scattered blocks have their original contents.
async fn filled(seed: u64, count: u64) -> Shared {
    let storage = Storage::new(seed);
    let disk = open(&storage, &[]);
    let writes = scattered(count).map(|block| write(&*disk, block, original(block)));
    try_join_all(writes).await.unwrap();
    disk.flush().await.unwrap();
    storage
}

/// The blocks that any release reads as changed: those whose 8 bytes in the table are not zero.
fn listed<'w>(writes: impl IntoIterator<Item = &'w Write>) -> BTreeSet<u64> {
    let table = read(writes, 0, BLOCKS * 8);
    let entries = (0..).zip(table.chunks(8));
    let present = entries.filter(|(_, entry)| *entry != [0; 8]);
    present.map(|(block, _)| block).collect()
}

fn tracked(storage: &Shared) -> BTreeSet<u64> {
    listed(&storage.locked().files[TRACKER].writes)
}

fn flushes(storage: &Shared, file: usize) -> usize {
    storage.locked().files[file].flushes
}

#[tokio::test]
async fn concurrent_first_writes_share_their_flushes() {
    let storage = filled(0, 256).await;
    write_together(&*open(&storage, &[Changes, Contents]), 256).await;
    let counts = [TRACKER, SNAPSHOT].map(|file| flushes(&storage, file));
    assert!(counts.iter().all(|count| *count <= 8), "{counts:?}");
    assert_eq!(tracked(&storage), scattered(256).collect());
}

#[tokio::test]
async fn serial_first_writes_flush_once_per_region() {
    let storage = Storage::new(0);
    let disk = open(&storage, &[Changes]);
    for block in scattered(800) {
        write(&*disk, block, 1).await.unwrap();
        disk.flush().await.unwrap();
    }
    // The first 31 blocks get single entries.
    assert_eq!(flushes(&storage, TRACKER), 31 + 3);
    assert_eq!(tracked(&storage), (0..BLOCKS).collect());
    disk.drain(PATIENCE).await.unwrap();
    assert_eq!(tracked(&storage), scattered(800).collect());
}

#[tokio::test]
async fn a_tracker_is_exact_while_a_backup_can_read_it() {
    let storage = Storage::new(0);
    let disk = open(&storage, &[Changes]);
    write_together(&*disk, 100).await;
    assert_eq!(tracked(&storage).len() as u64, BLOCKS);
    let pause = disk.cow_disk().pause_writes().await.unwrap();
    let (ids, new) = ([0, 1].map(SnapshotId), writer(&storage, 1, Contents));
    disk.cow_disk().keep_up(&pause, &ids, vec![new]);
    drop(pause);
    assert_eq!(tracked(&storage), scattered(100).collect());
    write_together(&*disk, 200).await;
    assert_eq!(tracked(&storage), scattered(200).collect());
    disk.cow_disk().let_go(&ids[..1]);
    write_together(&*disk, 300).await;
    assert_eq!(tracked(&storage).len() as u64, BLOCKS);
}

#[tokio::test]
async fn a_migration_trims_before_its_drain_and_copies_every_change() {
    let storage = Storage::new(0);
    let disk = open(&storage, &[Changes]);
    let copy = Arc::new(Mutex::new(Vec::new()));
    let (source, target) = (storage.clone(), copy.clone());
    let observer = move |offset, length| {
        let data = read(&source.locked().files[TRACKER].writes, offset, length).into();
        let (arrived, stable) = (0, 0);
        target.locked().push(Write {
            offset,
            data,
            arrived,
            stable,
        });
    };
    disk.cow_disk().observe(SnapshotId(0), Box::new(observer));
    write_together(&*disk, 100).await;
    assert_eq!(listed(&*copy.locked()).len() as u64, BLOCKS);

    let _exact = disk.cow_disk().track_exactly();
    pass(100).await;
    assert_eq!(tracked(&storage), scattered(100).collect());
    write_together(&*disk, 200).await;
    let writes = || storage.locked().files[TRACKER].writes.len();
    let before = writes();
    disk.drain(PATIENCE).await.unwrap();
    assert_eq!(writes(), before);
    assert_eq!(listed(&*copy.locked()), scattered(200).collect());
}

#[tokio::test]
async fn a_held_disk_drains_without_a_trim() {
    let storage = Storage::new(0);
    let disk = open(&storage, &[Changes]);
    write_together(&*disk, 100).await;
    disk.hold();
    disk.drain(PATIENCE).await.unwrap();
    assert_eq!(tracked(&storage).len() as u64, BLOCKS);
}

#[tokio::test]
async fn a_commit_continues_without_its_request() {
    let storage = Storage::new(0);
    let disk = open(&storage, &[Changes]);
    let entry_arrives = async {
        while tracked(&storage).is_empty() {
            pass(1).await;
        }
    };
    tokio::select! {
        biased;
        () = entry_arrives => {}
        _ = write(&*disk, 7, 1) => panic!("the write preceded its entry"),
    }
    pass(100).await;
    assert_eq!(flushes(&storage, TRACKER), 1);
    write(&*disk, 7, 1).await.unwrap();
    assert_eq!(flushes(&storage, TRACKER), 1);
}

/// Writes random blocks, and abandons some of the requests.
async fn guest(disk: &WatchedDisk, blocks: &[u64], mut random: StdRng) {
    loop {
        let block = blocks[random.random_range(0..blocks.len())];
        let turns = if random.random_ratio(1, 4) {
            random.random_range(0..20)
        } else {
            u32::MAX
        };
        tokio::select! {
            biased;
            _ = write(disk, block, u64::MAX) => {}
            () = pass(turns) => {}
        }
        pass(random.random_range(0..30)).await;
    }
}

/// Starts trims in every way, and abandons some of them.
async fn maintenance(disk: &WatchedDisk, mut random: StdRng) {
    loop {
        pass(random.random_range(0..80)).await;
        let kind = random.random_range(0..3);
        let trim = async {
            match kind {
                0 => drop(disk.cow_disk().track_exactly()),
                1 => drop(disk.cow_disk().pause_writes().await),
                _ => drop(disk.drain(PATIENCE).await),
            }
        };
        tokio::select! {
            biased;
            () = trim => {}
            () = pass(random.random_range(0..40)) => {}
        }
    }
}

/// Runs monitors one after the other. Each is killed at a random moment, and the storage keeps its cache.
async fn run_monitors(storage: &Shared, kinds: &[SnapshotKind], blocks: &[u64], seed: u64) {
    let mut random = StdRng::seed_from_u64(seed);
    storage.locked().is_erratic = true;
    for _ in 0..4 {
        let (disk, turns) = (open(storage, kinds), random.random_range(20..500));
        let guests = (0..6).map(|_| guest(&disk, blocks, StdRng::from_rng(&mut random)));
        let guests = join_all(guests.collect::<Vec<_>>());
        tokio::select! {
            biased;
            _ = guests => {}
            () = maintenance(&disk, StdRng::from_rng(&mut random)) => {}
            () = pass(turns) => {}
        }
        storage.locked().token += 1;
    }
}

/// Checks a power failure after each step. The disk keeps every write, which is the worst case for the other files.
fn check_crash_points(storage: &Storage, first_step: u64, has_snapshot: bool, seed: u64) {
    let blocks_at = SnapshotKind::blocks_at(DISK_BYTES);
    let survivors: [&dyn Fn(&Write) -> bool; 4] = [
        &|_| false,
        &|_| true,
        // Only trims, and only the snapshot's entries.
        &|write| write.offset < blocks_at && write.data.chunks(8).any(|it| it[0] != 2),
        &|write| (write.arrived + seed).is_multiple_of(2),
    ];
    for step in first_step..=storage.step {
        let overwrites = storage.files[DISK].writes.iter();
        let overwrites = overwrites.filter(|it| (first_step..=step).contains(&it.arrived));
        let changed: Vec<u64> = overwrites.map(|it| it.offset / BLOCK_BYTES).collect();
        for (case, survives) in survivors.iter().enumerate() {
            let left = |file: usize| -> Vec<&Write> {
                let is_left = |it: &&Write| it.stable <= step || it.arrived <= step && survives(it);
                storage.files[file].writes.iter().filter(is_left).collect()
            };
            let place = (seed, step, case);
            let table = read(left(TRACKER), 0, BLOCKS * 8);
            let is_listed = |block: &u64| table[*block as usize * 8..][..8] != [0; 8];
            assert!(changed.iter().all(is_listed), "{place:?}");
            if !has_snapshot {
                continue;
            }
            let (contents, table): (Vec<&Write>, Vec<&Write>) =
                (left(SNAPSHOT).into_iter()).partition(|it| it.offset >= blocks_at);
            let preserved = listed(table);
            let is_preserved = |block| preserved.contains(block);
            assert!(changed.iter().all(is_preserved), "{place:?}");
            for block in preserved {
                let word = read(contents.iter().copied(), blocks_at + block * BLOCK_BYTES, 8);
                assert_eq!(word, original(block).to_le_bytes(), "{place:?}");
            }
        }
    }
}

/// Returns the number of trims in all runs.
async fn check_crashes(kinds: &[SnapshotKind], blocks: u64, seeds: u64) -> usize {
    let mut trims = 0;
    for seed in 0..seeds {
        let has_snapshot = kinds.contains(&Contents);
        let storage = filled(seed, if has_snapshot { blocks } else { 0 }).await;
        let first_step = storage.locked().step + 1;
        run_monitors(&storage, kinds, &Vec::from_iter(scattered(blocks)), seed).await;
        let storage = storage.locked();
        check_crash_points(&storage, first_step, has_snapshot, seed);
        let writes = storage.files[TRACKER].writes.iter();
        trims += writes.filter(|it| it.data.starts_with(&[0; 8])).count();
    }
    trims
}

#[tokio::test]
async fn a_tracker_lists_every_written_block_at_every_crash_point() {
    let trims = check_crashes(&[Changes], 400, 30).await;
    assert!(trims >= 10, "only {trims} trims were tested");
}

#[tokio::test]
async fn a_snapshot_has_every_overwritten_block_at_every_crash_point() {
    check_crashes(&[Contents, Changes], 100, 4).await;
    check_crashes(&[Changes, Contents], 100, 4).await;
}
