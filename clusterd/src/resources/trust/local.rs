//! Accepts connections on the local admin socket, and identifies each client by the uid that the kernel reports.

mod authority;

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use futures::{Stream, StreamExt};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::UnixStream;
use tokio_stream::wrappers::UnixListenerStream;
use tonic::transport::server::Connected;

use self::authority::AuthorityFilter;
use crate::resources::net::{Caller, Credential};

/// A connection of a process on this host.
#[derive(Debug)]
pub struct LocalConnection {
    stream: UnixStream,
    uid: u32,
    filter: AuthorityFilter,
}

/// Accepts connections only from root and from the daemon's own user. The socket's mode has the
/// same effect, but this check does not rely on it.
pub fn connections(
    listener: UnixListenerStream,
) -> impl Stream<Item = io::Result<LocalConnection>> {
    let own = nix::unistd::geteuid().as_raw();
    listener.filter_map(move |accepted| async move {
        let stream = match accepted {
            Ok(stream) => stream,
            Err(error) => return Some(Err(error)),
        };
        match stream.peer_cred() {
            Ok(peer) if peer.uid() == 0 || peer.uid() == own => Some(Ok(LocalConnection {
                uid: peer.uid(),
                stream,
                filter: AuthorityFilter::default(),
            })),
            Ok(peer) => {
                tracing::warn!(uid = peer.uid(), "refused a connection to the local socket");
                None
            }
            Err(error) => {
                tracing::debug!(%error, "cannot identify a client of the local socket");
                None
            }
        }
    })
}

impl Connected for LocalConnection {
    type ConnectInfo = Caller;
    fn connect_info(&self) -> Caller {
        Caller {
            shown: Credential::Local { uid: self.uid },
            from: "local".into(),
        }
    }
}

impl AsyncRead for LocalConnection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        std::task::ready!(Pin::new(&mut self.stream).poll_read(cx, buffer))?;
        self.filter.apply(&mut buffer.filled_mut()[before..]);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for LocalConnection {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, buffer)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
