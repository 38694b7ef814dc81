//! Scans, and restores from backups that lack the replica or the end of a merge.

use std::path::PathBuf;

use anyhow::{Context, ensure};
use host_util::testing::wait_until;
use tests::cluster::{Setup, TestCluster};
use tests::pair::replicas::{Export, are_equal};

use super::{CREATE, guest, random, sites, stopped_vm};
use crate::recovery::restore;

async fn back_up(cluster: &TestCluster) -> anyhow::Result<String> {
    let path = cluster.local.plan.folder.join("cluster.backup");
    let path = path.display().to_string();
    cluster
        .does(&format!("cluster backup create --to {path}"))
        .await?;
    Ok(path)
}

/// Waits until the only VM's stored definition satisfies a condition, and returns its path.
async fn definition_when(
    cluster: &TestCluster,
    holds: impl Fn(&str) -> bool,
) -> anyhow::Result<PathBuf> {
    let look = async || {
        let files = std::fs::read_dir(cluster.local.nfs_root().join(".baton-vms"))?;
        let mut paths = files.flatten().map(|it| it.path());
        Ok(paths.find(|path| {
            path.extension().is_some_and(|it| it == "json")
                && std::fs::read_to_string(path).is_ok_and(|text| holds(&text))
        }))
    };
    wait_until("the stored definition", look).await
}

async fn write(cluster: &TestCluster, offset: usize, data: &[u8]) -> anyhow::Result<()> {
    let export = Export::open(cluster, "db").await?;
    export.write(0, offset as u64, data).await?;
    ensure!(export.close().await?);
    cluster.does("vm stop db").await.map(drop)
}

/// The receiver loses its hosts while it writes a pass, and its backup lacks the replica.
async fn scan_during_a_pass(has_role: bool) -> anyhow::Result<()> {
    let (mut pair, mut shift_s) = (sites(1).await?, 0);
    let outcome = async {
        let backup = back_up(&pair.0[1]).await?;
        stopped_vm(&pair.0[0], "16MiB").await?;
        let old = random(16 << 20);
        write(&pair.0[0], 0, &old).await?;
        pair.0[0].does(CREATE).await?;
        let point = pair.next_point(1, "db", &mut shift_s).await?;
        write(&pair.0[0], 0, &random(16 << 20)).await?;
        pair.0[1].arm("n1", "replica.after_write=hold")?;
        pair.shift_clocks(shift_s + 31)?;
        let [east, west] = &mut pair.0;
        west.wait_held("n1", 1).await?;
        let definition = definition_when(west, |it| it.contains(&point)).await?;
        east.local.kill_node(0);
        west.local.kill_node(0);
        if !has_role {
            let mut stored: serde_json::Value =
                serde_json::from_slice(&std::fs::read(&definition)?)?;
            let fields = stored.as_object_mut().context("no object")?;
            fields.remove("role").context("no role")?;
            std::fs::write(&definition, stored.to_string())?;
        }

        restore(west, &backup).await?;
        let said = west.does("-y cluster recover --scan vol-a").await?;
        if has_role {
            ensure!(said.contains("the replica of a VM in east"), "{said}");
            west.refuses("vm start db", "is the replica").await?;
            wait_until("the role", async || {
                west.does("replica failover db --dry-run").await.map(Some)
            })
            .await?;
            west.does("-y replica delete db").await?;
        } else {
            ensure!(said.contains("which is held"), "{said}");
            west.refuses("vm start db", "no other cluster runs it")
                .await?;
            west.does("vm set db --accept-disks").await?;
        }
        let found = Export::open(west, "db").await?.read().await?;
        ensure!(are_equal(&found[0], &old), "the disk is not the point's");
        Ok(())
    };
    let outcome = outcome.await;
    pair.finish(outcome)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_scanned_replica_has_the_contents_of_its_point() -> anyhow::Result<()> {
    scan_during_a_pass(true).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_scanned_replica_without_a_stored_role_is_held() -> anyhow::Result<()> {
    scan_during_a_pass(false).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_from_before_the_replica_starts_no_second_copy() -> anyhow::Result<()> {
    let (mut pair, mut shift_s) = (sites(1).await?, 0);
    let outcome = async {
        pair.0[0].create(&guest("db")).await?;
        let backup = back_up(&pair.0[0]).await?;
        pair.0[0].does(CREATE).await?;
        pair.next_point(1, "db", &mut shift_s).await?;
        let [east, west] = &mut pair.0;
        definition_when(east, |it| it.contains("is_first_site")).await?;
        east.local.kill_node(0);
        west.does("-y replica failover db").await?;

        restore(east, &backup).await?;
        east.replica_when("db", "the new role", |it| {
            it.role == "replica" && it.confirmed
        })
        .await?;
        let events = east.events().await?;
        let starts = events.iter().filter(|it| it.kind == "vm.placed");
        ensure!(starts.count() == 1, "{events:?}");
        pair.next_point(0, "db", &mut shift_s).await?;
        let [east, west] = &pair.0;
        ensure!(east.replica("db").await?.points[0].kind == "unreplicated");
        let flushed = west.wait_progress("db").await?.flushed;
        west.does("-y replica switch db").await?;
        east.wait_running("db").await?;
        ensure!(east.wait_progress("db").await?.found_at_boot >= flushed);
        Ok(())
    };
    let outcome = outcome.await;
    pair.finish(outcome)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_resumes_a_merge_that_has_shortened_its_source() -> anyhow::Result<()> {
    const HALF: usize = 2 << 20;
    let mut cluster = TestCluster::start(Setup::default()).await?;
    stopped_vm(&cluster, "4MiB").await?;
    let first = random(2 * HALF);
    write(&cluster, 0, &first).await?;
    // The older snapshot gets the second half itself, as if the merge had copied it.
    cluster.does("vm snapshot create db older").await?;
    write(&cluster, HALF, &random(HALF)).await?;
    let snapshot_files = |cluster: &TestCluster| {
        let files = std::fs::read_dir(cluster.local.nfs_root())?.flatten();
        let paths = files.map(|it| it.path());
        let paths = paths.filter(|path| path.extension().is_some_and(|it| it == "snap"));
        anyhow::Ok(paths.collect::<Vec<_>>())
    };
    let older = snapshot_files(&cluster)?;
    cluster.does("vm snapshot create db newer").await?;
    write(&cluster, 0, &random(2 * HALF)).await?;
    let backup = back_up(&cluster).await?;
    let is_current = |text: &str| text.contains("newer") && !text.contains(r#""made": false"#);
    definition_when(&cluster, is_current).await?;
    cluster.local.kill_node(0);
    let mut files = snapshot_files(&cluster)?.into_iter();
    let source = files.find(|it| !older.contains(it)).context("no file")?;
    let source = std::fs::OpenOptions::new().write(true).open(source)?;
    source.set_len(source.metadata()?.len() - HALF as u64)?;

    restore(&mut cluster, &backup).await?;
    let is_merged = async || Ok((snapshot_files(&cluster)? == older).then_some(()));
    wait_until("the merge", is_merged).await?;
    ensure!(are_equal(
        &cluster.read_point("db", "older").await?[0],
        &first
    ));
    let events = cluster.events().await?;
    let mut lost = events.iter().filter(|it| it.kind == "vm.snapshots-lost");
    ensure!(lost.any(|it| it.detail.ends_with(": newer")), "{events:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_merged_file_stays_while_the_stored_definition_needs_it() -> anyhow::Result<()> {
    let mut cluster = TestCluster::start(Setup::default()).await?;
    stopped_vm(&cluster, "1MiB").await?;
    let first = random(1 << 20);
    write(&cluster, 0, &first).await?;
    for snapshot in ["older", "newer"] {
        let create = format!("vm snapshot create db {snapshot}");
        cluster.does(&create).await?;
        write(&cluster, 0, &random(1 << 20)).await?;
    }
    let backup = back_up(&cluster).await?;
    let is_current = |text: &str| text.contains("newer") && !text.contains(r#""made": false"#);
    definition_when(&cluster, is_current).await?;
    cluster.arm("n1", "definition.before_write=error")?;
    let delete = "-y --no-wait vm snapshot delete db newer";
    cluster.does(delete).await?;
    let log = cluster.local.nodes[0].folder.join("clusterd.log");
    let is_tried = async || {
        let text = std::fs::read_to_string(&log)?;
        Ok(text.contains("an unused file").then_some(()))
    };
    wait_until("the attempt to delete the file", is_tried).await?;
    cluster.local.kill_node(0);
    cluster.arm("n1", "")?;

    restore(&mut cluster, &backup).await?;
    let is_back = async || Ok(cluster.read_point("db", "older").await.ok());
    let disks = wait_until("the older snapshot", is_back).await?;
    ensure!(are_equal(&disks[0], &first));
    Ok(())
}
