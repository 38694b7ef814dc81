//! No request shortens a file's time in the trash unless it says so, and a VM returns with its snapshots and rules.

use std::fs;

use anyhow::ensure;
use host_util::testing::wait_until;
use proto::admin::VmState;
use tests::cluster::{Setup, TestCluster, TestVm};
use tests::pair::Pair;

use super::{add_small_volume, free_bytes, start, trash};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_a_purge_frees_the_name_of_a_trashed_disk() -> anyhow::Result<()> {
    let cluster = start(Setup::default()).await?;
    cluster.create(&TestVm::small("db")).await?;
    cluster.stop("db").await?;
    cluster.does("-y vm delete db").await?;
    ensure!(cluster.create(&TestVm::small("db")).await.is_err());
    cluster
        .does("vm create db --self-check --disk vol-a:4MiB --no-start")
        .await?;
    cluster
        .does("volume trash restore --vm db --new-name old")
        .await?;
    cluster.does("-y vm delete db").await?;
    cluster.does("-y vm delete old --purge").await?;
    cluster.create(&TestVm::small("db")).await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_shorter_retention_spares_the_trash() -> anyhow::Result<()> {
    let cluster = start(Setup::default()).await?;
    cluster.create(&TestVm::small("db")).await?;
    cluster.stop("db").await?;
    cluster.does("-y vm delete db").await?;
    cluster.does("cluster set trash_retention_s=3").await?;
    let listed = trash(&cluster).await?;
    ensure!(
        listed.len() == 1 && listed[0].expires_in_s > 71 * 3_600,
        "{listed:?}"
    );
    cluster
        .refuses("cluster set trash_retention_s=0", "--purge")
        .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_deletion_on_a_full_volume_needs_purge() -> anyhow::Result<()> {
    if !tests::all_or_skip("field") {
        return Ok(());
    }
    let cluster = start(Setup::default()).await?;
    let (_small, folder) = add_small_volume(&cluster).await?;
    for name in ["db", "kept"] {
        let (volume, disk_bytes) = ("small".into(), 1 << 20);
        let vm = TestVm {
            volume,
            disk_bytes,
            ..TestVm::small(name)
        };
        cluster.create(&vm).await?;
        cluster.stop(name).await?;
    }
    let source = folder.with_file_name("base.raw");
    fs::write(&source, [1; 4_096])?;
    let import = format!(
        "image import {} --name base --volume small",
        source.display()
    );
    cluster.does(&import).await?;
    fs::write(
        folder.join(".filler"),
        vec![1; free_bytes(&folder)? - (1 << 18)],
    )?;
    cluster.does("-y vm delete kept --keep-disks").await?;

    let deletions = [
        "image delete base",
        "vm delete db",
        "volume delete-file small kept.raw",
    ];
    for deletion in deletions {
        cluster
            .refuses(&format!("-y {deletion}"), "small is almost full")
            .await?;
    }
    for deletion in deletions {
        cluster.does(&format!("-y {deletion} --purge")).await?;
    }
    ensure!(trash(&cluster).await?.is_empty());
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn snapshots_return_with_their_vm() -> anyhow::Result<()> {
    let cluster = start(Setup::default()).await?;
    cluster.create(&TestVm::small("db")).await?;
    cluster.stop("db").await?;
    let file = cluster.local.nfs_root().join("db.raw");
    let before = fs::read(&file)?;
    cluster.does("vm snapshot create db before").await?;
    cluster.start_vm("db").await?;
    let is_written = async || Ok((fs::read(&file)? != before).then_some(()));
    wait_until("a write", is_written).await?;
    cluster.stop("db").await?;
    let deleted = cluster.does("-y vm delete db").await?;
    ensure!(deleted.contains("disks and snapshots stay"), "{deleted}");

    cluster.does("volume trash restore --vm db").await?;
    ensure!(trash(&cluster).await?.is_empty());
    cluster.does("-y vm snapshot revert db before").await?;
    // An export carries out the revert, and starts no guest.
    cluster.does("vm export db --run true").await?;
    ensure!(fs::read(&file)? == before);
    cluster.start_vm("db").await.map(drop)
}

async fn members(cluster: &TestCluster) -> anyhow::Result<Vec<String>> {
    let listed = cluster.does("-o json rule list").await?;
    let rules: Vec<proto::admin::Rule> = serde_json::from_str(&listed)?;
    Ok(rules.into_iter().flat_map(|rule| rule.vms).collect())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rule_binds_a_vm_that_returns() -> anyhow::Result<()> {
    let setup = Setup {
        trash: true,
        ..Setup::default()
    };
    let pair = Pair::start(setup, "").await?;
    let east = &pair.0[0];
    east.create(&TestVm::small("sql")).await?;
    east.stop("sql").await?;
    east.does("rule set licensed possible-owners --vm sql --node n1")
        .await?;
    east.does("-y vm delete sql").await?;
    ensure!(members(east).await? == ["sql (absent)"]);
    east.does("-y rule update licensed --node n1").await?;
    east.does("volume trash restore --vm sql").await?;
    ensure!(members(east).await? == ["sql"]);

    for (from, member) in [(0, "sql (absent)"), (1, "sql")] {
        pair.send(from, "sql", "--with-storage").await?;
        pair.owner("sql", VmState::Stopped).await?;
        ensure!(members(east).await? == [member]);
    }
    Ok(())
}
