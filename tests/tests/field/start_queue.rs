//! A node limits how many monitors start at once.

use anyhow::{Context, ensure};
use host_util::testing::wait_until;
use proto::admin::VmState;
use tests::cluster::{Setup, TestCluster};

fn log_lines(cluster: &TestCluster, text: &str) -> anyhow::Result<Vec<String>> {
    let log = std::fs::read_to_string(cluster.local.nodes[0].folder.join("clusterd.log"))?;
    let lines = log.lines().filter(|line| line.contains(text));
    Ok(lines.map(str::to_owned).collect())
}

/// Starts a node that must start all `vms` at once, as after a failover. Any one of them holds the only slot until the
/// failpoints are cleared.
async fn busy_node(vms: &[(&str, u16)], failpoints: &str) -> anyhow::Result<TestCluster> {
    let mut cluster = TestCluster::start(Setup::nodes(1)).await?;
    cluster.arm("n1", &format!("agent.before_spawn=hold,{failpoints}"))?;
    let options = "--memory 32MiB --working-set 2 --dirty-rate 1 --disk vol-a:8MiB --no-start";
    for (vm, priority) in vms {
        cluster
            .does(&format!(
                "vm create {vm} --self-check {options} --priority {priority}"
            ))
            .await?;
        cluster.does(&format!("--no-wait vm start {vm}")).await?;
    }
    cluster.wait_held("n1", vms.len()).await?;
    cluster.does("cluster set starts_max=1").await?;
    cluster.local.kill_clusterd(0);
    cluster.local.start_node(0)?;
    cluster.wait_held("n1", vms.len() + 1).await?;
    Ok(cluster)
}

async fn wait_queued(cluster: &TestCluster, count: usize) -> anyhow::Result<()> {
    wait_until("starts in the queue", async || {
        let queued = log_lines(cluster, "waiting for other VMs to start")?;
        Ok((queued.len() >= count).then_some(()))
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn queued_vms_start_by_priority_unless_they_are_stopped() -> anyhow::Result<()> {
    let vms = [
        ("low", 500),
        ("middle", 700),
        ("high", 900),
        ("one", 1_000),
        ("two", 1_000),
    ];
    let cluster = busy_node(&vms, "").await?;
    wait_queued(&cluster, vms.len() - 1).await?;
    cluster.does("--no-wait vm stop one").await?;
    cluster.does("--no-wait vm stop two").await?;
    wait_until("the stop of a queued VM", async || {
        let states = [
            cluster.vm("one").await?.state(),
            cluster.vm("two").await?.state(),
        ];
        Ok(states.contains(&VmState::Stopped).then_some(()))
    })
    .await?;

    cluster.arm("n1", "")?;
    let mut turns = Vec::new();
    for vm in ["high", "middle", "low"] {
        cluster.wait_running(vm).await?;
        let pid = wait_until("the monitor's PID", async || {
            let pid = cluster.vm(vm).await?.monitor_pid;
            Ok((pid > 0).then_some(pid))
        })
        .await?;
        let started = log_lines(&cluster, "monitor started")?;
        let field = format!("pid={pid} ");
        let turn = started.iter().position(|line| line.contains(&field));
        turns.push(turn.with_context(|| format!("{vm} is not in {started:#?}"))?);
    }
    turns.retain(|turn| *turn > 0);
    ensure!(turns.is_sorted(), "{turns:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failed_claim_is_retried_without_waiting_for_a_slot() -> anyhow::Result<()> {
    let cluster = busy_node(&[("one", 500), ("two", 500)], "agent.before_claim=error").await?;
    // The same VM enters the queue again.
    wait_queued(&cluster, 2).await?;
    cluster.arm("n1", "")?;
    cluster.wait_running("one").await?;
    cluster.wait_running("two").await?;
    Ok(())
}
