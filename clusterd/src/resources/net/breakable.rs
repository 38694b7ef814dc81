//! A stream that another task can close, for example when its link is cut or its node is removed.

use std::io;
use std::panic::AssertUnwindSafe;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};

/// A stream whose reads and writes fail with `why` once `broken` is set. `W` is data about its peer.
#[derive(Debug)]
pub struct Breakable<S, W = ()> {
    pub(super) stream: S,
    broken: Arc<AtomicBool>,
    why: &'static str,
    whose: W,
    /// The assertion keeps the auto traits with which this type was released.
    interrupts: AssertUnwindSafe<Vec<Pin<Box<WaitForCancellationFutureOwned>>>>,
}

impl<S> Breakable<S> {
    /// Wraps a stream without peer data.
    pub fn new(stream: S, broken: Arc<AtomicBool>, why: &'static str) -> Breakable<S> {
        Breakable::of((), stream, broken, why)
    }
}

impl<S, W> Breakable<S, W> {
    /// Wraps a stream with the peer data `whose`.
    pub fn of(whose: W, stream: S, broken: Arc<AtomicBool>, why: &'static str) -> Breakable<S, W> {
        Breakable {
            stream,
            broken,
            why,
            whose,
            interrupts: AssertUnwindSafe(Vec::new()),
        }
    }

    /// Returns the peer data.
    pub fn whose(&self) -> &W {
        &self.whose
    }

    /// Also fails the stream when any of the tokens is cancelled, even while a read or write is waiting.
    pub(super) fn interrupted_by(mut self, tokens: Vec<CancellationToken>) -> Self {
        let interrupts = tokens.into_iter().map(|it| Box::pin(it.cancelled_owned()));
        self.interrupts.extend(interrupts);
        self
    }

    fn check(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        let mut interrupts = self.interrupts.iter_mut();
        if interrupts.any(|it| it.as_mut().poll(cx).is_ready()) {
            let why = "the connection is moving to another cluster network";
            return Err(io::Error::new(io::ErrorKind::ConnectionAborted, why));
        }
        if self.broken.load(Ordering::Relaxed) {
            Err(io::Error::new(io::ErrorKind::ConnectionReset, self.why))
        } else {
            Ok(())
        }
    }
}

impl<S: AsyncRead + Unpin, W: Unpin> AsyncRead for Breakable<S, W> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.check(cx)?;
        Pin::new(&mut self.stream).poll_read(cx, buffer)
    }
}

impl<S: AsyncWrite + Unpin, W: Unpin> AsyncWrite for Breakable<S, W> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.check(cx)?;
        Pin::new(&mut self.stream).poll_write(cx, buffer)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffers: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.check(cx)?;
        Pin::new(&mut self.stream).poll_write_vectored(cx, buffers)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    #[tokio::test]
    async fn a_broken_stream_neither_reads_nor_writes() {
        let (here, mut there) = tokio::io::duplex(64);
        let broken = Arc::new(AtomicBool::new(false));
        let mut stream = Breakable::new(here, broken.clone(), "broken by the test");
        there.write_all(b"ab").await.unwrap();
        assert_eq!(stream.read_u8().await.unwrap(), b'a');
        stream.write_all(b"c").await.unwrap();
        broken.store(true, Ordering::Relaxed);
        let read = stream.read_u8().await.unwrap_err();
        let written = stream.write_all(b"d").await.unwrap_err();
        assert_eq!(read.to_string(), "broken by the test");
        assert_eq!(written.kind(), io::ErrorKind::ConnectionReset);
        assert_eq!(there.read_u8().await.unwrap(), b'c');
    }

    #[tokio::test]
    async fn waiting_read_is_interrupted() {
        let (here, _there) = tokio::io::duplex(64);
        let ended = CancellationToken::new();
        let mut stream =
            Breakable::new(here, Arc::default(), "").interrupted_by(vec![ended.clone()]);
        let read = tokio::spawn(async move { stream.read_u8().await });
        tokio::task::yield_now().await;
        ended.cancel();
        let error = read.await.unwrap().unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::ConnectionAborted);
    }
}
