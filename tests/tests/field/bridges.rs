//! Misconfigured bridges are reported with the command that fixes them.

use anyhow::ensure;
use tests::cluster::{Setup, TestCluster};
use tests::lab;

use super::run;

const DISABLE_STP: &str = "ip link set lan-n2 type bridge stp_state 0";

// One thread, so that the whole test is in the network namespace.
#[tokio::test]
async fn stp_and_missing_bridges_are_reported() -> anyhow::Result<()> {
    if !tests::all_or_skip("stp_and_missing_bridges_are_reported") {
        return Ok(());
    }
    lab::enter()?;
    run("sh", &["-c", "ip link set lan-n2 type bridge stp_state 1"])?;
    let cluster = TestCluster::start(Setup {
        bridge: Some(lab::SWITCH.into()),
        ..Setup::nodes(3)
    })
    .await?;
    let output = async |line: &str| {
        let response = cluster.ctl(&line.split(' ').collect::<Vec<_>>()).await?;
        // `node check` may find other faults in the host that runs this test.
        ensure!(
            response.code == 0 || line.starts_with("node"),
            "{response:?}"
        );
        Ok(response.out + &response.err)
    };

    let text = output("network add typo --bridge br9").await?;
    ensure!(
        text.matches("bridge br9 does not exist").count() == 3,
        "{text}"
    );
    let text = output("network add tagged --bridge lan --vlan 20").await?;
    ensure!(
        text.contains("lan-n3 type bridge vlan_filtering 1"),
        "{text}"
    );

    output("vm create app --self-check --memory 64 --disk vol-a:16MiB --nic typo --no-start")
        .await?;
    let start = "vm start app --timeout 10s";
    cluster.refuses(start, "n1 has no bridge br9").await?;
    output("vm stop app").await?;
    output("vm delete app -y").await?;

    output("vm create web --self-check --memory 64 --disk vol-a:16MiB --nic lan --no-start")
        .await?;
    output("vm start web --on n1").await?;
    output("drain n3 -y").await?;
    let commands = [
        "drain node n1 --dry-run",
        "vm migrate web --to n2 --dry-run",
        "network add prod --bridge lan",
        "node check n2",
    ];
    for command in commands {
        let text = output(command).await?;
        ensure!(
            text.contains(DISABLE_STP) && text.matches("STP enabled").count() == 1,
            "{command}: {text}"
        );
    }
    run("sh", &["-c", DISABLE_STP])?;
    for command in commands {
        let text = output(command).await?;
        ensure!(!text.contains("STP enabled"), "{command}: {text}");
    }
    Ok(())
}
