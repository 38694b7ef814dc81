//! A byte stream over a queue pair, with TCP's end-of-stream behavior.
//!
//! The original connection stays open and carries one more message, the final message count, before it closes. A peer's death is
//! therefore noticed at once, and a clean end can be distinguished from a truncated stream.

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
use crate::verbs::Done;

/// How long a stream that was dropped goes on until what was written is at the peer, as a socket does.
const LINGER_MAX: Duration = Duration::from_secs(2);
/// The number of messages, as it is said at the end.
const TOTAL_BYTES: usize = 8;

/// A two-way byte stream by RDMA. `S` is the connection beside it.
#[derive(Debug)]
pub struct RdmaStream<S: AsyncRead + AsyncWrite + Unpin + Send + 'static> {
    /// There until it is dropped.
    end: Option<Box<End<S>>>,
}

impl<S: AsyncRead + AsyncWrite + Unpin + Send + 'static> RdmaStream<S> {
    /// Over a path that both sides agreed on through `beside`; `heard` is what had been read from that connection and not used.
    ///
    /// # Errors
    /// When that is more than the peer may say there.
    pub fn new(path: Path, beside: S, heard: &[u8]) -> io::Result<RdmaStream<S>> {
        let wakers = Arc::<Wakers>::default();
        let mut end = End {
            credits: Credits::new(path.receives, path.peer.receives),
            queue: path.queue,
            message_bytes: path.message_bytes,
            done: Vec::new(),
            messages: VecDeque::new(),
            sent: 0,
            arrived: 0,
            failure: None,
            beside,
            heard: Vec::new(),
            peer: Peer::There,
            told: Told::Nothing,
            waker: Waker::from(Arc::clone(&wakers)),
            wakers,
        };
        end.hear(heard)?;
        Ok(RdmaStream {
            end: Some(Box::new(end)),
        })
    }

    fn end(&mut self) -> io::Result<&mut End<S>> {
        self.end.as_deref_mut().ok_or_else(cut)
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin + Send + 'static> Drop for RdmaStream<S> {
    fn drop(&mut self) {
        let Some(mut end) = self.end.take() else {
            return;
        };
        if end.failure.is_some() || end.told == Told::All {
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

/// A message that came, as far as it was not read.
#[derive(Debug)]
struct Message {
    buffer: usize,
    from: usize,
    to: usize,
}

/// What the connection beside says of the peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Peer {
    There,
    /// It will have sent so many messages.
    Ended(u64),
    Cut,
}

/// What the peer was told of our end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Told {
    Nothing,
    /// So many bytes of the total.
    Part([u8; TOTAL_BYTES], usize),
    All,
}

/// Both halves of a stream may be waited for by tasks of their own; whatever happens concerns both.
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
struct End<S> {
    queue: Queue,
    credits: Credits,
    message_bytes: usize,
    /// Kept for its memory.
    done: Vec<Done>,
    /// Of them there are as many as buffers, no more.
    messages: VecDeque<Message>,
    /// Messages with contents, each way.
    sent: u64,
    arrived: u64,
    failure: Option<(io::ErrorKind, String)>,
    beside: S,
    heard: Vec<u8>,
    peer: Peer,
    told: Told,
    waker: Waker,
    wakers: Arc<Wakers>,
}

fn cut() -> io::Error {
    io::Error::new(io::ErrorKind::ConnectionReset, "the peer has disconnected")
}

fn wrong(why: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, why)
}

impl<S: AsyncRead + AsyncWrite + Unpin> End<S> {
    /// Takes what has happened; an error stays.
    fn go_on(&mut self) {
        if self.failure.is_none()
            && let Err(error) = self.try_go_on()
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

    fn try_go_on(&mut self) -> io::Result<()> {
        let waker = self.waker.clone();
        let mut cx = Context::from_waker(&waker);
        // First, so that what the peer had sent before it ended is found below.
        self.listen(&mut cx)?;
        let taken = self.queue.take(&mut cx, &mut self.done);
        let mut done = std::mem::take(&mut self.done);
        for one in done.drain(..) {
            if let Done::Received {
                buffer,
                bytes,
                immediate,
            } = one
            {
                self.credits
                    .granted(immediate)
                    .map_err(|error| wrong(&error.to_string()))?;
                if bytes == 0 {
                    self.give_back(buffer)?;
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

    /// Reads the connection beside until it has nothing to say.
    fn listen(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        while self.peer == Peer::There {
            let mut bytes = [0; TOTAL_BYTES + 1];
            let mut buffer = ReadBuf::new(&mut bytes);
            match Pin::new(&mut self.beside).poll_read(cx, &mut buffer) {
                Poll::Pending => return Ok(()),
                Poll::Ready(Err(_)) => self.peer = Peer::Cut,
                Poll::Ready(Ok(())) if buffer.filled().is_empty() => {
                    self.peer = match <[u8; TOTAL_BYTES]>::try_from(&self.heard[..]) {
                        Ok(total) => Peer::Ended(u64::from_le_bytes(total)),
                        Err(_) => Peer::Cut,
                    };
                }
                Poll::Ready(Ok(())) => self.hear(buffer.filled())?,
            }
        }
        Ok(())
    }

    fn hear(&mut self, bytes: &[u8]) -> io::Result<()> {
        if self.heard.len() + bytes.len() > TOTAL_BYTES {
            return Err(wrong("the peer sent data over TCP after switching to RDMA"));
        }
        self.heard.extend_from_slice(bytes);
        Ok(())
    }

    /// Posts a buffer that was read.
    fn give_back(&mut self, buffer: usize) -> io::Result<()> {
        self.queue.pair.post_receive(buffer)?;
        self.credits.posted();
        Ok(())
    }

    /// Tells the peer of its buffers, where it would wait for them.
    fn grant(&mut self) -> io::Result<()> {
        if self.credits.must_grant() && self.queue.pair.send_empty(self.credits.grant())? {
            self.credits.sent();
        }
        Ok(())
    }

    fn poll_read(&mut self, cx: &mut Context<'_>, to: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        self.wakers.reader.register(cx.waker());
        self.go_on();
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
                if let Err(error) = self.give_back(buffer).and_then(|()| self.grant()) {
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
            None if self.peer == Peer::Cut => Poll::Ready(Err(cut())),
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
        self.go_on();
        if let Some(error) = self.failed() {
            return Poll::Ready(Err(error));
        }
        if self.peer == Peer::Cut {
            return Poll::Ready(Err(cut()));
        }
        if self.told != Told::Nothing {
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
            // Until one of those that are on their way has arrived.
            Ok(None) => Poll::Pending,
            Err(error) => {
                self.fail(&error);
                Poll::Ready(Err(error))
            }
        }
    }

    /// Ends this direction, once everything is in the peer's memory: with a queue pair all that it has not sent is gone.
    fn poll_close(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.wakers.writer.register(cx.waker());
        self.go_on();
        if self.told == Told::All {
            return Poll::Ready(Ok(()));
        }
        if let Some(error) = self.failed() {
            return Poll::Ready(Err(error));
        }
        if self.peer == Peer::Cut {
            return Poll::Ready(Err(cut()));
        }
        if self.told == Told::Nothing {
            if self.queue.pair.in_flight() > 0 {
                return Poll::Pending;
            }
            self.told = Told::Part(self.sent.to_le_bytes(), 0);
        }
        while let Told::Part(total, told) = self.told
            && told < TOTAL_BYTES
        {
            let written = ready!(Pin::new(&mut self.beside).poll_write(cx, &total[told..]))?;
            if written == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            self.told = Told::Part(total, told + written);
        }
        ready!(Pin::new(&mut self.beside).poll_shutdown(cx))?;
        self.told = Told::All;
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

    /// What was written is on its way.
    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.end()?.poll_close(cx)
    }
}
