//! Demonstrates that the VMs of a killed node restart elsewhere with all the data that they had flushed.

use std::time::Instant;

use super::STEP_TIMEOUT;
use super::guests::{self, Witness};
use super::narration::narrate;
use super::report::{Failover, Ownership, Report, Restarted};
use crate::client::CliError;
use crate::commands::vm;
use crate::local::LocalCluster;
use crate::output;

pub(super) async fn perform(
    report: &mut Report,
    cluster: &mut LocalCluster,
    witness: &impl Fn(&str) -> Witness,
) -> Result<(), CliError> {
    let mut connection = cluster.connect(0).await?;
    let (victim_node, victims) = guests::busiest_node(&mut connection).await?;
    // A VM loses its witness file when it moves between clusters, so the guests' own reports count too.
    let mut reported = Vec::new();
    for name in &victims {
        let guest = vm::find(&mut connection, name).await?.guest;
        reported.push(guest.map_or(0, |guest| guest.flushed));
    }
    let (killed, detected_ms) = kill(cluster, &victim_node, &victims.join(" and ")).await?;
    let mut connection = cluster.connect_any().await?;
    let mut machines = Vec::new();
    let mut running_ms = 0;
    for (name, reported) in victims.iter().zip(reported) {
        // Read the last acknowledged flush before the guest runs again.
        let promised = witness(name).last()?.max(reported);
        let view =
            guests::wait_elsewhere(&mut connection, name, &victim_node, STEP_TIMEOUT).await?;
        running_ms = running_ms.max(killed.elapsed().as_millis() as u64);
        let guest = guests::wait_for_progress(&mut connection, name, Some(1)).await;
        let found = guest.as_ref().map_or(0, |guest| guest.found_at_boot);
        let verified = guest.is_ok() && found >= promised;
        narrate(&format!(
            "  {name} runs on {} with fencing token t{}; it had flushed block {promised} and found {found} on its disk: {}",
            view.node,
            view.token,
            if verified {
                "nothing lost"
            } else {
                "LOST DATA"
            }
        ));
        if let Err(problem) = &guest {
            narrate(&format!("  {name}: {problem}"));
        }
        report
            .tenures
            .push(Ownership::of(&view, "restarted after the loss of its node"));
        machines.push(Restarted {
            vm: name.clone(),
            to: view.node,
            promised: Some(promised),
            found: Some(found),
            verified,
        });
    }
    report.failover = Some(Failover {
        node: victim_node,
        detected_ms,
        running_ms,
        machines,
    });
    Ok(())
}

/// Kills a node and waits until it is declared lost. Returns the time of the kill, and the detection time in ms.
pub(super) async fn kill(
    cluster: &mut LocalCluster,
    node: &str,
    victims: &str,
) -> Result<(Instant, u64), CliError> {
    let at = cluster.index_of(node)?;
    narrate(&format!("  {node} runs {victims}; killing it now"));
    let killed = Instant::now();
    cluster.kill_node(at);
    let mut connection = cluster.connect_any().await?;
    let detected = guests::wait_for_loss(&mut connection, node, STEP_TIMEOUT).await?;
    let detected_ms = (detected - killed).as_millis() as u64;
    narrate(&format!(
        "  after {}, the leader declares {node} lost: its lease has expired, and its heartbeat on shared storage has stopped",
        output::millis(detected_ms)
    ));
    Ok((killed, detected_ms))
}
