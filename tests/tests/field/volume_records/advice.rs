//! The scan reports what it guesses, revives and omits, and refusals name a next step that works.

use std::fs;

use anyhow::ensure;
use host_util::testing::wait_until;

use super::{MIB, PC, Site};
use crate::operations::{json, text};
use crate::recovery::start_successor_on;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn scan_reports_guessed_hardware_the_trash_and_missing_cds() -> anyhow::Result<()> {
    let Some(mut site) = Site::start().await? else {
        return Ok(());
    };
    let isos = site.add_volume("isos").await?;
    let iso = site.path("cd.iso");
    let mut data = vec![0; MIB];
    data[0x8000..0x8006].copy_from_slice(b"\x01CD001");
    fs::write(&iso, data)?;
    let mut paths = Vec::new();
    for (name, volume) in [("far", "isos"), ("near", "vol-a")] {
        let import = format!(
            "image import {} --name {name} --volume {volume}",
            iso.display()
        );
        paths.push(text(&json(&site.cluster, &import).await?, "path").to_owned());
    }
    let record = isos.join(format!(".baton-files/{}.json", paths[0]));
    wait_until("the CD's record", async || {
        Ok(fs::read_to_string(&record)?
            .contains("checksum")
            .then_some(()))
    })
    .await?;
    site.import("base", 1, "vol-a").await?;
    let old = site.import("old", 2, "vol-a").await?;
    for vm in ["bare", "gone", "web"] {
        site.link(vm, "base").await?;
        site.wait_defined(vm, "/spec").await?;
    }
    let (bare, gone) = (
        site.definition("bare").await?,
        site.definition("gone").await?,
    );
    site.does("vm delete gone").await?;
    site.does("image delete old").await?;
    let insert = "vm set web --cdrom far --cdrom near";
    site.does(insert).await?;
    site.wait_defined("web", "/spec/boot/disk/cdroms/1").await?;
    site.wait_recorded(&old, "true").await?;
    wait_until("the mark of the deleted VM", async || {
        Ok(fs::read_to_string(&gone)?
            .contains("superseded")
            .then_some(()))
    })
    .await?;

    let url = site.cluster.local.volume_url();
    start_successor_on(&mut site.cluster, url).await?;
    fs::remove_file(bare)?;
    let scan = ["-y", "cluster", "recover", "--scan", "vol-a"];
    let notes = site.cluster.ctl(&scan).await?.ended(0)?.err;
    for words in [
        "bare has no stored definition",
        "gone was in the trash",
        &format!("{old} had been deleted"),
        "web lacks the CD far;",
        insert,
    ] {
        ensure!(notes.contains(words), "no `{words}` in {notes}");
    }
    ensure!(notes.matches("note: ").count() == 4, "{notes}");

    site.add_volume("isos").await?;
    let scan = "cluster recover --scan isos";
    site.cluster.refuses(scan, "Register these images?").await?;
    site.does(scan).await?;
    site.does(insert).await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn refusals_name_a_next_step_that_works() -> anyhow::Result<()> {
    let Some(site) = Site::start().await? else {
        return Ok(());
    };
    site.add_volume("old").await?;
    site.import("base", 1, "old").await?;
    site.refuses("volume remove old", "image move").await?;
    site.does("image move base --volume vol-a").await?;
    site.does("volume remove old").await?;

    site.link("web", "base").await?;
    site.does("vm delete web").await?;
    site.does(&format!("vm create web {PC} --disk vol-a:2MiB --no-start"))
        .await?;
    let restore = "volume trash restore --vm web";
    site.refuses(restore, "with --new-name").await?;
    site.does(&format!("{restore} --new-name www")).await?;

    site.does("vm delete www").await?;
    let empty = "volume trash empty vol-a web.raw";
    site.refuses("image delete base", empty).await?;
    site.does(empty).await?;
    site.does("image delete base").await.map(drop)
}
