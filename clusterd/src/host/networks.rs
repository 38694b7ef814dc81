//! Finds this host's addresses on the migration networks.

use std::net::{IpAddr, SocketAddr, TcpListener};
use std::sync::Mutex;
use std::time::{Duration, Instant};

use cluster_model::migration::networks::Networks;
use host_util::lock::MutexExt;
use nix::ifaddrs::getifaddrs;
use nix::net::if_::InterfaceFlags;

/// The addresses of this host's interfaces that are up, without those that count on one link alone.
fn own_addresses() -> Vec<IpAddr> {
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

/// Those of this host's addresses that memory may come in by. One that no socket can be bound to is none yet, or somebody else's: an IPv6
/// address is asked for on its link first.
pub fn addresses_on(networks: &Networks) -> Vec<IpAddr> {
    let mut found = networks.of_host(&own_addresses());
    found.retain(|address| TcpListener::bind((*address, 0)).is_ok());
    found
}

/// How much the fastest link carries that memory may move over, Mbit/s, as its driver says; 0: nobody says. `own`: where the node listens.
pub fn link_mbit_s(networks: &Networks, own: IpAddr) -> u32 {
    let Ok(interfaces) = getifaddrs() else {
        return 0;
    };
    let speed = |interface: nix::ifaddrs::InterfaceAddress| {
        let address = interface.address?;
        let v4 = address.as_sockaddr_in().map(|one| IpAddr::from(one.ip()));
        let address = v4.or_else(|| Some(address.as_sockaddr_in6()?.ip().into()))?;
        let counts = match networks.none_named() {
            true => address == own || own.is_unspecified(),
            false => !networks.of_host(&[address]).is_empty(),
        };
        let file = format!("/sys/class/net/{}/speed", interface.interface_name);
        // Below nothing, or no number at all, where there is no such thing.
        let text = counts.then(|| std::fs::read_to_string(file).ok())??;
        text.trim().parse::<u32>().ok()
    };
    interfaces.filter_map(speed).max().unwrap_or(0)
}

/// Remembers since when this host has had no address there: an interface may be away for a moment.
#[derive(Debug, Default)]
pub struct OffNetworks(Mutex<Option<Instant>>);

impl OffNetworks {
    /// Whether that lasts, being so or not now.
    pub fn lasts(&self, is_off: bool) -> bool {
        const PATIENCE: Duration = Duration::from_secs(5);
        let mut since = self.0.locked();
        match is_off {
            true => since.get_or_insert_with(Instant::now).elapsed() >= PATIENCE,
            false => {
                *since = None;
                false
            }
        }
    }
}

/// Where a source calls each of a destination's addresses from; without networks that is the kernel's choice. Those that it
/// has no way to are left out.
pub fn ways_to(networks: &Networks, addresses: Vec<String>) -> (Vec<String>, Vec<String>) {
    if networks.none_named() {
        return (addresses, Vec::new());
    }
    let own = own_addresses();
    let way = |address: &String| {
        let destination: SocketAddr = address.parse().ok()?;
        networks.way_to(destination.ip(), &own)
    };
    let ways = addresses
        .into_iter()
        .filter_map(|address| Some((way(&address)?.to_string(), address)));
    let (from, to) = ways.unzip();
    (to, from)
}
