//! Crashes a backed disk at every write and flush, while a guest writes to it and a fill runs.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use host_util::lock::MutexExt;
use rand::RngExt;

use super::storage::{self, Handle, Storage, Write, pass};
use crate::backed::{BackedDisk, BackingFiles, FillProgress};
use crate::disk::{Disk, StorageRoutes};

const BLOCK: usize = 64 << 10;
const SECTOR: usize = 512;
const IMAGE_BYTES: usize = 3 * BLOCK + 4 * SECTOR;
const DISK_BYTES: usize = IMAGE_BYTES + 2 * SECTOR;
const IMAGE_BYTE: u8 = 0xaa;
const DISK: usize = 0;
const MAP: usize = 1;
const IMAGE: usize = 2;
const BUDGET: Duration = Duration::from_secs(60);

/// Each writer owns two sectors: in a block with data, across two blocks, in a block of zeroes, and across the image's end.
const WRITERS: [usize; 4] = [SECTOR, BLOCK - SECTOR, 2 * BLOCK, IMAGE_BYTES - SECTOR];

type Shared = Arc<Mutex<Storage>>;

/// The second block begins with zeroes, and the third has nothing else.
fn image() -> Vec<u8> {
    let mut image = vec![IMAGE_BYTE; IMAGE_BYTES];
    image[BLOCK..BLOCK + 8 * SECTOR].fill(0);
    image[2 * BLOCK..3 * BLOCK].fill(0);
    image
}

fn stable(offset: u64, data: Bytes) -> Write {
    Write {
        offset,
        data,
        arrived: 0,
        stable: 0,
    }
}

fn storage_with_image(seed: u64) -> Shared {
    let storage = Storage::new(seed);
    let contents = stable(0, image().into());
    storage.locked().files[IMAGE].writes.push(contents);
    storage
}

fn open(storage: &Shared) -> Arc<BackedDisk> {
    let backing = BackingFiles {
        image: Handle::open(storage, IMAGE, IMAGE_BYTES as u64),
        map: Handle::open(storage, MAP, BLOCK as u64),
    };
    let file = Handle::open(storage, DISK, DISK_BYTES as u64);
    Arc::new(BackedDisk::new(file, backing).unwrap())
}

async fn fill(disk: &BackedDisk) {
    disk.allow_fill();
    while disk.fill(BUDGET).await != Ok(FillProgress::Complete) {}
}

/// Returns the storage after a crash at `step`, which keeps any of the writes that were not stable.
fn crashed(storage: &Shared, step: u64) -> Shared {
    let (after, mut before) = (storage_with_image(step), storage.locked());
    let before = &mut *before;
    for file in [DISK, MAP] {
        for write in &before.files[file].writes {
            if write.stable <= step || (write.arrived <= step && before.random.random_bool(0.5)) {
                let write = stable(write.offset, write.data.clone());
                after.locked().files[file].writes.push(write);
            }
        }
    }
    after
}

/// Writes the values 1 to 3, and returns the step at which each was flushed.
async fn write_values(disk: Arc<BackedDisk>, storage: Shared, offset: usize) -> Vec<u64> {
    let mut flushed = Vec::new();
    for value in 1..=3_u8 {
        let data = Bytes::from(vec![value; 2 * SECTOR]);
        while (disk.write_through(offset as u64, data.clone()).await).is_err() {}
        flushed.push(storage.locked().step);
    }
    flushed
}

#[tokio::test]
async fn crash_keeps_flushed_writes_and_the_rest_of_the_image() {
    for seed in 0..12 {
        let storage = storage_with_image(seed);
        storage.locked().is_erratic = true;
        let disk = open(&storage);
        let writers = WRITERS.map(|at| write_values(disk.clone(), storage.clone(), at));
        let late_fill = async {
            pass(seed as u32 * 20).await;
            fill(&disk).await;
        };
        let (flushed, ()) = tokio::join!(futures::future::join_all(writers), late_fill);
        let steps = storage.locked().step;
        for step in 0..=steps {
            let after = crashed(&storage, step);
            let disk = open(&after);
            let found = disk.read(0, DISK_BYTES as u32).await.unwrap();
            let mut expected = image();
            expected.resize(DISK_BYTES, 0);
            for (offset, flushed) in WRITERS.into_iter().zip(&flushed) {
                let promised = flushed.iter().filter(|at| **at <= step).count() as u8;
                for at in [offset, offset + SECTOR] {
                    if (promised.max(1)..=3).contains(&found[at]) {
                        expected[at..at + SECTOR].fill(found[at]);
                    } else {
                        assert_eq!(promised, 0, "seed {seed}, step {step}, offset {at}");
                    }
                }
            }
            assert!(found == expected, "seed {seed}, step {step}");
            fill(&disk).await;
            let file = storage::read(&after.locked().files[DISK].writes, 0, DISK_BYTES as u64);
            assert!(file == expected, "seed {seed}, step {step}, after the fill");
        }
    }
}

#[tokio::test]
async fn zeroes_hide_the_image_and_partial_reads_find_it() {
    let storage = storage_with_image(0);
    let disk = open(&storage);
    let mut expected = image();
    expected.resize(DISK_BYTES, 0);
    let start = 3 * BLOCK + SECTOR;
    let zeroed = disk.write_zeroes(start as u64, SECTOR as u64, true);
    zeroed.await.unwrap();
    disk.write_zeroes(0, BLOCK as u64, true).await.unwrap();
    disk.flush().await.unwrap();
    expected[start..start + SECTOR].fill(0);
    expected[..BLOCK].fill(0);
    // A write that was never flushed has left data under a bit that is not set.
    let lost = stable(BLOCK as u64, vec![7; SECTOR].into());
    storage.locked().files[DISK].writes.push(lost);
    let disk = open(&storage);
    for at in (0..DISK_BYTES).step_by(2 * SECTOR) {
        let found = disk.read(at as u64, 2 * SECTOR as u32).await.unwrap();
        assert!(found == expected[at..at + 2 * SECTOR], "offset {at}");
    }
}

#[tokio::test]
async fn nothing_is_written_after_a_drain() {
    for turns in 0..30 {
        let storage = storage_with_image(0);
        let disk = open(&storage);
        disk.allow_fill();
        let drain = async {
            pass(turns).await;
            disk.drain(BUDGET).await.unwrap();
            storage.locked().step
        };
        let (filled, drained_at) = tokio::join!(disk.fill(BUDGET), drain);
        filled.unwrap();
        disk.fill(BUDGET).await.unwrap();
        let storage = storage.locked();
        let mut writes = storage.files.iter().flat_map(|file| &file.writes);
        assert!(writes.all(|write| write.stable <= drained_at), "{turns}");
    }
}

#[tokio::test]
async fn a_read_that_outlasts_the_fill_still_gets_routes() {
    let storage = storage_with_image(0);
    let disk = open(&storage);
    // This loads the map, so the next read waits for the image.
    disk.read(0, SECTOR as u32).await.unwrap();
    let mut read = disk.read(0, SECTOR as u32);
    assert!(futures::poll!(&mut read).is_pending());
    fill(&disk).await;
    disk.take_ways(&StorageRoutes::new());
    assert_eq!(storage.locked().files[IMAGE].route_updates, 1);
    assert!(read.await.unwrap() == image()[..SECTOR]);
}
