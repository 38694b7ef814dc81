//! Maintenance of a node that is named as the server of an NFS volume.

use std::process::Stdio;

use anyhow::{Context, ensure};
use tests::cluster::{Leases, Setup, TestCluster, TestVm};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::Command;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_file_server_stays_on_while_guests_use_it() -> anyhow::Result<()> {
    const SAFE: &str = "safe to power off";
    const REASON: &str = "it serves volume vol-a to running VMs";
    // n1 has the only vote, so the quorum does not need n2.
    let cluster = TestCluster::start(Setup::new(2, Leases::Standard)).await?;
    cluster.does("volume set vol-a --served-by n2").await?;
    cluster.create_on(&TestVm::small("web"), Some("n1")).await?;

    ensure!(cluster.does("drain n2 --dry-run").await?.contains(REASON));
    let output = cluster.ctl(&["-y", "drain", "n2"]).await?.ended(5)?;
    ensure!(
        output.out.contains(REASON) && !output.out.contains(SAFE),
        "{output:?}"
    );
    let output = cluster.does("drain n2 --skip-storage-check").await?;
    ensure!(!output.contains(SAFE), "{output}");
    for words in [REASON, "warning: n2 serves volume vol-a"] {
        cluster.refuses("-y node remove n2", words).await?;
    }
    cluster
        .refuses("-y node maintain n2 --run true", REASON)
        .await?;
    cluster
        .does("node maintain n2 --run true --skip-storage-check")
        .await?;

    let mut hook = Command::new(clusterctl::local::program("clusterd")?)
        .arg("--data-dir")
        .arg(&cluster.local.nodes[1].folder)
        .args(["--name", "n2", "host-stops", "--by", "reboot"])
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()?;
    let mut lines = BufReader::new(hook.stderr.take().context("no pipe")?).lines();
    loop {
        let line = lines.next_line().await?.context("the hook did not wait")?;
        if line.contains(REASON) {
            break;
        }
    }
    cluster.stop("web").await?;
    while let Some(line) = lines.next_line().await? {
        ensure!(!line.contains("consent"), "{line}");
    }
    ensure!(hook.wait().await?.success());
    ensure!(cluster.does("drain n2").await?.contains(SAFE));
    Ok(())
}
