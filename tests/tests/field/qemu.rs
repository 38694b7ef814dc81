//! Machines that boot from their disks, on a real QEMU: what only a guest with a firmware and its own drivers can show.

mod cpus;
mod daily;
mod firmware;
mod hardware;
mod health;
mod hosts;
mod hotplug;
mod kvmclock;
mod migration;
mod probe;
mod remotes;
mod timeouts;
mod troubles;
mod validation;

use anyhow::ensure;
use proto::admin::VmState;
use tests::cluster::{Setup, TestCluster};
use tests::ensure_data;
use tests::pc::{Status, WORKER_DISK};

const VM: &str = "pc";

/// A cluster with the worker's image. Its leases are the usual ones: an emulated processor takes a whole core.
async fn cluster(setup: Setup) -> anyhow::Result<TestCluster> {
    let cluster = TestCluster::start(Setup {
        fast: false,
        ..setup
    })
    .await?;
    cluster.import_worker().await?;
    Ok(cluster)
}

/// Makes the worker's machine on n1, and waits until it works.
async fn boot(cluster: &TestCluster, options: &str) -> anyhow::Result<Status> {
    cluster
        .does(&format!(
            "vm create {VM} --no-start --disk {WORKER_DISK},bus=virtio {options}"
        ))
        .await?;
    cluster.does("vm start pc --on n1").await?;
    works_on(cluster, 1).await
}

/// Waits until the worker has checked its memory and written its disk once more, in that life of its.
async fn works_on(cluster: &TestCluster, boots: u64) -> anyhow::Result<Status> {
    let was = cluster.wait_worker(VM, |now| now.boots >= boots).await?;
    let now = cluster
        .wait_worker(VM, |now| {
            now.flushed > was.flushed && now.rounds > was.rounds
        })
        .await?;
    ensure!(now.boots == boots, "not its boot {boots}: {now:?}");
    Ok(now)
}

/// Waits until a command of the guest's succeeds.
async fn guest_finds(cluster: &TestCluster, command: &str) -> anyhow::Result<String> {
    cluster
        .wait(command, async || cluster.shell(VM, command).await.map(Some))
        .await
}

/// Its host loses its power, and it is started on another.
async fn fail_over(cluster: &mut TestCluster) -> anyhow::Result<()> {
    let (before, host) = (cluster.worker(VM).await?, cluster.vm(VM).await?.node);
    let at = cluster.local.index_of(&host)?;
    cluster.local.kill_node(at);
    let elsewhere = async || {
        let vm = cluster.vm(VM).await?;
        Ok((vm.node != host && vm.state() == VmState::Running).then_some(()))
    };
    cluster.wait("the failover", elsewhere).await?;
    let after = works_on(cluster, before.boots + 1).await?;
    ensure_data!(after.found >= before.flushed, "{before:?}, then {after:?}");
    Ok(())
}
