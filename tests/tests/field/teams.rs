//! A team that works within its tag and quota, and a viewer who may not read user data.

use anyhow::{Context, ensure};
use serde_json::Value;
use tests::cluster::{Setup, TestCluster};

/// Creates an access token, and returns the option that uses it.
pub async fn token(cluster: &TestCluster, arguments: &str) -> anyhow::Result<String> {
    let created = cluster.does(&format!("token create {arguments}")).await?;
    let token = created.split_whitespace().find(|it| it.starts_with("BT1."));
    Ok(format!("--token {}", token.context("no token")?))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_team_stays_within_its_tag_and_quota() -> anyhow::Result<()> {
    let cluster = TestCluster::start(Setup::default()).await?;
    cluster.does("quota set shop --max-vcpus 2").await?;
    cluster.does("quota set shop --max-memory 1GiB").await?;
    cluster.does("quota set hr --max-vcpus 8").await?;
    let shop = token(&cluster, "ann --role operator --tag shop").await?;
    let create = |name: &str| {
        format!("{shop} vm create {name} --self-check --memory 32 --no-start --tag shop")
    };

    for (options, expected) in [
        ("--tag hr", "cannot add the tag hr"),
        ("--priority 1000", "priorities up to 500"),
    ] {
        let line = format!("{} {options}", create("web"));
        cluster.refuses(&line, expected).await?;
    }
    cluster.does(&create("web")).await?;
    let raise = format!("{shop} vm set web --priority 501");
    cluster.refuses(&raise, "priorities up to 500").await?;
    let unlimit = format!("{shop} quota remove shop");
    cluster.refuses(&unlimit, "E-DENIED").await?;

    let (first, second) = (create("a"), create("b"));
    let results = tokio::join!(cluster.does(&first), cluster.does(&second));
    ensure!(results.0.is_ok() != results.1.is_ok(), "{results:?}");
    cluster.refuses(&create("c"), "E-QUOTA").await?;
    let listed = cluster.does(&format!("{shop} quota list -o json")).await?;
    let listed: Vec<Value> = serde_json::from_str(&listed)?;
    ensure!(
        listed.len() == 1
            && listed[0]["used_vcpus"] == 2
            && listed[0]["quota"]["memory_mib"] == 1_024,
        "{listed:?}"
    );
    cluster.does("quota remove shop").await?;
    cluster.does(&create("c")).await?;

    let attach = |options: &str| format!("{} {options}", create("till"));
    let allowed = attach("--disk vol-a:1MiB --nic front");
    cluster
        .does("network add front --bridge br9 --vlan 20")
        .await?;
    cluster.refuses(&allowed, "cannot use the volume").await?;
    cluster.does("team set shop --volume vol-a").await?;
    cluster.refuses(&allowed, "cannot use the network").await?;
    cluster.does("team set shop --network front").await?;
    cluster.refuses(&attach("--nic br9"), "bridge br9").await?;
    cluster.does(&allowed).await?;
    let admin = token(&cluster, "ada --role admin --tag shop").await?;
    for line in ["team set shop --vlan 9", "vm start web --skip-admission"] {
        cluster
            .refuses(&format!("{admin} {line}"), "without tags")
            .await?;
    }

    cluster
        .does("vm create db --memory 64 --no-start --kernel /boot/guest --cmdline key=hunter2")
        .await?;
    let shown_to_all = "cluster set hide_user_data=false";
    cluster.refuses(shown_to_all, "was removed").await?;
    let viewer = token(&cluster, "bob --role viewer").await?;
    let shown = cluster.does(&format!("{viewer} vm show db")).await?;
    ensure!(shown.contains("hidden from viewers"), "{shown}");
    let saved = format!("{viewer} vm show db -o yaml");
    let saved = cluster.does(&saved).await?;
    ensure!(!saved.contains("hunter2"), "{saved}");
    let folder = tempfile::tempdir()?;
    let file = folder.path().join("db.yaml");
    std::fs::write(&file, saved)?;
    let apply = format!("-y vm apply -f {}", file.display());
    cluster.refuses(&apply, "placeholder").await?;
    let shown = cluster.does("vm show db -o yaml").await?;
    ensure!(shown.contains("hunter2"), "{shown}");
    Ok(())
}
