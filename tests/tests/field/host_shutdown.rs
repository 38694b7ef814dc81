//! The handling of VMs by `baton-host.service` when their host shuts down.

mod power_outage;
mod storage_server;

use anyhow::ensure;
use host_util::testing::wait_until;
use proto::admin::{NodeState, VmState};
use proto::monitor::{MonitorStatus, Phase};
use tests::cluster::{Leases, Setup, TestCluster, TestVm};

use super::members::wipe_and_rejoin;
use super::recovery::clusterd_on;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pinned_vms_stop_and_start_with_their_host() -> anyhow::Result<()> {
    let cluster = TestCluster::start(Setup::nodes(2)).await?;
    let on_n2 = async |arguments: &[&str]| clusterd_on(&cluster, "n2", arguments).await?.ended(0);
    let directory = tempfile::tempdir()?;
    cluster
        .does(&format!(
            "volume add local dir:{} --nodes n2",
            directory.path().display()
        ))
        .await?;
    let pinned = TestVm {
        volume: "local".into(),
        ..TestVm::small("pinned")
    };
    for vm in [&pinned, &TestVm::small("mobile")] {
        cluster.create_on(vm, Some("n2")).await?;
        cluster.wait_progress(&vm.name).await?;
    }

    // The second shutdown follows a boot that restarted nothing, and must not forget the VMs.
    for _ in 0..2 {
        on_n2(&["host-stops", "--by", "reboot"]).await?;
    }
    ensure!(cluster.seen_by("mobile", "n2").await?.state() == VmState::Stopped);
    on_n2(&["host-started"]).await?;
    for name in ["pinned", "mobile"] {
        ensure!(cluster.wait_running(name).await?.node == "n2");
    }

    let output = on_n2(&["host-stops", "--by", "power-off"]).await?;
    ensure!(
        output.out.contains("migrated: 1, shut down: 1"),
        "{output:?}"
    );
    ensure!(cluster.seen_by("pinned", "n2").await?.state() == VmState::Waiting);
    ensure!(cluster.wait_running("mobile").await?.node != "n2");
    on_n2(&["host-started"]).await?;
    cluster.wait_progress("pinned").await?;

    // The host does not end an administrator's drain, and the VM that it stopped starts when that drain ends.
    cluster.ctl(&["-y", "drain", "node", "n2"]).await?;
    on_n2(&["host-stops", "--by", "power-off"]).await?;
    on_n2(&["host-started"]).await?;
    let nodes = cluster.nodes().await?;
    let n2 = nodes.iter().find(|node| node.name == "n2");
    ensure!(
        n2.is_some_and(|node| node.state() != NodeState::Up),
        "{n2:?}"
    );
    cluster.does("uncordon n2").await?;
    cluster.wait_progress("pinned").await?;
    cluster.no_loss("pinned")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier: .ci/long field"]
async fn learner_handles_only_its_own_shutdown() -> anyhow::Result<()> {
    let mut cluster = TestCluster::start(Setup::new(2, Leases::Short)).await?;
    wipe_and_rejoin(&mut cluster, "n2", "learner").await?;
    let on_n2 = async |arguments: &[&str]| clusterd_on(&cluster, "n2", arguments).await?.ended(0);
    let directory = tempfile::tempdir()?;
    let path = directory.path().display();
    let add = format!("volume add local dir:{path} --nodes n2");
    cluster.does(&add).await?;
    let pinned = TestVm {
        volume: "local".into(),
        ..TestVm::small("pinned")
    };
    for vm in [&pinned, &TestVm::small("mobile")] {
        cluster.create_on(vm, Some("n2")).await?;
        cluster.wait_progress(&vm.name).await?;
    }

    let output = on_n2(&["host-stops", "--by", "power-off"]).await?;
    ensure!(
        output.out.contains("migrated: 1, shut down: 1"),
        "{output:?}"
    );
    let output = on_n2(&["host-started"]).await?;
    ensure!(output.out.contains("uncordoned"), "{output:?}");
    cluster.wait_progress("pinned").await?;
    wait_until("the failback", async || {
        Ok((cluster.vm("mobile").await?.node == "n2").then_some(()))
    })
    .await?;
    cluster.wait_progress("mobile").await?;

    // An administrator's stop overrides the host's.
    let output = on_n2(&["host-stops", "--by", "reboot"]).await?;
    ensure!(output.out.contains("shut down: 2"), "{output:?}");
    cluster.does("vm stop mobile").await?;
    let output = on_n2(&["host-started"]).await?;
    ensure!(
        output.out.contains("VMs started: 1") && output.err.contains("mobile stays stopped"),
        "{output:?}"
    );
    cluster.wait_progress("pinned").await?;
    ensure!(cluster.vm("mobile").await?.state() == VmState::Stopped);

    // An administrator's drain overrides the host's.
    on_n2(&["host-stops", "--by", "power-off"]).await?;
    cluster.does("-y drain n2").await?;
    let output = on_n2(&["host-started"]).await?;
    ensure!(!output.out.contains("uncordoned"), "{output:?}");
    ensure!(cluster.vm("pinned").await?.state() == VmState::Waiting);
    cluster.does("uncordon n2").await?;
    cluster.wait_progress("pinned").await?;
    cluster.no_loss("pinned")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cordon_keeps_vms_off_a_node_and_outlasts_its_shutdown() -> anyhow::Result<()> {
    let cluster = TestCluster::start(Setup::new(2, Leases::Standard)).await?;
    let on_n2 = async |arguments: &[&str]| clusterd_on(&cluster, "n2", arguments).await?.ended(0);
    cluster.create_on(&TestVm::small("web"), Some("n2")).await?;
    cluster.does("node cordon n2").await?;
    ensure!(cluster.does("node list").await?.contains("cordoned"));
    cluster.wait_progress("web").await?;
    ensure!(cluster.vm("web").await?.node == "n2");

    on_n2(&["host-stops", "--by", "reboot"]).await?;
    on_n2(&["host-started"]).await?;
    cluster.wait_progress("web").await?;
    cluster
        .refuses("migrate web --to n2", "it is cordoned")
        .await?;

    on_n2(&["host-stops", "--by", "power-off"]).await?;
    on_n2(&["host-started"]).await?;
    cluster.does("-y node maintain n2 --run true").await?;
    cluster.refuses("migrate web --to n2", "uncordon").await?;
    cluster.does("uncordon n2").await?;
    cluster.does("migrate web --to n2").await?;

    // The cordon blocks neither a storage move nor the start of a VM with local disks.
    let directory = tempfile::tempdir()?;
    let add = format!(
        "volume add local dir:{} --nodes n2",
        directory.path().display()
    );
    cluster.does(&add).await?;
    cluster.does("node cordon n2").await?;
    cluster
        .does("vm move-storage web --to-volume local")
        .await?;
    cluster.stop("web").await?;
    cluster.does("vm start web").await?;
    cluster.wait_progress("web").await?;
    cluster.no_loss("web")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn last_host_shuts_its_guests_down_and_they_return() -> anyhow::Result<()> {
    let mut cluster = TestCluster::start(Setup::new(2, Leases::Short)).await?;
    for by in ["power-off", "reboot"] {
        cluster.create_on(&TestVm::small(by), Some("n2")).await?;
        // n1 has the only vote.
        cluster.local.kill_node(0);
        let output = clusterd_on(&cluster, "n2", &["host-stops", "--by", by])
            .await?
            .ended(0)?;
        ensure!(output.out.contains("shut down: 1 of 1"), "{output:?}");
        let monitors = cluster.monitors("n2").await?;
        let has_stopped = |it: &MonitorStatus| it.phase() == Phase::Stopped && !it.undrained;
        ensure!(monitors.iter().all(has_stopped), "{monitors:?}");

        cluster.local.kill_node(1);
        (0..2).try_for_each(|node| cluster.local.start_node(node))?;
        clusterd_on(&cluster, "n2", &["host-started"])
            .await?
            .ended(0)?;
        cluster.wait_flush(by).await?;
        cluster.no_loss(by)?;
        super::wait_state(&cluster, "n2", NodeState::Up).await?;
        cluster.stop(by).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier: .ci/long field"]
async fn guests_shut_down_although_the_record_cannot_be_saved() -> anyhow::Result<()> {
    let cluster = TestCluster::start(Setup::nodes(1)).await?;
    cluster.create_on(&TestVm::small("web"), Some("n1")).await?;
    // A directory in place of the temporary file makes every save fail.
    std::fs::create_dir(cluster.local.nodes[0].folder.join("host-stop.new"))?;
    let output = clusterd_on(&cluster, "n1", &["host-stops", "--by", "reboot"])
        .await?
        .ended(0)?;
    ensure!(output.err.contains("host-stop.json"), "{output:?}");
    ensure!(cluster.vm("web").await?.state() == VmState::Stopped);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn guests_shut_down_although_the_daemon_is_down() -> anyhow::Result<()> {
    let mut cluster = TestCluster::start(Setup::nodes(1)).await?;
    cluster.create(&TestVm::small("web")).await?;
    cluster.stop_daemon("n1").await?;
    let output = clusterd_on(&cluster, "n1", &["host-stops", "--by", "reboot"]).await?;
    ensure!(
        output.code != 0 && output.err.contains("without the cluster: 1"),
        "{output:?}"
    );
    cluster.local.kill_node(0);
    cluster.local.start_node(0)?;
    cluster.wait_flush("web").await?;
    cluster.no_loss("web")
}
