//! The process that holds the watchdog device while it is armed: `clusterd hold-watchdog`.
//!
//! The kernel restarts the timer whenever the device is opened or closed. If the daemon held it, every crash would postpone the
//! reset, possibly until after another node has taken over the VMs. The holder outlives the daemon and feeds the device only
//! for a limited time after the daemon's last successful safety check.
//!
//! ```text
//!  last safety check             last keepalive    reset    reset at the latest, if the holder is killed
//!        |------------ 40 s -----------|--- 10 s ---|--- 10 s ---|
//! ```
//! On a device whose shortest timeout exceeds 30 s, killing the holder can delay the reset until after the failover.
//!
//! Each connection carries one JSON request and one reply. A holder may be older than its daemon, so requests must not change.

use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use cluster_model::ownership::watchdog::{FRESH_MS, WATCHDOG_MS_MAX, WATCHDOG_MS_MIN, grace_ms};
use nix::sys::mman::{MlockAllFlags, mlockall};
use nix::sys::signal::{SigSet, Signal};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;
use tokio::time::timeout;
use tokio_stream::StreamExt;

use crate::base::watchdog_device::Device;

/// The holder waits this long for a connection, or for its request, before it feeds the device again.
const TICK: Duration = Duration::from_secs(1);
/// The daemon waits this long for a reply.
const REPLY_TIMEOUT: Duration = Duration::from_secs(3);
/// Requests and replies are one short line.
const MESSAGE_BYTES_MAX: u64 = 4_096;

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Request {
    /// Arm and feed the device: at this time (CLOCK_BOOTTIME) no VM could write without a lease.
    Feed { safe_at_ns: u64 },
    /// Stop the timer and exit.
    Disarm,
    /// Leave the remaining time on the device's own timer and exit, if the device supports that. After a planned stop any
    /// version of the daemon can then open the device.
    Release,
}

/// Starts a holder. Fails if one is running.
pub(super) fn start(socket: &Path, device: &Path) -> io::Result<()> {
    let listener = proto::unix::bind(socket)?;
    // This path stays valid when an upgrade replaces the program.
    tokio::process::Command::new("/proc/self/exe")
        .arg0("clusterd")
        .arg("hold-watchdog")
        .args([device, socket])
        .stdin(OwnedFd::from(listener))
        .stdout(Stdio::null())
        .process_group(0)
        .spawn()
        .map(drop)
}

/// Sends a request. Returns `false` if no holder is running.
pub(super) async fn call(socket: &Path, request: Request) -> io::Result<bool> {
    use io::ErrorKind::{ConnectionRefused, NotFound};
    let exchange = async {
        let mut stream = match UnixStream::connect(socket).await {
            Err(error) if matches!(error.kind(), NotFound | ConnectionRefused) => return Ok(false),
            connected => connected?,
        };
        send(&mut stream, &request).await?;
        let failure: Option<String> = receive(&mut stream).await?;
        failure.map_or(Ok(true), |why| Err(io::Error::other(why)))
    };
    timeout(REPLY_TIMEOUT, exchange).await?
}

/// Runs the holder on the listening socket that is its standard input, until it no longer holds the device.
///
/// # Errors
/// If standard input is not a socket.
pub fn run(device: &Path) -> io::Result<()> {
    // If this process exits or waits for swap, a healthy host may be reset.
    SigSet::from_iter([Signal::SIGTERM, Signal::SIGINT, Signal::SIGHUP]).thread_block()?;
    let _ = mlockall(MlockAllFlags::from_bits_retain(
        libc::MCL_CURRENT | libc::MCL_ONFAULT,
    ));
    let _ = std::fs::write("/proc/self/oom_score_adj", "-1000");
    let _ = std::fs::write("/proc/self/comm", "baton-watchdog");
    let listener =
        std::os::unix::net::UnixListener::from(io::stdin().as_fd().try_clone_to_owned()?);
    listener.local_addr()?;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    runtime.block_on(async {
        let mut connections = proto::unix::accept_on(listener)?;
        let mut holder = Holder {
            path: device,
            device: None,
            timeout_ms: WATCHDOG_MS_MAX,
            safe_at_ns: 0,
        };
        loop {
            if let Ok(Some(Ok(stream))) = timeout(TICK, connections.next()).await {
                // The daemon may hang or die in the middle of a request.
                let _ = timeout(TICK, holder.serve(stream)).await;
            }
            if holder.device.is_none() {
                return Ok(());
            }
            // The reply to the next request reports a lasting failure.
            let _ = holder.tick(host_util::clock::boottime_ns());
        }
    })
}

struct Holder<'p> {
    path: &'p Path,
    device: Option<Device>,
    timeout_ms: u32,
    safe_at_ns: u64,
}

impl Holder<'_> {
    async fn serve(&mut self, mut stream: UnixStream) -> io::Result<()> {
        let request = receive(&mut stream).await?;
        let result = self.handle(request, host_util::clock::boottime_ns());
        send(&mut stream, &result.err().map(|error| error.to_string())).await
    }

    fn handle(&mut self, request: Request, now_ns: u64) -> io::Result<()> {
        match request {
            Request::Feed { safe_at_ns } => {
                self.safe_at_ns = safe_at_ns;
                self.feed(now_ns)
            }
            Request::Disarm => self
                .device
                .take()
                .map_or_else(|| Device::open(self.path), Ok)?
                .disarm(),
            Request::Release => self.release(now_ns),
        }
    }

    fn age_ms(&self, now_ns: u64) -> u32 {
        u32::try_from(now_ns.saturating_sub(self.safe_at_ns) / 1_000_000).unwrap_or(u32::MAX)
    }

    fn feed(&mut self, now_ns: u64) -> io::Result<()> {
        if self.age_ms(now_ns) > grace_ms(self.timeout_ms).max(FRESH_MS) {
            return Err(io::Error::other("the safety check took too long"));
        }
        if self.device.is_none() {
            let device = Device::open(self.path)?;
            self.timeout_ms = device.configure()?;
            self.device = Some(device);
        }
        self.device.as_mut().map_or(Ok(()), Device::feed)
    }

    fn tick(&mut self, now_ns: u64) -> io::Result<()> {
        if self.age_ms(now_ns) < grace_ms(self.timeout_ms) {
            self.feed(now_ns)
        } else {
            Ok(())
        }
    }

    fn release(&mut self, now_ns: u64) -> io::Result<()> {
        let left_ms = WATCHDOG_MS_MAX.saturating_sub(self.age_ms(now_ns));
        let has_time = left_ms > self.timeout_ms.max(WATCHDOG_MS_MIN);
        let Some(device) = self.device.as_ref().filter(|_| has_time) else {
            return Ok(());
        };
        match device.request_timeout(left_ms) {
            Ok(actual_ms) if (WATCHDOG_MS_MIN..=left_ms).contains(&actual_ms) => self.device = None,
            _ => self.timeout_ms = device.configure()?,
        }
        Ok(())
    }
}

async fn send(stream: &mut UnixStream, message: &impl Serialize) -> io::Result<()> {
    stream.write_all(&serde_json::to_vec(message)?).await?;
    stream.shutdown().await
}

async fn receive<T: DeserializeOwned>(stream: &mut UnixStream) -> io::Result<T> {
    let mut message = Vec::new();
    stream
        .take(MESSAGE_BYTES_MAX)
        .read_to_end(&mut message)
        .await?;
    Ok(serde_json::from_slice(&message)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: u64 = 1_000_000_000;

    #[test]
    fn feeding_ends_at_the_safety_deadline() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let written = || std::fs::read(&file).unwrap();
        let mut holder = Holder {
            path: file.path(),
            device: Some(Device::open(file.path()).unwrap()),
            timeout_ms: 10_000,
            safe_at_ns: 0,
        };
        let feed = |second| Request::Feed {
            safe_at_ns: second * SECOND,
        };
        holder.handle(feed(100), 100 * SECOND).unwrap();
        for second in 101..145 {
            holder.tick(second * SECOND).unwrap();
        }
        assert_eq!(written().len(), 40);
        // Neither a delayed request nor a planned stop postpones the reset.
        holder.handle(feed(101), 145 * SECOND).unwrap_err();
        holder.handle(Request::Release, 145 * SECOND).unwrap();
        assert!(holder.device.is_some());
        assert_eq!(written().len(), 40);
        holder.handle(feed(146), 146 * SECOND).unwrap();
        holder.handle(Request::Disarm, 147 * SECOND).unwrap();
        assert_eq!(&written()[40..], b"\nV");
    }
}
