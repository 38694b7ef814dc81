//! Restores inside the broker, from and to a directory volume.

use proto::broker as wire;
use proto::broker::copies_client::CopiesClient;
use tokio::sync::mpsc;
use tonic::{Code, Status};
use vm_backup::{DiskPlan, Extent, LocalDirectory, Repository};

use crate::common::{Daemon, file};

const DISK_BYTES: usize = 4 << 20;
const BACKUPS: &str = ".baton-vm-backups/db";

/// Returns the last report of a restore.
async fn restore(
    daemon: &Daemon,
    request: wire::RestoreDiskRequest,
) -> Result<wire::CopyProgress, Status> {
    let mut client = CopiesClient::new(proto::unix::channel(daemon.args().socket));
    let mut reports = client.restore_disk(request).await?.into_inner();
    let mut last = wire::CopyProgress::default();
    while let Some(report) = reports.message().await? {
        last = report;
    }
    Ok(last)
}

#[tokio::test]
async fn restore_needs_the_lease_resumes_and_verifies() {
    let (mut daemon, directory) = (Daemon::start().await, tempfile::tempdir().unwrap());
    let url = format!("dir:{}", directory.path().display());
    daemon.adopt(&url).await.unwrap();
    let size_bytes = DISK_BYTES as u64;
    daemon.create(&url, "d.raw", size_bytes, 5).await.unwrap();
    let plan = DiskPlan {
        file: "db-1-disk0.qcow2".into(),
        size_bytes,
        from: "vol:db.raw".into(),
        base: None,
    };
    let (send, extents) = mpsc::channel(1);
    let all = Extent {
        offset: 0,
        length: size_bytes,
        data: vec![7; DISK_BYTES].into(),
    };
    send.try_send(all).unwrap();
    drop(send);
    let backups = directory.path().join(BACKUPS);
    let repository = Repository::new(LocalDirectory(backups.clone()));
    let backup = repository.write_disk(&plan, extents).await.unwrap();
    let request = |checkpoint: usize, deadline_ns| wire::RestoreDiskRequest {
        target: Some(wire::CopyTarget {
            disk: Some(wire::OpenedDisk {
                file: Some(file(&url, "d.raw")),
                uid: 60_000,
                token: 5,
            }),
            checkpoint: checkpoint as u64,
        }),
        directory: Some(file(&url, BACKUPS)),
        backup: serde_json::to_vec(&backup).unwrap(),
        deadline_ns,
        lease_id: 1,
    };
    let contents = || std::fs::read(directory.path().join("d.raw")).unwrap();

    let expired = restore(&daemon, request(0, 1)).await.unwrap_err();
    assert!(expired.message().contains("lease"), "{expired}");
    assert!(contents() == vec![0; DISK_BYTES]);

    let checkpoint = 1 << 20;
    let last = restore(&daemon, request(checkpoint, u64::MAX)).await;
    assert!(last.unwrap().is_complete);
    assert!(contents() == [vec![0; checkpoint], vec![7; DISK_BYTES - checkpoint]].concat());

    // The damage lies before the checkpoint.
    let mut damaged = std::fs::read(backups.join(&plan.file)).unwrap();
    damaged[checkpoint / 2] ^= 1;
    std::fs::write(backups.join(&plan.file), damaged).unwrap();
    let refused = restore(&daemon, request(checkpoint, u64::MAX)).await;
    assert_eq!(refused.unwrap_err().code(), Code::DataLoss);
    assert!(backups.join(".db-1-disk0.qcow2.damaged").exists());
}
