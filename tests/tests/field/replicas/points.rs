//! A point returns with exactly the primary's disks, and outlasts its replica.

use anyhow::{Context, ensure};
use host_util::testing::wait_until;
use tests::cluster::{Setup, TestCluster};
use tests::pair::Pair;
use tests::pair::replicas::{Disks, Export, are_equal};

use super::{CREATE, random, sites, stopped_vm};

/// Fills every disk of the stopped VM `db` with new data.
async fn overwrite(cluster: &TestCluster) -> anyhow::Result<Disks> {
    let export = Export::open(cluster, "db").await?;
    let mut disks = export.read().await?;
    for (number, data) in disks.iter_mut().enumerate() {
        *data = random(data.len());
        export.write(number, 0, data).await?;
    }
    export.close().await?;
    cluster.does("vm stop db").await?;
    Ok(disks)
}

/// The test guest refuses to start on these disks, so they stay as they are.
async fn disks_of(cluster: &TestCluster, vm: &str) -> anyhow::Result<Disks> {
    let stop = format!("-y vm stop {vm} --force");
    cluster.does(&stop).await?;
    let export = Export::open(cluster, vm).await?;
    let disks = export.read().await?;
    export.close().await?;
    cluster.does(&stop).await?;
    Ok(disks)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_point_returns_with_the_disks_of_its_time() -> anyhow::Result<()> {
    let (pair, mut shift_s) = (sites(1).await?, 0);
    let [east, west] = &pair.0;
    let outcome = async {
        stopped_vm(east, "2MiB").await?;
        east.does(CREATE).await?;
        pair.next_point(1, "db", &mut shift_s).await?;
        west.does("replica set db --keep-every 30s").await?;
        let mut points = Vec::new();
        for change in [
            "--add-disk vol-a:20MiB",
            "--remove-disk 0",
            "--remove-disk 0 --add-disk vol-a:1MiB",
        ] {
            east.does(&format!("-y vm set db {change}")).await?;
            let disks = overwrite(east).await?;
            // A change of the disks may have started a pass before the writes.
            pair.next_point(1, "db", &mut shift_s).await?;
            points.push((pair.next_point(1, "db", &mut shift_s).await?, disks));
        }
        let (oldest, first) = &points[0];
        west.refuses("replica set db --keep 1", oldest).await?;
        west.does(&format!("--no-wait replica test db --point {oldest}"))
            .await?;
        wait_until("the copy", async || west.vm("db-test").await.map(Some)).await?;
        ensure!(disks_of(west, "db-test").await? == *first);
        west.does("-y replica test --end").await?;

        pair.cut();
        west.does(&format!(
            "-y --no-wait replica failover db --point {oldest}"
        ))
        .await?;
        ensure!(disks_of(west, "db").await? == *first);
        overwrite(west).await?;
        for (point, disks) in &points {
            let found = west.read_point("db", point).await?;
            let mut pairs = found.iter().zip(disks);
            ensure!(found.len() == disks.len() && pairs.all(|(one, other)| are_equal(one, other)));
            west.does(&format!("-y vm snapshot revert db {point}"))
                .await?;
            ensure!(disks_of(west, "db").await? == *disks, "{point}");
        }
        west.does("-y replica delete db").await?;
        for snapshot in west.vm("db").await?.snapshots {
            west.does(&format!("-y vm snapshot delete db {}", snapshot.name))
                .await?;
        }
        ensure!(disks_of(west, "db").await? == points.last().context("no point")?.1);
        Ok(())
    };
    let outcome = outcome.await;
    pair.finish(outcome)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_that_is_deleted_during_a_pass_stays_as_its_newest_point() -> anyhow::Result<()> {
    let setup = Setup {
        clocks: true,
        trash: true,
        ..Setup::nodes(1)
    };
    let (pair, mut shift_s) = (Pair::start(setup, "").await?, 0);
    let [east, west] = &pair.0;
    let outcome = async {
        stopped_vm(east, "4MiB").await?;
        overwrite(east).await?;
        east.does(CREATE).await?;
        pair.next_point(1, "db", &mut shift_s).await?;
        east.does("-y vm set db --remove-disk 0 --add-disk vol-a:2MiB")
            .await?;
        let newest = overwrite(east).await?;
        pair.next_point(1, "db", &mut shift_s).await?;
        pair.next_point(1, "db", &mut shift_s).await?;
        let oldest = west.replica("db").await?.points.remove(0).name;
        let before = west.read_point("db", &oldest).await?;
        west.arm("n1", "replica.after_write=hold")?;
        overwrite(east).await?;
        pair.shift_clocks(shift_s + 31)?;
        west.wait_held("n1", 1).await?;

        west.does("-y replica delete db").await?;
        west.arm("n1", "")?;
        west.does("-y vm delete db").await?;
        west.does("volume trash restore --vm db").await?;
        ensure!(disks_of(west, "db").await? == newest);
        west.does(&format!("-y vm snapshot revert db {oldest}"))
            .await?;
        ensure!(disks_of(west, "db").await? == before);
        Ok(())
    };
    let outcome = outcome.await;
    pair.finish(outcome)
}
