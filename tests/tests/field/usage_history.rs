//! The usage history of VMs, hosts and volumes, while nodes fail and return.

use anyhow::{Context, ensure};
use host_util::testing::wait_until;
use serde_json::Value;
use tests::cluster::{Leases, Setup, TestCluster, TestVm};

fn web() -> TestVm {
    TestVm {
        memory_mib: 32,
        working_set_mib: 4,
        dirty_mib_s: 1,
        ..TestVm::small("web")
    }
}

/// The samples that a node reports, also without a quorum.
async fn samples(cluster: &TestCluster, node: &str, arguments: &str) -> anyhow::Result<Vec<Value>> {
    let line = format!("--stale-ok -o json history {arguments}");
    let words: Vec<&str> = line.split(' ').collect();
    let reply = cluster.ctl_at(node, &words).await?.json()?;
    Ok(reply["samples"].as_array().context("no samples")?.clone())
}

/// Waits for a sample of `object` that satisfies `is_wanted`.
async fn wait_sample(
    cluster: &TestCluster,
    node: &str,
    object: &str,
    is_wanted: impl Fn(&Value) -> bool,
) -> anyhow::Result<Value> {
    let look = async || {
        let samples = samples(cluster, node, object).await?;
        Ok(samples.into_iter().find(&is_wanted))
    };
    wait_until(&format!("a sample of {object}"), look).await
}

/// Waits until a node has saved a sample of a VM: its time, a weight of one, two CPU values and its memory.
async fn wait_saved(cluster: &TestCluster, node: &str, sample: &Value) -> anyhow::Result<()> {
    let parsed: proto::admin::VmSample = serde_json::from_value(sample.clone())?;
    let head = [(parsed.at_ms / 1_000) as u32, 1]
        .map(u32::to_le_bytes)
        .concat();
    let memory = (parsed.memory_bytes as f32).to_le_bytes();
    let file = cluster.local.nodes[cluster.local.index_of(node)?]
        .folder
        .join("usage-history");
    let look = async || {
        let bytes = std::fs::read(&file)?;
        let is_sample = |it: &[u8]| it[..8] == head[..] && it[16..] == memory[..];
        Ok(bytes.windows(20).any(is_sample).then_some(()))
    };
    wait_until(&format!("a copy on {node}"), look).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn history_outlives_the_leader_that_recorded_it() -> anyhow::Result<()> {
    let mut cluster = TestCluster::start(Setup::nodes(3)).await?;
    let leader = cluster.leader().await?;
    let other = if leader == "n1" { "n2" } else { "n1" };
    cluster.create_on(&web(), Some(&leader)).await?;
    let is_positive = |it: &Value, field: &str| it[field].as_f64() > Some(0.0);
    let vm = wait_sample(&cluster, other, "vm/web", |it| is_positive(it, "cpu_use")).await?;
    ensure!(vm["node"] == *leader && vm["cpu_wait"].is_number(), "{vm}");
    let node = format!("node/{leader}");
    let host = wait_sample(&cluster, other, &node, |it| is_positive(it, "cpu_use")).await?;
    let used = host["memory_used_bytes"].as_u64();
    ensure!(
        used > Some(0) && used < host["memory_total_bytes"].as_u64(),
        "{host}"
    );
    let has_writes = |it: &Value| is_positive(it, "write_iops");
    let volume = wait_sample(&cluster, other, "volume/vol-a", has_writes).await?;
    for field in ["size_bytes", "written_bytes_s", "write_latency_us"] {
        ensure!(is_positive(&volume, field), "{volume}");
    }
    let drawn = cluster.does("history web --range 31d").await?;
    ensure!(
        drawn.contains("CPU use") && drawn.contains("CPU wait"),
        "{drawn}"
    );

    let created = cluster
        .does("token create hr --role viewer --tag hr")
        .await?;
    let token = created.split_whitespace().find(|it| it.starts_with("BT1."));
    let token = token.context("no token")?;
    for object in ["vm/web", "node/n1", "volume/vol-a"] {
        let line = format!("--token {token} history {object}");
        cluster.refuses(&line, "E-DENIED").await?;
    }

    wait_saved(&cluster, other, &vm).await?;
    cluster.local.kill_node(cluster.local.index_of(&leader)?);
    ensure!(samples(&cluster, other, "vm/web").await?.contains(&vm));
    ensure!(samples(&cluster, other, &node).await?.contains(&host));
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier: waits for several samples and a repair"]
async fn a_returning_node_catches_up_and_keeps_history_across_a_restart() -> anyhow::Result<()> {
    let mut cluster = TestCluster::start(Setup::new(3, Leases::Short)).await?;
    let away = cluster.local.index_of("n3")?;
    cluster.local.kill_node(away);
    cluster.create_on(&web(), Some("n1")).await?;
    let before = wait_sample(&cluster, "n1", "vm/web", |it| it["node"] == "n1").await?;
    cluster.migrate("web", "n2").await?;
    let after = wait_sample(&cluster, "n1", "vm/web", |it| it["node"] == "n2").await?;
    cluster.local.start_node(away)?;
    wait_saved(&cluster, "n3", &before).await?;
    wait_saved(&cluster, "n3", &after).await?;
    // History can arrive before the log does, and a node stores its commit index only with the next entry.
    for priority in [1, 2] {
        let change = format!("vm set web --priority {priority}");
        cluster.does(&change).await?;
        let is_applied = async || {
            let vm = cluster.seen_by("web", "n3").await?;
            Ok((vm.priority == priority).then_some(()))
        };
        wait_until("the change on n3", is_applied).await?;
    }

    for at in 0..3 {
        cluster.local.kill_node(at);
    }
    cluster.local.start_node(away)?;
    for sample in [before, after] {
        wait_sample(&cluster, "n3", "vm/web", |it| *it == sample).await?;
    }
    ensure!(
        !samples(&cluster, "n3", "vm/web --range 31d")
            .await?
            .is_empty()
    );
    Ok(())
}
