//! Measures a voting follower of an idle cluster, before and after the cluster grows.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::Context;
use clusterctl::client::change;
use clusterctl::local::{API_PORT, Member, processes_of};
use host_util::testing::wait_until;
use proto::admin::{NodeAddRequest, NodeJoinRequest, NodeState};
use tests::cluster::TestCluster;
use tests::figures::{self, median};
use tests::measure::{Samples, cpu_s};

use super::events::Events;
use crate::rounds::Pairs;
use crate::setup::run_in;

pub const FEW_NODES: u8 = 3;
/// New nodes probe their QEMU and the volume first, and then close the connections that they no longer use.
const WARM_UP: Duration = Duration::from_secs(45);

pub async fn measure(
    cluster: &mut TestCluster,
    nodes: u8,
    idle_s: u64,
    samples: &mut Samples,
) -> anyhow::Result<()> {
    observe(cluster, idle_s, samples).await?;
    for number in FEW_NODES + 1..=nodes {
        join(cluster, number)
            .await
            .with_context(|| format!("cannot add n{number}"))?;
    }
    observe(cluster, idle_s, samples).await?;
    Events::default().check_all(cluster).await
}

pub fn report(result: &mut figures::Result, samples: &Samples, nodes: u8) {
    let ratios = [("cpu", "% of a CPU"), ("traffic", "KiB/s")].map(|(name, unit)| {
        let [ours, baseline] =
            [nodes, FEW_NODES].map(|size| samples.all(&format!("{name}_{size}")).to_vec());
        let peer = format!("{FEW_NODES} nodes");
        result.add_paired(
            &format!("idle_{nodes}_{name}"),
            &ours,
            unit,
            &peer,
            &baseline,
        );
        Pairs { ours, baseline }.ratios()
    });
    let worst = ratios
        .into_iter()
        .max_by(|a, b| median(a).total_cmp(&median(b)));
    result.add_rounds(
        &format!("idle_{nodes}_over_{FEW_NODES}"),
        &worst.unwrap_or_default(),
        "×",
    );
}

/// A local cluster cannot start with this many nodes.
async fn join(cluster: &mut TestCluster, number: u8) -> anyhow::Result<()> {
    let (local, name) = (&mut cluster.local, format!("n{number}"));
    let at = local.nodes.len();
    local.nodes.push(Member {
        name: name.clone(),
        address: SocketAddr::new(local.plan.ip(number), API_PORT),
        folder: local.plan.folder.join(&name),
        pid: 0,
    });
    local.start_node(at)?;
    let request = NodeAddRequest {
        change: Some(change(None, "bench")),
        name,
        role: "voter".into(),
        ttl_s: 600,
    };
    let added = local
        .connect_socket(0)
        .await?
        .api
        .node_add(request)
        .await?
        .into_inner();
    let token = added
        .line
        .split_whitespace()
        .next_back()
        .context("no join token")?;
    let request = NodeJoinRequest {
        change: Some(change(None, "bench")),
        token: token.trim_start_matches('<').into(),
    };
    local
        .connect_socket(at)
        .await?
        .api
        .node_join(request)
        .await?;
    Ok(())
}

async fn observe(cluster: &TestCluster, idle_s: u64, samples: &mut Samples) -> anyhow::Result<()> {
    let size = cluster.local.nodes.len();
    let are_up = async || {
        let nodes = cluster.nodes().await?;
        let up = nodes.iter().filter(|node| node.state() == NodeState::Up);
        Ok((up.count() == size).then_some(()))
    };
    wait_until("all nodes", are_up).await?;
    tokio::time::sleep(WARM_UP).await;
    let at = if cluster.leader().await? == "n2" {
        2
    } else {
        1
    };
    let follower = &cluster.local.nodes[at];
    let pids = processes_of(&follower.folder);
    let used_s = || {
        pids.iter()
            .map(|pid| cpu_s(*pid as u32))
            .sum::<anyhow::Result<f64>>()
    };
    let nft = |line: String| run_in(&follower.folder, &format!("nft {line}"));

    // A node connects to its peers and its storage from its own address.
    let (table, ip) = (format!("ip idle{size}"), follower.address.ip());
    nft(format!(
        "add table {table}; add counter {table} traffic; \
         add chain {table} received {{ type filter hook input priority 0; }}; \
         add rule {table} received ip saddr {ip} counter name traffic accept; \
         add rule {table} received ip daddr {ip} counter name traffic"
    ))?;
    let (began, before_s) = (Instant::now(), used_s()?);
    tokio::time::sleep(Duration::from_secs(idle_s)).await;
    let listed: serde_json::Value =
        serde_json::from_str(&nft(format!("--json list counter {table} traffic"))?)?;
    let bytes = listed["nftables"][1]["counter"]["bytes"]
        .as_f64()
        .context("no counter")?;
    let seconds = began.elapsed().as_secs_f64();
    let (percent, kib_s) = (
        (used_s()? - before_s) * 100.0 / seconds,
        bytes / 1024.0 / seconds,
    );
    eprintln!("  {size} nodes: {percent:.2}% of a CPU, {kib_s:.1} KiB/s");
    samples.add(&format!("cpu_{size}"), percent);
    samples.add(&format!("traffic_{size}"), kib_s);
    Ok(())
}
