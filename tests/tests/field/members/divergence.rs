//! A node whose state has diverged raises an alert, whose advice repairs it.

use anyhow::{Context, ensure};
use host_util::testing::wait_until;
use proto::admin::{NodeJoinRequest, NodeState, NodeUncordonRequest};
use tests::bad_input::change;
use tests::cluster::{Setup, TestCluster};

use crate::recovery::clusterd_on;
use crate::{alert, alert_ends, followers, wait_state};

/// Concurrent requests share their writes to the log.
const BATCH: u64 = 16;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_diverged_node_is_reported_and_rejoins_with_the_right_state() -> anyhow::Result<()> {
    let mut cluster = TestCluster::start(Setup::nodes(3)).await?;
    let (leader, followers) = followers(&cluster).await?;
    // Commands go to the first node.
    let node = followers.last().context("no follower")?;
    cluster.arm(node, "raft.skip_entries=error")?;
    let quota = ["quota", "set", "shop", "--max-vcpus", "2"];
    cluster.ctl_at(&leader, &quota).await?.ended(0)?;
    // A read waits until the node has passed that entry.
    ensure!(!has_quota(&cluster, node).await?);
    cluster.arm(node, "")?;

    // The nodes hash their states only at certain entries.
    let api = cluster.api_of(&leader).await?.api;
    for _ in 0..clusterd::raft::DIGEST_EVERY / BATCH {
        let requests = (0..BATCH).map(|_| {
            let request = NodeUncordonRequest {
                change: change(),
                node: leader.clone(),
                ..Default::default()
            };
            let mut api = api.clone();
            async move { api.node_uncordon(request).await }
        });
        futures::future::try_join_all(requests).await?;
    }
    let text = alert(&cluster, "part-failing").await?;
    let remove = format!("node remove {node}");
    ensure!(
        text.contains(&remove) && text.contains("begin-anew"),
        "{text}"
    );
    ensure!(crate::alerts(&cluster, "part-failing").await?.len() == 1);

    cluster.does(&format!("-y drain {node}")).await?;
    cluster.does(&format!("-y {remove}")).await?;
    let at = cluster.local.index_of(node)?;
    cluster.local.kill_node(at);
    clusterd_on(&cluster, node, &["begin-anew"])
        .await?
        .ended(0)?;
    cluster.local.start_node(at)?;
    let added = cluster.ctl(&["node", "add", node, "-o", "json"]).await?;
    let request = NodeJoinRequest {
        change: change(),
        token: added.ended(0)?.json()?["line"]
            .as_str()
            .context("no token")?
            .into(),
    };
    cluster
        .local
        .connect_socket(at)
        .await?
        .api
        .node_join(request)
        .await?;
    wait_state(&cluster, node, NodeState::Up).await?;
    let is_repaired = async || Ok(has_quota(&cluster, node).await?.then_some(()));
    wait_until("the quota", is_repaired).await?;
    alert_ends(&cluster, "part-failing").await
}

async fn has_quota(cluster: &TestCluster, node: &str) -> anyhow::Result<bool> {
    let listed = cluster
        .ctl_at(node, &["quota", "list", "-o", "json"])
        .await?;
    Ok(listed.ended(0)?.out.contains("shop"))
}
