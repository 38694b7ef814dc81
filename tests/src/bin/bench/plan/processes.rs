//! Drains 20 VMs with real processes, and compares the duration with the prediction.

use anyhow::Context;
use host_util::testing::wait_until;
use tests::cluster::{Leases, Setup, TestCluster};
use tests::figures;

const VMS: usize = 20;
const ROUNDS: usize = 5;

pub async fn measure(result: &mut figures::Result) -> anyhow::Result<()> {
    let (mut first, mut later, mut limited) = (Vec::new(), Vec::new(), Vec::new());
    for round in 0..ROUNDS {
        let cluster = populated().await?;
        first.push(drain_and_return(&cluster, 0).await?);
        later.push(drain_and_return(&cluster, 0).await?);
        if round == 0 {
            limited.push(drain_and_return(&cluster, 20).await?);
        }
    }
    for (name, drains) in [
        ("drain_20_first_ms", first),
        ("drain_20_ms", later),
        ("drain_20_limited_ms", limited),
    ] {
        let (took, predicted): (Vec<f64>, Vec<f64>) = drains.into_iter().unzip();
        result.add_paired(name, &took, "ms", "predicted", &predicted);
    }
    Ok(())
}

/// Starts a cluster that has never migrated a VM, with all VMs on `n1`.
async fn populated() -> anyhow::Result<TestCluster> {
    let cluster = TestCluster::start(Setup::new(3, Leases::Standard)).await?;
    cluster.does("cluster set balance_auto=false").await?;
    for number in 0..VMS {
        cluster
            .does(&format!(
                "vm create vm-{number} --self-check --memory 64 --working-set 16 --dirty-rate 1 --no-start"
            ))
            .await?;
        cluster
            .does(&format!("vm start vm-{number} --on n1"))
            .await?;
    }
    // The first prediction has no earlier migration to go by, only the link test that follows the first start.
    let is_tested = async || {
        let plan = cluster.does("drain n1 --dry-run -o json").await?;
        Ok(plan.contains("link test").then_some(()))
    };
    wait_until("the link test", is_tested).await?;
    Ok(cluster)
}

/// Returns the drain's duration and its prediction, in milliseconds.
async fn drain_and_return(cluster: &TestCluster, limit_mib_s: u32) -> anyhow::Result<(f64, f64)> {
    cluster
        .does(&format!(
            "cluster set migration_bandwidth_mib_s={limit_mib_s}"
        ))
        .await?;
    let number = async |line: &str, field: &str| {
        let reply: serde_json::Value = serde_json::from_str(&cluster.does(line).await?)?;
        reply[field].as_f64().with_context(|| format!("no {field}"))
    };
    let predicted = number("drain n1 --dry-run -o json", "predicted_ms").await?;
    let took = number("drain n1 -o json", "elapsed_ms").await?;
    cluster
        .does("cluster set migration_bandwidth_mib_s=0")
        .await?;
    cluster.does("uncordon n1 --failback").await?;
    let have_returned = async || {
        let nodes = cluster.nodes().await?;
        Ok(nodes
            .iter()
            .any(|node| node.name == "n1" && node.vms as usize == VMS && node.migrations_in == 0)
            .then_some(()))
    };
    wait_until("the failback", have_returned).await?;
    Ok((took, predicted))
}
