//! Sends rtnetlink(7) requests about interfaces and their traffic control.
//!
//! ```text
//!  message     nlmsghdr (16 bytes) │ ifinfomsg (16 bytes) or tcmsg (20 bytes) │ attribute …
//!  attribute   length (2) │ kind (2) │ a value, or attributes │ zeros up to a multiple of 4
//! ```

use std::io;
use std::os::fd::AsRawFd;

use nix::net::if_::if_nametoindex;
use nix::sys::socket::{
    AddressFamily, MsgFlags, SockFlag, SockProtocol, SockType, recv, send, socket,
};

/// The size of `nlmsghdr`.
const HEADER_BYTES: usize = 16;
/// The size of `nlmsghdr` and `ifinfomsg` together.
const HEADS_BYTES: usize = 32;
/// The description of a bridge takes some 2 KiB.
const ANSWER_BYTES_MAX: usize = 32 << 10;

/// The index of an interface.
pub(super) fn index_of(name: &str) -> io::Result<u32> {
    Ok(if_nametoindex(name)?)
}

/// The attributes of an interface.
pub(super) fn describe(index: u32) -> io::Result<Vec<u8>> {
    let head = link(libc::AF_UNSPEC, index, None);
    ask(libc::RTM_GETLINK, 0, &head, &[])
}

/// Changes an interface's attributes, and brings it up or down.
pub(super) fn set_link(index: u32, up: Option<bool>, attributes: &[Vec<u8>]) -> io::Result<()> {
    let head = link(libc::AF_UNSPEC, index, up);
    ask(libc::RTM_SETLINK, 0, &head, attributes).map(drop)
}

/// An `ifinfomsg`. Without `up`, none of the interface's flags changes.
pub(super) fn link(family: libc::c_int, index: u32, up: Option<bool>) -> Vec<u8> {
    let flag = |is_set: bool| if is_set { libc::IFF_UP as u32 } else { 0 };
    let fields = [index, flag(up == Some(true)), flag(up.is_some())].map(u32::to_ne_bytes);
    [&[family as u8, 0, 0, 0][..], fields.as_flattened()].concat()
}

/// Sends a request, and returns the attributes of the reply. A new socket keeps replies from being confused.
pub(super) fn ask(
    kind: u16,
    flags: libc::c_int,
    head: &[u8],
    attributes: &[Vec<u8>],
) -> io::Result<Vec<u8>> {
    let attributes = attributes.concat();
    let request = [
        &((HEADER_BYTES + head.len() + attributes.len()) as u32).to_ne_bytes()[..],
        &kind.to_ne_bytes(),
        &((libc::NLM_F_REQUEST | libc::NLM_F_ACK | flags) as u16).to_ne_bytes(),
        // No sequence number and no sender.
        &[0; 8],
        head,
        &attributes,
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

/// An attribute with its padding.
pub(super) fn attribute(kind: u16, value: &[u8]) -> Vec<u8> {
    let head = [4 + value.len() as u16, kind].map(u16::to_ne_bytes);
    let mut attribute = [head.as_flattened(), value].concat();
    attribute.resize(attribute.len().next_multiple_of(4), 0);
    attribute
}

/// An attribute that holds a C string.
pub(super) fn string(kind: u16, text: &str) -> Vec<u8> {
    attribute(kind, &[text.as_bytes(), &[0]].concat())
}

/// An attribute that holds other attributes.
pub(super) fn nested(kind: u16, attributes: &[Vec<u8>]) -> Vec<u8> {
    attribute(kind, &attributes.concat())
}

/// The value at a path of nested attributes.
pub(super) fn find<'a>(attributes: &'a [u8], path: &[u16]) -> Option<&'a [u8]> {
    path.iter().copied().try_fold(attributes, find_one)
}

fn find_one(mut attributes: &[u8], kind: u16) -> Option<&[u8]> {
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
