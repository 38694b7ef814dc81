//! Basic VM and node operations: creation, migration, drains, failover and daemon restarts.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use host_util::testing::wait_until;
use proto::admin::{
    DrainState, MigrationState, NodeDrainRequest, NodeDrainStatusRequest, NodeState,
    NodeUncordonRequest, VmCreateRequest, VmListRequest, VmState,
};
use tests::bad_input::{change, ensure_undisturbed};
use tests::cluster::{Leases, Setup, TestCluster, TestVm};

/// Returns a VM whose memory copy converges quickly even on a busy host.
fn light(name: &str) -> TestVm {
    TestVm {
        working_set_mib: 8,
        dirty_mib_s: 1,
        ..TestVm::small(name)
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn vm_migrates_back_and_forth_intact() -> anyhow::Result<()> {
    let cluster = TestCluster::start(Setup::nodes(2)).await?;
    let mut vm = cluster.create(&TestVm::small("vm-a")).await?;
    let mut token = vm.token;
    for round in 0..4 {
        let to = cluster
            .local
            .nodes
            .iter()
            .map(|node| node.name.clone())
            .find(|name| *name != vm.node)
            .unwrap_or_default();
        let end = cluster.migrate("vm-a", &to).await?;
        ensure!(
            end.state() == MigrationState::CutOver,
            "round {round}: {} {}",
            end.state(),
            end.reason
        );
        ensure!(
            end.blackout_us > 0 && !end.parts.is_empty(),
            "round {round}: no blackout measured"
        );
        let guest = cluster.wait_progress("vm-a").await?;
        ensure!(
            guest.found_at_boot == 0,
            "round {round}: the guest was booted again"
        );
        vm = cluster.vm("vm-a").await?;
        ensure!(
            vm.node == to && vm.token > token,
            "round {round}: on {} under t{}",
            vm.node,
            vm.token
        );
        token = vm.token;
    }
    cluster.stop("vm-a").await?;
    let promised = cluster.witness("vm-a")?;
    cluster.start_vm("vm-a").await?;
    let guest = cluster.wait_progress("vm-a").await?;
    ensure!(
        guest.found_at_boot >= promised,
        "promised {promised}, found {}",
        guest.found_at_boot
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn drain_empties_a_node_and_failback_refills_it() -> anyhow::Result<()> {
    let cluster = TestCluster::start(Setup::nodes(2)).await?;
    for name in ["vm-a", "vm-b", "vm-c"] {
        cluster.create(&light(name)).await?;
    }
    let node = cluster.vm("vm-a").await?.node;
    cluster.does(&format!("cordon {node}")).await?;
    let said = cluster.does(&format!("uncordon {node} --failback")).await?;
    ensure!(said.contains("no VM needs to return"), "{said}");
    let mut api = cluster.api().await?;
    let plan = api
        .api
        .node_drain(NodeDrainRequest {
            change: change(),
            node: node.clone(),
            dry_run: true,
            ..Default::default()
        })
        .await?
        .into_inner();
    ensure!(
        !plan.started && plan.moves.iter().all(|m| m.how == "live" && m.to != node),
        "{plan:?}"
    );
    api.api
        .node_drain(NodeDrainRequest {
            change: change(),
            node: node.clone(),
            dry_run: false,
            allow_quorum_loss: true,
            ..Default::default()
        })
        .await?;
    let status = wait_until("the end of the drain", async || {
        let status = cluster
            .api()
            .await?
            .api
            .node_drain_status(NodeDrainStatusRequest { node: node.clone() })
            .await?
            .into_inner();
        Ok((status.state() != DrainState::Draining).then_some(status))
    })
    .await?;
    ensure!(status.state() == DrainState::Drained, "{status:?}");
    for name in ["vm-a", "vm-b", "vm-c"] {
        let vm = cluster.wait_running(name).await?;
        ensure!(vm.node != node, "{name} is still on {node}");
        ensure!(
            cluster.wait_progress(name).await?.found_at_boot == 0,
            "{name} was booted again"
        );
    }
    api.api
        .node_uncordon(NodeUncordonRequest {
            change: change(),
            node: node.clone(),
            failback: true,
        })
        .await?;
    wait_until("the way home", async || {
        let vm = cluster.vm("vm-a").await?;
        Ok((vm.node == node && vm.state() == VmState::Running).then_some(()))
    })
    .await
}

async fn failover_of(leader_dies: bool) -> anyhow::Result<()> {
    let mut cluster = TestCluster::start(Setup::new(3, Leases::Short)).await?;
    cluster.create(&light("vm-a")).await?;
    let leader = cluster.leader().await?;
    let victim = if leader_dies {
        leader
    } else {
        cluster
            .local
            .nodes
            .iter()
            .map(|node| node.name.clone())
            .find(|name| *name != leader)
            .unwrap_or_default()
    };
    if cluster.vm("vm-a").await?.node != victim {
        ensure!(cluster.migrate("vm-a", &victim).await?.state() == MigrationState::CutOver);
        cluster.wait_progress("vm-a").await?;
    }
    let at = cluster.local.index_of(&victim)?;
    let killed = Instant::now();
    cluster.local.kill_node(at);
    let promised = cluster.witness("vm-a")?;
    let vm = wait_until("a restart elsewhere", async || {
        let vm = cluster.vm("vm-a").await?;
        Ok(
            (vm.node != victim && vm.state() == VmState::Running && vm.guest.is_some())
                .then_some(vm),
        )
    })
    .await?;
    println!(
        "failover ({}): running again after {:?}",
        if leader_dies { "leader" } else { "follower" },
        killed.elapsed()
    );
    let guest = cluster.wait_progress("vm-a").await?;
    ensure!(
        guest.found_at_boot >= promised,
        "promised {promised}, found {} on {}",
        guest.found_at_boot,
        vm.node
    );
    // The restarted node must not disturb the VM that it used to own.
    cluster.local.start_node(at)?;
    wait_until("the node's return", async || {
        Ok(cluster
            .nodes()
            .await?
            .into_iter()
            .find(|node| node.name == victim && node.state() == NodeState::Up)
            .map(|_| ()))
    })
    .await?;
    cluster.wait_progress("vm-a").await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dead_follower_fails_over_without_loss() -> anyhow::Result<()> {
    failover_of(false).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dead_leader_fails_over_without_loss() -> anyhow::Result<()> {
    failover_of(true).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn daemon_leaves_huge_pages_to_guests() -> anyhow::Result<()> {
    let cluster = TestCluster::start(Setup::nodes(1)).await?;
    let daemon = cluster.local.nodes[0].pid;
    let maps = std::fs::read_to_string(format!("/proc/{daemon}/smaps"))?;
    ensure!(!maps.contains(" hg "), "it asks for huge pages");
    // The daemon disables them for itself and its children. QEMU inherits the monitor's setting.
    cluster.create(&TestVm::small("vm-a")).await?;
    let monitors: Vec<String> = clusterctl::local::processes_of(&cluster.local.nodes[0].folder)
        .iter()
        .flat_map(|pid| std::fs::read_to_string(format!("/proc/{pid}/status")))
        .filter(|status| status.starts_with("Name:\tvmm"))
        .collect();
    ensure!(!monitors.is_empty());
    ensure!(!monitors.concat().contains("THP_enabled:\t0"));
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn short_isolation_only_pauses_the_vm() -> anyhow::Result<()> {
    // The link must heal between the freeze and the loss, however busy the host is.
    let cluster = TestCluster::start(Setup {
        relay: true,
        ..Setup::new(3, Leases::Short)
    })
    .await?;
    cluster.does("cluster set lost_ms=600000").await?;
    cluster.turn_off_storage_leases("n1").await?;
    let vm = cluster.create(&TestVm::small("vm-a")).await?;
    cluster.isolate(&vm.node, false);
    cluster.wait_frozen("vm-a", &vm.node).await?;
    cluster.relay.heal_all();
    let guest = cluster.wait_progress("vm-a").await?;
    ensure!(guest.found_at_boot == 0, "the guest was booted again");
    let now = cluster.vm("vm-a").await?;
    ensure!(
        now.node == vm.node && now.token == vm.token,
        "it should have thawed in place under t{}: {now:?}",
        vm.token
    );
    Ok(())
}

/// Kills all daemons while clients write through every node.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn acknowledged_writes_survive_daemon_kills() -> anyhow::Result<()> {
    let mut cluster = TestCluster::start(Setup::nodes(3)).await?;
    let mut acknowledged = BTreeSet::new();
    for round in 0..3 {
        let (reply_sender, mut replies) = tokio::sync::mpsc::unbounded_channel();
        let mut clients = tokio::task::JoinSet::new();
        for at in 0..cluster.local.nodes.len() {
            let mut api = cluster.local.connect(at).await?;
            let reply_sender = reply_sender.clone();
            clients.spawn(async move {
                for number in 0.. {
                    let name = format!("vm-{round}-{at}-{number}");
                    let request = VmCreateRequest {
                        change: change(),
                        name: name.clone(),
                        spec: serde_json::from_str(SPEC).ok(),
                        start: false,
                    };
                    if api.api.vm_create(request).await.is_err() || reply_sender.send(name).is_err()
                    {
                        return;
                    }
                }
            });
        }
        drop(reply_sender);
        for _ in 0..20 + 7 * round {
            acknowledged.insert(replies.recv().await.context("somebody is answered")?);
        }
        for at in 0..cluster.local.nodes.len() {
            cluster.local.kill_clusterd(at);
        }
        clients.shutdown().await;
        // Replies that were in flight count too.
        while let Some(name) = replies.recv().await {
            acknowledged.insert(name);
        }
        for at in 0..cluster.local.nodes.len() {
            cluster.local.start_node(at)?;
        }
        // The queried node may lag briefly.
        wait_until("everything that was acknowledged", async || {
            let all = VmListRequest::default();
            let vms = cluster
                .api()
                .await?
                .api
                .vm_list(all)
                .await?
                .into_inner()
                .vms;
            let there: BTreeSet<String> = vms.into_iter().map(|vm| vm.name).collect();
            let lost: Vec<_> = acknowledged.difference(&there).collect();
            ensure!(lost.is_empty(), "round {round}: {lost:?} are not there");
            Ok(Some(()))
        })
        .await?;
    }
    Ok(())
}

/// A VM that is never started.
const SPEC: &str = r#"{"vcpus": 1, "memory_mib": 64, "boot": {"self-check": {"working_set_mib": 16, "dirty_mib_s": 1}}, "disks": []}"#;

/// Keeps the VM's daemon away for at least `away`, and checks that the guest neither waits for it nor is paused.
async fn outlasts_its_daemon(
    cluster: &mut TestCluster,
    stop: impl AsyncFnOnce(&mut TestCluster, &str) -> anyhow::Result<()>,
    away: Duration,
) -> anyhow::Result<()> {
    let vm = cluster.create(&TestVm::small("vm-a")).await?;
    let pauses = async |cluster: &TestCluster| {
        let monitors = cluster.monitors(&vm.node).await?;
        anyhow::Ok(monitors.first().context("no monitor")?.lease_expirations)
    };
    let before = pauses(cluster).await?;
    stop(cluster, &vm.node).await?;
    let (stopped, mut flushes) = (Instant::now(), 0);
    // The first flush may have begun earlier.
    while flushes < 2 || stopped.elapsed() < away {
        cluster.wait_flush("vm-a").await?;
        flushes += 1;
    }
    cluster
        .local
        .start_node(cluster.local.index_of(&vm.node)?)?;
    wait_until("the daemon's return", async || {
        let seen = cluster.seen_by("vm-a", &vm.node).await?;
        Ok(seen
            .guest
            .as_ref()
            .filter(|_| seen.state() == VmState::Running)
            .map(drop))
    })
    .await?;
    ensure!(pauses(cluster).await? == before, "the guest was paused");
    ensure_undisturbed(cluster, &vm).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn killed_daemon_touches_no_guest() -> anyhow::Result<()> {
    let mut cluster = TestCluster::start(Setup::default()).await?;
    let kill = async |cluster: &mut TestCluster, node: &str| {
        cluster.local.kill_clusterd(cluster.local.index_of(node)?);
        Ok(())
    };
    outlasts_its_daemon(&mut cluster, kill, Duration::ZERO).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn planned_absence_touches_no_guest() -> anyhow::Result<()> {
    let mut cluster = TestCluster::start(Setup::new(3, Leases::Short)).await?;
    let stop = async |cluster: &mut TestCluster, node: &str| cluster.stop_daemon(node).await;
    let lost = Duration::from_millis(Leases::Short.settings().lost_ms.into());
    outlasts_its_daemon(&mut cluster, stop, lost * 3 / 2).await
}
