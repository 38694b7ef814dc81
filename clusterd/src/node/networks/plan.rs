//! The addresses that this node uses on the cluster networks, and their copy in the data directory.
//!
//! The copy lets a daemon start while the network of its own address is down.

use std::collections::BTreeMap;
use std::path::Path;

use cluster_model::cluster::links;
use cluster_model::replicated::state::NodeAddress;
use cluster_model::{ClusterState, NodeId};
use host_util::atomic_file;
use serde::{Deserialize, Serialize};

use crate::resources::net::PeerLinks;

const FILE: &str = "networks.json";

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Plan {
    node: NodeId,
    address: String,
    /// This node's recorded addresses other than its own.
    pub(super) further: Vec<NodeAddress>,
    /// The peers that share several networks with this node, by their own addresses.
    pub(super) peers: BTreeMap<String, PeerLinks>,
}

impl Plan {
    pub(super) fn of(state: &ClusterState, me: NodeId, leader: Option<NodeId>) -> Plan {
        let own = state.nodes.get(&me);
        let address = own.map(|it| it.address.clone()).unwrap_or_default();
        let mut further = own.map(|it| state.addresses_of(it)).unwrap_or_default();
        let probed = links::probed_peers(state, me, leader);
        let intervals: BTreeMap<NodeId, u32> = probed.map(|(peer, ms)| (peer.id, ms)).collect();
        let mut peers = BTreeMap::new();
        for peer in state
            .nodes
            .values()
            .filter(|it| it.id != me && further.len() > 1)
        {
            let links = links::shared_links(state, peer, &further);
            if links.len() > 1 {
                let (node, interval_ms) = (peer.id, intervals.get(&peer.id).copied());
                peers.insert(
                    peer.address.clone(),
                    PeerLinks {
                        node,
                        links,
                        interval_ms,
                    },
                );
            }
        }
        further.retain(|it| it.address != address);
        Plan {
            node: me,
            address,
            further,
            peers,
        }
    }

    /// Whether a stored plan still applies. The host may have moved, or rejoined as a new node.
    pub(super) fn is_of(&self, node: NodeId, address: &str) -> bool {
        self.node == node && self.address == address
    }

    /// A missing or damaged file costs only the use of the other networks during the start.
    pub(super) fn read(directory: &Path) -> Option<Plan> {
        let plan: Plan = serde_json::from_slice(&std::fs::read(directory.join(FILE)).ok()?).ok()?;
        (plan.peers.values().all(|peer| !peer.links.is_empty())).then_some(plan)
    }

    pub(super) fn write(&self, directory: &Path) {
        let json = serde_json::to_vec(self).unwrap_or_default();
        if let Err(error) = atomic_file::write(&directory.join(FILE), &json, atomic_file::DEFAULT) {
            tracing::warn!(%error, "cannot store the addresses of the cluster networks");
        }
    }
}
