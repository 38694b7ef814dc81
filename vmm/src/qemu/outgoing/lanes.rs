//! The monitor's ends of QEMU's outgoing migration connections (*lanes*), which the migration engine reads.
//!
//! They never fail, even when the destination is gone, because QEMU would then resume the guest without a permit. In
//! post-copy, the *return path* carries the destination's page requests back to QEMU.

use std::convert::Infallible;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use migration_core::BoxStream;
use migration_core::stream::relayed;
use tokio::io::{
    AsyncRead, AsyncReadExt, AsyncWriteExt, DuplexStream, ReadBuf, ReadHalf, WriteHalf,
};
use tokio::net::UnixStream;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

/// `MIG_RP_MSG_SHUT` with the status "success" (migration/migration.c).
const RETURN_PATH_END: [u8; 8] = [0, 1, 0, 4, 0, 0, 0, 0];

const BUFFER_BYTES: usize = 256 << 10;

/// Held until QEMU has closed a connection.
pub type Open = mpsc::Sender<Infallible>;

/// Reads from QEMU. When it is dropped, a task discards the rest.
struct Reader(Option<(ReadHalf<BoxStream>, Open)>);

impl AsyncRead for Reader {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match &mut self.0 {
            Some((socket, _)) => Pin::new(socket).poll_read(context, buffer),
            None => Poll::Ready(Ok(())),
        }
    }
}

impl Drop for Reader {
    fn drop(&mut self) {
        let runtime = tokio::runtime::Handle::try_current().ok();
        if let Some(((mut socket, open), runtime)) = self.0.take().zip(runtime) {
            runtime.spawn(async move {
                let (_open, mut waste) = (open, vec![0; BUFFER_BYTES]);
                while matches!(socket.read(&mut waste).await, Ok(1..)) {}
            });
        }
    }
}

/// A lane that only QEMU writes.
pub fn one_way(socket: UnixStream, open: Open) -> BoxStream {
    let (reader, _) = tokio::io::split(relayed(Box::new(socket)));
    Box::new(tokio::io::join(
        Reader(Some((reader, open))),
        tokio::io::sink(),
    ))
}

/// The main lane of a migration that may use post-copy. QEMU does not finish before its return path has ended, so that
/// is ended here when the lane is dropped, or when `pre_copy` is cancelled.
pub fn with_return_path(socket: UnixStream, open: Open, pre_copy: CancellationToken) -> BoxStream {
    let (reader, mut writer) = tokio::io::split(relayed(Box::new(socket)));
    let (requests, mut messages) = tokio::io::duplex(BUFFER_BYTES);
    host_util::spawn(async move {
        let relay = relay_messages(&mut messages, &mut writer);
        pre_copy.run_until_cancelled(relay).await;
        // This fails only if QEMU has already finished.
        let _ = writer.write_all(&RETURN_PATH_END).await;
    });
    Box::new(tokio::io::join(Reader(Some((reader, open))), requests))
}

/// Passes on whole messages only: a 16-bit type, a 16-bit length and the data.
async fn relay_messages(from: &mut DuplexStream, to: &mut WriteHalf<BoxStream>) -> io::Result<()> {
    loop {
        let mut message = vec![0; 4];
        from.read_exact(&mut message).await?;
        let length = u16::from_be_bytes([message[2], message[3]]);
        message.resize(4 + usize::from(length), 0);
        from.read_exact(&mut message[4..]).await?;
        to.write_all(&message).await?;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn dropped_lane_lets_qemu_finish() {
        let ((near, mut qemu), (open, mut closed)) =
            (UnixStream::pair().unwrap(), mpsc::channel(1));
        let mut lane = with_return_path(near, open, CancellationToken::new());
        let (whole, partial) = ([0, 2, 0, 1, 7], [0, 3, 0, 12, 1]);
        lane.write_all(&[whole, partial].concat()).await.unwrap();
        drop(lane);
        qemu.write_all(&vec![0; 8 << 20]).await.unwrap();
        let mut received = [0; 13];
        qemu.read_exact(&mut received).await.unwrap();
        assert_eq!(received[..], [&whole[..], &RETURN_PATH_END].concat());
        drop(qemu);
        assert!(closed.recv().await.is_none());
    }
}
