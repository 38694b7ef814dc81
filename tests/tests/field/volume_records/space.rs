//! Copies onto a volume of 32 MiB, which reserves 1.6 MiB for its guests and as much for its trash.

use std::fs;
use std::io::Write;

use anyhow::ensure;
use host_util::testing::wait_until;
use tests::scrape;

use super::{MIB, PC, Site, contents};
use crate::SmallTmpfs;
use crate::operations::{json, text};

const SHORTAGE: &str = "not enough space on volume small";

async fn start() -> anyhow::Result<Option<(Site, SmallTmpfs)>> {
    if !tests::all_or_skip("field") {
        return Ok(None);
    }
    let Some(site) = Site::start().await? else {
        return Ok(None);
    };
    fs::create_dir(site.path("small"))?;
    let small = SmallTmpfs::mount(&site.path("small"), 32)?;
    site.add_volume("small").await?;
    site.import("base", 1, "vol-a").await?;
    Ok(Some((site, small)))
}

/// Fills the volume until the node sees no more than this much free space.
async fn leave_free(site: &Site, bytes: usize) -> anyhow::Result<()> {
    let found = nix::sys::statvfs::statvfs(&site.path("small"))?;
    let free_bytes = (found.blocks_available() * found.fragment_size()) as usize;
    fs::write(
        site.path(&format!("small/.filler-{bytes}")),
        vec![1; free_bytes - bytes],
    )?;
    let is_seen = async || {
        let figures = scrape::figures(&site.cluster, "n1").await?;
        let free = figures.get(r#"clusterd_volume_free_bytes{volume="small"}"#);
        // The cluster may have removed a temporary file meanwhile.
        Ok(free
            .is_some_and(|it| (*it as usize) < bytes + MIB / 4)
            .then_some(()))
    };
    wait_until("a probe of the volume", is_seen).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn copies_that_do_not_fit_are_refused() -> anyhow::Result<()> {
    let Some((site, _small)) = start().await? else {
        return Ok(());
    };
    let create = |vm: &str| format!("vm create {vm} {PC} --disk small:2MiB:base --no-start");
    site.does(&create("db")).await?;
    let backup = json(&site.cluster, "vm backup db --to-volume vol-a").await?;
    let is_deleted = async || {
        let events = site.cluster.events().await?;
        Ok(events
            .iter()
            .any(|it| it.kind == "file.deleted")
            .then_some(()))
    };
    wait_until("the deletion of the backup's snapshot", is_deleted).await?;
    site.write("db", 2).await?;
    site.link("web", "base").await?;

    // The copy would fit, but leave too little to keep the replaced disk.
    leave_free(&site, 4 * MIB).await?;
    let restore = format!("vm restore {} --from-volume vol-a", text(&backup, "name"));
    site.refuses(&format!("{restore} --in-place"), SHORTAGE)
        .await?;
    leave_free(&site, 3 * MIB).await?;
    for line in [
        create("new").as_str(),
        site.import_line("other", 3, "small")?.as_str(),
        "vm clone db copy",
        "vm move-storage web --to-volume small",
        "image move base --volume small",
    ] {
        site.refuses(line, SHORTAGE).await?;
    }
    site.refuses("cluster set skip_space_check=true", "--skip-space-check")
        .await?;
    let restore = format!("{restore} --name copy --no-start");
    site.refuses(&restore, SHORTAGE).await?;
    site.does(&format!("{restore} --skip-space-check")).await?;
    site.check("copy", 1, 1).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_compressing_volume_takes_a_copy_that_seems_too_large() -> anyhow::Result<()> {
    let Some((site, _small)) = start().await? else {
        return Ok(());
    };
    let source = site.add_volume("large").await?;
    site.does(&format!("vm create db {PC} --disk large:40MiB --no-start"))
        .await?;
    site.does("vm prepare db").await?;
    // Written zeroes occupy the source, but not its copy.
    let disk = site.cluster.vm("db").await?.disks[0].path.clone();
    let mut file = fs::File::options().write(true).open(source.join(disk))?;
    file.write_all(&vec![0; 40 * MIB])?;
    file.sync_all()?;

    let (line, advice) = (
        "vm move-storage db --to-volume small",
        "volume set small --compresses",
    );
    site.refuses(line, advice).await?;
    site.does(advice).await?;
    site.does(line).await?;
    ensure!(site.cluster.vm("db").await?.disks[0].volume == "small");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn fill_pauses_before_it_empties_the_trash() -> anyhow::Result<()> {
    let Some((site, _small)) = start().await? else {
        return Ok(());
    };
    let cluster = &site.cluster;
    site.does(&format!("vm create old {PC} --disk small:1MiB --no-start"))
        .await?;
    site.does("vm delete old").await?;
    cluster.arm("n1", "fill.before_step=hold")?;
    site.does(&format!("vm create web {PC} --disk small:2MiB:base"))
        .await?;
    let free_bytes = 5 * MIB / 2;
    leave_free(&site, free_bytes).await?;
    cluster.arm("n1", "")?;
    let is_paused = async || {
        let operations = site.does("-o json operation list").await?;
        Ok(operations.contains(SHORTAGE).then_some(()))
    };
    wait_until("the pause", is_paused).await?;

    fs::remove_file(site.path(&format!("small/.filler-{free_bytes}")))?;
    let is_filled =
        async || Ok(Some(cluster.vm("web").await?).filter(|it| it.image_disks.is_none()));
    let web = wait_until("the fill", is_filled).await?;
    ensure!(fs::read(site.path("small").join(&web.disks[0].path))? == contents(1, 1));
    site.does("volume trash restore --vm old").await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn live_move_is_aborted_when_space_runs_out() -> anyhow::Result<()> {
    let Some((site, _small)) = start().await? else {
        return Ok(());
    };
    site.does(&format!("vm create web {PC} --disk vol-a:2MiB"))
        .await?;
    site.cluster.arm("n1", "agent.before_send=hold")?;
    site.does("--no-wait vm move-storage web --to-volume small")
        .await?;
    leave_free(&site, MIB).await?;
    let is_aborted = async || {
        let events = site.cluster.events().await?;
        Ok(events.into_iter().find(|it| it.kind == "migration.aborted"))
    };
    let event = wait_until("the abort", is_aborted).await?;
    ensure!(event.detail.contains(SHORTAGE), "{event:?}");
    site.cluster.arm("n1", "")
}
