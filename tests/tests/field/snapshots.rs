//! Snapshots, reverts and backups of VMs that keep running, migrate and fail over.

use std::path::Path;

use anyhow::{Context, ensure};
use host_util::testing::wait_until;
use serde_json::Value;
use tests::chaos::checker::{check_blocks, newest_block};
use tests::cluster::{Leases, Setup, TestCluster, TestVm};

use super::run;

/// The number of additional blocks that makes a copy from the wrong moment detectable.
const FURTHER: u64 = 40;

/// Waits until the guest has flushed block `number`.
async fn flushes(cluster: &TestCluster, vm: &str, number: u64) -> anyhow::Result<u64> {
    wait_until(&format!("block {number} of {vm}"), async || {
        let flushed = cluster.witness(vm)?;
        Ok((flushed >= number).then_some(flushed))
    })
    .await
}

/// Takes a snapshot, and returns the last flushed block before it and one well after it.
async fn take(cluster: &TestCluster, vm: &str, name: &str) -> anyhow::Result<(u64, u64)> {
    let before = cluster.witness(vm)?;
    let take = ["vm", "snapshot", "create", vm, name];
    cluster.ctl(&take).await?.ended(0)?;
    let later = flushes(cluster, vm, cluster.witness(vm)? + FURTHER).await?;
    Ok((before, later))
}

/// Reverts to a snapshot, and checks that the guest finds the earlier blocks but not the later ones.
async fn revert_and_check(
    cluster: &TestCluster,
    vm: &str,
    name: &str,
    (before, later): (u64, u64),
) -> anyhow::Result<()> {
    cluster.stop(vm).await?;
    let revert = ["--yes", "vm", "snapshot", "revert", vm, name];
    cluster.ctl(&revert).await?.ended(0)?;
    cluster.ctl(&["vm", "start", vm]).await?.ended(0)?;
    let guest = cluster.wait_progress(vm).await?;
    ensure!(guest.errors == 0, "{guest:?}");
    let found = guest.found_at_boot;
    ensure!(
        (before..later).contains(&found),
        "{name} holds block {found}; {before} was flushed before it was taken, {later} after"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn snapshots_survive_migration_and_failover() -> anyhow::Result<()> {
    let mut cluster = TestCluster::start(Setup::new(3, Leases::Short)).await?;
    cluster.create(&TestVm::small("db")).await?;
    cluster.wait_progress("db").await?;
    let first = take(&cluster, "db", "first").await?;
    let vm = cluster.vm("db").await?;
    let names = cluster.local.nodes.iter().map(|node| node.name.clone());
    let to = names.clone().find(|name| *name != vm.node);
    cluster.migrate("db", &to.context("another node")?).await?;
    flushes(&cluster, "db", first.1 + FURTHER).await?;
    let second = take(&cluster, "db", "second").await?;
    // The VM fails over with its snapshots.
    let host = cluster.vm("db").await?.node;
    let at = cluster.local.index_of(&host)?;
    cluster.local.kill_node(at);
    wait_until("it runs elsewhere", async || {
        let vm = cluster.vm("db").await;
        Ok(vm.ok().filter(|vm| vm.node != host && !vm.node.is_empty()))
    })
    .await?;
    flushes(&cluster, "db", second.1 + FURTHER).await?;
    let refused = cluster
        .ctl(&["--yes", "vm", "snapshot", "revert", "db", "first"])
        .await?;
    ensure!(refused.refuses_with(&["stop it first"]), "{refused:?}");
    revert_and_check(&cluster, "db", "first", first).await?;
    // The revert has not changed the newer snapshot.
    revert_and_check(&cluster, "db", "second", second).await?;
    for name in ["first", "second"] {
        let delete = ["--yes", "vm", "snapshot", "delete", "db", name];
        cluster.ctl(&delete).await?.ended(0)?;
    }
    let root = cluster.local.nfs_root();
    wait_until("their files to be deleted", async || {
        let mut entries = std::fs::read_dir(&root)?.flatten();
        let left = entries.any(|entry| {
            let path = entry.path();
            path.extension().is_some_and(|end| end == "snap")
        });
        Ok((!left).then_some(()))
    })
    .await
}

/// Backs up a VM, and verifies the result independently with `qemu-img`.
async fn back_up(
    cluster: &TestCluster,
    (vm, id): (&str, u64),
    folder: &Path,
) -> anyhow::Result<Value> {
    let before = cluster.witness(vm)?;
    let to = folder.display().to_string();
    let backup = ["-o", "json", "vm", "backup", vm, "--to-dir", &to];
    let manifest = cluster.ctl(&backup).await?.ended(0)?.json()?;
    let later = flushes(cluster, vm, cluster.witness(vm)? + FURTHER).await?;
    let file = manifest["disks"][0]["file"].as_str().context("a file")?;
    let (image, raw) = (folder.join(file), folder.join("raw"));
    if std::process::Command::new("qemu-img")
        .arg("--version")
        .output()
        .is_err()
    {
        host_util::skip!("what a backup holds", "there is no qemu-img");
        return Ok(manifest);
    }
    let checked = run("qemu-img", &[Path::new("check"), Path::new("-q"), &image]);
    ensure!(checked.is_ok(), "{checked:?}");
    let convert = ["convert", "-O", "raw"].map(Path::new);
    run("qemu-img", &[&convert[..], &[&image, &raw]].concat())?;
    let content = std::fs::read(&raw)?;
    check_blocks(&content, id, before)?;
    let newest = newest_block(&content, id)?;
    ensure!(
        newest < later,
        "{newest} was written after the backup's moment"
    );
    Ok(manifest)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn incremental_backup_of_a_running_vm_restores() -> anyhow::Result<()> {
    let cluster = TestCluster::start(Setup::nodes(2)).await?;
    let folder = tempfile::tempdir()?;
    // With a node-local volume, the sandboxed monitor receives open files, and other nodes must go through n2.
    let own = folder.path().join("own");
    std::fs::create_dir(&own)?;
    let url = format!("dir:{}", own.display());
    let add = ["volume", "add", "local", &url, "--nodes", "n2"];
    cluster.ctl(&add).await?.ended(0)?;
    let machine = TestVm {
        volume: "local".into(),
        disk_bytes: 80 << 20,
        ..TestVm::small("db")
    };
    let id = cluster.create(&machine).await?.id;
    cluster.wait_progress("db").await?;
    let backups = folder.path().join("backups");
    let first = back_up(&cluster, ("db", id), &backups).await?;
    ensure!(first["disks"][0]["based_on"].is_null(), "{first}");
    let flushed = cluster.witness("db")?;
    let second = back_up(&cluster, ("db", id), &backups).await?;
    ensure!(
        second["disks"][0]["based_on"] == first["disks"][0]["file"],
        "{second}"
    );
    // Only the change tracker for the next backup remains.
    let listed = ["-o", "json", "vm", "snapshot", "list", "db"];
    let left = cluster.ctl(&listed).await?.ended(0)?.json()?;
    ensure!(
        left.as_array().is_some_and(|left| left.len() == 1),
        "{left}"
    );
    ensure!(left[0]["name"] == second["changes"], "{left}");

    let last = std::fs::read_dir(&backups)?
        .flatten()
        .map(|entry| entry.path());
    let last = last
        .filter(|path| path.extension().is_some_and(|end| end == "json"))
        .max();
    let last = last.context("a description")?.display().to_string();
    let restore = [
        "vm",
        "restore",
        &last,
        "--name",
        "copy",
        "--to-volume",
        "vol-a",
    ];
    cluster.ctl(&restore).await?.ended(0)?;
    // The restored guest finds another VM's blocks, and reports them as errors.
    wait_until("the new machine's guest to read its disk", async || {
        let guest = cluster.vm("copy").await?.guest;
        Ok(guest.filter(|guest| guest.errors > 0))
    })
    .await?;
    cluster
        .ctl(&["vm", "stop", "copy", "--force"])
        .await?
        .ended(0)?;
    let files = super::files(&cluster)?;
    let disk = files.first().context("its disk on the shared volume")?;
    let newest = newest_block(&std::fs::read(disk)?, id)?;
    ensure!(
        newest >= flushed,
        "it has block {newest}, and {flushed} was backed up"
    );
    cluster.no_loss("db")
}
