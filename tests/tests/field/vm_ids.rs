//! Requests, audit records and alerts find their VM, although other VMs are named after its ID or after common words.

use anyhow::{Context, ensure};
use futures::stream::{self, StreamExt};
use host_util::testing::wait_until;
use proto::admin::VmConsoleInput;
use tests::cluster::{Setup, TestCluster};

use super::audit::record;
use super::operations::{json, text};
use super::teams::token;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn forwarded_requests_ignore_a_vm_named_after_the_id() -> anyhow::Result<()> {
    let cluster = TestCluster::start(Setup::nodes(2)).await?;
    // The commands go to n1, which has neither the VM nor its volume, and so forwards them.
    let (volume, backups) = (tempfile::tempdir()?, tempfile::tempdir()?);
    let url = format!("dir:{}", volume.path().display());
    cluster
        .does(&format!("volume add own {url} --nodes n2"))
        .await?;
    cluster
        .does("vm create db --self-check --memory 64 --disk own:8MiB")
        .await?;
    cluster.wait_progress("db").await?;
    let db = cluster.vm("db").await?;
    // A stopped VM without snapshots refuses each of the requests below.
    cluster.add_decoys().await?;

    let first = VmConsoleInput {
        name: "db".into(),
        data: Vec::new(),
    };
    let input = stream::iter([first]).chain(stream::pending());
    let mut n1 = cluster.api_of("n1").await?;
    n1.api.vm_console(input).await.context("the console")?;

    cluster.stop("db").await?;
    let expected = std::fs::read(volume.path().join(&db.disks[0].path))?;
    let to = backups.path().display();
    let backup = json(&cluster, &format!("vm backup db --to-dir {to}")).await?;
    let manifest = format!("{to}/{}.json", text(&backup, "name"));
    let restore = format!("vm restore {manifest} --name copy --to-volume vol-a --no-start");
    cluster.does(&restore).await?;
    let copy = cluster.vm("copy").await?;
    ensure!(std::fs::read(cluster.local.nfs_root().join(&copy.disks[0].path))? == expected);

    let socket = backups.path().join("db.nbd");
    let mut export = cluster.ctl_open(&[
        "vm",
        "export",
        "db",
        "--socket",
        socket.to_str().context("a path")?,
        "--run",
        "cat",
    ])?;
    let exported = wait_until("the export", async || {
        let is_served = cluster.vm("db").await?.state() == proto::admin::VmState::Exported;
        Ok(is_served.then_some(()))
    });
    exported.await?;
    let disk = nbd::NbdDisk::connect(tokio::net::UnixStream::connect(&socket).await?, "0").await?;
    ensure!(disk.read(0, 4096).await? == expected[..4096]);
    drop(export.stdin.take());
    ensure!(export.wait().await?.success());

    let download = record(&cluster, "--kind access --object vm/db", "VmBackup").await?;
    ensure!(download["object"] == "vm/db", "{download}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn alerts_and_history_follow_a_vm_among_decoys() -> anyhow::Result<()> {
    let cluster = TestCluster::start(Setup::nodes(2)).await?;
    cluster
        .does("vm create old --self-check --memory 64 --tag shop --disk vol-a:8MiB")
        .await?;
    cluster.add_decoys().await?;
    cluster.wait_progress("old").await?;
    cluster.stop("old").await?;
    cluster.does("vm rename old web").await?;
    record(&cluster, "--object vm/web", "VmCreate").await?;

    let store = tempfile::tempdir()?;
    let add = format!("volume add store dir:{} --nodes n1", store.path().display());
    cluster.does(&add).await?;
    // A file in place of the backups' directory makes them fail.
    std::fs::write(store.path().join(".baton-vm-backups"), "")?;
    let schedule = "backup schedule set nightly --tag shop --to-volume store";
    cluster
        .does(&format!("{schedule} --every 10s --keep-last 2"))
        .await?;
    let shop = token(&cluster, "ann --role viewer --tag shop").await?;
    let other = token(&cluster, "bob --role viewer --tag decoy").await?;
    let alert = wait_until("the team's alert", async || {
        let status = json(&cluster, &format!("{shop} status")).await?;
        let mut alerts = status["alerts"].as_array().context("alerts")?.iter();
        Ok(alerts
            .find(|it| text(it, "kind").starts_with("vm-backup"))
            .cloned())
    })
    .await?;
    let is_intact = text(&alert, "text").starts_with("a backup of schedule nightly");
    ensure!(is_intact && alert["objects"][1] == "vm/web", "{alert}");
    let status = cluster.does(&format!("{other} status")).await?;
    ensure!(!status.contains("nightly"), "{status}");
    Ok(())
}
