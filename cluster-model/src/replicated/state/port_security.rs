//! Defines port security: what a guest may send and receive through a NIC.
//!
//! A network and each of its NICs have their own settings. A frame must pass both, so a NIC cannot loosen its network's.

use core::net::IpAddr;
use std::collections::BTreeSet;
use std::ops::Deref;
use std::str::FromStr;

use ipnet::IpNet;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::qemu_config::is_default;
use super::{ClusterState, NicSpec};
use crate::ids::NodeId;

/// Fits a rule with an IPv6 range and two port ranges.
const TEXT_BYTES_MAX: usize = 160;

/// The port security of a network or NIC.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct PortSecurity {
    pub guards: BTreeSet<PortGuard>,
    /// If there are any, the only source addresses that a guest may use.
    pub addresses: Vec<Written<AddressRange>>,
    /// The first matching rule decides. A packet that matches none passes.
    pub rules: Vec<Written<PortRule>>,
    /// Whether a caller that is limited to tags chose these settings, and so may change them.
    #[serde(skip_serializing_if = "is_default")]
    pub set_by_team: bool,
}

impl PortSecurity {
    /// The limit for addresses, and for rules. A packet may be compared with each of them.
    pub const ITEMS_MAX: usize = 32;

    /// Stands among a node's missing bridges if the node cannot enforce port security. No interface has such a name.
    pub const FILTERED_BRIDGES: &'static str = "filtered bridges (nftables)";

    pub(crate) fn lists(&self, address: IpAddr) -> bool {
        let mut ranges = self.addresses.iter();
        ranges.any(|it| (it.first..=it.last).contains(&address))
    }

    /// Whether everything is allowed.
    pub fn is_empty(&self) -> bool {
        self.guards.is_empty() && self.addresses.is_empty() && self.rules.is_empty()
    }
}

impl ClusterState {
    /// Returns the port security of a NIC's network, if it has any.
    pub fn network_security(&self, nic: &NicSpec) -> Option<&PortSecurity> {
        let security = &self.network_named(&nic.bridge)?.security;
        (!security.is_empty()).then_some(security)
    }

    /// Whether a NIC or its network has port security.
    pub fn has_port_security(&self, nic: &NicSpec) -> bool {
        !nic.security.is_empty() || self.network_security(nic).is_some()
    }

    /// Whether a NIC's host must filter its frames, for port security or for its default guards.
    pub fn is_filtered(&self, nic: &NicSpec) -> bool {
        self.has_port_security(nic) || !self.default_guards(nic).is_empty()
    }

    /// Returns the default guards that apply to a NIC. The NAT network has no tap that a host could filter.
    pub fn default_guards(&self, nic: &NicSpec) -> &'static [PortGuard] {
        match nic.guards {
            DefaultGuards::Unset | DefaultGuards::Trusted => &[],
            _ if self.port_of(nic, NodeId::default()).0 == NAT_BRIDGE => &[],
            DefaultGuards::Mac => &[PortGuard::Mac],
            DefaultGuards::Team => &[PortGuard::Mac, PortGuard::Dhcp, PortGuard::Router],
        }
    }
}

/// The bridge name that stands for user-mode NAT.
pub const NAT_BRIDGE: &str = "baton-nat";

/// The guards that a NIC gets without being asked for, in addition to its port security.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum DefaultGuards {
    /// None, because the NIC was added below level 6. In a request: not chosen.
    #[default]
    Unset,
    /// None, because an administrator trusts the guest.
    Trusted,
    /// The MAC guard.
    Mac,
    /// The MAC, DHCP and router guards.
    Team,
}

/// A kind of frame that a guest may not send.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum PortGuard {
    /// From another MAC address than the NIC's.
    Mac,
    /// From an IP address that the NIC itself does not list.
    Ip,
    /// From a DHCP server or relay.
    Dhcp,
    /// Router advertisements and redirects.
    Router,
}

impl PortGuard {
    pub const ALL: [PortGuard; 4] = [Self::Mac, Self::Ip, Self::Dhcp, Self::Router];

    /// The name in the API.
    pub fn word(self) -> &'static str {
        match self {
            Self::Mac => "mac",
            Self::Ip => "ip",
            Self::Dhcp => "dhcp",
            Self::Router => "router",
        }
    }
}

/// Text that is not a guard, address or rule.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum InvalidPortSecurity {
    #[error("expected mac, ip, dhcp or router")]
    Guard,
    #[error(
        "expected an IP address, a subnet such as 10.0.0.0/24, or a range such as 10.0.0.10-10.0.0.99"
    )]
    Address,
    #[error("write {} for the one address, or {} for the whole subnet", .0.addr(), .0.trunc())]
    HostBits(IpNet),
    #[error(
        "expected allow|deny [in|out] [tcp|udp|icmp|NUMBER] [REMOTE-ADDRESS] [local-port PORTS] [remote-port PORTS]"
    )]
    Rule,
    #[error("ports need tcp or udp, and a number or a range such as 8000-8099")]
    Ports,
    #[error("use one line of at most {TEXT_BYTES_MAX} characters")]
    Line,
}

impl FromStr for PortGuard {
    type Err = InvalidPortSecurity;

    fn from_str(text: &str) -> Result<Self, InvalidPortSecurity> {
        let is_named = |guard: &Self| guard.word().eq_ignore_ascii_case(text.trim());
        Self::ALL
            .into_iter()
            .find(is_named)
            .ok_or(InvalidPortSecurity::Guard)
    }
}

/// A value that is stored as its author spelled it, so that declarative clients see no drift. Its grammar is therefore a
/// stored format, and an extension needs a level.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Written<T> {
    text: String,
    value: T,
}

impl<T> std::fmt::Display for Written<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.text)
    }
}

impl<T> Deref for Written<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.value
    }
}

impl<T: FromStr<Err = InvalidPortSecurity>> FromStr for Written<T> {
    type Err = InvalidPortSecurity;

    fn from_str(text: &str) -> Result<Self, InvalidPortSecurity> {
        let text = text.trim().replace('\t', " ");
        if text.len() > TEXT_BYTES_MAX || text.contains(char::is_control) {
            return Err(InvalidPortSecurity::Line);
        }
        let value: T = text.parse()?;
        Ok(Written { text, value })
    }
}

impl<T> Serialize for Written<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&self.text)
    }
}

impl<'de, T: FromStr<Err = InvalidPortSecurity>> Deserialize<'de> for Written<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        text.parse::<Self>().map_err(serde::de::Error::custom)
    }
}

/// An inclusive range of addresses of one family.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AddressRange {
    pub first: IpAddr,
    pub last: IpAddr,
}

impl FromStr for AddressRange {
    type Err = InvalidPortSecurity;

    fn from_str(text: &str) -> Result<Self, InvalidPortSecurity> {
        if let Ok(subnet) = text.parse::<IpNet>() {
            // `10.0.0.5/24` usually means one address, but would allow all of its neighbors.
            if subnet != subnet.trunc() {
                return Err(InvalidPortSecurity::HostBits(subnet));
            }
            let (first, last) = (subnet.network(), subnet.broadcast());
            return Ok(AddressRange { first, last });
        }
        match bounds::<IpAddr>(text) {
            Some((first, last)) if first.is_ipv4() == last.is_ipv4() => {
                Ok(AddressRange { first, last })
            }
            _ => Err(InvalidPortSecurity::Address),
        }
    }
}

/// Parses `VALUE` or `FIRST-LAST`.
fn bounds<T: FromStr + Ord>(text: &str) -> Option<(T, T)> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    let (first, last): (T, T) = (first.trim().parse().ok()?, last.trim().parse().ok()?);
    (first <= last).then_some((first, last))
}

/// A stateless rule for IP packets. `None` matches everything, and *local* is the guest's end.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PortRule {
    pub allows: bool,
    pub direction: Option<PortDirection>,
    /// The protocol's numbers in IPv4 and in IPv6, which differ for ICMP.
    pub protocol: Option<[u8; 2]>,
    pub remote: Option<AddressRange>,
    pub local_ports: Option<(u16, u16)>,
    pub remote_ports: Option<(u16, u16)>,
}

/// The direction of a packet, as the guest sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PortDirection {
    In,
    Out,
}

const TCP: [u8; 2] = [6, 6];
const UDP: [u8; 2] = [17, 17];
const ICMP: [u8; 2] = [1, 58];

impl FromStr for PortRule {
    type Err = InvalidPortSecurity;

    fn from_str(text: &str) -> Result<Self, InvalidPortSecurity> {
        fn once<T>(part: &mut Option<T>, value: T) -> Result<(), InvalidPortSecurity> {
            part.replace(value)
                .map_or(Ok(()), |_| Err(InvalidPortSecurity::Rule))
        }
        fn ports(word: Option<&str>) -> Result<(u16, u16), InvalidPortSecurity> {
            word.and_then(bounds::<u16>)
                .ok_or(InvalidPortSecurity::Ports)
        }
        let text = text.to_ascii_lowercase();
        let mut words = text.split_ascii_whitespace();
        let mut rule = PortRule {
            allows: match words.next() {
                Some("allow") => true,
                Some("deny") => false,
                _ => return Err(InvalidPortSecurity::Rule),
            },
            ..PortRule::default()
        };
        while let Some(word) = words.next() {
            match word {
                "all" | "any" => {}
                "in" => once(&mut rule.direction, PortDirection::In)?,
                "out" => once(&mut rule.direction, PortDirection::Out)?,
                "tcp" => once(&mut rule.protocol, TCP)?,
                "udp" => once(&mut rule.protocol, UDP)?,
                "icmp" => once(&mut rule.protocol, ICMP)?,
                "local-port" => once(&mut rule.local_ports, ports(words.next())?)?,
                "remote-port" => once(&mut rule.remote_ports, ports(words.next())?)?,
                _ if word.contains(['.', ':']) => {
                    once(&mut rule.remote, word.parse::<AddressRange>()?)?
                }
                _ => {
                    let number: u8 = word.parse().map_err(|_| InvalidPortSecurity::Rule)?;
                    once(&mut rule.protocol, [number; 2])?;
                }
            }
        }
        if rule.local_ports.or(rule.remote_ports).is_some()
            && !matches!(rule.protocol, Some(TCP | UDP))
        {
            return Err(InvalidPortSecurity::Ports);
        }
        Ok(rule)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rule_keeps_its_spelling() {
        let json = r#""Allow 10.0.0.0/8 TCP local-port 80-89""#;
        let rule: Written<PortRule> = serde_json::from_str(json).unwrap();
        assert_eq!(serde_json::to_string(&rule).unwrap(), json);
        let same = "allow 6 10.0.0.0-10.255.255.255 local-port 80-89";
        assert_eq!(*rule, same.parse::<PortRule>().unwrap());
    }

    #[test]
    fn ambiguous_rules_are_refused() {
        for text in [
            "",
            "deny in out",
            "deny tcp 22",
            "deny tcp port 22",
            "deny local-port 22",
            "deny tcp local-port",
            "deny tcp local-port 9-1",
            "deny udp remote-port 65536",
            "allow 10.0.0.5/24",
            "allow 10.0.0.5-fd00::1",
            "allow\ntcp",
        ] {
            assert!(text.parse::<Written<PortRule>>().is_err(), "{text}");
        }
    }
}
