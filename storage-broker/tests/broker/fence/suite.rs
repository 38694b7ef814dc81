//! Tests the broker, disks and fencing against the embedded NFS server. The parent module's `TLS` selects the
//! transport.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use cluster_model::ids::Token;
use host_util::testing::PATIENCE;
use nfs_server::{Config, Server, TlsArgs, start};
use proto::broker as wire;
use storage_disk::dialer::Dialer;
use storage_disk::disk::{Disk, DiskSpec, DiskState, DrainError, Drained, RekeyReason, open_disk};
use storage_disk::fence::{DISK_MODE, claimant, data_credential};
use storage_disk::nfs::client::SetAttributes;
use storage_disk::nfs::{FileHandle, NfsClient, Stable, Status, mount};
use storage_disk::volume::{IDENTITY_FILE, VolumeAddress};
use tokio::sync::Semaphore;
use tonic::Code;

use crate::common::{BROKER_UID, CLUSTER, Daemon, client_tls, file, server_tls, volume};

const MIB: u64 = 1 << 20;
const NODE_ONE: u32 = 60_001;
const NODE_TWO: u32 = 60_002;
/// The number of writers, each with its own block, that are active when the old owner loses the disk.
const WRITERS: u64 = 32;

/// Configures a server, which requires TLS if the suite uses it.
fn config(listen: SocketAddr, root: &Path) -> Config {
    Config {
        tls: if super::TLS {
            server_tls()
        } else {
            TlsArgs::default()
        },
        ..Config::new(listen, root)
    }
}

fn url(server: &Server) -> String {
    format!("{}{QUERY}", server.url())
}

const QUERY: &str = if super::TLS { "?tls=require" } else { "" };

struct Storage {
    server: Option<Server>,
    address: SocketAddr,
    root: tempfile::TempDir,
    url: String,
}

impl Storage {
    async fn start() -> Storage {
        let root = tempfile::tempdir().unwrap();
        let any = "127.0.0.1:0".parse().unwrap();
        let server = start(config(any, root.path())).await.unwrap();
        Storage {
            address: server.addr,
            url: url(&server),
            server: Some(server),
            root,
        }
    }

    /// Restarts the server on the same port, which changes its verifier.
    async fn restart(&mut self) {
        if let Some(server) = self.server.take() {
            server.shutdown().await;
        }
        let config = config(self.address, self.root.path());
        self.server = Some(start(config).await.unwrap());
    }
}

async fn fixture() -> (Storage, Daemon) {
    let storage = Storage::start().await;
    let mut daemon = Daemon::start().await;
    let adopted = daemon.adopt(&storage.url).await.unwrap();
    assert_eq!(adopted.fence_class, "gid-token", "{}", adopted.report);
    assert!(adopted.settle_ms >= 1000);
    (storage, daemon)
}

async fn open(storage: &Storage, path: &str, uid: u32, token: u32) -> Arc<dyn Disk> {
    let volume: VolumeAddress = storage.url.parse().unwrap();
    let spec = DiskSpec {
        tls: client_tls(&storage.url),
        ..DiskSpec::new(volume, path.parse().unwrap(), uid, Token(token))
    };
    open_disk(&spec, &Dialer::default()).await.unwrap()
}

fn block(value: u8) -> Bytes {
    Bytes::from(vec![value; 4096])
}

async fn soon<T>(what: &str, future: impl Future<Output = T>) -> T {
    tokio::time::timeout(PATIENCE, future)
        .await
        .unwrap_or_else(|_| panic!("never came: {what}"))
}

async fn wants_rekey(disk: &Arc<dyn Disk>) -> (RekeyReason, bool) {
    let mut watch = disk.watch();
    let wanted = watch.wait_for(|status| matches!(status.state, DiskState::NeedsRekey { .. }));
    match soon("a re-key request", wanted)
        .await
        .unwrap()
        .state
        .clone()
    {
        DiskState::NeedsRekey {
            reason,
            writes_unanswered,
        } => (reason, writes_unanswered),
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn embedded_server_passes_certification() {
    let (storage, mut daemon) = fixture().await;
    let again = daemon.adopt(&storage.url).await.unwrap();
    assert!(
        again.report.lines().count() > 10 && !again.report.contains("FAIL"),
        "{}",
        again.report
    );
    assert_eq!(again.volume_uuid, "11111111-2222");
    let left: Vec<_> = std::fs::read_dir(storage.root.path())
        .unwrap()
        .map(|entry| entry.unwrap().file_name().into_string().unwrap())
        .filter(|name| name.contains("certify"))
        .collect();
    assert!(left.is_empty(), "{left:?}");
    let probe = daemon.probe(&storage.url).await;
    assert!(
        probe.reachable && probe.writable && probe.free_bytes > 0,
        "{probe:?}"
    );
    assert_eq!(probe.owner_cluster_id, CLUSTER);
}

#[tokio::test]
async fn unsquashed_root_keeps_the_fence_with_a_warning() {
    let root = tempfile::tempdir().unwrap();
    let any = "127.0.0.1:0".parse().unwrap();
    let config = Config {
        no_root_squash: true,
        ..config(any, root.path())
    };
    let server = start(config).await.unwrap();
    let mut daemon = Daemon::start().await;
    let adopted = daemon.adopt(&url(&server)).await.unwrap();
    assert_eq!(adopted.fence_class, "gid-token");
    assert!(adopted.report.contains("root_squash"), "{}", adopted.report);
}

#[tokio::test]
async fn an_export_that_nodes_cannot_search_is_refused() {
    let root = tempfile::tempdir().unwrap();
    if std::os::unix::fs::chown(root.path(), Some(BROKER_UID), None).is_err() {
        return host_util::skip!("an_export_that_nodes_cannot_search", "needs root");
    }
    let any = "127.0.0.1:0".parse().unwrap();
    let server = start(Config::new(any, root.path())).await.unwrap();
    let address = server.url().parse();
    let Ok(storage_disk::volume::VolumeAddress::Nfs(address)) = address else {
        panic!("{address:?}");
    };
    let client = mount(&address, &Dialer::default(), PATIENCE).await.unwrap();
    let private = SetAttributes {
        mode: Some(0o770),
        ..SetAttributes::default()
    };
    let owner = claimant(BROKER_UID, Token(1));
    client.setattr(owner, client.root(), private).await.unwrap();
    let refusal = Daemon::start()
        .await
        .adopt(&server.url())
        .await
        .unwrap_err();
    assert!(refusal.message().contains("chmod o+x"), "{refusal}");
}

#[tokio::test]
async fn disk_lifecycle_follows_the_token() {
    let (storage, mut daemon) = fixture().await;
    let url = &storage.url;
    daemon.create(url, "vms/a.raw", 4 * MIB, 3).await.unwrap();
    daemon
        .create(url, "vms/a.raw", 4 * MIB, 3)
        .await
        .expect("asked again, the same");
    let stat = daemon.stat(url, "vms/a.raw").await;
    let facts = (stat.size_bytes, stat.uid, stat.gid, stat.mode);
    assert_eq!(facts, (4 * MIB, BROKER_UID, Token(3).gid(), DISK_MODE));
    for (size, token) in [(MIB, 3), (4 * MIB, 4)] {
        let error = daemon
            .create(url, "vms/a.raw", size, token)
            .await
            .unwrap_err();
        assert_eq!(error.code(), Code::AlreadyExists, "{error}");
    }
    let claim = daemon.claim(url, "vms/a.raw", 7).await;
    assert!(claim.acknowledged, "{claim:?}");
    let stale = daemon.claim(url, "vms/a.raw", 6).await;
    assert!(
        !stale.acknowledged && stale.error.contains("newer"),
        "{stale:?}"
    );
    assert!(daemon.verify(url, "vms/a.raw", 7).await.ok);
    assert!(!daemon.verify(url, "vms/a.raw", 6).await.ok);
    let error = daemon.delete(url, "vms/a.raw", 6).await.unwrap_err();
    assert_eq!(
        error.code(),
        Code::AlreadyExists,
        "another's by now: {error}"
    );
    daemon.delete(url, "vms/a.raw", 7).await.unwrap();
    daemon
        .delete(url, "vms/a.raw", 7)
        .await
        .expect("deleted already");
    assert!(!daemon.stat(url, "vms/a.raw").await.found);
    let missing = daemon.claim(url, "vms/a.raw", 8).await;
    assert!(
        !missing.acknowledged && missing.error.contains("no disk"),
        "{missing:?}"
    );
}

#[tokio::test]
async fn interrupted_image_copy_starts_again() {
    let (storage, mut daemon) = fixture().await;
    let image = tempfile::NamedTempFile::new().unwrap();
    let mut content = vec![0; 3_000_000];
    for (index, byte) in content.iter_mut().enumerate().skip(2_000_000) {
        *byte = (index % 251) as u8;
    }
    std::fs::write(image.path(), &content).unwrap();
    let _interrupted = left_behind(&storage, UNFINISHED, DISK_MODE).await;

    let request = wire::CreateDiskRequest {
        volume: Some(volume(&storage.url)),
        path: "d.raw".into(),
        size_bytes: 4 * MIB,
        token: 1,
        image: image.path().display().to_string(),
        ..Default::default()
    };
    daemon.client.create_disk(request.clone()).await.unwrap();
    daemon.client.create_disk(request).await.unwrap();
    let disk = open(&storage, "d.raw", NODE_ONE, 1).await;
    assert_eq!(disk.size_bytes(), 4 * MIB);
    let read = disk.read(0, 4 * MIB as u32).await.unwrap();
    assert!(read[..content.len()] == content);
    assert!(read[content.len()..].iter().all(|byte| *byte == 0));
}

/// The temporary name of `d.raw` during its creation.
const UNFINISHED: &str = ".baton-d.raw.new";

/// Creates a leftover file with token 3 and some data.
async fn left_behind(storage: &Storage, name: &str, mode: u32) -> (NfsClient, FileHandle) {
    let token = Token(3);
    let VolumeAddress::Nfs(url) = storage.url.parse().unwrap() else {
        panic!("not NFS")
    };
    let dialer = Dialer::default().with_tls(client_tls(&storage.url));
    let client = mount(&url, &dialer, PATIENCE).await.unwrap();
    let attributes = SetAttributes {
        mode: Some(mode),
        gid: Some(token.gid()),
        size_bytes: None,
    };
    let owner = claimant(BROKER_UID, token);
    let partial = client
        .create(owner, client.root(), name, attributes)
        .await
        .unwrap();
    let data = data_credential(BROKER_UID, token);
    client
        .write(data, &partial, 0, &block(0xee), Stable::UNSTABLE)
        .await
        .unwrap();
    (client, partial)
}

#[tokio::test]
async fn later_vm_cannot_take_or_delete_a_disk() {
    let (storage, mut daemon) = fixture().await;
    daemon.create(&storage.url, "d.raw", MIB, 3).await.unwrap();
    let asked = wire::CreateDiskRequest {
        volume: Some(volume(&storage.url)),
        path: "d.raw".into(),
        size_bytes: MIB,
        token: 5,
        since: 4,
        ..Default::default()
    };
    let error = daemon.client.create_disk(asked.clone()).await.unwrap_err();
    assert_eq!(error.code(), Code::AlreadyExists, "{error}");
    let file = daemon.stat(&storage.url, "d.raw").await.file;
    let delete = wire::DeleteDiskRequest {
        file: Some(file),
        volume: Some(volume(&storage.url)),
        path: "d.raw".into(),
        token: 5,
        since: 4,
    };
    daemon.client.delete_disk(delete).await.unwrap();
    assert!(daemon.stat(&storage.url, "d.raw").await.found);
    // A retry for the disk's own VM succeeds.
    let its_own = wire::CreateDiskRequest { since: 3, ..asked };
    daemon.client.create_disk(its_own).await.unwrap();
}

#[tokio::test]
async fn late_resize_cannot_truncate() {
    let (storage, mut daemon) = fixture().await;
    let url = &storage.url;
    daemon.create(url, "d.raw", MIB, 3).await.unwrap();
    let grow = |size_bytes, token| wire::GrowDiskRequest {
        volume: Some(volume(url)),
        path: "d.raw".into(),
        size_bytes,
        token,
        idle_until_ns: 0,
    };
    daemon.client.grow_disk(grow(2 * MIB, 3)).await.unwrap();
    assert_eq!(daemon.stat(url, "d.raw").await.size_bytes, 2 * MIB);
    assert!(daemon.claim(url, "d.raw", 5).await.acknowledged);
    daemon.client.grow_disk(grow(4 * MIB, 5)).await.unwrap();

    let VolumeAddress::Nfs(address) = url.parse().unwrap() else {
        panic!("not NFS")
    };
    let dialer = Dialer::default().with_tls(client_tls(url));
    let client = mount(&address, &dialer, PATIENCE).await.unwrap();
    let old = data_credential(BROKER_UID, Token(3));
    let file = daemon.stat(url, "d.raw").await.file;
    let late = SetAttributes {
        size_bytes: Some(2 * MIB),
        ..SetAttributes::default()
    };
    let refused = client.setattr(old, &FileHandle(file.into()), late).await;
    assert!(refused.is_err(), "the server did it");
    assert_eq!(daemon.stat(url, "d.raw").await.size_bytes, 4 * MIB);
    // A disk never shrinks.
    daemon.client.grow_disk(grow(MIB, 5)).await.unwrap();
    assert_eq!(daemon.stat(url, "d.raw").await.size_bytes, 4 * MIB);
}

#[tokio::test]
async fn unfinished_disk_is_hidden_and_removed() {
    let (storage, mut daemon) = fixture().await;
    let (client, partial) = left_behind(&storage, UNFINISHED, DISK_MODE).await;
    assert!(!daemon.stat(&storage.url, "d.raw").await.found);
    daemon.create(&storage.url, "d.raw", MIB, 3).await.unwrap();
    let late = data_credential(BROKER_UID, Token(3));
    let late = client
        .write(late, &partial, 0, &block(0xee), Stable::UNSTABLE)
        .await;
    assert!(late.is_err(), "{late:?}");
    let disk = open(&storage, "d.raw", NODE_ONE, 3).await;
    let read = disk.read(0, MIB as u32).await.unwrap();
    assert!(read.iter().all(|byte| *byte == 0));

    let _partial = left_behind(&storage, UNFINISHED, DISK_MODE).await;
    daemon.delete(&storage.url, "d.raw", 3).await.unwrap();
    let left = std::fs::read_dir(storage.root.path()).unwrap();
    let left = left.map(|entry| entry.unwrap().file_name().into_string().unwrap());
    let left: Vec<_> = left.filter(|name| name.contains("d.raw")).collect();
    assert!(left.is_empty(), "{left:?}");
}

#[tokio::test]
async fn changed_mode_is_a_permanent_refusal() {
    let (storage, mut daemon) = fixture().await;
    let _unreadable = left_behind(&storage, "d.raw", 0o020).await;
    assert!(daemon.claim(&storage.url, "d.raw", 4).await.acknowledged);
    let verified = daemon.verify(&storage.url, "d.raw", 4).await;
    assert!(!verified.ok && verified.refused, "{verified:?}");
    let gone = daemon.claim(&storage.url, "e.raw", 4).await;
    assert!(!gone.acknowledged && gone.refused, "{gone:?}");
    let older = daemon.claim(&storage.url, "d.raw", 2).await;
    assert!(!older.acknowledged && !older.refused, "{older:?}");
}

#[tokio::test]
async fn foreign_or_wrong_volume_is_refused() {
    let (storage, mut daemon) = fixture().await;
    let theirs = wire::Volume {
        cluster_id: "cluster-two".into(),
        ..volume(&storage.url)
    };
    let request = wire::AdoptVolumeRequest {
        volume: Some(theirs.clone()),
        volume_uuid: "x".into(),
        swaps: 0,
    };
    let error = daemon.client.adopt_volume(request).await.unwrap_err();
    assert!(error.message().contains(CLUSTER), "{error}");
    let claim = wire::ClaimRequest {
        files: vec![wire::File {
            volume: Some(theirs),
            path: "d.raw".into(),
        }],
        token: 5,
    };
    let reply = daemon.client.claim(claim).await.unwrap().into_inner();
    assert!(
        !reply.acknowledged && reply.error.contains("belongs to cluster"),
        "{reply:?}"
    );

    let wrong = format!("nfs://{}/no/such/export{QUERY}", storage.address);
    let probe = daemon.probe(&wrong).await;
    assert!(
        !probe.reachable && probe.error.contains("check the"),
        "{}",
        probe.error
    );
    let not_adopted = Storage::start().await;
    let error = daemon
        .create(&not_adopted.url, "d", MIB, 1)
        .await
        .unwrap_err();
    assert!(error.message().contains("volume add"), "{error}");
    assert!(!not_adopted.root.path().join(IDENTITY_FILE).exists());
    let traversal = daemon
        .create(&storage.url, "../d", MIB, 1)
        .await
        .unwrap_err();
    assert_eq!(traversal.code(), Code::InvalidArgument);
}

#[tokio::test]
async fn claim_fences_the_old_owner_and_keeps_data() {
    let (storage, mut daemon) = fixture().await;
    daemon.create(&storage.url, "d.raw", MIB, 1).await.unwrap();
    let old = open(&storage, "d.raw", NODE_ONE, 1).await;
    old.write(0, block(1)).await.unwrap();
    // The destination opens the disk before it owns it, which changes nothing.
    let new = open(&storage, "d.raw", NODE_TWO, 2).await;
    old.write(4096, block(1)).await.unwrap();
    assert_eq!(old.drain(PATIENCE).await, Ok(Drained));
    old.hold();
    assert!(daemon.claim(&storage.url, "d.raw", 2).await.acknowledged);
    assert_eq!(new.read(0, 4096).await.unwrap(), block(1));
    new.write(0, block(2)).await.unwrap();
    // A source that resumes without permission is rejected by the server, and reports that.
    old.release();
    let writer = old.clone();
    let write = tokio::spawn(async move { writer.write(0, block(3)).await });
    let (reason, in_doubt) = wants_rekey(&old).await;
    assert_eq!(
        reason,
        RekeyReason::Refused {
            status: Status::NFS3ERR_ACCES
        }
    );
    assert!(!in_doubt && !write.is_finished());
    new.flush().await.unwrap();
    assert_eq!(new.read(0, 4096).await.unwrap(), block(2));
    // The VM returns, and continues under a new token.
    assert!(daemon.claim(&storage.url, "d.raw", 3).await.acknowledged);
    old.rekey(Token(3), PATIENCE).await.unwrap();
    soon("the write", write).await.unwrap().unwrap();
    assert_eq!(old.read(0, 4096).await.unwrap(), block(3));
}

#[tokio::test]
async fn rekey_replays_in_order_after_a_restart() {
    let (mut storage, mut daemon) = fixture().await;
    daemon.create(&storage.url, "d.raw", MIB, 1).await.unwrap();
    let disk = open(&storage, "d.raw", NODE_ONE, 1).await;
    for value in 1..=20 {
        disk.write(0, block(value)).await.unwrap();
        disk.write(2048, block(100 + value)).await.unwrap();
    }
    storage.restart().await;
    // After the restart, the uncommitted data on the server cannot be trusted.
    let flusher = disk.clone();
    let flush = tokio::spawn(async move { flusher.flush().await });
    let (reason, in_doubt) = wants_rekey(&disk).await;
    assert_eq!((reason, in_doubt), (RekeyReason::VerifierChanged, false));
    assert!(!flush.is_finished());
    assert!(matches!(
        disk.drain(PATIENCE).await,
        Err(DrainError::NeedsRekey(_))
    ));
    assert_eq!(daemon.stat(&storage.url, "d.raw").await.gid, Token(1).gid());
    assert!(daemon.claim(&storage.url, "d.raw", 2).await.acknowledged);
    disk.rekey(Token(2), PATIENCE).await.unwrap();
    soon("the flush", flush).await.unwrap().unwrap();
    let data = disk.read(0, 8192).await.unwrap();
    assert_eq!(
        (data[0], data[2047], data[2048], data[6143]),
        (20, 20, 120, 120)
    );
}

#[tokio::test]
async fn restart_after_commit_is_transparent() {
    let (mut storage, mut daemon) = fixture().await;
    daemon.create(&storage.url, "d.raw", MIB, 1).await.unwrap();
    let disk = open(&storage, "d.raw", NODE_ONE, 1).await;
    disk.write(0, block(1)).await.unwrap();
    disk.flush().await.unwrap();
    storage.restart().await;
    assert_eq!(
        soon("the read", disk.read(0, 4096)).await.unwrap(),
        block(1)
    );
    soon("the write", disk.write(0, block(2))).await.unwrap();
    disk.flush().await.unwrap();
    // The broker lost its connection too, and the claim must reconnect.
    assert!(daemon.claim(&storage.url, "d.raw", 2).await.acknowledged);
}

#[tokio::test]
async fn one_newer_token_refuses_the_whole_claim() {
    let (storage, mut daemon) = fixture().await;
    let paths: Vec<String> = (0..16).map(|n| format!("m/d{n}.raw")).collect();
    for path in &paths {
        daemon.create(&storage.url, path, MIB, 1).await.unwrap();
    }
    let claim = |paths: &[String], token| wire::ClaimRequest {
        files: paths.iter().map(|path| file(&storage.url, path)).collect(),
        token,
    };
    let reply = daemon
        .client
        .claim(claim(&paths, 2))
        .await
        .unwrap()
        .into_inner();
    assert!(reply.acknowledged, "{reply:?}");
    println!(
        "a claim of {} files took {} µs",
        paths.len(),
        reply.duration_us
    );
    for path in &paths {
        assert_eq!(daemon.stat(&storage.url, path).await.gid, Token(2).gid());
    }
    // One file under a newer token: nothing is sent for the others either.
    assert!(daemon.claim(&storage.url, &paths[3], 9).await.acknowledged);
    let reply = daemon
        .client
        .claim(claim(&paths, 5))
        .await
        .unwrap()
        .into_inner();
    assert!(!reply.acknowledged, "{reply:?}");
    assert_eq!(
        daemon.stat(&storage.url, &paths[0]).await.gid,
        Token(2).gid()
    );
}

#[tokio::test]
async fn two_tokens_never_both_write() {
    let (storage, mut daemon) = fixture().await;
    daemon
        .create(&storage.url, "d.raw", 4 * MIB, 1)
        .await
        .unwrap();
    for round in 0..20u32 {
        let (old_token, new_token) = (1 + round, 2 + round);
        let old = open(&storage, "d.raw", NODE_ONE, old_token).await;
        let written = Arc::new(Semaphore::new(0));
        let writers: Vec<_> = (0..WRITERS)
            .map(|n| {
                let (old, written) = (old.clone(), written.clone());
                tokio::spawn(async move {
                    let mut first = true;
                    while old.write(n * 4096, block(0xaa)).await.is_ok() {
                        if std::mem::take(&mut first) {
                            written.add_permits(1);
                        }
                    }
                })
            })
            .collect();
        let mut dirty = old.clone().watch();
        // Wait until every writer has completed a write.
        let turn = soon("a full turn", written.acquire_many(WRITERS as u32));
        drop(turn.await.unwrap());
        assert!(writers.iter().all(|writer| !writer.is_finished()));
        assert!(
            daemon
                .claim(&storage.url, "d.raw", new_token)
                .await
                .acknowledged
        );
        let new = open(&storage, "d.raw", NODE_TWO, new_token).await;
        for n in 0..WRITERS {
            new.write(n * 4096, block(round as u8)).await.unwrap();
        }
        let refused = dirty.wait_for(|status| matches!(status.state, DiskState::NeedsRekey { .. }));
        drop(soon("the old owner's refusal", refused).await);
        new.flush().await.unwrap();
        let data = new.read(0, WRITERS as u32 * 4096).await.unwrap();
        assert!(
            data.iter().all(|byte| *byte == round as u8),
            "round {round}: old data over new"
        );
        writers.into_iter().for_each(|writer| writer.abort());
    }
}
