//! Describes recent crashes and failovers for notifications. The VMs run again within seconds, so no alert names them.

use cluster_model::{ClusterState, worded};

const EVENTS: [&str; 3] = ["vm.crashed", "vm.memory-lost", "vm.path-lost"];
/// The notification resolves this long after the last interruption.
const QUIET_MS: u64 = 300_000;

/// Returns a message for each interruption of the current incident, newest first.
pub(super) fn recent(state: &ClusterState, now_ms: u64) -> Vec<String> {
    let events = (state.events.iter()).filter(|event| EVENTS.contains(&event.kind.as_str()));
    let mut all = Vec::from_iter(events.map(|event| (event.at_ms, worded(&event.detail))));
    for failover in &state.scheduling.failovers {
        for (vm, restarted) in &failover.vms {
            let Some(restarted) = restarted else { continue };
            let (vm, node) = (state.vm_label(*vm), state.node_label(restarted.node));
            let cause = if failover.rebooted {
                "rebooted"
            } else {
                "was lost"
            };
            let text = format!(
                "VM {vm} restarted on {node}, because {} {cause}",
                failover.node_name
            );
            all.push((failover.at_ms.saturating_add(restarted.after_ms), text));
        }
    }
    incident(all, now_ms)
}

/// Keeps earlier interruptions while new ones follow, because only a changed count is sent at once.
fn incident(mut all: Vec<(u64, String)>, now_ms: u64) -> Vec<String> {
    // A time from a clock that was far ahead must not keep the incident open.
    all.retain(|(at_ms, _)| *at_ms < now_ms + QUIET_MS);
    all.sort();
    let mut since_ms = now_ms.saturating_sub(QUIET_MS);
    let mut messages = Vec::new();
    while let Some((at_ms, text)) = all.pop_if(|(at_ms, _)| *at_ms > since_ms) {
        messages.push(format!("{}: {text}", proto::instant::utc(at_ms)));
        // The longer gap includes an incident whose resolution is not sent yet.
        since_ms = at_ms.saturating_sub(2 * QUIET_MS);
    }
    messages
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_interruption_raises_the_count_until_the_incident_ends() {
        for (minutes, now, expected) in [
            (&[20][..], 24, 1),
            (&[20], 25, 0),
            (&[20, 25], 25, 2),
            (&[1, 20, 24, 28], 32, 3),
            (&[20, 900], 21, 1),
        ] {
            let all = minutes.iter().map(|it| (it * 60_000, String::new()));
            let messages = incident(all.collect(), now * 60_000);
            assert_eq!(messages.len(), expected, "{minutes:?} at {now}");
            assert!(messages.iter().rev().is_sorted());
        }
    }
}
