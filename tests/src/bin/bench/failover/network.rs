//! Measures the pauses that network failures cause, and the storage traffic that storage leases add.

use std::time::{Duration, Instant};

use proto::admin::{NodeState, NodeView};
use tests::chaos::network::{Network, Traffic};
use tests::figures;
use tests::network_lab::{NODES, NetworkLab, SERVER, WORKER};

use super::add_spread;

/// Longer than a node lease and the wait until the node is lost.
const OUTAGE: Duration = Duration::from_secs(6);
/// The time over which writes are counted.
const COUNTING: Duration = Duration::from_secs(20);

pub(super) async fn measure(
    lab: &NetworkLab,
    rounds: u32,
    result: &mut figures::Result,
) -> anyhow::Result<()> {
    for (name, loses_quorum) in [("link_loss", false), ("quorum_loss", true)] {
        let (mut pauses, mut gaps) = (Vec::new(), Vec::new());
        for round in 0..rounds {
            let (pause_ms, gap_ms) = cut_once(lab, loses_quorum).await?;
            eprintln!("{name} {round}: paused for {pause_ms:.0} ms, no ping for {gap_ms:.0} ms");
            pauses.push(pause_ms);
            gaps.push(gap_ms);
        }
        add_spread(result, &format!("{name}_pause"), &pauses, "ms");
        add_spread(result, &format!("{name}_ping_gap"), &gaps, "ms");
    }

    // The beacon remains, which never writes.
    let stop = format!("vm stop {WORKER} --force");
    lab.cluster.does(&stop).await?;
    let with = writes_per_s(lab).await?;
    lab.cluster.turn_off_storage_leases("n1").await?;
    let without = writes_per_s(lab).await?;
    let added = with
        .iter()
        .zip(without)
        .map(|(with, without)| with - without);
    let added = added.fold(0.0, f64::max);
    result.add("storage_lease_writes_per_s", added, "per node and volume");
    Ok(())
}

/// Cuts the network that is in use, or all of them. Returns the pause, which is 0 if no gate closed, and the longest gap
/// between ping replies.
async fn cut_once(lab: &NetworkLab, loses_quorum: bool) -> anyhow::Result<(f64, f64)> {
    let nodes = lab.cluster.nodes().await?;
    let links = nodes.iter().flat_map(|node| &node.links);
    let active: Vec<_> = links.filter(|link| link.active).collect();
    let is_active = |network: &Network| active.iter().any(|it| it.network == network.name());
    let networks = if loses_quorum {
        Network::ALL.to_vec()
    } else {
        Network::ALL.into_iter().filter(is_active).take(1).collect()
    };
    let before = lab.baseline().await?;
    let cut = Traffic::between(&networks, &NODES, &NODES).cut()?;
    tokio::time::sleep(OUTAGE).await;
    cut.heal()?;
    let is_back = |node: &NodeView| {
        let works = |state: &str| matches!(state, "up" | "unstable");
        node.state() == NodeState::Up && node.links.iter().all(|link| works(&link.state))
    };
    let are_back = |nodes: &[NodeView]| nodes.iter().all(is_back);
    lab.wait_nodes(NODES[0], "all links", are_back).await?;
    lab.follow(&before, OUTAGE).await?;
    let gap_ms = lab.pings.longest_gap().as_secs_f64() * 1e3;
    let has_paused = lab.has_paused(&before).await?;
    Ok((if has_paused { gap_ms } else { 0.0 }, gap_ms))
}

/// Returns the rate of each node's NFS writes.
async fn writes_per_s(lab: &NetworkLab) -> anyhow::Result<Vec<f64>> {
    // The writes of the previous state end meanwhile.
    lab.beacon.wait_frame().await?;
    tokio::time::sleep(OUTAGE).await;
    let mut counters = Vec::new();
    for node in NODES {
        let traffic = Traffic::one_way(&[Network::Storage], &[node], &[SERVER]);
        counters.push((traffic.count_nfs_writes()?, Instant::now()));
    }
    tokio::time::sleep(COUNTING).await;
    let rates = counters.into_iter().map(|(counter, begun)| {
        let seconds = begun.elapsed().as_secs_f64();
        Ok(counter.finish()? as f64 / seconds)
    });
    rates.collect()
}
