//! Compares the cost of a replica's late cycles with that of its early ones. Clock steps make each cycle due at once.

use std::time::Instant;

use anyhow::Context;
use clusterctl::local::processes_of;
use rand::{Rng, RngExt};
use tests::cluster::Setup;
use tests::figures::{self, median};
use tests::measure::{Samples, cpu_s};
use tests::pair::Pair;
use tests::pair::replicas::Export;

use super::{BLOCK_BYTES, create};

/// The cycles that are compared: these after the ninth, and these at the end.
const WINDOW: usize = 20;
const DISK_BLOCKS: u64 = 64;
/// The measures, and their units.
const MEASURES: [(&str, &str); 3] = [("time", "s"), ("cpu", "s"), ("memory", "MiB")];

pub async fn measure(cycles: usize, result: &mut figures::Result) -> anyhow::Result<()> {
    let setup = Setup {
        clocks: true,
        ..Setup::nodes(1)
    };
    let (pair, mut samples) = (Pair::start(setup, "").await?, Samples::default());
    let outcome = run_cycles(&pair, cycles, &mut samples).await;
    pair.finish(outcome)?;
    for (name, unit) in MEASURES {
        let all = samples.all(name);
        let early = all.get(9..9 + WINDOW).context("too few cycles")?;
        result.add_paired(
            &format!("late_cycle_{name}"),
            &all[cycles - WINDOW..],
            unit,
            "early cycles",
            early,
        );
    }
    Ok(())
}

async fn run_cycles(pair: &Pair, cycles: usize, samples: &mut Samples) -> anyhow::Result<()> {
    let ([east, west], mut shift_s) = (&pair.0, 0);
    let disk = format!("--disk vol-a:{}B", DISK_BLOCKS * BLOCK_BYTES);
    create(east, "db", &disk).await?;
    let export = Export::open(east, "db").await?;
    east.does("replica create db --to-cluster west --every 30s")
        .await?;
    pair.next_point(1, "db", &mut shift_s).await?;
    west.does("replica set db --keep 4 --keep-every 1m").await?;
    let sites = pair.0.iter().map(|it| &it.local.nodes[0].folder);
    let pids: Vec<i32> = sites.flat_map(|it| processes_of(it)).collect();
    let total_cpu_s = || pids.iter().map(|pid| cpu_s(*pid as u32).unwrap_or(0.0));
    let mut data = vec![0; BLOCK_BYTES as usize];
    for cycle in 1..=cycles {
        rand::rng().fill_bytes(&mut data);
        let block = rand::rng().random_range(0..DISK_BLOCKS);
        export.write(0, block * BLOCK_BYTES, &data).await?;
        let (began, before_s) = (Instant::now(), total_cpu_s().sum::<f64>());
        pair.next_point(1, "db", &mut shift_s).await?;
        samples.add("time", began.elapsed().as_secs_f64());
        samples.add("cpu", total_cpu_s().sum::<f64>() - before_s);
        let memory = Vec::from_iter(pids.iter().filter_map(|pid| heap_mib(*pid)));
        samples.add("memory", memory.iter().sum());
        if cycle % WINDOW == 0 {
            let time_s = median(&samples.all("time")[cycle - WINDOW..]);
            eprintln!("cycle {cycle}: {time_s:.2} s; MiB by process: {memory:.0?}");
        }
    }
    export.close().await.map(drop)
}

fn heap_mib(pid: i32) -> Option<f64> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let line = status.lines().find_map(|it| it.strip_prefix("RssAnon:"))?;
    Some(line.trim().strip_suffix(" kB")?.parse::<f64>().ok()? / 1024.0)
}
