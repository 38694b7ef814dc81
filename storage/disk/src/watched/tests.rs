use std::str::FromStr;

use super::*;
use crate::disk::{DiskSpec, LocalDisk};
use crate::volume::{DiskPath, VolumeAddress};

const MIB: u64 = 1 << 20;

async fn disk(directory: &tempfile::TempDir, size_bytes: u64) -> Arc<WatchedDisk> {
    let file = std::fs::File::create(directory.path().join("a.raw")).unwrap();
    file.set_len(size_bytes).unwrap();
    let volume = VolumeAddress::Directory(directory.path().to_owned());
    let path = DiskPath::from_str("a.raw").unwrap();
    let spec = DiskSpec::new(volume, path, 1, Token(1));
    let disk = LocalDisk::open(&spec).await.unwrap();
    Arc::new(WatchedDisk::new(Arc::new(disk), Vec::new()))
}

fn taken(written: &DirtyBitmap, max_bytes: u64) -> Vec<(u64, u64)> {
    std::iter::from_fn(|| written.take(max_bytes)).collect()
}

#[test]
fn take_returns_each_dirty_run_once() {
    let size_bytes = 9 * MIB + 512;
    let written = DirtyBitmap::all_dirty(size_bytes);
    assert_eq!(written.bytes(), 9 * MIB + PIECE_BYTES);
    let runs = taken(&written, 4 * MIB);
    assert_eq!(
        runs,
        [(0, 4 * MIB), (4 * MIB, 4 * MIB), (8 * MIB, MIB + 512)]
    );
    assert_eq!(written.bytes(), 0);
    written.note(5 * PIECE_BYTES - 1, 2);
    written.note(5 * PIECE_BYTES, 1);
    written.note(size_bytes - 1, 100);
    assert_eq!(written.bytes(), 3 * PIECE_BYTES);
    assert_eq!(
        taken(&written, MIB),
        [(4 * PIECE_BYTES, 2 * PIECE_BYTES), (9 * MIB, 512)]
    );
    assert_eq!(DirtyBitmap::all_dirty(0).take(MIB), None);
}

#[tokio::test]
async fn writes_during_a_copy_are_copied_again() {
    let directory = tempfile::tempdir().unwrap();
    let disk = disk(&directory, 4 * MIB).await;
    let written = disk.start_tracking();
    let mut copy = vec![0xff; 4 * MIB as usize];
    let writer = disk.clone();
    let writing = tokio::spawn(async move {
        for number in 0..3_000_u64 {
            let offset = number * 7_919 % (4 * MIB / 512) * 512;
            let data = Bytes::from(vec![number as u8; 512]);
            writer.write(offset, data).await.unwrap();
        }
    });
    while !(writing.is_finished() && written.bytes() == 0) {
        let Some((offset, length)) = written.take(MIB) else {
            tokio::task::yield_now().await;
            continue;
        };
        let data = disk.read(offset, length as u32).await.unwrap();
        copy[offset as usize..(offset + length) as usize].copy_from_slice(&data);
    }
    let now = std::fs::read(directory.path().join("a.raw")).unwrap();
    assert!(now == copy, "the copy is another one");
}

#[tokio::test]
async fn abandoned_write_is_marked_again_after_drain() {
    let directory = tempfile::tempdir().unwrap();
    let disk = disk(&directory, MIB).await;
    let written = disk.start_tracking();
    taken(&written, MIB);
    disk.hold();
    let write = disk.write(0, Bytes::from_static(&[1; 512]));
    assert!(futures::poll!(Box::pin(write)).is_pending());
    assert_eq!(taken(&written, MIB), [(0, PIECE_BYTES)]);
    disk.release();
    disk.drain(host_util::testing::PATIENCE).await.unwrap();
    written.drained();
    assert_eq!(taken(&written, MIB), [(0, PIECE_BYTES)]);
}

#[tokio::test]
async fn fast_writer_is_throttled() {
    let directory = tempfile::tempdir().unwrap();
    let disk = disk(&directory, 4 * MIB).await;
    let written = disk.start_tracking();
    written.hold_back(Some(MIB));
    let data = Bytes::from_static(&[1; 512]);
    let mut write = Box::pin(disk.write(0, data.clone()));
    assert!(futures::poll!(&mut write).is_pending());
    while written.bytes() > MIB {
        written.take(MIB);
    }
    write.await.unwrap();
    assert!(written.held_back() > Duration::ZERO);
    // Throttling ends with the tracking.
    written.hold_back(Some(0));
    disk.stop_tracking();
    disk.write(0, data).await.unwrap();
}
