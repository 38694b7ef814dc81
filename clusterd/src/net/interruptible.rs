//! A stream that fails as soon as its link is given up, even while a read or write is waiting.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};

#[derive(Debug)]
pub(super) struct Interruptible<S> {
    stream: S,
    ended: Vec<Pin<Box<WaitForCancellationFutureOwned>>>,
}

impl<S: Unpin> Interruptible<S> {
    /// Wraps a stream that ends when any of the tokens is cancelled.
    pub(super) fn new(stream: S, ended: Vec<CancellationToken>) -> Interruptible<S> {
        let ended = ended.into_iter().map(|it| Box::pin(it.cancelled_owned()));
        Interruptible {
            stream,
            ended: ended.collect(),
        }
    }

    fn checked(&mut self, cx: &mut Context<'_>) -> io::Result<Pin<&mut S>> {
        if self
            .ended
            .iter_mut()
            .any(|it| it.as_mut().poll(cx).is_ready())
        {
            let why = "the connection is moving to another cluster network";
            return Err(io::Error::new(io::ErrorKind::ConnectionAborted, why));
        }
        Ok(Pin::new(&mut self.stream))
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Interruptible<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.checked(cx)?.poll_read(cx, buffer)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Interruptible<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.checked(cx)?.poll_write(cx, buffer)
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
        self.checked(cx)?.poll_write_vectored(cx, buffers)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncReadExt;

    use super::*;

    #[tokio::test]
    async fn waiting_read_is_interrupted() {
        let (here, _there) = tokio::io::duplex(64);
        let ended = CancellationToken::new();
        let mut stream = Interruptible::new(here, vec![ended.clone()]);
        let read = tokio::spawn(async move { stream.read_u8().await });
        tokio::task::yield_now().await;
        ended.cancel();
        let error = read.await.unwrap().unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::ConnectionAborted);
    }
}
