//! A disk's Unix socket: between QEMU and a monitor, or between a monitor and its host's broker.
//!
//! Tokio always watches a socket for both input and free space. A Unix socket reports free space each time the peer reads a
//! message, so every reply would wake the disk's thread once more. This type uses tokio's wrappers for pipes, which watch one
//! direction of any descriptor, and watches for free space only while the socket is full.

use std::io::{self, ErrorKind, IoSlice, Write};
use std::os::unix::net::UnixStream;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use nix::sys::socket::setsockopt;
use nix::sys::socket::sockopt::{SndBuf, SndBufForce};
use rustix::net::{Shutdown, shutdown};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::unix::pipe;

/// The send buffer of each end of a disk's connection. With the default, a 1 MiB request takes five wakeups.
const SOCKET_BUFFER_BYTES: usize = 2 << 20;

/// Creates a disk's connection.
pub fn socket_pair() -> io::Result<(UnixStream, UnixStream)> {
    let (near, far) = UnixStream::pair()?;
    for end in [&near, &far] {
        // Without privileges, `net.core.wmem_max` limits the size.
        setsockopt(end, SndBufForce, &SOCKET_BUFFER_BYTES)
            .or_else(|_| setsockopt(end, SndBuf, &SOCKET_BUFFER_BYTES))?;
    }
    Ok((near, far))
}

/// A Unix socket that wakes its task only when the task can continue.
#[derive(Debug)]
pub struct Socket {
    reader: pipe::Receiver,
    writer: Writer,
}

#[derive(Debug)]
enum Writer {
    /// Recent writes found enough space.
    Unwatched(UnixStream),
    /// The socket was full recently. It stays watched until a whole write succeeds without waiting.
    Watched {
        sender: pipe::Sender,
        has_waited: bool,
    },
    /// Changing between the other states failed.
    Closed,
}

impl Socket {
    /// Registers a socket with the current runtime.
    pub fn new(socket: UnixStream) -> io::Result<Socket> {
        socket.set_nonblocking(true)?;
        Ok(Socket {
            writer: Writer::Unwatched(socket.try_clone()?),
            reader: pipe::Receiver::from_owned_fd_unchecked(socket.into())?,
        })
    }
}

impl Writer {
    /// Starts or stops watching for free space.
    fn toggle(&mut self) -> io::Result<()> {
        *self = match std::mem::replace(self, Writer::Closed) {
            Writer::Unwatched(socket) => Writer::Watched {
                sender: pipe::Sender::from_owned_fd_unchecked(socket.into())?,
                has_waited: true,
            },
            Writer::Watched { sender, .. } => {
                Writer::Unwatched(sender.into_nonblocking_fd()?.into())
            }
            Writer::Closed => Writer::Closed,
        };
        Ok(())
    }
}

impl AsyncRead for Socket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.reader).poll_read(cx, buffer)
    }
}

impl AsyncWrite for Socket {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        loop {
            match &mut self.writer {
                Writer::Unwatched(socket) => match socket.write_vectored(slices) {
                    Err(error) if error.kind() == ErrorKind::WouldBlock => self.writer.toggle()?,
                    result => return Poll::Ready(result),
                },
                Writer::Watched { sender, has_waited } => {
                    let polled = Pin::new(sender).poll_write_vectored(cx, slices);
                    let had_waited = std::mem::replace(has_waited, polled.is_pending());
                    let written = ready!(polled)?;
                    let offered: usize = slices.iter().map(|slice| slice.len()).sum();
                    if !had_waited && written == offered {
                        self.writer.toggle()?;
                    }
                    return Poll::Ready(Ok(written));
                }
                Writer::Closed => return Poll::Ready(Err(ErrorKind::BrokenPipe.into())),
            }
        }
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(shutdown(&self.reader, Shutdown::Write).map_err(Into::into))
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    #[tokio::test]
    async fn free_space_is_watched_only_while_the_socket_is_full() {
        let (near, far) = UnixStream::pair().unwrap();
        let [mut near, mut far] = [near, far].map(|end| Socket::new(end).unwrap());
        let sent: Vec<u8> = (0..=250).collect::<Vec<u8>>().repeat(16 << 10);
        let mut received = vec![0; sent.len()];
        tokio::try_join!(near.write_all(&sent), far.read_exact(&mut received)).unwrap();
        assert!(received == sent);
        assert!(matches!(near.writer, Writer::Watched { .. }));

        for _ in 0..2 {
            near.write_all(b"x").await.unwrap();
        }
        assert!(matches!(near.writer, Writer::Unwatched(_)));
        near.shutdown().await.unwrap();
        let mut rest = Vec::new();
        far.read_to_end(&mut rest).await.unwrap();
        assert_eq!(rest, b"xx");
    }
}
