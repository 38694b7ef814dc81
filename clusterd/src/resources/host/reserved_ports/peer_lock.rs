//! Ties a TCP socket to its current peer. Uses `unsafe` for SO_LOCK_FILTER, which has no safe wrapper.
//!
//! Any process can disconnect a socket (connect(2) with AF_UNSPEC) and connect it elsewhere, and the socket keeps its reserved port.
//! A locked socket filter (socket(7)) that drops packets from all other peers keeps that handshake from completing.
#![allow(unsafe_code)]

use std::io;
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::os::fd::AsRawFd;

use libc::{BPF_ABS, BPF_ALU, BPF_AND, BPF_JEQ, BPF_JMP, BPF_LD, BPF_RET};
use socket2::{SockFilter, SockRef};

/// Permanently limits `stream` to packets from its peer's address and port.
pub(super) fn apply(stream: &TcpStream) -> io::Result<()> {
    SockRef::from(stream).attach_filter(&filter(stream.peer_addr()?))?;
    let on: libc::c_int = 1;
    let (value, length) = (
        std::ptr::from_ref(&on).cast(),
        size_of_val(&on) as libc::socklen_t,
    );
    // SAFETY: `stream` keeps the descriptor open, and the kernel only reads `length` bytes at `value`, which are those of `on`.
    let result = unsafe {
        libc::setsockopt(
            stream.as_raw_fd(),
            libc::SOL_SOCKET,
            libc::SO_LOCK_FILTER,
            value,
            length,
        )
    };
    nix::errno::Errno::result(result)?;
    Ok(())
}

fn filter(peer: SocketAddr) -> Vec<SockFilter> {
    // Offsets count from the TCP header, or from the IP header if this is added.
    const IP_HEADER: u32 = libc::SKF_NET_OFF as u32;
    let (version, source_offset, address) = match peer.ip().to_canonical() {
        IpAddr::V4(ip) => (4, 12, ip.octets().to_vec()),
        IpAddr::V6(ip) => (6, 8, ip.octets().to_vec()),
    };
    let instruction =
        |code: u32, skip_if_true, operand| SockFilter::new(code as u16, skip_if_true, 0, operand);
    let require_word = |offset: u32, mask: u32, value: u32| {
        [
            instruction(BPF_LD | BPF_ABS, 0, offset),
            instruction(BPF_ALU | BPF_AND, 0, mask),
            instruction(BPF_JMP | BPF_JEQ, 1, value),
            instruction(BPF_RET, 0, 0),
        ]
    };
    let mut program = Vec::from(require_word(0, 0xffff_0000, u32::from(peer.port()) << 16));
    program.extend(require_word(IP_HEADER, 0xf000_0000, version << 28));
    for (word, offset) in address
        .as_chunks()
        .0
        .iter()
        .zip((source_offset..).step_by(4))
    {
        program.extend(require_word(
            IP_HEADER + offset,
            u32::MAX,
            u32::from_be_bytes(*word),
        ));
    }
    program.push(instruction(BPF_RET, 0, u32::MAX));
    program
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;
    use std::time::Duration;

    use super::*;

    /// Whether a socket that was locked to `server` can be reconnected to `target`.
    fn reconnects(server: &TcpListener, target: &TcpListener) -> bool {
        let stream = TcpStream::connect(server.local_addr().unwrap()).unwrap();
        apply(&stream).unwrap();
        let socket = SockRef::from(&stream);
        assert!(socket.detach_filter().is_err());
        rustix::net::connect_unspec(&stream).unwrap();
        let target = target.local_addr().unwrap().into();
        socket
            .connect_timeout(&target, Duration::from_millis(500))
            .is_ok()
    }

    #[test]
    fn a_locked_socket_reaches_only_its_first_peer() {
        if !nix::unistd::geteuid().is_root() {
            host_util::skip!("peer_lock", "needs root, like the code that it tests");
            return;
        }
        let server = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = server.local_addr().unwrap().port();
        assert!(reconnects(&server, &server));
        assert!(!reconnects(
            &server,
            &TcpListener::bind("127.0.0.1:0").unwrap()
        ));
        assert!(!reconnects(
            &server,
            &TcpListener::bind(("127.0.0.2", port)).unwrap()
        ));
        if let Ok(server) = TcpListener::bind("[::1]:0") {
            assert!(reconnects(&server, &server));
            assert!(!reconnects(&server, &TcpListener::bind("[::1]:0").unwrap()));
        }
    }
}
