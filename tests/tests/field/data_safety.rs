//! Ordinary commands that must not destroy a disk, a snapshot or another VM.

use anyhow::{Context, ensure};
use proto::admin::vm_spec::Boot;
use proto::admin::{Bus, Firmware, SnapshotAction, VmSnapshotRequest};
use tests::cluster::{Setup, TestCluster, TestVm, shift_wall_clock};

async fn one_node() -> anyhow::Result<TestCluster> {
    TestCluster::start(Setup {
        clocks: true,
        ..Setup::default()
    })
    .await
}

/// Writes a VM file for the test guest and returns the command that applies it.
fn apply(cluster: &TestCluster, name: &str, disks: &str) -> anyhow::Result<String> {
    let file = cluster.local.plan.folder.join("vm.yaml");
    let boot = "{self-check: {working_set_mib: 8}}";
    std::fs::write(
        &file,
        format!(
            "{{name: '{name}', spec: {{vcpus: 1, memory_mib: 64, boot: {boot}, disks: [{disks}]}}}}"
        ),
    )?;
    Ok(format!("-y vm apply -f {}", file.display()))
}

async fn firmware(cluster: &TestCluster, vm: &str) -> anyhow::Result<Firmware> {
    match cluster.vm(vm).await?.spec.and_then(|spec| spec.boot) {
        Some(Boot::Disk(pc)) => Ok(pc.firmware()),
        other => anyhow::bail!("{vm} boots {other:?}"),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn test_guest_and_empty_names_destroy_nothing() -> anyhow::Result<()> {
    let cluster = one_node().await?;
    // The second disk has the size and the position of an NVRAM file.
    for (vm, more) in [("old", ""), ("efi", " --disk vol-a:4MiB")] {
        cluster
            .does(&format!(
                "vm create {vm} --self-check --memory 64 --disk vol-a:8MiB{more}"
            ))
            .await?;
        cluster.stop(vm).await?;
    }
    let file = cluster.vm("old").await?.disks[0].path.clone();
    cluster.does("-y vm delete old --keep-disks").await?;
    cluster.does("-y vm delete efi --keep-disks").await?;
    let path = cluster.local.nfs_root().join(&file);
    let contents = std::fs::read(&path)?;

    for disk in [
        format!("{{volume: vol-a, path: {file}, existing: true}}"),
        format!(
            "{{volume: vol-a, size_bytes: 8MiB, image: {}}}",
            path.display()
        ),
    ] {
        cluster
            .refuses(&apply(&cluster, "new", &disk)?, "would overwrite")
            .await?;
    }
    cluster
        .does("vm create blank --self-check --no-start")
        .await?;
    cluster
        .refuses(
            &format!("vm set blank --add-disk vol-a:existing:{file}"),
            "would overwrite",
        )
        .await?;
    cluster
        .does(&format!(
            "vm create rescued --no-start --memory 64 --disk vol-a:existing:{file}"
        ))
        .await?;
    ensure!(firmware(&cluster, "rescued").await? == Firmware::Bios);
    cluster
        .refuses(
            &apply(&cluster, "rescued", "{volume: vol-a, size_bytes: 8MiB}")?,
            "would overwrite",
        )
        .await?;

    let before = cluster.vm("rescued").await?.spec;
    cluster
        .refuses(&apply(&cluster, "", "")?, "needs a name")
        .await?;
    // Two spaces are an empty argument.
    for line in ["vm show  -y", "vm clone  copy", "vm snapshot list  -y"] {
        cluster.refuses(line, "name is empty").await?;
    }
    ensure!(cluster.vm("rescued").await?.spec == before);
    ensure!(std::fs::read(&path)? == contents);

    cluster
        .does("-y cluster recover --scan vol-a --memory 64")
        .await?;
    ensure!(firmware(&cluster, "efi").await? == Firmware::Uefi);
    let disks = cluster.vm("efi").await?.spec.context("a spec")?.disks;
    ensure!(disks.len() == 2 && disks[1].existing && disks[1].bus() == Bus::Nvram);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn protected_vm_is_not_deleted() -> anyhow::Result<()> {
    let cluster = one_node().await?;
    cluster
        .does("vm create db --self-check --memory 64 --disk vol-a:8MiB --protected")
        .await?;
    let advice = "vm set db --protected=false";
    cluster.refuses("-y vm delete db", advice).await?;
    cluster.stop("db").await?;

    // A definition that does not mention the protection keeps it.
    let file = cluster.vm("db").await?.disks[0].path.clone();
    let disk = format!("{{volume: vol-a, path: {file}, size_bytes: 8MiB}}");
    cluster
        .does(&format!("{} --no-start", apply(&cluster, "db", &disk)?))
        .await?;
    cluster.refuses("-y vm delete db", advice).await?;
    ensure!(
        cluster.local.nfs_root().join(&file).exists(),
        "{file} is gone"
    );

    cluster.does("vm clone db copy --no-start").await?;
    cluster.does("-y vm delete copy").await?;
    cluster.does(advice).await?;
    cluster.does("-y vm delete db").await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn backup_deletes_only_abandoned_snapshots() -> anyhow::Result<()> {
    let cluster = one_node().await?;
    cluster.create(&TestVm::small("db")).await?;
    let clock = cluster.local.nodes[0].folder.join("clock");
    let socket = cluster.local.nodes[0].folder.join("clusterd.sock");
    let mut node = cluster.local.connect_socket(0).await?;
    cluster.stop("db").await?;
    for (name, temporary, days_ago) in [
        ("backup-before-upgrade", false, 3),
        ("abandoned", true, 3),
        ("in-use", true, 0),
    ] {
        shift_wall_clock(&clock, -days_ago * 86_400_000_000_000)?;
        let request = VmSnapshotRequest {
            change: Some(clusterctl::client::change(None, "")),
            name: "db".into(),
            action: SnapshotAction::Take.into(),
            snapshot: name.into(),
            temporary,
            ..VmSnapshotRequest::default()
        };
        node.api.vm_snapshot(request).await?;
    }
    let to = cluster.local.plan.folder.join("backups");
    cluster
        .does(&format!(
            "-s {} vm backup db --to-dir {}",
            socket.display(),
            to.display()
        ))
        .await?;
    let left = cluster.vm("db").await?.snapshots;
    let left: Vec<&str> = left
        .iter()
        .filter(|it| !it.changes_only)
        .map(|it| it.name.as_str())
        .collect();
    ensure!(left == ["backup-before-upgrade", "in-use"], "{left:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_storage_move_keeps_two_disks_of_one_name_apart() -> anyhow::Result<()> {
    let cluster = one_node().await?;
    let folder = &cluster.local.plan.folder;
    for volume in ["fast", "slow"] {
        std::fs::create_dir(folder.join(volume))?;
        cluster
            .does(&format!(
                "-y volume add {volume} dir:{}",
                folder.join(volume).display()
            ))
            .await?;
    }
    let disks = "{volume: fast, path: db.raw, size_bytes: 8MiB}, {volume: slow, path: db.raw, size_bytes: 8MiB}";
    cluster.does(&apply(&cluster, "db", disks)?).await?;
    // The guest writes only its first disk.
    let contents = vec![0xa5; 8 << 20];
    std::fs::write(folder.join("slow/db.raw"), &contents)?;
    cluster.does("vm move-storage db --to-volume vol-a").await?;
    ensure!(cluster.wait_progress("db").await?.errors == 0);
    let disks = cluster.vm("db").await?.disks;
    ensure!(disks[0].path != disks[1].path, "{disks:?}");
    ensure!(std::fs::read(cluster.local.nfs_root().join(&disks[1].path))? == contents);
    Ok(())
}
