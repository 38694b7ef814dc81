//! A byte stream over a queue pair, with TCP's end-of-stream behavior.
//!
//! The original connection stays open and carries one more message, the final message count, before it closes. A peer's death is
//! therefore noticed at once, and a clean end can be distinguished from a truncated stream.
//!
//! A migration's TLS session runs over this stream. A *queue pair* is the RDMA equivalent of a socket. Each message
//! needs a *credit*, which guarantees a receive buffer at the peer. The original connection is called the *control*
//! connection.

use std::collections::VecDeque;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker, ready};
use std::time::Duration;

use futures::task::AtomicWaker;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::credits::Credits;
use crate::path::Path;
use crate::queue::Queue;
use crate::verbs::WorkCompletion;

/// The time for which a dropped stream keeps delivering written data, as a socket does.
const LINGER_MAX: Duration = Duration::from_secs(2);
/// The size of the final message count.
const TOTAL_BYTES: usize = 8;

/// A two-way byte stream over RDMA. `S` is the control connection.
#[derive(Debug)]
pub struct RdmaStream<S: AsyncRead + AsyncWrite + Unpin + Send + 'static> {
    /// `None` only during `drop`.
    end: Option<Box<Endpoint<S>>>,
}

impl<S: AsyncRead + AsyncWrite + Unpin + Send + 'static> RdmaStream<S> {
    /// Creates a stream on a path that was negotiated over `control`. `control_bytes` is input that was already
    /// buffered from that connection.
    ///
    /// # Errors
    /// If that input is longer than the final message count.
    pub fn new(path: Path, control: S, control_bytes: &[u8]) -> io::Result<RdmaStream<S>> {
        let wakers = Arc::<Wakers>::default();
        let mut end = Endpoint {
            credits: Credits::new(path.receives, path.peer.receives),
            queue: path.queue,
            message_bytes: path.message_bytes,
            done: Vec::new(),
            messages: VecDeque::new(),
            sent: 0,
            arrived: 0,
            failure: None,
            control,
            control_bytes: Vec::new(),
            peer: Peer::Open,
            close_progress: CloseProgress::Nothing,
            waker: Waker::from(Arc::clone(&wakers)),
            wakers,
        };
        end.buffer_control(control_bytes)?;
        Ok(RdmaStream {
            end: Some(Box::new(end)),
        })
    }

    fn end(&mut self) -> io::Result<&mut Endpoint<S>> {
        self.end.as_deref_mut().ok_or_else(disconnected)
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin + Send + 'static> Drop for RdmaStream<S> {
    fn drop(&mut self) {
        let Some(mut end) = self.end.take() else {
            return;
        };
        if end.failure.is_some() || end.close_progress == CloseProgress::All {
            return;
        }
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            runtime.spawn(async move {
                let closing = std::future::poll_fn(|cx| end.poll_close(cx));
                let _ = tokio::time::timeout(LINGER_MAX, closing).await;
            });
        }
    }
}

/// The unread part of a received message.
#[derive(Debug)]
struct Message {
    buffer: usize,
    from: usize,
    to: usize,
}

/// The peer's state, as seen on the control connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Peer {
    Open,
    /// The peer closed cleanly after this many messages.
    Ended(u64),
    Disconnected,
}

/// The progress of sending the final message count.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CloseProgress {
    Nothing,
    /// The encoded count, and the number of its bytes already written.
    Part([u8; TOTAL_BYTES], usize),
    All,
}

/// The reader and the writer may be separate tasks. Every event wakes both.
#[derive(Debug, Default)]
struct Wakers {
    reader: AtomicWaker,
    writer: AtomicWaker,
}

impl Wake for Wakers {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.reader.wake();
        self.writer.wake();
    }
}

#[derive(Debug)]
struct Endpoint<S> {
    queue: Queue,
    credits: Credits,
    message_bytes: usize,
    /// Reused to avoid allocations.
    done: Vec<WorkCompletion>,
    /// Bounded by the number of receive buffers.
    messages: VecDeque<Message>,
    /// The number of data messages in each direction.
    sent: u64,
    arrived: u64,
    failure: Option<(io::ErrorKind, String)>,
    control: S,
    control_bytes: Vec<u8>,
    peer: Peer,
    close_progress: CloseProgress,
    waker: Waker,
    wakers: Arc<Wakers>,
}

fn disconnected() -> io::Error {
    io::Error::new(io::ErrorKind::ConnectionReset, "the peer has disconnected")
}

fn invalid_data(why: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, why)
}

impl<S: AsyncRead + AsyncWrite + Unpin> Endpoint<S> {
    /// Processes pending events. A failure is permanent.
    fn advance(&mut self) {
        if self.failure.is_none()
            && let Err(error) = self.try_advance()
        {
            self.fail(&error);
        }
    }

    fn fail(&mut self, error: &io::Error) {
        self.failure
            .get_or_insert_with(|| (error.kind(), error.to_string()));
        self.waker.wake_by_ref();
    }

    fn failed(&self) -> Option<io::Error> {
        let (kind, why) = self.failure.as_ref()?;
        Some(io::Error::new(*kind, why.clone()))
    }

    fn try_advance(&mut self) -> io::Result<()> {
        let waker = self.waker.clone();
        let mut cx = Context::from_waker(&waker);
        // Poll this first, so that all messages sent before the peer's close are found below.
        self.poll_control(&mut cx)?;
        let taken = self.queue.take(&mut cx, &mut self.done);
        let mut done = std::mem::take(&mut self.done);
        for one in done.drain(..) {
            if let WorkCompletion::Received {
                buffer,
                bytes,
                immediate,
            } = one
            {
                self.credits
                    .granted(immediate)
                    .map_err(|error| invalid_data(&error.to_string()))?;
                if bytes == 0 {
                    self.repost(buffer)?;
                    continue;
                }
                self.arrived += 1;
                self.messages.push_back(Message {
                    buffer,
                    from: 0,
                    to: bytes,
                });
            }
        }
        self.done = done;
        taken?;
        self.grant()
    }

    /// Reads the control connection until it would block or ends.
    fn poll_control(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        while self.peer == Peer::Open {
            let mut bytes = [0; TOTAL_BYTES + 1];
            let mut buffer = ReadBuf::new(&mut bytes);
            match Pin::new(&mut self.control).poll_read(cx, &mut buffer) {
                Poll::Pending => return Ok(()),
                Poll::Ready(Err(_)) => self.peer = Peer::Disconnected,
                Poll::Ready(Ok(())) if buffer.filled().is_empty() => {
                    self.peer = match <[u8; TOTAL_BYTES]>::try_from(&self.control_bytes[..]) {
                        Ok(total) => Peer::Ended(u64::from_le_bytes(total)),
                        Err(_) => Peer::Disconnected,
                    };
                }
                Poll::Ready(Ok(())) => self.buffer_control(buffer.filled())?,
            }
        }
        Ok(())
    }

    fn buffer_control(&mut self, bytes: &[u8]) -> io::Result<()> {
        if self.control_bytes.len() + bytes.len() > TOTAL_BYTES {
            return Err(invalid_data(
                "the peer sent data over TCP after switching to RDMA",
            ));
        }
        self.control_bytes.extend_from_slice(bytes);
        Ok(())
    }

    /// Posts a buffer that was read.
    fn repost(&mut self, buffer: usize) -> io::Result<()> {
        self.queue.pair.post_receive(buffer)?;
        self.credits.posted();
        Ok(())
    }

    /// Returns credits in an empty message if the peer could otherwise stall.
    fn grant(&mut self) -> io::Result<()> {
        if self.credits.must_grant() && self.queue.pair.send_empty(self.credits.grant())? {
            self.credits.sent();
        }
        Ok(())
    }

    fn poll_read(&mut self, cx: &mut Context<'_>, to: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        self.wakers.reader.register(cx.waker());
        self.advance();
        let before = to.filled().len();
        while to.remaining() > 0
            && let Some(message) = self.messages.front_mut()
        {
            let bytes = &self.queue.pair.received(message.buffer)[message.from..message.to];
            let part = bytes.len().min(to.remaining());
            to.put_slice(&bytes[..part]);
            message.from += part;
            if message.from == message.to {
                let buffer = message.buffer;
                self.messages.pop_front();
                if let Err(error) = self.repost(buffer).and_then(|()| self.grant()) {
                    self.fail(&error);
                }
            }
        }
        if to.filled().len() > before || to.remaining() == 0 {
            return Poll::Ready(Ok(()));
        }
        if let Peer::Ended(total) = self.peer
            && self.arrived >= total
        {
            return Poll::Ready(Ok(()));
        }
        match self.failed() {
            Some(error) => Poll::Ready(Err(error)),
            None if self.peer == Peer::Disconnected => Poll::Ready(Err(disconnected())),
            None => Poll::Pending,
        }
    }

    /// Sends what `fill` writes into a message.
    fn poll_write(
        &mut self,
        cx: &mut Context<'_>,
        fill: impl FnOnce(&mut [u8]) -> usize,
    ) -> Poll<io::Result<usize>> {
        self.wakers.writer.register(cx.waker());
        self.advance();
        if let Some(error) = self.failed() {
            return Poll::Ready(Err(error));
        }
        if self.peer == Peer::Disconnected {
            return Poll::Ready(Err(disconnected()));
        }
        if self.close_progress != CloseProgress::Nothing {
            return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
        }
        if !self.credits.may_send() {
            return Poll::Pending;
        }
        let bytes_max = self.message_bytes;
        let sent = self.queue.pair.send(self.credits.grant(), |buffer| {
            fill(&mut buffer[..bytes_max])
        });
        match sent {
            Ok(Some(bytes)) => {
                self.credits.sent();
                self.sent += 1;
                Poll::Ready(Ok(bytes))
            }
            // No send buffer is free until a message completes.
            Ok(None) => Poll::Pending,
            Err(error) => {
                self.fail(&error);
                Poll::Ready(Err(error))
            }
        }
    }

    /// Closes this direction once the peer has all data, because destroying a queue pair discards unsent messages.
    fn poll_close(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.wakers.writer.register(cx.waker());
        self.advance();
        if self.close_progress == CloseProgress::All {
            return Poll::Ready(Ok(()));
        }
        if let Some(error) = self.failed() {
            return Poll::Ready(Err(error));
        }
        if self.peer == Peer::Disconnected {
            return Poll::Ready(Err(disconnected()));
        }
        if self.close_progress == CloseProgress::Nothing {
            if self.queue.pair.in_flight() > 0 {
                return Poll::Pending;
            }
            self.close_progress = CloseProgress::Part(self.sent.to_le_bytes(), 0);
        }
        while let CloseProgress::Part(total, close_progress) = self.close_progress
            && close_progress < TOTAL_BYTES
        {
            let written =
                ready!(Pin::new(&mut self.control).poll_write(cx, &total[close_progress..]))?;
            if written == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            self.close_progress = CloseProgress::Part(total, close_progress + written);
        }
        ready!(Pin::new(&mut self.control).poll_shutdown(cx))?;
        self.close_progress = CloseProgress::All;
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin + Send + 'static> AsyncRead for RdmaStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        to: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.end()?.poll_read(cx, to)
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin + Send + 'static> AsyncWrite for RdmaStream<S> {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        from: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(from)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        from: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        if from.iter().all(|part| part.is_empty()) {
            return Poll::Ready(Ok(0));
        }
        self.end()?.poll_write(cx, |buffer| {
            let mut written = 0;
            for part in from {
                let bytes = part.len().min(buffer.len() - written);
                buffer[written..written + bytes].copy_from_slice(&part[..bytes]);
                written += bytes;
            }
            written
        })
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    /// Writes are posted immediately, so there is nothing to flush.
    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.end()?.poll_close(cx)
    }
}
