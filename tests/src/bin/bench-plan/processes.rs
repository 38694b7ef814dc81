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
    for (name, setting) in [
        ("drain_20_first_ms", 0),
        ("drain_20_ms", 0),
        ("drain_20_limited_ms", 20),
    ] {
        cluster
            .does(&format!("cluster set migration_bandwidth_mib_s={setting}"))
            .await?;
        let number = async |line: &str, field: &str| {
            let reply: serde_json::Value = serde_json::from_str(&cluster.does(line).await?)?;
            reply[field].as_f64().with_context(|| format!("no {field}"))
        };
        let predicted = number("drain n1 --dry-run -o json", "predicted_ms").await?;
        let took = number("drain n1 -o json", "elapsed_ms").await?;
        result.add_beside(name, took, "ms", "predicted", predicted);
        cluster
            .does("cluster set migration_bandwidth_mib_s=0")
            .await?;
        cluster.does("uncordon n1 --failback").await?;
        let have_returned = async || {
            let nodes = cluster.nodes().await?;
            Ok(nodes
                .iter()
                .any(|node| {
                    node.name == "n1" && node.vms as usize == VMS && node.migrations_in == 0
                })
                .then_some(()))
        };
        cluster.wait("the failback", have_returned).await?;
    }
    Ok(())
}
