//! Replays a day of CPU traces under the balancer, and under a baseline that makes the best single move once the
//! imbalance has exceeded a threshold for a hold time.
//!
//! Both see the same smoothed demand, and a migration takes effect at once. Overload is the demand that a node cannot serve.

use std::path::Path;

use anyhow::{Context, ensure};
use cluster_model::scheduling::balance::{self, Trigger};
use cluster_model::scheduling::demand::Average;
use cluster_model::scheduling::description::Description;
use cluster_model::{Name, Settings};
use tests::figures;

use crate::clusters;

const STEP_MS: u64 = 60_000;
const STEPS_PER_SAMPLE: usize = 5;
const VMS_PER_NODE: usize = 26;
/// A trace's 100 % is this many CPUs.
const VCPUS: u32 = 4;
/// With the PlanetLab traces, this makes the cluster about 65 % busy on average.
const NODE_CPUS: u32 = 20;
/// The baseline acts when the loads' standard deviation is this share of their mean,
const THRESHOLD: f64 = 0.3;
/// and only by a move that lowers it by this share.
const MARGIN: f64 = 0.1;

/// The node of each VM, and what has happened so far.
struct Run {
    hosts: Vec<usize>,
    overload: f64,
    migrations: usize,
}

impl Run {
    fn loads(&self, demand: &[u32]) -> Vec<f64> {
        let mut loads = vec![0.0; self.hosts.len().div_ceil(VMS_PER_NODE)];
        for (host, milli) in self.hosts.iter().zip(demand) {
            loads[*host] += f64::from(*milli) / 1e3;
        }
        loads
    }
}

/// Replays the traces. The policy gets the step's number, the smoothed demand and the placement, and returns moves.
fn replay(
    traces: &[Vec<u32>],
    mut policy: impl FnMut(u64, &[u32], &Run) -> anyhow::Result<Vec<(usize, usize)>>,
) -> anyhow::Result<Run> {
    let nodes = traces.len().div_ceil(VMS_PER_NODE);
    let mut run = Run {
        hosts: (0..traces.len()).map(|vm| vm % nodes).collect(),
        overload: 0.0,
        migrations: 0,
    };
    let mut averages = vec![Average::default(); traces.len()];
    let window_ms = u64::from(Settings::default().balance_hold_s) * 1_000;
    for step in 0..traces[0].len() * STEPS_PER_SAMPLE {
        let demand: Vec<u32> = traces
            .iter()
            .map(|trace| trace[step / STEPS_PER_SAMPLE] * VCPUS * 10)
            .collect();
        let unserved = run
            .loads(&demand)
            .into_iter()
            .map(|load| (load - f64::from(NODE_CPUS)).max(0.0));
        run.overload += unserved.sum::<f64>() * STEP_MS as f64 / 3.6e6;
        averages
            .iter_mut()
            .zip(&demand)
            .for_each(|(average, milli)| average.record(*milli, STEP_MS, window_ms));
        let smoothed: Vec<u32> = averages.iter().map(Average::value).collect();
        for (vm, host) in policy(step as u64, &smoothed, &run)? {
            run.hosts[vm] = host;
            run.migrations += 1;
        }
    }
    Ok(run)
}

fn baton(traces: &[Vec<u32>]) -> anyhow::Result<Run> {
    let mut cluster = Description {
        settings: Settings::default().for_new_cluster(),
        ..Description::default()
    };
    for at in 0..traces.len().div_ceil(VMS_PER_NODE) {
        cluster
            .nodes
            .push(clusters::node(&format!("n{at}"), NODE_CPUS, 256 * 1_024)?);
    }
    for number in 0..traces.len() {
        cluster
            .vms
            .push(clusters::vm(&format!("v{number}"), "n0", VCPUS, 4_096)?);
    }
    let number = |name: &Name| name.as_str()[1..].parse::<usize>();
    let (mut trigger, mut moved_at_ms) = (Trigger::default(), vec![0; traces.len()]);
    replay(traces, |step, demand, run| {
        for ((vm, host), milli) in cluster.vms.iter_mut().zip(&run.hosts).zip(demand) {
            (vm.node, vm.cpu_milli) = (Some(cluster.nodes[*host].name.clone()), *milli);
        }
        let (mut state, mut observed) = cluster.to_cluster()?;
        let now_ms = (step + 1) * STEP_MS;
        observed.at_ms = now_ms;
        if !trigger.is_due(&state, &observed, now_ms) {
            return Ok(Vec::new());
        }
        state
            .vms
            .values_mut()
            .zip(&moved_at_ms)
            .for_each(|(vm, at_ms)| vm.moved_at_ms = *at_ms);
        let mut moves = Vec::new();
        for planned in balance::plan(&state, &observed, now_ms).moves {
            let vm = number(&state.vms[&planned.vm].name)?;
            moved_at_ms[vm] = now_ms;
            moves.push((vm, number(&state.nodes[&planned.to].name)?));
        }
        Ok(moves)
    })
}

fn baseline(traces: &[Vec<u32>], threshold: f64, margin: f64) -> anyhow::Result<Run> {
    let hold_steps = u64::from(Settings::default().balance_hold_s) * 1_000 / STEP_MS;
    let mut exceeded = 0;
    replay(traces, |_, demand, run| {
        let loads = run.loads(demand);
        let mean = loads.iter().sum::<f64>() / loads.len() as f64;
        let squares: f64 = loads.iter().map(|load| (load - mean).powi(2)).sum();
        exceeded = if (squares / loads.len() as f64).sqrt() > threshold * mean {
            exceeded + 1
        } else {
            0
        };
        if exceeded < hold_steps {
            return Ok(Vec::new());
        }
        // The emptiest node is the best destination for every VM.
        let to = (0..loads.len())
            .min_by(|a, b| loads[*a].total_cmp(&loads[*b]))
            .unwrap_or(0);
        let gain = |vm: &usize| {
            let moved = f64::from(demand[*vm]) / 1e3;
            2.0 * moved * (loads[run.hosts[*vm]] - loads[to] - moved)
        };
        let best = (0..demand.len()).max_by(|a, b| gain(a).total_cmp(&gain(b)));
        let best = best.filter(|vm| (1.0 - gain(vm) / squares).sqrt() < 1.0 - margin);
        if best.is_some() {
            exceeded = 0;
        }
        Ok(best.map(|vm| (vm, to)).into_iter().collect())
    })
}

pub fn measure(path: &Path, result: &mut figures::Result) -> anyhow::Result<()> {
    let text = std::fs::read_to_string(path).with_context(|| path.display().to_string())?;
    let row = |line: &str| {
        line.split(',')
            .skip(1)
            .map(|cell| cell.trim().parse::<u8>().map(u32::from))
            .collect()
    };
    let traces: Vec<Vec<u32>> = text.lines().map(row).collect::<Result<_, _>>()?;
    ensure!(
        !traces.is_empty() && traces.iter().all(|trace| trace.len() == traces[0].len()),
        "the rows differ in length"
    );
    let ours = baton(&traces)?;
    let unbalanced = replay(&traces, |_, _, _| Ok(Vec::new()))?;
    result.add_beside(
        "overload",
        ours.overload,
        "CPU h",
        "no balancing",
        unbalanced.overload,
    );
    // With its default parameters the baseline hardly acts in a cluster of this size. It is therefore made more eager,
    // until it migrates at least as often.
    let mut peer = baseline(&traces, THRESHOLD, MARGIN)?;
    result.add_beside(
        "overload",
        ours.overload,
        "CPU h",
        "default baseline",
        peer.overload,
    );
    result.add_beside(
        "migrations",
        ours.migrations as f64,
        "",
        "default baseline",
        peer.migrations as f64,
    );
    for percent in (0..30).rev() {
        if peer.migrations < ours.migrations {
            peer = baseline(&traces, f64::from(percent) / 100.0, 0.0)?;
        }
    }
    result.add_beside(
        "migrations",
        ours.migrations as f64,
        "",
        "tuned baseline",
        peer.migrations as f64,
    );
    result.add("overload_over_baseline", ours.overload / peer.overload, "");
    Ok(())
}
