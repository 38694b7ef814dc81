//! A replica that differs from its primary is found, marked and repaired.

use std::os::unix::fs::FileExt;

use anyhow::{Context, ensure};
use tests::cluster::TestCluster;
use tests::pair::Pair;
use tests::pair::replicas::{Export, are_equal};

use super::{CREATE, random, sites, stopped_vm};
use crate::{alert, alert_ends, alerts};

const BLOCK_BYTES: usize = 64 << 10;
const DISK_BYTES: usize = 8 << 20;
const ALERT: &str = "replica-mismatch";

/// Replicates a disk full of data, and returns its export and its contents.
async fn replicated(pair: &Pair, create: &str) -> anyhow::Result<(Export, Vec<u8>)> {
    let east = &pair.0[0];
    stopped_vm(east, "8MiB").await?;
    let (export, data) = (Export::open(east, "db").await?, random(DISK_BYTES));
    export.write(0, 0, &data).await?;
    east.does(create).await?;
    for site in &pair.0 {
        site.replica_when("db", "the first point", |it| {
            it.state == "current" && it.confirmed
        })
        .await?;
    }
    Ok((export, data))
}

/// Overwrites a few bytes of the disk's last block. Failing storage keeps the file's time, and another program does not.
async fn damage(site: &TestCluster, keeps_time: bool) -> anyhow::Result<()> {
    let path = site
        .local
        .nfs_root()
        .join(&site.vm("db").await?.disks[0].path);
    let file = std::fs::File::options().write(true).open(path)?;
    let modified = file.metadata()?.modified()?;
    file.write_all_at(b"damaged on the storage", (DISK_BYTES - 512) as u64)?;
    if keeps_time {
        file.set_modified(modified)?;
    }
    Ok(())
}

/// Checks that only the newest point is not suspect, and that it has `data`.
async fn check_repair(west: &TestCluster, data: &[u8]) -> anyhow::Result<()> {
    let is_repaired = |it: &proto::admin::ReplicaView| it.mismatch_at_ms > 0 && !it.repairing;
    let points = west
        .replica_when("db", "the repair", is_repaired)
        .await?
        .points;
    let newest = points.last().context("no point")?;
    ensure!(points[0].suspect && !newest.suspect, "{points:?}");
    ensure!(are_equal(
        &west.read_point("db", &newest.name).await?[0],
        data
    ));
    alert(west, ALERT).await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn verify_finds_a_damaged_block_among_a_busy_guests_writes() -> anyhow::Result<()> {
    let pair = sites(1).await?;
    let [east, west] = &pair.0;
    let outcome = async {
        let (export, mut data) = replicated(&pair, "replica create db --to-cluster west").await?;
        ensure!(west.does("replica list").await?.contains("never"));
        // These are enough for the tracker to mark the whole disk ahead.
        for block in 0..64 {
            let at = block * BLOCK_BYTES;
            data[at..at + BLOCK_BYTES].copy_from_slice(&random(BLOCK_BYTES));
            export
                .write(0, at as u64, &data[at..at + BLOCK_BYTES])
                .await?;
        }
        damage(west, true).await?;
        let said = west.ctl(&["replica", "verify", "db"]).await?.ended(1)?.out;
        ensure!(said.contains("a newer point has repaired that"), "{said}");
        check_repair(west, &data).await?;
        alert(east, ALERT).await?;
        let first = west.replica("db").await?.points.remove(0).name;
        for line in [
            "replica show db".to_owned(),
            "vm snapshot list db".to_owned(),
            format!("replica failover db --point {first} --dry-run"),
        ] {
            ensure!(west.does(&line).await?.contains("suspect"), "{line}");
        }

        east.replica_when("db", "the repair", |it| !it.repairing)
            .await?;
        let is_verified = std::cell::Cell::new(false);
        let verify = async {
            let said = east.does("replica verify db").await;
            is_verified.set(true);
            said
        };
        let write = async {
            let mut offsets = (0..DISK_BYTES as u64).step_by(BLOCK_BYTES).cycle();
            while let Some(offset) = offsets.next().filter(|_| !is_verified.get()) {
                export.write(0, offset, &random(512)).await?;
            }
            anyhow::Ok(())
        };
        let (said, ()) = tokio::try_join!(verify, write)?;
        ensure!(said.contains("matches its copy in west"), "{said}");
        alert_ends(east, ALERT).await?;
        alert_ends(west, ALERT).await
    };
    let outcome = outcome.await;
    pair.finish(outcome)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stopped_vm_is_verified_without_a_request() -> anyhow::Result<()> {
    let pair = sites(1).await?;
    let [east, west] = &pair.0;
    let outcome = async {
        let create = "replica create db --to-cluster west --every 1d --verify-every 1m";
        let (export, data) = replicated(&pair, create).await?;
        export.close().await?;
        pair.shift_clocks(60)?;
        let verified = east
            .replica_when("db", "a round", |it| it.verified_at_ms > 0)
            .await?;
        ensure!(verified.mismatch_at_ms == 0, "{verified:?}");
        damage(west, true).await?;
        pair.shift_clocks(120)?;
        check_repair(west, &data).await
    };
    let outcome = outcome.await;
    pair.finish(outcome)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_next_pass_repairs_another_programs_write() -> anyhow::Result<()> {
    let (pair, mut shift_s) = (sites(1).await?, 0);
    let west = &pair.0[1];
    let outcome = async {
        let (export, mut data) = replicated(&pair, CREATE).await?;
        data[..512].fill(1);
        export.write(0, 0, &data[..512]).await?;
        pair.next_point(1, "db", &mut shift_s).await?;
        ensure!(alerts(west, ALERT).await?.is_empty());
        damage(west, false).await?;
        let point = pair.next_point(1, "db", &mut shift_s).await?;
        ensure!(are_equal(&west.read_point("db", &point).await?[0], &data));
        check_repair(west, &data).await
    };
    let outcome = outcome.await;
    pair.finish(outcome)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn commands_name_what_they_cannot_do_at_the_other_site() -> anyhow::Result<()> {
    let mut pair = sites(1).await?;
    let outcome = async {
        let (export, _) = replicated(&pair, "replica create db --to-cluster west").await?;
        export.close().await?;
        let [east, west] = &mut pair.0;
        west.refuses("replica set db --space 500", "give a unit")
            .await?;
        west.local.kill_node(0);
        east.refuses("--timeout 20s replica verify db", "west")
            .await?;
        east.does("vm stop db").await?;
        let said = east.does("-y vm delete db --purge").await?;
        ensure!(said.contains("its replica in west stays"), "{said}");
        Ok(())
    };
    let outcome = outcome.await;
    pair.finish(outcome)
}
