//! Tests the `storage-broker serve-nfs` process, which must keep acknowledged changes whenever it is killed.

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use bytes::Bytes;
use cluster_model::ids::Token;
use futures::future::Either;
use storage_disk::dialer::Dialer;
use storage_disk::fence::{DISK_MODE, claimant, data_credential};
use storage_disk::nfs::client::SetAttributes;
use storage_disk::nfs::{FileHandle, NfsClient, Stable, mount};
use storage_disk::tls::ClientTls;
use storage_disk::volume::VolumeAddress;

const BROKER_UID: u32 = 50_000;
const CALL_TIMEOUT: Duration = Duration::from_secs(60);

/// A server in a process of its own; killed when dropped.
struct Process {
    child: Child,
    url: String,
}

impl Process {
    fn start(root: &Path, listen: &str) -> Process {
        let mut child = Command::new(env!("CARGO_BIN_EXE_storage-broker"))
            .args(["serve-nfs", "--export", "/vm", "--listen", listen, "--root"])
            .arg(root)
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let mut url = String::new();
        let mut stdout = BufReader::new(child.stdout.take().unwrap());
        stdout.read_line(&mut url).unwrap();
        let url = url.trim().to_owned();
        Process { child, url }
    }

    /// Kills the server with SIGKILL, and restarts it on the same port.
    fn crash_and_restart(mut self, root: &Path) -> Process {
        self.child.kill().unwrap();
        self.child.wait().unwrap();
        let listen = self.url.trim_start_matches("nfs://").replace("/vm", "");
        Process::start(root, &listen)
    }

    async fn connect(&self) -> NfsClient {
        let VolumeAddress::Nfs(url) = self.url.parse().unwrap() else {
            panic!("not NFS: {:?}", self.url)
        };
        mount(&url, &Dialer::default(), CALL_TIMEOUT).await.unwrap()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // Errors mean that the server has already exited.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

async fn disk(client: &NfsClient, name: &str, size_bytes: u64) -> FileHandle {
    let owner = claimant(BROKER_UID, Token(1));
    let attributes = SetAttributes {
        mode: Some(DISK_MODE),
        gid: Some(Token(1).gid()),
        size_bytes: Some(size_bytes),
    };
    client
        .create(owner, client.root(), name, attributes)
        .await
        .unwrap()
}

async fn claim(client: &NfsClient, file: &FileHandle, token: Token) -> bool {
    let group = SetAttributes {
        gid: Some(token.gid()),
        ..SetAttributes::default()
    };
    let claim = client.setattr(claimant(BROKER_UID, token), file, group);
    claim.await.is_ok()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn acknowledged_tokens_survive_kills() {
    const DISKS: usize = 4;
    let root = tempfile::tempdir().unwrap();
    let mut server = Process::start(root.path(), "127.0.0.1:0");
    let client = server.connect().await;
    let mut files = Vec::new();
    for number in 0..DISKS {
        files.push(disk(&client, &format!("disk{number}"), 4096).await);
    }
    let mut next = Token(2);
    for round in 0..8 {
        let client = server.connect().await;
        let (claimed, mut claims) = tokio::sync::mpsc::unbounded_channel();
        let tasks: Vec<_> = files
            .iter()
            .map(|file| {
                let (client, file, claimed) = (client.clone(), file.clone(), claimed.clone());
                tokio::spawn(async move {
                    let (mut sent, mut acknowledged) = (next, Token(0));
                    while claim(&client, &file, sent).await {
                        acknowledged = sent;
                        sent = Token(sent.0 + 1);
                        // The receiver is dropped only when the test ends.
                        let _ = claimed.send(());
                    }
                    (acknowledged, sent)
                })
            })
            .collect();
        // Each round kills the server after a different number of claims.
        for _ in 0..20 + 7 * round {
            claims.recv().await.unwrap();
        }
        server = server.crash_and_restart(root.path());
        let client = server.connect().await;
        for (file, task) in files.iter().zip(tasks) {
            let (acknowledged, sent) = task.await.unwrap();
            let owner = claimant(BROKER_UID, next);
            let attributes = client.getattr(owner, file).await.unwrap();
            assert_eq!((attributes.uid, attributes.mode), (BROKER_UID, DISK_MODE));
            let token = Token(attributes.gid - Token(0).gid());
            // The last claim was unanswered, so it may or may not have taken effect.
            assert!(
                acknowledged <= token && token <= sent,
                "round {round}: {acknowledged} was acknowledged, {sent} sent, {token} found"
            );
            next = next.max(Token(sent.0 + 1));
        }
    }
}

#[tokio::test]
async fn second_server_is_refused_with_a_reason() {
    let root = tempfile::tempdir().unwrap();
    let _server = Process::start(root.path(), "127.0.0.1:0");
    let second = Command::new(env!("CARGO_BIN_EXE_storage-broker"))
        .args(["serve-nfs", "--listen", "127.0.0.1:0", "--root"])
        .arg(root.path())
        .output()
        .unwrap();
    assert!(!second.status.success());
    let said = String::from_utf8_lossy(&second.stderr);
    assert!(said.contains("already served by another server"), "{said}");
}

#[tokio::test]
async fn certificate_is_reused_and_key_never_printed() {
    let temporary = tempfile::tempdir().unwrap();
    let (root, directory) = (temporary.path().join("root"), temporary.path().join("tls"));
    std::fs::create_dir(&root).unwrap();
    let mut said = Vec::new();
    for _ in 0..2 {
        let mut child = Command::new(env!("CARGO_BIN_EXE_storage-broker"))
            .args(["serve-nfs", "--listen", "127.0.0.1:0", "--root"])
            .arg(&root)
            .arg("--tls-self-signed")
            .arg(&directory)
            .env("RUST_LOG", "debug")
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        let mut stdout = BufReader::new(child.stdout.take().unwrap());
        let mut url = String::new();
        stdout.read_line(&mut url).unwrap();
        let authority = std::fs::read_to_string(directory.join("ca.pem")).unwrap();
        let volume: VolumeAddress = format!("{}?tls=require", url.trim()).parse().unwrap();
        let tls = ClientTls::of_volume(&volume, &authority).unwrap();
        let VolumeAddress::Nfs(nfs) = volume else {
            panic!("not NFS: {url:?}")
        };
        let dialer = Dialer::default().with_tls(tls);
        mount(&nfs, &dialer, CALL_TIMEOUT).await.unwrap();
        child.kill().unwrap();
        let output = child.wait_with_output().unwrap();
        said.push((authority, url, output.stderr));
    }
    assert_eq!(said[0].0, said[1].0, "the second start made another one");
    let key = std::fs::read_to_string(directory.join("server.key")).unwrap();
    let secret = key.lines().nth(1).unwrap();
    for (_, url, log) in said {
        let log = String::from_utf8_lossy(&log);
        assert!(!url.contains(secret) && !log.contains(secret) && !log.contains("PRIVATE"));
    }
}

/// A sequential server would always reply in request order. A unit test covers the sharing of syncs.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sync_does_not_block_other_calls() {
    const SIZE: u64 = 16 << 20;
    /// A sync that ends before the next call arrives proves nothing, so the test retries.
    const TRIES: u32 = 20;
    let root = tempfile::tempdir().unwrap();
    let server = Process::start(root.path(), "127.0.0.1:0");
    let client = server.connect().await;
    let file = disk(&client, "disk", SIZE).await;
    let holder = data_credential(BROKER_UID, Token(1));
    let whole = Bytes::from(vec![1; 1 << 20]);
    for _ in 0..TRIES {
        for offset in (0..SIZE).step_by(1 << 20) {
            let write = client.write(holder, &file, offset, &whole, Stable::UNSTABLE);
            write.await.unwrap();
        }
        let commit = client.commit(holder, &file);
        let look = client.getattr(claimant(BROKER_UID, Token(1)), &file);
        let (commit, look) = (std::pin::pin!(commit), std::pin::pin!(look));
        // The calls are sent in the order in which they are polled.
        match futures::future::select(commit, look).await {
            Either::Left((committed, look)) => {
                committed.unwrap();
                look.await.unwrap();
            }
            Either::Right((looked, commit)) => {
                looked.unwrap();
                commit.await.unwrap();
                return;
            }
        }
    }
    panic!("{TRIES} times the second call was answered after the first one's sync");
}
