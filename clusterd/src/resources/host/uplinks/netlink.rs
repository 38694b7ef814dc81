//! Lists the network interfaces through rtnetlink(7).
//!
//! sysfs would show the network namespace of the process that mounted it, and getifaddrs(3) omits bridge membership.

use std::fs::File;
use std::io::{self, Read, Write};

use rustix::net::{AddressFamily, SocketFlags, SocketType, socket_with};

/// The sizes of `struct nlmsghdr`, `struct ifinfomsg` and `struct rtattr`.
const HEADER_BYTES: usize = 16;
const INTERFACE_BYTES: usize = 16;
const ATTRIBUTE_BYTES: usize = 4;
/// Twice the size to which the kernel fills a reply.
const REPLY_BYTES: usize = 64 << 10;

/// A network interface.
#[derive(Debug, Default)]
pub(crate) struct Link {
    pub(crate) index: u32,
    pub(crate) name: String,
    pub(crate) alias: String,
    /// The type of a virtual device, such as `bond`; empty for hardware.
    pub(crate) kind: String,
    /// The index of its bridge or bond.
    pub(crate) master: Option<u32>,
    pub(crate) is_enabled: bool,
    pub(crate) has_carrier: bool,
}

/// Lists the interfaces of this network namespace. Fails if they change meanwhile.
pub(crate) fn links() -> io::Result<Vec<Link>> {
    let (family, flags) = (AddressFamily::NETLINK, SocketFlags::CLOEXEC);
    // The default protocol is NETLINK_ROUTE, and the default peer is the kernel.
    let mut socket = File::from(socket_with(family, SocketType::RAW, flags, None)?);
    let mut request = [0; HEADER_BYTES + INTERFACE_BYTES];
    let (length, flags) = (request.len() as u32, libc::NLM_F_REQUEST | libc::NLM_F_DUMP);
    request[..4].copy_from_slice(&length.to_ne_bytes());
    request[4..6].copy_from_slice(&libc::RTM_GETLINK.to_ne_bytes());
    request[6..8].copy_from_slice(&(flags as u16).to_ne_bytes());
    socket.write_all(&request)?;
    let (mut links, mut reply) = (Vec::new(), vec![0; REPLY_BYTES]);
    loop {
        let length = socket.read(&mut reply)?;
        let is_done = parse_reply(&reply[..length], &mut links);
        if is_done.ok_or_else(|| io::Error::other("the kernel's list is incomplete"))? {
            return Ok(links);
        }
    }
}

/// Adds the interfaces of one reply, and returns whether it is the last.
fn parse_reply(mut rest: &[u8], links: &mut Vec<Link>) -> Option<bool> {
    loop {
        let (length, kind) = (u32_at(rest, 0)? as usize, u16_at(rest, 4)?);
        let body = rest.get(HEADER_BYTES..length)?;
        if i32::from(u16_at(rest, 6)?) & libc::NLM_F_DUMP_INTR != 0 {
            return None;
        }
        match kind {
            libc::RTM_NEWLINK => links.push(parse_link(body)?),
            _ if i32::from(kind) == libc::NLMSG_DONE => {
                return (u32_at(body, 0)? == 0).then_some(true);
            }
            _ => return None,
        }
        rest = rest.get(length.next_multiple_of(4)..).unwrap_or_default();
        if rest.is_empty() {
            return Some(false);
        }
    }
}

fn parse_link(body: &[u8]) -> Option<Link> {
    let flags = u32_at(body, 8)?;
    let mut link = Link {
        index: u32_at(body, 4)?,
        is_enabled: flags & libc::IFF_UP as u32 != 0,
        has_carrier: flags & libc::IFF_LOWER_UP as u32 != 0,
        ..Link::default()
    };
    let text = |value| String::from_utf8_lossy(value).replace('\0', "");
    for (kind, value) in attributes(body.get(INTERFACE_BYTES..)?) {
        match kind {
            libc::IFLA_IFNAME => link.name = text(value),
            libc::IFLA_IFALIAS => link.alias = text(value),
            libc::IFLA_MASTER => link.master = u32_at(value, 0),
            libc::IFLA_LINKINFO => {
                let kind = attributes(value).find(|(kind, _)| *kind == libc::IFLA_INFO_KIND);
                link.kind = kind.map(|(_, value)| text(value)).unwrap_or_default();
            }
            _ => {}
        }
    }
    Some(link)
}

/// Splits a list of attributes into their types and values.
fn attributes(mut rest: &[u8]) -> impl Iterator<Item = (u16, &[u8])> {
    std::iter::from_fn(move || {
        let (length, kind) = (usize::from(u16_at(rest, 0)?), u16_at(rest, 2)?);
        let value = rest.get(ATTRIBUTE_BYTES..length)?;
        rest = rest.get(length.next_multiple_of(4)..).unwrap_or_default();
        Some((kind & libc::NLA_TYPE_MASK as u16, value))
    })
}

fn u16_at(bytes: &[u8], at: usize) -> Option<u16> {
    Some(u16::from_ne_bytes(*bytes.get(at..)?.first_chunk()?))
}

fn u32_at(bytes: &[u8], at: usize) -> Option<u32> {
    Some(u32::from_ne_bytes(*bytes.get(at..)?.first_chunk()?))
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_list_has_the_loopback_interface() {
        // Another test may change the interfaces during one attempt.
        let links = (0..10).find_map(|_| super::links().ok()).unwrap();
        let loopback = links.iter().find(|link| link.name == "lo").unwrap();
        assert!(loopback.is_enabled && loopback.has_carrier);
        assert_eq!((loopback.index, loopback.master), (1, None));
    }
}
