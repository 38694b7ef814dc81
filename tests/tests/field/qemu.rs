//! Tests that need a real QEMU guest, with firmware and its own drivers.

mod cds;
mod compute;
mod cpus;
mod daily;
mod disruptions;
mod firmware;
mod hardware;
mod health;
mod hosts;
mod hotplug;
mod kvmclock;
mod limits;
mod migration;
mod port_security;
mod probe;
mod remotes;
mod replicas;
mod timeouts;
mod validation;

use anyhow::ensure;
use host_util::testing::wait_until;
use proto::admin::VmState;
use tests::cluster::{Setup, TestCluster};
use tests::pc::{Status, WORKER_DISK};

const VM: &str = "pc";

/// Starts a cluster with the worker image.
async fn cluster(setup: Setup) -> anyhow::Result<TestCluster> {
    let cluster = TestCluster::start(setup).await?;
    cluster.import_worker().await?;
    Ok(cluster)
}

/// Starts the worker VM on n1 and waits for its progress.
async fn boot(cluster: &TestCluster, options: &str) -> anyhow::Result<Status> {
    cluster
        .does(&format!(
            "vm create {VM} --no-start --disk {WORKER_DISK},bus=virtio {options}"
        ))
        .await?;
    cluster.does("vm start pc --on n1").await?;
    wait_working(cluster, 1).await
}

/// Waits until the worker has verified its memory and written to disk again, and checks its boot count.
async fn wait_working(cluster: &TestCluster, boots: u64) -> anyhow::Result<Status> {
    let was = cluster.wait_worker(VM, |now| now.boots >= boots).await?;
    let now = cluster
        .wait_worker(VM, |now| {
            now.flushed > was.flushed && now.rounds > was.rounds
        })
        .await?;
    ensure!(now.boots == boots, "not its boot {boots}: {now:?}");
    Ok(now)
}

/// Repeats a command in the guest until it succeeds.
async fn guest_finds(cluster: &TestCluster, command: &str) -> anyhow::Result<String> {
    wait_until(command, async || cluster.shell(VM, command).await.map(Some)).await
}

/// Kills the VM's node, and checks that the VM restarts elsewhere without data loss.
async fn fail_over(cluster: &mut TestCluster) -> anyhow::Result<()> {
    let (before, host) = (cluster.worker(VM).await?, cluster.vm(VM).await?.node);
    let at = cluster.local.index_of(&host)?;
    cluster.local.kill_node(at);
    let elsewhere = async || {
        let vm = cluster.vm(VM).await?;
        Ok((vm.node != host && vm.state() == VmState::Running).then_some(()))
    };
    wait_until("the failover", elsewhere).await?;
    let after = wait_working(cluster, before.boots + 1).await?;
    ensure!(after.found >= before.flushed, "{before:?}, then {after:?}");
    Ok(())
}
