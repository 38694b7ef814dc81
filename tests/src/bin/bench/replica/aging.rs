//! Looks for costs that grow with a replica's cycles. Clock steps make each cycle due at once.
//!
//! A daemon's bounded stores fill with log entries of any kind. Each program's growth is therefore measured from the second
//! log snapshot on, and again in clusters that get as many entries without a replica.

use std::collections::BTreeMap;
use std::time::Instant;

use anyhow::ensure;
use clusterctl::local::processes_of;
use futures::future::try_join_all;
use proto::admin::{Change, ClusterStatusRequest, ReplicaView, VmStopRequest};
use rand::{Rng, RngExt};
use tests::cluster::{Setup, TestCluster};
use tests::figures::{self, median};
use tests::measure::{Samples, cpu_s};
use tests::pair::replicas::Export;
use tests::pair::{NAMES, Pair};

use super::{BLOCK_BYTES, create};

/// The VMs whose cycles run at the same time, and count together.
const VMS: usize = 8;
const DISK_BLOCKS: u64 = 64;
/// The clocks' step, which exceeds the interval.
const STEP_S: i64 = 60;
/// The entries between two log snapshots. The memory rises and falls with this period.
const SNAPSHOT_ENTRIES: u64 = 5_000;
/// The entries that the control proposes at a time.
const BATCH_ENTRIES: u64 = 64;

/// The memory of one cluster's programs.
#[derive(Default)]
struct Memory {
    /// The latest log entry.
    entries: u64,
    /// For each program, the sum of its processes in MiB, by log entry.
    samples: BTreeMap<String, BTreeMap<u64, f64>>,
}

impl Memory {
    async fn sample(&mut self, cluster: &TestCluster) -> anyhow::Result<()> {
        let status = cluster
            .api()
            .await?
            .api
            .cluster_status(ClusterStatusRequest {})
            .await?;
        self.entries = status.into_inner().applied_index;
        let mut sums = BTreeMap::<String, f64>::new();
        let pids = processes_of(&cluster.local.nodes[0].folder);
        for (program, mib) in pids.into_iter().filter_map(heap_mib) {
            *sums.entry(program).or_default() += mib;
        }
        for (program, mib) in sums {
            self.samples
                .entry(program)
                .or_default()
                .insert(self.entries, mib);
        }
        Ok(())
    }

    /// A program's median in the period after the second log snapshot, and its growth until the last period.
    fn growth_mib(&self, program: &str) -> Option<(f64, f64)> {
        // A shorter run only shows that the benchmark works.
        let period = SNAPSHOT_ENTRIES.min(self.entries / 4);
        let median_from = |first: u64| {
            let samples = self.samples.get(program)?.range(first..=first + period);
            let samples: Vec<f64> = samples.map(|(_, mib)| *mib).collect();
            (!samples.is_empty()).then(|| median(&samples))
        };
        let baseline = median_from(2 * period)?;
        Some((baseline, median_from(self.entries - period)? - baseline))
    }
}

pub async fn measure(cycles: usize, result: &mut figures::Result) -> anyhow::Result<()> {
    let setup = Setup {
        clocks: true,
        ..Setup::nodes(1)
    };
    let (mut replicated, mut control) = <([Memory; 2], [Memory; 2])>::default();
    let (pair, mut samples) = (Pair::start(setup.clone(), "").await?, Samples::default());
    let outcome = run_cycles(&pair, cycles / VMS, &mut samples, &mut replicated).await;
    pair.finish(outcome)?;
    let pair = Pair::start(setup, "").await?;
    let sites = pair.0.iter().zip(&replicated).zip(&mut control);
    let runs = sites.map(|((cluster, goal), memory)| run_entries(cluster, goal.entries, memory));
    let outcome = try_join_all(runs).await.map(drop);
    pair.finish(outcome)?;
    for name in ["time", "cpu"] {
        let all = samples.all(name);
        let quarter = all.len() / 4;
        let (early, late) = (&all[quarter..2 * quarter], &all[all.len() - quarter..]);
        result.add_paired(
            &format!("late_cycle_{name}"),
            late,
            "s",
            "early cycles",
            early,
        );
    }
    for ((site, memory), control) in NAMES.iter().zip(&replicated).zip(&control) {
        result.add(
            &format!("{site}_log_entries"),
            memory.entries as f64,
            "entries",
        );
        for program in memory.samples.keys() {
            for (run, memory) in [("", memory), ("_without_replica", control)] {
                if let Some((baseline, growth)) = memory.growth_mib(program) {
                    result.add(&format!("{site}_{program}_baseline{run}"), baseline, "MiB");
                    result.add(&format!("{site}_{program}_growth{run}"), growth, "MiB");
                }
            }
        }
    }
    Ok(())
}

async fn run_cycles(
    pair: &Pair,
    rounds: usize,
    samples: &mut Samples,
    memory: &mut [Memory; 2],
) -> anyhow::Result<()> {
    let ([east, west], mut exports) = (&pair.0, Vec::new());
    let names: Vec<String> = (0..VMS).map(|number| format!("db{number}")).collect();
    for vm in &names {
        create(
            east,
            vm,
            &format!("--disk vol-a:{}B", DISK_BLOCKS * BLOCK_BYTES),
        )
        .await?;
        exports.push(Export::open(east, vm).await?);
    }
    let all = names.join(" ");
    east.does(&format!(
        "replica create {all} --to-cluster west --every 30s --verify-every 10m"
    ))
    .await?;
    next_points(pair, &names, 0).await?;
    west.does(&format!(
        "replica set {all} --keep 4 --keep-every 1m --prune"
    ))
    .await?;
    let sites = pair.0.iter().map(|it| &it.local.nodes[0].folder);
    let pids: Vec<i32> = sites.flat_map(|it| processes_of(it)).collect();
    let total_cpu_s = || pids.iter().map(|pid| cpu_s(*pid as u32).unwrap_or(0.0));
    let mut data = vec![0; BLOCK_BYTES as usize];
    for round in 1..=rounds {
        rand::rng().fill_bytes(&mut data);
        let offset = rand::rng().random_range(0..DISK_BLOCKS) * BLOCK_BYTES;
        try_join_all(exports.iter().map(|it| it.write(0, offset, &data))).await?;
        let (began, before_s) = (Instant::now(), total_cpu_s().sum::<f64>());
        next_points(pair, &names, round as i64).await?;
        samples.add("time", began.elapsed().as_secs_f64() / VMS as f64);
        samples.add("cpu", (total_cpu_s().sum::<f64>() - before_s) / VMS as f64);
        for (memory, cluster) in memory.iter_mut().zip(&pair.0) {
            memory.sample(cluster).await?;
        }
        if round.is_multiple_of(25) {
            let entries = memory.each_ref().map(|it| it.entries);
            eprintln!("cycle {}: log entries {entries:?}", round * VMS);
        }
    }
    try_join_all(exports.into_iter().map(Export::close))
        .await
        .map(drop)
}

/// Advances the clocks to the time of a round, and waits for each VM's point.
async fn next_points(pair: &Pair, vms: &[String], round: i64) -> anyhow::Result<()> {
    let shift_s = round * STEP_S;
    pair.shift_clocks(shift_s)?;
    let after_ms =
        (host_util::clock::realtime_ns() / 1_000_000) as i64 + (shift_s - STEP_S / 2) * 1_000;
    for vm in vms {
        let is_new = |it: &ReplicaView| it.newest_point_at_ms as i64 >= after_ms;
        pair.0[0].replica_when(vm, "the next point", is_new).await?;
    }
    Ok(())
}

/// Fills a cluster's log with requests to stop a stopped VM.
async fn run_entries(
    cluster: &TestCluster,
    entries: u64,
    memory: &mut Memory,
) -> anyhow::Result<()> {
    create(cluster, "idle", "--disk vol-a:1MiB").await?;
    let api = cluster.api().await?.api;
    let stop = |_| {
        let change = Change {
            request_id: format!("{:032x}", rand::random::<u128>()),
            ..Change::default()
        };
        let request = VmStopRequest {
            change: Some(change),
            name: "idle".into(),
            ..VmStopRequest::default()
        };
        let mut api = api.clone();
        async move { api.vm_stop(request).await }
    };
    while memory.entries < entries {
        let before = memory.entries;
        try_join_all((0..BATCH_ENTRIES).map(stop)).await?;
        memory.sample(cluster).await?;
        ensure!(memory.entries > before, "the requests add no log entries");
    }
    Ok(())
}

/// A process's program, and its anonymous memory.
fn heap_mib(pid: i32) -> Option<(String, f64)> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let field = |name: &str| Some(status.lines().find_map(|it| it.strip_prefix(name))?.trim());
    let kib: f64 = field("RssAnon:")?.strip_suffix(" kB")?.parse().ok()?;
    Some((field("Name:")?.replace('-', "_"), kib / 1024.0))
}
