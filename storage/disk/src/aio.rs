//! Reads and writes a device with Linux AIO, so that a request in flight needs no thread.
//!
//! One thread makes the system calls of a queue, because `io_submit` blocks while the device's own queue is full. The file
//! should use direct I/O: through the page cache, the kernel runs one request at a time.

#[allow(unsafe_code, reason = "the system calls of Linux AIO")]
mod context;

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, Read, Write};
use std::ops::DerefMut;
use std::os::fd::AsFd;
use std::sync::{Arc, Mutex};

use host_util::lock::MutexExt;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};

pub use self::context::Direction;
use self::context::{Context, Request};

/// The limit on one disk's requests in flight: the size of a virtio queue.
pub(crate) const DISK_DEPTH: usize = 256;
/// A request counts against the depth once for each of these. Heartbeats wait in the device behind all data in flight.
const UNIT_BYTES: usize = 64 << 10;

/// The requests for one file, with buffers of type `B`. Its thread ends when it is dropped and all requests have ended.
pub struct Queue<B> {
    file: Arc<dyn AsFd + Send + Sync>,
    inbox: Arc<Inbox<B>>,
    depth: usize,
    room: Arc<Semaphore>,
}

/// One request's share of a queue's depth.
pub struct Reservation {
    _room: OwnedSemaphorePermit,
}

struct Inbox<B> {
    /// The new requests, and whether the queue has been dropped.
    state: Mutex<(Vec<Request<B>>, bool)>,
    /// An eventfd, which callers and the kernel signal.
    event: File,
}

impl<B: DerefMut<Target = [u8]> + Send + 'static> Queue<B> {
    /// Starts a queue with up to `depth` requests in the kernel, which count against the host's `fs.aio-max-nr`. If the
    /// kernel refuses that, this logs the reason, and the caller must use threads.
    pub fn start(file: Arc<dyn AsFd + Send + Sync>, depth: usize) -> Option<Queue<B>> {
        let started = Context::<B>::new(depth).and_then(|context| {
            let inbox = Arc::new(Inbox {
                state: Mutex::new((Vec::new(), false)),
                event: context::eventfd()?,
            });
            let served = inbox.clone();
            let thread = std::thread::Builder::new().name("aio".into());
            thread.spawn(move || serve(context, &served))?;
            let room = Arc::new(Semaphore::new(depth));
            Ok(Queue {
                file,
                inbox,
                depth,
                room,
            })
        });
        if let Err(error) = &started {
            tracing::warn!(%error, "cannot use Linux AIO, so disk I/O is slower; compare the sysctls fs.aio-nr and fs.aio-max-nr");
        }
        started.ok()
    }

    /// Waits for room, and then reads or writes the whole buffer.
    pub async fn transfer<G: Send + 'static>(
        &self,
        direction: Direction,
        buffer: B,
        offset: u64,
        guard: G,
    ) -> io::Result<B> {
        let length = buffer.len();
        let reservation = self.reserve(length).await;
        self.submit(reservation, direction, buffer, offset, guard)
            .await
    }

    /// Waits for room. A caller that gives up leaves nothing behind, so retries cannot accumulate on a stalled device.
    pub async fn reserve(&self, length: usize) -> Reservation {
        let units = length.div_ceil(UNIT_BYTES).clamp(1, self.depth);
        let room = self.room.clone().acquire_many_owned(units as u32).await;
        Reservation {
            _room: room.expect("the semaphore is never closed"),
        }
    }

    /// Reads or writes the whole buffer. The request continues if the caller gives up, and keeps `guard` until it ends.
    pub async fn submit<G: Send + 'static>(
        &self,
        reservation: Reservation,
        direction: Direction,
        buffer: B,
        offset: u64,
        guard: G,
    ) -> io::Result<B> {
        let (sender, result) = oneshot::channel();
        self.inbox.push(Request {
            file: self.file.clone(),
            direction,
            buffer,
            offset,
            done_bytes: 0,
            on_end: Box::new(move |ended: io::Result<B>| {
                drop((guard, reservation));
                let _ = sender.send(ended);
            }),
        });
        result.await.map_err(io::Error::other)?
    }
}

impl<B> Drop for Queue<B> {
    fn drop(&mut self) {
        self.inbox.state.locked().1 = true;
        self.inbox.signal();
    }
}

impl<B> std::fmt::Debug for Queue<B> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Queue").field(&self.file.as_fd()).finish()
    }
}

impl<B> Inbox<B> {
    fn push(&self, request: Request<B>) {
        let is_first = {
            let mut state = self.state.locked();
            state.0.push(request);
            state.0.len() == 1
        };
        if is_first {
            self.signal();
        }
    }

    fn signal(&self) {
        let signaled = (&self.event).write_all(&1u64.to_ne_bytes());
        signaled.expect("an eventfd accepts a count");
    }
}

fn serve<B: DerefMut<Target = [u8]>>(mut context: Context<B>, inbox: &Inbox<B>) {
    let mut waiting = VecDeque::new();
    loop {
        let signaled = (&inbox.event).read_exact(&mut [0; 8]);
        signaled.expect("an eventfd returns its count");
        context.reap(&mut waiting);
        let is_dropped = {
            let mut state = inbox.state.locked();
            waiting.extend(state.0.drain(..));
            state.1
        };
        context.submit(&mut waiting, &inbox.event);
        if is_dropped && context.is_idle() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::FileExt;

    use futures::FutureExt;
    use futures::future::try_join_all;

    use super::*;

    fn start(file: &File) -> Queue<Vec<u8>> {
        Queue::start(Arc::new(file.try_clone().unwrap()), 4).unwrap()
    }

    #[tokio::test]
    async fn requests_beyond_the_depth_wait_and_a_short_read_fails() {
        let queue = start(&tempfile::tempfile().unwrap());
        let write = |at: u8| queue.transfer(Direction::Write, vec![at], at.into(), ());
        try_join_all((0..100).map(write)).await.unwrap();
        let read = |offset: u64| queue.transfer(Direction::Read, vec![0; 100], offset, ());
        assert_eq!(
            read(1).await.unwrap_err().kind(),
            io::ErrorKind::UnexpectedEof
        );
        // The kernel refuses these at submission, which must free their slots.
        for _ in 0..5 {
            read(u64::MAX).await.unwrap_err();
        }
        assert_eq!(read(0).await.unwrap(), Vec::from_iter(0..100u8));
    }

    #[tokio::test]
    async fn a_full_queue_does_not_keep_an_abandoned_request() {
        let queue = start(&tempfile::tempfile().unwrap());
        let large = queue.reserve(5 * UNIT_BYTES).await;
        let write = queue.transfer(Direction::Write, vec![7], 0, ());
        assert!(write.now_or_never().is_none());
        drop(large);
        let read = queue.transfer(Direction::Read, vec![0], 0, ()).await;
        assert_eq!(read.unwrap_err().kind(), io::ErrorKind::UnexpectedEof);
    }

    #[tokio::test]
    async fn an_abandoned_write_keeps_its_guard_until_it_has_landed() {
        let file = tempfile::tempfile().unwrap();
        let (guard, dropped) = oneshot::channel::<()>();
        let _ = start(&file)
            .transfer(Direction::Write, vec![7], 0, guard)
            .now_or_never();
        dropped.await.unwrap_err();
        let mut byte = [0];
        file.read_exact_at(&mut byte, 0).unwrap();
        assert_eq!(byte, [7]);
    }
}
