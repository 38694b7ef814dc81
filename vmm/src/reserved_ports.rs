//! Gets connections from reserved source ports through `clusterd`, because a confined monitor cannot bind such ports.
//!
//! The monitor cannot open Unix sockets either, so `clusterd` keeps one connection waiting at `ctl.ports`, and replaces it after each
//! use and after a restart. The monitor accepts it and writes `HOST:PORT` and a newline. `clusterd` replies with one byte and the
//! connected socket (SCM_RIGHTS), or hangs up. The socket stays usable when `clusterd` exits.

use std::io;
use std::os::unix::net::UnixListener;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use storage_disk::dialer::reserved::{self, Provider};
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpStream, UnixStream};
use tokio::sync::Mutex;
use tokio_stream::StreamExt;
use tokio_stream::wrappers::UnixListenerStream;

use crate::passed_files;

/// The longest wait for `clusterd`. Leaves part of the dialer's timeout for connecting from an ordinary port.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Creates the socket next to the control socket. Must be called before confinement.
pub fn bind(control: &Path) -> io::Result<UnixListener> {
    proto::unix::bind(&control.with_extension("ports"))
}

/// Makes this process request its storage connections on `listener`.
pub fn install(listener: UnixListener) -> io::Result<()> {
    reserved::set_provider(Daemon {
        channels: Mutex::new(proto::unix::accept_on(listener)?),
        absent: AtomicBool::new(false),
    });
    Ok(())
}

struct Daemon {
    channels: Mutex<UnixListenerStream>,
    /// The last wait timed out. A `clusterd` that is stopped, or is too old for this protocol, must not delay every connection.
    absent: AtomicBool,
}

impl Daemon {
    async fn send(&self, request: &str) -> Option<UnixStream> {
        loop {
            let mut channel = self.channels.lock().await.next().await?.ok()?;
            // The write fails on a connection left by a `clusterd` that has exited.
            if channel.write_all(request.as_bytes()).await.is_ok() {
                return Some(channel);
            }
        }
    }
}

#[async_trait]
impl Provider for Daemon {
    async fn connect(&self, host: &str, port: u16) -> Option<TcpStream> {
        let timeout = if self.absent.load(Ordering::Relaxed) {
            TIMEOUT / 100
        } else {
            TIMEOUT
        };
        let sent = tokio::time::timeout(timeout, self.send(&format!("{host}:{port}\n"))).await;
        self.absent.store(sent.is_err(), Ordering::Relaxed);
        let (_, socket) = passed_files::receive(&sent.ok()??, &mut [0]).await.ok()?;
        TcpStream::from_std(socket?.into()).ok()
    }
}
