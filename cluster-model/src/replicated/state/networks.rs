//! Defines the named networks that VMs connect to.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::port_security::PortSecurity;
use super::qemu_config::is_default;
use crate::ids::NodeId;

/// A bridge of each node, or a VLAN on it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Network {
    /// The default bridge name.
    pub bridge: String,
    /// Per-node overrides of `bridge`.
    pub elsewhere: BTreeMap<NodeId, String>,
    /// The guests' VLAN (IEEE 802.1Q); `None` passes frames unchanged.
    pub vlan: Option<u16>,
    /// Applies to every NIC on the network.
    #[serde(default, skip_serializing_if = "is_default")]
    pub security: PortSecurity,
}

impl Network {
    /// The name of the bridge on a node.
    pub fn bridge_on(&self, node: NodeId) -> &str {
        self.elsewhere.get(&node).unwrap_or(&self.bridge)
    }
}

/// Parses a colon-separated MAC address. Rejects multicast addresses.
pub fn parse_mac(text: &str) -> Option<[u8; 6]> {
    let mut mac = [0u8; 6];
    let mut parts = text.split(':');
    for byte in &mut mac {
        let part = parts.next()?;
        if part.len() != 2 || !part.bytes().all(|b| b.is_ascii_hexdigit()) {
            return None;
        }
        *byte = u8::from_str_radix(part, 16).ok()?;
    }
    (parts.next().is_none() && mac[0] & 1 == 0).then_some(mac)
}
