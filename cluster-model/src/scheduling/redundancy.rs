//! Determines which node failures would block the volumes that the nodes themselves serve.
//!
//! This affects only reports and the review of a user's request. No planner reads it, so degraded storage never stops
//! a failover, a drain, a failback or a cold start.

use std::collections::{BTreeMap, BTreeSet};

use crate::ceph::CephReport;
use crate::ids::{NodeId, VolumeId};
use crate::replicated::state::{ClusterState, Desired, Liveness, Vm, VolumeServers};
use crate::scheduling::health::volumes_of;
use crate::scheduling::observed::Observed;

/// One condition for a volume to serve I/O, such as a quorum of Ceph's monitors.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Redundancy {
    pub(crate) volume: String,
    /// The nodes of each working member, such as a monitor or a copy. A member fails with any of its nodes.
    pub(crate) members: Vec<BTreeSet<NodeId>>,
    /// The number of members that may fail.
    pub(crate) spare: usize,
    pub(crate) reason: String,
}

impl Redundancy {
    /// Describes the effect of a failure that the volume does not tolerate.
    pub(crate) fn problem(&self, state: &ClusterState, lost: &BTreeSet<NodeId>) -> Option<String> {
        let failed = self.members.iter().filter(|it| !it.is_disjoint(lost));
        (failed.count() > self.spare).then(|| {
            let names = Vec::from_iter(lost.iter().map(|node| state.node_label(*node)));
            format!(
                "if {} were lost, volume {} could not be relied on: {}",
                names.join(", "),
                self.volume,
                self.reason
            )
        })
    }
}

/// Lists the conditions of the volumes that VMs with failover use.
pub(crate) fn of_cluster(state: &ClusterState, observed: &Observed) -> Vec<Redundancy> {
    let mut all = observed.described_storage.clone();
    for (volume, servers) in hosted_volumes(state, state.vms.records()) {
        all.extend(
            of_volume(state, observed, volume, servers).unwrap_or_else(|| {
                let reason = "Ceph does not report its state";
                vec![needing_all(state, volume, servers, reason)]
            }),
        );
    }
    all
}

/// Lists the conditions of the volumes that these VMs use, as far as they are known.
pub(crate) fn of_vms<'s>(
    state: &'s ClusterState,
    observed: &Observed,
    vms: impl Iterator<Item = &'s Vm>,
) -> Vec<Redundancy> {
    (hosted_volumes(state, vms).into_iter())
        .filter_map(|(volume, servers)| of_volume(state, observed, volume, servers))
        .flatten()
        .collect()
}

/// Whether a node's host must be presumed off. Ceph notices that later than Baton does.
pub(crate) fn is_presumed_off(state: &ClusterState, node: NodeId) -> bool {
    (state.nodes.get(&node)).is_some_and(|it| it.liveness == Liveness::Lost)
        && !state.is_isolated(node)
}

fn hosted_volumes<'s>(
    state: &'s ClusterState,
    vms: impl Iterator<Item = &'s Vm>,
) -> BTreeMap<VolumeId, &'s VolumeServers> {
    if state.volume_servers.is_empty() {
        return BTreeMap::new();
    }
    vms.filter(|vm| vm.desired == Desired::Running && vm.spec.failover)
        .flat_map(|vm| volumes_of(state, vm))
        .filter_map(|volume| Some((volume, &**state.volume_servers.get(&volume)?)))
        .filter(|(_, servers)| !servers.nodes.is_empty())
        .collect()
}

fn needing_all(
    state: &ClusterState,
    volume: VolumeId,
    servers: &VolumeServers,
    reason: &str,
) -> Redundancy {
    Redundancy {
        volume: state.volume_label(volume),
        members: (servers.nodes.keys())
            .map(|it| BTreeSet::from([*it]))
            .collect(),
        spare: 0,
        reason: reason.into(),
    }
}

/// Returns `None` if Ceph has not answered.
fn of_volume(
    state: &ClusterState,
    observed: &Observed,
    volume: VolumeId,
    servers: &VolumeServers,
) -> Option<Vec<Redundancy>> {
    if servers.fsid.is_none() {
        let reason = "it needs every node that serves it";
        return Some(vec![needing_all(state, volume, servers, reason)]);
    }
    let report = observed.ceph.get(&volume)?.current()?;
    Some(vec![
        of_copies(state, volume, servers, report)?,
        of_monitors(state, volume, servers, report)?,
    ])
}

fn of_monitors(
    state: &ClusterState,
    volume: VolumeId,
    servers: &VolumeServers,
    report: &CephReport,
) -> Option<Redundancy> {
    let monitors = report.monitors.as_ref()?;
    let mut members = Vec::new();
    for (name, monitor) in monitors {
        let host = (servers.nodes.iter()).find(|(_, it)| it.monitors.contains(name));
        let node = host.map(|(node, _)| *node);
        if monitor.is_up && !node.is_some_and(|it| is_presumed_off(state, it)) {
            members.push(BTreeSet::from_iter(node));
        }
    }
    let (up, all) = (members.len(), monitors.len());
    Some(Redundancy {
        volume: state.volume_label(volume),
        members,
        spare: up.saturating_sub(all / 2 + 1),
        reason: format!("Ceph needs a majority of its monitors, and has {up} of {all} now"),
    })
}

/// A set of OSDs that holds at most one copy of an object.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Bucket<'s> {
    Osd(u32),
    Host(&'s str),
    FaultDomain(&'s str),
}

/// Assumes the worst case, in which some object has a copy in every bucket that fails.
fn of_copies(
    state: &ClusterState,
    volume: VolumeId,
    servers: &VolumeServers,
    report: &CephReport,
) -> Option<Redundancy> {
    let pool = report.pool.as_ref()?;
    let level = pool.failure_domain.as_deref().unwrap_or("host");
    let mut buckets: BTreeMap<Bucket<'_>, (BTreeSet<NodeId>, bool)> = BTreeMap::new();
    for (id, osd) in report.osds.as_ref()? {
        if !osd.is_in || pool.osds.as_ref().is_some_and(|it| !it.contains(id)) {
            continue;
        }
        let host = (servers.nodes.iter()).find(|(_, it)| it.osds.contains_key(id));
        let node = host.map(|(node, _)| *node);
        // A report does not name racks or rooms, so the nodes' fault domains stand for them.
        let domain = node.and_then(|it| state.scheduling.domain_of(it));
        let bucket = match (level, osd.crush_host.as_deref(), domain) {
            ("osd", _, _) | (_, None, _) => Bucket::Osd(*id),
            ("host", Some(host), _) | (_, Some(host), None) => Bucket::Host(host),
            (_, _, Some(domain)) => Bucket::FaultDomain(domain),
        };
        let (nodes, has_failed) = buckets.entry(bucket).or_default();
        nodes.extend(node);
        *has_failed |= !osd.daemon.is_up || node.is_some_and(|it| is_presumed_off(state, it));
    }
    let (size, min_size, all) = (pool.size as usize, pool.min_size as usize, buckets.len());
    let members: Vec<BTreeSet<NodeId>> = (buckets.into_values())
        .filter_map(|(nodes, has_failed)| (!has_failed).then_some(nodes))
        .collect();
    let mut copies = size.min(all).saturating_sub(all - members.len());
    let mut detail = "";
    // An OSD that has returned is up before its copies are current.
    if copies == size && report.recovery.as_ref()?.degraded_groups > 0 {
        (copies, detail) = (size.saturating_sub(1), " while Ceph recovers");
    } else if level == "osd" {
        detail = ", which may share a host";
    }
    Some(Redundancy {
        volume: state.volume_label(volume),
        members,
        spare: copies.saturating_sub(min_size),
        reason: format!("its pool has min_size {min_size}, and {copies} of {size} copies{detail}"),
    })
}
