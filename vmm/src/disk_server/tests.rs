use futures::{FutureExt, poll};
use storage_disk::disk::{DiskSpec, LocalDisk};

use super::*;

const BLOCK: u64 = 4_096;

/// A disk of 4 MiB as QEMU has it, behind an open gate.
fn served(folder: &tempfile::TempDir) -> (Arc<dyn Disk>, Arc<WatchedDisk>, Arc<RequestGate>) {
    let file = std::fs::File::create(folder.path().join("a.raw")).unwrap();
    file.set_len(4 << 20).unwrap();
    let volume = format!("dir:{}", folder.path().display()).parse().unwrap();
    let spec = DiskSpec::new(volume, "a.raw".parse().unwrap(), 0, Token(1));
    let file = LocalDisk::open_file(&spec).unwrap().unwrap();
    let disk = Arc::new(LocalDisk::from_file(file, &spec));
    let disk = Arc::new(WatchedDisk::new(disk, Vec::new()));
    let gate = Arc::<RequestGate>::default();
    gate.allow();
    (for_qemu(&disk, &gate, None), disk, gate)
}

fn block(byte: u8) -> Bytes {
    vec![byte; BLOCK as usize].into()
}

#[tokio::test]
async fn later_requests_wait_for_queued_writes() {
    let folder = tempfile::tempdir().unwrap();
    let (served, disk, _gate) = served(&folder);
    disk.hold();
    for number in 0..256 {
        served.write(number * BLOCK, block(1)).await.unwrap();
    }
    let mut beyond = served.write(256 * BLOCK, block(1));
    let mut overwrite = served.write(0, block(2));
    let mut read = served.read(BLOCK, BLOCK as u32);
    let mut flush = served.flush();
    assert!(poll!(&mut beyond).is_pending() && poll!(&mut overwrite).is_pending());
    assert!(poll!(&mut read).is_pending() && poll!(&mut flush).is_pending());
    disk.release();
    let (_, _, read, ()) = tokio::try_join!(beyond, overwrite, read, flush).unwrap();
    assert_eq!(read, block(1));
    assert_eq!(served.read(0, BLOCK as u32).await.unwrap(), block(2));
}

#[tokio::test]
async fn drain_includes_acknowledged_writes() {
    let folder = tempfile::tempdir().unwrap();
    let (served, disk, gate) = served(&folder);
    // This runtime has one thread, so the write has not begun when the drain does.
    served.write(0, block(7)).await.unwrap();
    gate.forbid();
    let disks = [disk];
    gate.drain(&disks, Duration::from_secs(60)).await.unwrap();
    assert_eq!(std::fs::read(folder.path().join("a.raw")).unwrap()[0], 7);
    assert!(served.write(BLOCK, block(8)).now_or_never().is_none());
}

#[tokio::test]
async fn a_write_that_cannot_succeed_is_not_acknowledged() {
    let folder = tempfile::tempdir().unwrap();
    let (served, ..) = served(&folder);
    assert!(served.write(4 << 20, block(1)).await.is_err());
    served.flush().await.unwrap();
}

#[tokio::test]
async fn failed_queued_write_fails_the_next_flush() {
    let queue = WriteQueue::default();
    let room = queue.reserve(&(0..BLOCK), BLOCK).await.unwrap();
    queue.spawn((0..BLOCK, room), async { Err(DiskError::Closed) });
    assert_eq!(queue.settled(0..u64::MAX).await, Err(DiskError::Closed));
}

#[tokio::test]
async fn failed_queued_write_fails_a_drain_and_a_write_through() {
    let folder = tempfile::tempdir().unwrap();
    let (_, disk, gate) = served(&folder);
    let served = ServedDisk {
        disk,
        gate,
        nvram: None,
        queue: Arc::default(),
    };
    let room = served.queue.reserve(&(0..BLOCK), BLOCK).await.unwrap();
    let failure = async { Err(DiskError::Closed) };
    served.queue.spawn((0..BLOCK, room), failure);
    let drained = served.drain(Duration::from_secs(60)).await;
    assert_eq!(drained, Err(DrainError::Disk(DiskError::Closed)));
    let written = served.write_through(BLOCK, block(1)).await;
    assert_eq!(written, Err(DiskError::Closed));
}

#[tokio::test]
async fn exports_queue_writes_but_not_a_write_through() {
    let folder = tempfile::tempdir().unwrap();
    let (_, disk, gate) = served(&folder);
    let exported = &exports(std::slice::from_ref(&disk), &gate, None)[0].disk;
    disk.hold();
    assert_eq!(exported.write(0, block(1)).now_or_never(), Some(Ok(())));
    let mut through = exported.write_through(0, block(2));
    assert!(poll!(&mut through).is_pending());
    disk.release();
    through.await.unwrap();
    assert_eq!(std::fs::read(folder.path().join("a.raw")).unwrap()[0], 2);
}

#[tokio::test]
async fn the_gate_is_not_idle_while_a_request_waits_for_storage() {
    let gate = RequestGate::default();
    gate.allow();
    let request = gate.admitted_owned().await;
    assert!(!gate.is_idle());
    drop(request);
    assert!(gate.is_idle());
}
