//! Deleted disks that are restored, expire, or make room on a full volume.

mod arrivals;
mod promises;

use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use host_util::testing::wait_until;
use proto::admin::{NodeState, TrashedFile, VmState, VolumeFile, VolumeView};
use tests::cluster::{Leases, Setup, TestCluster, TestVm, shift_wall_clock};
use tests::pair::{Pair, SHARED};

use super::{SmallTmpfs, check_disk, files, wait_state};

async fn start(setup: Setup) -> anyhow::Result<TestCluster> {
    TestCluster::start(Setup {
        trash: true,
        clocks: true,
        ..setup
    })
    .await
}

async fn trash(cluster: &TestCluster) -> anyhow::Result<Vec<TrashedFile>> {
    let listed = cluster.does("-o json volume trash list").await?;
    Ok(serde_json::from_str(&listed)?)
}

fn free_bytes(folder: &Path) -> anyhow::Result<usize> {
    let found = nix::sys::statvfs::statvfs(folder)?;
    Ok((found.blocks_available() * found.fragment_size()) as usize)
}

/// Adds the volume `small`, of 32 MiB.
async fn add_small_volume(cluster: &TestCluster) -> anyhow::Result<(SmallTmpfs, PathBuf)> {
    let folder = cluster.local.plan.folder.join("small");
    std::fs::create_dir(&folder)?;
    let mount = SmallTmpfs::mount(&folder, 32)?;
    let add = format!("volume add small dir:{} --nodes n1", folder.display());
    cluster.does(&add).await?;
    Ok((mount, folder))
}

async fn wait_until_no_files(cluster: &TestCluster) -> anyhow::Result<()> {
    let is_empty = async || Ok(files(cluster)?.is_empty().then_some(()));
    wait_until("the deletion of all files", is_empty).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deleted_vm_and_moved_disk_come_back() -> anyhow::Result<()> {
    let cluster = start(Setup::default()).await?;
    let id = cluster.create(&TestVm::small("db")).await?.id;
    cluster.stop("db").await?;
    let spec = cluster.vm("db").await?.spec;
    let deleted = cluster.does("-y vm delete db").await?;
    let (_, advice) = deleted.split_once("clusterctl ").context("no advice")?;

    let listed = trash(&cluster).await?;
    ensure!(
        listed.len() == 1 && listed[0].expires_in_s > 71 * 3_600,
        "{listed:?}"
    );
    let volumes = cluster.does("-o json volume list").await?;
    ensure!(serde_json::from_str::<Vec<VolumeView>>(&volumes)?[0].trash_bytes > 0);
    let scanned = cluster.does("-y cluster recover --scan vol-a").await?;
    ensure!(!scanned.contains("db"), "{scanned}");
    let attach = "vm create heir --no-start --self-check --disk vol-a:existing:db.raw";
    cluster
        .refuses(attach, "trash restore vol-a db.raw")
        .await?;

    let file = cluster.local.nfs_root().join("db.raw");
    let hidden = file.with_file_name(".db.raw");
    std::fs::rename(&file, &hidden)?;
    for restore in [advice.trim(), "volume trash restore vol-a db.raw"] {
        cluster
            .refuses(restore, "db.raw is missing on volume vol-a")
            .await?;
    }
    std::fs::rename(&hidden, &file)?;

    cluster.does(advice.trim()).await?;
    ensure!(cluster.vm("db").await?.spec == spec);
    check_disk(&cluster, "db.raw", id, "db")?;
    cluster.start_vm("db").await?;
    cluster.refuses(advice.trim(), "no deleted VM db").await?;

    let folder = tempfile::tempdir()?;
    let add = format!(
        "volume add local dir:{} --nodes n1",
        folder.path().display()
    );
    cluster.does(&add).await?;
    cluster.does("vm move-storage db --to-volume local").await?;
    let is_trashed = async || Ok(trash(&cluster).await?.pop());
    let original = wait_until("the original", is_trashed).await?;
    ensure!(
        original.path == "db.raw" && original.reason == "disk-moved",
        "{original:?}"
    );
    cluster.does("volume trash restore vol-a db.raw").await?;
    cluster.does(attach).await?;
    cluster.does("-y vm delete heir --purge").await?;
    wait_until_no_files(&cluster).await?;

    cluster.stop("db").await?;
    let copy = folder.path().join(&cluster.vm("db").await?.disks[0].path);
    cluster.does("-y vm delete db").await?;
    cluster.does("-y volume trash empty vol-a").await?;
    ensure!(trash(&cluster).await?.len() == 1);
    cluster.does("-y volume trash empty local").await?;
    let is_gone = async || Ok((!copy.exists()).then_some(()));
    wait_until("the deletion of the copy", is_gone).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn trash_expires_whatever_the_clock_says() -> anyhow::Result<()> {
    const RETENTION: Duration = Duration::from_secs(6);
    const HOUR_NS: i64 = 3_600_000_000_000;
    let cluster = start(Setup::default()).await?;
    let set = format!("cluster set trash_retention_s={}", RETENTION.as_secs());
    cluster.does(&set).await?;
    let clock = cluster.local.nodes[0].folder.join("clock");
    // The disk is deleted at the first time, and waits at the second.
    for (before, after) in [(0, 20), (20, 0)] {
        cluster.create(&TestVm::small("db")).await?;
        cluster.stop("db").await?;
        shift_wall_clock(&clock, before * HOUR_NS)?;
        let begun = Instant::now();
        cluster.does("-y vm delete db").await?;
        shift_wall_clock(&clock, after * HOUR_NS)?;
        wait_until_no_files(&cluster).await?;
        ensure!(begun.elapsed() >= RETENTION, "{:?}", begun.elapsed());
        let is_recorded = async || {
            let events = cluster.events().await?;
            let mut kinds = events.iter().rev().map(|event| event.kind.as_str());
            let last = kinds.find(|kind| ["file.deleted", "vm.deleted"].contains(kind));
            Ok((last == Some("file.deleted")).then_some(()))
        };
        wait_until("the file's name", is_recorded).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn full_volume_gives_up_its_oldest_trash() -> anyhow::Result<()> {
    if !tests::all_or_skip("field") {
        return Ok(());
    }
    let cluster = start(Setup::default()).await?;
    let (_small, folder) = add_small_volume(&cluster).await?;
    for name in ["older", "newer"] {
        let vm = TestVm {
            volume: "small".into(),
            disk_bytes: 4 << 20,
            ..TestVm::small(name)
        };
        cluster.create(&vm).await?;
        cluster.stop(name).await?;
        std::fs::write(folder.join(format!("{name}.raw")), vec![1; 4 << 20])?;
        cluster.does(&format!("-y vm delete {name}")).await?;
    }
    let guest = TestVm {
        volume: "small".into(),
        disk_bytes: 1 << 20,
        ..TestVm::small("guest")
    };
    cluster.create(&guest).await?;
    let mut filler = std::fs::File::create(folder.join(".filler"))?;
    filler.write_all(&vec![1; free_bytes(&folder)? - (1 << 20)])?;
    let is_gone = async || Ok((!folder.join("older.raw").exists()).then_some(()));
    wait_until("free space", is_gone).await?;
    cluster.does("volume trash restore --vm newer").await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lost_writer_of_a_trashed_disk_is_fenced() -> anyhow::Result<()> {
    let mut cluster = start(Setup::new(3, Leases::Short)).await?;
    cluster.create_on(&TestVm::small("db"), Some("n3")).await?;
    cluster.does("vm set db --failover false").await?;
    let lost = cluster.vm("db").await?.token;
    cluster.local.kill_node(2);
    wait_state(&cluster, "n3", NodeState::Lost).await?;
    let token = async || {
        let listed = cluster.does("-o json volume files vol-a").await?;
        anyhow::Ok(serde_json::from_str::<Vec<VolumeFile>>(&listed)?[0].token)
    };
    // The deletion races with the revocation of the storage lease. One of them must fence the file.
    cluster.does("-y vm delete db").await?;
    let is_fenced = async || Ok((token().await? > lost).then_some(()));
    wait_until("a newer token", is_fenced).await?;
    cluster.does("volume trash restore --vm db").await?;
    cluster.start_vm("db").await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn paired_clusters_have_their_own_trash() -> anyhow::Result<()> {
    let setup = Setup {
        trash: true,
        ..Setup::default()
    };
    let pair = Pair::start(setup, "").await?;
    let [east, west] = &pair.0;
    let id = east.create(&TestVm::small("db")).await?.id;
    east.stop("db").await?;
    for from in [0, 1] {
        pair.send(from, "db", "--with-storage").await?;
        ensure!(pair.owner("db", VmState::Stopped).await? != from);
        let listed = trash(&pair.0[from]).await?;
        ensure!(
            listed.len() == 1 && listed[0].reason == "disk-moved",
            "{listed:?}"
        );
        // The VM lives on in the other cluster.
        let restore = "volume trash restore --vm db";
        pair.0[from].refuses(restore, "no deleted VM").await?;
    }
    check_disk(east, "db.raw", id, "db")?;

    pair.share().await?;
    pair.send(0, "db", "").await?;
    ensure!(pair.owner("db", VmState::Stopped).await? == 1);
    let file = west.vm("db").await?.disks[0].path.clone();
    west.does("-y vm delete db").await?;
    let listed = west.does(&format!("volume trash list {SHARED}")).await?;
    ensure!(listed.contains(&file), "{listed}");
    east.does("-y volume trash empty vol-a").await?;
    pair.has_files([1, 1]).await?;
    west.does("volume trash restore --vm db").await?;
    check_disk(east, &file, id, "db")?;
    west.start_vm("db").await?;
    pair.send(1, "db", "").await?;
    ensure!(pair.owner("db", VmState::Running).await? == 0);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restored_cluster_starts_no_vm_from_the_trash() -> anyhow::Result<()> {
    let mut cluster = start(Setup::default()).await?;
    let definitions = cluster.local.nfs_root().join(".baton-vms");
    let wait_for_definitions = async |word: &str| {
        let are_stored = async || {
            let files = std::fs::read_dir(&definitions)?.flatten();
            let files = files.filter(|file| file.path().extension() == Some("json".as_ref()));
            let texts = files.filter_map(|file| std::fs::read_to_string(file.path()).ok());
            Ok((texts.filter(|text| text.contains(word)).count() == 2).then_some(()))
        };
        wait_until("the definitions", are_stored).await
    };
    for vm in ["moved", "deleted"] {
        let create = format!("vm create {vm} --self-check --memory 32 --disk vol-a:4MiB");
        cluster.does(&create).await?;
    }
    wait_for_definitions("spec").await?;
    let folder = tempfile::tempdir()?;
    let backup = folder.path().join("lab.backup").display().to_string();
    let create = format!("cluster backup create --to {backup}");
    cluster.does(&create).await?;
    let add = format!("-y volume add new dir:{}", folder.path().display());
    cluster.does(&add).await?;
    cluster
        .does("vm move-storage moved --to-volume new")
        .await?;
    let current = cluster.vm("moved").await?.disks[0].path.clone();
    cluster.stop("deleted").await?;
    cluster.does("-y vm delete deleted").await?;
    wait_for_definitions("superseded").await?;
    let uuid = cluster.vm("moved").await?.spec.and_then(|spec| spec.uuid);
    let definition = format!(".baton-vms/{}.json", uuid.context("no UUID")?);
    let is_stored = async || Ok(folder.path().join(&definition).exists().then_some(()));
    wait_until("the new definition", is_stored).await?;
    super::recovery::restore(&mut cluster, &backup).await?;

    for (vm, reason) in [("moved", current.as_str()), ("deleted", "been deleted")] {
        let is_held = async || Ok(cluster.vm(vm).await?.held.contains(reason).then_some(()));
        wait_until("the hold", is_held).await?;
    }
    cluster.does(&add).await?;
    for advice in cluster.vm("moved").await?.held.split("clusterctl ").skip(1) {
        let command = format!("-y {}", advice.trim_end_matches(" && "));
        if command.contains("--scan") {
            let old_volume = ["-y", "cluster", "recover", "--scan", "vol-a"];
            let scanned = cluster.ctl(&old_volume).await?.out;
            ensure!(scanned.contains("these files are outdated"), "{scanned}");
        }
        cluster.does(&command).await?;
    }
    ensure!(cluster.vm("moved").await?.disks[0].path == current);
    let scan = "-y cluster recover --scan vol-a --only moved";
    cluster
        .refuses(scan, "a former file of the existing VM moved")
        .await?;
    cluster.does("vm set deleted --accept-disks").await?;
    cluster.wait_running("deleted").await.map(drop)
}
