//! Finds the nodes whose hosts carry the daemons of a Ceph cluster.

use core::net::{IpAddr, SocketAddr};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{CephDaemon, CephReport};
use crate::ids::{NodeId, VolumeId};
use crate::replicated::command::{Command, VolumeChange};
use crate::replicated::state::{
    ClusterState, HostDaemons, HostedOsd, Liveness, MaintenanceState, Node, VolumeServers,
};

/// The name and the addresses under which Ceph may know a node's host.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct HostIdentity {
    /// Empty in the reports of older releases.
    pub name: String,
    pub addresses: BTreeSet<IpAddr>,
}

/// Returns the command that brings a volume's record up to date with a report, if it differs.
///
/// `hosts` has the nodes that have reported to this leader. Whatever the report omits stays as recorded.
pub fn locate_daemons(
    state: &ClusterState,
    hosts: &BTreeMap<NodeId, HostIdentity>,
    volume: VolumeId,
    report: &CephReport,
) -> Option<Command> {
    if report.fsid.is_empty() {
        return None;
    }
    let fsid = Some(report.fsid.clone());
    let recorded = state.volume_servers.get(&volume);
    let same_ceph = recorded.filter(|it| it.fsid == fsid);
    // A name or an address is known to be unique only after all running nodes have reported theirs.
    let mut up = state
        .nodes
        .values()
        .filter(|it| it.liveness == Liveness::Up);
    let locator = Locator {
        state,
        hosts: up.all(|it| hosts.contains_key(&it.id)).then_some(hosts),
        recorded: same_ceph.map(|it| it.nodes.clone()).unwrap_or_default(),
    };
    let nodes = locator.daemons_by_node(report);
    let servers = VolumeServers { fsid, nodes };
    let is_current = recorded.map_or(servers.nodes.is_empty(), |it| **it == servers);
    let change = VolumeChange::CephFound { servers };
    (!is_current).then_some(Command::Volume { volume, change })
}

/// Returns the state that the log will have once it has recorded a report, if that differs.
pub fn anticipate(
    state: &ClusterState,
    hosts: &BTreeMap<NodeId, HostIdentity>,
    volume: VolumeId,
    report: &CephReport,
) -> Option<ClusterState> {
    let Command::Volume {
        change: VolumeChange::CephFound { servers },
        ..
    } = locate_daemons(state, hosts, volume, report)?
    else {
        return None;
    };
    let mut after = state.clone();
    after.volume_servers.insert(volume, Arc::new(servers));
    Some(after)
}

impl HostDaemons {
    /// Lists the daemons by their names in Ceph, each with whether the report shows that it is down.
    pub fn outages(&self, report: &CephReport) -> Vec<(String, bool)> {
        let mut all = Vec::new();
        for (kind, names, listed) in [
            ("mon", &self.monitors, &report.monitors),
            ("mgr", &self.managers, &report.managers),
        ] {
            for name in names {
                let found = listed.as_ref().map(|it| it.get(name));
                let is_down = found.is_some_and(|it| it.is_none_or(|daemon| !daemon.is_up));
                all.push((format!("{kind}.{name}"), is_down));
            }
        }
        for id in self.osds.keys() {
            let osd = report.osds.as_ref().and_then(|it| it.get(id));
            all.push((format!("osd.{id}"), osd.is_some_and(|it| !it.daemon.is_up)));
        }
        all
    }
}

struct Locator<'a> {
    state: &'a ClusterState,
    hosts: Option<&'a BTreeMap<NodeId, HostIdentity>>,
    recorded: BTreeMap<NodeId, HostDaemons>,
}

impl Locator<'_> {
    fn daemons_by_node(&self, report: &CephReport) -> BTreeMap<NodeId, HostDaemons> {
        let mut nodes = self.recorded.clone();
        for (node, daemons) in &mut nodes {
            if let Some(listed) = &report.managers {
                // Ceph lists only running managers. A missing one counts as removed if the rest of its host works.
                let mut managers = std::mem::take(&mut daemons.managers);
                let is_away =
                    !self.is_in_service(*node) || daemons.outages(report).iter().any(|it| it.1);
                managers.retain(|name| is_away && !listed.contains_key(name));
                daemons.managers = managers;
            }
            if report.monitors.is_some() {
                daemons.monitors.clear();
            }
            if report.osds.is_some() {
                daemons.osds.clear();
            }
        }
        for (name, daemon) in report.monitors.iter().flatten() {
            if let Some(node) = self.node_of(daemon, None, |it| it.monitors.contains(name)) {
                nodes.entry(node).or_default().monitors.insert(name.clone());
            }
        }
        for (name, daemon) in report.managers.iter().flatten() {
            if let Some(node) = self.node_of(daemon, None, |it| it.managers.contains(name)) {
                nodes.entry(node).or_default().managers.insert(name.clone());
            }
        }
        for (id, osd) in report.osds.iter().flatten() {
            let crush_host = osd.crush_host.as_deref();
            if let Some(node) = self.node_of(&osd.daemon, crush_host, |it| it.osds.contains_key(id))
            {
                let before = self.recorded.get(&node).and_then(|it| it.osds.get(id));
                let before = before.cloned().unwrap_or_default();
                let hosted = HostedOsd {
                    crush_host: osd.crush_host.clone().or(before.crush_host),
                    memory_target_mib: osd.memory_target_mib.or(before.memory_target_mib),
                };
                nodes.entry(node).or_default().osds.insert(*id, hosted);
            }
        }
        nodes.retain(|_, daemons| *daemons != HostDaemons::default());
        nodes
    }

    /// A daemon that matches no node stays where it is recorded, until it is seen to run on another host.
    fn node_of(
        &self,
        daemon: &CephDaemon,
        crush_host: Option<&str>,
        is_among: impl Fn(&HostDaemons) -> bool,
    ) -> Option<NodeId> {
        let by_name = || self.by_name(daemon, daemon.host.as_deref().or(crush_host)?);
        self.by_address(daemon).or_else(by_name).or_else(|| {
            let (node, _) = self.recorded.iter().find(|it| is_among(it.1))?;
            let has_moved = daemon.is_up && daemon.host.is_some() && self.host(*node).is_some();
            (!has_moved).then_some(*node)
        })
    }

    /// Every host has the loopback addresses, so one counts only as a node's advertised address.
    fn by_address(&self, daemon: &CephDaemon) -> Option<NodeId> {
        let addresses = daemon.addresses.iter().map(IpAddr::to_canonical);
        addresses.filter(|it| !it.is_unspecified()).find_map(|ip| {
            let advertises = |node: &Node| {
                let address = node.address.parse::<SocketAddr>();
                address.is_ok_and(|it| it.ip().to_canonical() == ip)
            };
            let has = |node: &Node| {
                let host = self.host(node.id);
                !ip.is_loopback() && host.is_some_and(|it| it.addresses.contains(&ip))
            };
            self.only_node(advertises).or_else(|| self.only_node(has))
        })
    }

    fn by_name(&self, daemon: &CephDaemon, name: &str) -> Option<NodeId> {
        // The nodes of a development cluster share their host name with such a daemon.
        if daemon.addresses.iter().any(IpAddr::is_loopback) {
            return None;
        }
        let by_host = |node: &Node| {
            self.host(node.id)
                .is_some_and(|it| is_same_host(&it.name, name))
        };
        // A node's own name is arbitrary, so it counts only where addresses cannot be compared.
        let by_node = |node: &Node| {
            let is_unknown = node.liveness != Liveness::Up && self.host(node.id).is_none();
            (is_unknown || daemon.addresses.is_empty()) && is_same_host(node.name.as_str(), name)
        };
        self.only_node(by_host).or_else(|| self.only_node(by_node))
    }

    fn only_node(&self, matches: impl Fn(&Node) -> bool) -> Option<NodeId> {
        let mut found = self.state.nodes.values().filter(|it| matches(it));
        let first = found.next()?;
        found.next().is_none().then_some(first.id)
    }

    fn host(&self, node: NodeId) -> Option<&HostIdentity> {
        self.hosts?.get(&node).filter(|it| !it.name.is_empty())
    }

    fn is_in_service(&self, node: NodeId) -> bool {
        let node = self.state.nodes.get(&node);
        node.is_some_and(|it| it.liveness == Liveness::Up && it.duty == MaintenanceState::Active)
    }
}

/// Compares two host names, and their domains if both have one.
fn is_same_host(one: &str, other: &str) -> bool {
    let [one, other] = [one, other].map(|name| {
        let name = name.trim_end_matches('.');
        name.split_once('.').unwrap_or((name, ""))
    });
    one.0.eq_ignore_ascii_case(other.0)
        && !one.0.eq_ignore_ascii_case("localhost")
        && (one.1.is_empty() || other.1.is_empty() || one.1.eq_ignore_ascii_case(other.1))
}

#[cfg(test)]
mod tests;
