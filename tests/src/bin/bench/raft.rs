//! `cargo xtask bench raft`: compares a commit on three durable voters with one write and fdatasync on the same disk,
//! to a growing and to a preallocated file.

mod cluster;

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::Context;
use clap::Parser;
use clusterd::raft::{JOURNAL_BYTES, RaftHandle};
use tests::figures::{self, median, percentile};
use tests::sync_latency;

use cluster::{Count, Counter, Node};

/// All voters share one host and disk.
const NODES: u64 = 3;
/// Numbers of clients that propose at the same time, one measurement each.
const CLIENTS: [u64; 2] = [1, 16];
const COMMAND_BYTES: usize = 256;
/// The baselines and the commits alternate in this many slices, because a shared disk's speed varies.
const SLICES: u32 = 6;

#[derive(Parser)]
pub struct Args {
    /// Where to write: chooses the disk.
    #[arg(long, default_value = ".")]
    folder: PathBuf,
    /// How long each measurement takes, seconds.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..=600))]
    seconds: u64,
}

#[tokio::main]
pub async fn run(args: Args, result: &mut figures::Result) -> anyhow::Result<()> {
    let folder = format!("raft-bench.{}", std::process::id());
    let folder = args.folder.join(folder);
    std::fs::create_dir_all(&folder)
        .with_context(|| format!("cannot make {}", folder.display()))?;
    let slice = Duration::from_secs(args.seconds) / SLICES;
    let measured = measure(&folder, slice, result).await;
    std::fs::remove_dir_all(&folder)?;
    measured
}

async fn measure(
    folder: &Path,
    slice: Duration,
    result: &mut figures::Result,
) -> anyhow::Result<()> {
    let nodes = cluster::start(folder, NODES).await?;
    for clients in CLIENTS {
        beside_the_disk(folder, &nodes, clients, slice, result).await?;
    }
    for node in &nodes {
        node.handle.shutdown().await;
    }
    Ok(())
}

/// Measures the commits of `clients` concurrent clients, alternating with the disk baselines.
async fn beside_the_disk(
    folder: &Path,
    nodes: &[Node],
    clients: u64,
    slice: Duration,
    result: &mut figures::Result,
) -> anyhow::Result<()> {
    let leader = nodes
        .iter()
        .find(|node| node.handle.is_leader())
        .context("nobody leads")?;
    // Connections, caches and the allocator settle first.
    propose(&leader.handle, clients, slice).await?;
    let [mut growing, mut alone, mut shared, mut commits] = [const { Vec::new() }; 4];
    let mut committing = Duration::ZERO;
    for _ in 0..SLICES {
        // Deferred writes would distort the baseline.
        for node in nodes {
            node.handle.settle().await;
        }
        let grow = move |path: &Path| sync_latency::grow(path, COMMAND_BYTES, slice);
        let overwrite = move |path: &Path| sync_latency::overwrite(path, JOURNAL_BYTES, slice);
        growing.extend(writers(folder, "growing", 1, grow).await?);
        alone.extend(writers(folder, "preallocated", 1, overwrite).await?);
        // All nodes of this measurement share one disk, which a real cluster's do not.
        shared.extend(writers(folder, "preallocated", NODES, overwrite).await?);
        let begun = Instant::now();
        commits.extend(propose(&leader.handle, clients, slice).await?);
        committing += begun.elapsed();
    }
    let name = |what: &str| format!("commit_{what}, {clients} clients");
    let [growing, alone, shared] = [&growing, &alone, &shared].map(|took| median(took));
    let commit = median(&commits);
    let rate = commits.len() as f64 / committing.as_secs_f64();
    let [us, grows, overwrites] = ["us", "fdatasync, growing", "fdatasync, preallocated"];
    result.add_beside(&name("p50"), commit, us, grows, growing);
    result.add_beside(&name("p50"), commit, us, overwrites, alone);
    result.add(&name("p99"), percentile(&commits, 0.99), us);
    result.add(&name("rate"), rate, "1/s");
    result.add_beside("fdatasync_p50, 3 at once", shared, us, overwrites, alone);
    Ok(())
}

/// Returns the latencies in µs of `count` concurrent writers, each with its own file.
async fn writers(
    folder: &Path,
    name: &str,
    count: u64,
    write: impl Fn(&Path) -> std::io::Result<Vec<Duration>> + Copy + Send + 'static,
) -> anyhow::Result<Vec<f64>> {
    let tasks: Vec<_> = (0..count)
        .map(|writer| folder.join(format!("{name}{writer}")))
        .map(|path| tokio::task::spawn_blocking(move || write(&path)))
        .collect();
    let mut all = Vec::new();
    for task in tasks {
        all.extend(task.await??.into_iter().map(micros));
    }
    Ok(all)
}

/// Returns the commit latencies in µs of `clients` tasks, each with one proposal in flight.
async fn propose(
    leader: &RaftHandle<Counter>,
    clients: u64,
    duration: Duration,
) -> anyhow::Result<Vec<f64>> {
    let end = Instant::now() + duration;
    let tasks: Vec<_> = (0..clients)
        .map(|client| {
            let (leader, filler) = (leader.clone(), "x".repeat(COMMAND_BYTES));
            tokio::spawn(async move {
                let command = Count { client, filler };
                let mut took = Vec::new();
                while Instant::now() < end {
                    let begun = Instant::now();
                    leader.propose(&command).await?;
                    took.push(micros(begun.elapsed()));
                }
                anyhow::Ok(took)
            })
        })
        .collect();
    let mut all = Vec::new();
    for task in tasks {
        all.extend(task.await??);
    }
    Ok(all)
}

fn micros(took: Duration) -> f64 {
    took.as_secs_f64() * 1e6
}
