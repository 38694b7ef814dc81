//! Drains 20 VMs with real processes, and compares the duration with the prediction.

use anyhow::Context;
use tests::cluster::{Setup, TestCluster};
use tests::figures;

const VMS: usize = 20;

pub async fn measure(result: &mut figures::Result) -> anyhow::Result<()> {
    let cluster = TestCluster::start(Setup {
        relay: false,
        fast: false,
        ..Setup::default()
    })
    .await?;
    cluster.does("cluster set balance_auto=false").await?;
    for number in 0..VMS {
        cluster
            .does(&format!(
                "vm create vm-{number} --memory 64 --working-set 16 --dirty-rate 1 --no-start"
            ))
            .await?;
        cluster
            .does(&format!("vm start vm-{number} --on n1"))
            .await?;
    }
    // The first prediction has no earlier migration to go by.
    for (name, limit_mib_s, rounds) in [
        ("drain_20_first_ms", 0, 1),
        ("drain_20_ms", 0, 5),
        ("drain_20_limited_ms", 20, 1),
    ] {
        let mut results = Vec::new();
        for _ in 0..rounds {
            results.push(drain_and_return(&cluster, limit_mib_s).await?);
        }
        results.sort_by(|a, b| (a.0 / a.1).total_cmp(&(b.0 / b.1)));
        let (took, predicted) = results[rounds / 2];
        result.add_beside(name, took, "ms", "predicted", predicted);
    }
    Ok(())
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
    cluster.wait("the failback", have_returned).await?;
    Ok((took, predicted))
}
