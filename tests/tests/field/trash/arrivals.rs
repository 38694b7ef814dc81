//! A VM from another cluster must leave room for the guests and the trash of its new volume.

use std::fs;
use std::path::PathBuf;

use anyhow::ensure;
use host_util::testing::wait_until;
use tests::cluster::{Setup, TestVm};
use tests::pair::Pair;

use super::{SmallTmpfs, add_small_volume, free_bytes, trash};

const SHORTAGE: &str = "not enough space on volume small";
const MOVE: &str = "migrate big --to-cluster west --with-storage";

/// Starts two clusters. West accepts VMs on a volume of 32 MiB with a trash, and east has the stopped VM `big`.
async fn start(data_mib: usize) -> anyhow::Result<(Pair, SmallTmpfs, PathBuf)> {
    let setup = Setup {
        trash: true,
        ..Setup::default()
    };
    let pair = Pair::start(setup, "").await?;
    let [east, west] = &pair.0;
    let (small, folder) = add_small_volume(west).await?;
    west.does("-y remote set east --volume small").await?;
    west.does("vm create old --self-check --disk small:1MiB --no-start")
        .await?;
    west.does("-y vm delete old").await?;
    let big = TestVm {
        disk_bytes: 64 << 20,
        ..TestVm::small("big")
    };
    east.create(&big).await?;
    east.stop("big").await?;
    let mut file = fs::File::create(east.local.nfs_root().join("big.raw"))?;
    std::io::Write::write_all(&mut file, &vec![1; data_mib << 20])?;
    file.set_len(big.disk_bytes)?;
    Ok((pair, small, folder))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_vm_that_does_not_fit_is_refused_before_its_copy() -> anyhow::Result<()> {
    if !tests::all_or_skip("field") {
        return Ok(());
    }
    let (pair, _small, _) = start(30).await?;
    let [east, west] = &pair.0;
    let dry_run = format!("{MOVE} --dry-run");
    for line in [
        dry_run.as_str(),
        MOVE,
        "replica create big --to-cluster west",
    ] {
        let output = east.ctl(&Vec::from_iter(line.split(' '))).await?;
        let said = format!("{}{}", output.out, output.err);
        ensure!(said.contains(SHORTAGE), "{line}: {said}");
    }
    ensure!(trash(west).await?.len() == 1 && west.vm("big").await.is_err());
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failover_on_a_full_volume_is_refused_or_says_what_it_waits_for() -> anyhow::Result<()> {
    if !tests::all_or_skip("field") {
        return Ok(());
    }
    let (pair, _small, folder) = start(2).await?;
    let [east, west] = &pair.0;
    east.does("replica create big --to-cluster west").await?;
    west.replica_when("big", "the first point", |it| !it.points.is_empty())
        .await?;
    west.does("-y volume trash empty small").await?;
    let filler = folder.join(".filler");
    fs::write(&filler, vec![1; free_bytes(&folder)? - (256 << 10)])?;
    west.refuses("replica test big", SHORTAGE).await?;
    west.refuses("-y replica failover big", SHORTAGE).await?;

    fs::remove_file(&filler)?;
    west.arm("n1", "replica.after_role=hold")?;
    let failover = ["-y", "--timeout", "2s", "replica", "failover", "big"];
    let said = west.ctl(&failover).await?.err;
    ensure!(said.contains("is not on its volume yet"), "{said}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_sparse_vm_is_accepted_and_aborted_when_space_runs_out() -> anyhow::Result<()> {
    if !tests::all_or_skip("field") {
        return Ok(());
    }
    let (pair, _small, folder) = start(2).await?;
    let [east, west] = &pair.0;
    west.arm("n1", "remote.after_file=hold")?;
    east.does(&format!("--no-wait {MOVE}")).await?;
    let is_copied = async || Ok((free_bytes(&folder)? <= 30 << 20).then_some(()));
    wait_until("the copy", is_copied).await?;
    fs::write(
        folder.join(".filler"),
        vec![1; free_bytes(&folder)? - (1 << 20)],
    )?;
    let is_aborted = async || {
        let events = east.events().await?;
        Ok(events.into_iter().find(|it| it.kind == "migration.aborted"))
    };
    let event = wait_until("the abort", is_aborted).await?;
    ensure!(event.detail.contains(SHORTAGE), "{event:?}");
    west.arm("n1", "")?;
    west.does("volume trash restore --vm old").await.map(drop)
}
