//! The key record and the trash of a backup volume, and the options of schedules.

use std::fs;

use anyhow::ensure;
use host_util::testing::wait_until;

use super::backup_encryption::create_key;
use super::backups::{back_up, distant_time, manifest_path, one_node, scheduled_backup};
use super::operations::{contents, json, stopped_vm};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_volume_requires_its_key_after_the_log_forgets_it() -> anyhow::Result<()> {
    let (cluster, local) = (one_node().await?, tempfile::tempdir()?);
    stopped_vm(&cluster, "db").await?;
    let (key, id) = create_key(&cluster, &local.path().join("key")).await?;
    let root = tempfile::tempdir()?;
    let add = format!("-y volume add bk dir:{} --nodes n1", root.path().display());
    let backup = "vm backup db --to-volume bk";
    cluster.does(&add).await?;
    cluster
        .does(&format!("backup key add {key} --volume bk"))
        .await?;
    ensure!(json(&cluster, "status").await?["vms_without_backup"] == 1);
    cluster.does(backup).await?;
    ensure!(json(&cluster, "status").await?["vms_without_backup"] == 0);

    // Without its record, the volume is as release 0.2.0 wrote it.
    let record = root.path().join(".baton-vm-backups/.repository.json");
    cluster.does("-y volume remove bk").await?;
    fs::remove_file(&record)?;
    cluster.does(&add).await?;
    let written = wait_until("the record", async || Ok(fs::read_to_string(&record).ok()));
    ensure!(written.await?.contains(&id));
    cluster.refuses(backup, &id).await?;
    fs::remove_file(&record)?;
    cluster.refuses(backup, &id).await?;

    cluster.does("backup key use none --volume bk").await?;
    ensure!(json(&cluster, backup).await?["encryption"].is_null());
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn removed_backups_return_until_they_are_purged() -> anyhow::Result<()> {
    let cluster = one_node().await?;
    cluster.does("cluster set trash_retention_s=3d").await?;
    stopped_vm(&cluster, "db").await?;
    let ((full, _), (next, _)) = (back_up(&cluster).await?, back_up(&cluster).await?);
    cluster
        .does("vm backup db --to-volume vol-a --full")
        .await?;
    for line in [
        "prune db --keep-last 1".to_owned(),
        format!("trash empty {full}"),
        format!("trash restore {next}"),
        format!("verify {next}"),
        format!("delete {next}"),
    ] {
        cluster
            .does(&format!("-y backup {line} --volume vol-a"))
            .await?;
    }
    let trash = json(&cluster, "backup trash list --volume vol-a").await?;
    ensure!(trash[0]["name"] == *next && trash[1].is_null(), "{trash}");
    cluster.does("cluster set trash_retention_s=1").await?;
    for verb in ["trash restore", "delete"] {
        cluster
            .does(&format!("-y backup {verb} {next} --volume vol-a"))
            .await?;
    }
    let base = manifest_path(&cluster, &full).with_file_name(format!("{full}-disk0.qcow2"));
    wait_until("the expiry", async || Ok((!base.exists()).then_some(()))).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_schedule_excludes_compresses_and_limits() -> anyhow::Result<()> {
    let cluster = one_node().await?;
    let mut expected = stopped_vm(&cluster, "db").await?;
    let options =
        "--all-vms --exclude-disk db:0 --compress --bandwidth 1MiB --time-zone asia/dubai";
    let at = distant_time();
    cluster
        .does(&format!(
            "backup schedule set all {options} --at {at} --to-volume vol-a --keep-last 9"
        ))
        .await?;
    cluster
        .does("backup schedule update all --every 10s")
        .await?;
    let backup = scheduled_backup(&cluster).await?;
    let replace = format!("backup schedule set all --all-vms=false --tag prd --every 1d --at {at}");
    let output = cluster
        .ctl(&Vec::from_iter(replace.split(' ')))
        .await?
        .ended(0)?;
    ensure!(output.err.contains("selects no VM"), "{output:?}");

    let operations = cluster.does("-o json operation list").await?;
    let operations: Vec<proto::admin::OperationView> = serde_json::from_str(&operations)?;
    let first = operations.iter().find(|it| it.kind == "backup");
    ensure!(
        first.is_some_and(|it| it.ended_at_ms >= it.started_at_ms + 2_000),
        "{first:?}"
    );
    let listed = json(&cluster, "backup list db --volume vol-a").await?;
    ensure!(
        listed[0]["file_bytes"]
            .as_u64()
            .is_some_and(|it| it < 1 << 20),
        "{listed}"
    );

    let restore = format!("-y vm restore {backup} --from-volume vol-a --no-start");
    cluster
        .refuses(&format!("{restore} --in-place"), "excluded")
        .await?;
    cluster.does(&format!("{restore} --name copy")).await?;
    expected[0].fill(0);
    ensure!(contents(&cluster, "copy").await? == expected);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_exclusion_does_not_pass_to_the_next_disk() -> anyhow::Result<()> {
    let cluster = one_node().await?;
    let disks = ["--disk vol-a:1MiB"; 3].join(" ");
    cluster
        .does(&format!("vm create db --os other {disks} --no-start"))
        .await?;
    cluster.does("-y vm set db --remove-disk 1").await?;
    ensure!(cluster.does("vm show db").await?.contains("slot 2"));
    let set = "backup schedule set s --vm db --to-volume vol-a --keep-last 1 --exclude-disk";
    cluster.refuses(&format!("{set} db:1"), "slot").await?;
    let schedule = json(&cluster, &format!("{set} db:2")).await?;
    ensure!(
        schedule["spec"]["excluded_disks"][0] == "db:2",
        "{schedule}"
    );
    Ok(())
}
