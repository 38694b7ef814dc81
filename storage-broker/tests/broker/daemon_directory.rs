//! Tests the broker daemon through its socket, with directory volumes and invalid requests.

use proto::broker as wire;
use tonic::Code;

use crate::common::{CLUSTER, Daemon, file, volume};

const MIB: u64 = 1 << 20;

struct Fixture {
    daemon: Daemon,
    directory: tempfile::TempDir,
    url: String,
}

async fn adopted() -> Fixture {
    let mut daemon = Daemon::start().await;
    let directory = tempfile::tempdir().unwrap();
    let url = format!("dir:{}", directory.path().display());
    let reply = daemon.adopt(&url).await.unwrap();
    assert_eq!(
        (reply.fence_class.as_str(), reply.settle_ms),
        ("none", 1000),
        "{}",
        reply.report
    );
    Fixture {
        daemon,
        directory,
        url,
    }
}

#[tokio::test]
async fn disk_lifecycle_follows_the_token() {
    let Fixture {
        mut daemon,
        directory,
        url,
    } = adopted().await;
    assert_eq!(
        daemon
            .client
            .describe(wire::DescribeRequest {})
            .await
            .unwrap()
            .into_inner()
            .pid,
        std::process::id()
    );
    daemon.create(&url, "vms/a.raw", 4 * MIB, 3).await.unwrap();
    daemon
        .create(&url, "vms/a.raw", 4 * MIB, 3)
        .await
        .expect("asked again, the same");
    let stat = daemon.stat(&url, "vms/a.raw").await;
    assert!(
        stat.found && stat.size_bytes == 4 * MIB && stat.gid == 0x4000_0003,
        "{stat:?}"
    );
    assert_eq!(
        daemon
            .create(&url, "vms/a.raw", MIB, 3)
            .await
            .unwrap_err()
            .code(),
        Code::AlreadyExists
    );
    assert_eq!(
        daemon
            .create(&url, "vms/a.raw", 4 * MIB, 4)
            .await
            .unwrap_err()
            .code(),
        Code::AlreadyExists
    );

    assert!(daemon.claim(&url, "vms/a.raw", 7).await.acknowledged);
    let stale = daemon.claim(&url, "vms/a.raw", 6).await;
    assert!(
        !stale.acknowledged && stale.error.contains("newer"),
        "{stale:?}"
    );
    assert!(daemon.verify(&url, "vms/a.raw", 7).await.ok);
    assert!(!daemon.verify(&url, "vms/a.raw", 8).await.ok);

    assert_eq!(
        daemon
            .delete(&url, "vms/a.raw", 6)
            .await
            .unwrap_err()
            .code(),
        Code::AlreadyExists
    );
    daemon.delete(&url, "vms/a.raw", 7).await.unwrap();
    daemon
        .delete(&url, "vms/a.raw", 7)
        .await
        .expect("deleted already");
    assert!(!daemon.stat(&url, "vms/a.raw").await.found);
    assert!(!directory.path().join("vms/a.raw").exists());
}

#[tokio::test]
async fn image_is_copied_or_leaves_nothing() {
    let Fixture {
        mut daemon,
        directory,
        url,
    } = adopted().await;
    let image = directory.path().join("image");
    let mut content = vec![0; 600_000];
    content[500_000..].fill(9);
    std::fs::write(&image, &content).unwrap();
    let request = |image: &std::path::Path, size_bytes| wire::CreateDiskRequest {
        volume: Some(volume(&url)),
        path: "d.raw".into(),
        size_bytes,
        token: 1,
        image: image.display().to_string(),
        ..Default::default()
    };
    let create = async |daemon: &mut Daemon, image: &std::path::Path, size_bytes| {
        daemon
            .client
            .create_disk(request(image, size_bytes))
            .await
            .map(drop)
    };
    let missing = create(&mut daemon, &directory.path().join("gone"), MIB)
        .await
        .unwrap_err();
    assert_eq!(missing.code(), Code::NotFound, "{missing}");
    let large = create(&mut daemon, &image, 1000).await.unwrap_err();
    assert!(large.message().contains("use a larger disk"), "{large}");
    let qcow = directory.path().join("qcow");
    std::fs::write(&qcow, b"vhdxfile").unwrap();
    let format = create(&mut daemon, &qcow, MIB).await.unwrap_err();
    assert!(format.message().contains("qemu-img convert"), "{format}");
    let not_a_file = create(&mut daemon, directory.path(), MIB)
        .await
        .unwrap_err();
    assert!(
        not_a_file.message().contains("not a regular file"),
        "{not_a_file}"
    );
    assert!(!daemon.stat(&url, "d.raw").await.found);

    create(&mut daemon, &image, MIB).await.unwrap();
    let disk = std::fs::read(directory.path().join("d.raw")).unwrap();
    assert_eq!(disk.len() as u64, MIB);
    assert!(disk[..600_000] == content && disk[600_000..].iter().all(|byte| *byte == 0));
}

#[tokio::test]
async fn another_clusters_volume_is_left_alone() {
    let Fixture {
        mut daemon,
        directory,
        url,
    } = adopted().await;
    let theirs = wire::Volume {
        cluster_id: "cluster-two".into(),
        ..volume(&url)
    };
    let request = wire::AdoptVolumeRequest {
        volume: Some(theirs.clone()),
        volume_uuid: "x".into(),
        swaps: 0,
    };
    let error = daemon.client.adopt_volume(request).await.unwrap_err();
    assert!(
        error.message().contains(CLUSTER) && error.code() == Code::FailedPrecondition,
        "{error}"
    );
    let request = wire::CreateDiskRequest {
        volume: Some(theirs),
        path: "d".into(),
        size_bytes: MIB,
        token: 1,
        image: String::new(),
        ..Default::default()
    };
    assert_eq!(
        daemon.client.create_disk(request).await.unwrap_err().code(),
        Code::FailedPrecondition
    );
    assert!(!directory.path().join("d").exists());
    let again = daemon.adopt(&url).await.unwrap();
    assert_eq!(
        again.volume_uuid, "11111111-2222",
        "adopting one's own again changes nothing"
    );
    let probe = daemon.probe(&url).await;
    assert_eq!(
        (probe.owner_cluster_id.as_str(), probe.reachable),
        (CLUSTER, true)
    );
    assert!(probe.free_bytes > 0 && probe.size_bytes >= probe.free_bytes);
}

#[tokio::test]
async fn malformed_requests_are_refused() {
    let Fixture {
        mut daemon, url, ..
    } = adopted().await;
    for (path, size_bytes, token, code) in [
        ("../etc/passwd", MIB, 1, Code::InvalidArgument),
        ("/etc/passwd", MIB, 1, Code::InvalidArgument),
        (".baton-volume.json", MIB, 1, Code::InvalidArgument),
        ("d", 0, 1, Code::InvalidArgument),
        ("d", u64::MAX, 1, Code::InvalidArgument),
        ("d", MIB, 0, Code::InvalidArgument),
        ("d", MIB, 1 << 30, Code::InvalidArgument),
    ] {
        let error = daemon
            .create(&url, path, size_bytes, token)
            .await
            .unwrap_err();
        assert_eq!(error.code(), code, "{path} {size_bytes} {token}: {error}");
    }
    for bad in ["", "nfs://", "ftp://x/y", "dir:relative"] {
        assert_eq!(
            daemon.adopt(bad).await.unwrap_err().code(),
            Code::InvalidArgument,
            "{bad}"
        );
    }
    let unnamed = wire::CreateDiskRequest {
        volume: None,
        ..Default::default()
    };
    let error = daemon.client.create_disk(unnamed).await.unwrap_err();
    assert_eq!(error.code(), Code::InvalidArgument);
    let many = wire::StatDisksRequest {
        files: vec![file(&url, "d"); 1000],
    };
    let error = daemon.client.stat_disks(many).await.unwrap_err();
    assert_eq!(error.code(), Code::InvalidArgument);
    let root = wire::Volume {
        broker_uid: 0,
        ..volume("nfs://127.0.0.1:1/x")
    };
    let request = wire::AdoptVolumeRequest {
        volume: Some(root),
        volume_uuid: "u".into(),
        swaps: 0,
    };
    let error = daemon.client.adopt_volume(request).await.unwrap_err();
    assert!(error.message().contains("ordinary uid"), "{error}");
}

#[tokio::test]
async fn unreachable_volume_gives_advice() {
    let mut daemon = Daemon::start().await;
    let nowhere = "nfs://127.0.0.1:9/export";
    let probe = daemon.probe(nowhere).await;
    assert!(
        !probe.reachable && probe.error.contains("that the server is running"),
        "{}",
        probe.error
    );
    let error = daemon.adopt(nowhere).await.unwrap_err();
    assert_eq!(error.code(), Code::Unavailable);
    let gone = daemon.probe("dir:/nonexistent/baton").await;
    assert!(
        !gone.reachable && gone.error.contains("that the directory exists"),
        "{}",
        gone.error
    );
    let claim = daemon.claim(nowhere, "d.raw", 5).await;
    assert!(!claim.acknowledged && !claim.error.is_empty());
    let empty = tempfile::tempdir().unwrap();
    let url = format!("dir:{}", empty.path().display());
    let error = daemon.create(&url, "d", MIB, 1).await.unwrap_err();
    assert!(error.message().contains("volume add"), "{error}");
}

#[tokio::test]
async fn daemon_is_exclusive_and_restartable() {
    let Fixture {
        mut daemon,
        directory: _directory,
        url,
    } = adopted().await;
    daemon.create(&url, "d.raw", MIB, 4).await.unwrap();
    let second = storage_broker::daemon::serve(daemon.args(), std::future::pending()).await;
    let error = second.unwrap_err().to_string();
    assert!(error.contains("already"), "{error}");
    let mut daemon = daemon.restart().await;
    assert_eq!(daemon.stat(&url, "d.raw").await.gid, 0x4000_0004);
    assert!(daemon.claim(&url, "d.raw", 5).await.acknowledged);
}

/// Creates a disk of ones and a snapshot file that records its first block as zeroes.
async fn with_snapshot(fixture: &mut Fixture, disk_bytes: u64) -> wire::SnapshotFile {
    use std::os::unix::fs::FileExt;
    let file_bytes = cluster_model::SnapshotKind::Contents.file_bytes(disk_bytes);
    for (path, bytes, offset, content) in [
        ("d.raw", disk_bytes, 0, vec![1; 2 << 16]),
        ("d.s5-1.snap", file_bytes, 0, 1_u64.to_le_bytes().to_vec()),
    ] {
        fixture
            .daemon
            .create(&fixture.url, path, bytes, 1)
            .await
            .unwrap();
        let path = fixture.directory.path().join(path);
        let file = std::fs::File::options().write(true).open(path).unwrap();
        file.write_all_at(&content, offset).unwrap();
    }
    wire::SnapshotFile {
        path: "d.s5-1.snap".into(),
        id: 5,
        changes_only: false,
        disk_bytes,
    }
}

#[tokio::test]
async fn a_revert_writes_nothing_after_its_deadline() {
    let mut fixture = adopted().await;
    let snapshot = with_snapshot(&mut fixture, MIB).await;
    let now_ns = host_util::clock::boottime_ns();
    for (deadline_ns, code, first_byte) in [
        (now_ns, Some(Code::Unavailable), 1),
        (now_ns + 60_000_000_000, None, 0),
    ] {
        let request = wire::RevertDiskRequest {
            volume: Some(volume(&fixture.url)),
            path: "d.raw".into(),
            token: 1,
            disk_bytes: MIB,
            through: vec![snapshot.clone()],
            deadline_ns: Some(deadline_ns),
            ..Default::default()
        };
        let reverted = fixture.daemon.client.revert_disk(request).await;
        assert_eq!(reverted.err().map(|status| status.code()), code);
        let content = std::fs::read(fixture.directory.path().join("d.raw")).unwrap();
        assert_eq!(content[0], first_byte);
    }
}

#[tokio::test]
async fn backed_disk_is_filled_unless_its_image_is_truncated() {
    let mut fixture = adopted().await;
    for (path, bytes) in [("d.raw", MIB), ("d.map", 1 << 16), ("image.raw", MIB)] {
        let created = fixture.daemon.create(&fixture.url, path, bytes, 1).await;
        created.unwrap();
    }
    let backed = wire::BackedFile {
        path: "d.raw".into(),
        map: "d.map".into(),
        image: Some(wire::OpenedDisk {
            file: Some(file(&fixture.url, "image.raw")),
            uid: 0,
            token: 1,
        }),
        image_bytes: MIB,
        fill: false,
    };
    let read = wire::ReadDiskRequest {
        volume: Some(volume(&fixture.url)),
        backed: Some(backed.clone()),
        disk_bytes: MIB,
        ..Default::default()
    };
    let (image, contents) = (
        fixture.directory.path().join("image.raw"),
        vec![7; MIB as usize],
    );
    std::fs::write(&image, &contents[..1 << 19]).unwrap();
    let refused = fixture.daemon.client.read_disk(read).await.unwrap_err();
    assert_eq!(refused.code(), Code::DataLoss, "{refused}");

    std::fs::write(&image, &contents).unwrap();
    let mut next = Some(0);
    while let Some(offset) = next {
        let request = wire::RevertDiskRequest {
            volume: Some(volume(&fixture.url)),
            backed: Some(wire::BackedFile {
                fill: true,
                ..backed.clone()
            }),
            token: 1,
            offset,
            ..Default::default()
        };
        let filled = fixture.daemon.client.revert_disk(request).await;
        next = filled.unwrap().into_inner().next;
    }
    assert!(std::fs::read(fixture.directory.path().join("d.raw")).unwrap() == contents);
}

#[tokio::test]
async fn reading_a_sparse_disk_skips_holes() {
    let mut fixture = adopted().await;
    let disk_bytes = 4 << 40;
    let snapshot = with_snapshot(&mut fixture, disk_bytes).await;
    let (mut next, mut calls, mut pieces) = (Some(0), 0, Vec::new());
    while let Some(offset) = next {
        let request = wire::ReadDiskRequest {
            volume: Some(volume(&fixture.url)),
            path: "d.raw".into(),
            disk_bytes,
            through: vec![snapshot.clone()],
            offset,
            ..Default::default()
        };
        let reply = fixture.daemon.client.read_disk(request).await.unwrap();
        next = reply.get_ref().next;
        pieces.extend(reply.into_inner().pieces);
        calls += 1;
        assert!(calls < 10);
    }
    assert_eq!((pieces.len(), pieces[0].offset), (1, 0));
    assert!(pieces[0].data == [vec![0; 1 << 16], vec![1; 1 << 16]].concat());
}
