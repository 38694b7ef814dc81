//! Finds this host's addresses on the migration networks.

use std::net::{IpAddr, SocketAddr, TcpListener};
use std::sync::Mutex;
use std::time::{Duration, Instant};

use cluster_model::ClusterState;
use cluster_model::migration::networks::Networks;
use host_util::lock::MutexExt;
use nix::ifaddrs::getifaddrs;
use nix::net::if_::InterfaceFlags;

use crate::base::config::Config;

/// Returns the addresses of all interfaces that are up, except link-local IPv6 addresses.
pub(crate) fn own_addresses() -> Vec<IpAddr> {
    let Ok(interfaces) = getifaddrs() else {
        return Vec::new();
    };
    let up = interfaces.filter(|one| one.flags.contains(InterfaceFlags::IFF_UP));
    let address = |interface: nix::ifaddrs::InterfaceAddress| {
        let address = interface.address?;
        let v4 = address.as_sockaddr_in().map(|one| IpAddr::from(one.ip()));
        v4.or_else(|| Some(address.as_sockaddr_in6()?.ip().into()))
    };
    let of_one_link =
        |address: &IpAddr| matches!(address, IpAddr::V6(one) if one.is_unicast_link_local());
    up.filter_map(address)
        .filter(|one| !of_one_link(one))
        .collect()
}

/// Returns this host's usable addresses on the migration networks. An IPv6 address cannot be bound until it has passed
/// duplicate address detection.
pub fn addresses_on(networks: &Networks) -> Vec<IpAddr> {
    let mut found = networks.of_host(&own_addresses());
    found.retain(|address| TcpListener::bind((*address, 0)).is_ok());
    found
}

/// Returns the addresses on which this host receives migrations.
pub(crate) fn migration_addresses(config: &Config, state: &ClusterState) -> Vec<IpAddr> {
    let networks = state.migration_networks();
    if networks.none_named() {
        config.migration_listen.clone()
    } else {
        addresses_on(&networks)
    }
}

/// Returns the speed of the fastest migration link, or 0 if no driver reports one. `own` is the node's listen address.
pub fn link_mbit_s(networks: &Networks, own: IpAddr) -> u32 {
    let Ok(interfaces) = getifaddrs() else {
        return 0;
    };
    let speed = |interface: nix::ifaddrs::InterfaceAddress| {
        let address = interface.address?;
        let v4 = address.as_sockaddr_in().map(|one| IpAddr::from(one.ip()));
        let address = v4.or_else(|| Some(address.as_sockaddr_in6()?.ip().into()))?;
        let counts = if networks.none_named() {
            address == own || own.is_unspecified()
        } else {
            !networks.of_host(&[address]).is_empty()
        };
        let file = format!("/sys/class/net/{}/speed", interface.interface_name);
        // An unknown speed is negative or unreadable.
        let text = counts.then(|| std::fs::read_to_string(file).ok())??;
        text.trim().parse::<u32>().ok()
    };
    interfaces.filter_map(speed).max().unwrap_or(0)
}

/// Tracks how long this host has lacked a migration address, so that brief outages are ignored.
#[derive(Debug, Default)]
pub struct OffNetworks(Mutex<Option<Instant>>);

impl OffNetworks {
    /// Records the current condition, and returns whether the outage has persisted.
    pub fn lasts(&self, is_off: bool) -> bool {
        const PATIENCE: Duration = Duration::from_secs(5);
        let mut since = self.0.locked();
        if is_off {
            since.get_or_insert_with(Instant::now).elapsed() >= PATIENCE
        } else {
            *since = None;
            false
        }
    }
}

/// Returns the destination's reachable addresses, and the source address for each. Without migration networks, the
/// kernel chooses the source.
pub fn ways_to(networks: &Networks, addresses: Vec<String>) -> (Vec<String>, Vec<String>) {
    if networks.none_named() {
        return (addresses, Vec::new());
    }
    let own = own_addresses();
    let way = |address: &String| {
        let destination: SocketAddr = address.parse().ok()?;
        networks.way_to(destination.ip(), &own)
    };
    let routes = addresses
        .into_iter()
        .filter_map(|address| Some((way(&address)?.to_string(), address)));
    let (from, to) = routes.unzip();
    (to, from)
}
