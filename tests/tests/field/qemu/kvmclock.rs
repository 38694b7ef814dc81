//! A paused KVM guest keeps its clock through migrations and memory snapshots, and does not execute.

use std::time::{Duration, Instant};

use anyhow::ensure;
use tests::cluster::TestCluster;

use super::probe;

/// A clock that was reset shows the age of a QEMU process, so the guest must be older than the short-lived ones.
const UPTIME_MIN: Duration = Duration::from_secs(10);

#[derive(Debug)]
struct Reading {
    clock: Duration,
    resumptions: u64,
}

/// Runs `commands`, which must resume the guest because KVM updates the clock's record then, and reads that record.
async fn read_after(cluster: &TestCluster, commands: &[&str]) -> anyhow::Result<Reading> {
    for command in commands {
        cluster.does(command).await?;
    }
    let mut terminal = probe::send(cluster, "t").await?;
    terminal.wait_for("T").await?;
    let mut number = async || anyhow::Ok(u64::from_str_radix(&terminal.wait_for(" ").await?, 16)?);
    Ok(Reading {
        clock: Duration::from_nanos(number().await? << 16),
        resumptions: number().await?,
    })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn kvmclock_continues_after_a_paused_guest_has_moved() -> anyhow::Result<()> {
    if !tests::kvm_or_skip("kvmclock_continues") {
        return Ok(());
    }
    let began = Instant::now();
    let Some(cluster) = probe::start("kvmclock_continues", "kvm").await? else {
        return Ok(());
    };
    let (pause, resume) = ("vm pause pc", "vm resume pc");
    let (there, back) = ("vm migrate pc --to n2", "vm migrate pc --to n1");
    let mut before = read_after(&cluster, &[pause, resume]).await?;
    // The passing of time is what is tested. The last second allows for a difference between the clocks.
    tokio::time::sleep(UPTIME_MIN.saturating_sub(before.clock) + Duration::from_secs(1)).await;
    before = read_after(&cluster, &[pause, resume]).await?;
    ensure!(before.clock >= UPTIME_MIN, "{before:?}");
    let through_a_snapshot = [
        pause,
        back,
        "vm snapshot create pc moved --memory",
        "vm stop pc --force",
        "vm snapshot revert pc moved --yes",
        "vm start pc --on n1",
    ];
    for commands in [
        &[pause, there, back, there, resume][..],
        &through_a_snapshot,
        &[there],
    ] {
        let after = read_after(&cluster, commands).await?;
        ensure!(
            (before.clock..began.elapsed()).contains(&after.clock)
                && after.resumptions == before.resumptions + 1,
            "{commands:?}: {before:?}, then {after:?}"
        );
        before = after;
    }
    Ok(())
}
