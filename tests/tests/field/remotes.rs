//! Moves between paired clusters.

use anyhow::{Context, ensure};
use host_util::testing::wait_until;
use proto::admin::VmState;
use tests::cluster::{Setup, TestCluster, TestVm};
use tests::pair::failures::{self, FAULTS, Fault, STEPS, Side};
use tests::pair::{Pair, SHARED};

use super::{alert, alert_ends, recovery};

pub(super) async fn standalone_hosts() -> anyhow::Result<Pair> {
    let setup = Setup {
        relay: true,
        ..Setup::default()
    };
    Pair::start(setup, "").await
}

fn tiny(name: &str) -> TestVm {
    TestVm {
        memory_mib: 32,
        working_set_mib: 4,
        dirty_mib_s: 1,
        disk_bytes: 4 << 20,
        ..TestVm::small(name)
    }
}

async fn uuid(cluster: &TestCluster, vm: &str) -> anyhow::Result<String> {
    cluster
        .vm(vm)
        .await?
        .spec
        .and_then(|spec| spec.uuid)
        .context("a UUID")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn vm_moves_with_its_disks_and_snapshots() -> anyhow::Result<()> {
    let pair = standalone_hosts().await?;
    let [east, west] = &pair.0;
    let outcome = async {
        east.create(&tiny("web")).await?;
        east.does("vm snapshot create web first").await?;
        let (identity, before) = (uuid(east, "web").await?, east.wait_progress("web").await?);
        east.refuses("migrate web --to-cluster west", "--with-storage")
            .await?;
        let plan = east
            .does("migrate web --to-cluster west --with-storage --check")
            .await?;
        ensure!(plan.contains("volume vol-a → vol-a (copied)"), "{plan}");
        pair.has_files([2, 0]).await?;

        let end = pair.send(0, "web", "--with-storage --new-name www").await?;
        ensure!(
            end.blackout_us > 0 && end.to == "west/n1" && end.token_after > end.token_before,
            "{end:?}"
        );
        let after = west.wait_progress("www").await?;
        ensure!(
            after.steps > before.steps && after.found_at_boot == before.found_at_boot,
            "it restarted"
        );
        ensure!(uuid(west, "www").await? == identity);
        east.refuses("vm show web", "there is no vm").await?;
        pair.has_files([0, 2]).await?;

        west.does("vm snapshot create www second").await?;
        let flushed = west.wait_progress("www").await?.flushed;
        west.stop("www").await?;
        ensure!(pair.send(1, "www", "--with-storage").await?.stopped);
        ensure!(pair.owner("www", VmState::Stopped).await? == 0);
        pair.has_files([3, 0]).await?;
        east.start_vm("www").await?;
        ensure!(east.wait_progress("www").await?.found_at_boot >= flushed);
        east.no_loss("web")?;

        east.stop("www").await?;
        east.does("-y vm snapshot revert www first").await?;
        east.start_vm("www").await?;
        let found = east.wait_progress("www").await?.found_at_boot;
        ensure!(
            found > 0 && found <= before.flushed,
            "the snapshot has block {found}"
        );
        Ok(())
    };
    let outcome = outcome.await;
    pair.finish(outcome)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn vms_with_the_same_derived_uuid_share_a_cluster() -> anyhow::Result<()> {
    const DERIVED: &str = "00000000-0000-4000-8000-000000000009";
    let pair = standalone_hosts().await?;
    let [east, west] = &pair.0;
    let outcome = async {
        for (cluster, name) in [(east, "web"), (west, "db")] {
            let spec = serde_json::json!({
                "uuid": DERIVED,
                "vcpus": 1,
                "memory_mib": 32,
                "boot": { "self-check": { "working_set_mib": 4, "dirty_mib_s": 1 } },
                "disks": [{ "volume": "vol-a", "size_bytes": 4 << 20 }],
            });
            let file = cluster.local.plan.folder.join("vm.json");
            let document = serde_json::json!({ "name": name, "spec": spec });
            std::fs::write(&file, document.to_string())?;
            let apply = format!("vm apply -f {}", file.display());
            cluster.does(&apply).await?;
        }
        east.does("vm start web").await?;
        east.wait_progress("web").await?;
        pair.send(0, "web", "--with-storage").await?;
        let qualified = uuid(west, "web").await?;
        ensure!(qualified != DERIVED && uuid(west, "db").await? == DERIVED);
        west.wait_progress("web").await?;
        pair.send(1, "web", "--with-storage").await?;
        ensure!(uuid(east, "web").await? == qualified);
        east.wait_progress("web").await.map(drop)
    };
    let outcome = outcome.await;
    pair.finish(outcome)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_schedule_covers_a_vm_that_returns() -> anyhow::Result<()> {
    let pair = standalone_hosts().await?;
    let [east, _] = &pair.0;
    let outcome = async {
        east.create(&tiny("web")).await?;
        let schedule = "backup schedule set rare --vm web --to-volume vol-a --keep-last 1";
        east.does(&format!(
            "{schedule} --at {}",
            super::backups::distant_time()
        ))
        .await?;
        for line in ["migrate web", "-y drain n1"] {
            let line = format!("{line} --to-cluster west --with-storage");
            east.refuses(&line, "--without-backups").await?;
        }
        pair.send(0, "web", "--with-storage --without-backups")
            .await?;
        alert(east, "scheduled-vm-absent").await?;
        // The VM's return needs no flag, because a schedule awaits it.
        let all = "backup schedule set all --all-vms --to-volume vol-a --keep-last 1 --at";
        let west = &pair.0[1];
        west.does(&format!("{all} {}", super::backups::distant_time()))
            .await?;
        pair.send(1, "web", "--with-storage").await?;
        alert_ends(east, "scheduled-vm-absent").await?;
        let listed = east.does("backup schedule list").await?;
        ensure!(
            listed.contains("0 of 1") && !listed.contains('!'),
            "{listed}"
        );
        Ok(())
    };
    let outcome = outcome.await;
    pair.finish(outcome)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pairing_is_limited_durable_and_revocable() -> anyhow::Result<()> {
    let pair = standalone_hosts().await?;
    let [east, west] = &pair.0;
    let outcome = async {
        east.create(&tiny("web")).await?;
        let send = "migrate web --to-cluster west --with-storage";
        west.does("remote set east --max-memory 16MiB").await?;
        east.refuses(send, "16 MiB of memory").await?;
        west.does("remote set east --max-memory unlimited").await?;
        west.does("vm create web --self-check --no-start --memory 32")
            .await?;
        east.refuses(send, "--new-name").await?;
        west.does("-y vm delete web").await?;
        east.refuses("migrate web --to-cluster north", "there is no remote north")
            .await?;
        east.refuses(
            &format!("{send} --to-volume other"),
            "does not allow volume other",
        )
        .await?;

        // Neither cluster hears of the other's new root before the old one is gone.
        pair.cut();
        for cluster in &pair.0 {
            let folder = tempfile::tempdir()?;
            let (file, key) = (
                folder.path().join("key"),
                cluster.local.recovery_key.as_ref(),
            );
            clusterctl::private_file::write(&file, key.context("a key")?.expose().as_bytes())?;
            let rotate = [
                "-y",
                "cluster",
                "ca",
                "rotate",
                "--root",
                "--recovery-key-file",
                file.to_str().context("a path")?,
            ];
            cluster.ctl_at("n1", &rotate).await?.ended(0)?;
        }
        pair.heal();
        let moved = ["migrate", "web", "--to-cluster", "west", "--with-storage"];
        east.ctl_at("n1", &moved).await?.ended(0)?;

        east.ctl_at("n1", &["-y", "remote", "remove", "west"])
            .await?
            .ended(0)?;
        let back = ["migrate", "web", "--to-cluster", "east", "--with-storage"];
        let refused = west.ctl_at("n1", &back).await?;
        ensure!(
            refused.refuses_with(&["pairing may have been removed"]),
            "{refused:?}"
        );
        ensure!(west.seen_by("web", "n1").await?.state() == VmState::Running);
        Ok(())
    };
    let outcome = outcome.await;
    pair.finish(outcome)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn shared_volume_separates_the_clusters() -> anyhow::Result<()> {
    let setup = Setup {
        nfs_tls: true,
        ..Setup::default()
    };
    let pair = Pair::start(setup, "").await?;
    let [east, west] = &pair.0;
    let outcome = async {
        let add = format!("volume add {SHARED} {}", east.local.volume_url());
        west.refuses(&add, "--shared-by").await?;
        west.refuses(&format!("{add} --shared-by east"), "does not share")
            .await?;
        east.create(&tiny("web")).await?;
        east.does("vm snapshot create web first").await?;
        pair.share().await?;
        west.does(&format!(
            "vm create db --self-check --memory 32 --disk {SHARED}:4MiB"
        ))
        .await?;
        pair.has_files([3, 0]).await?;
        ensure!(!east.does("volume files vol-a").await?.contains("db"));
        ensure!(
            !west
                .does(&format!("volume files {SHARED}"))
                .await?
                .contains("web")
        );
        west.refuses(
            &format!("-y volume delete-file {SHARED} web.raw"),
            "another cluster",
        )
        .await?;
        west.refuses(
            &format!("volume retain {SHARED} web.raw"),
            "another cluster",
        )
        .await?;
        east.refuses("volume unshare vol-a --with west", "still uses")
            .await?;

        west.refuses("-y remote remove east", "is shared with")
            .await?;
        let has_tls = async |cluster: &TestCluster, volume: &str| {
            let volumes: Vec<proto::admin::VolumeView> =
                serde_json::from_str(&cluster.does("-o json volume list").await?)?;
            anyhow::Ok(
                volumes
                    .iter()
                    .any(|it| it.name == volume && it.url.contains("tls=require")),
            )
        };
        ensure!(has_tls(east, "vol-a").await? && has_tls(west, SHARED).await?);

        let mut token = 0;
        for from in [0, 1, 0] {
            let end = pair.send(from, "web", "").await?;
            ensure!(end.token_before >= token && end.token_after > end.token_before);
            token = end.token_after;
            pair.0[1 - from].wait_progress("web").await?;
        }
        pair.send(1, "db", "").await?;
        east.wait_progress("db").await?;
        pair.has_files([3, 0]).await?;
        east.no_loss("web")?;
        west.stop("web").await?;
        west.does("-y vm delete web").await?;
        pair.has_files([1, 0]).await
    };
    let outcome = outcome.await;
    pair.finish(outcome)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier: .ci/long field"]
async fn balance_and_drain_work_across_clusters() -> anyhow::Result<()> {
    let pair = standalone_hosts().await?;
    let [east, west] = &pair.0;
    let outcome = async {
        for name in ["a", "b", "fixed"] {
            east.does(&format!(
                "vm create {name} --self-check --memory 64 --disk vol-a:4MiB"
            ))
            .await?;
        }
        east.does("vm create off --self-check --memory 64 --disk vol-a:4MiB --no-start")
            .await?;
        let balance = "balance run --across local,west --with-storage";
        ensure!(east.does(balance).await?.contains("no VM"));
        for name in ["a", "b"] {
            east.does(&format!("vm set {name} --add-tag movable"))
                .await?;
        }
        ensure!(
            east.does(&format!("{balance} --dry-run"))
                .await?
                .contains("a can move")
        );
        east.does(balance).await?;
        ensure!(pair.owner("a", VmState::Running).await? == 1);
        ensure!(
            east.does(balance).await?.contains("no VM"),
            "it is as even as it can be"
        );

        let drained = east
            .does("drain node n1 --to-cluster west --with-storage")
            .await?;
        ensure!(drained.contains("3 VMs migrated"), "{drained}");
        ensure!(
            drained.contains("safe to power off") && !drained.contains("--failback"),
            "{drained}"
        );
        ensure!(east.does("-o json vm list").await?.trim() == "[]");
        for name in ["a", "b", "fixed"] {
            west.wait_progress(name).await?;
        }
        west.start_vm("off").await?;
        pair.has_files([0, 4]).await
    };
    let outcome = outcome.await;
    pair.finish(outcome)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lost_source_needs_an_administrator() -> anyhow::Result<()> {
    let mut pair = standalone_hosts().await?;
    let outcome = async {
        let [east, west] = &mut pair.0;
        east.create(&tiny("web")).await?;
        east.arm("n1", "remote.after_commit=kill,remote.before_tell=hold")?;
        east.does("--no-wait migrate web --to-cluster west --with-storage")
            .await?;
        let waiting = alert(west, "move-unfinished").await?;
        ensure!(waiting.contains("cannot reach east"), "{waiting}");
        east.local.kill_node(0);
        let view = west.vm("web").await?;
        ensure!(
            view.state() == VmState::Migrating && view.node.is_empty(),
            "{view:?}"
        );
        west.refuses("vm start web", "arriving from east").await?;
        west.refuses("-y remote remove east", "unfinished").await?;
        let id = view.migration.context("its migration")?.id;
        west.does(&format!("-y migration resolve {id} --keep"))
            .await?;
        west.wait_running("web").await?;
        west.wait_progress("web").await?;

        // The source returns after all, and agrees.
        east.arm("n1", "")?;
        east.local.start_node(0)?;
        ensure!(pair.owner("web", VmState::Running).await? == 1);
        pair.has_files([0, 1]).await?;
        pair.0[0].no_loss("web")
    };
    let outcome = outcome.await;
    pair.finish(outcome)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_vm_that_both_clusters_kept_raises_an_alert() -> anyhow::Result<()> {
    let pair = standalone_hosts().await?;
    let [east, west] = &pair.0;
    let outcome = async {
        east.does("vm create web --self-check --memory 32 --disk vol-a:4MiB")
            .await?;
        east.arm("n1", "remote.before_tell=hold")?;
        let asked = east
            .does("-o json --no-wait migrate web --to-cluster west --with-storage")
            .await?;
        let id = serde_json::from_str::<proto::admin::MigrationView>(&asked)?.id;
        west.wait_running("web").await?;
        pair.cut();
        east.does(&format!("-y migration resolve {id} --keep"))
            .await?;
        east.arm("n1", "")?;
        alert(east, "move-unfinished").await?;
        pair.heal();
        let has_noticed = async || {
            Ok(alert(east, "move-unfinished")
                .await?
                .contains("both clusters")
                .then_some(()))
        };
        wait_until("the alert", has_noticed).await?;
        west.stop("web").await?;
        west.does("-y vm delete web").await?;
        ensure!(pair.owner("web", VmState::Running).await? == 0);
        pair.has_files([1, 0]).await
    };
    let outcome = outcome.await;
    pair.finish(outcome)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restarted_destination_aborts_a_slow_move_at_once() -> anyhow::Result<()> {
    let mut pair = standalone_hosts().await?;
    let outcome = async {
        let [east, west] = &mut pair.0;
        east.create(&tiny("web")).await?;
        let line = "--no-wait migrate web --to-cluster west --with-storage --bandwidth 100KiB";
        east.does(line).await?;
        let arriving = async || Ok(west.vm("web").await?.migration);
        let arriving = wait_until("the import", arriving).await?.id;
        west.refuses(
            &format!("-y migration resolve {arriving} --discard"),
            "is reachable",
        )
        .await?;
        west.local.kill_clusterd(0);
        west.local.start_node(0)?;
        let has_ended = async || {
            let shown = west.does(&format!("migration show {arriving}")).await?;
            Ok(shown
                .contains("the destination's daemon restarted")
                .then_some(()))
        };
        wait_until("the abort", has_ended).await?;
        ensure!(pair.owner("web", VmState::Running).await? == 0);
        pair.has_files([1, 0]).await
    };
    let outcome = outcome.await;
    pair.finish(outcome)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restore_does_not_start_a_moved_vm() -> anyhow::Result<()> {
    let mut pair = standalone_hosts().await?;
    let outcome = async {
        pair.share().await?;
        for name in ["leaves", "stays"] {
            pair.0[0]
                .does(&format!(
                    "vm create {name} --self-check --memory 32 --disk vol-a:4MiB"
                ))
                .await?;
        }
        let folder = tempfile::tempdir()?;
        let backup = folder.path().join("east.backup").display().to_string();
        pair.0[0]
            .does(&format!("cluster backup create --to {backup}"))
            .await?;
        pair.send(0, "leaves", "").await?;
        pair.cut();
        recovery::restore(&mut pair.0[0], &backup).await?;
        let [east, west] = &pair.0;
        ensure!(east.vm("leaves").await?.state() == VmState::Held);
        east.refuses("vm start leaves", "west has yet to confirm")
            .await?;
        east.refuses("-y vm delete leaves", "west has yet to confirm")
            .await?;
        pair.heal();
        east.wait_running("stays").await?;
        ensure!(pair.owner("leaves", VmState::Running).await? == 1);
        west.wait_progress("leaves").await?;
        pair.send(1, "leaves", "").await?;
        pair.has_files([2, 0]).await
    };
    let outcome = outcome.await;
    pair.finish(outcome)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn move_survives_failures_around_its_commit() -> anyhow::Result<()> {
    let rows = [
        (3, Fault::Monitor(Side::Destination)),
        (4, Fault::Partition),
        (6, Fault::Daemon(Side::Source)),
        (7, Fault::Daemon(Side::Destination)),
    ];
    failures::play(1, true, &rows).await
}

async fn whole_table(is_shared: bool) -> anyhow::Result<()> {
    let rows = (0..STEPS.len()).flat_map(|step| FAULTS.map(|fault| (step, fault)));
    failures::play(3, is_shared, &rows.collect::<Vec<_>>()).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "70 rows take ten minutes; the long suite `remote-failures` runs them"]
async fn the_remote_failure_table_holds_on_a_shared_volume() -> anyhow::Result<()> {
    whole_table(true).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "70 rows take ten minutes; the long suite `remote-failures` runs them"]
async fn the_remote_failure_table_holds_with_copied_disks() -> anyhow::Result<()> {
    whole_table(false).await
}
