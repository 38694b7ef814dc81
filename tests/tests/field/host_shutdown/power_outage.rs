//! A cluster shutdown that Network UPS Tools requests for a simulated UPS, and both ways to end it.

use std::fs;
use std::path::Path;

use anyhow::{Context, ensure};
use host_util::testing::wait_until;
use proto::admin::{NodeState, VmState};
use tests::cluster::{Leases, Setup, TestCluster, TestVm};
use tokio::process::Command;

use crate::recovery::clusterd_on;

const NODES: [&str; 3] = ["n1", "n2", "n3"];
/// NUT's default, on the cluster's own loopback address.
const UPSD_PORT: u16 = 3493;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier: .ci/long field"]
async fn a_low_battery_stops_the_guests_until_the_power_returns() -> anyhow::Result<()> {
    let mut cluster = TestCluster::start(Setup::new(3, Leases::Standard)).await?;
    cluster.create_on(&TestVm::small("web"), Some("n2")).await?;
    cluster.wait_flush("web").await?;
    cluster
        .refuses("cluster silence node-lots", "node-lost")
        .await?;
    cluster.does("cluster silence").await?;
    cluster
        .refuses("cluster silence node-lost --end", "cluster silence --end")
        .await?;
    cluster.does("cluster silence --end").await?;
    cluster.does("cluster silence node-lost --for 10m").await?;

    cluster.does("-y cluster shutdown").await?;
    let status = cluster.does("status").await?;
    ensure!(
        status.contains("was shut down") && status.contains("Silenced"),
        "{status}"
    );
    cluster.refuses("vm start web", "cluster resume").await?;
    cluster.refuses("-y drain n2", "cluster resume").await?;
    ensure!(cluster.does("vm show web").await?.contains("why vm/web"));
    ensure!(
        cluster
            .does("why vm/web")
            .await?
            .contains("cluster is shut down")
    );
    ensure!(cluster.does("cluster resume").await?.contains("starts its"));
    ensure!(
        cluster
            .does("cluster resume")
            .await?
            .contains("nothing changed")
    );
    cluster.wait_running("web").await?;
    cluster.wait_flush("web").await?;

    let directory = tempfile::tempdir()?;
    report_low_battery(&cluster, directory.path()).await?;
    for node in NODES {
        clusterd_on(&cluster, node, &["host-stops", "--by", "power-off"])
            .await?
            .ended(0)?;
    }
    ensure!(cluster.vm("web").await?.state() == VmState::Waiting);
    let nodes = cluster.nodes().await?;
    let drains = [NodeState::Draining, NodeState::Drained];
    ensure!(
        !nodes.iter().any(|it| drains.contains(&it.state())),
        "{nodes:?}"
    );

    (0..NODES.len()).for_each(|node| cluster.local.kill_node(node));
    let boot_id = directory.path().join("boot_id");
    fs::write(&boot_id, "the next boot")?;
    let script = format!(
        "mount --bind {} /proc/sys/kernel/random/boot_id && exec \"$@\"",
        boot_id.display()
    );
    for (at, node) in NODES.into_iter().enumerate() {
        let enter = ["unshare", "--mount", "sh", "-c", script.as_str(), "sh"].map(String::from);
        cluster.local.plan.enter.insert(node.into(), enter.into());
        cluster.local.start_node(at)?;
    }
    cluster.wait_running("web").await?;
    cluster.wait_flush("web").await?;
    cluster.no_loss("web")
}

/// Runs NUT with a UPS whose battery is low, until `upsmon` has run its shutdown command.
async fn report_low_battery(cluster: &TestCluster, directory: &Path) -> anyhow::Result<()> {
    let server = cluster.local.nodes[0].address;
    let (ip, program) = (server.ip(), clusterctl::local::program("clusterctl")?);
    // By default, these events are broadcast to the host's terminals.
    let events = [
        "ONBATT", "LOWBATT", "FSD", "SHUTDOWN", "COMMBAD", "COMMOK", "NOCOMM",
    ];
    let upsmon = format!(
        "MONITOR ups@{ip}:{UPSD_PORT} 1 baton test primary\nPOLLFREQ 1\nFINALDELAY 0\n\
         SHUTDOWNCMD \"{} --yes cluster shutdown --timeout 5m\"\n{}",
        program.display(),
        events
            .map(|it| format!("NOTIFYFLAG {it} IGNORE\n"))
            .concat()
    );
    let upsd = format!("LISTEN {ip} {UPSD_PORT}\n");
    for (name, text) in [
        ("ups.conf", "[ups]\ndriver = dummy-ups\nport = ups.dev\n"),
        ("ups.dev", "ups.status: OB LB\n"),
        ("upsd.conf", upsd.as_str()),
        ("upsd.users", "[baton]\npassword = test\nupsmon primary\n"),
        ("upsmon.conf", upsmon.as_str()),
    ] {
        fs::write(directory.join(name), text)?;
    }
    ensure!(
        Path::new("/lib/nut/upsd").exists(),
        "install nut-server and nut-client"
    );
    let token = cluster.local.token()?.line();
    let start = |line: &str| {
        // `upsmon` has a fixed PID file in /run.
        let script = format!("mount -t tmpfs tmpfs /run && exec /lib/nut/{line}");
        Command::new("unshare")
            .args(["--mount", "sh", "-c", script.as_str()])
            .envs(["NUT_CONFPATH", "NUT_STATEPATH", "NUT_ALTPIDPATH"].map(|it| (it, directory)))
            .env("XDG_CONFIG_HOME", directory)
            .env("CLUSTERCTL_SERVER", server.to_string())
            .env("CLUSTERCTL_TOKEN", &token)
            .kill_on_drop(true)
            .spawn()
            .context("cannot run unshare")
    };
    let _servers = [
        start("dummy-ups -a ups -F -u root")?,
        start("upsd -F -u root")?,
    ];
    let mut monitor = start("upsmon -F -p")?;
    let status = wait_until("upsmon's shutdown", async || Ok(monitor.try_wait()?)).await?;
    ensure!(status.success(), "upsmon: {status}");
    Ok(())
}
