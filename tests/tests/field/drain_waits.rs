//! A drain that waits for a VM that stays busy.

use anyhow::ensure;
use host_util::testing::wait_until;
use tests::cluster::{Setup, TestCluster, shift_wall_clock};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn drain_explains_its_wait_and_gives_up() -> anyhow::Result<()> {
    let cluster = TestCluster::start(Setup {
        clocks: true,
        ..Setup::nodes(2)
    })
    .await?;
    cluster.arm("n2", "agent.before_claim=hold")?;
    let create =
        "vm create db --self-check --memory 32MiB --working-set 2 --disk vol-a:8MiB --no-start";
    cluster.does(create).await?;
    cluster.does("--no-wait vm start db --on n2").await?;
    wait_until("db on n2", async || {
        Ok((cluster.vm("db").await?.node == "n2").then_some(()))
    })
    .await?;

    let step_clocks = async {
        wait_until("the reason", async || {
            let shown = cluster.does("node show n2").await?;
            let words = ["waiting for db for at most", "it is starting"];
            Ok(words.iter().all(|it| shown.contains(it)).then_some(()))
        })
        .await?;
        cluster.does("node cordon n2").await?;
        cluster
            .refuses("-y operation cancel drain-n2", "also end the cordon")
            .await?;
        for node in &cluster.local.nodes {
            shift_wall_clock(&node.folder.join("clock"), 660 * 1_000_000_000)?;
        }
        anyhow::Ok(())
    };
    let (drained, ()) = tokio::try_join!(cluster.ctl(&["-y", "drain", "n2"]), step_clocks)?;
    let drained = drained.ended(5)?;
    ensure!(drained.out.contains("progress"), "{drained:?}");

    cluster.arm("n2", "")?;
    cluster.wait_progress("db").await?;
    cluster.does("-y drain n2").await.map(drop)
}
