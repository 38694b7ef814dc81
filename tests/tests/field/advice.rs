//! Ordinary mistakes get advice that leads to the goal.

use anyhow::{Context, ensure};
use tests::cluster::{Leases, Setup, TestCluster};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ordinary_mistakes_get_advice() -> anyhow::Result<()> {
    let cluster = TestCluster::start(Setup::new(2, Leases::Long)).await?;
    let advises = async |line: &str, exit, advice: &str| {
        let response = cluster.ctl(&Vec::from_iter(line.split(' '))).await?;
        ensure!(response.err.contains(advice), "{line}: {response:?}");
        response.ended(exit)
    };
    cluster.does("cordon n2").await?;
    let create = "vm create db --self-check --memory 64 --disk vol-a:8MiB --on n2";
    advises(create, 0, "migrate db --to n2").await?;
    cluster.stop("db").await?;
    advises("vm start db --on n2", 0, "migrate db --to n2").await?;
    advises("migrate db --to n2", 1, "uncordon").await?;
    advises("vm list --node n9", 0, "there is no node n9").await?;
    advises("events --type nodes.", 0, "no known event type").await?;
    advises("vm ssh db", 1, "vm console db").await?;
    advises("volume trash restore db", 2, "--vm NAME").await?;

    let backup = cluster.does("vm backup db --to-volume vol-a -o json");
    let backup: serde_json::Value = serde_json::from_str(&backup.await?)?;
    let name = backup["name"].as_str().context("a name")?;
    let restore = format!("vm restore {name} --from-volume vol-a");
    advises(&restore, 1, "with --name").await?;
    cluster.does(&format!("{restore} --name copy")).await?;
    Ok(())
}
