//! Guests that are slow to shut down or to freeze, or that ignore the request.

use anyhow::ensure;
use proto::admin::VmState;
use tests::cluster::{Leases, Setup, TestCluster};
use tests::counter;
use tests::pc::worker_or_skip;

use super::hosts::wait_counting;
use super::{VM, boot, cluster};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn guest_that_ignores_acpi_is_powered_off() -> anyhow::Result<()> {
    if !tests::all_or_skip("ignores_acpi") {
        return Ok(());
    }
    let cluster = TestCluster::start(Setup::default()).await?;
    counter::start(&cluster, VM, "n1").await?;
    wait_counting(&cluster, 2).await?;
    let taken = cluster.does("vm snapshot create pc now").await?;
    ensure!(taken.contains("crash-consistent"), "{taken}");
    cluster
        .refuses("vm set pc --shutdown-timeout 2h", "1 to 3600")
        .await?;
    cluster.does("vm set pc --shutdown-timeout 1s").await?;
    let stopped = cluster.does("vm stop pc").await?;
    ensure!(stopped.contains("powered off"), "{stopped}");
    let events = cluster.does("events").await?;
    ensure!(events.contains("did not shut down within 1 s"), "{events}");

    for overtakes in ["vm stop pc --force --timeout 1m", "vm delete pc --yes"] {
        cluster.does("vm start pc").await?;
        cluster.does("vm stop pc --timeout 1h --no-wait").await?;
        cluster
            .refuses("vm stop pc --timeout 2s", "is stopping")
            .await?;
        ensure!(cluster.vm(VM).await?.state() == VmState::Stopping);
        cluster.does(overtakes).await?;
    }
    Ok(())
}

#[ignore = "waits for a slow guest: .ci/long qemu"]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slow_guest_gets_time_to_freeze_and_to_shut_down() -> anyhow::Result<()> {
    if !worker_or_skip("a_slow_guest") {
        return Ok(());
    }
    let cluster = cluster(Setup::new(3, Leases::Short)).await?;
    boot(&cluster, "--firmware bios --memory 256").await?;
    let slow_agent = "printf '#!/bin/sh\\n[ $1 = thaw ] || sleep 20' >/hook; chmod +x /hook; \
        while killall qemu-ga; do sleep 1; done; \
        qemu-ga --path /dev/vport*p1 --statedir /run -F/hook >/dev/null 2>&1 & \
        until ls -l /proc/$!/fd | grep vport; do sleep 1; done";
    cluster.shell(VM, slow_agent).await?;
    let folder = tempfile::tempdir()?;
    let backup = cluster
        .does(&format!(
            "vm backup pc --to-dir {}",
            folder.path().display()
        ))
        .await?;
    ensure!(backup.contains("(quiesced)"), "{backup}");
    cluster.does("vm set pc --freeze-timeout 1s").await?;
    let taken = cluster.does("vm snapshot create pc hasty").await?;
    ensure!(taken.contains("crash-consistent"), "{taken}");

    cluster
        .shell(VM, "sed -i '2i sleep 60' /sbin/shutdown")
        .await?;
    let began = std::time::Instant::now();
    cluster.does("vm stop pc --no-wait").await?;
    let stopped = clusterctl::commands::vm::wait_for(
        &mut cluster.api().await?,
        VM,
        VmState::Stopped,
        std::time::Duration::from_secs(400),
    )
    .await?;
    ensure!(!stopped.shutdown_timed_out && began.elapsed().as_secs() >= 60);
    Ok(())
}
