//! Passes descriptors from a broker to a client on the same host, which TLS and its ticket have authenticated.
//!
//! A confined monitor cannot connect to a Unix socket. It receives one datagram on a temporary abstract address instead.
//!
//! ```text
//!  client                                    broker
//!    │  TLS: name, secret ────────────────────►│
//!    │◄──── datagram: secret, descriptors ─────│   any local process can send one, but none knows the secret
//!    │◄──────────────────────────── TLS: sent  │
//!    │  TLS: received ────────────────────────►│   so the address has not passed to another process
//! ```

use std::io::{self, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::net::UnixDatagram;

use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags, SocketAddrUnix,
};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::tls::Stream;

/// Room for the descriptors of one datagram.
const CONTROL_BYTES: usize = rustix::cmsg_space!(ScmRights(2));

/// Runs the broker's side.
pub(super) async fn give(mut stream: Stream, descriptors: Vec<OwnedFd>) -> io::Result<()> {
    let (name, secret) = (stream.read_u128().await?, stream.read_u128().await?);
    send(name, secret, &descriptors)?;
    stream.write_u8(0).await?;
    stream.flush().await?;
    stream.read_u8().await.map(drop)
}

/// Runs the client's side.
pub(super) async fn take<const N: usize>(mut stream: Stream) -> io::Result<[OwnedFd; N]> {
    let (name, secret) = (rand::random::<u128>(), rand::random::<u128>());
    let socket = bind(name)?;
    stream.write_u128(name).await?;
    stream.write_u128(secret).await?;
    stream.flush().await?;
    stream.read_u8().await?;
    let descriptors = receive::<N>(&socket, secret)?;
    stream.write_u8(0).await?;
    stream.flush().await?;
    Ok(descriptors)
}

/// The prefix keeps a client from directing the broker to another service.
fn address(name: u128) -> io::Result<SocketAddrUnix> {
    let name = format!("baton-disk-{name:032x}");
    Ok(SocketAddrUnix::new_abstract_name(name.as_bytes())?)
}

fn bind(name: u128) -> io::Result<UnixDatagram> {
    // A monitor may create Unix sockets only in pairs.
    let (socket, _peer) = UnixDatagram::pair()?;
    rustix::net::connect_unspec(&socket)?;
    rustix::net::bind(&socket, &address(name)?)?;
    Ok(socket)
}

fn send(name: u128, secret: u128, descriptors: &[OwnedFd]) -> io::Result<()> {
    let borrowed: Vec<BorrowedFd<'_>> = descriptors.iter().map(AsFd::as_fd).collect();
    let mut space = [MaybeUninit::uninit(); CONTROL_BYTES];
    let mut control = SendAncillaryBuffer::new(&mut space);
    assert!(control.push(SendAncillaryMessage::ScmRights(&borrowed)));
    rustix::net::sendmsg_addr(
        UnixDatagram::unbound()?,
        &address(name)?,
        &[IoSlice::new(&secret.to_be_bytes())],
        &mut control,
        SendFlags::DONTWAIT,
    )?;
    Ok(())
}

fn receive<const N: usize>(socket: &UnixDatagram, secret: u128) -> io::Result<[OwnedFd; N]> {
    let (mut proof, mut space) = ([0u8; 16], [MaybeUninit::uninit(); CONTROL_BYTES]);
    let mut control = RecvAncillaryBuffer::new(&mut space);
    let flags = RecvFlags::DONTWAIT | RecvFlags::CMSG_CLOEXEC;
    rustix::net::recvmsg(
        socket,
        &mut [IoSliceMut::new(&mut proof)],
        &mut control,
        flags,
    )?;
    if proof != secret.to_be_bytes() {
        return Err(io::Error::other("the datagram is not from the broker"));
    }
    let mut descriptors: Vec<OwnedFd> = Vec::new();
    for message in control.drain() {
        if let RecvAncillaryMessage::ScmRights(received) = message {
            descriptors.extend(received);
        }
    }
    <[OwnedFd; N]>::try_from(descriptors).map_err(|_| io::Error::other("a descriptor is missing"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_datagram_with_the_secret_is_accepted() {
        let name = rand::random::<u128>();
        let socket = bind(name).unwrap();
        for secret in [1, 2] {
            send(name, secret, &[tempfile::tempfile().unwrap().into()]).unwrap();
            assert_eq!(receive::<1>(&socket, 2).is_ok(), secret == 2);
        }
    }
}
