//! The audit log says who changed what, who was refused, and who downloaded data.

use anyhow::{Context, ensure};
use host_util::testing::wait_until;
use serde_json::{Value, json};
use tests::cluster::{Setup, TestCluster};
use tests::ctl::run_with;

use super::followers;
use super::operations::{json as query, text};

/// Waits for the newest record of a call that passes the filter.
pub async fn record(cluster: &TestCluster, filter: &str, method: &str) -> anyhow::Result<Value> {
    let what = format!("an audit record of {method}");
    let found = wait_until(&what, async || {
        let records = query(cluster, &format!("audit {filter}")).await?;
        let mut records = records.as_array().context("a list")?.iter();
        Ok(records.rfind(|it| it["method"] == method).cloned())
    });
    found.await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn changes_refusals_and_downloads_are_audited() -> anyhow::Result<()> {
    let cluster = TestCluster::start(Setup::nodes(2)).await?;
    let (_, followers) = followers(&cluster).await?;
    let server = cluster.address_of(&followers[0]).context("an address")?;
    let home = cluster.local.plan.folder.join("home").display().to_string();
    let ctl = async |token: &Value, line: &str| {
        let line = format!("--server {server} --token {} {line}", text(token, "token"));
        let words: Vec<&str> = line.split(' ').collect();
        run_with("clusterctl", &words, &[("XDG_CONFIG_HOME", &home)]).await
    };
    let ann = query(&cluster, "token create ann --role admin").await?;
    let bob = query(&cluster, "token create bob --role viewer").await?;

    ctl(&ann, "vm create web --self-check --memory 64 --no-start")
        .await?
        .ended(0)?;
    cluster.add_decoys().await?;
    ctl(&ann, "vm set web --priority 900").await?.ended(0)?;
    let records = query(&cluster, "audit --person ann --object vm/web").await?;
    let change = (records.as_array().and_then(|it| it.last())).context("a record")?;
    let expected = json!([{"field": "priority", "old": "500", "new": "900"}]);
    ensure!(change["changes"] == expected, "{change}");
    ensure!(change["token"] == ann["id"], "{change}");
    ensure!(text(change, "from").starts_with("127."), "{change}");
    let table = cluster.does("audit --object vm/web").await?;
    ensure!(table.contains("priority 500 -> 900"), "{table}");

    ctl(&bob, "vm start web").await?;
    let filter = format!("--token-id {}", text(&bob, "id"));
    let refusal = record(&cluster, &filter, "VmStart").await?;
    ensure!(
        refusal["kind"] == "refusal" && refusal["person"] == "bob",
        "{refusal}"
    );
    ensure!(refusal["node"] == followers[0].as_str(), "{refusal}");

    let file = cluster.local.plan.folder.join("lab.backup");
    let download = format!("cluster backup create --to {}", file.display());
    std::fs::write(&file, "a backup key")?;
    ctl(&ann, &download).await?.ended(1)?;
    ensure!(std::fs::read(&file)? == b"a backup key");
    std::fs::remove_file(&file)?;
    for _ in 0..2 {
        ctl(&ann, &download).await?.ended(0)?;
    }
    for method in ["BackupCreate", "BackupRead"] {
        record(&cluster, "--person ann --kind access", method).await?;
    }
    Ok(())
}
