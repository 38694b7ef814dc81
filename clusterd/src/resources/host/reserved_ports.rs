//! Connects confined monitors to NFS servers from reserved source ports. `vmm::reserved_ports` describes the protocol.
//!
//! Servers trust a reserved port, and a guest may have taken over its monitor. So a monitor gets connections only to the servers of
//! the cluster's volumes, cannot redirect them (`peer_lock`), and can occupy only half of the ports.

mod peer_lock;

use std::io::{self, ErrorKind, IoSlice};
use std::mem::MaybeUninit;
use std::net::IpAddr;
use std::os::fd::AsFd;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use cluster_model::ClusterState;
use rustix::net::{SendAncillaryBuffer, SendAncillaryMessage, SendFlags, sendmsg};
use storage_disk::dialer::{Dialer, reserved};
use storage_disk::volume::VolumeAddress;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, BufReader};
use tokio::net::UnixStream;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// Enough for a host name and a port.
const REQUEST_BYTES_MAX: u64 = 300;
/// Concurrent connection attempts per monitor. All of a VM's files may reconnect at once.
const ATTEMPTS_MAX: usize = 128;
/// The delay before reconnecting to a monitor that is not listening yet, or that sent no valid request.
const RETRY_DELAY: Duration = Duration::from_millis(10);

/// Provides storage connections to the monitors of this node.
#[derive(Clone, Debug)]
pub struct ReservedPorts {
    dialer: Dialer,
    state: watch::Receiver<Arc<ClusterState>>,
}

impl ReservedPorts {
    /// Connects from `source`, unless it is the unspecified address, to the servers of the volumes in `state`.
    pub fn new(source: IpAddr, state: watch::Receiver<Arc<ClusterState>>) -> ReservedPorts {
        let dialer = Dialer {
            source: (!source.is_unspecified()).then_some(source),
            ..Dialer::default()
        };
        ReservedPorts { dialer, state }
    }

    /// Serves the monitor with this control socket until it exits. The monitor must start listening within `startup`.
    pub(super) async fn serve(self, control: PathBuf, startup: Duration) {
        let socket = control.with_extension("ports");
        let ports = share_of(&socket);
        let mut listens_by = Instant::now() + startup;
        let mut attempts = JoinSet::new();
        loop {
            let mut channel = match UnixStream::connect(&socket).await {
                Ok(channel) => channel,
                Err(error) => {
                    let absent = matches!(
                        error.kind(),
                        ErrorKind::NotFound | ErrorKind::ConnectionRefused
                    );
                    if absent && Instant::now() >= listens_by {
                        return;
                    }
                    tokio::time::sleep(RETRY_DELAY).await;
                    continue;
                }
            };
            listens_by = Instant::now();
            let Some((host, port)) = self.read_request(&mut channel).await else {
                tokio::time::sleep(RETRY_DELAY).await;
                continue;
            };
            while attempts.try_join_next().is_some() {}
            if attempts.len() >= ATTEMPTS_MAX {
                attempts.join_next().await;
            }
            let (dialer, ports) = (self.dialer.clone(), ports.clone());
            attempts.spawn(async move {
                // On failure the monitor tries an ordinary port, and reports the error that it gets there.
                match dialer.connect_from(&ports, &host, port).await {
                    Ok(stream) => hand_over(stream, &channel)
                        .unwrap_or_else(|error| tracing::warn!(%error, "cannot pass a storage connection to a monitor")),
                    Err(error) => tracing::debug!(%error, "cannot connect from a reserved port"),
                }
            });
        }
    }

    async fn read_request(&self, channel: &mut UnixStream) -> Option<(String, u16)> {
        let mut line = String::new();
        let mut reader = BufReader::new(channel.take(REQUEST_BYTES_MAX));
        reader.read_line(&mut line).await.ok()?;
        let state = self.state.borrow().clone();
        permitted(
            &line,
            state.volumes.values().map(|volume| volume.url.as_str()),
        )
    }
}

/// Returns the requested host and port if they may belong to the NFS server of one of `volumes`.
fn permitted<'a>(
    request: &str,
    mut volumes: impl Iterator<Item = &'a str>,
) -> Option<(String, u16)> {
    let (host, port) = request.strip_suffix('\n')?.rsplit_once(':')?;
    let port = port
        .parse()
        .ok()
        .filter(|port| reserved::applies_to(*port))?;
    let known =
        volumes.any(|url| matches!(url.parse(), Ok(VolumeAddress::Nfs(url)) if url.host == host));
    known.then(|| (host.to_owned(), port))
}

/// Returns the half of the ports that one monitor may use. Each monitor gets a different half, which survives restarts of `clusterd`.
fn share_of(monitor: &Path) -> Arc<[u16]> {
    let mut ports = reserved::ports();
    ports.sort_by_cached_key(|port| {
        xxh3_64_with_seed(monitor.as_os_str().as_bytes(), (*port).into())
    });
    ports[..ports.len() / 2].into()
}

fn hand_over(stream: tokio::net::TcpStream, channel: &UnixStream) -> io::Result<()> {
    let stream = stream.into_std()?;
    peer_lock::apply(&stream)?;
    let descriptors = [stream.as_fd()];
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut control = SendAncillaryBuffer::new(&mut space);
    if !control.push(SendAncillaryMessage::ScmRights(&descriptors)) {
        return Err(io::Error::other("cannot attach the file descriptor"));
    }
    sendmsg(
        channel,
        &[IoSlice::new(&[0])],
        &mut control,
        SendFlags::NOSIGNAL,
    )?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_servers_of_volumes_are_permitted() {
        let volumes = ["dir:/srv", "nfs://nas/a", "nfs://[fd00::1]/b"];
        for (request, expected) in [
            ("nas:2049\n", true),
            ("nas:635\n", true),
            ("fd00::1:2049\n", true),
            ("other:2049\n", false),
            ("nas:514\n", false),
            ("nas:2049", false),
            ("nas\n", false),
        ] {
            assert_eq!(
                permitted(request, volumes.into_iter()).is_some(),
                expected,
                "{request}"
            );
        }
    }

    #[test]
    fn one_monitor_cannot_occupy_the_ports_of_another() {
        let [one, other] = ["vms/1-t1/ctl", "vms/2-t2/ctl"].map(|path| share_of(path.as_ref()));
        assert!(other.iter().filter(|port| !one.contains(port)).count() > 90);
    }
}
