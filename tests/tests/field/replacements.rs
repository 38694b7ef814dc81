//! A command that replaces an object shows what it drops, and `update` changes only the given options.

use std::io::Write;

use anyhow::ensure;
use serde_json::json;
use tests::cluster::{Setup, TestCluster};

use super::local_users::Workstation;

/// Runs a command without a terminal, and checks the settings that it reports as dropped.
pub(super) async fn drops(
    cluster: &TestCluster,
    line: &str,
    expected: &[&str],
) -> anyhow::Result<()> {
    let words: Vec<&str> = line.split(' ').collect();
    let output = cluster.ctl(&words).await?.ended(0)?;
    let lines = output.err.lines();
    let lines = lines.skip_while(|it| !it.ends_with("replaced or removed:"));
    let dropped: Vec<&str> = lines
        .skip(1)
        .map_while(|it| it.strip_prefix("  "))
        .collect();
    ensure!(dropped == expected, "{line}: {output:?}");
    Ok(())
}

#[rustfmt::skip]
const STEPS: &[(&str, &[&str])] = &[
    ("network add dmz --bridge br0 --vlan 20", &[]),
    ("network update dmz --on n1=br1", &[]),
    ("network add dmz --bridge br0", &["--vlan 20", "--on n1=br1"]),
    ("network update dmz --vlan 30 --on n1=br2", &[]),
    ("network update dmz --vlan off --on n1=", &["--vlan 30", "--on n1=br2"]),

    ("vm create a --self-check --no-start", &[]),
    ("vm create b --self-check --no-start", &[]),
    ("rule set apart anti-affinity --vm a,b --soft", &[]),
    ("rule update apart --tag web --by-domain", &[]),
    ("rule set apart anti-affinity --tag web", &["--vm a", "--vm b", "--soft", "--by-domain"]),
    ("rule set home possible-owners --vm a --node n1 --label gpu=yes --soft", &[]),
    ("rule set home preferred-owners --vm a --node n1 --label gpu=yes", &[]),
    ("rule update home --soft=false --label=", &["preferred-owners", "--label gpu=yes"]),

    ("vm snapshot schedule set s --vm a,b --on sun --at 2:30 --keep-monthly 6", &[]),
    ("backup schedule set n --vm a,b --tag web --to-volume vol-a --keep-daily 7", &[]),
    ("vm delete b --yes", &[]),
    ("backup schedule update n --tag= --keep-daily 2", &["--tag web", "--keep-daily 7"]),
    ("backup schedule update n --vm a", &["--vm b"]),
    ("vm create b --self-check --no-start", &[]),
    ("vm snapshot schedule update s --keep-last 2 --at 3:00", &["--at 02:30"]),
    // The schedule must still list the deleted VM, and not this namesake.
    ("vm rename b namesake", &[]),
    ("vm snapshot schedule set s --vm a --at 3:00 --keep-last 2", &["--vm b", "--every 7d", "--on sunday", "--keep-monthly 6"]),

    ("remote add far --volume vol-a --network dmz --max-vcpus 8", &[]),
    ("remote add far --volume vol-a", &["--network dmz", "--max-vcpus 8"]),

    ("vm create c --os other --disk vol-a:1MiB --nic dmz --address 10.0.0.5/24 --dns 10.0.0.1 --no-start", &[]),
    ("vm set c --address 10.0.0.5/24", &["--dns 10.0.0.1"]),
];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nothing_is_dropped_silently() -> anyhow::Result<()> {
    let cluster = TestCluster::start(Setup::default()).await?;
    for (line, expected) in STEPS {
        drops(&cluster, line, expected).await?;
    }
    cluster
        .refuses("network update lan --vlan 2", "E-NOTFOUND")
        .await?;

    let file = cluster.local.plan.folder.join("a.yaml");
    std::fs::write(&file, cluster.does("vm show a -o yaml").await?)?;
    cluster.does("vm set a --add-tag prod").await?;
    let apply = format!("vm apply -f {}", file.display());
    drops(&cluster, &apply, &["tags: prod → none"]).await?;

    Workstation::of_ann(&cluster, "n1").await?;
    drops(&cluster, "user set ann --tag web", &["--tag shop"]).await?;

    cluster.does("network update dmz --vlan 20").await?;
    let socket = cluster.local.nodes[0].folder.join("clusterd.sock");
    let replace = format!(
        "-s {} -o json network add dmz --bridge br0",
        socket.display()
    );
    let home = Workstation::new()?;
    for (answer, vlan) in [("n", json!(20)), ("y", json!(null))] {
        let mut terminal = home.terminal(&replace)?;
        terminal.answer("Continue?", answer).await?;
        ensure!(terminal.json().await.is_ok() == (answer == "y"));
        let listed = cluster.ctl(&["-o", "json", "network", "list"]).await?;
        ensure!(listed.json()?[0]["vlan"] == vlan, "{listed:?}");
    }

    // A script that captures the messages still has its user's terminal as input.
    cluster.does("network update dmz --vlan 20").await?;
    let pty = nix::pty::openpty(None, None)?;
    let mut keyboard = std::fs::File::from(pty.master);
    writeln!(keyboard, "n")?;
    let output = tokio::process::Command::new(clusterctl::local::program("clusterctl")?)
        .args(replace.split(' '))
        .stdin(pty.slave)
        .output()
        .await?;
    ensure!(output.status.success(), "{output:?}");
    Ok(())
}
