//! Defines a node's addresses on the cluster networks.

use serde::{Deserialize, Serialize};

use super::{ClusterState, Node};

/// The network of a node's own address, unless that is in one of the configured subnets.
pub(crate) const DEFAULT_NETWORK: &str = "default";

/// An address at which a node accepts connections from other nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeAddress {
    /// A subnet of the setting `cluster_networks`, `default`, `migration` or `storage`.
    pub network: String,
    /// The address, as `host:port`.
    pub address: String,
}

impl ClusterState {
    /// Returns a node's cluster addresses, most preferred first. They always include [`Node::address`].
    pub fn addresses_of(&self, node: &Node) -> Vec<NodeAddress> {
        let recorded = self.scheduling.addresses.get(&node.id);
        // A node that has moved may have left its other networks too.
        let current = recorded.filter(|all| all.iter().any(|it| it.address == node.address));
        current.cloned().unwrap_or_else(|| {
            vec![NodeAddress {
                network: DEFAULT_NETWORK.to_owned(),
                address: node.address.clone(),
            }]
        })
    }
}
