//! Watchdog fencing for shared directories. A regular file stands in for the device, and a final `V` means disarmed.

use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use host_util::testing::wait_until;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use proto::admin::NodeState;
use tests::cluster::{Leases, Setup, TestCluster, TestVm};

use super::wait_state;

/// Waits until exactly these nodes have an armed watchdog. All nodes append to the same file, so its last byte is
/// meaningful only after the others have disarmed.
async fn wait_armed(cluster: &TestCluster, expected: &[&str]) -> anyhow::Result<()> {
    let check = async || {
        let nodes = cluster.local.nodes.iter();
        let armed = nodes.filter(|node| node.folder.join("watchdog").exists());
        let armed: Vec<&str> = armed.map(|node| node.name.as_str()).collect();
        ensure!(armed == expected, "{armed:?} are armed");
        Ok(Some(()))
    };
    wait_until("the watchdogs", check).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn watchdog_starves_while_a_stale_vm_may_write() -> anyhow::Result<()> {
    let folder = tempfile::tempdir()?;
    let watchdog = folder.path().join("watchdog");
    std::fs::write(&watchdog, "")?;
    let original = folder.path().join("original");
    std::fs::hard_link(&watchdog, &original)?;
    let written = || std::fs::read(&original);
    let config = folder.path().join("clusterd.toml");
    std::fs::write(&config, format!("watchdog = {watchdog:?}\n"))?;
    let mut cluster = TestCluster::start(Setup {
        relay: true,
        environment: [("BATON_CONFIG".to_owned(), config.display().to_string())].into(),
        ..Setup::new(3, Leases::Short)
    })
    .await?;
    let shared = folder.path().join("shared");
    std::fs::create_dir(&shared)?;
    let url = format!("dir:{}", shared.display());
    let added = cluster.ctl(&["volume", "add", "san", &url]).await?;
    added.ended(0)?;
    let list = cluster.ctl(&["volume", "list"]).await?.ended(0)?.out;
    ensure!(list.contains("time"), "{list}");
    // Each node has probed the device, and adding the volume arms it briefly.
    let is_disarmed = async || Ok(written()?.ends_with(b"V").then_some(()));
    wait_until("a disarmed watchdog", is_disarmed).await?;

    let machine = TestVm {
        volume: "san".into(),
        ..TestVm::small("db")
    };
    cluster.create_on(&machine, Some("n2")).await?;
    cluster.wait_progress("db").await?;
    wait_armed(&cluster, &["n2"]).await?;
    let is_fed = async || Ok((!written()?.ends_with(b"V")).then_some(()));
    wait_until("a fed watchdog", is_fed).await?;
    // n2 keeps the original open, and its successor gets a new file.
    std::fs::remove_file(&watchdog)?;
    std::fs::write(&watchdog, "")?;

    // A hung monitor could write whenever it resumes.
    let host = cluster.local.index_of("n2")?;
    let node = cluster.local.nodes[host].folder.clone();
    let monitors = clusterctl::local::processes_of(&node.join("vms"));
    let monitor = Pid::from_raw(*monitors.first().context("a monitor")?);
    // A slow directory sync may have logged the same message earlier.
    let logged = std::fs::read_to_string(node.join("clusterd.log"))?.len();
    kill(monitor, Signal::SIGSTOP)?;
    cluster.isolate("n2", false);
    wait_state(&cluster, "n2", NodeState::Isolated).await?;
    let lost = Instant::now();
    wait_until("the watchdog left to itself", async || {
        let log = std::fs::read_to_string(node.join("clusterd.log"))?;
        Ok(log[logged..]
            .contains("the watchdog is no longer fed")
            .then_some(()))
    })
    .await?;
    let left = written()?;
    let feeds = std::fs::read(&watchdog)?.len();
    wait_until("three feeds by the successor", async || {
        Ok((std::fs::read(&watchdog)?.len() >= feeds + 3).then_some(()))
    })
    .await?;
    ensure!(written()? == left, "fed while a machine may write");

    // The resumed monitor freezes at its expired deadline, so the host needs no reset.
    kill(monitor, Signal::SIGCONT)?;
    wait_until("the watchdog fed again", async || {
        Ok((written()?.len() > left.len()).then_some(()))
    })
    .await?;
    kill(monitor, Signal::SIGKILL)?;
    wait_until("the watchdog disarmed", async || {
        Ok(written()?.ends_with(b"V").then_some(()))
    })
    .await?;
    if host_util::testing::by_tier(true, false) {
        return Ok(());
    }
    cluster.local.kill_node(host);
    wait_until("most of the time that others give it", async || {
        Ok((lost.elapsed() > Duration::from_secs(45)).then_some(()))
    })
    .await?;
    wait_until("it runs elsewhere", async || {
        let vm = cluster.vm("db").await.ok();
        Ok(vm.filter(|vm| vm.node != "n2" && vm.guest.is_some()))
    })
    .await?;
    let after = lost.elapsed();
    ensure!(
        after > Duration::from_secs(60),
        "after {after:?}: its host may not have been reset"
    );
    cluster.no_loss("db")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier: .ci/long field"]
async fn watchdog_ignores_other_nodes_directories() -> anyhow::Result<()> {
    let folder = tempfile::tempdir()?;
    let watchdog = folder.path().join("watchdog");
    std::fs::write(&watchdog, "")?;
    let config = folder.path().join("clusterd.toml");
    std::fs::write(&config, format!("watchdog = {watchdog:?}\n"))?;
    let mut cluster = TestCluster::start(Setup {
        environment: [("BATON_CONFIG".to_owned(), config.display().to_string())].into(),
        ..Setup::new(3, Leases::Standard)
    })
    .await?;
    for (name, nodes) in [("san", "n2,n3"), ("rack", "n1,n2")] {
        std::fs::create_dir(folder.path().join(name))?;
        let url = format!("dir:{}", folder.path().join(name).display());
        let add = ["volume", "add", name, &url, "--nodes", nodes];
        cluster.ctl(&add).await?.ended(0)?;
    }
    let machine = TestVm {
        volume: "san".into(),
        ..TestVm::small("db")
    };
    cluster.create_on(&machine, Some("n3")).await?;
    cluster.wait_progress("db").await?;
    // All nodes of a test share one file system.
    std::fs::rename(folder.path().join("rack"), folder.path().join("elsewhere"))?;
    let host = cluster.local.index_of("n3")?;
    cluster.local.kill_clusterd(host);
    cluster.local.start_node(host)?;
    // A start waits for a successful feed.
    let second = TestVm {
        volume: "san".into(),
        ..TestVm::small("web")
    };
    wait_until("n3", async || Ok(Some(cluster.seen_by("db", "n3").await?))).await?;
    cluster.create_on(&second, Some("n3")).await?;
    cluster.wait_progress("web").await?;
    ensure!(cluster.vm("web").await?.node == "n3");
    Ok(())
}
