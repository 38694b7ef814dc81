//! Network partitions that heal without a node restart.

use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use host_util::testing::wait_until;
use proto::admin::{
    ClusterStatusRequest, MigrationState, MigrationView, MigrationWatchRequest, NodeState, VmState,
};
use tests::cluster::{Leases, Setup, TestCluster, TestVm};

async fn losses(cluster: &TestCluster) -> anyhow::Result<Vec<String>> {
    let events = cluster.events().await?;
    let is_loss = |kind: &str| matches!(kind, "node.lost" | "node.isolated");
    let lost = events.into_iter().filter(|event| is_loss(&event.kind));
    Ok(lost.map(|event| event.detail).collect())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn isolated_node_is_lost_once_and_returns() -> anyhow::Result<()> {
    let cluster = TestCluster::start(Setup {
        relay: true,
        ..Setup::new(3, Leases::Short)
    })
    .await?;
    let leader = cluster.leader().await?;
    let nodes = cluster.nodes().await?;
    let away = nodes
        .iter()
        .find(|node| node.name != leader)
        .context("three nodes")?
        .name
        .clone();
    let state_of = async |name: &str| -> anyhow::Result<NodeState> {
        let nodes = cluster.nodes().await?;
        let node = nodes.into_iter().find(|node| node.name == name);
        Ok(node.context("the node")?.state())
    };
    cluster.isolate(&away, false);
    wait_until("the loss", async || {
        Ok((state_of(&away).await? == NodeState::Isolated).then_some(()))
    })
    .await?;
    cluster.relay.heal_all();
    wait_until("its return", async || {
        Ok((state_of(&away).await? == NodeState::Up).then_some(()))
    })
    .await?;
    // Only a node that holds its lease lets a guest run.
    cluster
        .create_on(&TestVm::small("vm-a"), Some(&away))
        .await?;
    cluster.wait_progress("vm-a").await?;
    let vm = cluster.vm("vm-a").await?;
    ensure!(vm.node == away, "{vm:?} should run on {away}");
    let losses = losses(&cluster).await?;
    ensure!(losses.len() == 1, "{losses:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn total_partition_pauses_without_restart() -> anyhow::Result<()> {
    let cluster = TestCluster::start(Setup {
        relay: true,
        ..Setup::new(3, Leases::Short)
    })
    .await?;
    cluster.turn_off_storage_leases("n1").await?;
    let mut before = Vec::new();
    for (name, node) in [("vm-a", "n1"), ("vm-b", "n2")] {
        cluster.create_on(&TestVm::small(name), Some(node)).await?;
        cluster.wait_progress(name).await?;
        before.push(cluster.vm(name).await?);
    }
    for node in ["n1", "n2", "n3"] {
        cluster.isolate(node, false);
    }
    let cut = Instant::now();
    for vm in &before {
        cluster.wait_frozen(&vm.name, &vm.node).await?;
    }
    // The partition must last longer than any leader's timeout for a node.
    let settings = Leases::Short.settings();
    let lost = Duration::from_millis(u64::from(settings.lost_ms)) * 3 / 2;
    tokio::time::sleep(lost.saturating_sub(cut.elapsed())).await;
    for vm in &before {
        let now = cluster.seen_by(&vm.name, &vm.node).await?;
        ensure!(
            now.state() == VmState::Frozen,
            "nobody let it go on: {now:?}"
        );
    }
    cluster.relay.heal_all();
    for vm in before {
        let guest = cluster.wait_progress(&vm.name).await?;
        let now = cluster.vm(&vm.name).await?;
        ensure!(
            guest.found_at_boot == 0 && now.token == vm.token && now.node == vm.node,
            "{vm:?} became {now:?}"
        );
    }
    let losses = losses(&cluster).await?;
    ensure!(losses.is_empty(), "{losses:?}");
    Ok(())
}

/// Waits until nothing has been written to the log for longer than a lease.
async fn rest(cluster: &TestCluster) -> anyhow::Result<()> {
    let settings = Leases::Short.settings();
    let rest = Duration::from_millis(u64::from(settings.freeze_ms)) * 3 / 2;
    let mut last = (0, Instant::now());
    wait_until("a log that rests", async || {
        let request = ClusterStatusRequest {};
        let mut api = cluster.api().await?;
        let status = api.api.cluster_status(request).await?.into_inner();
        if status.applied_index != last.0 {
            last = (status.applied_index, Instant::now());
        }
        Ok((last.1.elapsed() >= rest).then_some(()))
    })
    .await
}

/// The log is idle during the test, so the node's applied index cannot reveal that the leader's messages are lost.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_way_partition_loses_the_node() -> anyhow::Result<()> {
    let cluster = TestCluster::start(Setup {
        relay: true,
        ..Setup::new(3, Leases::Short)
    })
    .await?;
    let leader = cluster.leader().await?;
    let nodes = cluster.nodes().await?;
    let deaf = nodes.iter().find(|node| node.name != leader);
    let deaf = deaf.context("three nodes")?.name.clone();
    let before = cluster
        .create_on(&TestVm::small("vm-a"), Some(&deaf))
        .await?;
    cluster
        .does("cluster set isolation_response=restart")
        .await?;
    rest(&cluster).await?;
    cluster
        .relay
        .cut_one_way(cluster.ip(&leader), cluster.ip(&deaf));
    wait_until("the machine running elsewhere", async || {
        let seen = cluster.seen_by("vm-a", &leader).await?;
        let there = seen.state() == VmState::Running && seen.node != deaf && !seen.node.is_empty();
        Ok(there.then_some(()))
    })
    .await?;

    let seen = cluster.seen_by("vm-a", &leader).await?;
    ensure!(seen.token > before.token, "{seen:?}");
    cluster.relay.heal_all();
    wait_until("its return", async || {
        let nodes = cluster.nodes().await?;
        Ok(nodes
            .iter()
            .all(|node| node.state() == NodeState::Up)
            .then_some(()))
    })
    .await?;
    cluster.wait_progress("vm-a").await?;
    cluster.no_loss("vm-a")?;
    let losses = losses(&cluster).await?;
    ensure!(losses.len() == 1, "{losses:?}");
    Ok(())
}

/// Only the migration link fails, so both nodes keep their leases. The bandwidth limit also changes during the copy.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn migration_survives_a_link_failure() -> anyhow::Result<()> {
    /// At 1 MiB/s, the copy would outlast the test's timeout.
    const WORKING_SET_MIB: u32 = 96;
    let cluster = TestCluster::start(Setup {
        relay: true,
        ..Setup::nodes(3)
    })
    .await?;
    let leader = cluster.leader().await?;
    let nodes = cluster.nodes().await?.into_iter().map(|node| node.name);
    let others: Vec<String> = nodes.filter(|name| *name != leader).collect();
    let [from, to] = others.try_into().ok().context("three nodes")?;
    let machine = TestVm {
        dirty_mib_s: 1,
        working_set_mib: WORKING_SET_MIB,
        ..TestVm::small("vm-a")
    };
    let limit = async |mib_s: u32| {
        let setting = format!("migration_bandwidth_mib_s={mib_s}");
        let ask = ["cluster", "set", &setting];
        cluster.ctl_at(&leader, &ask).await?.ended(0)
    };
    let before = cluster.create_on(&machine, Some(&from)).await?;
    cluster.wait_progress("vm-a").await?;
    limit(1).await?;
    let ask = [
        "--no-wait",
        "-o",
        "json",
        "vm",
        "migrate",
        "vm-a",
        "--to",
        &to,
    ];
    // The watch reads the source's own state, which could lag behind a request to another node.
    let asked = cluster.ctl_at(&from, &ask).await?.ended(0)?.json()?;
    let id = asked["id"].as_str().context("its id")?.to_owned();

    let until = async |what: &str, seen: fn(&MigrationView) -> bool| {
        let request = MigrationWatchRequest {
            migration: id.clone(),
        };
        let mut api = cluster.api_of(&from).await?;
        let mut views = api.api.migration_watch(request).await?.into_inner();
        let mut last = None;
        while let Some(view) = views.message().await? {
            if seen(&view) {
                return anyhow::Ok(());
            }
            last = Some(view);
        }
        anyhow::bail!("not {what}: {last:?}")
    };
    until("on its way", |view| view.sent_bytes > 1 << 20).await?;
    // A monitor binds no source address, so the relay sees 127.0.0.1.
    cluster
        .relay
        .cut(Ipv4Addr::LOCALHOST.into(), cluster.ip(&to));
    until("lost", |view| view.link_away).await?;
    cluster.relay.heal_all();
    until("back", |view| !view.link_away).await?;
    limit(0).await?;
    let end = cluster.wait_migration(&id).await?;
    ensure!(
        end.total_us < u64::from(WORKING_SET_MIB) * 1_000_000,
        "it went on as slowly: {end:?}"
    );
    ensure!(end.state() == MigrationState::CutOver, "{end:?}");
    ensure!(
        end.why_stopped_copying.contains("connection was lost"),
        "{end:?}"
    );
    let now = cluster.vm("vm-a").await?;
    ensure!(now.node == to && now.token > before.token, "{now:?}");
    cluster.wait_progress("vm-a").await?;
    cluster.no_loss("vm-a")
}
