//! Administrator actions during a migration.

use std::path::Path;
use std::time::Instant;

use anyhow::{Context, ensure};
use clusterctl::local::processes_of;
use host_util::testing::wait_until;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use proto::admin::{MigrationState, NodeState, VmState};
use tests::cluster::{Leases, Setup, TestCluster, TestVm};

use super::operations::json;

/// A bandwidth limit at which the copy takes minutes.
const SLOW_BANDWIDTH: &str = "1MiB";

/// A VM that dirties memory faster than the limited migration can copy it.
fn hot() -> TestVm {
    TestVm {
        memory_mib: 192,
        working_set_mib: 128,
        dirty_mib_s: 60,
        ..TestVm::small("hot")
    }
}

/// The monitors of a node.
pub(super) fn monitors(folder: &Path) -> Vec<Pid> {
    let named = |pid: &i32| {
        let name = std::fs::read_to_string(format!("/proc/{pid}/comm"));
        name.is_ok_and(|name| name.trim() == "vmm")
    };
    let pids = processes_of(folder).into_iter().filter(named);
    pids.map(Pid::from_raw).collect()
}

/// Starts a slow migration, and returns its ID and destination.
async fn begin(cluster: &TestCluster, vm: &str) -> anyhow::Result<(String, String)> {
    let ask = [
        "--no-wait",
        "-o",
        "json",
        "vm",
        "migrate",
        vm,
        "--bandwidth",
        SLOW_BANDWIDTH,
    ];
    let asked = cluster.ctl(&ask).await?.ended(0)?.json()?;
    let word = |name: &str| asked[name].as_str().map(str::to_owned).context("a word");
    Ok((word("id")?, word("to")?))
}

/// Waits until the migration has sent this much.
async fn wait_sent(cluster: &TestCluster, id: &str, kib: u64) -> anyhow::Result<()> {
    let has_sent = async || {
        let view = json(cluster, &format!("migration show {id}")).await?;
        Ok((view["sent_bytes"].as_u64() >= Some(kib << 10)).then_some(()))
    };
    match kib {
        0 => Ok(()),
        _ => wait_until("the copy", has_sent).await,
    }
}

async fn cancelled(cluster: &TestCluster, id: &str) -> anyhow::Result<()> {
    cluster.ctl(&["migration", "cancel", id]).await?.ended(0)?;
    let end = cluster.wait_migration(id).await?;

    ensure!(end.state() == MigrationState::Aborted, "{end:?}");
    // A timeout would give another reason.
    ensure!(end.reason.contains("cancelled"), "{end:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn migration_can_be_cancelled_at_any_time() -> anyhow::Result<()> {
    let cluster = TestCluster::start(Setup::nodes(2)).await?;
    cluster.create(&hot()).await?;
    cluster.wait_progress("hot").await?;
    let moments: &[u64] =
        host_util::testing::by_tier(&[0, 1_024], &[0, 1, 512, 1_024, 4_096, 10_240]);
    for sent_kib in moments {
        let (id, _) = begin(&cluster, "hot").await?;
        wait_sent(&cluster, &id, *sent_kib).await?;
        cancelled(&cluster, &id).await?;
        cluster.wait_progress("hot").await?;
    }
    // The destination's monitor hangs.
    let (id, to) = begin(&cluster, "hot").await?;
    let folder = &cluster.local.nodes[cluster.local.index_of(&to)?].folder;
    let monitor = wait_until("a monitor at the destination", async || {
        Ok(monitors(folder).pop())
    })
    .await?;
    kill(monitor, Signal::SIGSTOP)?;
    cancelled(&cluster, &id).await?;
    cluster.wait_progress("hot").await?;
    // The node kills the leftover monitor.
    wait_until("the end of that monitor", async || {
        Ok(monitors(folder).is_empty().then_some(()))
    })
    .await?;
    // Removing the bandwidth limit during the copy lets the migration finish.
    let (id, to) = begin(&cluster, "hot").await?;
    cluster
        .ctl(&["migration", "limit", &id, "--bandwidth", "0"])
        .await?
        .ended(0)?;
    let end = cluster.wait_migration(&id).await?;
    ensure!(end.state() == MigrationState::CutOver, "{end:?}");
    let late = cluster.ctl(&["migration", "cancel", &id]).await?;
    ensure!(
        late.code != 0 && late.err.contains("no longer be cancelled"),
        "{late:?}"
    );
    ensure!(cluster.vm("hot").await?.node == to);
    cluster.wait_progress("hot").await?;
    cluster.no_loss("hot")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stop_delete_and_drain_during_migration() -> anyhow::Result<()> {
    let cluster = TestCluster::start(Setup::nodes(2)).await?;
    let machine = hot();
    cluster.create(&machine).await?;
    cluster.wait_progress("hot").await?;
    let moments: &[u64] = host_util::testing::by_tier(&[1], &[0, 1, 512, 1_024, 4_096]);
    for sent_kib in moments {
        for what in ["stop", "force", "drain", "delete"] {
            let (id, _) = begin(&cluster, "hot").await?;
            let here = cluster.vm("hot").await?.node;
            wait_sent(&cluster, &id, *sent_kib).await?;
            let asked: &[&str] = match what {
                "stop" => &["vm", "stop", "hot"],
                "force" => &["vm", "stop", "hot", "--force"],
                "drain" => &["-y", "--no-wait", "drain", &here, "--allow-quorum-loss"],
                _ => &["-y", "vm", "delete", "hot"],
            };
            let output = cluster.ctl(asked).await?;
            let context = || format!("{what} after {sent_kib} KiB: {output:?}");
            match what {
                "drain" => {
                    ensure!(output.code == 0, "{}", context());
                    cluster
                        .ctl(&["migration", "limit", &id, "--bandwidth", "0"])
                        .await?;
                    wait_until("its node empty", async || {
                        let vm = cluster.vm("hot").await?;
                        Ok((vm.node != here && vm.state() == VmState::Running).then_some(()))
                    })
                    .await?;
                    cluster.ctl(&["uncordon", &here]).await?.ended(0)?;
                }
                "delete" => {
                    // A running VM cannot be deleted, even during a migration.
                    ensure!(
                        output.code != 0 && output.err.contains("stop"),
                        "{}",
                        context()
                    );
                    cancelled(&cluster, &id).await?;
                }
                _ => {
                    ensure!(output.code == 0, "{}", context());
                    let end = cluster.wait_migration(&id).await?;
                    ensure!(
                        end.state() == MigrationState::Aborted,
                        "{} {end:?}",
                        context()
                    );
                    ensure!(cluster.vm("hot").await?.state() == VmState::Stopped);
                    cluster.start_vm("hot").await?;
                }
            }
            let guest = cluster.wait_progress("hot").await?;
            ensure!(guest.errors == 0, "{}: {guest:?}", context());
        }
    }
    cluster.no_loss("hot")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier: .ci/long field"]
async fn large_drain_does_not_starve_leases() -> anyhow::Result<()> {
    let cluster = TestCluster::start(Setup {
        memory_mib: 4096,
        ..Setup::new(3, Leases::Standard)
    })
    .await?;
    cluster.does("cluster set balance_auto=false").await?;
    // This test is about leases, so a slow host may exceed the usual downtime.
    cluster.does("cluster set downtime_max_ms=10000").await?;
    // Twenty guests in user mode use up two CPUs before the drain begins.
    let most = if host_util::guests::in_user_mode() {
        8
    } else {
        20
    };
    let count = host_util::testing::by_tier(4, most);
    let names: Vec<String> = (0..count).map(|number| format!("vm-{number}")).collect();
    for name in &names {
        let machine = TestVm {
            working_set_mib: 64,
            // The guests must leave the host's CPUs to the migrations.
            dirty_mib_s: 1,
            ..TestVm::small(name)
        };
        cluster.create_on(&machine, Some("n1")).await?;
    }
    let slack = async || {
        let nodes = cluster.nodes().await?;
        // A negative slack means that none has been reported yet.
        let slacks = nodes.iter().map(|node| node.lease_slack_ms);
        anyhow::Ok(slacks.filter(|slack| *slack >= 0).min())
    };
    let before = slack().await?.context("a lease")?;
    let mut least = before;
    let begun = Instant::now();
    cluster
        .ctl(&["-y", "--no-wait", "drain", "n1"])
        .await?
        .ended(0)?;
    wait_until("n1 empty", async || {
        least = least.min(slack().await?.unwrap_or(least));
        let node = cluster
            .nodes()
            .await?
            .into_iter()
            .find(|node| node.name == "n1");
        Ok((node.context("n1")?.state() == NodeState::Drained).then_some(()))
    })
    .await?;
    let took = begun.elapsed();
    println!(
        "{count} machines left in {took:.1?}; the least time that a lease had left: {least} of {before} ms"
    );
    ensure!(
        least * 2 > before,
        "a lease had {least} ms left, and {before} before"
    );
    for name in &names {
        cluster.wait_progress(name).await?;
        cluster.no_loss(name)?;
    }
    Ok(())
}
