//! Rules, drains, admission control, failover and rolling maintenance on real clusters.

use anyhow::{Context, ensure};
use host_util::testing::wait_until;
use proto::admin::{NodeState, VmState};
use tests::cluster::{Leases, Setup, TestCluster};

use super::operations::json;

async fn start_cluster(setup: Setup) -> anyhow::Result<TestCluster> {
    TestCluster::start(Setup {
        memory_mib: 1_000,
        ..setup
    })
    .await
}

/// Starts an idle VM on a node.
async fn run_vm(
    cluster: &TestCluster,
    name: &str,
    node: &str,
    options: &str,
) -> anyhow::Result<()> {
    cluster
        .does(&format!(
            "vm create {name} --self-check --working-set 1 --dirty-rate 0 --no-start {options}"
        ))
        .await?;
    cluster
        .does(&format!("vm start {name} --on {node}"))
        .await
        .map(drop)
}

/// Waits until a VM runs on another node, and returns that node.
async fn elsewhere(cluster: &TestCluster, name: &str, node: &str) -> anyhow::Result<String> {
    let has_moved = async || {
        let vm = cluster.vm(name).await?;
        Ok((vm.state() == VmState::Running && vm.node != node).then_some(vm.node))
    };
    wait_until(&format!("{name} off {node}"), has_moved).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tight_failover_matches_its_simulation() -> anyhow::Result<()> {
    let mut cluster = start_cluster(Setup::new(3, Leases::Short)).await?;
    // This leaves 500 MiB on n1 and 300 on n2, so the small VM must not take the larger gap.
    run_vm(&cluster, "a", "n1", "--memory 500 --failover=false").await?;
    run_vm(&cluster, "b", "n2", "--memory 700 --failover=false").await?;
    run_vm(
        &cluster,
        "web",
        "n3",
        "--memory 250 --start-order 2 --priority 900",
    )
    .await?;
    run_vm(
        &cluster,
        "db",
        "n3",
        "--memory 450 --start-order 1 --ready-delay 1s",
    )
    .await?;
    ensure!(json(&cluster, "ha status").await?["tolerates_one_loss"] == true);
    let simulated = json(&cluster, "ha simulate --lose n3").await?;

    let directory = tempfile::tempdir()?;
    let file = directory.path().join("cluster.json");
    std::fs::write(
        &file,
        format!("\u{feff}{}", cluster.does("plan export").await?),
    )?;
    ensure!(
        json(
            &cluster,
            &format!("plan --from {} --lose n3", file.display())
        )
        .await?
            == simulated
    );
    ensure!(
        cluster
            .ctl(&["ha", "simulate", "--lose", "n2,n3"])
            .await?
            .ended(5)?
            .out
            .contains("majority")
    );

    cluster.local.kill_node(2);
    ensure!(
        elsewhere(&cluster, "web", "n3").await? == "n2"
            && elsewhere(&cluster, "db", "n3").await? == "n1"
    );
    let is_closed = async || {
        Ok(Some(json(&cluster, "ha report").await?)
            .filter(|reports| reports[0]["in_progress"] == false))
    };
    let reports = wait_until("the report", is_closed).await?;
    let after_ms = |name: &str| {
        reports[0]["vms"]
            .as_array()?
            .iter()
            .find(|vm| vm["vm"] == name)?["after_ms"]
            .as_u64()
    };
    ensure!(
        after_ms("web") >= Some(after_ms("db").context("db")? + 1_000),
        "{reports}"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn admission_control_warns_and_then_refuses() -> anyhow::Result<()> {
    let cluster = start_cluster(Setup::nodes(3)).await?;
    run_vm(&cluster, "a", "n1", "--memory 600").await?;
    run_vm(&cluster, "b", "n2", "--memory 600").await?;
    let capacity = json(&cluster, "capacity --memory 464").await?;
    ensure!(
        capacity["with_reserve"] == 0 && capacity["without_reserve"] == 1,
        "{capacity}"
    );
    let create = "vm create c --self-check --memory 600 --working-set 1 --dirty-rate 0";
    cluster.does("cluster set admission_policy=enforce").await?;
    cluster.refuses(create, "E-ADMISSION").await?;
    cluster.does(&format!("{create} --no-start")).await?;
    cluster.does("vm start c --skip-admission").await?;
    cluster.does("vm stop c --force").await?;
    cluster.does("vm delete c --yes").await?;
    cluster.does("cluster set admission_policy=warn").await?;
    let output = cluster
        .ctl(&create.split(' ').collect::<Vec<_>>())
        .await?
        .ended(0)?;
    ensure!(
        output.err.contains("could not restart all VMs"),
        "{output:?}"
    );
    ensure!(json(&cluster, "status").await?["tolerates_one_loss"] == false);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn placement_rules_are_checked_and_repaired() -> anyhow::Result<()> {
    let cluster = start_cluster(Setup::nodes(3)).await?;
    run_vm(&cluster, "app", "n1", "--memory 64 --tag shop").await?;
    run_vm(&cluster, "db", "n1", "--memory 64 --tag shop").await?;
    run_vm(
        &cluster,
        "cold",
        "n2",
        "--memory 64 --drain-strategy shutdown",
    )
    .await?;
    cluster
        .does("rule set together affinity --tag shop")
        .await?;
    cluster
        .refuses("rule set apart anti-affinity --vm app,db", "together")
        .await?;

    // A preview does not name a member of the group that is outside the token's tags.
    cluster.does("vm set app --add-tag web").await?;
    let created = cluster
        .does("token create ann --role operator --tag web")
        .await?;
    let token = created.split_whitespace().find(|it| it.starts_with("BT1."));
    let token = token.ok_or_else(|| anyhow::anyhow!("no token in {created}"))?;
    let preview = format!("--token {token} migrate app --dry-run");
    cluster.refuses(&preview, "E-DENIED").await?;

    let drained = json(&cluster, "drain n1 n2 --deadline 5m --allow-quorum-loss").await?;
    ensure!(
        drained[0]["gone"] == 2 && drained[1]["shut_down"] == 1,
        "{drained}"
    );
    ensure!(elsewhere(&cluster, "cold", "n2").await? == "n3");
    ensure!(cluster.vm("app").await?.node == "n3" && cluster.vm("db").await?.node == "n3");

    cluster.does("uncordon n1").await?;
    cluster.does("uncordon n2").await?;
    cluster.does("node label n2 license=sql").await?;
    cluster
        .does("rule set licensed possible-owners --vm db --label license=sql")
        .await?;
    ensure!(
        elsewhere(&cluster, "db", "n3").await? == "n2"
            && elsewhere(&cluster, "app", "n3").await? == "n2"
    );
    ensure!(!cluster.does("rule list").await?.contains("violated"));
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier: .ci/long field"]
async fn rolling_maintenance_stops_at_a_failure() -> anyhow::Result<()> {
    let cluster = start_cluster(Setup {
        relay: true,
        ..Setup::new(3, Leases::Short)
    })
    .await?;
    run_vm(&cluster, "a", "n1", "--memory 64").await?;
    let directory = tempfile::tempdir()?;
    let visited = directory.path().join("visited");
    let command = format!(
        "echo $BATON_NODE >> {}; test $BATON_NODE != n2",
        visited.display()
    );
    let output = cluster
        .ctl(&["node", "maintain", "n1", "n2", "n3", "--run", &command])
        .await?;
    ensure!(
        output.refuses_with(&["stopped at n2", "n2 n3"]),
        "{output:?}"
    );
    ensure!(std::fs::read_to_string(visited)? == "n1\nn2\n");
    let states: Vec<NodeState> = cluster
        .nodes()
        .await?
        .iter()
        .map(|node| node.state())
        .collect();
    ensure!(
        states == [NodeState::Up, NodeState::Drained, NodeState::Up],
        "{states:?}"
    );
    ensure!(cluster.vm("a").await?.node == "n1");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier: .ci/long field"]
async fn disarmed_cluster_does_not_fail_over() -> anyhow::Result<()> {
    let cluster = start_cluster(Setup {
        relay: true,
        ..Setup::new(3, Leases::Short)
    })
    .await?;
    cluster.turn_off_storage_leases("n1").await?;
    run_vm(&cluster, "a", "n3", "--memory 64").await?;
    cluster.does("ha disarm --for 10m").await?;
    cluster.isolate("n3", false);
    // Twice the time after which a node is declared lost.
    let lost_after = std::time::Duration::from_millis(Leases::Short.settings().lost_ms.into());
    let until = std::time::Instant::now() + lost_after * 2;
    wait_until("the end of the lease", async || {
        Ok((std::time::Instant::now() > until).then_some(()))
    })
    .await?;
    ensure!(cluster.seen_by("a", "n3").await?.state() == VmState::Running);
    ensure!(
        cluster
            .events()
            .await?
            .iter()
            .all(|event| event.kind != "node.lost")
    );

    cluster.relay.heal_all();
    cluster.does("ha arm").await?;
    cluster.isolate("n3", false);
    cluster.wait_frozen("a", "n3").await?;
    elsewhere(&cluster, "a", "n3").await.map(drop)
}
