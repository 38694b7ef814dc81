//! Records that are older than their files, after a restore or a take-back.

use std::os::unix::fs::FileExt;
use std::path::PathBuf;

use anyhow::{Context, ensure};
use host_util::testing::wait_until;
use proto::admin::{MigrationView, VmState};
use tests::cluster::{Setup, TestCluster};
use tests::pair::Pair;

use super::alert;
use super::recovery::restore;

const TWO_DISKS: &str = "--memory 32 --disk vol-a:4MiB --disk vol-a:4MiB";
const DATA: [u8; 4_096] = [0x44; 4_096];

/// The file of a VM's second disk, which the test guest does not write.
async fn second_disk(cluster: &TestCluster, vm: &str) -> anyhow::Result<PathBuf> {
    let path = &cluster.vm(vm).await?.disks[1].path;
    Ok(cluster.local.nfs_root().join(path))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restore_keeps_disks_that_were_created_or_added_later() -> anyhow::Result<()> {
    let mut cluster = TestCluster::start(Setup::default()).await?;
    let folder = tempfile::tempdir()?;
    let backup = folder.path().join("lab.backup").display().to_string();
    for vm in ["moved", "deleted"] {
        let create = format!("vm create {vm} --self-check {TWO_DISKS} --no-start");
        cluster.does(&create).await?;
    }
    let create = "vm create extended --self-check --memory 32 --disk vol-a:4MiB";
    cluster.does(create).await?;
    let create = format!("cluster backup create --to {backup}");
    cluster.does(&create).await?;
    cluster.stop("extended").await?;
    let add = "vm set extended --add-disk vol-a:4MiB";
    cluster.does(add).await?;
    let mut files = Vec::new();
    for vm in ["moved", "deleted", "extended"] {
        cluster.start_vm(vm).await?;
        cluster.stop(vm).await?;
        let path = second_disk(&cluster, vm).await?;
        let file = std::fs::File::options().write(true).open(&path)?;
        file.write_all_at(&DATA, 0)?;
        files.push(path);
    }
    let added = cluster.vm("extended").await?.disks[1].path.clone();
    let definitions = cluster.local.nfs_root().join(".baton-vms");
    let is_defined = || {
        let files = std::fs::read_dir(&definitions)?.flatten();
        let mut texts = files.filter_map(|file| std::fs::read_to_string(file.path()).ok());
        anyhow::Ok(texts.any(|text| text.contains(&added)))
    };
    let stored = async || Ok(is_defined()?.then_some(()));
    wait_until("the definition", stored).await?;
    restore(&mut cluster, &backup).await?;

    cluster.does("-y vm delete deleted --keep-disks").await?;
    let other = cluster.local.plan.folder.join("other");
    std::fs::create_dir(&other)?;
    let add = format!("-y volume add other dir:{}", other.display());
    cluster.does(&add).await?;
    let move_storage = "vm move-storage moved --to-volume other";
    cluster.does(move_storage).await?;
    let copy = other.join(&cluster.vm("moved").await?.disks[1].path);
    let originals_gone = async || Ok((!files[0].exists()).then_some(()));
    wait_until("the deletion", originals_gone).await?;
    for file in [&copy, &files[1]] {
        ensure!(std::fs::read(file)?.starts_with(&DATA));
    }

    let held = alert(&cluster, "machine-held").await?;
    ensure!(held.contains(&format!("lacks vol-a:{added}")), "{held}");
    ensure!(cluster.vm("extended").await?.state() == VmState::Held && is_defined()?);
    cluster.refuses("vm start extended", &added).await?;
    // The scan fails, because it finds no VM of that name.
    let scan = "-y cluster recover --scan vol-a --only extended";
    let skipped = format!("skipped {added}: it is a disk of the existing VM extended");
    cluster.refuses(scan, &skipped).await?;
    for advice in [
        format!("volume retain vol-a {added}"),
        format!("vm set extended --self-check --add-disk vol-a:existing:{added}"),
        "vm set extended --accept-disks".to_owned(),
    ] {
        cluster.does(&advice).await?;
    }
    ensure!(cluster.wait_running("extended").await?.disks[1].path == added);
    ensure!(std::fs::read(&files[2])?.starts_with(&DATA));
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn take_back_discards_snapshots_and_starts_a_full_backup() -> anyhow::Result<()> {
    let mut pair = Pair::start(Setup::default(), "").await?;
    let outcome = async {
        pair.share().await?;
        let [east, west] = &mut pair.0;
        let folder = tempfile::tempdir()?;
        let backup = format!("vm backup db --to-dir {}", folder.path().display());
        east.does(&format!("vm create db --self-check {TWO_DISKS}"))
            .await?;
        east.does("vm snapshot create db first").await?;
        east.stop("db").await?;
        east.does(&backup).await?;
        east.start_vm("db").await?;
        east.arm("n1", "remote.before_tell=error")?;
        let send = "-o json --no-wait migrate db --to-cluster west";
        let id = serde_json::from_str::<MigrationView>(&east.does(send).await?)?.id;
        west.wait_running("db").await?;
        west.local.kill_node(0);

        let resolve = format!("-y migration resolve {id} --keep");
        east.does(&resolve).await?;
        east.does("-y remote remove west --force").await?;
        ensure!(east.wait_running("db").await?.snapshots.is_empty());
        let summary = east.does(&backup).await?;
        ensure!(summary.contains("full"), "{summary}");
        Ok(())
    };
    let outcome = outcome.await;
    pair.finish(outcome)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn missing_disk_is_named_and_not_recreated() -> anyhow::Result<()> {
    let cluster = TestCluster::start(Setup::default()).await?;
    cluster
        .does(&format!("vm create db --self-check {TWO_DISKS}"))
        .await?;
    cluster.stop("db").await?;
    let file = second_disk(&cluster, "db").await?;
    std::fs::remove_file(&file)?;
    let path = &cluster.vm("db").await?.disks[1].path;
    let missing = format!("{path} of db is missing on volume vol-a");
    cluster.refuses("vm start db", &missing).await?;
    let held = alert(&cluster, "machine-held").await?;
    ensure!(held.contains("vm set db --remove-disk 1"), "{held}");
    ensure!(!file.exists());
    cluster.does("vm set db --remove-disk 1").await?;
    cluster.start_vm("db").await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn revert_without_a_snapshot_file_fails_and_can_be_cancelled() -> anyhow::Result<()> {
    let cluster = TestCluster::start(Setup::default()).await?;
    cluster
        .does(&format!("vm create db --self-check {TWO_DISKS}"))
        .await?;
    cluster.does("vm snapshot create db first").await?;
    let files = std::fs::read_dir(cluster.local.nfs_root())?.flatten();
    let lost = files
        .map(|file| file.path())
        .find(|path| path.extension() == Some("snap".as_ref()));
    cluster.does("vm snapshot create db second").await?;
    cluster.stop("db").await?;
    std::fs::remove_file(lost.context("no snapshot file")?)?;
    cluster.does("-y vm snapshot revert db first").await?;
    let cancel = "vm snapshot revert db --cancel";
    cluster.refuses("vm start db", cancel).await?;
    // The log counts a revert as begun once its VM is placed.
    cluster.refuses(cancel, "vm set db --accept-disks").await?;
    cluster.does("vm stop db").await?;
    cluster.does("vm set db --accept-disks").await?;
    cluster.does(cancel).await?;
    for snapshot in ["first", "second"] {
        cluster
            .does(&format!("-y vm snapshot delete db {snapshot}"))
            .await?;
    }
    cluster.start_vm("db").await?;
    cluster.wait_progress("db").await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn definitions_outlive_the_identity_of_their_volume() -> anyhow::Result<()> {
    let cluster = TestCluster::start(Setup::nodes(1)).await?;
    let [old, new] = ["old", "new"].map(|name| cluster.local.plan.folder.join(name));
    std::fs::create_dir(&old)?;
    cluster
        .does(&format!("-y volume add old dir:{}", old.display()))
        .await?;
    cluster
        .does("vm create db --self-check --memory 48 --disk old:4MiB --no-start")
        .await?;
    let uuid = cluster.vm("db").await?.spec.and_then(|it| it.uuid);
    let definition = old.join(format!(
        ".baton-vms/{}.json",
        uuid.clone().unwrap_or_default()
    ));
    wait_until("the definition", async || {
        anyhow::Ok(definition.exists().then_some(()))
    })
    .await?;
    ensure!(
        std::process::Command::new("cp")
            .arg("-a")
            .args([&old, &new])
            .status()?
            .success()
    );
    std::fs::remove_file(new.join(".baton-volume.json"))?;
    cluster.does("-y vm delete db --purge").await?;
    cluster.does("-y volume remove old").await?;

    cluster
        .does(&format!("-y volume add new dir:{}", new.display()))
        .await?;
    cluster.does("-y cluster recover --scan new").await?;
    ensure!(cluster.vm("db").await?.spec.and_then(|it| it.uuid) == uuid);
    Ok(())
}
