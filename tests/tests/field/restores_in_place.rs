//! A restore in place keeps the VM's identity, loses nothing, and can be undone.

use anyhow::{Context, ensure};
use tests::cluster::TestCluster;
use tests::ctl::{CommandOutput, run_with};

use super::backups::{back_up, one_node};
use super::operations::{contents, json, stopped_vm, text};

/// The parts of `db` that a restore must keep.
async fn identity(cluster: &TestCluster) -> anyhow::Result<String> {
    let vm = json(cluster, "vm show db").await?;
    let spec = &vm["spec"];
    Ok(format!(
        "{} {} {} {}",
        vm["id"], spec["uuid"], spec["tags"], spec["nics"]
    ))
}

/// Runs a command as an operator who is limited to a tag.
async fn as_team(cluster: &TestCluster, tag: &str, line: &str) -> anyhow::Result<CommandOutput> {
    let create = format!("token create {tag} --role operator --tag {tag}");
    let token = json(cluster, &create).await?;
    let server = cluster.address_of("n1").context("an address")?;
    let home = cluster.local.plan.folder.join("home").display().to_string();
    let line = format!("--server {server} --token {} {line}", text(&token, "token"));
    let words: Vec<&str> = line.split(' ').collect();
    run_with("clusterctl", &words, &[("XDG_CONFIG_HOME", &home)]).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_in_place_keeps_the_vm_and_its_previous_disks() -> anyhow::Result<()> {
    let cluster = one_node().await?;
    cluster.does("cluster set trash_retention_s=1d").await?;
    let saved = stopped_vm(&cluster, "db").await?;
    let (backup, _) = back_up(&cluster).await?;
    let restore = format!("-y vm restore {backup} --from-volume vol-a --in-place");
    cluster
        .does("vm set db --add-tag later --memory 96")
        .await?;
    cluster.start_vm("db").await?;
    cluster.wait_progress("db").await?;
    cluster.refuses(&restore, "not stopped").await?;
    cluster.stop("db").await?;
    let (latest, before) = (contents(&cluster, "db").await?, identity(&cluster).await?);
    ensure!(latest != saved);

    let file = format!(".baton-vm-backups/db/{backup}-disk1.qcow2");
    let file = cluster.local.nfs_root().join(file);
    let intact = std::fs::read(&file)?;
    let mut damaged = intact.clone();
    damaged[1 << 20] ^= 1;
    std::fs::write(&file, damaged)?;
    cluster.refuses(&restore, "checksum").await?;
    ensure!(contents(&cluster, "db").await? == latest);
    std::fs::write(&file, intact)?;
    cluster
        .does(&format!("backup verify {backup} --volume vol-a"))
        .await?;

    as_team(&cluster, "other", &restore).await?.ended(3)?;
    let restore = format!("{restore} --no-start");
    as_team(&cluster, "prod", &restore).await?.ended(0)?;
    ensure!(contents(&cluster, "db").await? == saved);
    ensure!(identity(&cluster).await? == before);
    ensure!(json(&cluster, "vm show db").await?["spec"]["memory_mib"] == 64);
    let trash = json(&cluster, "volume trash list").await?;
    ensure!(trash[1]["reason"] == "disk-replaced", "{trash}");

    cluster.does("-y volume trash restore --vm db").await?;
    ensure!(contents(&cluster, "db").await? == latest);
    ensure!(identity(&cluster).await? == before);
    // The disks have the names of the first backup again, but its change tracker is gone.
    let (next, is_full) = back_up(&cluster).await?;
    ensure!(is_full);
    cluster
        .does(&format!(
            "-y vm restore {next} --from-volume vol-a --in-place"
        ))
        .await?;
    cluster.wait_progress("db").await?;
    Ok(())
}
