//! Builds the views of the nodes that serve volumes.

use std::collections::BTreeMap;

use cluster_model::ceph::{CephObservation, CephReport};
use cluster_model::{ClusterState, NodeId, VolumeId};
use proto::admin::StorageServer;

type Reports = BTreeMap<VolumeId, CephObservation>;

pub(in crate::api::admin) fn of_volume(
    state: &ClusterState,
    ceph: &Reports,
    volume: VolumeId,
) -> Vec<StorageServer> {
    let nodes = state.nodes.keys();
    nodes
        .filter_map(|node| server(state, ceph, volume, *node))
        .collect()
}

pub(in crate::api::admin) fn of_node(
    state: &ClusterState,
    ceph: &Reports,
    node: NodeId,
) -> Vec<StorageServer> {
    let volumes = state.volumes_served_by(node);
    volumes
        .filter_map(|(it, _)| server(state, ceph, it.id, node))
        .collect()
}

fn server(
    state: &ClusterState,
    ceph: &Reports,
    volume: VolumeId,
    node: NodeId,
) -> Option<StorageServer> {
    let servers = state.volume_servers.get(&volume)?;
    let report = ceph.get(&volume).and_then(CephObservation::current);
    let daemons = servers
        .nodes
        .get(&node)?
        .outages(report.unwrap_or(&CephReport::default()));
    let down = daemons.iter().filter(|(_, is_down)| *is_down);
    let mut flags = state.noout_flags.iter();
    Some(StorageServer {
        node: state.node_label(node),
        volume: state.volume_label(volume),
        daemons: daemons.iter().map(|(name, _)| name.clone()).collect(),
        daemons_down: down.map(|(name, _)| name.clone()).collect(),
        noout: flags.any(|it| it.node == node && servers.fsid.as_ref() == Some(&it.fsid)),
    })
}
