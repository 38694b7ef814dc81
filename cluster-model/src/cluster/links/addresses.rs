//! Selects the addresses that a node offers to its peers, and the peers whose links it probes.

use core::net::{IpAddr, SocketAddr};

use crate::feature_levels::CLUSTER_NETWORKS;
use crate::ids::NodeId;
use crate::replicated::migration_networks::Networks;
use crate::replicated::settings::ADDRESSES_MAX;
use crate::replicated::state::{ClusterState, DEFAULT_NETWORK, Node, NodeAddress};

/// The probe interval between voters. Five replies on another link must take less time than an election timeout.
const VOTER_INTERVAL_MS: u32 = 80;

/// The addresses of a node's host.
#[derive(Clone, Debug, Default)]
pub struct HostAddresses {
    /// The node's own address, as `host:port`.
    pub advertised: String,
    /// The IP addresses that it stands for.
    pub resolved: Vec<IpAddr>,
    /// The port that the node listens on.
    pub port: u16,
    /// The addresses of all interfaces.
    pub all: Vec<IpAddr>,
    /// The addresses that receive migrations.
    pub migration: Vec<IpAddr>,
    /// The addresses from which the host reaches its storage servers.
    pub storage: Vec<IpAddr>,
}

/// Returns a node's cluster addresses, most preferred first; `None` if the cluster's level allows only one.
pub fn own_addresses(state: &ClusterState, host: &HostAddresses) -> Option<Vec<NodeAddress>> {
    if state.level < CLUSTER_NETWORKS {
        return None;
    }
    let settings = &state.settings;
    let networks: Networks = settings.cluster_networks.parse().unwrap_or_default();
    let mut candidates: Vec<(String, Option<IpAddr>)> = Vec::new();
    for subnet in networks.subnets() {
        let mut addresses = host.resolved.iter().chain(&host.all);
        let found = addresses.find(|address| subnet.contains(*address));
        candidates.extend(found.map(|address| (subnet.to_string(), Some(*address))));
    }
    candidates.push((DEFAULT_NETWORK.to_owned(), None));
    if settings.cluster_fallbacks {
        // A storage server on this host is reached through an address that no peer can use.
        let is_usable = |it: &&IpAddr| !it.is_unspecified() && !it.is_loopback();
        for (network, addresses) in [("migration", &host.migration), ("storage", &host.storage)] {
            let is_new = |it: &&IpAddr| {
                !host.resolved.contains(it)
                    && candidates.iter().all(|(_, known)| *known != Some(**it))
            };
            let found = addresses.iter().filter(is_usable).find(is_new).copied();
            candidates.extend(found.map(|address| (network.to_owned(), Some(address))));
        }
    }
    // The log refuses link-local addresses.
    candidates.retain(|(_, ip)| !matches!(ip, Some(IpAddr::V4(ip)) if ip.is_link_local()));
    let mut addresses: Vec<NodeAddress> = Vec::new();
    for (network, ip) in candidates {
        let address = match ip.filter(|ip| !host.resolved.contains(ip)) {
            Some(ip) => SocketAddr::new(ip, host.port).to_string(),
            None => host.advertised.clone(),
        };
        let has_own =
            address == host.advertised || addresses.iter().any(|it| it.address == host.advertised);
        let room = ADDRESSES_MAX - usize::from(!has_own);
        if addresses.len() < room && addresses.iter().all(|it| it.address != address) {
            addresses.push(NodeAddress { network, address });
        }
    }
    Some(addresses)
}

/// Returns the addresses of a peer that a node with the addresses `own` can use, most preferred first.
pub fn shared_links(state: &ClusterState, peer: &Node, own: &[NodeAddress]) -> Vec<NodeAddress> {
    let mut links = state.addresses_of(peer);
    links.retain(|link| {
        link.address == peer.address || own.iter().any(|it| it.network == link.network)
    });
    links
}

/// Lists the peers whose links `me` probes, each with the interval in ms. Voters probe each other, because they elect
/// the leader. Other nodes need only the leader quickly, and probing every pair would not scale.
pub fn probed_peers(
    state: &ClusterState,
    me: NodeId,
    leader: Option<NodeId>,
) -> impl Iterator<Item = (&Node, u32)> {
    let peers = state.nodes.values().filter(move |node| node.id != me);
    peers.filter_map(move |peer| {
        if state.voters.contains(&me) && state.voters.contains(&peer.id) {
            return Some((peer, VOTER_INTERVAL_MS));
        }
        // Five replies take a third of a lease.
        let interval_ms = (state.settings.freeze_ms / 15).max(VOTER_INTERVAL_MS);
        (leader == Some(me) || leader == Some(peer.id)).then_some((peer, interval_ms))
    })
}
