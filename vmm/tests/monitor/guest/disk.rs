//! The guest detects damaged and lost disk blocks, and accepts the loss of unflushed ones.

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn flipped_disk_bit_is_reported() {
    if !kvm("flipped_disk_bit_is_reported") {
        return;
    }
    let host = Host::new();
    let guest = host.start(0).await;
    guest.wait_until_at_work().await;
    // Slot 5 was written in the first rounds and is not overwritten for a long time.
    change_block(&host, 5, |block| block[2000] ^= 1);
    let (code, report) = guest.wait_for_error().await;
    assert_eq!(
        (code, report.error_where, report.error_expected),
        (ErrorCode::BlockDamaged, 5, 6)
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn misplaced_block_is_reported() {
    if !kvm("misplaced_block_is_reported") {
        return;
    }
    let host = Host::new();
    let guest = host.start(0).await;
    guest.wait_until_at_work().await;
    let disk = fs::read(host.disk()).unwrap();
    change_block(&host, 7, |block| {
        block.copy_from_slice(&disk[3 * 4096..4 * 4096])
    });
    let (code, report) = guest.wait_for_error().await;
    assert_eq!((code, report.error_where), (ErrorCode::BlockStale, 7));
    assert_eq!((report.error_expected, report.error_found), (8, 4));
}

#[tokio::test(flavor = "multi_thread")]
async fn restart_finds_all_flushed_blocks() {
    if !kvm("restart_finds_all_flushed_blocks") {
        return;
    }
    let host = Host::new();
    let mut promised = 0;
    for life in 1..=3 {
        let guest = host.start(0).await;
        let report = guest
            .wait("the disk was scanned", |report| report.life != 0)
            .await;
        assert_eq!(report.life, life);
        assert!(
            report.found_at_boot >= promised,
            "{} found, {promised} flushed",
            report.found_at_boot
        );
        let beyond = promised + 20;
        promised = guest
            .wait("more was flushed", |report| report.flushed > beyond)
            .await
            .flushed;
        guest.assert_sound();
        // Simulates a host failure: nothing is drained.
        drop(guest);
    }
    assert_eq!(host.losses(), []);
}

#[tokio::test(flavor = "multi_thread")]
async fn rolled_back_disk_is_a_loss() {
    if !kvm("rolled_back_disk_is_a_loss") {
        return;
    }
    let host = Host::new();
    let guest = host.start(0).await;
    guest.wait_until_at_work().await;
    // A copy between two flushes is as consistent as a snapshot: writes are ordered, and the vCPU is paused.
    guest.stop();
    guest.platform.machine.drain(PATIENCE).await.unwrap();
    let old = fs::read(host.disk()).unwrap();
    let before = guest.port.report().last.unwrap().flushed;
    guest.run();
    let after = guest
        .wait("more was flushed", |report| report.flushed > before + 20)
        .await
        .flushed;
    drop(guest);
    fs::write(host.disk(), old).unwrap();
    let guest = host.start(0).await;
    let report = guest
        .wait("the disk was scanned", |report| report.life != 0)
        .await;
    assert!(
        report.found_at_boot < after,
        "{} found, {after} flushed",
        report.found_at_boot
    );
    guest.assert_sound();
    let losses = host.losses();
    assert_eq!(losses.len(), 1);
    assert_eq!(losses[0].found, report.found_at_boot);
    assert!(losses[0].flushed >= after);
}

#[tokio::test(flavor = "multi_thread")]
async fn lost_block_is_reported_at_boot() {
    if !kvm("lost_block_is_reported_at_boot") {
        return;
    }
    let host = Host::new();
    let guest = host.start(0).await;
    guest.wait_until_at_work().await;
    drop(guest);
    change_block(&host, 9, |block| block.fill(0));
    let guest = host.start(0).await;
    let (code, report) = guest.wait_for_error().await;
    assert_eq!((code, report.error_where), (ErrorCode::BlockLost, 9));
    assert_eq!((report.error_expected, report.error_found), (10, 0));
}

#[tokio::test(flavor = "multi_thread")]
async fn unflushed_blocks_may_be_missing_or_torn() {
    if !kvm("unflushed_blocks_may_be_missing_or_torn") {
        return;
    }
    let host = Host::new();
    // 100 was flushed when 101 to 104 were written; of those 102 is missing and 104 is torn.
    for number in (1..=101).chain([103, 104]) {
        put_block(&host, number, (number - 1) / 4 * 4);
    }
    change_block(&host, 103, |block| block[2048..].fill(0));
    let guest = host.start(0).await;
    let report = guest
        .wait("the disk was scanned", |report| report.life != 0)
        .await;
    assert_eq!(
        (report.found_at_boot, report.highest_at_boot, report.life),
        (101, 103, 2)
    );
    // The guest continues with 102, and accepts the old contents.
    guest
        .wait("the disk was checked", |report| {
            report.flushed > 200 && report.disk_checks > 200
        })
        .await;
    guest.assert_sound();
}

#[tokio::test(flavor = "multi_thread")]
async fn wrapped_ring_rejects_only_stale_blocks() {
    if !kvm("wrapped_ring_rejects_only_stale_blocks") {
        return;
    }
    let host = Host::new();
    let last = 2 * DISK_BLOCKS + 40;
    for number in last - DISK_BLOCKS + 1..=last {
        put_block(&host, number, (number - 1) / 4 * 4);
    }
    let guest = host.start(0).await;
    let report = guest
        .wait("the disk was scanned", |report| report.life != 0)
        .await;
    assert_eq!(report.found_at_boot, last);
    guest
        .wait("the disk was checked", |report| {
            report.flushed > last + 40 && report.disk_checks > 50
        })
        .await;
    guest.assert_sound();
    drop(guest);
    put_block(&host, 11, 8);
    let guest = host.start(0).await;
    let (code, report) = guest.wait_for_error().await;
    assert_eq!((code, report.error_where), (ErrorCode::BlockLost, 10));
    assert_eq!(
        (report.error_expected, report.error_found),
        (2 * DISK_BLOCKS + 11, 11)
    );
}

/// Writes block `number` as the guest's first boot would have.
fn put_block(host: &Host, number: u64, flushed: u64) {
    let mut words = [0; PAGE_WORDS];
    make_block(&mut words, 1, number, 1, flushed);
    change_block(host, block_slot(number, DISK_BLOCKS), |block| {
        block.copy_from_slice(&record_bytes(&words))
    });
}

/// Changes a block directly in the disk file.
fn change_block(host: &Host, slot: u64, change: impl FnOnce(&mut [u8])) {
    use std::os::unix::fs::FileExt;
    let disk = fs::File::options()
        .read(true)
        .write(true)
        .open(host.disk())
        .unwrap();
    let mut block = vec![0; 4096];
    disk.read_exact_at(&mut block, slot * 4096).unwrap();
    change(&mut block);
    disk.write_all_at(&block, slot * 4096).unwrap();
}
