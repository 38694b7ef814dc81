//! The Unix sockets for QEMU's multifd migration and reservation helper, which cannot use inherited descriptors.
//!
//! They are in a directory of QEMU's private root. A confined monitor can neither create Unix sockets nor name that
//! directory, so it prepares both while it is privileged.

use std::fs::File;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::OpenOptionsExt;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;

use migration_core::stream::LANES_MAX;
use rustix::net::{AddressFamily, SocketAddrUnix, SocketFlags, SocketType};

use crate::confine::child::SOCKETS;

const OUTGOING: &str = "outgoing";
const INCOMING: &str = "incoming";
pub(super) const RESERVATIONS: &str = "reservations";

fn listen(path: &Path, user: Option<u32>) -> io::Result<UnixListener> {
    let listener = UnixListener::bind(path)?;
    listener.set_nonblocking(true)?;
    std::os::unix::fs::lchown(path, user, user)?;
    Ok(listener)
}

/// Creates the socket of qemu-pr-helper in `directory`, as the host names it.
pub(super) fn listen_for_reservations(
    directory: &Path,
    user: Option<u32>,
) -> io::Result<UnixListener> {
    listen(&directory.join(RESERVATIONS), user)
}

/// Accepts the connections of QEMU's outgoing migrations.
#[derive(Debug)]
pub struct MigrationListener(UnixListener);

impl MigrationListener {
    /// Listens in `directory`, as the host names it.
    pub(super) fn open(directory: &Path, user: Option<u32>) -> io::Result<MigrationListener> {
        listen(&directory.join(OUTGOING), user).map(MigrationListener)
    }

    /// Closes the connections that a cancelled migration has left behind.
    pub(crate) fn discard_pending(&self) {
        while self.0.accept().is_ok() {}
    }

    pub(crate) async fn accept(&self) -> io::Result<tokio::net::UnixStream> {
        let listener = tokio::net::UnixListener::from_std(self.0.try_clone()?)?;
        Ok(listener.accept().await?.0)
    }

    /// The argument of `migrate`.
    pub(crate) fn uri() -> String {
        format!("unix:{SOCKETS}/{OUTGOING}")
    }
}

/// Connects to QEMU's incoming migration, once.
#[derive(Debug)]
pub struct MigrationDialer {
    directory: File,
    sockets: Vec<OwnedFd>,
}

fn open_path(path: &Path) -> io::Result<File> {
    let mut options = File::options();
    options.read(true).custom_flags(libc::O_PATH).open(path)
}

impl MigrationDialer {
    /// Prepares to connect to a socket in `directory`, as the host names it.
    pub(super) fn prepare(directory: &Path) -> io::Result<MigrationDialer> {
        let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
        let socket =
            |_| rustix::net::socket_with(AddressFamily::UNIX, SocketType::STREAM, flags, None);
        Ok(MigrationDialer {
            directory: open_path(directory)?,
            sockets: (0..LANES_MAX).map(socket).collect::<Result<_, _>>()?,
        })
    }

    /// The argument of `migrate-incoming`.
    pub(crate) fn uri() -> String {
        format!("unix:{SOCKETS}/{INCOMING}")
    }

    /// Opens `count` connections. QEMU's backlog holds all of them, so this does not wait.
    pub(crate) fn connect(self, count: u16) -> io::Result<Vec<UnixStream>> {
        let (address, root) = (SocketAddrUnix::new(INCOMING)?, open_path(Path::new("/"))?);
        // connect(2) takes no directory descriptor. Nothing else in a monitor uses a relative path.
        rustix::process::fchdir(self.directory.as_fd())?;
        let connect = |socket: OwnedFd| {
            rustix::net::connect(&socket, &address)?;
            Ok(UnixStream::from(socket))
        };
        let sockets = self.sockets.into_iter().take(count.into());
        let connected = sockets.map(connect).collect();
        rustix::process::fchdir(root.as_fd())?;
        connected
    }
}
