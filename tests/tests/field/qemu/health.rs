//! Panics, watchdogs and silent agents apply `--on-crash`.

use anyhow::ensure;
use host_util::testing::wait_until;
use proto::admin::VmState;
use tests::cluster::{Leases, Setup, TestCluster};
use tests::pc::worker_or_skip;

use super::{VM, boot, cluster, probe, wait_working};

/// Waits for an event that names `cause`, and for the VM to reach `state`.
async fn crashes(cluster: &TestCluster, cause: &str, state: VmState) -> anyhow::Result<()> {
    let has_crashed = async || {
        let is_logged = cluster.does("events").await?.contains(cause);
        Ok((is_logged && cluster.vm(VM).await?.state() == state).then_some(()))
    };
    wait_until(cause, has_crashed).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_panic_or_an_expired_watchdog_applies_on_crash() -> anyhow::Result<()> {
    if !tests::all_or_skip("applies_on_crash") {
        return Ok(());
    }
    let Some(cluster) = probe::start("applies_on_crash", "tcg").await? else {
        return Ok(());
    };
    cluster.does("cluster set crashes_max=5").await?;
    cluster
        .refuses("vm set pc --agent-timeout 5s", "30s to 1h, or off")
        .await?;
    cluster.does("vm set pc --agent-timeout 30s").await?;
    let warns = async || {
        Ok(cluster
            .does("vm show pc")
            .await?
            .find("timeout is inactive"))
    };
    wait_until("the warning about the missing agent", warns).await?;

    let _console = probe::send(&cluster, "p").await?;
    crashes(&cluster, "has panicked", VmState::Running).await?;

    // A crash kernel keeps running, even through a migration, until it reboots.
    probe::send(&cluster, "k").await?.wait_for("k").await?;
    cluster.does("vm migrate pc").await?;
    let _console = probe::send(&cluster, "r").await?;
    crashes(&cluster, "crash dump handler", VmState::Running).await?;

    cluster.does("vm set pc --on-crash stop").await?;
    cluster.does("vm migrate pc").await?;
    let _console = probe::send(&cluster, "w").await?;
    crashes(&cluster, "watchdog has expired", VmState::Stopped).await
}

#[ignore = "waits for the agent timeout twice: .ci/long qemu"]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_silent_agent_restarts_the_vm_unless_it_is_paused() -> anyhow::Result<()> {
    if !worker_or_skip("a_silent_agent") {
        return Ok(());
    }
    let cluster = cluster(Setup::new(3, Leases::Short)).await?;
    boot(&cluster, "--firmware bios --memory 256 --agent-timeout 30s").await?;
    let answers = async || Ok(cluster.vm(VM).await?.agent.then_some(()));
    wait_until("the agent", answers).await?;
    cluster.shell(VM, "killall -STOP qemu-ga").await?;
    cluster.does("vm pause pc").await?;
    // The length of the pause is what is tested.
    tokio::time::sleep(std::time::Duration::from_secs(60)).await;
    ensure!(cluster.vm(VM).await?.state() == VmState::Paused);
    cluster.does("vm migrate pc").await?;
    cluster.does("vm resume pc").await?;
    wait_working(&cluster, 1).await?;
    wait_working(&cluster, 2).await?;
    crashes(&cluster, "agent has not answered", VmState::Running).await
}
