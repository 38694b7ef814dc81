//! Finds the networks and NICs that a NIC reaches without a router.

use super::{ClusterState, Network, NicSpec};
use crate::ids::Name;

/// The VLAN of a Linux bridge's untagged ports, unless the host changes it.
const DEFAULT_VLAN: u16 = 1;

impl ClusterState {
    /// Finds another network with port security that a NIC reaches through its own choice of a bridge or VLAN.
    pub(crate) fn bypassed_network(&self, nic: &NicSpec) -> Option<&Name> {
        let own = self.network_named(&nic.bridge);
        let untagged = nic.vlan.or(own.is_none().then_some(DEFAULT_VLAN));
        let bridges = self.bridges_behind(nic);
        let found = self.networks.iter().find(|(name, network)| {
            let vlan = network.vlan.unwrap_or(DEFAULT_VLAN);
            name.as_str() != nic.bridge
                && !network.security.is_empty()
                && bridges_of(network).any(|it| bridges.contains(&it))
                && (untagged == Some(vlan) || has_trunk(nic, vlan))
        });
        found.map(|(name, _)| name)
    }

    /// Whether two NICs share a network, or a VLAN of a bridge.
    pub(crate) fn are_neighbors(&self, one: &NicSpec, other: &NicSpec) -> bool {
        let untagged = |nic: &NicSpec| {
            let of_network = self.network_named(&nic.bridge).and_then(|it| it.vlan);
            of_network.or(nic.vlan).unwrap_or(DEFAULT_VLAN)
        };
        let (bridges, native) = (self.bridges_behind(one), untagged(other));
        let mut vlans = one.trunks.ids().chain([untagged(one)]);
        one.bridge == other.bridge
            || (self
                .bridges_behind(other)
                .iter()
                .any(|it| bridges.contains(it))
                && vlans.any(|vlan| vlan == native || has_trunk(other, vlan)))
    }

    fn bridges_behind<'s>(&'s self, nic: &'s NicSpec) -> Vec<&'s String> {
        match self.network_named(&nic.bridge) {
            Some(network) => bridges_of(network).collect(),
            None => vec![&nic.bridge],
        }
    }
}

fn has_trunk(nic: &NicSpec, vlan: u16) -> bool {
    let mut ranges = nic.trunks.0.iter();
    ranges.any(|&(first, last)| (first..=last).contains(&vlan))
}

fn bridges_of(network: &Network) -> impl Iterator<Item = &String> {
    network.elsewhere.values().chain([&network.bridge])
}
