//! Kills all processes of a node at a random moment, and splits the time until the event `vm.running`.
//!
//! | Part | Ends when |
//! |---|---|
//! | `detection` | The log takes the VM from the node. It includes the election of a new leader |
//! | `placement` | The log gives the VM to another node |
//! | `claim` | That node has claimed the disks |
//! | `wait` | It has waited for late writes and the storage lease, confirmed its token, and sends the run permit |
//! | `start` | The log records that the VM runs |

use std::time::Duration;

use anyhow::{Context, ensure};
use host_util::testing::wait_until;
use proto::admin::{EventView, MigrationState, NodeState};
use tests::cluster::{Leases, Setup, TestCluster, TestVm};
use tests::figures::{self, median, percentile};

use super::add_spread;

const VM: &str = "vm-a";
const PARTS: [&str; 5] = ["detection", "placement", "claim", "wait", "start"];
/// A multiple of the intervals of all heartbeats, so that a kill hits every phase of them equally often.
const KILL_WINDOW_MS: u64 = 6_000;
/// The log has the times, so polling must only leave the processor to the cluster.
const POLL_PAUSE: Duration = Duration::from_millis(500);
const DAY_MS: u64 = 86_400_000;

pub(super) async fn measure(
    rounds: u32,
    fast: bool,
    result: &mut figures::Result,
) -> anyhow::Result<()> {
    let leases = if fast { Leases::Fast } else { Leases::Standard };
    let mut cluster = TestCluster::start(Setup::new(3, leases)).await?;
    // Repeated kills must not quarantine a node.
    let settings = "cluster set losses_max=200 balance_auto=false";
    cluster.does(settings).await?;
    cluster.create(&TestVm::small(VM)).await?;
    for (name, released_name, leader_dies) in [
        ("failover_follower", "failover", false),
        ("failover_leader", "failover_leader", true),
    ] {
        let mut samples = Vec::new();
        for round in 0..rounds {
            let parts = kill_once(&mut cluster, leader_dies).await?;
            eprintln!("{name} {round}: {PARTS:?} took {parts:?} ms");
            samples.push(parts);
        }
        let totals_ms: Vec<f64> = samples.iter().map(|parts| parts.iter().sum()).collect();
        let totals_s: Vec<f64> = totals_ms.iter().map(|ms| ms / 1e3).collect();
        add_spread(result, name, &totals_s, "s");
        for (at, part) in PARTS.iter().enumerate() {
            let times: Vec<f64> = samples.iter().map(|parts| parts[at]).collect();
            result.add(&format!("{name}_{part}_ms"), median(&times), "ms");
        }
        for (infix, share) in [("p50", 0.5), ("max", 1.0)] {
            let name = format!("{released_name}_{infix}_ms");
            result.add(&name, percentile(&totals_ms, share), "ms");
        }
    }
    Ok(())
}

/// Returns the length of each part in ms.
async fn kill_once(cluster: &mut TestCluster, leader_dies: bool) -> anyhow::Result<[f64; 5]> {
    let leader = cluster.leader().await?;
    let mut names = cluster.local.nodes.iter().map(|node| node.name.clone());
    let victim = names.find(|name| (*name == leader) == leader_dies);
    let victim = victim.context("no node to kill")?;
    // A restarted node may still report the VM's previous owner.
    wait_until("the VM on the node to kill", async || {
        if cluster.vm(VM).await?.node == victim {
            return Ok(Some(()));
        }
        ensure!(cluster.migrate(VM, &victim).await?.state() == MigrationState::CutOver);
        Ok(None)
    })
    .await?;
    cluster.wait_progress(VM).await?;
    let at = cluster.local.index_of(&victim)?;
    let delay_ms = rand::random_range(0..KILL_WINDOW_MS);
    tokio::time::sleep(Duration::from_millis(delay_ms)).await;
    let killed_ms = host_util::clock::realtime_ns() / 1_000_000;
    cluster.local.kill_node(at);
    // The monitor is dead, so this number is final.
    let promised = cluster.witness(VM)?;
    let events = wait_until("a restart elsewhere", async || {
        tokio::time::sleep(POLL_PAUSE).await;
        let mut events = cluster.events().await?;
        events.retain(|event| event.at_ms >= killed_ms);
        let runs = events.iter().any(|event| event.kind == "vm.running");
        Ok(runs.then_some(events))
    })
    .await?;
    let guest = cluster.wait_progress(VM).await?;
    ensure!(
        promised > 0 && guest.found_at_boot >= promised,
        "promised {promised}, found {}",
        guest.found_at_boot
    );
    cluster.no_loss(VM)?;
    let owner = cluster.local.index_of(&cluster.vm(VM).await?.node)?;
    let log = std::fs::read_to_string(cluster.local.nodes[owner].folder.join("clusterd.log"))?;
    let parts = split(killed_ms, &events, &log)?;

    cluster.local.start_node(at)?;
    wait_until("the node's return", async || {
        let nodes = cluster.nodes().await?;
        let are_up = nodes.iter().all(|node| node.state() == NodeState::Up);
        Ok(are_up.then_some(()))
    })
    .await?;
    Ok(parts)
}

/// Computes the parts from the events since the kill, and from the new owner's log.
fn split(killed_ms: u64, events: &[EventView], log: &str) -> anyhow::Result<[f64; 5]> {
    let event = |kinds: &[&str]| {
        let found = events.iter().rfind(|it| kinds.contains(&it.kind.as_str()));
        let found = found.with_context(|| format!("no event {kinds:?}"))?;
        anyhow::Ok(found.at_ms - killed_ms)
    };
    let line = |message: &str| {
        let found = log.lines().rfind(|line| line.contains(message));
        let time_ms = found.and_then(time_of_day_ms);
        let time_ms = time_ms.with_context(|| format!("no log line `{message}`"))?;
        anyhow::Ok((time_ms + DAY_MS - killed_ms % DAY_MS) % DAY_MS)
    };
    let ends = [
        0,
        event(&["node.lost", "vm.taken"])?,
        event(&["vm.placed"])?,
        line("settling")?,
        line("run permit")?,
        event(&["vm.running"])?,
    ];
    ensure!(ends.is_sorted(), "the parts are out of order: {ends:?}");
    Ok(std::array::from_fn(|at| (ends[at + 1] - ends[at]) as f64))
}

/// Parses the time in a line that begins like `2026-01-31T12:00:00.123456Z`.
fn time_of_day_ms(line: &str) -> Option<u64> {
    let number = |from: usize, to: usize| line.get(from..to)?.parse::<u64>().ok();
    let seconds = (number(11, 13)? * 60 + number(14, 16)?) * 60 + number(17, 19)?;
    Some(seconds * 1_000 + number(20, 23)?)
}
