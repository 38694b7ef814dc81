//! Two clusters that both list a VM on a shared volume, or of which neither does.

use anyhow::{Context, ensure};
use host_util::testing::wait_until;
use proto::admin::{MigrationView, VmState};
use tests::cluster::TestCluster;
use tests::pair::{Pair, SHARED};

use super::remotes::standalone_hosts;
use super::{alert, recovery};

const CREATE: &str =
    "vm create db --self-check --memory 32 --working-set 1 --dirty-rate 1 --disk vol-a:4MiB";
const CLAIM: &str = "vm export db --run true";

/// Reads the cluster that the shared volume names as the owner of its only VM.
fn recorded_owner(pair: &Pair) -> anyhow::Result<String> {
    let files = std::fs::read_dir(pair.0[0].local.nfs_root().join(".baton-vms"))?;
    let mut files = files.flatten().map(|file| file.path());
    let definition = files.find(|file| file.extension().is_some_and(|it| it == "json"));
    let json = std::fs::read(definition.context("a definition")?)?;
    let json: serde_json::Value = serde_json::from_slice(&json)?;
    Ok(json["owner"]["cluster"]
        .as_str()
        .context("an owner")?
        .into())
}

/// Waits until this cluster is the recorded owner.
async fn is_recorded(pair: &Pair, owner: usize) -> anyhow::Result<()> {
    let remote = pair.0[1 - owner].does("-o json remote list").await?;
    let look = async || Ok(remote.contains(&recorded_owner(pair)?).then_some(()));
    wait_until("the owner record", look).await
}

async fn back_up(cluster: &TestCluster, folder: &tempfile::TempDir) -> anyhow::Result<String> {
    let file = folder.path().join("cluster.backup").display().to_string();
    let create = format!("cluster backup create --to {file}");
    cluster.does(&create).await?;
    Ok(file)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_duplicate_is_held_and_never_deletes_the_disks() -> anyhow::Result<()> {
    let pair = standalone_hosts().await?;
    let [east, west] = &pair.0;
    let outcome = async {
        pair.share().await?;
        east.does(CREATE).await?;
        east.arm("n1", "remote.before_tell=error")?;
        let migrate = "-o json --no-wait migrate db --to-cluster west";
        let id = serde_json::from_str::<MigrationView>(&east.does(migrate).await?)?.id;
        west.wait_running("db").await?;
        east.does(&format!("-y migration resolve {id} --keep"))
            .await?;
        let held = alert(west, "machine-held").await?;
        ensure!(held.contains("vm forget db"), "{held}");
        east.wait_progress("db").await?;
        is_recorded(&pair, 0).await?;

        west.refuses("-y vm delete db", "vm forget db").await?;
        west.refuses("vm start db", "belong to cluster east")
            .await?;
        west.does("vm stop db").await?;
        for copy in [
            "vm move-storage db --to-volume vol-a",
            "migrate db --to-cluster east",
        ] {
            west.refuses(copy, "belong to cluster east").await?;
        }
        east.stop("db").await?;
        east.refuses("-y vm delete db", "vm forget db").await?;

        // The administrator prefers the other copy after all.
        east.does("-y vm forget db").await?;
        west.refuses("-y vm delete db", "--accept-disks").await?;
        west.does("vm set db --accept-disks").await?;
        west.does("vm start db").await?;
        west.wait_progress("db").await?;
        is_recorded(&pair, 1).await?;
        ensure!(pair.owner("db", VmState::Running).await? == 1);
        west.stop("db").await?;
        west.does("-y vm delete db").await?;
        pair.has_files([0, 0]).await
    };
    let outcome = outcome.await;
    pair.finish(outcome)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_restored_from_before_the_share_leaves_the_disks() -> anyhow::Result<()> {
    let mut pair = standalone_hosts().await?;
    let outcome = async {
        pair.0[0].does(CREATE).await?;
        let folder = tempfile::tempdir()?;
        let backup = back_up(&pair.0[0], &folder).await?;
        pair.share().await?;
        pair.send(0, "db", "").await?;
        is_recorded(&pair, 1).await?;
        let before = pair.0[1].vm("db").await?;
        let file = &before.disks[0].path;
        pair.cut();
        recovery::restore(&mut pair.0[0], &backup).await?;
        let [east, west] = &pair.0;
        // The restored cluster now knows as little as one from before the pairing.
        east.does("-y remote remove west --force").await?;
        pair.heal();
        let is_held = async || {
            let held = east.vm("db").await?.held;
            Ok(held.contains("belong to cluster").then_some(()))
        };
        wait_until("the hold", is_held).await?;
        east.refuses("-y vm delete db", "vm forget db").await?;
        east.does("-y vm forget db").await?;
        let delete = format!("-y volume delete-file vol-a {file}");
        east.refuses(&delete, "belongs to another cluster").await?;
        let is_forgotten = async || {
            let events = east.does("events --type file.forgotten").await?;
            Ok(events.contains(file).then_some(()))
        };
        wait_until("the kept file to be forgotten", is_forgotten).await?;
        ensure!(!east.does("volume files vol-a").await?.contains(file));
        west.wait_progress("db").await?;
        ensure!(west.vm("db").await?.token == before.token);
        pair.has_files([1, 0]).await
    };
    let outcome = outcome.await;
    pair.finish(outcome)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_scan_recovers_own_vms_and_those_of_a_lost_host() -> anyhow::Result<()> {
    let mut pair = standalone_hosts().await?;
    let outcome = async {
        pair.share().await?;
        // The test guest rejects the blocks of a VM with another ID, so only one cluster runs it.
        pair.0[0].does(&format!("{CREATE} --no-start")).await?;
        pair.0[0].does(CLAIM).await?;
        let folder = tempfile::tempdir()?;
        let backup = back_up(&pair.0[1], &folder).await?;
        pair.send(0, "db", "").await?;
        is_recorded(&pair, 1).await?;
        recovery::restore(&mut pair.0[1], &backup).await?;
        let [east, west] = &mut pair.0;
        east.does("-y cluster recover --scan vol-a").await?;
        east.refuses("vm show db", "there is no vm").await?;
        west.does(&format!("-y cluster recover --scan {SHARED}"))
            .await?;
        west.start_vm("db").await?;
        west.wait_progress("db").await?;

        let take_over = "-y cluster recover --scan vol-a --from west";
        east.refuses(take_over, "west is reachable").await?;
        west.local.kill_node(0);
        let owner = recorded_owner(&pair)?;
        let another = format!("{take_over} --only other");
        pair.0[0].refuses(&another, "found no VM other").await?;
        ensure!(recorded_owner(&pair)? == owner, "db was taken over");
        let [east, west] = &mut pair.0;
        east.does(&format!("{take_over} --only db")).await?;
        east.does(CLAIM).await?;
        let token = east.vm("db").await?.token;

        west.local.start_node(0)?;
        let held = alert(west, "machine-held").await?;
        ensure!(held.contains("belong to cluster east"), "{held}");
        west.does("-y vm forget db").await?;
        ensure!(east.vm("db").await?.token == token);
        pair.has_files([1, 0]).await
    };
    let outcome = outcome.await;
    pair.finish(outcome)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_move_ends_only_after_the_new_owner_is_recorded() -> anyhow::Result<()> {
    let pair = standalone_hosts().await?;
    let outcome = async {
        pair.share().await?;
        pair.0[0].does(&format!("{CREATE} --no-start")).await?;
        is_recorded(&pair, 0).await?;
        for from in [0, 1].repeat(3) {
            let source = recorded_owner(&pair)?;
            pair.send(from, "db", "").await?;
            ensure!(recorded_owner(&pair)? != source);
        }
        Ok(())
    };
    let outcome = outcome.await;
    pair.finish(outcome)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restored_copy_of_a_moved_vm_keeps_its_disk() -> anyhow::Result<()> {
    let pair = standalone_hosts().await?;
    let [east, west] = &pair.0;
    let outcome = async {
        east.does(&format!("{CREATE} --no-start")).await?;
        east.does(CLAIM).await?;
        let (backup, _) = crate::backups::back_up(east).await?;
        pair.send(0, "db", "--with-storage").await?;
        let restore = format!("vm restore {backup} --from-volume vol-a --no-start");
        east.does(&restore).await?;
        let copy = east.vm("db").await?;
        let uuid = copy.spec.and_then(|it| it.uuid).context("a UUID")?;
        ensure!(west.does("-o json vm show db").await?.contains(&uuid));
        pair.share().await?;
        let file = &copy.disks[0].path;
        let definition = east
            .local
            .nfs_root()
            .join(format!(".baton-vms/{uuid}.json"));
        let is_listed = async || {
            Ok(std::fs::read_to_string(&definition)?
                .contains(file)
                .then_some(()))
        };
        wait_until("the copy's definition", is_listed).await?;

        for verb in ["delete-file", "retain"] {
            let line = format!("-y volume {verb} {SHARED} {file}");
            west.refuses(&line, "belongs to another cluster").await?;
        }
        for line in ["volume files", "-y cluster recover --scan"] {
            ensure!(!west.does(&format!("{line} {SHARED}")).await?.contains(file));
        }

        // The volume has room for only one definition with this UUID.
        west.does(&format!("vm move-storage db --to-volume {SHARED}"))
            .await?;
        is_recorded(&pair, 1).await?;
        let delete = format!("-y volume delete-file {SHARED} {file}");
        west.refuses(&delete, "another cluster").await?;
        west.does("-y vm delete db").await?;
        east.does(CLAIM).await.map(drop)
    };
    let outcome = outcome.await;
    pair.finish(outcome)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_only_copy_is_not_forgotten_with_its_snapshots() -> anyhow::Result<()> {
    let cluster = TestCluster::start(tests::cluster::Setup::default()).await?;
    let create = "vm create db --firmware bios --memory 32 --disk vol-a:1MiB --no-start";
    cluster.does(create).await?;
    cluster.does("vm prepare db").await?;
    cluster.does("vm snapshot create db first").await?;
    cluster
        .refuses("-y vm forget db", "vm delete db --keep-disks")
        .await?;
    cluster.does("-y vm delete db --keep-disks").await?;
    cluster.does("volume trash restore --vm db").await?;
    ensure!(cluster.vm("db").await?.snapshots.len() == 1);
    Ok(())
}
