//! Replicas in a paired cluster, with running guests. `lifecycle --replicas` compares their bytes under random faults.

mod lost_logs;
mod points;
mod verification;

use anyhow::{Context, ensure};
use host_util::testing::wait_until;
use proto::admin::VmState;
use rand::Rng;
use tests::cluster::{Setup, TestCluster, TestVm};
use tests::pair::Pair;
use tests::pair::replicas::{Export, are_equal};

use super::{alert, alert_ends, recovery};

const CREATE: &str = "replica create db --to-cluster west --every 30s";

async fn sites(nodes: u8) -> anyhow::Result<Pair> {
    let setup = Setup {
        relay: true,
        clocks: true,
        ..Setup::nodes(nodes)
    };
    Pair::start(setup, "").await
}

fn guest(name: &str) -> TestVm {
    TestVm {
        memory_mib: 32,
        working_set_mib: 4,
        dirty_mib_s: 1,
        disk_bytes: 4 << 20,
        ..TestVm::small(name)
    }
}

async fn stopped_vm(cluster: &TestCluster, size: &str) -> anyhow::Result<()> {
    let create = format!(
        "vm create db --self-check --memory 32MiB --working-set 1MiB --disk vol-a:{size} --no-start"
    );
    cluster.does(&create).await.map(drop)
}

fn random(bytes: usize) -> Vec<u8> {
    let mut data = vec![0; bytes];
    rand::rng().fill_bytes(&mut data);
    data
}

async fn wait_stopped(cluster: &TestCluster, vm: &str) -> anyhow::Result<()> {
    let look = async || Ok((cluster.vm(vm).await?.state() == VmState::Stopped).then_some(()));
    wait_until("the stop", look).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_guest_is_replicated_tested_failed_over_and_brought_back() -> anyhow::Result<()> {
    let (pair, mut shift_s) = (sites(1).await?, 0);
    let [east, west] = &pair.0;
    let outcome = async {
        east.create(&guest("db")).await?;
        let plan = east.does(&format!("{CREATE} --dry-run")).await?;
        ensure!(plan.contains("volume vol-a → vol-a"), "{plan}");
        east.does(CREATE).await?;
        pair.next_point(1, "db", &mut shift_s).await?;
        pair.next_point(1, "db", &mut shift_s).await?;
        let events = [east.events().await?.len(), west.events().await?.len()];
        let flushed = east.wait_progress("db").await?.flushed;
        pair.next_point(1, "db", &mut shift_s).await?;
        pair.next_point(1, "db", &mut shift_s).await?;
        ensure!(
            [east.events().await?.len(), west.events().await?.len()] == events,
            "{:?}",
            west.events().await?
        );
        ensure!(east.vm("db").await?.snapshots.is_empty());
        west.refuses("vm start db", "is the replica of a VM in east")
            .await?;
        ensure!(west.does("vm list").await?.contains("stopped,replica"));
        east.refuses("-y replica failover db", "already has the primary")
            .await?;
        west.refuses("-y replica switch db", "replica failover db")
            .await?;
        east.refuses("remote remove west", "no longer replicated")
            .await?;
        let said = east.does("replica set db --keep 30").await?;
        ensure!(said.contains("west sets its own retention"), "{said}");
        east.refuses(
            "migrate db --to-cluster west --with-storage",
            "replica switch db",
        )
        .await?;

        west.does("vm create db-test --self-check --no-start")
            .await?;
        west.refuses("replica test db", "vm rename db-test NEW")
            .await?;
        west.does("vm rename db-test new").await?;
        west.does("-y vm delete new").await?;
        west.does("replica test db").await?;
        west.refuses("replica test db", "replica test db --end")
            .await?;
        // The test guest's blocks name its VM, so only `lifecycle` can check a clone's data.
        west.wait_running("db-test").await?;
        west.does("-y replica test other --end").await?;
        west.wait_running("db-test").await?;
        west.does("-y replica test db --end").await?;

        pair.cut();
        let said = west.does("-y replica failover db").await?;
        ensure!(said.contains("whose data is"), "{said}");
        ensure!(west.wait_progress("db").await?.found_at_boot >= flushed);
        east.wait_progress("db").await?;
        pair.heal();
        wait_stopped(east, "db").await?;
        pair.next_point(0, "db", &mut shift_s).await?;
        ensure!(east.replica("db").await?.points[0].kind == "unreplicated");

        let flushed = west.wait_progress("db").await?.flushed;
        west.does("-y replica switch db").await?;
        east.wait_running("db").await?;
        ensure!(east.wait_progress("db").await?.found_at_boot >= flushed);
        pair.next_point(1, "db", &mut shift_s).await?;

        east.does("-y replica delete db").await?;
        west.replica_when("db", "the news", |it| {
            it.problem.contains("east no longer has")
        })
        .await?;
        east.refuses(CREATE, "replica delete db").await?;
        west.does("-y replica delete db").await?;
        west.does("-y vm delete db --purge").await?;
        for snapshot in east.vm("db").await?.snapshots {
            east.does(&format!("-y vm snapshot delete db {}", snapshot.name))
                .await?;
        }
        pair.has_files([1, 0]).await
    };
    let outcome = outcome.await;
    pair.finish(outcome)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_site_that_regains_power_asks_before_it_starts() -> anyhow::Result<()> {
    let (mut pair, mut shift_s) = (sites(1).await?, 0);
    let outcome = async {
        pair.0[0].create(&guest("db")).await?;
        pair.0[0].does(CREATE).await?;
        pair.next_point(1, "db", &mut shift_s).await?;
        let [east, west] = &mut pair.0;
        east.local.kill_node(0);
        west.does("-y replica failover db").await?;
        east.local.start_node(0)?;
        east.replica_when("db", "the new role", |it| {
            it.role == "replica" && it.confirmed
        })
        .await?;
        let events = east.events().await?;
        ensure!(
            events.iter().filter(|it| it.kind == "vm.placed").count() == 1,
            "{events:?}"
        );
        pair.next_point(0, "db", &mut shift_s).await.map(drop)
    };
    let outcome = outcome.await;
    pair.finish(outcome)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replication_continues_through_changes_of_a_running_vm() -> anyhow::Result<()> {
    let (pair, mut shift_s) = (sites(2).await?, 0);
    let [east, west] = &pair.0;
    let outcome = async {
        let folder = east.local.plan.folder.join("second");
        std::fs::create_dir(&folder)?;
        east.does(&format!(
            "volume add second dir:{} --nodes n1",
            folder.display()
        ))
        .await?;
        east.create_on(&guest("db"), Some("n1")).await?;
        east.does(CREATE).await?;
        for change in [
            "migrate db --to n2",
            "vm snapshot create db kept",
            "vm backup db --to-volume vol-a",
            "migrate db --to n1",
            "vm move-storage db --to-volume second",
            "-y vm snapshot delete db kept",
        ] {
            // The change meets a pass.
            shift_s += 31;
            pair.shift_clocks(shift_s)?;
            east.does(change).await?;
            pair.next_point(1, "db", &mut shift_s)
                .await
                .context(change)?;
        }
        let flushed = east.wait_progress("db").await?.flushed;
        east.does("-y replica switch db").await?;
        west.wait_running("db").await?;
        ensure!(west.wait_progress("db").await?.found_at_boot >= flushed);
        // The way back leads to a directory.
        pair.next_point(0, "db", &mut shift_s).await?;
        west.does("-y replica switch db").await?;
        east.wait_running("db").await?;
        east.wait_progress("db").await?;
        // The test guest cannot boot again from a disk of another size.
        east.does("vm resize db 8MiB").await?;
        pair.next_point(1, "db", &mut shift_s).await?;
        pair.next_point(1, "db", &mut shift_s).await?;
        ensure!(west.vm("db").await?.disks[0].size_bytes == 8 << 20);
        east.no_loss("db")
    };
    let outcome = outcome.await;
    pair.finish(outcome)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_absent_link_releases_the_guest_and_the_transfer_resumes() -> anyhow::Result<()> {
    let (mut pair, mut shift_s) = (sites(1).await?, 0);
    let outcome = async {
        stopped_vm(&pair.0[0], "16MiB").await?;
        let (export, mut data) = (Export::open(&pair.0[0], "db").await?, random(16 << 20));
        export.write(0, 0, &data).await?;
        pair.0[0]
            .does(&format!("{CREATE} --bandwidth 512KiB/s"))
            .await?;
        let reached = pair.0[1]
            .replica_when("db", "a checkpoint", |it| it.done_permille > 0)
            .await?;
        ensure!(reached.points.is_empty());
        pair.0[1]
            .refuses("-y replica failover db", "no recovery point yet")
            .await?;
        pair.cut();
        pair.0[1].local.kill_node(0);
        pair.0[1].local.start_node(0)?;
        let [east, west] = &pair.0;
        east.replica_when("db", "the reason", |it| {
            it.problem.contains("cannot reach west")
        })
        .await?;
        alert(east, "replica-overdue").await?;
        // The disk and the tracker are left.
        pair.has_files([2, 1]).await?;
        data[..1 << 20].copy_from_slice(&random(1 << 20));
        export.write(0, 0, &data[..1 << 20]).await?;
        pair.heal();
        east.replica_when("db", "the resumption", |it| it.problem.is_empty())
            .await?;
        let resumed = west.replica("db").await?;
        ensure!(
            resumed.done_permille >= reached.done_permille,
            "{resumed:?}"
        );
        east.does("replica set db --bandwidth off").await?;
        let point = pair.next_point(1, "db", &mut shift_s).await?;
        ensure!(are_equal(&west.read_point("db", &point).await?[0], &data));
        alert_ends(east, "replica-overdue").await
    };
    let outcome = outcome.await;
    pair.finish(outcome)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_receiver_keeps_its_points_and_cancels_a_switch() -> anyhow::Result<()> {
    let (pair, mut shift_s) = (sites(1).await?, 0);
    let [east, west] = &pair.0;
    let outcome = async {
        stopped_vm(east, "32MiB").await?;
        let (export, first) = (Export::open(east, "db").await?, random(32 << 20));
        export.write(0, 0, &first).await?;
        east.does(CREATE).await?;
        let point = pair.next_point(1, "db", &mut shift_s).await?;
        west.does("replica set db --space 1MiB").await?;
        let second = random(32 << 20);
        export.write(0, 0, &second).await?;
        export.close().await?;
        east.refuses("-y replica switch db", "replica set db --space")
            .await?;
        west.replica_when("db", "the reason", |it| {
            it.problem.starts_with("east last reported")
        })
        .await?;
        ensure!(are_equal(&west.read_point("db", &point).await?[0], &first));
        west.does("replica set db --space off").await?;
        let next = pair.next_point(1, "db", &mut shift_s).await?;
        ensure!(are_equal(&west.read_point("db", &next).await?[0], &second));
        Ok(())
    };
    let outcome = outcome.await;
    pair.finish(outcome)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restored_receiver_finds_its_points_and_fails_over_alone() -> anyhow::Result<()> {
    let (mut pair, mut shift_s) = (sites(1).await?, 0);
    let outcome = async {
        let folder = tempfile::tempdir()?;
        let backup = folder.path().join("west.backup").display().to_string();
        pair.0[0].create(&guest("db")).await?;
        pair.0[0].does(CREATE).await?;
        pair.next_point(1, "db", &mut shift_s).await?;
        pair.0[1]
            .does(&format!("cluster backup create --to {backup}"))
            .await?;
        let flushed = pair.0[0].wait_progress("db").await?.flushed;
        let point = pair.next_point(1, "db", &mut shift_s).await?;
        let [east, west] = &mut pair.0;
        east.local.kill_node(0);
        let names = west
            .replica("db")
            .await?
            .points
            .into_iter()
            .map(|it| it.name)
            .collect::<Vec<_>>();
        let is_stored = async || {
            let definitions = std::fs::read_dir(west.local.nfs_root().join(".baton-vms"))?;
            let mut texts = definitions
                .flatten()
                // A temporary file has not replaced the definition yet.
                .filter(|it| it.path().extension().is_some_and(|it| it == "json"))
                .filter_map(|it| std::fs::read_to_string(it.path()).ok());
            Ok(texts
                .any(|text| names.iter().all(|name| text.contains(name)))
                .then_some(()))
        };
        wait_until("the stored definition", is_stored).await?;
        recovery::restore(west, &backup).await?;
        west.replica_when("db", "the points", |it| {
            it.points.iter().any(|it| it.name == point)
        })
        .await?;
        wait_until("the role", async || {
            west.does("replica failover db --dry-run").await.map(Some)
        })
        .await?;
        west.does("-y replica failover db").await?;
        ensure!(west.wait_progress("db").await?.found_at_boot >= flushed);

        // The same backup does not turn the VM into a replica again.
        recovery::restore(west, &backup).await?;
        west.replica_when("db", "the stored role", |it| it.role == "primary")
            .await?;
        west.start_vm("db").await.map(drop)
    };
    let outcome = outcome.await;
    pair.finish(outcome)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tagged_vms_switch_together_in_start_order() -> anyhow::Result<()> {
    let (pair, mut shift_s) = (sites(1).await?, 0);
    let [east, west] = &pair.0;
    let outcome = async {
        for (name, order) in [("web", 2), ("db", 1)] {
            east.create(&guest(name)).await?;
            east.does(&format!(
                "vm set {name} --add-tag prod --start-order {order}"
            ))
            .await?;
        }
        west.does("vm create web --self-check --no-start").await?;
        let create = "replica create --tag prod --to-cluster west --every 30s";
        east.refuses(create, "nothing was changed").await?;
        east.refuses("replica create db --to-cluster west --every 5s", "30")
            .await?;
        east.refuses(
            "replica create db --to-cluster west --to-volume other",
            "does not allow volume",
        )
        .await?;
        west.does("-y vm delete web").await?;
        east.does(create).await?;
        for vm in ["db", "web"] {
            pair.next_point(1, vm, &mut shift_s).await?;
        }
        east.does("-y replica switch --tag prod").await?;
        west.wait_running("web").await?;
        for (site, kind, order) in [
            (east, "vm.stop-asked", ["web", "db"]),
            (west, "vm.placed", ["db", "web"]),
        ] {
            let events = site.events().await?;
            let details: Vec<_> = events
                .iter()
                .filter(|it| it.kind == kind)
                .map(|it| &it.detail)
                .collect();
            ensure!(
                details.len() == 2 && details.iter().zip(order).all(|(it, vm)| it.contains(vm)),
                "{details:?}"
            );
        }
        Ok(())
    };
    let outcome = outcome.await;
    pair.finish(outcome)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_daemon_that_dies_before_it_records_a_step_repeats_it() -> anyhow::Result<()> {
    let (mut pair, mut shift_s) = (sites(1).await?, 0);
    let outcome = async {
        stopped_vm(&pair.0[0], "4MiB").await?;
        pair.0[0].does(CREATE).await?;
        pair.next_point(1, "db", &mut shift_s).await?;
        let mut holds = [0, 0];
        let mut crash = async |site: &mut TestCluster, at: usize| {
            holds[at] += 1;
            site.wait_held("n1", holds[at]).await?;
            site.local.kill_clusterd(0);
            site.arm("n1", "")?;
            site.local.start_node(0)?;
            site.local.connect_socket(0).await?;
            anyhow::Ok(())
        };
        let mut data = Vec::new();
        for (at, step) in [(1, "after_write"), (0, "before_sent")] {
            data = random(4 << 20);
            let export = Export::open(&pair.0[0], "db").await?;
            export.write(0, 0, &data).await?;
            export.close().await?;
            pair.0[0].does("vm stop db").await?;
            pair.0[at].arm("n1", &format!("replica.{step}=hold"))?;
            shift_s += 31;
            pair.shift_clocks(shift_s)?;
            crash(&mut pair.0[at], at).await?;
            let point = pair.next_point(1, "db", &mut shift_s).await?;
            let found = pair.0[1].read_point("db", &point).await?;
            ensure!(are_equal(&found[0], &data), "{step}");
        }
        pair.0[0].arm("n1", "replica.after_role=hold")?;
        let _switch = pair.0[0].ctl_open(&["-y", "replica", "switch", "db"])?;
        crash(&mut pair.0[0], 0).await?;
        pair.0[1]
            .replica_when("db", "the handover", |it| it.role == "primary")
            .await?;
        let point = pair.next_point(0, "db", &mut shift_s).await?;
        let found = pair.0[0].read_point("db", &point).await?;
        ensure!(are_equal(&found[0], &data));
        Ok(())
    };
    let outcome = outcome.await;
    pair.finish(outcome)
}

/// Replicates to a new volume, fails over to an older point there, and switches back.
pub(super) async fn round_trip_on(volume: &str) -> anyhow::Result<()> {
    let (pair, mut shift_s) = (sites(1).await?, 0);
    let [east, west] = &pair.0;
    let outcome = async {
        west.does(&format!("volume add store {volume}")).await?;
        west.does("remote set east --volume store").await?;
        east.create(&guest("db")).await?;
        east.does(&format!("{CREATE} --to-volume store")).await?;
        pair.next_point(1, "db", &mut shift_s).await?;
        west.does("replica set db --keep-every 30s").await?;
        let flushed = east.wait_progress("db").await?.flushed;
        pair.next_point(1, "db", &mut shift_s).await?;
        let older = pair.next_point(1, "db", &mut shift_s).await?;
        let data = west.read_point("db", &older).await?;
        for _ in 0..2 {
            east.wait_progress("db").await?;
            pair.next_point(1, "db", &mut shift_s).await?;
        }
        let later = west.read_point("db", &older).await?;
        ensure!(are_equal(&later[0], &data[0]));
        west.does(&format!("-y replica failover db --point {older}"))
            .await?;
        let guest = west.wait_progress("db").await?;
        ensure!(guest.found_at_boot >= flushed, "{guest:?}");
        pair.next_point(0, "db", &mut shift_s).await?;
        west.does("-y replica switch db").await?;
        east.wait_running("db").await?;
        ensure!(east.wait_progress("db").await?.found_at_boot >= guest.flushed);
        pair.next_point(1, "db", &mut shift_s).await.map(drop)
    };
    let outcome = outcome.await;
    pair.finish(outcome)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lun_holds_a_replica() -> anyhow::Result<()> {
    let lun = tempfile::NamedTempFile::new()?;
    lun.as_file().set_len(2 << 30)?;
    round_trip_on(&format!("lun:{} --nodes n1", lun.path().display())).await
}
