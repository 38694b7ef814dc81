//! Tells the log which of the bridges that VMs use are missing on this host, so that no such VM is placed here.

use std::cell::LazyCell;
use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use cluster_model::replicated::level::SCHEDULER;
use cluster_model::replicated::state::PortSecurity;
use cluster_model::{ClusterState, Command, NicSpec, NodeId, NodeRole, SchedulingCommand};

use super::port_security;
use crate::base::config::Config;
use crate::base::log::Log;

/// /sys would show the network namespace of the process that mounted it.
const INTERFACES: &str = "/proc/self/net/dev";
const INTERVAL: Duration = Duration::from_millis(500);
const RETRY: Duration = Duration::from_secs(5);
/// The number of intervals between probes of nftables, until one succeeds.
const PROBE_INTERVALS: usize = 10;
/// The log's limit.
pub(super) const REPORTED_MAX: usize = 256;

/// The names among these for which this host is known to have no interface.
pub fn missing<'n>(
    config: &Config,
    names: impl IntoIterator<Item = &'n str>,
) -> impl Iterator<Item = &'n str> {
    missing_in(Path::new(INTERFACES), config, names)
        .into_iter()
        .flatten()
}

/// Returns `None` if the table of interfaces cannot be read, as when the daemon is short of descriptors.
fn missing_in<'n>(
    table: &Path,
    config: &Config,
    names: impl IntoIterator<Item = &'n str>,
) -> Option<Vec<&'n str>> {
    let table = LazyCell::new(|| std::fs::read_to_string(table).ok());
    let mut missing = Vec::new();
    for name in names {
        let here = config.bridges.get(name).map_or(name, String::as_str);
        let exists = match proto::nat::socket(here) {
            Some(socket) => socket.exists(),
            None => (table.as_ref()?.lines())
                .filter_map(|line| line.trim().split_once(':'))
                .any(|(known, _)| known == here),
        };
        missing.extend((!exists).then_some(name));
    }
    Some(missing)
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
    let names = used.iter().map(String::as_str);
    let now: BTreeSet<String> = missing_in(Path::new(INTERFACES), config, names)?
        .into_iter()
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
    fn an_unreadable_table_proves_no_bridge_missing() {
        let directory = tempfile::tempdir().unwrap();
        let config =
            crate::base::config::tests::load(directory.path(), "", &["--name", "a"]).unwrap();
        let table = directory.path().join("dev");
        assert_eq!(missing_in(&table, &config, ["br0", "br1"]), None);
        std::fs::write(&table, "Inter-|\n  br0: 0 0\n").unwrap();
        let missing = missing_in(&table, &config, ["br0", "br1"]);
        assert_eq!(missing, Some(vec!["br1"]));
    }

    #[test]
    fn missing_nftables_is_reported_once_and_then_withdrawn() {
        let directory = tempfile::tempdir().unwrap();
        let config =
            crate::base::config::tests::load(directory.path(), "", &["--name", "a"]).unwrap();
        let (mut state, me) = (
            crate::api::admin::tests::cluster(),
            cluster_model::FIRST_NODE,
        );
        state.level = SCHEDULER;
        assert_eq!(change(&state, me, &config, false), None);
        let report = change(&state, me, &config, true).unwrap();
        assert!(report.contains(PortSecurity::FILTERED_BRIDGES));
        state.scheduling.missing_bridges.insert(me, report);
        assert_eq!(change(&state, me, &config, true), None);
        assert_eq!(change(&state, me, &config, false), Some(BTreeSet::new()));
    }
}
