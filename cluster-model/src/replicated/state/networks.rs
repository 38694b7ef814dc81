//! Defines the named networks that VMs connect to.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::ids::NodeId;

/// A bridge of each node, or a VLAN on it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Network {
    /// What the bridge is called.
    pub bridge: String,
    /// Nodes on which it is called otherwise.
    pub elsewhere: BTreeMap<NodeId, String>,
    /// The VLAN (IEEE 802.1Q) that guests are in; `None`: their frames pass as they are.
    pub vlan: Option<u16>,
}

impl Network {
    /// The name of the bridge on a node.
    pub fn bridge_on(&self, node: NodeId) -> &str {
        self.elsewhere.get(&node).unwrap_or(&self.bridge)
    }
}
