//! Cluster traffic moves to a working network before a lease or an election is lost.

use std::time::Duration;

use anyhow::ensure;
use host_util::testing::wait_until;
use proto::admin::NodeView;
use tests::chaos::network::Network::{First, Second, Storage};
use tests::chaos::network::{Network, NetworkFault, Traffic};
use tests::network_lab::{Baseline, NODES, NetworkLab, SERVER, others};

use super::super::{alert, alert_ends, alerts};
use super::{OUTAGE, count_events, in_beacon_lab, in_lab, wait_recovered};

const ALERT: &str = "links-down";
/// Many lease periods, and more than ten flaps.
const LONG_FAULT: Duration = Duration::from_secs(60);

/// Waits until these nodes show one link as down, and use another.
pub(super) async fn wait_moved(
    lab: &NetworkLab,
    nodes: &[&str],
    from: Network,
    to: Network,
) -> anyhow::Result<()> {
    let (from, to) = (from.name(), to.name());
    let has_moved = |node: &NodeView| {
        let link = |name: &str| node.links.iter().find(|link| link.network == name);
        link(&from).is_some_and(|it| it.state == "down" && !it.active)
            && link(&to).is_some_and(|it| it.active)
    };
    let have_moved = |all: &[NodeView]| {
        let mut affected = all.iter().filter(|node| nodes.contains(&&*node.name));
        affected.all(has_moved)
    };
    let what = format!("{nodes:?} to move from {from} to {to}");
    lab.wait_nodes(NODES[0], &what, have_moved).await
}

/// Checks that for `duration` no guest pauses, no election takes place and no node is lost.
async fn stays_calm(lab: &NetworkLab, since: &Baseline, duration: Duration) -> anyhow::Result<()> {
    lab.runs_for(since, duration).await?;
    lab.check_term(since).await?;
    for kind in ["node.lost", "node.isolated"] {
        ensure!(count_events(lab, kind).await? == 0, "an event {kind}");
    }
    Ok(())
}

/// Cuts each network while it carries the traffic of the `affected` nodes.
async fn cut_in_turn(
    lab: &NetworkLab,
    affected: &[&str],
    traffic: impl Fn(&[Network]) -> Traffic,
) -> anyhow::Result<()> {
    let before = lab.baseline().await?;
    let first = traffic(&[First]).cut()?;
    stays_calm(lab, &before, OUTAGE).await?;
    wait_moved(lab, affected, First, Second).await?;
    let text = alert(&lab.cluster, ALERT).await?;
    ensure!(
        text.contains(&First.name()) && text.contains(affected[0]) && !text.contains("redundancy"),
        "{text}"
    );

    let second = traffic(&[Second]).cut()?;
    stays_calm(lab, &before, OUTAGE).await?;
    wait_moved(lab, affected, Second, Storage).await?;
    let is_updated = async || {
        let texts = alerts(&lab.cluster, ALERT).await?;
        Ok(texts.into_iter().find(|it| it.contains("no redundancy")))
    };
    wait_until("the alert's update", is_updated).await?;

    first.heal()?;
    let is_back = |nodes: &[NodeView]| nodes.iter().all(|node| node.links[0].state == "up");
    lab.wait_nodes(NODES[0], "the first network", is_back)
        .await?;
    let storage = traffic(&[Storage]).cut()?;
    stays_calm(lab, &before, OUTAGE).await?;
    wait_moved(lab, affected, Storage, First).await?;

    second.heal()?;
    storage.heal()?;
    lab.wait_links_up(&Network::ALL.map(Network::name)).await?;
    alert_ends(&lab.cluster, ALERT).await?;
    ensure!(count_events(lab, "alert.links-down").await? == 1);
    stays_calm(lab, &before, Duration::ZERO).await
}

#[test]
#[ignore = "long tier: .ci/long network-faults"]
fn restarts_of_a_daemon_are_no_network_failures() -> anyhow::Result<()> {
    in_beacon_lab(async |lab| {
        let node = others(lab.host)[1];
        for _ in 0..4 {
            lab.cluster.stop_daemon(node).await?;
            let at = lab.cluster.local.index_of(node)?;
            lab.cluster.local.start_node(at)?;
            lab.runs_for(&lab.baseline().await?, OUTAGE).await?;
            lab.wait_links_up(&Network::ALL.map(Network::name)).await?;
        }
        ensure!(count_events(lab, "alert.links-down").await? == 0);
        Ok(())
    })
}

#[test]
#[ignore = "long tier: .ci/long network-faults"]
fn each_switch_fails_in_turn() -> anyhow::Result<()> {
    in_lab(async |lab| cut_in_turn(lab, &NODES, |it| Traffic::between(it, &NODES, &NODES)).await)
}

#[test]
#[ignore = "long tier: .ci/long network-faults"]
fn each_link_of_the_host_stops_receiving() -> anyhow::Result<()> {
    in_beacon_lab(async |lab| {
        let host = [lab.host];
        cut_in_turn(lab, &host, |it| Traffic::one_way(it, &NODES, &host)).await
    })
}

#[test]
#[ignore = "long tier: .ci/long network-faults"]
fn each_link_of_the_leader_stops_sending() -> anyhow::Result<()> {
    in_beacon_lab(async |lab| {
        let leader = [lab.leader().await?];
        cut_in_turn(lab, &leader, |it| Traffic::one_way(it, &leader, &NODES)).await
    })
}

#[test]
#[ignore = "long tier: .ci/long network-faults"]
fn networks_are_added_and_removed_while_guests_run() -> anyhow::Result<()> {
    in_beacon_lab(async |lab| {
        let before = lab.baseline().await?;
        let set = async |networks: &[Network]| {
            let names: Vec<String> = networks.iter().map(|it| it.name()).collect();
            let list = names.join(",");
            let line = format!("cluster set cluster_fallbacks=false cluster_networks={list}");
            lab.cluster.does(&line).await?;
            lab.wait_links_up(&names).await
        };
        set(&[First]).await?;
        stays_calm(lab, &before, OUTAGE).await?;
        set(&[Second, First]).await?;

        let cable = NetworkFault::unplug(Second, lab.host)?;
        stays_calm(lab, &before, OUTAGE).await?;
        wait_moved(lab, &[lab.host], Second, First).await?;
        cable.heal()?;
        lab.wait_links_up(&[Second.name(), First.name()]).await?;

        // The network that is in use is removed, and then switched off.
        set(&[First]).await?;
        let _removed = Traffic::between(&[Second], &NODES, &NODES).cut()?;
        stays_calm(lab, &before, OUTAGE).await?;
        alert_ends(&lab.cluster, ALERT).await
    })
}

#[test]
#[ignore = "long tier: .ci/long network-faults"]
fn daemons_restart_while_the_preferred_network_is_down() -> anyhow::Result<()> {
    in_beacon_lab(async |lab| {
        // On a slow host, a daemon's start can outlast the default lease.
        let long_leases = "cluster set freeze_ms=60000 lost_ms=72000";
        lab.cluster.does(long_leases).await?;
        let before = lab.baseline().await?;
        let _first = Traffic::between(&[First], &NODES, &NODES).cut()?;
        wait_moved(lab, &NODES, First, Second).await?;
        let (host, leader) = (lab.host, lab.leader().await?);
        for nodes in [&[host][..], &[leader], &NODES] {
            let places = nodes.iter().map(|node| lab.cluster.local.index_of(node));
            let places = places.collect::<Result<Vec<_>, _>>()?;
            for at in &places {
                lab.cluster.local.kill_clusterd(*at);
            }
            for at in places {
                lab.cluster.local.start_node(at)?;
            }
            wait_recovered(lab).await?;
            wait_moved(lab, &NODES, First, Second).await?;
            lab.runs_for(&before, OUTAGE).await?;
        }
        Ok(())
    })
}

#[test]
#[ignore = "long tier: .ci/long network-faults"]
fn five_percent_loss_pauses_nothing() -> anyhow::Result<()> {
    in_lab(async |lab| {
        let before = lab.baseline().await?;
        let loss = Traffic::between(&[First], &NODES, &NODES).lose(5)?;
        stays_calm(lab, &before, LONG_FAULT).await?;
        loss.heal()?;
        // No path is clean now, so an election is possible.
        let members = [&NODES[..], &[SERVER]].concat();
        let loss = Traffic::between(&Network::ALL, &members, &members).lose(5)?;
        lab.runs_for(&before, LONG_FAULT).await?;
        loss.heal()?;
        wait_recovered(lab).await?;
        lab.runs_for(&before, Duration::ZERO).await
    })
}

#[test]
#[ignore = "long tier: .ci/long network-faults"]
fn flapping_link_raises_one_alert() -> anyhow::Result<()> {
    in_beacon_lab(async |lab| {
        let before = lab.baseline().await?;
        let leader = lab.leader().await?;
        let flapping = Traffic::between(&[First], &[leader], &others(leader)).flap();
        stays_calm(lab, &before, LONG_FAULT).await?;
        flapping.heal()?;
        let is_avoided = |nodes: &[NodeView]| {
            let mut links = nodes
                .iter()
                .filter(|it| it.name == leader)
                .map(|it| &it.links[0]);
            links.all(|link| link.state == "unstable" && !link.active)
        };
        lab.wait_nodes(leader, "an unstable link", is_avoided)
            .await?;
        ensure!(alerts(&lab.cluster, ALERT).await?.len() == 1);
        let raised = count_events(lab, "alert.links-down").await?;
        ensure!(raised == 1, "the alert was raised {raised} times");
        Ok(())
    })
}

#[test]
#[ignore = "long tier: .ci/long network-faults"]
fn every_transport_migrates_around_a_failed_network() -> anyhow::Result<()> {
    in_beacon_lab(async |lab| {
        let _cut = Traffic::between(&[First], &NODES, &NODES).cut()?;
        wait_moved(lab, &NODES, First, Second).await?;
        for transport in ["tcp", "compression", "multichannel"] {
            let line = format!("migrate {} --transport {transport}", tests::beacon::NAME);
            lab.cluster.does(&line).await?;
        }
        lab.wait_progress().await
    })
}
