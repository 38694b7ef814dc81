//! Power fencing: on storage that cannot reject a former owner, a VM fails over only once its host is known to be off.

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use anyhow::{Context, ensure};
use host_util::testing::wait_until;
use proto::admin::NodeState;
use tests::cluster::{Leases, Setup, TestCluster, TestVm};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::{Child, Command};

use super::wait_state;

/// A simulated power switch for `[fence.NODE]`, which kills all of a node's processes.
const POWER: &str = r#"#!/bin/sh
here=$(dirname "$0")
host="$(cat "$here/cluster")/$1[ /]"
[ -e "$here/unplugged" ] && { echo "no answer from the power switch" >&2; exit 1; }
case $2 in
  off) while pkill -KILL -f "$host"; do :; done; echo "$1" >>"$here/switched-off" ;;
  status) if pgrep -f "$host" >/dev/null; then echo on; else echo off; fi ;;
esac
"#;

fn power_switch(folder: &Path) -> anyhow::Result<PathBuf> {
    let program = folder.join("power");
    std::fs::write(&program, POWER)?;
    std::fs::set_permissions(&program, PermissionsExt::from_mode(0o755))?;
    Ok(program)
}

/// Starts a cluster with the fence configuration that `agent` returns, and a VM on unfenced storage. The VM runs on n2,
/// because the test queries n1 throughout.
async fn on_a_san(folder: &Path, agent: impl Fn(&str) -> String) -> anyhow::Result<TestCluster> {
    let hosts = ["n1", "n2", "n3"].map(|node| format!("[fence.{node}]\n{}\n", agent(node)));
    let config = folder.join("clusterd.toml");
    std::fs::write(&config, hosts.concat())?;
    let config = config.display().to_string();
    let cluster = TestCluster::start(Setup {
        relay: true,
        environment: [("BATON_CONFIG".to_owned(), config)].into(),
        ..Setup::new(3, Leases::Short)
    })
    .await?;
    let cluster_folder = cluster.local.plan.folder.display().to_string();
    std::fs::write(folder.join("cluster"), cluster_folder)?;
    let disks = folder.join("disks");
    std::fs::create_dir(&disks)?;
    let url = format!("dir:{}", disks.display());
    cluster
        .ctl(&["volume", "add", "san", &url])
        .await?
        .ended(0)?;
    let machine = TestVm {
        volume: "san".into(),
        ..TestVm::small("db")
    };
    cluster.create_on(&machine, Some("n2")).await?;
    cluster.wait_progress("db").await?;
    Ok(cluster)
}

/// Returns the hosts that were powered off, one per line.
fn switched_off(folder: &Path) -> anyhow::Result<String> {
    let hosts = std::fs::read_to_string(folder.join("switched-off"));
    Ok(hosts.context("nothing was switched off")?.trim().to_owned())
}

/// Waits until the VM runs on a node other than `host`, with intact data.
async fn runs_elsewhere(cluster: &TestCluster, host: &str) -> anyhow::Result<()> {
    wait_until("it runs elsewhere", async || {
        let vm = cluster.vm("db").await;
        Ok(vm.ok().filter(|vm| vm.node != host && !vm.node.is_empty()))
    })
    .await?;
    let guest = cluster.wait_progress("db").await?;
    ensure!(guest.errors == 0, "{guest:?}");
    cluster.no_loss("db")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unfenced_failover_waits_for_power_off() -> anyhow::Result<()> {
    let pgrep = std::process::Command::new("pgrep").arg("-V").output();
    if pgrep.is_err() {
        host_util::skip!("a_machine_runs_elsewhere_once_its_host_is_off", "no pgrep");
        return Ok(());
    }
    let folder = tempfile::tempdir()?;
    let program = power_switch(folder.path())?.display().to_string();
    let command = |node: &str| format!("command = [\"{program}\", \"{node}\"]");
    let mut cluster = on_a_san(folder.path(), command).await?;

    // If the power switch does not respond, failover waits for an administrator.
    let unplugged = folder.path().join("unplugged");
    std::fs::write(&unplugged, "")?;
    let host = cluster.vm("db").await?.node;
    let confirm = ["--yes", "node", "confirm-off", &host];
    let early = cluster.ctl(&confirm).await?;
    ensure!(early.refuses_with(&["is not lost"]), "{early:?}");
    let at = cluster.local.index_of(&host)?;
    cluster.local.kill_node(at);
    let reported = wait_until("word that the host is not known to be off", async || {
        let events = cluster.events().await?;
        let mut of_kind = events
            .into_iter()
            .filter(|one| one.kind == "node.not-fenced");
        Ok(of_kind.next())
    })
    .await?;
    let why = "no answer from the power switch";
    ensure!(reported.detail.contains(why), "{}", reported.detail);
    let waits = cluster.vm("db").await?;
    ensure!(waits.node == host || waits.node.is_empty(), "{waits:?}");
    let reason = cluster.ctl(&["vm", "show", "db"]).await?.ended(0)?.out;
    ensure!(reason.contains("node confirm-off"), "{reason}");
    cluster.ctl(&confirm).await?.ended(0)?;
    runs_elsewhere(&cluster, &host).await?;
    cluster.local.start_node(at)?;
    wait_state(&cluster, &host, NodeState::Up).await?;

    // An isolated host that is still running is powered off.
    std::fs::remove_file(&unplugged)?;
    if cluster.vm("db").await?.node == "n1" {
        cluster.migrate("db", "n3").await?;
    }
    let host = cluster.vm("db").await?.node;
    cluster.isolate(&host, false);
    runs_elsewhere(&cluster, &host).await?;
    ensure!(switched_off(folder.path())? == host);
    Ok(())
}

/// Starts `redfish.py` and returns its port.
async fn redfish(folder: &Path) -> anyhow::Result<(Child, String)> {
    let made = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()])?;
    let files = ["redfish.py", "cert.pem", "key.pem"].map(|name| folder.join(name));
    let contents = [
        include_str!("redfish.py").to_owned(),
        made.cert.pem(),
        made.signing_key.serialize_pem(),
    ];
    for (file, content) in files.iter().zip(contents) {
        std::fs::write(file, content)?;
    }
    let mut server = Command::new("python3")
        .args(&files)
        .arg(power_switch(folder)?)
        .stdout(Stdio::piped())
        .kill_on_drop(true)
        .spawn()?;
    let says = server.stdout.take().context("its port")?;
    let port = BufReader::new(says).lines().next_line().await?;
    Ok((server, port.context("the server ended")?))
}

#[ignore = "takes Debian's fence-agents, which bring much along: .ci/long redfish"]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn host_is_powered_off_by_redfish() -> anyhow::Result<()> {
    let agent = std::process::Command::new("fence_redfish")
        .arg("-V")
        .output();
    if agent.is_err() {
        host_util::skip!(
            "host_is_powered_off_by_redfish",
            "no fence_redfish: apt-get install fence-agents"
        );
        return Ok(());
    }
    let folder = tempfile::tempdir()?;
    let (_server, port) = redfish(folder.path()).await?;
    let agent = |node: &str| {
        format!(
            "agent = \"fence_redfish\"\noptions = {{ ip = \"127.0.0.1\", ipport = \"{port}\", username = \"baton\", \
             password = \"secret\", ssl_insecure = \"1\", systems_uri = \"/redfish/v1/Systems/{node}\" }}"
        )
    };
    let cluster = on_a_san(folder.path(), agent).await?;
    cluster.isolate("n2", false);
    runs_elsewhere(&cluster, "n2").await?;
    ensure!(switched_off(folder.path())? == "n2");
    Ok(())
}
