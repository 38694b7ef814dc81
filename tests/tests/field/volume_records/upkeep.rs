//! Repairing, moving and deleting images, and changing or removing their volumes.

use std::fs;

use anyhow::ensure;
use tests::cluster::{Setup, TestCluster};

use super::{PC, Site, contents};
use crate::{alert, alert_ends};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn image_is_repaired_moved_and_restored() -> anyhow::Result<()> {
    let Some(site) = Site::start().await? else {
        return Ok(());
    };
    let library = site.add_volume("library").await?;
    let lost = site.import("base", 1, "library").await?;
    site.link("web", "base").await?;
    site.write("web", 2).await?;
    fs::remove_file(library.join(lost))?;
    site.refuses(&site.import_line("base", 7, "library")?, "data differs")
        .await?;
    alert(&site.cluster, "image-damaged").await?;
    let damaged = site.import("base", 1, "library").await?;
    site.check("web", 1, 2).await?;

    fs::write(library.join(damaged), contents(7, 7))?;
    site.refuses("image verify base", "no longer matches")
        .await?;
    site.import("base", 1, "library").await?;
    alert_ends(&site.cluster, "image-damaged").await?;
    site.does("image move base --volume vol-a").await?;
    site.does("volume remove library").await?;

    site.does("vm delete web").await?;
    site.does("volume retain vol-a web.raw").await?;
    site.does("volume trash restore --vm web").await?;
    site.check("web", 1, 2).await?;

    let spare = site.import("spare", 3, "vol-a").await?;
    site.does("image delete spare").await?;
    site.does(&format!("volume trash restore vol-a {spare}"))
        .await?;
    site.does("image verify spare").await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn interrupted_fill_is_never_taken_for_a_full_copy() -> anyhow::Result<()> {
    let Some(site) = Site::start().await? else {
        return Ok(());
    };
    // A shared directory has no fence, so only running VMs are filled there.
    let disks = site.add_volume("disks").await?;
    site.add_volume("library").await?;
    site.import("base", 1, "library").await?;
    site.cluster.arm("n1", "fill.before_step=hold")?;
    let create = async |vm: &str| {
        site.does(&format!("vm create {vm} {PC} --disk disks:2MiB:base"))
            .await?;
        site.does(&format!("vm stop {vm} --force")).await?;
        anyhow::Ok(site.cluster.vm(vm).await?.disks.remove(0).path)
    };
    let unfilled = create("instant").await?;
    site.refuses("vm prepare instant", "still lacks data")
        .await?;
    site.does(&format!(
        "vm create copied {PC} --disk disks:2MiB:base --no-start"
    ))
    .await?;
    let copied = site.cluster.vm("copied").await?.disks.remove(0).path;
    ensure!(fs::read(disks.join(copied))? == contents(1, 1));
    site.does("vm prepare copied").await?;

    site.does("vm delete copied").await?;
    site.does("vm delete instant --keep-disks").await?;
    site.does("image delete base").await?;
    let removals = ["volume remove library", "volume remove disks"];
    for removal in removals {
        site.refuses(removal, &unfilled).await?;
    }
    site.does(&format!("volume delete-file disks {unfilled}"))
        .await?;
    for removal in removals {
        site.does(removal).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn volume_passes_from_one_node_to_another() -> anyhow::Result<()> {
    let cluster = TestCluster::start(Setup::nodes(2)).await?;
    let folder = tempfile::tempdir()?;
    let add = format!("volume add own dir:{} --nodes n1", folder.path().display());
    cluster.does(&add).await?;
    cluster
        .does("vm create db --self-check --memory 32 --disk own:4MiB")
        .await?;
    let only_n2 = "-y volume set own --nodes n2";
    cluster.refuses(only_n2, "n1 may be using own").await?;
    cluster.does("-y volume set own --nodes n1,n2").await?;
    cluster.does("migrate db --to n2").await?;
    cluster.does(only_n2).await?;
    cluster.wait_progress("db").await.map(drop)
}
