//! Runs each of a migration's connections (*channels*) on its own thread.
//!
//! The tasks that read, compress, encrypt and write a chunk share that thread, and its runtime watches their sockets.
//! A chunk therefore stays in one CPU's cache, and no step has to wake another thread. The threads never block or touch
//! guest memory. They last until the process exits, because a hypervisor's socket can outlive its migration.

use std::any::Any;
use std::cell::Cell;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Mutex;
use std::task::{Context, Poll, Waker};

use host_util::lock::MutexExt;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpStream, UnixStream};
use tokio::runtime::{Builder, Handle};

use crate::net::{BoxStream, Stream};
use crate::options::CHANNELS_MAX;

/// A busy thread checks its other sockets after this many steps, so that acknowledgements wait for a few chunks at most.
const STEPS_PER_POLL: u32 = 8;

static THREADS: Mutex<[Option<Handle>; CHANNELS_MAX as usize]> =
    Mutex::new([const { None }; CHANNELS_MAX as usize]);

thread_local! {
    static IS_RELAY: Cell<bool> = const { Cell::new(false) };
}

/// Returns the runtime of a channel's thread, or the current runtime if the thread cannot be started.
pub fn thread(channel: u16) -> Handle {
    let slot = &mut THREADS.locked()[usize::from(channel % CHANNELS_MAX)];
    if slot.is_none() {
        let warn = |error: &io::Error| tracing::warn!(%error, "cannot start a migration thread");
        *slot = start(channel).inspect_err(warn).ok();
    }
    slot.clone().unwrap_or_else(Handle::current)
}

fn start(channel: u16) -> io::Result<Handle> {
    // The thread owns its runtime from the start, because dropping one in an asynchronous context panics.
    let (started, handle) = std::sync::mpsc::channel();
    let run = move || {
        IS_RELAY.set(true);
        let mut builder = Builder::new_current_thread();
        match builder.enable_all().event_interval(STEPS_PER_POLL).build() {
            Ok(runtime) => {
                let _ = started.send(Ok(runtime.handle().clone()));
                runtime.block_on(std::future::pending::<()>());
            }
            Err(error) => drop(started.send(Err(error))),
        }
    };
    let name = format!("relay-{channel}");
    std::thread::Builder::new().name(name).spawn(run)?;
    handle.recv().map_err(io::Error::other)?
}

/// Returns the channel whose thread handles a lane. The main lane, which is nearly idle if there are others, shares
/// channel 0.
pub(crate) fn channel_of(lane: u16) -> u16 {
    lane.saturating_sub(1)
}

/// Makes a TCP or Unix socket follow the migration thread that uses it. Other streams are returned unchanged.
pub fn relayed(stream: BoxStream) -> BoxStream {
    let kind = match downcast::<TcpStream>(stream) {
        Ok(tcp) => Kind::Tcp(*tcp),
        Err(stream) => match downcast::<UnixStream>(stream) {
            Ok(unix) => Kind::Unix(*unix),
            Err(other) => return other,
        },
    };
    Box::new(Socket {
        kind: Some(kind),
        has_moved: false,
        waiting: [None, None],
    })
}

/// Returns the stream's concrete type, or the stream itself.
pub fn downcast<T: Stream>(stream: BoxStream) -> Result<Box<T>, BoxStream> {
    if !(&*stream as &dyn Any).is::<T>() {
        return Err(stream);
    }
    let stream: Box<dyn Any> = stream;
    Ok(stream.downcast().expect("the type was checked"))
}

/// Returns the TCP socket of a stream from [`relayed`].
pub fn tcp(stream: &dyn Stream) -> Option<&TcpStream> {
    (stream as &dyn Any).downcast_ref::<Socket>()?.tcp()
}

enum Kind {
    Tcp(TcpStream),
    Unix(UnixStream),
}

#[derive(Clone, Copy)]
pub enum Direction {
    Read,
    Write,
}

/// A socket that moves to the runtime of the first channel thread that uses it.
pub struct Socket {
    /// `None` if the move has failed.
    kind: Option<Kind>,
    has_moved: bool,
    /// The tasks that may wait on the former runtime, for each direction.
    waiting: [Option<Waker>; 2],
}

impl Socket {
    pub fn tcp(&self) -> Option<&TcpStream> {
        match &self.kind {
            Some(Kind::Tcp(tcp)) => Some(tcp),
            _ => None,
        }
    }

    /// Moves the socket to the current thread if necessary. Call it before each poll.
    pub fn follow(&mut self, direction: Direction, context: &Context<'_>) -> io::Result<()> {
        if self.has_moved {
            return Ok(());
        }
        if !IS_RELAY.get() {
            self.waiting[direction as usize] = Some(context.waker().clone());
            return Ok(());
        }
        self.has_moved = true;
        let waiting = std::mem::take(&mut self.waiting);
        waiting.into_iter().flatten().for_each(Waker::wake);
        self.kind = match self.kind.take() {
            Some(Kind::Tcp(tcp)) => Some(Kind::Tcp(TcpStream::from_std(tcp.into_std()?)?)),
            Some(Kind::Unix(unix)) => Some(Kind::Unix(UnixStream::from_std(unix.into_std()?)?)),
            None => None,
        };
        Ok(())
    }

    fn stream(
        &mut self,
        direction: Direction,
        context: &Context<'_>,
    ) -> io::Result<Pin<&mut dyn Stream>> {
        self.follow(direction, context)?;
        match &mut self.kind {
            Some(Kind::Tcp(tcp)) => Ok(Pin::new(tcp)),
            Some(Kind::Unix(unix)) => Ok(Pin::new(unix)),
            None => Err(io::ErrorKind::NotConnected.into()),
        }
    }
}

impl AsyncRead for Socket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        (self.stream(Direction::Read, context)?).poll_read(context, buffer)
    }
}

impl AsyncWrite for Socket {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        (self.stream(Direction::Write, context)?).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        (self.stream(Direction::Write, context)?).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        (self.stream(Direction::Write, context)?).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};

    use futures::FutureExt;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    fn pair() -> (BoxStream, std::os::unix::net::UnixStream) {
        let (near, far) = std::os::unix::net::UnixStream::pair().unwrap();
        near.set_nonblocking(true).unwrap();
        (relayed(Box::new(UnixStream::from_std(near).unwrap())), far)
    }

    #[tokio::test]
    async fn channel_thread_needs_no_other_runtime() {
        let (mut near, mut far) = pair();
        thread(1).spawn(async move {
            let byte = near.read_u8().await.unwrap();
            near.write_u8(byte + 1).await.unwrap();
        });
        // The runtime that created the socket is blocked from here on.
        let mut answer = [0];
        far.write_all(&[6]).unwrap();
        far.read_exact(&mut answer).unwrap();
        assert_eq!(answer, [7]);
    }

    #[tokio::test]
    async fn reader_on_the_former_runtime_survives_the_move() {
        let (near, mut far) = pair();
        let (mut reader, mut writer) = tokio::io::split(near);
        let (waits, is_waiting) = tokio::sync::oneshot::channel();
        let reading = tokio::spawn(async move {
            assert!(reader.read_u8().now_or_never().is_none());
            waits.send(()).unwrap();
            reader.read_u8().await
        });
        is_waiting.await.unwrap();
        let writing = thread(2).spawn(async move { writer.write_u8(1).await });
        writing.await.unwrap().unwrap();
        far.write_all(&[9]).unwrap();
        assert_eq!(reading.await.unwrap().unwrap(), 9);
    }
}
