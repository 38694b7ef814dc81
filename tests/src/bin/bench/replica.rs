//! `cargo xtask bench replica`: replicates a VM over 100 Mbit/s with a 20 ms round trip, and fails over.
//!
//! The load is written through an export, whose monitor has the disk stack of a guest. The kernel limits and counts the
//! link's traffic, and a relay delays it.

mod aging;

use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use clap::Parser;
use rand::{Rng, RngExt};
use test_servers::host;
use tests::cluster::{Leases, Setup, TestCluster};
use tests::figures;
use tests::pair::Pair;
use tests::pair::replicas::Export;

use crate::setup::run_in;

const BLOCK_BYTES: u64 = 64 << 10;
/// 2 MiB/s of whole blocks.
const WRITE_INTERVAL: Duration = Duration::from_micros(31_250);
/// The size of the disk that the load overwrites. It is full of data.
const SPAN_BYTES: u64 = 512 << 20;
/// Half of the disk is verified in each cycle, at four times the default rate for 1 TiB.
const VERIFY_EVERY: &str = "70s";
/// The length of a round with that setting.
const VERIFICATION_ROUND: Duration = Duration::from_secs(60);
const CYCLE: Duration = Duration::from_secs(30);

#[derive(Parser)]
pub struct Args {
    /// Measured cycles, and failovers of each size.
    #[arg(long, default_value_t = 5)]
    rounds: u32,
    /// Instead, run this many cycles in quick succession, and compare the memory with that after as many other log entries.
    #[arg(long, value_parser = clap::value_parser!(u16).range(64..))]
    cycles: Option<u16>,
}

pub fn run(args: Args, result: &mut figures::Result) -> anyhow::Result<()> {
    if let Some(cycles) = args.cycles {
        return crate::setup::runtime()?.block_on(aging::measure(cycles.into(), result));
    }
    if let Some(reason) = host::missing(&["tc", "nft"]) {
        bail!("cannot run: {reason}");
    }
    host::isolated(|| {
        crate::setup::runtime()?.block_on(async {
            let setup = Setup {
                relay: true,
                ..Setup::new(1, Leases::Standard)
            };
            let pair = Pair::start(setup, "").await?;
            let outcome = async {
                limit_link(&pair)?;
                cycles(&pair, args.rounds, result).await?;
                failovers(&pair, args.rounds, result).await
            };
            let outcome = outcome.await;
            pair.finish(outcome)
        })
    })
}

/// Shapes and counts what the first site sends to the second. Also counts the answers, and what its NFS server sends.
fn limit_link(pair: &Pair) -> anyhow::Result<()> {
    let [east, west] = &pair.0;
    let (from, to) = (
        east.local.nodes[0].address.ip(),
        west.local.nodes[0].address.ip(),
    );
    let server = east.local.plan.ip(0);
    for (east, west) in pair.links() {
        pair.0
            .iter()
            .for_each(|it| it.relay.delay(east, west, Duration::from_millis(10)));
    }
    for line in [
        "tc qdisc add dev lo root handle 1: htb".to_owned(),
        "tc class add dev lo parent 1: classid 1:1 htb rate 100mbit quantum 65536".to_owned(),
        format!(
            "tc filter add dev lo parent 1: protocol ip u32 match ip src {from} match ip dst {to} flowid 1:1"
        ),
        format!(
            "nft add table ip bench; add counter ip bench link; add counter ip bench back; add counter ip bench read; \
             add chain ip bench received {{ type filter hook input priority 0; }}; \
             add rule ip bench received ip saddr {from} ip daddr {to} counter name link; \
             add rule ip bench received ip saddr {to} ip daddr {from} counter name back; \
             add rule ip bench received ip saddr {server} counter name read"
        ),
    ] {
        run_in(&east.local.plan.folder, &line)?;
    }
    Ok(())
}

fn counted_bytes(cluster: &TestCluster, counter: &str) -> anyhow::Result<f64> {
    let listed = run_in(
        &cluster.local.plan.folder,
        &format!("nft --json list counter ip bench {counter}"),
    )?;
    let listed: serde_json::Value = serde_json::from_str(&listed)?;
    listed["nftables"][1]["counter"]["bytes"]
        .as_f64()
        .context("no counter")
}

async fn create(cluster: &TestCluster, vm: &str, disks: &str) -> anyhow::Result<()> {
    let guest = "--self-check --memory 32MiB --working-set 1MiB --no-start";
    cluster
        .does(&format!("vm create {vm} {guest} {disks}"))
        .await
        .map(drop)
}

async fn replicate(pair: &Pair, vm: &str) -> anyhow::Result<()> {
    pair.0[0]
        .does(&format!(
            "replica create {vm} --to-cluster west --every 30s"
        ))
        .await?;
    next_point(pair, vm).await
}

async fn next_point(pair: &Pair, vm: &str) -> anyhow::Result<()> {
    let before = pair.0[0].replica(vm).await?.newest_point_at_ms;
    pair.0[0]
        .replica_when(vm, "a point", |it| it.newest_point_at_ms > before)
        .await
        .map(drop)
}

/// Writes for one cycle. Returns the mean latency in ms, and the bytes of the distinct blocks.
async fn load(export: &Export) -> anyhow::Result<(f64, f64)> {
    let mut data = vec![0; BLOCK_BYTES as usize];
    let (mut ticks, began) = (tokio::time::interval(WRITE_INTERVAL), Instant::now());
    let (mut blocks, mut latencies) = (std::collections::BTreeSet::new(), Vec::new());
    while began.elapsed() < CYCLE {
        rand::rng().fill_bytes(&mut data);
        let block = rand::rng().random_range(0..SPAN_BYTES / BLOCK_BYTES);
        ticks.tick().await;
        let sent = Instant::now();
        export.write(0, block * BLOCK_BYTES, &data).await?;
        latencies.push(sent.elapsed());
        blocks.insert(block);
    }
    let mean = latencies.iter().sum::<Duration>() / latencies.len() as u32;
    Ok((
        mean.as_secs_f64() * 1e3,
        (blocks.len() as u64 * BLOCK_BYTES) as f64,
    ))
}

/// The highest age of the receiver's newest point during one cycle, in seconds.
async fn highest_lag_s(west: &TestCluster) -> anyhow::Result<f64> {
    let (began, mut highest_ms) = (Instant::now(), 0);
    while began.elapsed() < CYCLE {
        let at_ms = west.replica("db").await?.newest_point_at_ms;
        highest_ms =
            highest_ms.max((host_util::clock::realtime_ns() / 1_000_000).saturating_sub(at_ms));
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
    Ok(highest_ms as f64 / 1e3)
}

/// Two equal VMs get the same load at the same time, and one of them is replicated.
async fn cycles(pair: &Pair, rounds: u32, result: &mut figures::Result) -> anyhow::Result<()> {
    let [east, west] = &pair.0;
    let mut exports = Vec::new();
    for vm in ["db", "plain"] {
        create(east, vm, &format!("--disk vol-a:{SPAN_BYTES}B")).await?;
        let export = Export::open(east, vm).await?;
        for offset in (0..SPAN_BYTES).step_by(8 << 20) {
            export.write(0, offset, &vec![1; 8 << 20]).await?;
        }
        exports.push(export);
    }
    replicate(pair, "db").await?;
    east.does(&format!("replica set db --verify-every {VERIFY_EVERY}"))
        .await?;
    let mut link_rates = Vec::new();
    let (mut lags, mut sent, mut latencies) = (Vec::new(), Vec::new(), Vec::new());
    // The first round only brings the load's data to the link.
    for round in 0..=rounds {
        let before = counted_bytes(east, "link")?;
        let offset = async {
            tokio::time::sleep(WRITE_INTERVAL / 2).await;
            load(&exports[1]).await
        };
        let ((ours_ms, changed), (plain_ms, _), lag_s) =
            tokio::try_join!(load(&exports[0]), offset, highest_lag_s(west))?;
        let link = counted_bytes(east, "link")? - before;
        eprintln!(
            "round {round}: lag {lag_s:.1} s, {:.1} MiB sent, {ours_ms:.2} against {plain_ms:.2} ms",
            link / 1_048_576.0
        );
        if round > 0 {
            lags.push(lag_s);
            sent.push(link / changed);
            link_rates.push(link / CYCLE.as_secs_f64());
            latencies.push(ours_ms / plain_ms);
        }
    }
    result.add_rounds("replica_lag_s", &lags, "s");
    result.add_rounds("sent_over_changed", &sent, "×");
    result.add_rounds("write_latency_over_plain", &latencies, "×");
    let verification_rate =
        verification_bytes(east, &exports[0]).await? / VERIFICATION_ROUND.as_secs_f64();
    let shares = Vec::from_iter(link_rates.iter().map(|it| 100.0 * verification_rate / it));
    result.add_rounds("verification_share_of_link", &shares, "%");
    for export in exports {
        export.close().await?;
    }
    east.does("-y replica delete db").await.map(drop)
}

/// The traffic in both directions during one round without passes, including the clusters' periodic reports.
async fn verification_bytes(east: &TestCluster, export: &Export) -> anyhow::Result<f64> {
    east.does("replica set db --every 1d --verify-every 30s")
        .await?;
    // A slice lists the blocks that were written since the last pass.
    load(export).await?;
    let mut totals = Vec::new();
    for _ in 0..2 {
        let before = east.replica("db").await?.verified_at_ms;
        let view = east
            .replica_when("db", "the end of a round", |it| it.verified_at_ms > before)
            .await?;
        ensure!(view.mismatch_at_ms == 0, "{view:?}");
        totals.push(counted_bytes(east, "link")? + counted_bytes(east, "back")?);
    }
    Ok(totals[1] - totals[0])
}

/// Each failover has its own running guest, which writes only its small first disk.
async fn failovers(pair: &Pair, rounds: u32, result: &mut figures::Result) -> anyhow::Result<()> {
    let [east, west] = &pair.0;
    create(east, "idle", "--disk vol-a:1TiB").await?;
    let export = Export::open(east, "idle").await?;
    export.write(0, 0, &vec![1; 8 << 20]).await?;
    replicate(pair, "idle").await?;
    let mut reads = Vec::new();
    for _ in 0..rounds.min(3) {
        let before = counted_bytes(east, "read")?;
        next_point(pair, "idle").await?;
        reads.push((counted_bytes(east, "read")? - before) / 1_048_576.0);
    }
    result.add_rounds("idle_cycle_mib", &reads, "MiB");
    export.close().await?;
    for (figure, size) in [
        ("replica_failover_s", "10GiB"),
        ("replica_failover_1tib_s", "1TiB"),
    ] {
        let mut times = Vec::new();
        for round in 0..rounds {
            let vm = format!("f{}-{round}", size.to_lowercase());
            create(east, &vm, &format!("--disk vol-a:1MiB --disk vol-a:{size}")).await?;
            east.start_vm(&vm).await?;
            replicate(pair, &vm).await?;
            let began = Instant::now();
            west.does(&format!("-y replica failover {vm}")).await?;
            times.push(began.elapsed().as_secs_f64());
            west.stop(&vm).await?;
            west.does(&format!("-y replica delete {vm}")).await?;
        }
        result.add_rounds(figure, &times, "s");
    }
    Ok(())
}
