//! Recoveries from a volume alone, and from a cluster backup that is older than the volume.

use std::fs;

use anyhow::{Context, ensure};
use serde_json::json;

use super::{PC, Site, contents};
use crate::operations::json;
use crate::recovery::{restore, start_successor_on};

const SCAN: &str = "cluster recover --scan vol-a";

async fn back_up(site: &Site) -> anyhow::Result<String> {
    let backup = site.path("lab.backup").display().to_string();
    site.does(&format!("cluster backup create --to {backup}"))
        .await?;
    Ok(backup)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn scan_returns_an_image_and_its_clone_with_a_pending_revert() -> anyhow::Result<()> {
    let Some(mut site) = Site::start().await? else {
        return Ok(());
    };
    let image = site.import("base", 1, "vol-a").await?;
    site.link("web", "base").await?;
    for (snapshot, byte) in [("first", 2), ("second", 3)] {
        site.does(&format!("vm snapshot create web {snapshot}"))
            .await?;
        site.write("web", byte).await?;
    }
    site.does("vm snapshot revert web second").await?;
    site.wait_defined("web", "/snapshots/reverts_to").await?;
    site.wait_recorded(&image, "checksum").await?;

    let url = site.cluster.local.volume_url();
    start_successor_on(&mut site.cluster, url).await?;
    let found = json(&site.cluster, &format!("-y {SCAN}")).await?;
    ensure!(
        found["images"] == json!(["base"]) && found["made"] == json!(["web"]),
        "{found}"
    );
    site.check("web", 1, 2).await?;
    site.does("vm snapshot revert web first").await?;
    site.check("web", 1, 1).await?;
    ensure!(fs::read(site.cluster.local.nfs_root().join(image))? == contents(1, 1));
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restore_returns_snapshots_and_resumes_or_refuses_a_revert() -> anyhow::Result<()> {
    let Some(mut site) = Site::start().await? else {
        return Ok(());
    };
    site.import("base", 1, "vol-a").await?;
    for vm in ["web", "db"] {
        site.link(vm, "base").await?;
        site.does(&format!("vm snapshot create {vm} first")).await?;
        site.write(vm, 2).await?;
    }
    let backup = back_up(&site).await?;
    site.does("vm snapshot create web second").await?;
    site.write("web", 3).await?;
    for (vm, snapshot) in [("web", "second"), ("db", "first")] {
        site.does(&format!("vm snapshot revert {vm} {snapshot}"))
            .await?;
        site.wait_defined(vm, "/snapshots/reverts_to").await?;
    }
    for file in fs::read_dir(site.cluster.local.nfs_root())?.flatten() {
        let name = file.file_name().to_string_lossy().into_owned();
        if name.starts_with("db.") && name.ends_with(".snap") {
            fs::remove_file(file.path())?;
        }
    }

    restore(&mut site.cluster, &backup).await?;
    let is_compared =
        async || anyhow::Ok((site.cluster.vm("web").await?.snapshots.len() == 2).then_some(()));
    super::wait_until("the snapshots", is_compared).await?;
    site.refuses("vm start db", "partly reverted").await?;
    site.does("vm stop db").await?;
    for vm in ["web", "db"] {
        // The file of web has a chosen name, and a token from the lost log.
        site.does(&format!("vm set {vm} --accept-disks")).await?;
        site.check(vm, 1, 2).await?;
    }
    site.does("vm snapshot revert web first").await?;
    site.check("web", 1, 1).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn disks_that_are_newer_than_the_backup_keep_their_images() -> anyhow::Result<()> {
    let Some(mut site) = Site::start().await? else {
        return Ok(());
    };
    for (image, byte) in [("old", 1), ("new", 2), ("spare", 3)] {
        site.import(image, byte, "vol-a").await?;
    }
    site.link("db", "old").await?;
    let backup = back_up(&site).await?;
    site.does("vm delete db --purge").await?;
    // This takes the name of the purged file.
    site.link("db", "new").await?;
    site.write("db", 9).await?;
    site.link("web", "spare").await?;
    site.wait_defined("web", "/spec").await?;

    restore(&mut site.cluster, &backup).await?;
    site.refuses("image delete spare", "web.raw on vol-a is incomplete")
        .await?;
    site.does(&format!("{SCAN} --only web")).await?;
    site.check("web", 3, 3).await?;
    site.does("vm delete db").await?;
    site.does(&format!(
        "vm create db {PC} --disk vol-a:existing:db.raw --no-start"
    ))
    .await?;
    site.check("db", 2, 9).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn disk_without_its_map_is_refused_until_the_map_is_given_up() -> anyhow::Result<()> {
    let Some(mut site) = Site::start().await? else {
        return Ok(());
    };
    site.import("base", 1, "vol-a").await?;
    site.link("known", "base").await?;
    let backup = back_up(&site).await?;
    site.link("found", "base").await?;
    site.wait_recorded("found.raw", "backed").await?;
    let files = site.does("volume files vol-a").await?;
    let mut maps = files.split_whitespace().filter(|it| it.ends_with(".fill"));
    for map in maps.clone() {
        fs::remove_file(site.cluster.local.nfs_root().join(map))?;
    }

    restore(&mut site.cluster, &backup).await?;
    site.refuses("vm start known", ".fill of known is missing")
        .await?;
    let map = maps.find(|it| it.starts_with("found")).context("no map")?;
    let advice = format!("volume delete-file vol-a {map}");
    let scanned = site
        .cluster
        .ctl(&["-y", "cluster", "recover", "--scan", "vol-a"])
        .await?;
    ensure!(
        scanned.code != 0 && scanned.out.contains(&advice),
        "{scanned:?}"
    );
    site.does(&advice).await?;
    site.does(SCAN).await?;
    ensure!(site.cluster.vm("found").await?.image_disks.is_none());
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn scan_gives_a_reused_image_name_to_the_newest_file() -> anyhow::Result<()> {
    let Some(mut site) = Site::start().await? else {
        return Ok(());
    };
    let old = site.import("base", 1, "vol-a").await?;
    site.wait_recorded(&old, "checksum").await?;
    site.does("image delete base").await?;
    let new = site.import("base", 2, "vol-a").await?;
    site.wait_recorded(&new, "checksum").await?;

    let url = site.cluster.local.volume_url();
    start_successor_on(&mut site.cluster, url).await?;
    site.does(SCAN).await?;
    site.link("web", "base").await?;
    site.check("web", 2, 2).await
}
