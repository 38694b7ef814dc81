//! A planned stop of `clusterd` extends its monitors' lease deadlines. These tests check that the extension ends with
//! the absence, so that a later failure cannot leave two copies of a VM running.

use anyhow::{Context, ensure};
use host_util::testing::wait_until;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use proto::admin::{NodeListRequest, NodeState, NodeView};
use proto::monitor::Phase;
use tests::cluster::{Leases, Setup, TestCluster, TestVm};

async fn runs(cluster: &TestCluster, node: &str) -> anyhow::Result<bool> {
    let monitors = cluster.monitors(node).await?;
    Ok(monitors.iter().any(|it| it.phase() == Phase::Running))
}

/// Returns node `name` as node `by` sees it, because a stopped node cannot reply.
async fn node_by(cluster: &TestCluster, by: &str, name: &str) -> anyhow::Result<NodeView> {
    let mut api = cluster.api_of(by).await?;
    let nodes = api.api.node_list(NodeListRequest {}).await?.into_inner();
    let node = nodes.nodes.into_iter().find(|node| node.name == name);
    node.context("the node")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_second_copy_after_a_planned_restart() -> anyhow::Result<()> {
    let mut cluster = TestCluster::start(Setup::new(3, Leases::Short)).await?;
    let leader = cluster.leader().await?;
    let nodes = cluster.nodes().await?;
    let away = nodes.iter().find(|node| node.name != leader);
    let away = away.context("three nodes")?.name.clone();
    // Without a disk, only the leases prevent a second copy.
    let machine = TestVm {
        disk_bytes: 0,
        ..TestVm::small("vm-a")
    };
    cluster.create_on(&machine, Some(&away)).await?;

    let at = cluster.local.index_of(&away)?;
    cluster.stop_daemon(&away).await?;
    let note = node_by(&cluster, &leader, &away).await?.note;
    ensure!(note.contains("planned absence"), "{note:?}");
    ensure!(
        runs(&cluster, &away).await?,
        "a planned stop touches no guest"
    );

    cluster.local.start_node(at)?;
    wait_until("the end of the absence", async || {
        let node = node_by(&cluster, &leader, &away).await?;
        Ok((node.state() == NodeState::Up && node.note.is_empty()).then_some(()))
    })
    .await?;
    let ahead = cluster.monitors(&away).await?;
    let now_ns = host_util::clock::boottime_ns();
    let ahead = ahead.iter().map(|status| status.lease_deadline_ns);
    let longest_ns = ahead.max().unwrap_or(0).saturating_sub(now_ns);
    ensure!(
        longest_ns <= u64::from(Leases::Short.settings().freeze_ms) * 1_000_000,
        "a monitor may run for {} ms more, and its node says that the absence is over",
        longest_ns / 1_000_000
    );
    let pid = cluster.local.nodes[at].pid;
    kill(Pid::from_raw(pid), Signal::SIGSTOP)?;

    // Once another node runs the VM, the old monitor must not.
    let runs_twice = wait_until("vm-a to run elsewhere", async || {
        for node in nodes.iter().filter(|node| node.name != away) {
            if runs(&cluster, &node.name).await? {
                // Query the old monitor last: the new one keeps running, so two positive replies prove an overlap.
                return Ok(Some(runs(&cluster, &away).await?));
            }
        }
        Ok(None)
    });
    ensure!(!runs_twice.await?, "vm-a runs on two nodes");
    kill(Pid::from_raw(pid), Signal::SIGCONT)?;
    cluster.wait_progress("vm-a").await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stopped_leader_is_not_shown_as_up() -> anyhow::Result<()> {
    let cluster = TestCluster::start(Setup::nodes(3)).await?;
    let leader = cluster.leader().await?;
    let other = if leader == "n1" { "n2" } else { "n1" };
    cluster.stop_daemon(&leader).await?;
    // A node that is wrongly shown as up goes straight to `lost` when its absence ends.
    let node = wait_until("the stopped leader to be suspect", async || {
        let node = node_by(&cluster, other, &leader).await?;
        Ok((!node.leader && node.state() != NodeState::Up).then_some(node))
    })
    .await?;
    ensure!(node.state() == NodeState::Suspect, "{node:?}");
    Ok(())
}
