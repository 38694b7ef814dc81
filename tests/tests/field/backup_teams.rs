//! The backups of a VM that changes teams.

use anyhow::{Context, ensure};
use serde_json::Value;
use tests::cluster::{Setup, TestCluster};

use super::teams::token;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_team_gets_the_earlier_backups() -> anyhow::Result<()> {
    let cluster = TestCluster::start(Setup::default()).await?;
    let hr = token(&cluster, "ann --role operator --tag hr").await?;
    cluster.does("team set hr --volume vol-a").await?;
    cluster
        .does("vm create db --self-check --memory 32 --disk vol-a:4MiB --tag shop")
        .await?;
    cluster.does("vm backup db --to-volume vol-a").await?;
    let list = format!("{hr} -o json backup list --volume vol-a");
    ensure!(!cluster.does(&list).await?.contains("db-"));

    cluster
        .does("vm set db --add-tag hr --remove-tag shop")
        .await?;
    let listed: Value = serde_json::from_str(&cluster.does(&list).await?)?;
    let backup = listed[0]["name"].as_str().context("no backup")?;
    let restore = format!("{hr} vm restore {backup} --from-volume vol-a --name copy --no-start");
    cluster.does(&restore).await?;
    cluster.does(&format!("{hr} vm show copy")).await.map(drop)
}
