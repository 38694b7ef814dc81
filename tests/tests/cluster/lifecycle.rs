//! Basic VM and node operations: creation, migration, drains, failover and daemon restarts.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use proto::admin::{
    DrainState, GuestView, MigrationState, NodeDrainRequest, NodeDrainStatusRequest, NodeState,
    NodeUncordonRequest, VmCreateRequest, VmListRequest, VmState,
};
use tests::cluster::faults::kill;
use tests::cluster::{Setup, TestCluster, TestVm};
use tests::ensure_data;

fn change() -> Option<proto::admin::Change> {
    Some(clusterctl::client::change(None, "test"))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn vm_migrates_back_and_forth_intact() -> anyhow::Result<()> {
    let cluster = TestCluster::start(Setup::default()).await?;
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
    ensure_data!(
        guest.found_at_boot >= promised,
        "promised {promised}, found {}",
        guest.found_at_boot
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn drain_empties_a_node_and_failback_refills_it() -> anyhow::Result<()> {
    let cluster = TestCluster::start(Setup::default()).await?;
    for name in ["vm-a", "vm-b", "vm-c"] {
        cluster.create(&TestVm::small(name)).await?;
    }
    let node = cluster.vm("vm-a").await?.node;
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
            ..Default::default()
        })
        .await?;
    let status = cluster
        .wait("the end of the drain", async || {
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
    cluster
        .wait("the way home", async || {
            let vm = cluster.vm("vm-a").await?;
            Ok((vm.node == node && vm.state() == VmState::Running).then_some(()))
        })
        .await
}

async fn failover_of(leader_dies: bool) -> anyhow::Result<()> {
    let mut cluster = TestCluster::start(Setup::default()).await?;
    cluster.create(&TestVm::small("vm-a")).await?;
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
    let vm = cluster
        .wait("a restart elsewhere", async || {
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
    ensure_data!(
        guest.found_at_boot >= promised,
        "promised {promised}, found {} on {}",
        guest.found_at_boot,
        vm.node
    );
    // The restarted node must not disturb the VM that it used to own.
    cluster.local.start_node(at)?;
    cluster
        .wait("the node's return", async || {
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
async fn short_isolation_only_pauses_the_vm() -> anyhow::Result<()> {
    // The link must heal between the freeze and the loss. The default gap of 1 s is too short for a busy host.
    let cluster = TestCluster::start(Setup {
        fast: false,
        ..Setup::default()
    })
    .await?;
    cluster
        .does("cluster set lost_ms=30000 storage_leases=false")
        .await?;
    let vm = cluster.create(&TestVm::small("vm-a")).await?;
    cluster.isolate(&vm.node, false);
    cluster
        .wait("the freeze", async || {
            let mut api = cluster.api_of(&vm.node).await?;
            let request = proto::admin::VmListRequest {
                name: "vm-a".into(),
                ..Default::default()
            };
            let vms = api.api.vm_list(request).await?.into_inner().vms;
            Ok(vms.into_iter().find(|vm| vm.state() == VmState::Frozen))
        })
        .await?;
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
    let mut cluster = TestCluster::start(Setup::default()).await?;
    let mut acknowledged = BTreeSet::new();
    for round in 0..3 {
        let (tell, mut told) = tokio::sync::mpsc::unbounded_channel();
        let mut clients = tokio::task::JoinSet::new();
        for at in 0..cluster.local.nodes.len() {
            let mut api = cluster.local.connect(at).await?;
            let tell = tell.clone();
            clients.spawn(async move {
                for number in 0.. {
                    let name = format!("vm-{round}-{at}-{number}");
                    let request = VmCreateRequest {
                        change: change(),
                        name: name.clone(),
                        spec: serde_json::from_str(SPEC).ok(),
                        start: false,
                    };
                    if api.api.vm_create(request).await.is_err() || tell.send(name).is_err() {
                        return;
                    }
                }
            });
        }
        drop(tell);
        for _ in 0..20 + 7 * round {
            acknowledged.insert(told.recv().await.context("somebody is answered")?);
        }
        for at in 0..cluster.local.nodes.len() {
            cluster.local.kill_clusterd(at);
        }
        clients.shutdown().await;
        // Replies that were in flight count too.
        while let Some(name) = told.recv().await {
            acknowledged.insert(name);
        }
        for at in 0..cluster.local.nodes.len() {
            cluster.local.start_node(at)?;
        }
        // The queried node may lag briefly.
        cluster
            .wait("everything that was acknowledged", async || {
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

/// Checks that the guest did not wait for the daemon. The limit is relative to the absence, because a busy host delays
/// every guest occasionally.
fn ensure_no_pause(guest: &GuestView, away: Duration) -> anyhow::Result<()> {
    let gap = Duration::from_micros(guest.longest_gap_us);
    ensure!(
        gap < away / 4,
        "a step took {gap:?}, the daemon was away for {away:?}"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn killed_daemon_touches_no_guest() -> anyhow::Result<()> {
    let mut cluster = TestCluster::start(Setup {
        fast: false,
        ..Setup::default()
    })
    .await?;
    let vm = cluster.create(&TestVm::small("vm-a")).await?;
    let at = cluster.local.index_of(&vm.node)?;
    cluster.local.kill_clusterd(at);
    // The length of the absence is what is tested.
    let away = Duration::from_secs(2);
    tokio::time::sleep(away).await;
    cluster.local.start_node(at)?;
    cluster
        .wait("the daemon's return", async || {
            let mut api = cluster.api_of(&vm.node).await?;
            let request = proto::admin::VmListRequest {
                name: "vm-a".into(),
                ..Default::default()
            };
            let vms = api.api.vm_list(request).await?.into_inner().vms;
            Ok(vms
                .into_iter()
                .find(|vm| vm.state() == VmState::Running && vm.guest.is_some()))
        })
        .await?;
    let guest = cluster.wait_progress("vm-a").await?;
    ensure!(guest.found_at_boot == 0, "the guest was booted again");
    ensure_no_pause(&guest, away)?;
    ensure!(
        cluster.vm("vm-a").await?.token == vm.token,
        "the token moved"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn planned_absence_touches_no_guest() -> anyhow::Result<()> {
    let mut cluster = TestCluster::start(Setup {
        fast: false,
        ..Setup::default()
    })
    .await?;
    let vm = cluster.create(&TestVm::small("vm-a")).await?;
    let at = cluster.local.index_of(&vm.node)?;
    let pid = nix::unistd::Pid::from_raw(cluster.local.nodes[at].pid);
    kill(pid, nix::sys::signal::Signal::SIGTERM)?;
    cluster
        .wait("the daemon's end", async || {
            let alive = nix::sys::wait::waitpid(pid, Some(nix::sys::wait::WaitPidFlag::WNOHANG));
            Ok((!matches!(alive, Ok(nix::sys::wait::WaitStatus::StillAlive))).then_some(()))
        })
        .await?;
    // The length of the absence is what is tested.
    let away = Duration::from_secs(20);
    tokio::time::sleep(away).await;
    cluster.local.start_node(at)?;
    cluster
        .wait("the daemon's return", async || {
            let mut api = cluster.api_of(&vm.node).await?;
            let request = proto::admin::VmListRequest {
                name: "vm-a".into(),
                ..Default::default()
            };
            let vms = api.api.vm_list(request).await?.into_inner().vms;
            Ok(vms
                .into_iter()
                .find(|vm| vm.state() == VmState::Running && vm.guest.is_some()))
        })
        .await?;
    let guest = cluster.wait_progress("vm-a").await?;
    ensure!(guest.found_at_boot == 0, "the guest was booted again");
    ensure_no_pause(&guest, away)?;
    let now = cluster.vm("vm-a").await?;
    ensure!(now.token == vm.token && now.node == vm.node, "it moved");
    Ok(())
}
