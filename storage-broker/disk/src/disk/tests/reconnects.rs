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
