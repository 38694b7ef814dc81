//! Malformed data on a test cluster's ports and sockets harms neither its processes nor its guests.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, ensure};
use host_util::testing::wait_until;
use proto::admin::{MigrationState, NodeState, VmMigrateRequest};
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use tests::bad_input::{change, ensure_undisturbed};
use tests::cluster::{Setup, TestCluster, TestVm};
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpStream, UnixStream};

/// Returns malformed input: noise, other protocols, truncated messages and false lengths.
fn garbage() -> Vec<Vec<u8>> {
    let preface = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
    let settings = [0, 0, 0, 4, 0, 0, 0, 0, 0];
    // HEADERS, stream 1, in literals: POST, http, a path of the API, grpc.
    let mut headers = vec![0x83, 0x86];
    for (index, text) in [
        (vec![0x04], "/baton.admin.v1.Admin/Version"),
        (vec![0x01], "node"),
        (vec![0x0f, 0x10], "application/grpc"),
    ] {
        headers.extend(index);
        headers.push(u8::try_from(text.len()).unwrap_or(0));
        headers.extend(text.as_bytes());
    }
    let mut call = [preface.as_slice(), &settings].concat();
    call.extend([
        0,
        0,
        u8::try_from(headers.len()).unwrap_or(0),
        1,
        4,
        0,
        0,
        0,
        1,
    ]);
    call.extend(headers);
    // A DATA frame with the first 3 bytes of a 4 GiB message.
    call.extend([0, 0, 8, 0, 0, 0, 0, 0, 1]);
    call.extend([0, 0xff, 0xff, 0xff, 0xff, 1, 2, 3]);
    let mut noise = vec![0; 64 << 10];
    StdRng::seed_from_u64(1).fill_bytes(&mut noise);
    let mut frame_header = [preface.as_slice(), &settings].concat();
    frame_header.extend([0xff, 0xff, 0xff, 0, 0, 0, 0, 0, 1]);
    frame_header.extend(&noise[..4096]);
    vec![
        noise.clone(),
        vec![0; 64 << 10],
        vec![0xff; 64 << 10],
        b"GET / HTTP/1.1\r\nHost: node\r\n\r\n".to_vec(),
        [b"GET /".as_slice(), &[b'a'; 60_000], b" HTTP/1.1\r\n\r\n"].concat(),
        b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03".to_vec(),
        preface[..11].to_vec(),
        [preface.as_slice(), &[0, 0, 30, 4]].concat(),
        frame_header,
        call,
        // ONC RPC records: a truncated one of 2 GiB, one that is not a call, and one of endless fragments.
        [[0xff, 0xff, 0xff, 0xff].as_slice(), &noise[..1024]].concat(),
        [[0x80, 0, 4, 0].as_slice(), &noise[..1024]].concat(),
        [0, 0, 0, 1, 0].repeat(4096),
    ]
}

/// Sends each input twice, and returns the half of the connections that it leaves open.
async fn send_garbage(address: SocketAddr) -> Vec<TcpStream> {
    let mut open = Vec::new();
    for bytes in garbage() {
        for keep in [true, false] {
            let connecting = TcpStream::connect(address);
            let Ok(Ok(mut stream)) = tokio::time::timeout(Duration::from_secs(3), connecting).await
            else {
                continue;
            };
            // The server may close the connection at any point.
            let _ = tokio::time::timeout(Duration::from_secs(1), stream.write_all(&bytes)).await;
            if keep {
                open.push(stream);
            }
        }
    }
    open
}

async fn send_garbage_to_socket(path: &Path) -> Vec<UnixStream> {
    let mut open = Vec::new();
    for bytes in garbage() {
        if let Ok(mut stream) = UnixStream::connect(path).await {
            let _ = tokio::time::timeout(Duration::from_secs(1), stream.write_all(&bytes)).await;
            open.push(stream);
        }
    }
    open
}

/// Returns the anonymous resident memory in KiB of each process in these directories.
fn memory(folders: &[PathBuf]) -> BTreeMap<i32, u64> {
    let resident = |pid: i32| -> Option<u64> {
        let status = std::fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
        let line = status.lines().find(|line| line.starts_with("RssAnon:"))?;
        line.split_whitespace().nth(1)?.parse().ok()
    };
    folders
        .iter()
        .flat_map(|folder| clusterctl::local::processes_of(folder))
        .filter_map(|pid| Some((pid, resident(pid)?)))
        .collect()
}

/// Lists the Unix sockets below a directory.
fn sockets(folder: &Path) -> Vec<PathBuf> {
    use std::os::unix::fs::FileTypeExt;
    let mut found = Vec::new();
    let mut folders = vec![folder.to_owned()];
    while let Some(folder) = folders.pop() {
        for entry in std::fs::read_dir(folder).into_iter().flatten().flatten() {
            match entry.file_type() {
                Ok(kind) if kind.is_dir() => folders.push(entry.path()),
                Ok(kind) if kind.is_socket() => found.push(entry.path()),
                _ => {}
            }
        }
    }
    found
}

/// The allowed memory growth per process, for the buffers of open connections.
const GROWTH_KIB_MAX: u64 = 96 << 10;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn garbage_on_any_port_is_harmless() -> anyhow::Result<()> {
    let cluster = TestCluster::start(Setup::nodes(2)).await?;
    let vm = cluster.create(&TestVm::small("vm-a")).await?;
    let mut folders: Vec<PathBuf> = cluster
        .local
        .nodes
        .iter()
        .map(|node| node.folder.clone())
        .collect();
    folders.push(cluster.local.nfs.folder.clone());
    let before = memory(&folders);
    let mut open = Vec::new();
    let mut open_sockets = Vec::new();
    for node in &cluster.local.nodes {
        for port in [clusterctl::local::API_PORT, clusterctl::local::METRICS_PORT] {
            open.extend(send_garbage(SocketAddr::new(node.address.ip(), port)).await);
        }
        for socket in sockets(&node.folder) {
            open_sockets.extend(send_garbage_to_socket(&socket).await);
        }
    }
    open.extend(send_garbage(cluster.local.nfs.address).await);
    ensure!(!open.is_empty() && !open_sockets.is_empty());
    let after = memory(&folders);
    for (pid, kib) in &before {
        let now = after
            .get(pid)
            .with_context(|| format!("process {pid} died"))?;
        ensure!(
            now.saturating_sub(*kib) < GROWTH_KIB_MAX,
            "process {pid} grew from {kib} to {now} KiB"
        );
    }
    ensure_undisturbed(&cluster, &vm).await?;

    // Garbage on an active migration's port must not consume its ticket or disturb its stream.
    let to = cluster
        .local
        .nodes
        .iter()
        .find(|node| node.name != vm.node)
        .context("one node only")?;
    let request = VmMigrateRequest {
        change: change(),
        name: "vm-a".into(),
        to: to.name.clone(),
        bandwidth_max_bytes_s: 16 << 20,
        ..VmMigrateRequest::default()
    };
    let reply = cluster.api().await?.api.vm_migrate(request).await?;
    let id = reply.into_inner().migration.context("no id")?.id;
    let (first, last) = clusterctl::local::MIGRATION_PORTS;
    let ports = wait_until("a migration port", async || {
        let mut listening = Vec::new();
        for port in first..=last {
            let address = SocketAddr::new(to.address.ip(), port);
            if TcpStream::connect(address).await.is_ok() {
                listening.push(address);
            }
        }
        Ok((!listening.is_empty()).then_some(listening))
    })
    .await?;
    for address in ports {
        open.extend(send_garbage(address).await);
    }
    let end = cluster.wait_migration(&id).await?;
    ensure!(
        end.state() == MigrationState::CutOver,
        "garbage ended it: {}",
        end.reason
    );
    ensure!(cluster.wait_progress("vm-a").await?.found_at_boot == 0);
    for node in cluster.nodes().await? {
        // A node that missed two heartbeats is suspect for up to a second.
        ensure!(
            matches!(node.state(), NodeState::Up | NodeState::Suspect),
            "{} is {}",
            node.name,
            node.state()
        );
    }
    for node in &cluster.local.nodes {
        ensure!(before.contains_key(&node.pid) && memory(&folders).contains_key(&node.pid));
        cluster.api_of(&node.name).await?;
    }
    drop(open);
    Ok(())
}
