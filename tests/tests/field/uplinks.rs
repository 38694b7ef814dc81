//! A VM leaves a node whose uplink is down, for the node whose uplink is up.

use anyhow::ensure;
use host_util::testing::wait_until;
use tests::cluster::{Setup, TestCluster};
use tests::lab;

use super::{alert_ends, alerts, run};

/// Sets the switch ports of n1 and n2, whose uplinks then lose or regain their carrier.
fn set_ports(state: &str) -> anyhow::Result<()> {
    run("ip", &["link", "set", "to-n2", state])?;
    run("ip", &["link", "set", "to-n1", state])
}

// One thread, so that the whole test is in the network namespace.
#[tokio::test]
async fn a_vm_leaves_a_failed_uplink() -> anyhow::Result<()> {
    if !tests::all_or_skip("a_vm_leaves_a_failed_uplink") {
        return Ok(());
    }
    lab::enter()?;
    let cluster = TestCluster::start(Setup {
        bridge: Some(lab::SWITCH.into()),
        ..Setup::nodes(3)
    })
    .await?;
    let output = async |line: &str| {
        let response = cluster.ctl(&line.split(' ').collect::<Vec<_>>()).await?;
        ensure!(response.code == 0, "{response:?}");
        Ok(response.out)
    };
    output("cluster set uplink_wait_s=0").await?;
    output("vm create web --self-check --memory 64 --disk vol-a:16MiB --nic lan --no-start")
        .await?;
    output("vm start web --on n1").await?;

    set_ports("down")?;
    wait_until("an impaired VM", async || {
        Ok(output("vm list")
            .await?
            .contains("running,impaired")
            .then_some(()))
    })
    .await?;
    for line in ["vm show web", "why vm/web"] {
        let text = output(line).await?;
        ensure!(
            text.contains("impaired") && text.contains("uplink"),
            "{text}"
        );
    }
    let series = tests::scrape::figures(&cluster, "n3").await?;
    ensure!(
        series
            .keys()
            .any(|it| it.starts_with("clusterd_vm_impaired{") && it.contains("web"))
    );
    output("cluster set uplink_wait_s=2").await?;
    wait_until("web on n3, and alerts for n1 and n2", async || {
        let has_moved = cluster.vm("web").await?.node == "n3";
        let alerts = alerts(&cluster, "uplink-down").await?;
        Ok((has_moved && alerts.len() == 2).then_some(()))
    })
    .await?;
    let why = output("why vm/web").await?;
    ensure!(why.contains("protected network"), "{why}");
    ensure!(cluster.vm("web").await?.impaired.is_none());
    for line in ["status", "ha status"] {
        let text = cluster.ctl(&Vec::from_iter(line.split(' '))).await?.out;
        ensure!(text.contains("web would be impaired"), "{text}");
    }
    wait_until("the metric", async || {
        let series = tests::scrape::figures(&cluster, "n3").await?;
        let is_zero =
            |(name, value): (&String, &f64)| name.ends_with("tolerates_node_loss") && *value == 0.0;
        Ok(series.iter().any(is_zero).then_some(()))
    })
    .await?;

    set_ports("up")?;
    alert_ends(&cluster, "uplink-down").await?;
    let events = cluster.events().await?;
    let count = |kind: &str| events.iter().filter(|it| it.kind == kind).count();
    ensure!(
        (count("migration.queued"), count("alert.uplink-down")) == (1, 2),
        "{events:#?}"
    );
    Ok(())
}
