//! Encrypted VM backups: keys, chains, and restores with nothing but the key.

use std::path::Path;

use anyhow::ensure;
use host_util::testing::wait_until;
use tests::cluster::{Setup, TestCluster};

use super::backups::{back_up, one_node};
use super::operations::{contents, json, stopped_vm, text};

/// Creates a key file, and returns its path and the key's ID.
pub async fn create_key(cluster: &TestCluster, file: &Path) -> anyhow::Result<(String, String)> {
    let file = file.display().to_string();
    let created = json(cluster, &format!("backup key create {file}")).await?;
    Ok((file, text(&created, "id").to_owned()))
}

fn any_file_contains(directory: &Path, secret: &[u8]) -> anyhow::Result<bool> {
    for entry in directory.read_dir()? {
        let entry = entry?;
        let (kind, path) = (entry.file_type()?, entry.path());
        let found = if kind.is_dir() {
            any_file_contains(&path, secret)?
        } else if kind.is_file() && entry.metadata()?.len() < 4 << 20 {
            let bytes = std::fs::read(&path).unwrap_or_default();
            String::from_utf8_lossy(&bytes).contains(&*String::from_utf8_lossy(secret))
        } else {
            false
        };
        if found {
            return Ok(true);
        }
    }
    Ok(false)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn encrypted_backups_restore_only_with_their_key() -> anyhow::Result<()> {
    let (cluster, local) = (one_node().await?, tempfile::tempdir()?);
    let expected = stopped_vm(&cluster, "db").await?;
    let (old_key, old_id) = create_key(&cluster, &local.path().join("old")).await?;
    let (new_key, _) = create_key(&cluster, &local.path().join("new")).await?;
    cluster
        .refuses(&format!("backup key create {old_key}"), "exists")
        .await?;
    cluster
        .does(&format!("backup key add {old_key} --volume vol-a"))
        .await?;
    back_up(&cluster).await?;
    let (old, is_full) = back_up(&cluster).await?;
    ensure!(!is_full);

    let remove = format!("-y backup key remove {old_id}");
    cluster.refuses(&remove, "vol-a").await?;
    cluster
        .does(&format!("backup key add {new_key} --volume vol-a"))
        .await?;
    let (new, is_full) = back_up(&cluster).await?;
    ensure!(is_full, "a chain has two keys");
    cluster.does(&remove).await?;
    cluster
        .does(&format!("backup verify {old} --volume vol-a"))
        .await?;

    let restore = format!("vm restore {old} --from-volume vol-a --name a --no-start");
    cluster.refuses(&restore, &old_id).await?;
    cluster
        .refuses(
            &format!("{restore} --key-file {new_key}"),
            "wrong backup key",
        )
        .await?;
    cluster
        .does(&format!("{restore} --key-file {old_key}"))
        .await?;
    cluster
        .does(&format!(
            "vm restore {new} --from-volume vol-a --name b --no-start"
        ))
        .await?;

    let directory = local.path().display();
    let copy = format!("vm backup db --to-dir {directory} --key-file {old_key}");
    let copy = json(&cluster, &copy).await?;
    let restore = format!(
        "vm restore {directory}/{}.json --name c --no-start",
        text(&copy, "name")
    );
    cluster.refuses(&restore, "E-KEY").await?;
    cluster.refuses(&restore, "--key-file").await?;
    cluster
        .does(&format!("{restore} --key-file {old_key}"))
        .await?;
    for vm in ["a", "b", "c"] {
        ensure!(contents(&cluster, vm).await? == expected);
    }

    let secret = std::fs::read_to_string(&old_key)?;
    for line in ["audit", "events", "operation list", "backup key list"] {
        let output = cluster.does(&format!("-o json {line}")).await?;
        ensure!(!output.contains(&secret), "{line}");
    }
    ensure!(!any_file_contains(
        &cluster.local.nodes[0].folder,
        secret.as_bytes()
    )?);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn scheduled_backups_open_in_an_empty_cluster() -> anyhow::Result<()> {
    let (cluster, local) = (
        TestCluster::start(Setup::nodes(3)).await?,
        tempfile::tempdir()?,
    );
    let expected = stopped_vm(&cluster, "db").await?;
    let (key, id) = create_key(&cluster, &local.path().join("key")).await?;
    cluster
        .does(&format!("backup key add {key} --volume vol-a"))
        .await?;
    let schedule = "backup schedule set often --vm db --to-volume vol-a --every 10s --keep-last 9";
    cluster.does(schedule).await?;
    let scheduled = wait_until("an incremental backup", async || {
        let listed = json(&cluster, "backup list db --volume vol-a").await?;
        Ok((!listed[1].is_null()).then(|| listed[1].clone()))
    });
    let backup = scheduled.await?;
    ensure!(
        backup["key_id"] == *id && backup["full"] == false,
        "{backup}"
    );
    cluster.does("backup schedule remove often").await?;

    let (empty, url) = (one_node().await?, cluster.local.volume_url());
    let restore = format!(
        "vm restore {} --from-volume {url} --no-start",
        text(&backup, "name")
    );
    empty.refuses(&restore, &id).await?;
    empty.does(&format!("{restore} --key-file {key}")).await?;
    ensure!(contents(&empty, "db").await? == expected);
    Ok(())
}
