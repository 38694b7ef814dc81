//! Tests zeroing: as ordinary writes on NFS, and as holes in a directory.

use super::*;

const MIB: u64 = 1 << 20;

/// Creates a disk of ones that is larger than the limit on uncommitted zeroes.
async fn large() -> (ScriptedServer, Arc<dyn Disk>, u64) {
    let size_bytes = 56 * MIB;
    let server = ScriptedServer::start(size_bytes as usize, FIRST.gid()).await;
    server.world().write_bytes_max = 1 << 20;
    server.world().volatile.fill(1);
    let disk = disk(&server).await;
    (server, disk, size_bytes)
}

fn spawn_zeroes(
    disk: &Arc<dyn Disk>,
    offset: u64,
    length: u64,
) -> tokio::task::JoinHandle<Result<(), DiskError>> {
    let disk = disk.clone();
    tokio::spawn(async move { disk.write_zeroes(offset, length, true).await })
}

fn are_zeroes(bytes: &[u8]) -> bool {
    bytes.iter().all(|byte| *byte == 0)
}

#[tokio::test]
async fn nfs_zeroes_are_written_within_limits() {
    let (server, disk, size_bytes) = large().await;
    let zeroed = disk.write_zeroes(3, size_bytes - 4, true);
    soon("the zeroes", zeroed).await.unwrap();
    let content = server.world().volatile.clone();
    let (first, rest) = content.split_at(3);
    let (zeroes, last) = rest.split_at(rest.len() - 1);
    assert!(first == [1; 3] && are_zeroes(zeroes) && last == [1]);
    assert!(!server.seen(NFS_PROGRAM::NFSPROC3_COMMIT).is_empty());
    let extents = disk.extents(0, size_bytes).await.unwrap();
    let unknown = Extent {
        length: size_bytes,
        zeroes: false,
    };
    assert_eq!(extents, [unknown], "NFSv3 tells nothing of holes");
    disk.discard(0, 1).await.unwrap();
    assert_eq!(server.world().volatile[0], 1, "nothing to be freed");
}

#[tokio::test]
async fn zeroes_are_held_drained_and_replayed() {
    let (server, disk, size_bytes) = large().await;
    server.behavior(Behavior::Stuck);
    let zeroes = spawn_zeroes(&disk, 0, size_bytes);
    server
        .until("a WRITE inside the server", |world| world.open > 0)
        .await;
    disk.hold();
    assert_eq!(disk.drain(SOON).await, Err(DrainError::Held));
    server.cut();
    state(&disk, "needs-rekey", |s| {
        matches!(s, DiskState::NeedsRekey { .. })
    })
    .await;
    server.world().gid = SECOND.gid();
    server.behavior(Behavior::Normal);
    disk.rekey(SECOND, SOON).await.unwrap();
    assert!(!zeroes.is_finished(), "the rest waits for the release");
    disk.release();
    assert_eq!(disk.drain(SOON).await, Ok(Drained));
    soon("the zeroes", zeroes).await.unwrap().unwrap();
    assert!(are_zeroes(&server.world().durable));
}

#[tokio::test]
async fn full_volume_returns_refused_zeroes() {
    let (server, disk, size_bytes) = large().await;
    server.behavior(Behavior::Refuse(nfsstat3::NFS3ERR_NOSPC));
    let zeroes = spawn_zeroes(&disk, 0, size_bytes);
    state(&disk, "stalled", |s| matches!(s, DiskState::Stalled { .. })).await;
    disk.give_back(true);
    let given = soon("the zeroes", zeroes).await.unwrap();
    assert_eq!(given, Err(DiskError::GivenBack));
    assert_eq!(disk.drain(SOON).await, Ok(Drained));
}

#[tokio::test]
async fn local_disk_punches_and_reports_holes() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("d.raw");
    std::fs::write(&file, vec![1; 4 * MIB as usize]).unwrap();
    let volume = VolumeAddress::Directory(directory.path().to_owned());
    let spec = DiskSpec::new(volume, "d.raw".parse().unwrap(), 1000, FIRST);
    let disk = open_disk(&spec, &Dialer::default()).await.unwrap();
    let extent = |length, zeroes| Extent { length, zeroes };
    disk.write_zeroes(MIB, MIB, true).await.unwrap();
    disk.discard(2 * MIB, MIB / 2).await.unwrap();
    // Not a multiple of any block, so partly written.
    disk.write_zeroes(3 * MIB + 1, 3, false).await.unwrap();
    let extents = disk.extents(MIB / 2, 3 * MIB).await.unwrap();
    let hole = MIB + MIB / 2;
    let expected = [
        extent(MIB / 2, false),
        extent(hole, true),
        extent(MIB, false),
    ];
    assert_eq!(extents, expected);
    disk.flush().await.unwrap();
    let content = std::fs::read(&file).unwrap();
    assert!(are_zeroes(&content[MIB as usize..(MIB + hole) as usize]));
    assert_eq!(content[3 * MIB as usize..][..5], [1, 0, 0, 0, 1]);
    assert_eq!(disk.extents(MIB, 0).await.unwrap(), []);
    assert!(disk.write_zeroes(0, 4 * MIB + 1, true).await.is_err());
    assert!(disk.discard(u64::MAX, 2).await.is_err());
}
