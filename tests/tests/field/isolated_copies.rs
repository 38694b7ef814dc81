//! A copy beside its living original starts disconnected, and outside the original's schedules.

use anyhow::{Context, ensure};
use proto::admin::NicSpec;
use serde_json::Value;
use tests::cluster::{Setup, TestCluster};

/// Whether each NIC is connected, and the tags.
type Standing = (&'static [bool], &'static [&'static str]);

const ISOLATED: Standing = (&[false], &["shop"]);
const CONNECTED: Standing = (&[true], &["prod", "shop"]);

/// Runs a command that creates the VM `copy`, checks that VM, and deletes it.
async fn check(cluster: &TestCluster, line: &str, (links, tags): Standing) -> anyhow::Result<()> {
    cluster.does(&format!("{line} --no-start")).await?;
    let spec = cluster.vm("copy").await?.spec.context("a specification")?;
    let is_connected = |nic: &NicSpec| !nic.link_down();
    let found: Vec<bool> = spec.nics.iter().map(is_connected).collect();
    ensure!(found == links && spec.tags == tags, "{line}: {spec:?}");
    cluster.does("-y vm delete copy --purge").await.map(drop)
}

async fn site() -> anyhow::Result<TestCluster> {
    let cluster = TestCluster::start(Setup::default()).await?;
    cluster.does("network add lan --bridge br0").await?;
    cluster.does("team set shop --volume vol-a").await?;
    create(&cluster, "db --firmware bios").await?;
    Ok(cluster)
}

async fn create(cluster: &TestCluster, options: &str) -> anyhow::Result<()> {
    let common = "--memory 64 --disk vol-a:1MiB --nic lan --tag prod,shop --no-start";
    let line = format!("vm create {options} {common}");
    cluster.does(&line).await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_is_isolated_while_its_original_exists() -> anyhow::Result<()> {
    let cluster = site().await?;
    cluster.does("vm backup db --to-volume vol-a").await?;
    let listed = cluster.does("-o json backup list --volume vol-a").await?;
    let listed: Value = serde_json::from_str(&listed)?;
    let backup = listed[0]["name"].as_str().context("a backup")?;
    let restore = format!("vm restore {backup} --from-volume vol-a --name copy");

    check(&cluster, &restore, ISOLATED).await?;
    check(&cluster, &format!("{restore} --connect"), CONNECTED).await?;
    cluster.does("vm rename db renamed").await?;
    check(&cluster, &restore, ISOLATED).await?;
    cluster.does("-y vm delete renamed --purge").await?;
    check(&cluster, &restore, CONNECTED).await?;

    // Only the same team's VM can have replaced the original.
    cluster.does("team set hr --volume vol-a").await?;
    cluster
        .does("vm create db --firmware bios --memory 64 --disk vol-a:1MiB --tag shop --no-start")
        .await?;
    check(&cluster, &restore, ISOLATED).await?;
    cluster
        .does("vm set db --add-tag hr --remove-tag shop")
        .await?;
    check(&cluster, &restore, CONNECTED).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_clone_is_isolated_unless_it_has_cloud_init() -> anyhow::Result<()> {
    let cluster = site().await?;
    check(&cluster, "vm clone db copy", ISOLATED).await?;
    check(&cluster, "vm clone db copy --tag qa", (&[false], &["qa"])).await?;
    check(&cluster, "vm clone db copy --connect", CONNECTED).await?;

    create(&cluster, "web --firmware bios --address 10.0.0.5/24").await?;
    check(&cluster, "vm clone web copy", CONNECTED).await?;

    // The built-in VMM cannot disconnect a NIC.
    create(&cluster, "test --self-check").await?;
    check(&cluster, "vm clone test copy", (&[], &["shop"])).await
}
