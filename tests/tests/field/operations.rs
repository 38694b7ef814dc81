//! Operations survive their client, their node and the leader, and leave nothing behind.

use anyhow::{Context, ensure};
use host_util::testing::wait_until;
use serde_json::Value;
use tests::cluster::{Leases, Setup, TestCluster};

pub async fn json(cluster: &TestCluster, line: &str) -> anyhow::Result<Value> {
    Ok(serde_json::from_str(
        &cluster.does(&format!("-o json {line}")).await?,
    )?)
}

/// Creates a stopped VM whose two disks hold what its guest wrote.
pub async fn stopped_vm(cluster: &TestCluster, name: &str) -> anyhow::Result<Vec<Vec<u8>>> {
    let disks = "--disk vol-a:8MiB --disk vol-a:3MiB";
    cluster
        .does(&format!(
            "vm create {name} --self-check --memory 64 {disks} --tag prod"
        ))
        .await?;
    cluster.wait_progress(name).await?;
    cluster.stop(name).await?;
    let second = &cluster.vm(name).await?.disks[1].path;
    let pattern: Vec<u8> = (0..3_u32 << 20).map(|at| (at % 251) as u8).collect();
    std::fs::write(cluster.local.nfs_root().join(second), pattern)?;
    contents(cluster, name).await
}

/// The bytes of a stopped VM's disks on the NFS volume.
pub async fn contents(cluster: &TestCluster, name: &str) -> anyhow::Result<Vec<Vec<u8>>> {
    let disks = cluster.vm(name).await?.disks;
    let read = disks
        .iter()
        .map(|disk| std::fs::read(cluster.local.nfs_root().join(&disk.path)));
    Ok(read.collect::<Result<_, _>>()?)
}

pub fn arm_all(cluster: &TestCluster, failpoints: &str) -> anyhow::Result<()> {
    let mut nodes = cluster.local.nodes.iter();
    nodes.try_for_each(|node| cluster.arm(&node.name, failpoints))
}

/// Waits for an open operation of that kind that satisfies the condition.
pub async fn running(
    cluster: &TestCluster,
    kind: &str,
    condition: fn(&Value) -> bool,
) -> anyhow::Result<Value> {
    let what = format!("a running {kind}");
    let found = wait_until(&what, async || {
        let all = json(cluster, "operation list").await?;
        let mut all = all.as_array().context("a list")?.iter();
        Ok(all
            .find(|it| it["kind"] == kind && it["state"] == "running" && condition(it))
            .cloned())
    });
    found.await
}

fn has_progress(operation: &Value) -> bool {
    operation["done_bytes"].as_u64() > Some(0)
}

pub fn text<'v>(value: &'v Value, key: &str) -> &'v str {
    value[key].as_str().unwrap_or_default()
}

async fn assert_no_leaks(cluster: &TestCluster, vm: &str) -> anyhow::Result<()> {
    let clean = wait_until("temporary files and snapshots to disappear", async || {
        let files = json(cluster, "volume files vol-a").await?;
        let files = files.as_array().context("a list")?;
        let snapshots = cluster.vm(vm).await?.snapshots;
        ensure!(
            files
                .iter()
                .all(|it| matches!(text(it, "state"), "disk" | "image")),
            "{files:?}"
        );
        ensure!(snapshots.iter().all(|it| it.changes_only), "{snapshots:?}");
        Ok(Some(()))
    });
    clean.await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn operations_outlive_their_client_and_node() -> anyhow::Result<()> {
    let mut cluster = TestCluster::start(Setup::new(3, Leases::Short)).await?;
    let expected = stopped_vm(&cluster, "db").await?;
    arm_all(&cluster, "operation.after_disk=hold")?;
    let mut client = cluster.ctl_open(&["vm", "clone", "db", "copy", "--no-start"])?;
    let clone = running(&cluster, "clone", has_progress).await?;
    client.kill().await?;
    let backup = json(&cluster, "vm backup db --to-volume vol-a --no-wait").await?;
    let mut runners = [
        clone.clone(),
        running(&cluster, "backup", has_progress).await?,
    ];
    runners.sort_by_key(|it| it["node"] != clone["node"]);

    // One node dies for good, and the other runner's daemon restarts.
    let dead = cluster.local.index_of(text(&runners[0], "node"))?;
    let restarted = cluster.local.index_of(text(&runners[1], "node"))?;
    cluster.local.kill_node(dead);
    if restarted != dead {
        cluster.local.kill_clusterd(restarted);
        cluster.local.start_node(restarted)?;
    }
    arm_all(&cluster, "")?;
    for operation in [&clone, &backup] {
        let wait = format!("operation wait {}", text(operation, "id"));
        wait_until("the operation", async || {
            Ok(Some(cluster.does(&wait).await?))
        })
        .await?;
    }
    let restore = format!("vm restore {} --from-volume vol-a", text(&backup, "backup"));
    cluster
        .does(&format!("{restore} --name restored --no-start"))
        .await?;
    ensure!(contents(&cluster, "copy").await? == expected);
    ensure!(contents(&cluster, "restored").await? == expected);
    let audit = json(&cluster, "audit").await?.to_string();
    for call in ["VmClone", "VmBackupCreate", "VmRestore"] {
        ensure!(audit.matches(call).count() == 1, "{call}: {audit}");
    }
    ensure!(!audit.contains("VmSnapshot"), "{audit}");
    assert_no_leaks(&cluster, "db").await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn interrupted_operations_clean_up_or_resume() -> anyhow::Result<()> {
    let cluster = TestCluster::start(Setup::default()).await?;
    let expected = stopped_vm(&cluster, "db").await?;
    arm_all(&cluster, "operation.after_disk=hold")?;
    for (kind, line) in [
        ("clone", "vm clone db copy"),
        ("backup", "vm backup db --to-volume vol-a"),
    ] {
        cluster.does(&format!("{line} --no-wait")).await?;
        let operation = running(&cluster, kind, has_progress).await?;
        cluster.refuses(line, "is still working on").await?;
        let list = ["backup", "list", "db", "--volume", "vol-a"];
        let listed = cluster.ctl(&list).await?.ended(0)?;
        let is_noted = listed.err.contains("back up db to vol-a is running: ")
            && listed.err.contains(text(&operation, "id"));
        ensure!(is_noted == (kind == "backup"), "{listed:?}");
        cluster
            .does(&format!("operation cancel {}", text(&operation, "id")))
            .await?;
        cluster
            .refuses(
                &format!("operation wait {}", text(&operation, "id")),
                "cancelled",
            )
            .await?;
    }
    assert_no_leaks(&cluster, "db").await?;
    let on_volume = cluster.local.nfs_root().join(".baton-vm-backups/db");
    let is_empty = async || {
        Ok(std::fs::read_dir(&on_volume)?
            .next()
            .is_none()
            .then_some(()))
    };
    wait_until("the partial backup to disappear", is_empty).await?;
    ensure!(cluster.vm("db").await?.snapshots.is_empty() && cluster.vm("copy").await.is_err());

    let directory = tempfile::tempdir()?;
    let directory = directory.path().to_str().context("a path")?;
    arm_all(&cluster, "operation.before_read=hold")?;
    let mut client = cluster.ctl_open(&["vm", "backup", "db", "--to-dir", directory])?;
    let interrupted = running(&cluster, "backup", |_| true).await?;
    cluster
        .refuses(
            &format!("vm backup db --to-dir {directory}"),
            "another command",
        )
        .await?;
    client.kill().await?;
    arm_all(&cluster, "operation.after_disk=hold")?;
    let manifest = json(
        &cluster,
        &format!("vm backup db --to-dir {directory} --resume"),
    )
    .await?;
    ensure!(manifest["name"] == interrupted["backup"], "{manifest}");
    ensure!(std::fs::read_dir(directory)?.count() == 3);

    let file = format!("{directory}/{}.json", text(&manifest, "name"));
    let restore = ["vm", "restore", &file, "--name", "restored", "--no-start"];
    let mut client = cluster.ctl_open(&restore)?;
    let interrupted = running(&cluster, "restore", has_progress).await?;
    client.kill().await?;
    arm_all(&cluster, "")?;
    let output = cluster.ctl(&restore).await?.ended(0)?;
    ensure!(output.err.contains(text(&interrupted, "id")), "{output:?}");
    ensure!(contents(&cluster, "restored").await? == expected);
    assert_no_leaks(&cluster, "db").await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn offline_storage_move_keeps_snapshots() -> anyhow::Result<()> {
    let cluster = TestCluster::start(Setup::nodes(3)).await?;
    let expected = stopped_vm(&cluster, "db").await?;
    cluster.does("vm snapshot create db before").await?;
    cluster.start_vm("db").await?;
    cluster.wait_progress("db").await?;
    cluster.stop("db").await?;
    let latest = contents(&cluster, "db").await?;
    ensure!(latest != expected);
    let directories = [tempfile::tempdir()?, tempfile::tempdir()?];
    for (directory, node) in directories.iter().zip(["n2", "n3"]) {
        let path = directory.path().display();
        cluster
            .does(&format!("volume add on-{node} dir:{path} --nodes {node}"))
            .await?;
    }
    for volume in ["on-n2", "on-n3", "vol-a"] {
        cluster
            .does(&format!("vm move-storage db --to-volume {volume}"))
            .await?;
    }
    ensure!(contents(&cluster, "db").await? == latest);
    cluster.does("-y vm snapshot revert db before").await?;
    cluster.does("vm export db --run true").await?;
    ensure!(contents(&cluster, "db").await? == expected);
    Ok(())
}
