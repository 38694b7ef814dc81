//! A planned stop of `clusterd` extends its monitors' lease deadlines. These tests check that the extension ends with
//! the absence, so that a later failure cannot leave two copies of a VM running.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use nix::sys::signal::Signal;
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::Pid;
use proto::admin::{NodeListRequest, NodeState, NodeView};
use proto::monitor::monitor_client::MonitorClient;
use proto::monitor::{DescribeRequest, MonitorStatus, Phase};
use tests::cluster::faults::kill;
use tests::cluster::{PATIENCE, Setup, TestCluster, TestVm};

const DESCRIBE: Duration = Duration::from_secs(2);

/// Queries a node's monitors directly, on their control sockets.
async fn monitors(node: &Path) -> Vec<MonitorStatus> {
    let mut statuses = Vec::new();
    let Ok(folders) = std::fs::read_dir(node.join("vms")) else {
        return statuses;
    };
    for folder in folders.flatten() {
        let socket = folder.path().join("ctl");
        if !socket.exists() {
            continue;
        }
        let mut client = MonitorClient::new(proto::unix::channel(socket));
        let asked = tokio::time::timeout(DESCRIBE, client.describe(DescribeRequest {})).await;
        // An exited monitor's directory remains for a while.
        if let Ok(Ok(status)) = asked {
            statuses.push(status.into_inner());
        }
    }
    statuses
}

async fn runs(node: &Path, vm: &str) -> bool {
    let monitors = monitors(node).await;
    let mut of_vm = monitors.iter().filter(|status| status.vm_name == vm);
    of_vm.any(|status| status.phase() == Phase::Running)
}

/// Returns node `name` as node `by` sees it, because a stopped node cannot reply.
async fn node_by(cluster: &TestCluster, by: &str, name: &str) -> anyhow::Result<NodeView> {
    let mut api = cluster.api_of(by).await?;
    let nodes = api.api.node_list(NodeListRequest {}).await?.into_inner();
    let node = nodes.nodes.into_iter().find(|node| node.name == name);
    node.context("the node")
}

async fn wait_for_end(pid: i32) -> anyhow::Result<()> {
    let begun = Instant::now();
    loop {
        match waitpid(Pid::from_raw(pid), Some(WaitPidFlag::WNOHANG))? {
            WaitStatus::StillAlive if begun.elapsed() < PATIENCE => {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
            WaitStatus::StillAlive => bail!("clusterd ({pid}) does not stop"),
            _ => return Ok(()),
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_second_copy_after_a_planned_restart() -> anyhow::Result<()> {
    let mut cluster = TestCluster::start(Setup::default()).await?;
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
    let folders: Vec<_> = cluster
        .local
        .nodes
        .iter()
        .map(|node| node.folder.clone())
        .collect();
    let pid = cluster.local.nodes[at].pid;
    kill(Pid::from_raw(pid), Signal::SIGTERM)?;
    wait_for_end(pid).await?;
    let note = node_by(&cluster, &leader, &away).await?.note;
    ensure!(note.contains("planned absence"), "{note:?}");
    ensure!(
        runs(&folders[at], "vm-a").await,
        "a planned stop touches no guest"
    );

    cluster.local.start_node(at)?;
    cluster
        .wait("the end of the absence", async || {
            let node = node_by(&cluster, &leader, &away).await?;
            Ok((node.state() == NodeState::Up && node.note.is_empty()).then_some(()))
        })
        .await?;
    let ahead = monitors(&folders[at]).await;
    let now_ns = host_util::clock::boottime_ns();
    let ahead = ahead.iter().map(|status| status.lease_deadline_ns);
    let longest_ns = ahead.max().unwrap_or(0).saturating_sub(now_ns);
    ensure!(
        longest_ns < 5_000_000_000,
        "a monitor may run for {} ms more, and its node says that the absence is over",
        longest_ns / 1_000_000
    );
    let pid = cluster.local.nodes[at].pid;
    kill(Pid::from_raw(pid), Signal::SIGSTOP)?;

    // Once another node runs the VM, the old monitor must not.
    let begun = Instant::now();
    let others = || folders.iter().enumerate().filter(|(other, _)| *other != at);
    let moved = loop {
        let mut elsewhere = false;
        for (_, folder) in others() {
            elsewhere |= runs(folder, "vm-a").await;
        }
        // Query the old monitor last: the new one keeps running, so two positive replies prove an overlap.
        let here = runs(&folders[at], "vm-a").await;
        ensure!(
            !(elsewhere && here),
            "vm-a runs on two nodes, {:?} after the stop",
            begun.elapsed()
        );
        if elsewhere {
            break begun.elapsed();
        }
        ensure!(begun.elapsed() < PATIENCE, "vm-a does not run elsewhere");
        tokio::time::sleep(Duration::from_millis(20)).await;
    };
    println!("vm-a runs elsewhere {moved:?} after its node was gone");
    kill(Pid::from_raw(pid), Signal::SIGCONT)?;
    cluster.wait_progress("vm-a").await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stopped_leader_is_not_shown_as_up() -> anyhow::Result<()> {
    let cluster = TestCluster::start(Setup::default()).await?;
    let leader = cluster.leader().await?;
    let other = if leader == "n1" { "n2" } else { "n1" };
    let pid = cluster.local.nodes[cluster.local.index_of(&leader)?].pid;
    kill(Pid::from_raw(pid), Signal::SIGTERM)?;
    wait_for_end(pid).await?;
    // A node that is wrongly shown as up goes straight to `lost` when its absence ends.
    let node = cluster
        .wait("the stopped leader to be suspect", async || {
            let node = node_by(&cluster, other, &leader).await?;
            Ok((!node.leader && node.state() != NodeState::Up).then_some(node))
        })
        .await?;
    ensure!(node.state() == NodeState::Suspect, "{node:?}");
    Ok(())
}
