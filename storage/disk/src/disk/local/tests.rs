use futures::FutureExt;
use futures::future::try_join_all;
use rustix::fs::{MemfdFlags, OFlags, fcntl_getfl, memfd_create};

use super::*;

const PAGE: u64 = 4096;

/// Returns a disk that asks for direct I/O, and a buffered one on a duplicate of its descriptor.
fn disks(file: File) -> (LocalDisk, LocalDisk) {
    file.set_len(64 * PAGE).unwrap();
    let volume = "dir:/volume".parse().unwrap();
    let spec = DiskSpec::new(volume, "a.raw".parse().unwrap(), 0, Token(1));
    let file = LocalFile::handed(file).unwrap();
    let duplicate = LocalDisk::from_file(file.try_clone().unwrap(), &spec);
    (
        LocalDisk::from_file(file, &spec).with_direct_io(),
        duplicate,
    )
}

fn direct_disks(test: &str) -> Option<(LocalDisk, LocalDisk)> {
    let file = tempfile::tempfile().unwrap();
    if caching::direct_unit_bytes(&file).is_none_or(|unit| unit > PAGE) {
        host_util::skip!(test, "the temporary directory has no direct I/O");
        return None;
    }
    Some(disks(file))
}

fn has_direct_flag(disk: &LocalDisk) -> bool {
    fcntl_getfl(&disk.file).unwrap().contains(OFlags::DIRECT)
}

async fn check_mixed_requests(disk: &LocalDisk, duplicate: &LocalDisk) {
    let check_page = |page: u64| async move {
        let at = page * PAGE;
        let mut expected = vec![page as u8; PAGE as usize];
        disk.write(at, expected.clone().into()).await?;
        for (writer, start, length) in [(disk, 7, 3), (disk, 512, 512), (duplicate, 2000, 99)] {
            expected[start..start + length].fill(0xff);
            let data = Bytes::from(vec![0xff; length]);
            writer.write(at + start as u64, data).await?;
        }
        expected[600..700].fill(0);
        disk.write_zeroes(at + 600, 100, true).await?;
        assert_eq!(disk.read(at, PAGE as u32).await?, expected);
        assert_eq!(disk.read(at + 5, 9).await?, expected[5..14].to_vec());
        Ok::<(), DiskError>(())
    };
    try_join_all((1..16).map(check_page)).await.unwrap();
    disk.flush().await.unwrap();
    let hole = disk.read(63 * PAGE, PAGE as u32).await.unwrap();
    assert_eq!(hole, vec![0u8; PAGE as usize]);
}

#[tokio::test]
async fn aligned_requests_need_no_thread_after_unaligned_ones() {
    for has_large_sectors in [false, true] {
        let Some((mut disk, duplicate)) = direct_disks("aligned_requests_need_no_thread") else {
            return;
        };
        if has_large_sectors {
            disk.direct_unit_bytes = Some(PAGE);
        }
        check_mixed_requests(&disk, &duplicate).await;
        assert!(!disk.extents(PAGE, PAGE).await.unwrap()[0].zeroes);
        assert!(has_direct_flag(&disk));
        disk.threads.close();
        let data = Bytes::from(vec![7; PAGE as usize]);
        disk.write(0, data.clone()).await.unwrap();
        assert_eq!(disk.read(0, PAGE as u32).await.unwrap(), data);
    }
}

#[tokio::test]
async fn a_local_disk_uses_threads_if_the_kernel_refuses_aio() {
    let Some((disk, duplicate)) = direct_disks("a_local_disk_uses_threads") else {
        return;
    };
    // `io_setup` refuses a depth of zero.
    let refused = || Queue::start(disk.file.clone(), 0);
    assert!(disk.queue.get_or_init(refused).is_none());
    check_mixed_requests(&disk, &duplicate).await;
    assert!(has_direct_flag(&disk));
}

#[tokio::test]
async fn a_file_system_without_direct_io_keeps_the_page_cache() {
    let (disk, duplicate) = disks(memfd_create("disk", MemfdFlags::CLOEXEC).unwrap().into());
    check_mixed_requests(&disk, &duplicate).await;
    assert!(!has_direct_flag(&disk) && disk.queue.get().is_none());
}

#[tokio::test]
async fn a_flush_fails_with_the_one_that_it_overlaps() {
    let (disk, _) = disks(tempfile::tempfile().unwrap());
    let threads = disk.threads.try_acquire_many(IN_FLIGHT_MAX as u32).unwrap();
    let (mut first, mut second) = (disk.flush(), disk.flush());
    assert!(first.as_mut().now_or_never().is_none());
    assert!(second.as_mut().now_or_never().is_none());
    // The first one ends as if it had received the kernel's only report.
    let reason = String::new();
    disk.set_state(DiskState::Failed { reason });
    drop((first, threads));
    assert!(matches!(second.await, Err(DiskError::Failed { .. })));
}

#[tokio::test]
async fn an_abandoned_flush_records_its_failure() {
    let (mut disk, _) = disks(tempfile::tempfile().unwrap());
    // This device cannot be flushed.
    disk.file = Arc::new(File::open("/dev/null").unwrap());
    {
        let _turn = disk.sync_turn.locked();
        assert!(disk.flush().now_or_never().is_none());
    }
    let mut status = disk.watch();
    let failed = status.wait_for(|it| matches!(it.state, DiskState::Failed { .. }));
    let failed = tokio::time::timeout(host_util::testing::PATIENCE, failed).await;
    failed.unwrap().unwrap();
}
