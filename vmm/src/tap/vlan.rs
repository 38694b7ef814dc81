//! Puts a port of a bridge into one VLAN, as `bridge vlan add … pvid untagged` does, by rtnetlink(7).
//!
//! ```text
//!  message     nlmsghdr (16 bytes) │ ifinfomsg (16 bytes) │ attribute …
//!  attribute   length (2) │ kind (2) │ a value, or attributes │ zeros up to a multiple of 4
//! ```

use std::io;
use std::os::fd::AsRawFd;

use nix::net::if_::if_nametoindex;
use nix::sys::socket::{
    AddressFamily, MsgFlags, SockFlag, SockProtocol, SockType, recv, send, socket,
};

/// The numbers that IEEE 802.1Q leaves to VLANs.
const VLAN_MIN: u16 = 1;
const VLAN_MAX: u16 = 4094;

/// Constants from linux/if_link.h and linux/if_bridge.h.
const IFLA_BR_VLAN_FILTERING: u16 = 7;
const IFLA_BRIDGE_VLAN_INFO: u16 = 2;
const VLAN_INFO_PVID: u16 = 1 << 1;
const VLAN_INFO_UNTAGGED: u16 = 1 << 2;
const VLAN_INFO_RANGE_BEGIN: u16 = 1 << 3;
const VLAN_INFO_RANGE_END: u16 = 1 << 4;

/// The size of `nlmsghdr` and `ifinfomsg` together.
const HEADS_BYTES: usize = 32;
/// The description of a bridge takes some 2 KiB.
const ANSWER_BYTES_MAX: usize = 32 << 10;

#[derive(Debug, thiserror::Error)]
pub enum VlanError {
    #[error("VLAN IDs range from {VLAN_MIN} to {VLAN_MAX}")]
    Number,
    /// The bridge would accept the setting, but forward every frame untagged.
    #[error(
        "VLAN filtering is disabled on the bridge {0}; enable it (`ip link set {0} type bridge vlan_filtering 1`) and \
         allow the VLAN on its uplink (`bridge vlan add dev UPLINK vid VLAN`), or remove the VLAN from the interface"
    )]
    NoFiltering(String),
    #[error(
        "the tap is attached to a bridge other than {0}; detach it (`ip link set TAP nomaster`)"
    )]
    OtherBridge(String),
    #[error(transparent)]
    Host(#[from] io::Error),
}

/// Leaves `port` in `vlan` and in no other, its frames without tags.
pub(super) fn make_access_port(port: &str, bridge: &str, vlan: u16) -> Result<(), VlanError> {
    if !(VLAN_MIN..=VLAN_MAX).contains(&vlan) {
        return Err(VlanError::Number);
    }
    let index = |name: &str| if_nametoindex(name).map_err(io::Error::from);
    let (port_index, bridge_index) = (index(port)?, index(bridge)?);
    if find(&describe(port_index)?, libc::IFLA_MASTER) != Some(&bridge_index.to_ne_bytes()) {
        return Err(VlanError::OtherBridge(bridge.into()));
    }
    let described = describe(bridge_index)?;
    let filtering = [
        libc::IFLA_LINKINFO,
        libc::IFLA_INFO_DATA,
        IFLA_BR_VLAN_FILTERING,
    ];
    if filtering.into_iter().try_fold(&described[..], find) != Some(&[1]) {
        return Err(VlanError::NoFiltering(bridge.into()));
    }
    // Remove all VLANs: the bridge's default need not be 1, and an existing tap may be in any.
    let all = [
        (VLAN_INFO_RANGE_BEGIN, VLAN_MIN),
        (VLAN_INFO_RANGE_END, VLAN_MAX),
    ];
    change(libc::RTM_DELLINK, port_index, &all)?;
    let own = [(VLAN_INFO_PVID | VLAN_INFO_UNTAGGED, vlan)];
    Ok(change(libc::RTM_SETLINK, port_index, &own)?)
}

/// The attributes of an interface.
fn describe(index: u32) -> io::Result<Vec<u8>> {
    ask(libc::RTM_GETLINK, libc::AF_UNSPEC, index, &[])
}

/// Adds VLANs to a port or takes them from it, each by its flags and number.
fn change(kind: u16, index: u32, vlans: &[(u16, u16)]) -> io::Result<()> {
    let each = vlans.iter().flat_map(|&(flags, vlan)| {
        let info = [flags, vlan].map(u16::to_ne_bytes);
        attribute(IFLA_BRIDGE_VLAN_INFO, info.as_flattened())
    });
    let all = attribute(libc::IFLA_AF_SPEC, &each.collect::<Vec<u8>>());
    ask(kind, libc::AF_BRIDGE, index, &all).map(drop)
}

/// Sends a request about an interface, and returns the reply's attributes. A new socket keeps replies from being
/// confused.
fn ask(kind: u16, family: libc::c_int, index: u32, attributes: &[u8]) -> io::Result<Vec<u8>> {
    let request = [
        &((HEADS_BYTES + attributes.len()) as u32).to_ne_bytes()[..],
        &kind.to_ne_bytes(),
        &((libc::NLM_F_REQUEST | libc::NLM_F_ACK) as u16).to_ne_bytes(),
        // No sequence number and no sender.
        &[0; 8],
        &[family as u8, 0, 0, 0],
        &index.to_ne_bytes(),
        // None of the interface's flags changes.
        &[0; 8],
        attributes,
    ];
    let kernel = socket(
        AddressFamily::Netlink,
        SockType::Raw,
        SockFlag::SOCK_CLOEXEC,
        SockProtocol::NetlinkRoute,
    )?;
    send(kernel.as_raw_fd(), &request.concat(), MsgFlags::empty())?;
    let mut answer = vec![0; ANSWER_BYTES_MAX];
    let length = recv(kernel.as_raw_fd(), &mut answer, MsgFlags::empty())?;
    if length < HEADS_BYTES {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    if answer[4..6] != (libc::NLMSG_ERROR as u16).to_ne_bytes() {
        return Ok(answer[HEADS_BYTES..length].to_vec());
    }
    // An acknowledgement is the error 0.
    match i32::from_ne_bytes([answer[16], answer[17], answer[18], answer[19]]) {
        0 => Ok(Vec::new()),
        error => Err(io::Error::from_raw_os_error(-error)),
    }
}

/// An attribute whose value has a multiple of 4 bytes.
fn attribute(kind: u16, value: &[u8]) -> Vec<u8> {
    let head = [4 + value.len() as u16, kind].map(u16::to_ne_bytes);
    [head.as_flattened(), value].concat()
}

/// The value of the attribute of that kind.
fn find(mut attributes: &[u8], kind: u16) -> Option<&[u8]> {
    loop {
        let head: &[u8; 4] = attributes.first_chunk()?;
        let length = usize::from(u16::from_ne_bytes([head[0], head[1]]));
        let value = attributes.get(head.len()..length)?;
        if u16::from_ne_bytes([head[2], head[3]]) & libc::NLA_TYPE_MASK as u16 == kind {
            return Some(value);
        }
        attributes = attributes.get(length.next_multiple_of(4)..)?;
    }
}
