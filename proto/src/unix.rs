//! Serves and connects to gRPC on Unix sockets.

use std::io;
use std::os::unix::fs::{FileTypeExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use hyper_util::rt::TokioIo;
use tokio::net::{UnixListener, UnixStream};
use tokio_stream::wrappers::UnixListenerStream;
use tokio_stream::{Stream, StreamExt};
use tonic::transport::{Channel, Endpoint, Uri};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// The largest HTTP/2 frame. With the default of 16 KiB, bulk data costs a system call and a wakeup for every frame.
pub const FRAME_BYTES_MAX: u32 = 1 << 20;

/// The HTTP/2 flow control window: several frames.
pub const WINDOW_BYTES: u32 = 8 << 20;

/// A channel to the server on `path`; connects at first use and again after the server restarted.
pub fn channel(path: impl Into<PathBuf>) -> Channel {
    channel_to(path.into())
}

/// Not generic, because each connector type compiles tonic's whole client again.
fn channel_to(path: PathBuf) -> Channel {
    // The address is not used: the connector knows the path.
    Endpoint::from_static("http://unix.invalid")
        .connect_timeout(CONNECT_TIMEOUT)
        .max_frame_size(FRAME_BYTES_MAX)
        .connect_with_connector_lazy(tower::service_fn(move |_: Uri| {
            let path = path.clone();
            async move { UnixStream::connect(path).await.map(TokioIo::new) }
        }))
}

/// Listens on `path` with mode 0600, replacing a stale socket file.
///
/// # Errors
/// Fails with `AddrInUse` if a server is still listening there.
pub async fn listen(path: &Path) -> io::Result<UnixListenerStream> {
    accept_on(bind(path)?)
}

/// Like [`listen`], but needs no runtime. Pass the result to [`accept_on`].
pub fn bind(path: &Path) -> io::Result<std::os::unix::net::UnixListener> {
    // Only a running server accepts a connection.
    if std::os::unix::net::UnixStream::connect(path).is_ok() {
        return Err(io::Error::new(
            io::ErrorKind::AddrInUse,
            format!("another process serves {}", path.display()),
        ));
    }
    if path
        .symlink_metadata()
        .is_ok_and(|file| !file.file_type().is_socket())
    {
        return Err(io::Error::new(
            io::ErrorKind::AlreadyExists,
            "the path exists and is not a socket",
        ));
    }
    match std::fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let listener = std::os::unix::net::UnixListener::bind(path)?;
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o600))?;
    listener.set_nonblocking(true)?;
    Ok(listener)
}

/// Accepts connections on a socket from [`bind`]. Requires a tokio runtime.
pub fn accept_on(listener: std::os::unix::net::UnixListener) -> io::Result<UnixListenerStream> {
    Ok(UnixListenerStream::new(UnixListener::from_std(listener)?))
}

/// Rejects connections from other users, by their peer credentials. This does not rely on the socket's mode.
pub fn only_from(
    connections: UnixListenerStream,
    users: Vec<u32>,
) -> impl Stream<Item = io::Result<UnixStream>> {
    connections.filter_map(move |accepted| {
        let Ok(stream) = &accepted else {
            return Some(accepted);
        };
        match stream.peer_cred() {
            Ok(peer) if users.contains(&peer.uid()) => Some(accepted),
            Ok(peer) => {
                tracing::warn!(
                    uid = peer.uid(),
                    "rejected an unauthorized user on the control socket"
                );
                None
            }
            Err(error) => {
                tracing::debug!(%error, "cannot identify the peer on the control socket");
                None
            }
        }
    })
}
