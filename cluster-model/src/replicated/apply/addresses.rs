//! Records the addresses that a node has on the cluster networks.

use core::net::{IpAddr, SocketAddr};

use super::specs::bad;
use super::{Applied, Entry};
use crate::ids::NodeId;
use crate::replicated::event::{Object, Severity};
use crate::replicated::reply::Outcome;
use crate::replicated::settings::ADDRESSES_MAX;
use crate::replicated::state::{ClusterState, NodeAddress};
use crate::text::text;

/// Room for an IPv6 subnet in CIDR notation.
const NETWORK_BYTES_MAX: usize = 64;

/// Peers connect to whatever is recorded, so an address must be one that a host can have on a network.
fn is_unicast(address: SocketAddr) -> bool {
    let ip = address.ip().to_canonical();
    let is_link_local = match ip {
        IpAddr::V4(ip) => ip.is_link_local(),
        IpAddr::V6(ip) => ip.is_unicast_link_local(),
    };
    !is_link_local && !ip.is_multicast() && !ip.is_unspecified()
}

impl ClusterState {
    pub(super) fn set_addresses(
        &mut self,
        entry: &mut Entry<'_>,
        node: NodeId,
        addresses: &[NodeAddress],
    ) -> Applied {
        let known = self.node(node)?;
        let is_valid = |it: &NodeAddress| {
            (it.address == known.address || it.address.parse().is_ok_and(is_unicast))
                && it.network.len() <= NETWORK_BYTES_MAX
                && it.network.bytes().all(|byte| byte.is_ascii_graphic())
        };
        if addresses.len() > ADDRESSES_MAX
            || !addresses.iter().all(is_valid)
            || !addresses.iter().any(|it| it.address == known.address)
        {
            return bad("addresses", text!(InvalidAddresses, most = ADDRESSES_MAX));
        }
        if self.addresses_of(known) == addresses {
            return Ok(Outcome::Nothing);
        }
        let listed: Vec<&str> = addresses.iter().map(|it| it.address.as_str()).collect();
        let detail = text!(
            AddressesSet,
            name = known.name,
            addresses = listed.join(", ")
        );
        self.scheduling.addresses.insert(node, addresses.to_vec());
        let objects = vec![Object::Node(node)];
        self.note(
            entry,
            Severity::Info,
            objects,
            "node.addresses",
            detail,
            None,
        );
        Ok(Outcome::Nothing)
    }
}
