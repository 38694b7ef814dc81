//! Storage migration between node-local and shared volumes.

use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use host_util::testing::{by_tier, wait_until};
use nix::sys::signal::{Signal, kill};
use proto::admin::MigrationState;
use tests::chaos::checker::check_blocks;
use tests::cluster::{Leases, Setup, TestCluster, TestVm};

use super::migrations;
use super::snapshot_merges::{ExportedVm, snapshot_files};

/// A bandwidth limit at which a disk takes seconds to copy.
const SLOW_BANDWIDTH: &str = "8MiB";

/// Lists the disk files in a directory.
fn disks(folder: &Path) -> anyhow::Result<Vec<PathBuf>> {
    let entries = std::fs::read_dir(folder)?;
    let paths = entries.map(|entry| Ok(entry?.path()));
    let paths: Vec<PathBuf> = paths.collect::<anyhow::Result<_>>()?;
    let is_disk = |path: &PathBuf| path.extension().is_some_and(|end| end == "raw");
    Ok(paths.into_iter().filter(is_disk).collect())
}

async fn wait_disks(folder: &Path, count: usize) -> anyhow::Result<()> {
    let what = format!("{count} disk files in {}", folder.display());
    wait_until(&what, async || {
        Ok((disks(folder)?.len() == count).then_some(()))
    })
    .await
}

/// Checks that the VM runs on `node` with intact data.
async fn ensure_running_on(cluster: &TestCluster, node: &str) -> anyhow::Result<()> {
    let guest = cluster.wait_progress("db").await?;
    ensure!(guest.errors == 0, "{guest:?}");
    let vm = cluster.vm("db").await?;
    ensure!(vm.node == node, "it runs on {}", vm.node);
    cluster.no_loss("db")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn storage_migration_leaves_one_copy() -> anyhow::Result<()> {
    let cluster = TestCluster::start(Setup::nodes(3)).await?;
    let folder = tempfile::tempdir()?;
    let own = |node: &str| folder.path().join(node);
    for node in ["n1", "n2"] {
        std::fs::create_dir(own(node))?;
        let (name, url) = (
            format!("local-{node}"),
            format!("dir:{}", own(node).display()),
        );
        let add = ["volume", "add", &name, &url, "--nodes", node];
        cluster.ctl(&add).await?.ended(0)?;
    }
    let machine = TestVm {
        disk_bytes: 48 << 20,
        volume: "local-n1".into(),
        ..TestVm::small("db")
    };
    let id = cluster.create(&machine).await?.id;

    let refused = cluster.ctl(&["vm", "migrate", "db", "--to", "n2"]).await?;
    ensure!(refused.refuses_with(&["--with-storage"]), "{refused:?}");
    let moved = ["vm", "migrate", "db", "--to", "n2", "--with-storage"];
    cluster.ctl(&moved).await?.ended(0)?;
    ensure_running_on(&cluster, "n2").await?;
    wait_disks(&own("n1"), 0).await?;
    wait_disks(&own("n2"), 1).await?;

    // The destination dies during the copy: the VM continues, and the partial copy is deleted.
    let back = [
        "--no-wait",
        "-o",
        "json",
        "vm",
        "migrate",
        "db",
        "--to",
        "n1",
        "--with-storage",
    ];
    let back = [&back[..], &["--bandwidth", SLOW_BANDWIDTH]].concat();
    let asked = cluster.ctl(&back).await?.ended(0)?.json()?;
    wait_disks(&own("n1"), 1).await?;
    let n1 = &cluster.local.nodes[cluster.local.index_of("n1")?];
    let copying = wait_until("the copy", async || {
        Ok(migrations::monitors(&n1.folder).first().copied())
    });
    kill(copying.await?, Signal::SIGKILL)?;
    let end = cluster
        .wait_migration(asked["id"].as_str().context("an id")?)
        .await?;
    ensure!(end.state() == MigrationState::Aborted, "{end:?}");
    ensure_running_on(&cluster, "n2").await?;
    wait_disks(&own("n1"), 0).await?;

    // A drain moves the disk only with `--with-storage`. The disk then moves to the shared volume.
    let plain = cluster.ctl(&["drain", "n2", "--dry-run"]).await?;
    ensure!(plain.code != 0, "{plain:?}");
    cluster
        .ctl(&["drain", "n2", "--with-storage"])
        .await?
        .ended(0)?;
    ensure_running_on(&cluster, "n1").await?;
    let shared = ["vm", "migrate", "db", "--to", "n3", "--to-volume", "vol-a"];
    cluster.ctl(&shared).await?.ended(0)?;
    ensure_running_on(&cluster, "n3").await?;
    wait_disks(&own("n1"), 0).await?;
    wait_disks(&own("n2"), 0).await?;
    // Move the disk to a local volume and back, without changing nodes.
    cluster.ctl(&["uncordon", "n2"]).await?.ended(0)?;
    let home = ["vm", "migrate", "db", "--to", "n2"];
    cluster.ctl(&home).await?.ended(0)?;
    for (volume, own_disks) in [("local-n2", 1), ("vol-a", 0)] {
        let moved = ["vm", "move-storage", "db", "--to-volume", volume];
        cluster.ctl(&moved).await?.ended(0)?;
        ensure_running_on(&cluster, "n2").await?;
        wait_disks(&own("n2"), own_disks).await?;
    }
    cluster.stop("db").await?;
    let promised = cluster.witness("db")?;
    let files = super::files(&cluster)?;
    let file = files.first().context("its disk on the shared volume")?;
    check_blocks(&std::fs::read(file)?, id, promised)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier: .ci/long field"]
async fn snapshots_follow_a_live_storage_move() -> anyhow::Result<()> {
    let cluster = TestCluster::start(Setup::new(3, Leases::Short)).await?;
    let folder = tempfile::tempdir()?;
    let mut fixture = ExportedVm::new(&cluster, "vol-a").await?;
    let add = format!("volume add own dir:{} --nodes n2", folder.path().display());
    fixture.ctl(&add).await?;
    fixture.write(0, 6, 1).await?;
    fixture.ctl("vm snapshot create db first").await?;
    let first = fixture.expected.clone();
    fixture.write(1, 2, 2).await?;
    fixture.ctl("vm snapshot create db second").await?;
    fixture.write(2, 5, 3).await?;
    fixture.stop().await?;
    fixture.ctl("vm start db --on n1").await?;
    cluster.wait_progress("db").await?;
    fixture.ctl("vm snapshot create db running").await?;
    let guest = cluster.wait_progress("db").await?;

    fixture.ctl("vm migrate db --to n2 --to-volume own").await?;
    ensure!(snapshot_files(folder.path())?.len() == 6);
    let again = "vm move-storage db --to-volume vol-a";
    fixture.ctl(again).await?;
    ensure!(cluster.wait_progress("db").await?.errors == guest.errors);
    cluster.refuses(again, "are already on vol-a").await?;
    let root = cluster.local.nfs_root();
    let one_copy = async || {
        let counts = (
            snapshot_files(folder.path())?.len(),
            snapshot_files(&root)?.len(),
        );
        Ok((counts == (0, 6)).then_some(()))
    };
    wait_until("the old files to be deleted", one_copy).await?;

    // The guest wrote its first disk throughout both moves, and checks it when it boots.
    cluster.stop("db").await?;
    fixture.ctl("vm snapshot revert db running").await?;
    cluster.start_vm("db").await?;
    ensure!(cluster.wait_progress("db").await?.errors == 0);
    cluster.stop("db").await?;
    fixture.check("first", &first).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier: .ci/long field"]
async fn in_place_move_keeps_its_monitor() -> anyhow::Result<()> {
    let mut cluster = TestCluster::start(Setup::new(3, Leases::Standard)).await?;
    let folder = tempfile::tempdir()?;
    let add = format!("volume add own dir:{} --nodes n1", folder.path().display());
    cluster.does(&add).await?;
    let id = cluster
        .create_on(&TestVm::small("db"), Some("n1"))
        .await?
        .id;
    let at = cluster.local.index_of("n1")?;
    let node = cluster.local.nodes[at].folder.clone();
    let monitors = migrations::monitors(&node);

    // The guest is paused, and both copies are complete, when the log has to decide.
    for (held, cancels) in [(1, true), (2, false)] {
        cluster.arm("n1", "agent.before_cutover=hold")?;
        let line = "-o json --no-wait vm move-storage db --to-volume own";
        let asked: serde_json::Value = serde_json::from_str(&cluster.does(line).await?)?;
        let migration = asked["id"].as_str().context("an ID")?;
        cluster.wait_held("n1", held).await?;
        if cancels {
            cluster
                .does(&format!("migration cancel {migration}"))
                .await?;
            cluster.arm("n1", "")?;
        } else {
            cluster.local.kill_clusterd(at);
            cluster.arm("n1", "")?;
            cluster.local.start_node(at)?;
        }
        let end = cluster.wait_migration(migration).await?;
        ensure!(
            (end.state() == MigrationState::Aborted) == cancels,
            "{end:?}"
        );
        ensure_running_on(&cluster, "n1").await?;
        wait_disks(folder.path(), usize::from(!cancels)).await?;
    }
    for round in 0..by_tier(3, 101) {
        let volume = ["vol-a", "own"][round % 2];
        let line = format!("vm move-storage db --to-volume {volume}");
        let output = cluster.does(&line).await?;
        ensure!(output.contains("with its new disks"), "{output}");
        ensure_running_on(&cluster, "n1").await?;
        wait_disks(folder.path(), round % 2).await?;
    }
    ensure!(migrations::monitors(&node) == monitors);
    cluster.stop("db").await?;
    let files = super::files(&cluster)?;
    ensure!(files.len() == 1, "{files:?}");
    check_blocks(&std::fs::read(&files[0])?, id, cluster.witness("db")?)
}
