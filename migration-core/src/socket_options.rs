//! Linux socket options that `nix` does not define. Its macros generate the `unsafe` system calls.
#![allow(unsafe_code)]

use std::io;
use std::os::fd::AsFd;

use nix::libc;
use nix::sys::socket::sockopt::{GetStruct, SetBool, SetUsize};
use nix::sys::socket::{getsockopt, setsockopt};

/// The start of `struct tcp_info` (linux/tcp.h) in 32-bit words, up to the last field of Linux 4.9.
type TcpInfoWords = [u32; 42];
const NOTSENT_BYTES: usize = 36;
const DELIVERY_RATE: usize = 40;

#[derive(Clone, Copy)]
struct TcpInfo;
nix::getsockopt_impl!(
    TcpInfo,
    libc::IPPROTO_TCP,
    libc::TCP_INFO,
    TcpInfoWords,
    GetStruct<TcpInfoWords>
);

#[derive(Clone, Copy)]
struct UnsentLimit;
nix::setsockopt_impl!(
    UnsentLimit,
    libc::IPPROTO_TCP,
    libc::TCP_NOTSENT_LOWAT,
    usize,
    SetUsize
);

#[derive(Clone, Copy)]
struct ExpectNoPadding;
nix::setsockopt_impl!(
    ExpectNoPadding,
    libc::SOL_TLS,
    libc::TLS_RX_EXPECT_NO_PAD,
    bool,
    SetBool
);

/// The state of a connection's sending direction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LinkSample {
    /// The rate at which the peer receives data; 0 until it is measured.
    pub bytes_s: u64,
    /// Data that waits for the link.
    pub queued_bytes: u64,
}

/// Returns the kernel's measurements of a TCP connection.
pub(crate) fn sample_link(socket: &impl AsFd) -> io::Result<LinkSample> {
    let info = getsockopt(socket, TcpInfo)?;
    let mut rate = [0; 8];
    rate[..4].copy_from_slice(&info[DELIVERY_RATE].to_ne_bytes());
    rate[4..].copy_from_slice(&info[DELIVERY_RATE + 1].to_ne_bytes());
    Ok(LinkSample {
        bytes_s: u64::from_ne_bytes(rate),
        queued_bytes: info[NOTSENT_BYTES].into(),
    })
}

/// Makes writes wait while more than `bytes` have not been transmitted.
pub(crate) fn limit_unsent(socket: &impl AsFd, bytes: usize) -> io::Result<()> {
    Ok(setsockopt(socket, UnsentLimit, &bytes)?)
}

/// Lets kernel TLS decrypt directly into the reader's buffer. A padded record is still accepted, but decrypted twice.
pub(crate) fn expect_no_padding(socket: &impl AsFd) -> io::Result<()> {
    Ok(setsockopt(socket, ExpectNoPadding, &true)?)
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    fn blocked_connection_has_a_bounded_queue_and_a_rate() {
        const LIMIT: usize = 256 << 10;
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let mut sender = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let _idle_receiver = listener.accept().unwrap();
        assert_eq!(sample_link(&sender).unwrap().queued_bytes, 0);
        limit_unsent(&sender, LIMIT).unwrap();
        sender.set_nonblocking(true).unwrap();
        let link = loop {
            let is_blocked = sender.write(&[0; 4096]).is_err();
            let link = sample_link(&sender).unwrap();
            if is_blocked && link.bytes_s > 0 && link.queued_bytes > 0 {
                break link;
            }
        };
        assert!(link.queued_bytes <= 2 * LIMIT as u64, "{link:?}");
    }
}
