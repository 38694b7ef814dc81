//! Backups include what other programs have written to a stopped VM's disks.

use std::os::unix::fs::FileExt;
use std::path::Path;

use anyhow::ensure;
use tests::cluster::TestCluster;

use super::backups::{back_up, one_node};
use super::operations::{json, text};

/// Leaves data at one place in the file, and holes elsewhere.
fn overwrite(disk: &Path, offset: u64) -> std::io::Result<()> {
    let file = std::fs::File::options().write(true).open(disk)?;
    let size_bytes = file.metadata()?.len();
    file.set_len(0)?;
    file.set_len(size_bytes)?;
    file.write_all_at(b"another program", offset)
}

async fn start_and_stop(cluster: &TestCluster) -> anyhow::Result<()> {
    cluster.start_vm("db").await?;
    cluster.wait_progress("db").await?;
    cluster.stop("db").await?;
    Ok(())
}

/// Runs a VM whose second disk is on `volume`, which keeps its files in `root`.
async fn check(cluster: &TestCluster, volume: &str, root: &Path) -> anyhow::Result<()> {
    let create =
        format!("vm create db --self-check --memory 64 --disk vol-a:8MiB --disk {volume}:3MiB");
    cluster.does(&create).await?;
    cluster.wait_progress("db").await?;
    cluster.stop("db").await?;
    let disk = root.join(&cluster.vm("db").await?.disks[1].path);
    let restores = async |backup: String, name: &str| {
        cluster
            .does(&format!("vm restore {backup} --name {name} --no-start"))
            .await?;
        let copy = root.join(&cluster.vm(name).await?.disks[1].path);
        ensure!(
            std::fs::read(copy)? == std::fs::read(&disk)?,
            "{name} differs"
        );
        anyhow::Ok(())
    };
    let directory = tempfile::tempdir()?;
    let download = format!("vm backup db --to-dir {}", directory.path().display());
    overwrite(&disk, 0)?;
    cluster.does(&download).await?;
    back_up(cluster).await?;

    for (name, offset, starts) in [("stopped", 1 << 20, false), ("started", 2 << 20, true)] {
        overwrite(&disk, offset)?;
        if starts {
            start_and_stop(cluster).await?;
        }
        let (backup, is_full) = back_up(cluster).await?;
        restores(format!("{backup} --from-volume vol-a"), name).await?;
        ensure!(is_full, "{name}: the chain was extended");
        start_and_stop(cluster).await?;
        ensure!(!back_up(cluster).await?.1, "a restart ended the chain");
        // Only this stop records the time that the next write changes.
        start_and_stop(cluster).await?;
    }

    let manifest = json(cluster, &download).await?;
    let file = format!(
        "{}/{}.json",
        directory.path().display(),
        text(&manifest, "name")
    );
    restores(file, "downloaded").await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn backups_include_outside_writes_on_nfs() -> anyhow::Result<()> {
    let cluster = one_node().await?;
    check(&cluster, "vol-a", &cluster.local.nfs_root()).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn backups_include_outside_writes_in_a_directory() -> anyhow::Result<()> {
    let (root, cluster) = (tempfile::tempdir()?, one_node().await?);
    let add = format!("-y volume add own dir:{} --nodes n1", root.path().display());
    cluster.does(&add).await?;
    check(&cluster, "own", root.path()).await
}
