//! A verification finds damage in the base of an incremental backup that runs at the same time.

use anyhow::{Context, ensure};
use host_util::testing::wait_until;
use tests::cluster::TestCluster;

use super::backups::{back_up, from_noon, manifest_path, one_node, scheduled_backup};
use super::operations::{arm_all, contents, json, stopped_vm, text};

fn damage(cluster: &TestCluster, backup: &str) -> anyhow::Result<()> {
    let file = manifest_path(cluster, backup).with_file_name(format!("{backup}-disk1.qcow2"));
    let mut bytes = std::fs::read(&file)?;
    bytes[1 << 20] ^= 1;
    Ok(std::fs::write(&file, &bytes)?)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_running_backup_starts_over_as_a_full_one() -> anyhow::Result<()> {
    let cluster = one_node().await?;
    let expected = stopped_vm(&cluster, "db").await?;
    let (base, _) = back_up(&cluster).await?;
    damage(&cluster, &base)?;

    arm_all(&cluster, "operation.after_disk=hold")?;
    let operation = json(&cluster, "vm backup db --to-volume vol-a --no-wait").await?;
    let backup = text(&operation, "backup");
    let file = manifest_path(&cluster, backup).with_file_name(format!("{backup}-disk0.qcow2"));
    let has_chosen_its_base = async || Ok(file.exists().then_some(()));
    wait_until("the first file", has_chosen_its_base).await?;
    let verify = format!("backup verify {base} --volume vol-a");
    cluster.refuses(&verify, "checksum").await?;
    arm_all(&cluster, "")?;

    let wait = format!("operation wait {}", text(&operation, "id"));
    cluster.does(&wait).await?;
    let restore = format!("vm restore {backup} --from-volume vol-a --name copy --no-start");
    cluster.does(&restore).await?;
    ensure!(contents(&cluster, "copy").await? == expected);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_schedule_replaces_a_finished_backup_at_once() -> anyhow::Result<()> {
    let (cluster, shift_hours) = from_noon().await?;
    stopped_vm(&cluster, "db").await?;
    let schedule = "backup schedule set nightly --vm db --to-volume vol-a --keep-last 5";
    cluster.does(schedule).await?;
    shift_hours(24)?;
    let first = scheduled_backup(&cluster).await?;

    // The backup is less than the retry interval old when the damage is found.
    damage(&cluster, &first)?;
    let verified = format!("{schedule} --verify-every 1h");
    cluster.does(&verified).await?;
    let replaced = wait_until("a replacement", async || {
        let listed = json(&cluster, "backup list db --volume vol-a").await?;
        let mut listed = listed.as_array().context("a list")?.iter();
        Ok(listed.find(|it| it["name"] != *first).cloned())
    });
    let replacement = replaced.await?;
    ensure!(replacement["full"] == true, "{replacement}");
    Ok(())
}
