//! The test guest runs only on request, and needs a permission to overwrite data that reached its disk later.

use std::os::unix::fs::FileExt;
use std::path::PathBuf;

use anyhow::{Context, ensure};
use host_util::testing::wait_until;
use proto::admin::VmState;
use proto::admin::vm_spec::Boot;
use tests::cluster::{Setup, TestCluster};

use super::recovery::restore;

const REFUSAL: &str = "the test guest would overwrite data on disk 0";

async fn start(nodes: u8) -> anyhow::Result<TestCluster> {
    TestCluster::start(Setup::nodes(nodes)).await
}

/// Creates a stopped test guest without that permission, as a VM file does by default.
async fn define(cluster: &TestCluster, name: &str, disks: usize) -> anyhow::Result<()> {
    let disks = vec!["{volume: vol-a, size_bytes: 4MiB}"; disks].join(", ");
    let boot = "{self-check: {working_set_mib: 16, dirty_mib_s: 20}}";
    let spec = format!("{{vcpus: 1, memory_mib: 32, boot: {boot}, disks: [{disks}]}}");
    let file = cluster.local.plan.folder.join("vm.yaml");
    std::fs::write(&file, format!("{{name: {name}, spec: {spec}}}"))?;
    let apply = format!("-y vm apply --no-start -f {}", file.display());
    cluster.does(&apply).await.map(drop)
}

async fn file(cluster: &TestCluster, vm: &str, disk: usize) -> anyhow::Result<PathBuf> {
    let path = &cluster.vm(vm).await?.disks[disk].path;
    Ok(cluster.local.nfs_root().join(path))
}

/// Writes directly on the volume, far from the disk's start.
async fn write_data(cluster: &TestCluster, vm: &str, disk: usize) -> anyhow::Result<()> {
    let path = file(cluster, vm, disk).await?;
    let file = std::fs::File::options().write(true).open(path)?;
    Ok(file.write_all_at(b"somebody's data", 3 << 20)?)
}

async fn check_refused(cluster: &TestCluster, vm: &str) -> anyhow::Result<()> {
    let path = file(cluster, vm, 0).await?;
    let before = std::fs::read(&path)?;
    cluster.refuses(&format!("vm start {vm}"), REFUSAL).await?;
    ensure!(
        std::fs::read(&path)? == before,
        "the disk of {vm} has changed"
    );
    cluster.stop(vm).await?;
    Ok(())
}

async fn wait_for_flush(cluster: &TestCluster, vm: &str) -> anyhow::Result<()> {
    let flushed = async || Ok(cluster.vm(vm).await?.guest.filter(|it| it.flushed > 0));
    wait_until("a flushed block", flushed).await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn data_blocks_the_start_until_the_advice_is_followed() -> anyhow::Result<()> {
    let cluster = start(1).await?;
    define(&cluster, "mail", 1).await?;
    let shown = cluster.does("vm show mail").await?;
    ensure!(shown.contains("test guest"), "{shown}");
    // Its own blocks are no obstacle, even in a clone.
    cluster.does("vm start mail").await?;
    wait_for_flush(&cluster, "mail").await?;
    cluster.stop("mail").await?;
    cluster.does("vm clone mail clean").await?;
    cluster.stop("clean").await?;

    write_data(&cluster, "mail", 0).await?;
    check_refused(&cluster, "mail").await?;
    cluster.does("vm clone mail copy --no-start").await?;
    check_refused(&cluster, "copy").await?;

    cluster.does("vm set copy --firmware bios").await?;
    let shown = cluster.does("vm show copy").await?;
    ensure!(shown.contains("booted by bios firmware"), "{shown}");
    cluster.does("vm set clean --os linux").await?;
    let spec = cluster.vm("clean").await?.spec.context("a specification")?;
    ensure!(matches!(spec.boot, Some(Boot::Disk(_))), "{spec:?}");

    let not_a_test_guest = "applies only to the test guest";
    cluster
        .refuses("vm set clean --self-check", not_a_test_guest)
        .await?;

    // A clone without disks gains no permission for later ones.
    define(&cluster, "bare", 0).await?;
    cluster.does("vm clone bare twin --no-start").await?;
    cluster.does("vm set twin --add-disk vol-a:4MiB").await?;
    write_data(&cluster, "twin", 0).await?;
    check_refused(&cluster, "twin").await?;

    cluster.does("vm set mail --self-check").await?;
    // This request does not repeat the permission.
    cluster.does("vm set mail --add-disk vol-a:1MiB").await?;
    cluster.does("vm start mail").await?;
    wait_for_flush(&cluster, "mail").await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reordered_and_recovered_disks_are_checked() -> anyhow::Result<()> {
    let mut cluster = start(1).await?;
    let folder = tempfile::tempdir()?;
    let backup = folder.path().join("empty.backup").display().to_string();
    cluster
        .does(&format!("cluster backup create --to {backup}"))
        .await?;
    define(&cluster, "mail", 2).await?;
    write_data(&cluster, "mail", 1).await?;
    let removed = cluster.vm("mail").await?.disks[0].path.clone();
    cluster.does("vm set mail --remove-disk 0").await?;
    check_refused(&cluster, "mail").await?;

    let spec = cluster.vm("mail").await?.spec.context("a specification")?;
    let stored = format!(".baton-vms/{}.json", spec.uuid());
    let stored = cluster.local.nfs_root().join(stored);
    wait_until("the definition with one disk", async || {
        let json = std::fs::read_to_string(&stored).unwrap_or_default();
        Ok((json.contains(&spec.disks[0].path) && !json.contains(&removed)).then_some(()))
    })
    .await?;
    restore(&mut cluster, &backup).await?;
    cluster
        .does("-y cluster recover --scan vol-a --only mail")
        .await?;
    check_refused(&cluster, "mail").await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_vm_starts_on_the_named_node() -> anyhow::Result<()> {
    let cluster = start(2).await?;
    let create = "vm create --self-check --memory 32 --dirty-rate 1 --disk vol-a:4MiB";
    let mistyped = format!("{create} a --on n9");
    cluster.refuses(&mistyped, "there is no node n9").await?;
    // The scheduler would put the second VM on the empty node.
    for (name, more) in [("a", ""), ("b", " --no-wait"), ("c", " --request-id once")] {
        cluster
            .does(&format!("{create} {name} --on n2{more}"))
            .await?;
        let running = async || {
            let vm = cluster.vm(name).await?;
            Ok((vm.state() == VmState::Running).then_some(vm.node))
        };
        let node = wait_until("the start", running).await?;
        ensure!(node == "n2", "{name} runs on {node}");
    }
    Ok(())
}
