//! The CPU time of each planner at 1,000 nodes and 100,000 VMs, and of a write beside that at 1,000 VMs.

use std::collections::BTreeSet;

use anyhow::{Context, ensure};
use cluster_model::scheduling::controller::Scheduler;
use cluster_model::scheduling::forecast::Forecast;
use cluster_model::scheduling::{admission, balance, drain, failover};
use cluster_model::{ClusterState, Command, Why};
use tests::figures;
use vmm::clock::process_cpu_ns;

use super::clusters::{self, apply};

const RUNS: usize = 3;
const WRITES: u64 = 200;

/// The result of the work, and the least CPU time that it took, in seconds.
fn fastest<T>(mut work: impl FnMut() -> T) -> (T, f64) {
    let mut run = || {
        let begun = process_cpu_ns();
        (work(), (process_cpu_ns() - begun) as f64 / 1e9)
    };
    let first = run();
    (1..RUNS)
        .map(|_| run())
        .fold(first, |best, run| if run.1 < best.1 { run } else { best })
}

pub fn measure(result: &mut figures::Result) -> anyhow::Result<()> {
    let (mut state, observed) = clusters::uniform(1_000)?.to_cluster()?;
    let node = *state.nodes.keys().nth(7).context("no node")?;

    let forecast = Forecast::of(&state);
    let (preview, seconds) =
        fastest(|| drain::preview(&state, &observed, &BTreeSet::from([node]), false, &forecast));
    ensure!(
        preview?.plans[0]
            .machines
            .iter()
            .filter(|vm| matches!(vm.step, drain::Step::Move { .. }))
            .count()
            == 100
    );
    result.add("drain_plan_1000_s", seconds, "s");

    let (plan, seconds) = fastest(|| balance::plan(&state, &observed, u64::MAX / 2));
    result.add("balance_1000_s", seconds, "s");
    result.add("balance_1000_moves", plan.moves.len() as f64, "");

    let (assessment, seconds) = fastest(|| admission::assess(&state, &observed));
    ensure!(assessment.reserve.is_none(), "{assessment:?}");
    result.add("admission_1000_s", seconds, "s");

    let (commands, seconds) = fastest(|| Scheduler::default().look(&state, &observed));
    ensure!(commands.is_empty());
    result.add("idle_pass_1000_ms", seconds * 1e3, "ms");

    let incarnation = state.nodes[&node].incarnation;
    apply(
        &mut state,
        Command::NodeLost {
            node,
            incarnation,
            why: Why::rule("bench"),
        },
    )?;
    let (starts, seconds) = fastest(|| failover::plan(&state, &observed));
    ensure!(
        starts
            .iter()
            .filter(|command| matches!(command, Command::StartVm { .. }))
            .count()
            == 100
    );
    result.add("failover_plan_1000_s", seconds, "s");
    drop(state);

    let (small, large) = (write_us(10)?, write_us(1_000)?);
    result.add_beside("write_100000_us", large, "us", "1,000 VMs", small);
    Ok(())
}

/// The CPU time to apply the creation of a VM, in a cluster that is this large after it.
fn write_us(nodes: u64) -> anyhow::Result<f64> {
    let mut cluster = clusters::uniform(nodes)?;
    cluster
        .vms
        .truncate(cluster.vms.len() - RUNS * WRITES as usize);
    let (mut state, _): (ClusterState, _) = cluster.to_cluster()?;
    let volume = state
        .volumes
        .values()
        .next()
        .context("no volume")?
        .name
        .to_string();
    let commands: Vec<Command> = (0..RUNS as u64 * WRITES)
        .map(|number| clusters::create(number, &volume))
        .collect::<Result<_, _>>()?;
    let mut commands = commands.into_iter();
    let (applied, seconds) = fastest(|| {
        commands
            .by_ref()
            .take(WRITES as usize)
            .try_for_each(|command| apply(&mut state, command))
    });
    applied.map(|()| seconds * 1e6 / WRITES as f64)
}
