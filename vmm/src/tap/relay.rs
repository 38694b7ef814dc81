//! Stands in for a tap on the NAT network of a local cluster.
//!
//! ```text
//!  QEMU ◄─ socket pair ─► monitor: drops frames while the link is down ◄─ Unix socket ─► vmm --serve-nat
//! ```
//! QEMU never gets the outer socket, so no frame passes without a run permit. Each frame follows its length in four bytes.

use std::io::{self, Write};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use cluster_model::replicated::limits::parse_mac;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

/// The largest frame that QEMU sends (NET_BUFSIZE).
const FRAME_BYTES_MAX: usize = 4_096 + 65_536;
/// A limited link may catch up on this much unused time, so that a late timer costs no throughput.
const BURST: Duration = Duration::from_millis(20);

/// The link between QEMU and the NAT network.
#[derive(Debug)]
pub(super) struct Relay {
    /// The connections to QEMU and to the network.
    pub sockets: [UnixStream; 2],
    link: Arc<LinkState>,
    task: Option<AbortOnDropHandle<()>>,
}

#[derive(Debug, Default)]
struct LinkState {
    is_up: AtomicBool,
    /// 0 means unlimited.
    rate_bytes_s: AtomicU64,
    /// The bytes of the frames that were forwarded to the guest.
    received: AtomicU64,
    /// The bytes of the frames that were forwarded from the guest.
    sent: AtomicU64,
}

/// Connects to the NAT network as the NIC `mac`.
pub(super) fn connect(switch: &Path, mac: &str) -> io::Result<UnixStream> {
    let mut switch = UnixStream::connect(switch)?;
    switch.write_all(&parse_mac(mac).ok_or(io::ErrorKind::InvalidInput)?)?;
    Ok(switch)
}

/// Reads one frame, and returns it with its length prefix.
pub(crate) async fn read_frame(from: &mut (impl AsyncRead + Unpin)) -> io::Result<Vec<u8>> {
    let length = from.read_u32().await?;
    if length as usize > FRAME_BYTES_MAX {
        return Err(io::ErrorKind::InvalidData.into());
    }
    let mut frame = length.to_be_bytes().to_vec();
    frame.resize(4 + length as usize, 0);
    from.read_exact(&mut frame[4..]).await?;
    Ok(frame)
}

impl Relay {
    /// Creates a relay whose link is down.
    pub fn new(qemu: UnixStream, switch: UnixStream) -> Relay {
        Relay {
            sockets: [qemu, switch],
            link: Arc::default(),
            task: None,
        }
    }

    /// Forwards frames on the current runtime until the relay is dropped.
    pub fn start(&mut self) -> io::Result<()> {
        let register = |socket: &UnixStream| -> io::Result<tokio::net::UnixStream> {
            socket.set_nonblocking(true)?;
            tokio::net::UnixStream::from_std(socket.try_clone()?)
        };
        let (mut qemu, mut switch) = (register(&self.sockets[0])?, register(&self.sockets[1])?);
        let link = self.link.clone();
        self.task = Some(AbortOnDropHandle::new(host_util::spawn(async move {
            let ((from_qemu, to_qemu), (from_switch, to_switch)) = (qemu.split(), switch.split());
            let sent = link.forward(from_qemu, to_switch, &link.sent);
            let received = link.forward(from_switch, to_qemu, &link.received);
            if let Err(error) = tokio::try_join!(sent, received) {
                tracing::info!(%error, "a connection to the NAT network has ended");
            }
        })));
        Ok(())
    }

    pub fn set_link(&self, up: bool) {
        self.link.is_up.store(up, Ordering::SeqCst);
    }

    pub(crate) fn set_rate(&self, rate_bytes_s: Option<u64>) {
        (self.link.rate_bytes_s).store(rate_bytes_s.unwrap_or(0), Ordering::SeqCst);
    }

    /// The bytes that the guest has received and sent.
    pub(crate) fn traffic(&self) -> (u64, u64) {
        let received = self.link.received.load(Ordering::Relaxed);
        (received, self.link.sent.load(Ordering::Relaxed))
    }
}

impl LinkState {
    async fn forward(
        &self,
        from: impl AsyncRead + Unpin,
        mut to: impl AsyncWrite + Unpin,
        forwarded: &AtomicU64,
    ) -> io::Result<()> {
        let (mut from, mut due) = (BufReader::new(from), Instant::now());
        loop {
            let frame = read_frame(&mut from).await?;
            let rate = self.rate_bytes_s.load(Ordering::SeqCst);
            if let Some(nanos) = (frame.len() as u64 * 1_000_000_000).checked_div(rate) {
                let now = Instant::now();
                due = due.max(now - BURST) + Duration::from_nanos(nanos);
                if due > now {
                    tokio::time::sleep_until(due).await;
                }
            }
            if self.is_up.load(Ordering::SeqCst) {
                forwarded.fetch_add(frame.len() as u64 - 4, Ordering::Relaxed);
                to.write_all(&frame).await?;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn frames_pass_only_while_the_link_is_up() {
        let (link, frame) = (LinkState::default(), [0_u8, 0, 0, 2, 7, 7]);
        for (is_up, expected) in [(false, &[][..]), (true, &frame[..])] {
            link.is_up.store(is_up, Ordering::SeqCst);
            let mut passed = Vec::<u8>::new();
            let forwarding = link.forward(&frame[..], &mut passed, &link.sent);
            let ended = forwarding.await.unwrap_err();
            assert_eq!(ended.kind(), io::ErrorKind::UnexpectedEof);
            assert_eq!(passed, expected);
        }
        assert_eq!(link.sent.load(Ordering::Relaxed), 2);
    }

    #[tokio::test]
    async fn traffic_is_counted_as_the_guest_sees_it() -> io::Result<()> {
        let (mut guest, qemu) = tokio::net::UnixStream::pair()?;
        let (mut network, switch) = tokio::net::UnixStream::pair()?;
        let mut relay = Relay::new(qemu.into_std()?, switch.into_std()?);
        relay.set_link(true);
        relay.start()?;
        network.write_all(&[0, 0, 0, 3, 7, 7, 7]).await?;
        guest.write_all(&[0, 0, 0, 1, 7]).await?;
        read_frame(&mut guest).await?;
        read_frame(&mut network).await?;
        assert_eq!(relay.traffic(), (3, 1));
        Ok(())
    }
}
