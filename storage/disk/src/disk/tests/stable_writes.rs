//! Stable WRITEs: the COMMITs that they save, and servers that do not honor them.

use nfs3_types::nfs3::stable_how::{DATA_SYNC, FILE_SYNC, UNSTABLE};

use super::*;
use crate::watched::WatchedDisk;

/// Returns the numbers of stable WRITEs and of COMMITs.
fn counts(server: &ScriptedServer) -> (usize, usize) {
    let commits = server.seen(NFS_PROGRAM::NFSPROC3_COMMIT).len();
    (server.world().stable_requests, commits)
}

/// Opens the disk with the layers that a monitor adds.
async fn layered(server: &ScriptedServer) -> Arc<dyn Disk> {
    Arc::new(WatchedDisk::new(disk(server).await, Vec::new()))
}

async fn write_and_flush(server: &ScriptedServer, disk: &Arc<dyn Disk>, times: u8) {
    for value in 1..=times {
        disk.write(0, block(value)).await.unwrap();
        disk.flush().await.unwrap();
        assert_eq!(server.world().durable[..4096], block(value)[..]);
    }
}

async fn needs_rekey(disk: &Arc<dyn Disk>) {
    let wanted = |state: &DiskState| matches!(state, DiskState::NeedsRekey { .. });
    state(disk, "needs-rekey", wanted).await;
}

async fn rekey(server: &ScriptedServer, disk: &Arc<dyn Disk>) {
    server.world().gid = SECOND.gid();
    disk.rekey(SECOND, SOON).await.unwrap();
}

#[tokio::test]
async fn flush_after_each_write_commits_only_what_the_server_left_unstable() {
    for (committed, commits) in [(FILE_SYNC, 4), (DATA_SYNC, 4), (UNSTABLE, 20)] {
        let server = server().await;
        server.world().committed = committed;
        write_and_flush(&server, &layered(&server).await, 20).await;
        assert_eq!(counts(&server), (16, commits), "{committed}");
    }
}

#[tokio::test]
async fn write_through_commits_only_what_the_server_left_unstable() {
    for (committed, commits) in [(FILE_SYNC, 0), (DATA_SYNC, 0), (UNSTABLE, 3)] {
        let server = server().await;
        server.world().committed = committed;
        let disk = layered(&server).await;
        for value in 1..=3 {
            disk.write_through(0, block(value)).await.unwrap();
            assert_eq!(server.world().durable[..4096], block(value)[..]);
        }
        assert_eq!(counts(&server), (3, commits), "{committed}");
    }
}

#[tokio::test]
async fn batch_of_writes_costs_one_stable_write_and_one_commit() {
    let server = server().await;
    let disk = disk(&server).await;
    write_and_flush(&server, &disk, 4).await;
    for number in 0..20 {
        disk.write(number * 4096, block(9)).await.unwrap();
    }
    disk.flush().await.unwrap();
    assert_eq!(counts(&server), (1, 4 + 1));
    assert_eq!(server.world().durable[..20 * 4096], [9; 20 * 4096]);
}

#[tokio::test]
async fn write_through_of_several_pieces_shares_one_commit() {
    let server = server().await;
    let (disk, data) = (disk(&server).await, Bytes::from(vec![7; 200_000]));
    disk.write_through(0, data.clone()).await.unwrap();
    assert_eq!(counts(&server), (0, 1));
    assert_eq!(server.world().durable[..200_000], data[..]);
}

#[tokio::test]
async fn write_through_commits_an_older_write_only_if_its_replay_would_overlap() {
    let server = server().await;
    let disk = disk(&server).await;
    disk.write(0, block(1)).await.unwrap();
    disk.write_through(4096, block(2)).await.unwrap();
    assert_eq!(counts(&server), (1, 0));
    disk.write_through(0, block(3)).await.unwrap();
    assert_eq!(counts(&server), (2, 1));
}

#[tokio::test]
async fn write_that_was_answered_as_unstable_is_replayed_after_a_restart() {
    let server = server().await;
    let disk = disk(&server).await;
    write_and_flush(&server, &disk, 4).await;
    server.world().committed = UNSTABLE;
    let flush = flush_of_what_is_forgotten(&server, &disk, 9).await;
    assert_eq!(server.world().stable_requests, 1);
    assert!(!flush.is_finished());
    rekey(&server, &disk).await;
    soon("the flush", flush).await.unwrap().unwrap();
    assert_eq!(server.world().durable[..4096], block(9)[..]);
}

#[tokio::test]
async fn stable_write_is_fenced() {
    let server = server().await;
    let disk = disk(&server).await;
    server.world().gid = SECOND.gid();
    let writer = disk.clone();
    let write = tokio::spawn(async move { writer.write_through(0, block(7)).await });
    needs_rekey(&disk).await;
    assert!(!write.is_finished());
    assert_eq!(server.world().volatile[..4096], block(0)[..]);
    rekey(&server, &disk).await;
    soon("the write", write).await.unwrap().unwrap();
    assert_eq!(server.world().durable[..4096], block(7)[..]);
}
