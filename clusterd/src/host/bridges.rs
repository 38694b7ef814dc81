//! Tells the log which of the bridges that VMs use are missing on this host, so that no such VM is placed here.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use cluster_model::replicated::level::SCHEDULER;
use cluster_model::replicated::state::PortSecurity;
use cluster_model::{ClusterState, Command, NicSpec, NodeId, NodeRole, SchedulingCommand};

use super::port_security;
use crate::config::Config;
use crate::log::Log;

const INTERVAL: Duration = Duration::from_millis(500);
const RETRY: Duration = Duration::from_secs(5);
/// The number of intervals between probes of nftables, until one succeeds.
const PROBE_INTERVALS: usize = 10;
/// The log's limit.
pub(super) const REPORTED_MAX: usize = 256;

/// The names among these for which this host has no interface.
pub fn missing<'n>(
    config: &Config,
    names: impl IntoIterator<Item = &'n str>,
) -> impl Iterator<Item = &'n str> {
    // /sys would show the network namespace of the process that mounted it.
    let table = std::cell::LazyCell::new(|| {
        std::fs::read_to_string("/proc/self/net/dev").unwrap_or_default()
    });
    names.into_iter().filter(move |name| {
        let here = config.bridges.get(*name).map_or(*name, String::as_str);
        if let Some(socket) = proto::nat::socket(here) {
            return !socket.exists();
        }
        !table
            .lines()
            .filter_map(|line| line.trim().split_once(':'))
            .any(|(known, _)| known == here)
    })
}

/// Keeps the log's record current until the task is dropped.
pub async fn report(me: NodeId, config: Arc<Config>, log: Log) {
    let (mut has_filter, mut lacks_filter) = (false, false);
    for round in (0..PROBE_INTERVALS).cycle() {
        tokio::time::sleep(INTERVAL).await;
        if round == 0 && !has_filter {
            let is_needed = port_security::is_used(&log.state());
            has_filter = is_needed && port_security::probe().await.is_ok();
            lacks_filter = is_needed && !has_filter;
        }
        let Some(bridges) = change(&log.state(), me, &config, lacks_filter) else {
            continue;
        };
        let command = Command::Scheduling(SchedulingCommand::MissingBridges { node: me, bridges });
        if let Err(error) = log.propose_own(command).await {
            tracing::debug!(%error, "cannot report the missing bridges yet");
            tokio::time::sleep(RETRY).await;
        }
    }
}

/// The bridges that the cluster's VMs would use on this node.
pub(super) fn used(state: &ClusterState, me: NodeId) -> BTreeSet<String> {
    let bridge = |name: &str| {
        let nic = NicSpec {
            bridge: name.into(),
            ..NicSpec::default()
        };
        state.port_of(&nic, me).0.to_owned()
    };
    state.vms.bridges().into_iter().map(bridge).collect()
}

fn change(
    state: &ClusterState,
    me: NodeId,
    config: &Config,
    lacks_filter: bool,
) -> Option<BTreeSet<String>> {
    state
        .nodes
        .get(&me)
        .filter(|node| state.level >= SCHEDULER && node.role != NodeRole::Witness)?;
    let used = used(state, me);
    let now: BTreeSet<String> = missing(config, used.iter().map(String::as_str))
        .chain(lacks_filter.then_some(PortSecurity::FILTERED_BRIDGES))
        .take(REPORTED_MAX)
        .map(String::from)
        .collect();
    let recorded = state.scheduling.missing_bridges.get(&me);
    recorded
        .map_or(!now.is_empty(), |recorded| *recorded != now)
        .then_some(now)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_nftables_is_reported_once_and_then_withdrawn() {
        let directory = tempfile::tempdir().unwrap();
        let config = crate::config::tests::load(directory.path(), "", &["--name", "a"]).unwrap();
        let (mut state, me) = (crate::admin::tests::cluster(), cluster_model::FIRST_NODE);
        state.level = SCHEDULER;
        assert_eq!(change(&state, me, &config, false), None);
        let report = change(&state, me, &config, true).unwrap();
        assert!(report.contains(PortSecurity::FILTERED_BRIDGES));
        state.scheduling.missing_bridges.insert(me, report);
        assert_eq!(change(&state, me, &config, true), None);
        assert_eq!(change(&state, me, &config, false), Some(BTreeSet::new()));
    }
}
