//! Measures the web console with many VMs, and the cost of open event streams and of wrong passwords for commits.

mod sign_in;

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use clap::{Parser, ValueEnum};
use clusterctl::client::change;
use futures::{StreamExt, TryStreamExt, stream};
use host_util::testing::wait_until;
use proto::admin::{CaShowRequest, ClusterStatusRequest, VmCreateRequest};
use serde_json::json;
use tests::cluster::{Leases, Setup, TestCluster};
use tests::figures::{self, median};
use tokio::task::JoinSet;

const STREAMS: usize = 200;
/// The commits of one round.
const COMMITS: u64 = 200;
/// The interval between commits in a paced round. A busy cluster makes far fewer.
const PACE: Duration = Duration::from_millis(20);

#[derive(Parser)]
pub struct Args {
    /// The number of stopped VMs in the console's list.
    #[arg(long, default_value_t = 10_000)]
    vms: usize,
    /// Rounds of commits with and without streams or wrong passwords. More than 40 would need too many users.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..=40))]
    rounds: u32,
    /// Run only this part.
    #[arg(long)]
    only: Option<Part>,
}

#[derive(Clone, Copy, PartialEq, ValueEnum)]
enum Part {
    Streams,
    SignIn,
    Console,
}

#[tokio::main(worker_threads = 2)]
pub async fn run(args: Args, result: &mut figures::Result) -> anyhow::Result<()> {
    let runs = |part: Part| args.only.is_none_or(|only| only == part);
    if runs(Part::Streams) {
        streams(result, args.rounds).await?;
    }
    if runs(Part::SignIn) {
        sign_in::run(result, args.rounds).await?;
    }
    if runs(Part::Console) {
        console(result, args.vms).await?;
    }
    Ok(())
}

async fn streams(result: &mut figures::Result, rounds: u32) -> anyhow::Result<()> {
    for (name, pace) in [("paced", PACE), ("saturated", Duration::ZERO)] {
        let (with, without) = commit_latencies(rounds, pace).await?;
        result.add_beside(
            &format!("{name}_commit_with_streams_ms"),
            with,
            "ms",
            "without",
            without,
        );
    }
    Ok(())
}

async fn start() -> anyhow::Result<TestCluster> {
    TestCluster::start(Setup::new(3, Leases::Standard)).await
}

/// A change that causes one event.
fn stopped_vm(name: String) -> anyhow::Result<VmCreateRequest> {
    let spec =
        json!({ "vcpus": 1, "memory_mib": 64, "boot": { "self-check": { "working_set_mib": 8 } } });
    Ok(VmCreateRequest {
        change: Some(change(None, "benchmark")),
        name,
        spec: Some(serde_json::from_value(spec)?),
        start: false,
    })
}

/// The mean latency of a commit with and without open streams, each the median of alternating rounds.
async fn commit_latencies(rounds: u32, pace: Duration) -> anyhow::Result<(f64, f64)> {
    let cluster = start().await?;
    let mut api = cluster.api_of(&cluster.leader().await?).await?.api;
    let mut means = [Vec::new(), Vec::new()];
    for round in 0..2 * rounds {
        // Without, with, with, without: the state grows during the run.
        let streams = if matches!(round % 4, 1 | 2) {
            STREAMS
        } else {
            0
        };
        let (_readers, received) = open_streams(&cluster, streams).await?;
        let mut total = Duration::ZERO;
        for number in 0..COMMITS {
            let request = stopped_vm(format!("vm-{round}-{number}"))?;
            let started = Instant::now();
            api.vm_create(request).await?;
            total += started.elapsed();
            if !pace.is_zero() {
                tokio::time::sleep_until((started + pace).into()).await;
            }
        }
        let have_all = async || {
            Ok((received.load(Ordering::Relaxed) >= COMMITS * streams as u64).then_some(()))
        };
        wait_until("every event on every stream", have_all).await?;
        means[usize::from(streams > 0)].push(total.as_secs_f64() * 1e3 / COMMITS as f64);
    }
    Ok((median(&means[1]), median(&means[0])))
}

/// Opens streams on all nodes, each with its own TLS connection, and counts their events.
async fn open_streams(
    cluster: &TestCluster,
    count: usize,
) -> anyhow::Result<(JoinSet<()>, Arc<AtomicU64>)> {
    let mut api = cluster.api().await?.api;
    let roots = api.ca_show(CaShowRequest {}).await?.into_inner().roots;
    let root = roots.first().context("the cluster has no root")?;
    let client = reqwest::Client::builder()
        .add_root_certificate(reqwest::Certificate::from_pem(
            root.certificate_pem.as_bytes(),
        )?)
        .no_proxy()
        .build()?;
    let index = api
        .cluster_status(ClusterStatusRequest {})
        .await?
        .into_inner()
        .applied_index;
    let (mut readers, received) = (JoinSet::new(), Arc::new(AtomicU64::new(0)));
    for node in cluster.local.nodes.iter().cycle().take(count) {
        let url = format!(
            "https://{}/v1/events/watch?after_index={index}&after_sequence={}",
            node.address,
            u32::MAX
        );
        let request = client.get(url).bearer_auth(cluster.local.token()?.line());
        let mut response = request.send().await?.error_for_status()?;
        let received = received.clone();
        readers.spawn(async move {
            while let Ok(Some(chunk)) = response.chunk().await {
                // Each event's data is an object that ends its line.
                let lines = chunk.split(|byte| *byte == b'\n');
                let events = lines.filter(|line| line.ends_with(b"}")).count();
                received.fetch_add(events as u64, Ordering::Relaxed);
            }
        });
    }
    Ok((readers, received))
}

/// Runs the console's own benchmark in Chromium.
async fn console(result: &mut figures::Result, vms: usize) -> anyhow::Result<()> {
    let cluster = start().await?;
    let api = cluster.api_of(&cluster.leader().await?).await?.api;
    eprintln!("creating {vms} VMs");
    stream::iter(0..vms)
        .map(Ok)
        .try_for_each_concurrent(8, |number| {
            let mut api = api.clone();
            async move {
                api.vm_create(stopped_vm(format!("vm-{number:05}"))?)
                    .await?;
                anyhow::Ok(())
            }
        })
        .await?;
    let token = tempfile::NamedTempFile::new()?;
    std::fs::write(&token, cluster.local.token()?.line())?;
    let output = tokio::process::Command::new("npm")
        .args(["run", "--silent", "bench", "--"])
        .arg(format!("https://{}", cluster.local.nodes[0].address))
        .arg(token.path())
        .current_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("../clusterd/console"))
        .output()
        .await
        .context("cannot run npm")?;
    ensure!(
        output.status.success(),
        "the console's benchmark failed: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    let measured: serde_json::Map<_, _> = serde_json::from_slice(&output.stdout)?;
    for (name, value) in measured {
        let unit = if name.ends_with("_ms") { "ms" } else { "" };
        result.add(
            &name,
            value.as_f64().context("a figure is not a number")?,
            unit,
        );
    }
    Ok(())
}
