//! The conventions of the NAT network that `clusterctl dev up` creates, which needs no privileges.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;

/// The bridge name of that network. Each node maps it to the socket of `vmm --serve-nat`.
pub const BRIDGE: &str = cluster_model::replicated::state::NAT_BRIDGE;

/// Marks a node's name for a bridge as the path of such a socket.
pub const SOCKET_PREFIX: &str = "unix:";

/// Not 2222, where other tools often listen on all addresses.
const SSH_PORT: u16 = 7422;

/// Returns the socket that a node's name for a bridge refers to, if any.
pub fn socket(bridge: &str) -> Option<&Path> {
    bridge.strip_prefix(SOCKET_PREFIX).map(Path::new)
}

/// Returns the loopback address that is forwarded to a NIC's SSH port. Each NIC has its own address, so that no port
/// must be allocated, and `known_hosts` keeps the guests apart.
pub fn ssh_address([.., a, b, c]: [u8; 6]) -> SocketAddr {
    (Ipv4Addr::new(127, a, b, c), SSH_PORT).into()
}
