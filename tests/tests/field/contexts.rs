//! A workstation's context keeps working while single nodes are down, cut off or behind.

use std::path::Path;

use anyhow::{Context, ensure};
use tests::cluster::{Leases, Setup, TestCluster};
use tests::ctl::{CommandOutput, run_with};

async fn ctl(home: &Path, line: &str) -> anyhow::Result<CommandOutput> {
    let words: Vec<&str> = line.split(' ').collect();
    run_with(
        "clusterctl",
        &words,
        &[("XDG_CONFIG_HOME", &home.display().to_string())],
    )
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn context_survives_losing_its_first_node() -> anyhow::Result<()> {
    let mut cluster = TestCluster::start(Setup {
        relay: true,
        ..Setup::new(3, Leases::Short)
    })
    .await?;
    let home = &cluster.local.plan.folder.join("home");
    let (leader, followers) = super::followers(&cluster).await?;
    let first = cluster.address_of(&followers[0]).context("an address")?;
    let other = cluster.address_of(&leader).context("an address")?;
    let token = cluster.local.token()?.line();
    ctl(home, &format!("context add lab {first} --token {token}"))
        .await?
        .ended(0)?;
    ctl(home, &format!("--server {other} status"))
        .await?
        .ended(0)?;
    let plan = ctl(home, "drain node n1 --dry-run -o json")
        .await?
        .ended(0)?
        .json()?;
    ensure!(plan["node"] == "n1", "{plan}");
    ctl(home, "uncordon n2 n1").await?.ended(2)?;

    cluster.isolate(&followers[0], false);
    ctl(home, "status").await?.ended(0)?;
    let created = ctl(home, "token create new --role admin")
        .await?
        .ended(0)?
        .out;
    let new = created
        .split_whitespace()
        .find(|word| word.starts_with("BT1."))
        .context("a token")?;
    // This node has not heard of the token, like one that is still replaying its log.
    let behind = ctl(home, &format!("--server {first} --token {new} vm list"))
        .await?
        .ended(6)?;
    ensure!(behind.refuses_with(&["not ready"]), "{behind:?}");
    ctl(home, &format!("--token {new} vm list"))
        .await?
        .ended(0)?;

    let at = cluster.local.index_of(&followers[0])?;
    cluster.local.kill_node(at);
    ctl(home, "vm list").await?.ended(0)?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_dev_clusters_run_side_by_side() -> anyhow::Result<()> {
    let home = tempfile::tempdir()?;
    let home = home.path();
    let dev = async |verb: &str, folder: &str| {
        ctl(
            home,
            &format!("-o json dev {verb} --dir {}", home.join(folder).display()),
        )
        .await?
        .ended(0)
    };
    let outcome = async {
        let mut context = String::new();
        // One directory's name is a prefix of the other's.
        for folder in ["a", "a2"] {
            let up = dev("up --nodes 1", folder).await?.json()?;
            ensure!(up["context"] != context, "{up}");
            context = up["context"].as_str().context("a context")?.to_owned();
            ctl(
                home,
                &format!("-C {context} vm create web --self-check --memory 64 --disk vol-a:8MiB"),
            )
            .await?
            .ended(0)?;
        }
        dev("down", "a").await?;
        let vm = ctl(home, &format!("-C {context} vm show web -o json"))
            .await?
            .ended(0)?
            .json()?;
        ensure!(vm["state"] == "running", "{vm}");
        Ok(())
    }
    .await;
    for folder in ["a", "a2"] {
        let _ = dev("down", folder).await;
    }
    outcome
}
