//! Load balancing: plans give their reasons, migrate live, and respect capacity and cooldowns. Failback is opt-in.

use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use host_util::testing::wait_until;
use proto::admin::{
    BalancePlan, BalanceRunRequest, BalanceStatusRequest, MigrationListRequest, MigrationState,
    MigrationView, NodeState, VmView, WhyRequest,
};
use tests::cluster::{Setup, TestCluster, TestVm};

/// Three VMs of 128 MiB fill a node of this size to 96 %, over the threshold of 80 %.
const NODE_MIB: u64 = 400;
const HOT: &str = "n1";
const SMALL: [&str; 3] = ["vm-a", "vm-b", "vm-c"];

/// Starts a cluster in which only `n1` accepts VMs, until `release` is called.
async fn only_n1_takes_machines() -> anyhow::Result<TestCluster> {
    let cluster = TestCluster::start(Setup {
        memory_mib: NODE_MIB,
        ..Setup::nodes(3)
    })
    .await?;
    for node in ["n2", "n3"] {
        cluster
            .does(&format!("drain {node} --yes --allow-quorum-loss"))
            .await?;
    }
    Ok(cluster)
}

async fn release(cluster: &TestCluster) -> anyhow::Result<()> {
    for node in ["n2", "n3"] {
        cluster.does(&format!("uncordon {node}")).await?;
    }
    Ok(())
}

/// Starts a cluster in which `n1` is 96 % full, the other nodes are empty, and no VM has migrated.
async fn overloaded() -> anyhow::Result<TestCluster> {
    let cluster = only_n1_takes_machines().await?;
    for name in SMALL {
        let vm = cluster.create(&TestVm::small(name)).await?;
        ensure!(vm.node == HOT, "{name} is on {}", vm.node);
    }
    release(&cluster).await?;
    Ok(cluster)
}

async fn balance(cluster: &TestCluster, dry_run: bool) -> anyhow::Result<BalancePlan> {
    let request = BalanceRunRequest {
        change: Some(clusterctl::client::change(None, "test")),
        dry_run,
    };
    Ok(cluster
        .api()
        .await?
        .api
        .balance_run(request)
        .await?
        .into_inner())
}

async fn status(cluster: &TestCluster) -> anyhow::Result<BalancePlan> {
    let mut api = cluster.api().await?;
    Ok(api
        .api
        .balance_status(BalanceStatusRequest {})
        .await?
        .into_inner())
}

async fn migrations(cluster: &TestCluster) -> anyhow::Result<Vec<MigrationView>> {
    let request = MigrationListRequest {
        all: true,
        vm: String::new(),
        ..Default::default()
    };
    Ok(cluster
        .api()
        .await?
        .api
        .migration_list(request)
        .await?
        .into_inner()
        .migrations)
}

/// Returns the small VMs on the overloaded node.
async fn on_the_hot_node(cluster: &TestCluster) -> anyhow::Result<Vec<VmView>> {
    let mut there = Vec::new();
    for name in SMALL {
        let vm = cluster.vm(name).await?;
        if vm.node == HOT {
            there.push(vm);
        }
    }
    Ok(there)
}

/// Waits for a migration, and checks that its guest did not reboot.
async fn wait_live_migration(cluster: &TestCluster) -> anyhow::Result<MigrationView> {
    let id = wait_until("a migration", async || {
        Ok(migrations(cluster).await?.pop().map(|view| view.id))
    })
    .await?;
    let end = cluster.wait_migration(&id).await?;
    ensure!(
        end.state() == MigrationState::CutOver,
        "{}: {}",
        end.state(),
        end.reason
    );
    let guest = cluster.wait_progress(&end.vm).await?;
    ensure!(guest.found_at_boot == 0, "{} was booted again", end.vm);
    ensure!(cluster.vm(&end.vm).await?.node == end.to);
    Ok(end)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dry_run_explains_and_run_migrates_live() -> anyhow::Result<()> {
    let cluster = overloaded().await?;
    let plan = balance(&cluster, true).await?;
    ensure!(
        (1..=2).contains(&plan.moves.len()) && !plan.started,
        "{plan:?}"
    );
    let planned = plan.moves[0].clone();
    ensure!(
        planned.from == HOT && planned.to != HOT && planned.gain > 0.1 && planned.cost_ms > 0,
        "{planned:?}"
    );
    for word in [
        "the benefit outweighs the cost",
        "source before: memory 96 %",
        "destination after: memory 32 %",
        "memory to copy, MiB: ",
    ] {
        ensure!(
            planned.why.contains(word),
            "no `{word}` in: {}",
            planned.why
        );
    }
    let printed = cluster.does("balance run --dry-run").await?;
    ensure!(
        printed.contains(&format!("{HOT} → "))
            && printed.contains("busier")
            && !printed.contains("queued"),
        "{printed}"
    );
    let reported = status(&cluster).await?;
    ensure!(
        reported.automatic && reported.level == "low" && !reported.moves.is_empty(),
        "{reported:?}"
    );
    ensure!(
        migrations(&cluster).await?.is_empty() && on_the_hot_node(&cluster).await?.len() == 3,
        "a dry run moved something"
    );

    let printed = cluster.does("balance run").await?;
    ensure!(printed.contains("clusterctl migration list"), "{printed}");
    let end = wait_live_migration(&cluster).await?;
    ensure!(end.from == HOT && end.cause.contains("balance"), "{end:?}");
    let why = cluster
        .api()
        .await?
        .api
        .why(WhyRequest {
            object: format!("vm/{}", end.vm),
            not_on: String::new(),
        })
        .await?
        .into_inner();
    let reason = why
        .chain
        .iter()
        .find(|event| event.rule.starts_with("balance:"))
        .context("no event names the balancer's rule")?;
    ensure!(reason.inputs.contains_key("source before"), "{reason:?}");
    let printed = cluster.does(&format!("why vm/{}", end.vm)).await?;
    ensure!(
        printed.contains("the benefit outweighs the cost"),
        "{printed}"
    );

    // The CPU load depends on the test host, so only the memory is certain to be even now.
    ensure!((1..=2).contains(&on_the_hot_node(&cluster).await?.len()));
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn balancing_respects_capacity_and_cooldown() -> anyhow::Result<()> {
    let cluster = TestCluster::start(Setup {
        memory_mib: NODE_MIB,
        ..Setup::nodes(3)
    })
    .await?;
    // With n1 drained, the large VMs fill the other nodes. Afterwards only n1 has capacity.
    cluster.does(&format!("drain {HOT} --yes")).await?;
    for name in ["big-1", "big-2"] {
        let big = TestVm {
            memory_mib: 300,
            ..TestVm::small(name)
        };
        cluster.create(&big).await?;
    }
    cluster.does(&format!("uncordon {HOT}")).await?;
    for name in SMALL {
        let vm = cluster.create(&TestVm::small(name)).await?;
        ensure!(vm.node == HOT, "{name} is on {}", vm.node);
    }
    let plan = balance(&cluster, false).await?;
    ensure!(plan.moves.is_empty() && !plan.started, "{plan:?}");
    ensure!(
        plan.verdict.contains("n1 is over 80 %") && plan.left_alone.len() == 3,
        "{plan:?}"
    );
    for left in &plan.left_alone {
        ensure!(
            left.from == HOT && left.why.contains("insufficient"),
            "{left:?}"
        );
    }
    let printed = cluster.does("balance status").await?;
    ensure!(
        printed.contains("n1 is over 80 %") && printed.contains("Not moved"),
        "{printed}"
    );
    ensure!(migrations(&cluster).await?.is_empty());

    // There is room, but two VMs opt out, and the third has just migrated.
    let emptied = cluster.vm("big-1").await?.node;
    for name in ["big-1", "big-2"] {
        cluster.stop(name).await?;
    }
    for name in ["vm-b", "vm-c"] {
        cluster
            .does(&format!("vm set {name} --auto-migrate false"))
            .await?;
    }
    for to in [emptied.as_str(), HOT] {
        let end = cluster.migrate("vm-a", to).await?;
        ensure!(end.state() == MigrationState::CutOver, "{}", end.reason);
        cluster.wait_progress("vm-a").await?;
    }
    let plan = balance(&cluster, true).await?;
    ensure!(plan.moves.is_empty(), "{plan:?}");
    ensure!(
        plan.left_alone
            .iter()
            .any(|left| left.vm == "vm-a" && left.why.contains("the cooldown is 3600 s")),
        "{:?}",
        plan.left_alone
    );
    cluster.does("cluster set balance_cooldown_s=0").await?;
    let plan = balance(&cluster, true).await?;
    ensure!(
        plan.moves.len() == 1 && plan.moves[0].vm == "vm-a",
        "after its rest it is the first choice: {plan:?}"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn automatic_mode_migrates_each_vm_once() -> anyhow::Result<()> {
    let cluster = overloaded().await?;
    ensure!(status(&cluster).await?.automatic);
    cluster.does("cluster set balance_hold_s=1").await?;
    let end = wait_live_migration(&cluster).await?;
    ensure!(
        end.from == HOT && end.cause.contains("balance") && end.actor == "controller/balance",
        "{end:?}"
    );
    // Three hold times, in which no VM moves a second time.
    let until = Instant::now() + Duration::from_secs(3);
    wait_until("three quiet intervals", async || {
        ensure!(on_the_hot_node(&cluster).await?.len() < 3);
        Ok((Instant::now() > until).then_some(()))
    })
    .await?;
    let all = migrations(&cluster).await?;
    let moved: std::collections::BTreeSet<_> = all.iter().map(|view| &view.vm).collect();
    ensure!(moved.len() == all.len(), "{all:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn uncordon_without_failback_moves_nothing() -> anyhow::Result<()> {
    let cluster = TestCluster::start(Setup::nodes(2)).await?;
    let mut drained = String::new();
    for name in ["vm-a", "vm-b"] {
        drained = cluster.create(&TestVm::small(name)).await?.node;
    }
    cluster
        .does(&format!("drain {drained} --yes --allow-quorum-loss"))
        .await?;
    ensure!(cluster.vm("vm-b").await?.node != drained);
    let moved = migrations(&cluster).await?.len();
    cluster.does(&format!("uncordon {drained}")).await?;
    let node = |nodes: Vec<proto::admin::NodeView>| {
        nodes
            .into_iter()
            .find(|node| node.name == drained)
            .context("the node is gone")
    };
    ensure!(node(cluster.nodes().await?)?.state() == NodeState::Up);
    // Once a new VM runs, the planners have run since the uncordon. That VM may be on the uncordoned node.
    cluster.create(&TestVm::small("vm-c")).await?;
    ensure!(
        migrations(&cluster).await?.len() == moved,
        "something moved: {:?}",
        migrations(&cluster).await?
    );
    for name in ["vm-a", "vm-b"] {
        let vm = cluster.vm(name).await?;
        ensure!(vm.node != drained, "{name} came back to {drained}");
        ensure!(cluster.wait_progress(name).await?.found_at_boot == 0);
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_first_prediction_uses_a_link_test() -> anyhow::Result<()> {
    let cluster = TestCluster::start(Setup::nodes(2)).await?;
    let node = cluster.create(&TestVm::small("vm-a")).await?.node;
    let is_tested = async || {
        let plan = cluster.does(&format!("drain {node} --dry-run")).await?;
        Ok(plan.contains("a link test reached").then_some(()))
    };
    wait_until("the link test", is_tested).await
}
