//! NBD exports of a stopped VM's disks.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use anyhow::{Context, ensure};
use bytes::Bytes;
use host_util::testing::{PATIENCE, wait_until};
use nbd::NbdDisk;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use proto::admin::VmState;
use tests::cluster::{Leases, Setup, TestCluster};
use tokio::net::UnixStream;
use tokio::process::Child;

const BLOCK: usize = 4096;

/// Starts a VM with a second disk that its guest does not use.
async fn machine(cluster: &TestCluster) -> anyhow::Result<()> {
    let disks = ["--disk", "vol-a:16MiB", "--disk", "vol-a:16MiB"];
    let create = [
        &["vm", "create", "db", "--self-check", "--memory", "64"],
        &disks[..],
    ]
    .concat();
    cluster.ctl(&create).await?.ended(0)?;
    cluster.wait_progress("db").await?;
    Ok(())
}

/// Starts `vm export`, which runs until its standard input closes, and connects to the second disk.
pub(super) async fn export(
    cluster: &TestCluster,
    socket: &Path,
) -> anyhow::Result<(Child, NbdDisk)> {
    let path = socket.display().to_string();
    let until = ["--on", "n1", "--socket", &path, "--run", "cat"];
    let exports = cluster.ctl_open(&[&["vm", "export", "db"], &until[..]].concat())?;
    wait_until("the disks to be served", async || {
        let vm = cluster.vm("db").await?;
        Ok((vm.state() == VmState::Exported).then_some(()))
    })
    .await?;
    let disk = NbdDisk::connect(UnixStream::connect(socket).await?, "1").await?;
    Ok((exports, disk))
}

/// Writes and flushes a number.
async fn write(disk: &NbdDisk, number: u64) -> anyhow::Result<()> {
    let block = number.to_le_bytes().repeat(BLOCK / 8);
    disk.write(0, Bytes::from(block)).await?;
    Ok(disk.flush().await?)
}

/// Reads the number on the second disk directly from the NFS server's directory.
async fn written(cluster: &TestCluster, node: &str) -> anyhow::Result<u64> {
    let disk = cluster.seen_by("db", node).await?.disks[1].path.clone();
    let content = std::fs::read(cluster.local.nfs_root().join(disk))?;
    let first = content.first_chunk().context("a disk")?;
    Ok(u64::from_le_bytes(*first))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn exported_vm_stays_stopped() -> anyhow::Result<()> {
    let cluster = TestCluster::start(Setup::nodes(2)).await?;
    let folder = tempfile::tempdir()?;
    machine(&cluster).await?;
    let runs = cluster.ctl(&["vm", "export", "db"]).await?;
    ensure!(runs.refuses_with(&["stop it first"]), "{runs:?}");
    cluster.stop("db").await?;

    let (mut exports, disk) = export(&cluster, &folder.path().join("db.nbd")).await?;
    write(&disk, 7).await?;
    std::fs::write(folder.path().join("db.raw"), "data")?;
    for occupied in ["db.raw", "db.nbd"].map(|name| folder.path().join(name)) {
        let command = format!("vm export db --socket {}", occupied.display());
        cluster.refuses(&command, "cannot listen").await?;
        ensure!(occupied.exists(), "{command} removed the file");
    }
    for asked in [
        &["vm", "start", "db"][..],
        &["vm", "export", "db", "--run", "true"],
        &["vm", "migrate", "db", "--to", "n2"],
        &["--yes", "vm", "delete", "db"],
    ] {
        let refused = cluster.ctl(asked).await?;
        ensure!(refused.refuses_with(&["vm stop"]), "{refused:?}");
    }
    let drain = ["node", "drain", "n1", "--dry-run"];
    let drain = cluster.ctl(&drain).await?;
    ensure!(drain.out.contains("are exported"), "{drain:?}");
    // The client does not flush its last write.
    let last = Bytes::from(8u64.to_le_bytes().repeat(BLOCK / 8));
    disk.write(0, last).await?;
    drop(exports.stdin.take());
    ensure!(exports.wait().await?.success());
    ensure!(cluster.vm("db").await?.state() == VmState::Stopped);
    ensure!(written(&cluster, "n1").await? == 8);

    cluster.start_vm("db").await?;
    let guest = cluster.wait_progress("db").await?;
    ensure!(guest.errors == 0 && guest.found_at_boot > 0, "{guest:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_export_serves_the_size_of_a_pending_resize() -> anyhow::Result<()> {
    let cluster = TestCluster::start(Setup::default()).await?;
    let folder = tempfile::tempdir()?;
    machine(&cluster).await?;
    cluster.stop("db").await?;
    cluster.arm("n1", "agent.before_grow=error")?;
    let resize = "vm resize db 24MiB --disk 1";
    cluster.refuses(resize, "clusterctl vm prepare db").await?;

    cluster.arm("n1", "agent.before_grow=hold")?;
    let socket = folder.path().join("db.nbd");
    let mut connecting = std::pin::pin!(export(&cluster, &socket));
    tokio::select! {
        _ = &mut connecting => anyhow::bail!("the export did not wait for the resize"),
        held = cluster.wait_held("n1", 1) => held?,
    }
    cluster.arm("n1", "")?;
    let (_export, disk) = connecting.await?;
    ensure!(disk.size_bytes() == 24 << 20);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn isolated_export_cannot_write_after_takeover() -> anyhow::Result<()> {
    let cluster = TestCluster::start(Setup {
        relay: true,
        ..Setup::new(3, Leases::Short)
    })
    .await?;
    let folder = tempfile::tempdir()?;
    machine(&cluster).await?;
    cluster.stop("db").await?;
    let (mut exports, disk) = export(&cluster, &folder.path().join("db.nbd")).await?;
    let answered = Arc::new(AtomicU64::new(0));
    let writer = tokio::spawn({
        let answered = answered.clone();
        async move {
            for number in 1.. {
                if write(&disk, number).await.is_err() {
                    return;
                }
                answered.store(number, Ordering::SeqCst);
            }
        }
    });
    let some = async || Ok((answered.load(Ordering::SeqCst) > 0).then_some(()));
    wait_until("a write", some).await?;

    cluster.isolate("n1", false);
    wait_until("the node to be lost", async || {
        let vm = cluster.seen_by("db", "n2").await?;
        Ok((vm.state() == VmState::Stopped).then_some(()))
    })
    .await?;
    let start = cluster.ctl_at("n2", &["vm", "start", "db"]).await?;
    start.ended(0)?;
    let (last, on_disk) = (
        answered.load(Ordering::SeqCst),
        written(&cluster, "n2").await?,
    );
    ensure!(
        on_disk >= last,
        "{last} was answered, and {on_disk} is there"
    );
    cluster.relay.heal_all();
    let guest = cluster.wait_progress("db").await?;
    ensure!(guest.errors == 0, "{guest:?}");
    ensure!(written(&cluster, "n1").await? == on_disk);
    ensure!(answered.load(Ordering::SeqCst) <= on_disk);
    // The export command fails, and does not stop the restarted VM.
    let ended = tokio::time::timeout(PATIENCE, exports.wait()).await??;
    ensure!(!ended.success());
    ensure!(cluster.vm("db").await?.state() == VmState::Running);
    writer.await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn export_that_ended_just_before_its_command_fails() -> anyhow::Result<()> {
    let cluster = TestCluster::start(Setup::default()).await?;
    let folder = tempfile::tempdir()?;
    machine(&cluster).await?;
    cluster.stop("db").await?;
    for restarts in [false, true] {
        let (mut client, _disk) = export(&cluster, &folder.path().join("db.nbd")).await?;
        // The suspended client sees its command's exit before its next poll is answered.
        let pid = Pid::from_raw(client.id().context("a process")?.try_into()?);
        kill(pid, Signal::SIGSTOP)?;
        drop(client.stdin.take());
        cluster.does("vm stop db --force").await?;
        if restarts {
            cluster.start_vm("db").await?;
        }
        kill(pid, Signal::SIGCONT)?;
        let ended = tokio::time::timeout(PATIENCE, client.wait()).await??;
        ensure!(!ended.success(), "the client missed the end of its export");
    }
    cluster.wait_progress("db").await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn export_that_ends_without_a_flush_fails() -> anyhow::Result<()> {
    let cluster = TestCluster::start(Setup::default()).await?;
    let folder = tempfile::tempdir()?;
    machine(&cluster).await?;
    cluster.stop("db").await?;
    let (mut client, _disk) = export(&cluster, &folder.path().join("db.nbd")).await?;
    let monitor = wait_until("the monitor", async || {
        Ok(Some(cluster.vm("db").await?.monitor_pid).filter(|pid| *pid != 0))
    })
    .await?;
    let monitor = Pid::from_raw(monitor.try_into()?);
    kill(monitor, Signal::SIGSTOP)?;
    drop(client.stdin.take());
    wait_until("the request to end the export", async || {
        Ok((cluster.vm("db").await?.desired == "stopped").then_some(()))
    })
    .await?;
    kill(monitor, Signal::SIGKILL)?;
    let ended = tokio::time::timeout(PATIENCE, client.wait()).await??;
    ensure!(!ended.success() && cluster.vm("db").await?.unflushed());
    Ok(())
}
