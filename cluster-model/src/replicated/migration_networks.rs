//! Parses and matches the networks that carry migration traffic, if the cluster restricts them.
//!
//! A destination listens only on its addresses in these networks, and a source connects from one of its own.

use core::net::IpAddr;
use std::str::FromStr;

use ipnet::IpNet;

use crate::text::text;

/// Enough for two networks at each of several sites.
pub const NETWORKS_MAX: usize = 16;

/// The migration networks, in order. If empty, each node uses its own configuration.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Networks(Vec<IpNet>);

/// An invalid list of networks.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadNetworks {
    /// An item is not in CIDR notation.
    #[error("{}", text!(InvalidCidr, word = _0))]
    Word(String),
    #[error("{}", text!(TooManyNetworks, count = _0, networks_max = NETWORKS_MAX))]
    Many(usize),
}

impl FromStr for Networks {
    type Err = BadNetworks;

    /// Reads `10.0.1.0/24,fd00:1::/64`; an empty text names none.
    fn from_str(text: &str) -> Result<Networks, BadNetworks> {
        let words = text
            .split(',')
            .map(str::trim)
            .filter(|word| !word.is_empty());
        let network = |word: &str| {
            let read = word.parse::<IpNet>();
            read.map(|network| network.trunc())
                .map_err(|_| BadNetworks::Word(word.into()))
        };
        let networks: Vec<IpNet> = words.map(network).collect::<Result<_, _>>()?;
        match networks.len() {
            count if count > NETWORKS_MAX => Err(BadNetworks::Many(count)),
            _ => Ok(Networks(networks)),
        }
    }
}

impl Networks {
    /// Whether the list is empty.
    pub fn none_named(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn subnets(&self) -> &[IpNet] {
        &self.0
    }

    /// Returns a host's addresses in these networks, in network order.
    pub fn of_host(&self, addresses: &[IpAddr]) -> Vec<IpAddr> {
        let mut found = Vec::new();
        for network in &self.0 {
            for address in addresses {
                if network.contains(address) && !found.contains(address) {
                    found.push(*address);
                }
            }
        }
        found
    }

    /// Selects the source address for `destination`: one in the same network, or else one of the same family in any
    /// migration network, which relies on routing.
    pub fn way_to(&self, destination: IpAddr, addresses: &[IpAddr]) -> Option<IpAddr> {
        let ours = self.of_host(addresses);
        let same_network = |address: &&IpAddr| {
            let mut networks = self.0.iter();
            networks.any(|network| network.contains(&destination) && network.contains(*address))
        };
        let same_family = |address: &&IpAddr| address.is_ipv4() == destination.is_ipv4();
        let found = ours.iter().find(same_network);
        found.or_else(|| ours.iter().find(same_family)).copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn addresses(text: &str) -> Vec<IpAddr> {
        let words = text.split_whitespace();
        words.map(|word| word.parse().unwrap()).collect()
    }

    #[test]
    fn parse_errors_name_the_invalid_item() {
        let read = |text: &str| text.parse::<Networks>();
        assert!(read("").unwrap().none_named());
        assert_eq!(read("10.0.1.7/24"), read(" 10.0.1.0/24 ,"));
        let word = |word: &str| Err(BadNetworks::Word(word.into()));
        assert_eq!(read("10.0.1.0/24,10.0.2.0"), word("10.0.2.0"));
        assert_eq!(read("10.0.1.0/33"), word("10.0.1.0/33"));
        assert_eq!(read("eth1"), word("eth1"));
        let many = vec!["10.0.0.0/8"; NETWORKS_MAX + 1].join(",");
        assert_eq!(read(&many), Err(BadNetworks::Many(NETWORKS_MAX + 1)));
    }

    #[test]
    fn only_addresses_in_the_networks_are_used() {
        let networks: Networks = "fd00:1::/64,10.0.1.0/24".parse().unwrap();
        let host = addresses("192.168.1.4 10.0.1.4 fd00:1::4 10.0.1.5 fd00:2::4");
        assert_eq!(
            networks.of_host(&host),
            addresses("fd00:1::4 10.0.1.4 10.0.1.5")
        );
        assert!(networks.of_host(&addresses("10.0.2.4")).is_empty());
    }

    #[test]
    fn source_prefers_the_destination_network() {
        let networks: Networks = "10.0.1.0/24,10.0.2.0/24,fd00:1::/64".parse().unwrap();
        let host = addresses("192.168.1.4 10.0.1.4 10.0.2.4");
        let way = |to: &str| networks.way_to(to.parse().unwrap(), &host);
        assert_eq!(way("10.0.2.9"), Some("10.0.2.4".parse().unwrap()));
        // Traffic to another rack is routed, but still leaves through a migration network.
        assert_eq!(way("10.0.3.9"), Some("10.0.1.4".parse().unwrap()));
        assert_eq!(way("fd00:1::9"), None);
    }
}
