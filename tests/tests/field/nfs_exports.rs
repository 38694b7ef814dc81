//! Source ports and failing operations, on the embedded NFS server. `knfsd` has the slower tests with a kernel server.

use anyhow::ensure;
use host_util::testing::wait_until;
use nix::sys::signal::Signal;
use tests::cluster::{Setup, TestCluster, TestVm};

use super::{alert, alerts, files, signal_nfs};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn monitor_reconnects_from_a_reserved_port() -> anyhow::Result<()> {
    if !tests::all_or_skip("reserved ports") {
        return Ok(());
    }
    let mut cluster = TestCluster::start(Setup::default()).await?;
    let before = cluster.create(&TestVm::small("db")).await?;
    ensure_reserved_ports(&cluster)?;
    signal_nfs(&cluster, Signal::SIGKILL)?;
    cluster.local.kill_clusterd(0);
    cluster.local.start_node(0)?;
    alert(&cluster, "volume-silent").await?;
    cluster.local.start_nfs()?;
    cluster.wait_flush("db").await?;
    cluster.wait_progress("db").await?;
    ensure!(cluster.vm("db").await?.monitor_pid == before.monitor_pid);
    ensure_reserved_ports(&cluster)
}

fn ensure_reserved_ports(cluster: &TestCluster) -> anyhow::Result<()> {
    let connections = |filter: &str| {
        let arguments = format!(
            "-Htn state established dst {} and {filter}",
            cluster.local.nfs.address
        );
        let output = std::process::Command::new("ss")
            .args(arguments.split(' '))
            .output()?;
        anyhow::Ok(String::from_utf8(output.stdout)?)
    };
    let (reserved, ordinary) = (
        connections("sport lt :1024")?,
        connections("sport ge :1024")?,
    );
    ensure!(
        !reserved.is_empty() && ordinary.is_empty(),
        "{reserved}{ordinary}"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn retried_operations_show_their_cause() -> anyhow::Result<()> {
    let mut cluster = TestCluster::start(Setup::default()).await?;
    for name in ["db", "old"] {
        cluster.create(&TestVm::small(name)).await?;
    }
    cluster.stop("old").await?;
    signal_nfs(&cluster, Signal::SIGKILL)?;
    cluster.does("-y vm delete old").await?;
    cluster.does("--no-wait vm resize db 32MiB").await?;
    for (command, expected) in [
        ("vm show db", "that the server is running"),
        ("why vm/db", "that the server is running"),
        ("status -o json", "n1 keeps retrying 2 operations"),
    ] {
        wait_until(command, async || {
            Ok(cluster
                .does(command)
                .await?
                .contains(expected)
                .then_some(()))
        })
        .await?;
    }
    cluster.local.start_nfs()?;
    wait_until("both operations", async || {
        let done =
            cluster.vm("db").await?.disks[0].size_bytes == 32 << 20 && files(&cluster)?.len() == 1;
        Ok((done && alerts(&cluster, "operation-failing").await?.is_empty()).then_some(()))
    })
    .await
}
