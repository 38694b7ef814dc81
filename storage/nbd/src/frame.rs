//! Queues outgoing messages, each a header with an optional payload, and sends many in one write.

use std::io;
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::sync::mpsc;

use crate::wire::Head;

/// Payloads up to this size are copied into one buffer with the headers. Larger ones are sent without a copy.
const GATHERED_BYTES_MAX: usize = 4096;

/// Messages taken from the queue at once.
const BATCH_MAX: usize = 64;

/// An outgoing message.
#[derive(Debug)]
pub(crate) struct Frame<Held = ()> {
    pub(crate) head: Head,
    pub(crate) payload: Bytes,
    /// Permits that are released with the message.
    pub(crate) _held: Held,
}

/// Writes frames until the queue is closed.
///
/// # Errors
/// If the stream breaks, or a write exceeds `timeout`.
pub(crate) async fn write_all<Held>(
    mut queue: mpsc::Receiver<Frame<Held>>,
    stream: &mut (impl AsyncWrite + Unpin),
    timeout: Option<Duration>,
) -> io::Result<()> {
    let mut batch = Vec::with_capacity(BATCH_MAX);
    let mut gathered = BytesMut::new();
    while queue.recv_many(&mut batch, BATCH_MAX).await > 0 {
        for frame in batch.drain(..) {
            gathered.extend_from_slice(frame.head.as_bytes());
            if frame.payload.len() <= GATHERED_BYTES_MAX {
                gathered.extend_from_slice(&frame.payload);
                continue;
            }
            let mut both = Buf::chain(gathered.as_ref(), frame.payload);
            within(timeout, stream.write_all_buf(&mut both)).await?;
            gathered.clear();
        }
        within(timeout, stream.write_all(&gathered)).await?;
        gathered.clear();
        within(timeout, stream.flush()).await?;
    }
    Ok(())
}

/// Awaits `future`, and fails with [`io::ErrorKind::TimedOut`] after `timeout`, if there is one.
pub(crate) async fn within<T, E: From<io::Error>>(
    timeout: impl Into<Option<Duration>>,
    future: impl Future<Output = Result<T, E>>,
) -> Result<T, E> {
    let Some(timeout) = timeout.into() else {
        return future.await;
    };
    let late = |_| {
        let why = format!("the peer did not respond within {timeout:?}");
        io::Error::new(io::ErrorKind::TimedOut, why)
    };
    tokio::time::timeout(timeout, future).await.map_err(late)?
}

/// The limit on memory reserved before a payload arrives, because the peer's length is untrusted.
const RESERVED_BYTES_MAX: usize = 1 << 20;

/// Reads exactly `length` bytes, without zeroing the buffer first.
pub(crate) async fn read_payload(
    reader: &mut (impl AsyncRead + Unpin),
    length: u32,
) -> io::Result<Bytes> {
    let length = length as usize;
    let mut data = BytesMut::with_capacity(length.min(RESERVED_BYTES_MAX));
    while data.len() < length {
        let left = length - data.len();
        if data.len() == data.capacity() {
            // Grow by no more than has already arrived.
            data.reserve(left.min(data.len()));
        }
        let room = left.min(data.capacity() - data.len());
        if reader.read_buf(&mut (&mut data).limit(room)).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
    Ok(data.freeze())
}
