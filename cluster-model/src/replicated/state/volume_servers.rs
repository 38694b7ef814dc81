//! Records the nodes whose hosts serve a volume, and the `noout` flags that Baton has set in Ceph.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{ClusterState, Volume, VolumeKind};
use crate::ids::{NodeId, VolumeId};

/// The nodes that serve a volume. Ceph reports those of an RBD pool, and an administrator names any others.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeServers {
    /// The Ceph cluster, which several volumes may share. `None` for other storage, whose nodes list no daemons.
    pub fsid: Option<String>,
    pub nodes: BTreeMap<NodeId, HostDaemons>,
}

/// The daemons of one Ceph cluster on one host, whether or not they run.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostDaemons {
    pub monitors: BTreeSet<String>,
    pub managers: BTreeSet<String>,
    pub osds: BTreeMap<u32, HostedOsd>,
}

/// The last known facts about an OSD.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostedOsd {
    pub crush_host: Option<String>,
    pub memory_target_mib: Option<u64>,
}

/// A flag that Baton must clear. It is recorded before it is set, and outlives its node.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct NooutFlag {
    pub fsid: String,
    pub crush_host: String,
    /// The node whose maintenance needs the flag.
    pub node: NodeId,
}

impl ClusterState {
    /// Lists the volumes that are RBD pools.
    pub fn rbd_volumes(&self) -> impl Iterator<Item = VolumeId> {
        let pools = self
            .volumes
            .values()
            .filter(|it| it.kind() == VolumeKind::Rbd);
        pools.map(|it| it.id)
    }

    /// Lists the volumes that a node serves, each with its Ceph daemons on that node.
    pub fn volumes_served_by(&self, node: NodeId) -> impl Iterator<Item = (&Volume, &HostDaemons)> {
        let all = self.volume_servers.iter();
        all.filter_map(move |(id, it)| Some((self.volumes.get(id)?, it.nodes.get(&node)?)))
    }

    /// Lists the volumes of a Ceph cluster that runs, or once ran, on the nodes.
    pub(crate) fn volumes_of_ceph(&self, fsid: &str) -> impl Iterator<Item = VolumeId> {
        let all = self.volume_servers.iter();
        all.filter_map(move |(id, it)| (it.fsid.as_deref() == Some(fsid)).then_some(*id))
    }
}
