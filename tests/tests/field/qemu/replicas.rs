//! A replicated QEMU guest keeps its files, UEFI variables and TPM state.

use anyhow::{Context, ensure};
use proto::admin::VmState;
use tests::cluster::{Setup, TestCluster};
use tests::counter;
use tests::pair::Pair;
use tests::pc::worker_or_skip;

use super::{VM, boot, guest_finds, wait_working};

/// Writes a word to a file and a UEFI variable, and returns the TPM's next count. The file is not flushed.
async fn mark(cluster: &TestCluster, word: &str) -> anyhow::Result<u64> {
    let command = format!("echo {word} >/data/word; worker efi set {word}; worker tpm");
    Ok(cluster.shell(VM, &command).await?.parse::<u64>()? + 1)
}

async fn finds(cluster: &TestCluster, vm: &str, word: &str, count: u64) -> anyhow::Result<()> {
    cluster.wait_worker(vm, |it| it.flushed > it.found).await?;
    let command = "cat /data/word; worker efi get; worker tpm";
    let found = cluster.shell(vm, command).await?;
    ensure!(found == format!("{word}\n{word}\n{count}"), "{found}");
    Ok(())
}

async fn is_quiesced(cluster: &TestCluster, point: &str) -> anyhow::Result<Option<bool>> {
    let mut points = cluster.replica(VM).await?.points.into_iter();
    Ok(points.find(|it| it.name == point).context("gone")?.quiesced)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn uefi_guest_with_tpm_is_tested_failed_over_and_brought_back() -> anyhow::Result<()> {
    if !worker_or_skip("uefi_guest_with_tpm_is_tested_failed_over_and_brought_back") {
        return Ok(());
    }
    let setup = Setup {
        relay: true,
        clocks: true,
        ..Setup::nodes(1)
    };
    let (pair, mut shift_s) = (Pair::start(setup, "").await?, 0);
    let [east, west] = &pair.0;
    let outcome = async {
        east.import_worker().await?;
        boot(east, "--memory 256 --firmware uefi --tpm").await?;
        guest_finds(east, "pidof qemu-ga").await?;
        east.does("replica create pc --to-cluster west --every 30s")
            .await?;
        let point = pair.next_point(1, VM, &mut shift_s).await?;
        ensure!(is_quiesced(west, &point).await?.is_none());
        east.does("replica set pc --quiesce").await?;
        let count = mark(east, "first").await?;
        let point = pair.next_point(1, VM, &mut shift_s).await?;
        ensure!(is_quiesced(west, &point).await? == Some(true));
        wait_working(east, 1).await?;

        west.does("replica test pc").await?;
        finds(west, "pc-test", "first", count).await?;
        west.does("-y replica test --end").await?;

        pair.cut();
        mark(east, "unreplicated").await?;
        west.does("-y replica failover pc").await?;
        finds(west, VM, "first", count).await?;
        pair.heal();
        pair.next_point(0, VM, &mut shift_s).await?;
        ensure!(east.vm(VM).await?.state() == VmState::Stopped);

        let count = mark(west, "second").await?;
        west.does("-y replica switch pc").await?;
        finds(east, VM, "second", count).await
    };
    let outcome = outcome.await;
    pair.finish(outcome)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_switch_reports_a_guest_that_was_powered_off() -> anyhow::Result<()> {
    let pair = Pair::start(Setup::nodes(1), "").await?;
    let [east, west] = &pair.0;
    let outcome = async {
        counter::start(east, VM, "n1").await?;
        // The guest reboots at 20, and a reboot would count as its shutdown.
        counter::counts_beyond(east, VM, 20).await?;
        east.does("vm set pc --shutdown-timeout 1s").await?;
        east.does("replica create pc --to-cluster west").await?;
        east.replica_when(VM, "a point", |it| it.state == "current")
            .await?;
        let said = east.ctl(&["-y", "replica", "switch", VM]).await?;
        ensure!(said.err.contains("was powered off"), "{said:?}");
        west.wait_running(VM).await.map(drop)
    };
    let outcome = outcome.await;
    pair.finish(outcome)
}
