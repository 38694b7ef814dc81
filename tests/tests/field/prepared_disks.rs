//! The disk files of stopped VMs exist, at their sizes, when the command that asked for them returns.

use anyhow::ensure;
use host_util::testing::wait_until;
use tests::cluster::{Leases, Setup, TestCluster};

const MIB: usize = 1 << 20;

async fn one_node() -> anyhow::Result<TestCluster> {
    TestCluster::start(Setup::default()).await
}

async fn files(cluster: &TestCluster, vm: &str) -> anyhow::Result<Vec<Vec<u8>>> {
    let disks = cluster.vm(vm).await?.disks.into_iter();
    let files = disks.map(|disk| std::fs::read(cluster.local.nfs_root().join(disk.path)));
    Ok(files.collect::<Result<_, _>>()?)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn vm_that_never_ran_has_all_its_files() -> anyhow::Result<()> {
    let cluster = one_node().await?;
    let image = cluster.local.plan.folder.join("base.raw");
    let mut first = [0x80, 0].repeat(MIB / 2);
    std::fs::write(&image, &first)?;
    let import = format!("image import {} --volume vol-a", image.display());
    cluster.does(&import).await?;
    cluster
        .does("vm create db --self-check --memory 64 --disk vol-a:4MiB:base --no-start")
        .await?;
    first.resize(4 * MIB, 0);
    ensure!(files(&cluster, "db").await? == [first.clone()]);
    cluster.does("-y image delete base").await?;
    cluster.does("vm set db --add-disk vol-a:2MiB").await?;
    for size_mib in [6, 8] {
        cluster.does(&format!("vm resize db {size_mib}MiB")).await?;
        first.resize(size_mib * MIB, 0);
        ensure!(files(&cluster, "db").await? == [first.clone(), vec![0; 2 * MIB]]);
    }
    cluster.does("vm clone db copy --no-start").await?;
    ensure!(files(&cluster, "copy").await? == files(&cluster, "db").await?);
    cluster.does("vm snapshot create db new").await?;
    cluster.start_vm("db").await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failed_creation_is_reported_and_can_be_repeated() -> anyhow::Result<()> {
    let cluster = one_node().await?;
    let foreign = cluster.local.nfs_root().join("taken.raw");
    let file = cluster.local.plan.folder.join("vm.yaml");
    let disk = "{volume: vol-a, path: taken.raw, size_bytes: 1048576}";
    let boot = "{self-check: {working_set_mib: 8}}";
    let spec = format!("{{vcpus: 1, memory_mib: 64, boot: {boot}, disks: [{disk}]}}");
    std::fs::write(&file, format!("{{name: db, spec: {spec}}}"))?;
    std::fs::write(&foreign, "not a disk")?;
    let apply = format!("vm apply --no-start -f {}", file.display());
    cluster.refuses(&apply, "clusterctl vm prepare db").await?;
    ensure!(std::fs::read(&foreign)? == b"not a disk");
    let shown = cluster.does("vm show db").await?;
    ensure!(shown.contains("cannot be created"), "{shown}");
    std::fs::remove_file(&foreign)?;
    cluster.does("vm prepare db").await?;
    ensure!(files(&cluster, "db").await? == [vec![0; MIB]]);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn files_of_a_local_volume_are_handled_by_its_node() -> anyhow::Result<()> {
    let mut cluster = TestCluster::start(Setup::new(3, Leases::Short)).await?;
    let folder = tempfile::tempdir()?;
    let add = format!("volume add own dir:{} --nodes n3", folder.path().display());
    cluster.does(&add).await?;
    cluster
        .does("vm create db --self-check --disk own:1MiB --no-start")
        .await?;
    let path = cluster.vm("db").await?.disks[0].path.clone();
    ensure!(std::fs::metadata(folder.path().join(&path))?.len() == MIB as u64);
    ensure!(cluster.does("volume files own").await?.contains(&path));
    cluster.does("volume check own").await?;
    cluster.does("-y vm delete db --keep-disks").await?;
    cluster
        .does("-y --request-id once cluster recover --scan own")
        .await?;
    ensure!(cluster.vm("db").await?.disks[0].path == path);

    cluster.local.kill_node(2);
    let is_lost = async || {
        let nodes = cluster.does("node list").await?;
        Ok(nodes.contains("lost").then_some(()))
    };
    wait_until("n3 to be lost", is_lost).await?;
    // The directory exists on every node of a test cluster, but only n3 may read it.
    let unreachable = "no online node can reach own";
    cluster.refuses("volume files own", unreachable).await?;
    cluster.refuses("volume check own", unreachable).await?;
    let resize = "vm resize db 2MiB";
    cluster.refuses(resize, "can reach all disks of db").await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_resize_of_a_running_vm_waits_for_its_file() -> anyhow::Result<()> {
    let cluster = one_node().await?;
    cluster
        .does("vm create db --self-check --memory 32 --disk vol-a:4MiB --disk vol-a:1MiB")
        .await?;
    for size_mib in 2..8 {
        let resized = cluster
            .does(&format!("vm resize db {size_mib}MiB --disk 1"))
            .await?;
        ensure!(resized.contains("is now"), "{resized}");
        ensure!(files(&cluster, "db").await?[1].len() == size_mib * MIB);
    }
    Ok(())
}
