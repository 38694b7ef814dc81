//! VM backups on volumes: damage, schedules, retention, and restores into another cluster.

use anyhow::{Context, ensure};
use host_util::testing::wait_until;
use tests::cluster::{Setup, TestCluster, shift_wall_clock};

use super::operations::{contents, json, stopped_vm};
use super::{alert, alert_ends};

const HOUR_NS: i64 = 3_600_000_000_000;

pub async fn one_node() -> anyhow::Result<TestCluster> {
    TestCluster::start(Setup::default()).await
}

pub async fn back_up(cluster: &TestCluster) -> anyhow::Result<(String, bool)> {
    let manifest = json(cluster, "vm backup db --to-volume vol-a").await?;
    let name = manifest["name"].as_str().context("a name")?;
    Ok((name.to_owned(), manifest["disks"][1]["based_on"].is_null()))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_intact_backups_restore() -> anyhow::Result<()> {
    let cluster = one_node().await?;
    let expected = stopped_vm(&cluster, "db").await?;
    let ((full, _), (incremental, is_full)) = (back_up(&cluster).await?, back_up(&cluster).await?);
    ensure!(!is_full);
    let file = cluster
        .local
        .nfs_root()
        .join(format!(".baton-vm-backups/db/{full}-disk1.qcow2"));
    let mut bytes = std::fs::read(&file)?;
    bytes[1 << 20] ^= 1;
    std::fs::write(&file, &bytes)?;
    let restore = format!("vm restore {incremental} --from-volume vol-a --name bad");
    cluster.refuses(&restore, "checksum").await?;
    cluster
        .refuses(
            &format!("backup verify {incremental} --volume vol-a"),
            "checksum",
        )
        .await?;
    let (intact, is_full) = back_up(&cluster).await?;
    ensure!(is_full, "a damaged chain was extended");
    std::fs::write(&file, &bytes[..1 << 20])?;
    cluster.refuses(&restore, "instead of").await?;
    ensure!(cluster.vm("bad").await.is_err());
    cluster
        .does("-y backup prune db --volume vol-a --keep-last 1")
        .await?;

    let empty = one_node().await?;
    let url = cluster.local.volume_url();
    let listed = json(&empty, &format!("backup list --volume {url}")).await?;
    ensure!(
        listed.as_array().is_some_and(|it| it.len() == 1) && listed[0]["name"] == *intact,
        "{listed}"
    );
    let restore = format!("vm restore {intact} --from-volume {url} --no-start");
    empty
        .refuses(&format!("{restore} --to-volume nowhere"), "nowhere")
        .await?;
    empty.does(&restore).await?;
    ensure!(contents(&empty, "db").await? == expected);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn schedule_backs_up_or_raises_an_alert() -> anyhow::Result<()> {
    let cluster = one_node().await?;
    stopped_vm(&cluster, "db").await?;
    let (manual, _) = back_up(&cluster).await?;
    // No snapshot can be taken while a revert waits for the VM's next start.
    cluster.does("vm snapshot create db before").await?;
    cluster.start_vm("db").await?;
    cluster.stop("db").await?;
    cluster.does("-y vm snapshot revert db before").await?;
    cluster
        .does("backup schedule set often --tag prod --to-volume vol-a --every 10s --keep-last 1")
        .await?;
    alert(&cluster, "vm-backup-failed").await?;
    let listed = cluster.does("backup schedule list").await?;
    ensure!(listed.contains("the backup of db failed"), "{listed}");
    cluster.start_vm("db").await?;
    alert_ends(&cluster, "vm-backup-failed").await?;
    let backups = json(&cluster, "backup list db --volume vol-a").await?;
    ensure!(
        backups[0]["name"] == *manual && backups[1]["schedule"] == "often",
        "{backups}"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restored_copy_joins_no_schedule_beside_its_original() -> anyhow::Result<()> {
    let cluster = one_node().await?;
    stopped_vm(&cluster, "db").await?;
    let (backup, _) = back_up(&cluster).await?;
    let schedule = "backup schedule set all --all-vms --to-volume vol-a --keep-last 1 --at";
    cluster
        .does(&format!("{schedule} {}", distant_time()))
        .await?;
    let restore = format!("vm restore {backup} --from-volume vol-a --name copy --no-start");
    cluster.does(&restore).await?;
    let only_covers = async |vm: &str| {
        let listed = json(&cluster, "backup schedule list").await?;
        let results = &listed[0]["results"];
        ensure!(results[0]["vm"] == vm && results[1].is_null(), "{listed}");
        Ok(())
    };
    only_covers("db").await?;
    cluster.does("-y vm delete db").await?;
    only_covers("copy").await
}

pub fn manifest_path(cluster: &TestCluster, backup: &str) -> std::path::PathBuf {
    let file = format!(".baton-vm-backups/db/{backup}.json");
    cluster.local.nfs_root().join(file)
}

async fn names(cluster: &TestCluster) -> anyhow::Result<Vec<String>> {
    let listed = json(cluster, "backup list db --volume vol-a").await?;
    let listed = listed.as_array().context("a list")?.iter();
    Ok(listed
        .filter_map(|it| Some(it["name"].as_str()?.to_owned()))
        .collect())
}

/// Waits until the schedule has backed up its VM, and returns the newest backup.
pub async fn scheduled_backup(cluster: &TestCluster) -> anyhow::Result<String> {
    let done = wait_until("a scheduled backup", async || {
        let listed = cluster.does("backup schedule list").await?;
        Ok(listed.contains("1 of 1").then_some(()))
    });
    done.await?;
    names(cluster).await?.pop().context("a backup")
}

/// A time of day that is hours away, for a schedule that must not run during its test.
pub fn distant_time() -> String {
    let hour = host_util::clock::realtime_ns() as i64 / HOUR_NS;
    format!("{:02}:00", (hour + 12) % 24)
}

/// Starts a node whose clock is at the next noon, twelve hours from the default time of a schedule.
pub async fn from_noon() -> anyhow::Result<(TestCluster, impl Fn(i64) -> anyhow::Result<()>)> {
    let now_ns = i64::try_from(host_util::clock::realtime_ns())?;
    with_clock((12 * HOUR_NS - now_ns).rem_euclid(24 * HOUR_NS)).await
}

/// Starts a node whose clock is `ahead_ns` fast, and returns a function that shifts it by some hours from there.
async fn with_clock(
    ahead_ns: i64,
) -> anyhow::Result<(TestCluster, impl Fn(i64) -> anyhow::Result<()>)> {
    let cluster = TestCluster::start(Setup {
        clocks: true,
        ..Setup::default()
    })
    .await?;
    let clock = cluster.local.nodes[0].folder.join("clock");
    let shift = move |hours: i64| shift_wall_clock(&clock, ahead_ns + hours * HOUR_NS);
    shift(0)?;
    Ok((cluster, shift))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_corrected_clock_costs_no_backup() -> anyhow::Result<()> {
    let (cluster, shift_hours) = with_clock(0).await?;
    stopped_vm(&cluster, "db").await?;
    let full = "vm backup db --to-volume vol-a --full";
    shift_hours(5)?;
    let future = json(&cluster, full).await?;
    shift_hours(0)?;
    let real = json(&cluster, full).await?;
    let listed = json(&cluster, "backup list db --volume vol-a").await?;
    let [.., before, last] = &listed.as_array().context("a list")?[..] else {
        anyhow::bail!("{listed}");
    };
    ensure!(before["name"] == future["name"] && before["warning"] != "");
    ensure!(last["name"] == real["name"] && last["warning"] == "");
    cluster
        .does("-y backup prune db --volume vol-a --keep-last 1")
        .await?;
    let left = names(&cluster).await?;
    ensure!(left.len() == 1 && real["name"] == left[0], "{left:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_schedule_follows_its_vm_and_replaces_a_lost_backup() -> anyhow::Result<()> {
    let (cluster, shift_hours) = from_noon().await?;
    stopped_vm(&cluster, "db").await?;
    cluster
        .does("backup schedule set nightly --vm db --to-volume vol-a --keep-last 5")
        .await?;
    shift_hours(24)?;
    let first = scheduled_backup(&cluster).await?;
    cluster.does("-y vm delete db").await?;
    let text = alert(&cluster, "scheduled-vm-absent").await?;
    ensure!(text.contains("back up db"), "{text}");
    cluster
        .does(&format!(
            "vm restore {first} --from-volume vol-a --no-start"
        ))
        .await?;
    alert_ends(&cluster, "scheduled-vm-absent").await?;
    let second = scheduled_backup(&cluster).await?;
    ensure!(second != first);

    // A changed definition is found by a verification and by a restore.
    let manifest = manifest_path(&cluster, &second);
    let text = std::fs::read_to_string(&manifest)?;
    std::fs::write(&manifest, text.replace("\"prod\"", "\"prud\""))?;
    let restore = format!("vm restore {second} --from-volume vol-a --name bad");
    for line in [restore, format!("backup verify {second} --volume vol-a")] {
        cluster.refuses(&line, "checksum").await?;
    }
    alert(&cluster, "vm-backup-failed").await?;
    shift_hours(48)?;
    alert_ends(&cluster, "vm-backup-failed").await?;

    let text = alert(&cluster, "backup-prune-failed").await?;
    let delete = format!("backup delete {second} --volume");
    ensure!(text.contains(&delete), "{text}");
    cluster.does(&format!("-y {delete} vol-a")).await?;
    alert_ends(&cluster, "backup-prune-failed").await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deleting_backups_breaks_no_chain() -> anyhow::Result<()> {
    let cluster = one_node().await?;
    cluster.does("cluster set trash_retention_s=1d").await?;
    let purge = "-y backup trash empty --volume vol-a";
    let expected = stopped_vm(&cluster, "db").await?;
    let ((full, _), (incremental, _)) = (back_up(&cluster).await?, back_up(&cluster).await?);
    let local = tempfile::tempdir()?;
    let directory = local.path().display();
    let copy = json(&cluster, &format!("vm backup db --to-dir {directory}")).await?;
    cluster.does("-y vm delete db").await?;

    let delete = format!("backup delete {full} --volume vol-a");
    cluster.refuses(&delete, "--yes").await?;
    let said = cluster.does(&format!("-y {delete}")).await?;
    ensure!(said.contains("moved to the trash"), "{said}");
    cluster.does(purge).await?;
    cluster
        .refuses(&format!("-y {delete}"), "there is no backup")
        .await?;
    let restore = format!("vm restore {incremental} --from-volume vol-a --no-start");
    cluster.does(&restore).await?;
    ensure!(contents(&cluster, "db").await? == expected);
    cluster
        .does(&format!("-y backup delete {incremental} --volume vol-a"))
        .await?;
    cluster.does(purge).await?;
    let on_volume = cluster.local.nfs_root().join(".baton-vm-backups/db");
    ensure!(on_volume.read_dir()?.next().is_none());

    let copy = copy["name"].as_str().context("a name")?;
    cluster
        .does(&format!("-y backup delete {copy} --dir {directory}"))
        .await?;
    ensure!(local.path().read_dir()?.next().is_none());
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_schedule_finds_damage_and_starts_a_new_chain() -> anyhow::Result<()> {
    let (cluster, shift_hours) = from_noon().await?;
    stopped_vm(&cluster, "db").await?;
    let schedule = "nightly --vm db --to-volume vol-a --keep-last 5 --verify-every 1h";
    cluster
        .does(&format!("backup schedule set {schedule}"))
        .await?;
    shift_hours(24)?;
    let first = scheduled_backup(&cluster).await?;
    let verified = wait_until("a verification", async || {
        let listed = cluster.does("backup schedule list").await?;
        Ok(listed.contains("1 of 1, every 1h").then_some(()))
    });
    verified.await?;

    let file = manifest_path(&cluster, &first).with_file_name(format!("{first}-disk1.qcow2"));
    let mut bytes = std::fs::read(&file)?;
    bytes[1 << 20] ^= 1;
    std::fs::write(&file, &bytes)?;
    shift_hours(26)?;
    let text = alert(&cluster, "backup-verify-failed").await?;
    ensure!(text.contains(&first), "{text}");
    let replaced = wait_until("a new backup to replace the damaged one", async || {
        let listed = json(&cluster, "backup list db --volume vol-a").await?;
        Ok((listed[0]["name"] != *first).then_some(listed))
    });
    let listed = replaced.await?;
    ensure!(listed[0]["full"] == true, "{listed}");
    shift_hours(28)?;
    alert_ends(&cluster, "backup-verify-failed").await
}
