//! Guests keep running through failures of the cluster networks, and through a loss of quorum.

mod isolation;
mod links;
mod quorum;
mod volumes;

use std::time::Duration;

use host_util::testing::wait_until;
use proto::admin::{NodeState, NodeView};
use tests::chaos::network::{self, Network, NetworkFault, Traffic};
use tests::network_lab::{self, Guests, NODES, NetworkLab, others};
use tests::pc::worker_or_skip;

/// Longer than a node lease and the wait until the node is lost.
const OUTAGE: Duration = Duration::from_secs(6);

const NAME: &str = "network_faults";

/// Runs a scenario in a new lab with both guests, or reports it as skipped.
fn in_lab(
    scenario: impl AsyncFnOnce(&mut NetworkLab) -> anyhow::Result<()> + Send,
) -> anyhow::Result<()> {
    if can_run() && worker_or_skip(NAME) {
        network_lab::run(Guests::Both, scenario)
    } else {
        Ok(())
    }
}

/// Like [`in_lab`], without the worker's boot.
fn in_beacon_lab(
    scenario: impl AsyncFnOnce(&mut NetworkLab) -> anyhow::Result<()> + Send,
) -> anyhow::Result<()> {
    if can_run() {
        network_lab::run(Guests::OnlyBeacon, scenario)
    } else {
        Ok(())
    }
}

/// Whether this host can run the lab; reports a skip if not.
fn can_run() -> bool {
    if !tests::all_or_skip(NAME) {
        return false;
    }
    let no_qemu = || (!tests::counter::has_qemu()).then(|| "no QEMU".to_owned());
    let missing = network::missing().or_else(no_qemu);
    if let Some(why) = &missing {
        host_util::skip!(NAME, "{why}");
    }
    missing.is_none()
}

/// Cuts a node off from the other nodes on all networks. It still reaches the storage.
fn isolate(node: &str) -> anyhow::Result<NetworkFault> {
    Traffic::between(&Network::ALL, &[node], &others(node)).cut()
}

/// Cuts all nodes off from each other. They still reach the storage.
fn cut_all_networks() -> anyhow::Result<NetworkFault> {
    Traffic::between(&Network::ALL, &NODES, &NODES).cut()
}

/// Waits until another node shows `node` in that state.
async fn wait_shown(lab: &NetworkLab, node: &str, state: NodeState) -> anyhow::Result<()> {
    let is_shown = |nodes: &[NodeView]| {
        nodes
            .iter()
            .any(|it| it.name == node && it.state() == state)
    };
    let what = format!("{node} {state}");
    lab.wait_nodes(others(node)[0], &what, is_shown).await
}

/// Waits until a change commits through every node, and all are up.
async fn wait_recovered(lab: &NetworkLab) -> anyhow::Result<()> {
    for node in NODES {
        let commits = async || Ok(Some(lab.does_at(node, "cluster set losses_max=200").await?));
        wait_until("a quorum", commits).await?;
    }
    let are_up = |nodes: &[NodeView]| nodes.iter().all(|it| it.state() == NodeState::Up);
    lab.wait_nodes(NODES[0], "all nodes up", are_up).await
}

/// Counts the events of one kind in the first running node's journal.
async fn count_events(lab: &NetworkLab, kind: &str) -> anyhow::Result<usize> {
    let events = lab.cluster.events().await?;
    Ok(events.iter().filter(|event| event.kind == kind).count())
}

/// The scenarios for CI, which share one lab. A loaded host can cause an
/// election, so only the long tier checks the Raft term.
#[test]
fn guests_outlast_network_failures() -> anyhow::Result<()> {
    in_beacon_lab(async |lab| {
        let before = lab.baseline().await?;
        let first = Traffic::between(&[Network::First], &NODES, &NODES).cut()?;
        links::wait_moved(lab, &NODES, Network::First, Network::Second).await?;
        let all = cut_all_networks()?;
        lab.runs_for(&before, OUTAGE).await?;
        all.heal()?;
        first.heal()?;
        wait_recovered(lab).await?;
        lab.runs_for(&before, Duration::ZERO).await?;

        let _isolated = isolate(lab.host)?;
        wait_shown(lab, lab.host, NodeState::Isolated).await?;
        lab.runs_for(&before, Duration::ZERO).await?;
        isolation::restart_beacon(lab).await?;
        lab.wait_progress().await
    })
}
