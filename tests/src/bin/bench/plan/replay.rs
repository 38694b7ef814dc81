//! Replays CPU traces under the balancer, and under a baseline that makes the best single move once the imbalance has
//! exceeded a threshold for a hold time.
//!
//! Both see the same samples, and a migration takes effect at once. Overload is the demand that a node cannot serve. A
//! few bursts decide the overload of one run, so the figures are sums over all traces and initial placements.

use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use cluster_model::scheduling::balance::{self, Trigger};
use cluster_model::scheduling::demand::Average;
use cluster_model::scheduling::description::Description;
use cluster_model::scheduling::history::{CpuEstimate, CpuHistory, SAMPLE_MS};
use cluster_model::{Name, Settings, VmId};
use rand::SeedableRng;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use tests::figures;

use super::clusters;

const VMS_PER_NODE: usize = 26;
const VCPUS: u32 = 4;
const NODE_CPUS: u32 = 20;
/// Each trace is scaled to make the cluster this busy on average. For the PlanetLab traces, 100 % is then about 4 CPUs.
const MEAN_LOAD: f64 = 0.63;

/// The demand of all VMs in one minute, in thousandths of a CPU.
struct Minute {
    actual: Vec<u32>,
    smoothed: Vec<u32>,
    estimates: Vec<Option<CpuEstimate>>,
}

#[derive(Clone, Copy, Default)]
struct Outcome {
    /// In CPU hours.
    overload: f64,
    migrations: usize,
}

fn read(path: &Path, minutes_per_sample: usize) -> anyhow::Result<Vec<Minute>> {
    let text = std::fs::read_to_string(path)?;
    let row = |line: &str| {
        let cells = line.split(',').skip(1);
        cells.map(|cell| cell.trim().parse::<f64>()).collect()
    };
    let traces: Vec<Vec<f64>> = text.lines().map(row).collect::<Result<_, _>>()?;
    let sum: f64 = traces.iter().flatten().sum();
    ensure!(sum > 0.0, "the traces have no load");
    let samples = traces[0].len();
    ensure!(
        traces.iter().all(|trace| trace.len() == samples),
        "the rows differ in length"
    );
    let capacity_milli = traces.len().div_ceil(VMS_PER_NODE) as f64 * f64::from(NODE_CPUS) * 1e3;
    let scale = MEAN_LOAD * capacity_milli * samples as f64 / sum;
    let window_ms = u64::from(Settings::default().balance_hold_s) * 1_000;
    let mut records = vec![(Average::default(), CpuHistory::default()); traces.len()];
    let minute = |number: usize| {
        let sample = |trace: &Vec<f64>| (trace[number / minutes_per_sample] * scale) as u32;
        let actual: Vec<u32> = traces.iter().map(sample).collect();
        let record = |((average, history), milli): (&mut (Average, CpuHistory), &u32)| {
            average.record(*milli, SAMPLE_MS, window_ms);
            history.record(*milli);
            (average.value(), history.estimate(average.value()))
        };
        let (smoothed, estimates) = records.iter_mut().zip(&actual).map(record).unzip();
        Minute {
            actual,
            smoothed,
            estimates,
        }
    };
    Ok((0..samples * minutes_per_sample).map(minute).collect())
}

/// The load of each node in CPUs. `hosts` has the node of each VM.
fn loads(hosts: &[usize], demand: &[u32]) -> Vec<f64> {
    let mut loads = vec![0; hosts.len().div_ceil(VMS_PER_NODE)];
    for (host, milli) in hosts.iter().zip(demand) {
        loads[*host] += u64::from(*milli);
    }
    loads.into_iter().map(|milli| milli as f64 / 1e3).collect()
}

/// Replays a trace. The policy gets each minute and the placement, and returns moves.
fn replay(
    trace: &[Minute],
    placement: &[usize],
    mut policy: impl FnMut(&Minute, &[usize]) -> anyhow::Result<Vec<(usize, usize)>>,
) -> anyhow::Result<Outcome> {
    let (mut hosts, mut outcome) = (placement.to_vec(), Outcome::default());
    for minute in trace {
        for load in loads(&hosts, &minute.actual) {
            outcome.overload += (load - f64::from(NODE_CPUS)).max(0.0) / 60.0;
        }
        for (vm, host) in policy(minute, &hosts)? {
            hosts[vm] = host;
            outcome.migrations += 1;
        }
    }
    Ok(outcome)
}

fn baton(trace: &[Minute], placement: &[usize], with_history: bool) -> anyhow::Result<Outcome> {
    let mut cluster = Description {
        settings: Settings::default().for_new_cluster(),
        ..Description::default()
    };
    for at in 0..placement.len().div_ceil(VMS_PER_NODE) {
        let node = clusters::node(&format!("n{at}"), NODE_CPUS, 256 * 1_024)?;
        cluster.nodes.push(node);
    }
    for (number, at) in placement.iter().enumerate() {
        let vm = clusters::vm(&format!("v{number}"), &format!("n{at}"), VCPUS, 4_096)?;
        cluster.vms.push(vm);
    }
    // IDs ascend in the order of the description.
    let (mut state, mut observed) = cluster.to_cluster()?;
    let ids: Vec<VmId> = state.vms.records().map(|it| it.id).collect();
    let number = |name: &Name| name.as_str()[1..].parse::<usize>();
    let mut trigger = Trigger::default();
    replay(trace, placement, |minute, hosts| {
        observed.at_ms += SAMPLE_MS;
        observed.vm_cpu_milli = ids.iter().copied().zip(minute.smoothed.clone()).collect();
        if with_history {
            let estimates = ids.iter().zip(&minute.estimates);
            observed.vm_cpu_estimates = estimates
                .filter_map(|(id, it)| Some((*id, (*it)?)))
                .collect();
        }
        for (node, load) in state.nodes.keys().zip(loads(hosts, &minute.smoothed)) {
            observed.nodes.entry(*node).or_default().cpu_permille =
                (load * 1e3 / f64::from(NODE_CPUS)) as u16;
        }
        if !trigger.is_due(&state, &observed, observed.at_ms) {
            return Ok(Vec::new());
        }
        let mut moves = Vec::new();
        for planned in balance::plan(&state, &observed, observed.at_ms).moves {
            let mut vm = state.vms[&planned.vm].clone();
            moves.push((number(&vm.name)?, number(&state.nodes[&planned.to].name)?));
            (vm.ownership.owner, vm.moved_at_ms) = (Some(planned.to), observed.at_ms);
            state.vms.insert(planned.vm, vm);
        }
        Ok(moves)
    })
}

/// The baseline acts when the loads' standard deviation exceeds `threshold` times their mean.
fn baseline(
    trace: &[Minute],
    placement: &[usize],
    threshold: f64,
    hold_steps: u64,
) -> anyhow::Result<Outcome> {
    let mut exceeded = 0;
    replay(trace, placement, |minute, hosts| {
        let loads = loads(hosts, &minute.smoothed);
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
        let gain = |vm: usize| {
            let moved = f64::from(minute.smoothed[vm]) / 1e3;
            (moved * (loads[hosts[vm]] - loads[to] - moved), vm)
        };
        let best = (0..hosts.len())
            .map(gain)
            .max_by(|a, b| a.0.total_cmp(&b.0));
        let best = best.filter(|(gain, _)| *gain > 0.0);
        if best.is_some() {
            exceeded = 0;
        }
        Ok(best.map(|(_, vm)| (vm, to)).into_iter().collect())
    })
}

/// Lowers the baseline's threshold, and then its hold time, until it migrates at least this often, or as often as it can.
fn tuned_baseline(
    trace: &[Minute],
    placement: &[usize],
    migrations: usize,
) -> anyhow::Result<Outcome> {
    let mut outcome = Outcome::default();
    let hold_steps = u64::from(Settings::default().balance_hold_s) * 1_000 / SAMPLE_MS;
    let thresholds = (0..30).rev().map(|percent| (percent, hold_steps));
    for (percent, hold_steps) in thresholds.chain((1..hold_steps).rev().map(|steps| (0, steps))) {
        outcome = baseline(trace, placement, f64::from(percent) / 100.0, hold_steps)?;
        if outcome.migrations >= migrations {
            break;
        }
    }
    Ok(outcome)
}

/// Sums the outcomes of each policy.
fn pool<'r>(runs: impl Iterator<Item = &'r [Outcome; 4]>) -> [Outcome; 4] {
    let mut sums = [Outcome::default(); 4];
    for (at, outcome) in runs.flat_map(|run| run.iter().enumerate()) {
        sums[at].overload += outcome.overload;
        sums[at].migrations += outcome.migrations;
    }
    sums
}

pub fn measure(
    paths: &[PathBuf],
    minutes_per_sample: usize,
    placements: usize,
    result: &mut figures::Result,
) -> anyhow::Result<()> {
    let mut runs = Vec::new();
    for path in paths {
        let trace = read(path, minutes_per_sample).with_context(|| path.display().to_string())?;
        let vms = trace[0].actual.len();
        for seed in 0..placements {
            let mut placement: Vec<usize> =
                (0..vms).map(|vm| vm % vms.div_ceil(VMS_PER_NODE)).collect();
            placement.shuffle(&mut StdRng::seed_from_u64(seed as u64));
            let ours = baton(&trace, &placement, true)?;
            runs.push([
                ours,
                tuned_baseline(&trace, &placement, ours.migrations)?,
                baton(&trace, &placement, false)?,
                replay(&trace, &placement, |_, _| Ok(Vec::new()))?,
            ]);
        }
    }
    let [ours, peer, without_history, unbalanced] = pool(runs.iter());
    let per_run = |sum: f64| sum / runs.len() as f64;
    for (name, other) in [
        ("no balancing", unbalanced),
        ("without histories", without_history),
        ("tuned baseline", peer),
    ] {
        let overload = [ours, other].map(|it| per_run(it.overload));
        result.add_beside("overload", overload[0], "CPU h", name, overload[1]);
        if other.migrations > 0 {
            let migrations = [ours, other].map(|it| per_run(it.migrations as f64));
            result.add_beside("migrations", migrations[0], "", name, migrations[1]);
        }
    }
    result.add("overload_over_baseline", ours.overload / peer.overload, "");
    // Each round is one initial placement of all traces.
    let rounds = (0..placements).map(|seed| pool(runs[seed..].iter().step_by(placements)));
    result.set_spread(rounds.map(|[ours, peer, ..]| ours.overload / peer.overload));
    Ok(())
}
