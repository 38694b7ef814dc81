//! Hosts that change their addresses or names.

use anyhow::ensure;
use clusterd::resources::certificates::NodeCertificates;
use host_util::testing::wait_until;
use proto::admin::{NodeState, VmState};
use tests::cluster::{Leases, Setup, TestCluster, TestVm};

use super::recovery::clusterd_on;
use super::{alert, followers, wait_state};

/// Starts a node that is off in the plan's subnet, which the test has changed.
fn start_moved(cluster: &mut TestCluster, node: &str) -> anyhow::Result<()> {
    let at = cluster.local.index_of(node)?;
    let ip = cluster.local.plan.ip(u8::try_from(at + 1)?);
    cluster.local.nodes[at].address.set_ip(ip);
    Ok(cluster.local.start_node(at)?)
}

/// Waits until every node holds a lease at its current address.
async fn wait_recorded(cluster: &TestCluster) -> anyhow::Result<()> {
    wait_until("the new addresses", async || {
        let nodes = cluster.nodes().await?;
        let is_recorded = nodes.iter().all(|node| {
            let address = cluster.address_of(&node.name).map(|it| it.to_string());
            node.state() == NodeState::Up && address.as_ref() == Some(&node.address)
        });
        Ok(is_recorded.then_some(()))
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier: .ci/long field"]
async fn hosts_change_their_addresses() -> anyhow::Result<()> {
    let mut cluster = TestCluster::start(Setup::new(3, Leases::Short)).await?;
    // The next subnets are free, because this is the test's only cluster and has no relay.
    cluster.local.plan.subnet[1] += 1;

    // A former leader does not know its successor, which looks for it at the old address.
    let (first, others) = followers(&cluster).await?;
    cluster.local.kill_node(cluster.local.index_of(&first)?);
    wait_state(&cluster, &first, NodeState::Lost).await?;
    start_moved(&mut cluster, &first)?;
    wait_recorded(&cluster).await?;

    for at in 0..3 {
        cluster.local.kill_node(at);
    }
    cluster.local.plan.subnet[1] += 1;
    for node in others.iter().chain([&first]) {
        start_moved(&mut cluster, node)?;
    }
    let advice = alert(&cluster, "no-quorum").await?;
    ensure!(advice.contains("clusterd announce"), "{advice}");
    let address = |at: usize| cluster.local.nodes[at].address.to_string();
    let announce = async |at: usize, peer: &str| {
        let (name, own) = (&cluster.local.nodes[at].name, address(at));
        clusterd_on(&cluster, name, &["--listen", &own, "announce", peer]).await
    };
    for (peer, words) in [(&*address(0), "own address"), ("n2", "host:port")] {
        let refused = announce(0, peer).await?;
        ensure!(refused.refuses_with(&[words]), "{refused:?}");
    }
    for at in [1, 2] {
        cluster.local.connect(at).await?;
        announce(at, &address(0)).await?.ended(0)?;
    }
    wait_recorded(&cluster).await?;

    cluster.create_on(&TestVm::small("db"), Some("n2")).await?;
    cluster.wait_progress("db").await?;
    cluster.does("migrate db --to n3").await?;
    cluster.no_loss("db")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier: .ci/long field"]
async fn host_and_node_change_their_names() -> anyhow::Result<()> {
    let mut cluster = TestCluster::start(Setup::new(2, Leases::Short)).await?;
    let directory = tempfile::tempdir()?;
    let path = directory.path().display();
    let add = format!("volume add local dir:{path} --nodes n2");
    cluster.does(&add).await?;
    let pinned = TestVm {
        volume: "local".into(),
        ..TestVm::small("pinned")
    };
    for vm in [&pinned, &TestVm::small("ruled")] {
        cluster.create_on(vm, Some("n2")).await?;
        cluster.wait_progress(&vm.name).await?;
    }
    cluster
        .does("rule set there possible-owners --vm ruled --node n2")
        .await?;

    // The host's name changes while it runs, and the node's while the host is off.
    cluster.local.nodes[1].name = "host".into();
    let stops = ["host-stops", "--by", "reboot"];
    let stopped = clusterd_on(&cluster, "host", &stops).await?.ended(0)?;
    ensure!(stopped.out.contains("shut down: 2"), "{stopped:?}");
    cluster.local.kill_node(1);
    cluster.does("node rename n2 rack2").await?;
    cluster.refuses("uncordon n2", "renamed to rack2").await?;
    cluster.refuses("node add n2", "--free-old-names").await?;
    cluster.refuses("node rename rack2 n1", "n1").await?;
    cluster.local.start_node(1)?;
    let started = clusterd_on(&cluster, "host", &["host-started"]).await?;
    started.ended(0)?;
    for name in ["pinned", "ruled"] {
        ensure!(cluster.wait_running(name).await?.node == "rack2");
    }

    cluster.does("node rename rack2 rack3").await?;
    cluster.refuses("migrate ruled --to n1", "there").await?;
    let status = cluster.ctl_at("host", &["status", "-o", "json"]).await?;
    ensure!(status.json()?["node"] == "rack3", "{status:?}");
    let checked = cluster.ctl_at("host", &["node", "check"]).await?;
    ensure!(checked.out.contains("rack3"), "{checked:?}");
    cluster.ctl_at("host", &["ui"]).await?.ended(0)?;
    let file = cluster.local.nodes[1].folder.join("trust/papers.json");
    wait_until("the new name in the certificate", async || {
        let stored: NodeCertificates = serde_json::from_slice(&std::fs::read(&file)?)?;
        let chain = proto::tls::certificates(&stored.chain_pem)?;
        Ok(chain[0].windows(5).any(|it| it == b"rack3").then_some(()))
    })
    .await?;
    clusterd_on(&cluster, "host", &stops).await?.ended(0)?;
    for name in ["pinned", "ruled"] {
        ensure!(cluster.vm(name).await?.state() == VmState::Stopped);
        cluster.no_loss(name)?;
    }
    Ok(())
}
