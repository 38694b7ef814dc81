//! Tests when a disk reconnects, and with which transfer limits.

use super::*;

#[tokio::test]
async fn idle_disk_reconnects_on_demand() {
    let server = server().await;
    let (idle, busy) = (disk(&server).await, disk(&server).await);
    let per_disk = server.world().connections / 2;
    for _ in 0..3 {
        let before = server.world().connections;
        server.cut();
        soon("a read", busy.read(0, 4096)).await.unwrap();
        assert_eq!(server.world().connections - before, per_disk);
    }
    assert_eq!(idle.watch().borrow().state, DiskState::Ready);
    soon("a write", idle.write(0, block(1))).await.unwrap();
    idle.drain(SOON).await.unwrap();
    assert_eq!(server.world().durable[..4096], block(1)[..]);
}

#[tokio::test]
async fn replayed_writes_respect_a_smaller_wtmax() {
    let server = server().await;
    let disk = disk(&server).await;
    disk.write(0, vec![7; 16_384].into()).await.unwrap();
    server.world().write_bytes_max = 4096;
    server.world().gid = SECOND.gid();
    server.world().seen.clear();
    server.restart();
    disk.rekey(SECOND, SOON).await.unwrap();
    soon("the flush", disk.flush()).await.unwrap();
    assert!(server.world().seen.iter().all(|call| call.length <= 4096));
    assert_eq!(server.world().durable[..16_384], [7; 16_384]);
}

#[tokio::test]
async fn a_stalled_write_times_out_only_while_its_disk_is_released() {
    let server = server().await;
    let disk = disk(&server).await;
    server.behavior(Behavior::Mute);
    let calls = server.world().seen.len();
    let _write = spawn_write(&disk, 0, 1);
    server
        .skip_after(Duration::ZERO, |it| it.seen.len() > calls)
        .await;
    let wait_out_timeouts = async || {
        tokio::time::pause();
        tokio::time::sleep(3 * CALL_TIMEOUT).await;
        tokio::time::resume();
        disk.watch().borrow().state.clone()
    };
    disk.hold();
    assert_eq!(wait_out_timeouts().await, DiskState::Ready);
    disk.release();
    assert!(matches!(
        wait_out_timeouts().await,
        DiskState::NeedsRekey { .. }
    ));
}
