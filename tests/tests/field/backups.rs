//! VM backups on volumes: damage, schedules, retention, and restores into another cluster.

use anyhow::{Context, ensure};
use tests::cluster::{Setup, TestCluster};
use tests::ensure_data;

use super::operations::{contents, json, stopped_vm};
use super::{alert, alerts, setup};

async fn one_node() -> anyhow::Result<TestCluster> {
    TestCluster::start(Setup {
        nodes: 1,
        ..setup()
    })
    .await
}

async fn back_up(cluster: &TestCluster) -> anyhow::Result<(String, bool)> {
    let manifest = json(cluster, "vm backup db --to-volume vol-a").await?;
    let name = manifest["name"].as_str().context("a name")?;
    Ok((name.to_owned(), manifest["disks"][1]["based_on"].is_null()))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_intact_backups_restore() -> anyhow::Result<()> {
    let cluster = one_node().await?;
    let expected = stopped_vm(&cluster, "db").await?;
    let ((full, _), (incremental, is_full)) = (back_up(&cluster).await?, back_up(&cluster).await?);
    ensure!(!is_full);
    let file = cluster
        .local
        .nfs_root()
        .join(format!(".baton-vm-backups/db/{full}-disk1.qcow2"));
    let mut bytes = std::fs::read(&file)?;
    bytes[1 << 20] ^= 1;
    std::fs::write(&file, &bytes)?;
    let restore = format!("vm restore {incremental} --from-volume vol-a --name bad");
    cluster.refuses(&restore, "checksum").await?;
    cluster
        .refuses(
            &format!("backup verify {incremental} --volume vol-a"),
            "checksum",
        )
        .await?;
    let (intact, is_full) = back_up(&cluster).await?;
    ensure!(is_full, "a damaged chain was extended");
    std::fs::write(&file, &bytes[..1 << 20])?;
    cluster.refuses(&restore, "instead of").await?;
    ensure!(cluster.vm("bad").await.is_err());
    cluster
        .does("-y backup prune db --volume vol-a --keep-last 1")
        .await?;

    let empty = one_node().await?;
    let url = cluster.local.volume_url();
    let listed = json(&empty, &format!("backup list --volume {url}")).await?;
    ensure!(
        listed.as_array().is_some_and(|it| it.len() == 1) && listed[0]["name"] == *intact,
        "{listed}"
    );
    let restore = format!("vm restore {intact} --from-volume {url} --no-start");
    empty
        .refuses(&format!("{restore} --volume nowhere"), "nowhere")
        .await?;
    empty.does(&restore).await?;
    ensure_data!(contents(&empty, "db").await? == expected);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn schedule_backs_up_or_raises_an_alert() -> anyhow::Result<()> {
    let cluster = one_node().await?;
    stopped_vm(&cluster, "db").await?;
    let (manual, _) = back_up(&cluster).await?;
    // No snapshot can be taken while a resize waits for the VM's next start.
    cluster.does("vm resize db 16MiB").await?;
    cluster
        .does("backup schedule set often --tag prod --to-volume vol-a --every 10s --keep-last 1")
        .await?;
    alert(&cluster, "vm-backup-failed").await?;
    let listed = cluster.does("backup schedule list").await?;
    ensure!(listed.contains("the backup of db failed"), "{listed}");
    cluster.start_vm("db").await?;
    let recovered = async || {
        Ok(alerts(&cluster, "vm-backup-failed")
            .await?
            .is_empty()
            .then_some(()))
    };
    cluster.wait("the alert to end", recovered).await?;
    let backups = json(&cluster, "backup list db --volume vol-a").await?;
    ensure!(
        backups[0]["name"] == *manual && backups[1]["schedule"] == "often",
        "{backups}"
    );
    Ok(())
}
