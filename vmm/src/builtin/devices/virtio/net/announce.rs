//! Builds the frames that announce a VM's new location: RARP (RFC 903) and gratuitous ARP (RFC 5227), padded to the minimum
//! Ethernet frame of 60 bytes, and unsolicited neighbor advertisements (RFC 4861, section 7.2.6).
//!
//! The frames appear to come from the guest, so every bridge learns the new port of its MAC address at once. RARP needs no IP
//! address; the others also refresh the caches of the guest's peers.

use std::fmt;
use std::net::{Ipv4Addr, Ipv6Addr};
use std::str::FromStr;

/// Destination, source, type.
pub const ETHERNET_HEADER_BYTES: usize = 14;

/// The smallest Ethernet frame, without its checksum.
pub const FRAME_BYTES: usize = 60;

const TYPE_ARP: u16 = 0x0806;
const TYPE_RARP: u16 = 0x8035;
const ARP_REQUEST: u16 = 1;
const RARP_REQUEST: u16 = 3;
const BROADCAST: [u8; 6] = [0xff; 6];

/// An Ethernet address.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct MacAddress(pub [u8; 6]);

/// Not a MAC address.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not a unicast MAC address; use the form 52:54:00:12:34:56")]
pub struct BadMacAddress(pub String);

impl FromStr for MacAddress {
    type Err = BadMacAddress;

    fn from_str(text: &str) -> Result<Self, BadMacAddress> {
        let bad = || BadMacAddress(text.into());
        let mut address = [0; 6];
        let mut parts = text.split(':');
        for byte in &mut address {
            let part = parts
                .next()
                .filter(|part| part.len() == 2)
                .ok_or_else(bad)?;
            *byte = u8::from_str_radix(part, 16).map_err(|_| bad())?;
        }
        // The lowest bit of the first byte marks a group, and no interface is all zeroes.
        if parts.next().is_some() || address[0] & 1 != 0 || address == [0; 6] {
            return Err(bad());
        }
        Ok(Self(address))
    }
}

impl fmt::Display for MacAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [a, b, c, d, e, g] = self.0;
        write!(f, "{a:02x}:{b:02x}:{c:02x}:{d:02x}:{e:02x}:{g:02x}")
    }
}

/// Builds a RARP request, which gets no reply but teaches every bridge the port of `mac`.
pub fn rarp(mac: MacAddress) -> [u8; FRAME_BYTES] {
    frame(TYPE_RARP, RARP_REQUEST, mac, Ipv4Addr::UNSPECIFIED, mac.0)
}

/// Builds an ARP announcement that `address` is at `mac`.
pub fn gratuitous_arp(mac: MacAddress, address: Ipv4Addr) -> [u8; FRAME_BYTES] {
    frame(TYPE_ARP, ARP_REQUEST, mac, address, [0; 6])
}

fn frame(
    kind: u16,
    operation: u16,
    mac: MacAddress,
    address: Ipv4Addr,
    target: [u8; 6],
) -> [u8; FRAME_BYTES] {
    let mut bytes = Vec::with_capacity(FRAME_BYTES);
    bytes.extend(BROADCAST);
    bytes.extend(mac.0);
    bytes.extend(kind.to_be_bytes());
    // Ethernet and IPv4, addresses of 6 and 4 bytes.
    bytes.extend([0, 1, 8, 0, 6, 4]);
    bytes.extend(operation.to_be_bytes());
    bytes.extend(mac.0);
    bytes.extend(address.octets());
    bytes.extend(target);
    bytes.extend(address.octets());
    let mut frame = [0; FRAME_BYTES];
    frame[..bytes.len()].copy_from_slice(&bytes);
    frame
}

/// The address that a frame of the guest's claims for `mac`: the sender of an ARP packet.
pub fn claimed_address(frame: &[u8], mac: MacAddress) -> Option<Ipv4Addr> {
    let kind = frame.get(12..14)?;
    let sender = frame.get(22..28)?;
    let address = <[u8; 4]>::try_from(frame.get(28..32)?).ok()?;
    let address = Ipv4Addr::from(address);
    (kind == TYPE_ARP.to_be_bytes() && sender == mac.0 && !address.is_unspecified())
        .then_some(address)
}

/// Ethernet, IPv6, and an advertisement with one option.
pub const ADVERTISEMENT_BYTES: usize = ETHERNET_HEADER_BYTES + IPV6_HEADER_BYTES + 32;
const IPV6_HEADER_BYTES: usize = 40;
const TYPE_IPV6: u16 = 0x86dd;
const ICMPV6: u8 = 58;
const NEIGHBOUR_SOLICITATION: u8 = 135;
const NEIGHBOUR_ADVERTISEMENT: u8 = 136;
/// All nodes of the link, and the Ethernet group for them (RFC 2464, section 7).
const ALL_NODES: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1);
const ALL_NODES_MAC: [u8; 6] = [0x33, 0x33, 0, 0, 0, 1];

/// Builds an advertisement that `address` is at `mac`.
pub fn neighbour_advertisement(mac: MacAddress, address: Ipv6Addr) -> [u8; ADVERTISEMENT_BYTES] {
    /// The flag that replaces cached entries.
    const OVERRIDE: u8 = 0x20;
    /// The target's link-layer address, in units of eight bytes.
    const TARGET_LINK_LAYER: [u8; 2] = [2, 1];
    let mut word = vec![NEIGHBOUR_ADVERTISEMENT, 0, 0, 0, OVERRIDE, 0, 0, 0];
    word.extend(address.octets());
    word.extend(TARGET_LINK_LAYER);
    word.extend(mac.0);
    let sum = checksum(address, ALL_NODES, &word);
    word[2..4].copy_from_slice(&sum.to_be_bytes());

    let mut bytes = Vec::with_capacity(ADVERTISEMENT_BYTES);
    bytes.extend(ALL_NODES_MAC);
    bytes.extend(mac.0);
    bytes.extend(TYPE_IPV6.to_be_bytes());
    bytes.extend([0x60, 0, 0, 0]);
    bytes.extend((word.len() as u16).to_be_bytes());
    // A hop limit of 255 shows that no router passed it on.
    bytes.extend([ICMPV6, 255]);
    bytes.extend(address.octets());
    bytes.extend(ALL_NODES.octets());
    bytes.extend(word);
    let mut frame = [0; ADVERTISEMENT_BYTES];
    frame.copy_from_slice(&bytes);
    frame
}

/// The checksum of an ICMPv6 message whose own field is zero (RFC 8200, section 8.1).
fn checksum(from: Ipv6Addr, to: Ipv6Addr, message: &[u8]) -> u16 {
    let length = (message.len() as u32).to_be_bytes();
    let pseudo = [
        &from.octets()[..],
        &to.octets(),
        &length,
        &[0, 0, 0, ICMPV6],
    ]
    .concat();
    let words = pseudo.chunks(2).chain(message.chunks(2));
    let mut sum: u32 = words
        .map(|pair| u32::from(pair[0]) << 8 | pair.get(1).map_or(0, |low| u32::from(*low)))
        .sum();
    while sum > 0xffff {
        sum = (sum & 0xffff) + (sum >> 16);
    }
    !(sum as u16)
}

/// Returns the IPv6 address that a frame claims for `mac`: the target of a neighbor advertisement, or the source of a
/// solicitation.
pub fn claimed_ipv6(frame: &[u8], mac: MacAddress) -> Option<Ipv6Addr> {
    const HEADERS: usize = ETHERNET_HEADER_BYTES + IPV6_HEADER_BYTES;
    if frame.get(12..14)? != TYPE_IPV6.to_be_bytes() || frame.get(6..12)? != mac.0 {
        return None;
    }
    let at = match (*frame.get(20)?, *frame.get(HEADERS)?) {
        (ICMPV6, NEIGHBOUR_ADVERTISEMENT) => HEADERS + 8,
        // The source is unspecified during duplicate address detection.
        (ICMPV6, NEIGHBOUR_SOLICITATION) => ETHERNET_HEADER_BYTES + 8,
        _ => return None,
    };
    let address = <[u8; 16]>::try_from(frame.get(at..at + 16)?).ok()?;
    let address = Ipv6Addr::from(address);
    (!address.is_unspecified() && !address.is_multicast()).then_some(address)
}
