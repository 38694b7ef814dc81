//! Measures how closely a guest's disk and network rates follow their limits.

use std::time::Instant;

use anyhow::{Context, ensure};
use host_util::testing::PATIENCE;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::cluster::{Leases, Setup, TestCluster};
use crate::lab;
use crate::pc::WORKER_DISK;

const VM: &str = "limited";
/// The worker's shell, at its address in the test network.
const SHELL: &str = "10.77.0.2:23";
/// The limits are low enough for an emulated CPU to exceed them.
const IOPS: u64 = 100;
const DISK_BYTES_S: u64 = 4 << 20;
const NIC_BYTES_S: u64 = 1 << 20;
/// Long enough that a limiter's initial burst is a small part.
const SECONDS: u64 = 8;

/// Returns each figure's name and the achieved rate divided by the limit. The limits are set while the VM runs, and
/// measured after a migration. The caller must have called [`lab::enter`] before it started the runtime.
pub async fn measure() -> anyhow::Result<Vec<(&'static str, f64)>> {
    let cluster = TestCluster::start(Setup {
        relay: true,
        bridge: Some(lab::SWITCH.into()),
        ..Setup::new(3, Leases::Standard)
    })
    .await?;
    cluster.import_worker().await?;
    let disks = format!("--disk {WORKER_DISK} --disk vol-a:64MiB --disk vol-a:64MiB");
    let create = format!("vm create {VM} --firmware bios --memory 256 {disks} --nic lan");
    cluster.does(&create).await?;
    let quiet = "worker pause 1000; ifconfig eth0 10.77.0.2 netmask 255.255.255.0";
    cluster.shell(VM, quiet).await?;
    let limits = format!("--disk-limit 1,iops={IOPS} --disk-limit 2,rate={DISK_BYTES_S}");
    let set = format!("vm set {VM} {limits} --edit-nic 0,rate={NIC_BYTES_S}");
    cluster.does(&set).await?;
    let to = lab::next_node(&cluster, VM, 0).await?;
    cluster.does(&format!("vm migrate {VM} --to {to}")).await?;

    let iops = read_rate(&cluster, VM, "vdb", (4_096, IOPS * SECONDS)).await?;
    let block: u64 = 256 << 10;
    let blocks = read_rate(&cluster, VM, "vdc", (block, DISK_BYTES_S * SECONDS / block)).await?;
    let sent = send_rate(NIC_BYTES_S * SECONDS).await?;
    let received = receive_rate(NIC_BYTES_S * SECONDS).await?;
    Ok(vec![
        ("limit_disk_iops", iops / IOPS as f64),
        (
            "limit_disk_rate",
            blocks * block as f64 / DISK_BYTES_S as f64,
        ),
        ("limit_nic_send", sent / NIC_BYTES_S as f64),
        ("limit_nic_receive", received / NIC_BYTES_S as f64),
    ])
}

/// Reads `count` blocks from a disk of the worker, bypassing its cache. Returns the blocks per second.
pub async fn read_rate(
    cluster: &TestCluster,
    vm: &str,
    disk: &str,
    (block_bytes, count): (u64, u64),
) -> anyhow::Result<f64> {
    let read =
        format!("dd if=/dev/{disk} of=/dev/null iflag=direct bs={block_bytes} count={count}");
    let timed = format!(
        "read a _ </proc/uptime; {read} 2>/dev/null && read b _ </proc/uptime && echo $a $b"
    );
    let times = cluster.shell(vm, &timed).await?;
    let (start, end) = times.split_once(' ').context("two times")?;
    Ok(count as f64 / (end.parse::<f64>()? - start.parse::<f64>()?))
}

/// Makes the worker at 10.77.0.2 send `bytes` over TCP. Returns the bytes per second.
pub async fn send_rate(bytes: u64) -> anyhow::Result<f64> {
    let mut shell = shell(&format!(
        "read go; dd if=/dev/zero bs=64k count={} 2>/dev/null",
        bytes >> 16
    ))
    .await?;
    let (begun, mut data) = (Instant::now(), vec![0; bytes as usize]);
    shell.write_all(b"\n").await?;
    tokio::time::timeout(PATIENCE, shell.read_exact(&mut data)).await??;
    Ok(bytes as f64 / begun.elapsed().as_secs_f64())
}

/// Like [`send_rate`], in the other direction.
pub async fn receive_rate(bytes: u64) -> anyhow::Result<f64> {
    let mut shell = shell("cat >/dev/null; echo").await?;
    let begun = Instant::now();
    let transfer = async {
        shell.write_all(&vec![0; bytes as usize]).await?;
        shell.shutdown().await?;
        shell.read_u8().await
    };
    tokio::time::timeout(PATIENCE, transfer).await??;
    Ok(bytes as f64 / begun.elapsed().as_secs_f64())
}

/// Starts a command, and waits until the worker's shell has read it.
async fn shell(command: &str) -> anyhow::Result<TcpStream> {
    let mut shell = TcpStream::connect(SHELL).await?;
    let line = format!("echo; {command}\n");
    shell.write_all(line.as_bytes()).await?;
    let first = tokio::time::timeout(PATIENCE, shell.read_u8()).await??;
    ensure!(first == b'\n', "the worker's shell answered {first}");
    Ok(shell)
}
