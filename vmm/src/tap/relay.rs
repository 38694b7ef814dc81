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
        self.task = Some(AbortOnDropHandle::new(tokio::spawn(async move {
            let ((from_qemu, to_qemu), (from_switch, to_switch)) = (qemu.split(), switch.split());
            let sent = link.forward(from_qemu, to_switch);
            if let Err(error) = tokio::try_join!(sent, link.forward(from_switch, to_qemu)) {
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
}

impl LinkState {
    async fn forward(
        &self,
        from: impl AsyncRead + Unpin,
        mut to: impl AsyncWrite + Unpin,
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
            let ended = link.forward(&frame[..], &mut passed).await.unwrap_err();
            assert_eq!(ended.kind(), io::ErrorKind::UnexpectedEof);
            assert_eq!(passed, expected);
        }
    }
}
