//! Takes requests from a virtqueue and completes them, in batches. Each batch of completions costs at most one system call.

use std::fs::File;
use std::future::poll_fn;
use std::io::{self, ErrorKind, Write};
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use tokio::net::unix::pipe;
use virtio_queue::{Queue, QueueOwnedT, QueueT};

use super::request::{Completion, Request};
use super::{Backend, ServeError};

/// QEMU's largest ring.
const SIZE_MAX: u16 = 1024;
/// The data in flight at which further requests wait. More would not fit the buffers that the broker shares.
const IN_FLIGHT_BYTES_MAX: usize = 16 << 20;
/// The data to copy in each direction before yielding, so that the storage and the guest work during the next copy.
const TURN_BYTES: usize = 512 << 10;

pub(super) struct Ring {
    pub queue: Queue,
    /// The eventfd that announces completions.
    pub call: Option<File>,
    /// The eventfd that announces requests, while the ring is started. The wrapper for pipes watches only for input.
    kick: Option<pipe::Receiver>,
    may_have_requests: bool,
    in_flight: FuturesUnordered<BoxFuture<'static, Result<Completion, ServeError>>>,
    in_flight_bytes: usize,
}

impl Ring {
    pub fn new() -> Result<Ring, ServeError> {
        Ok(Ring {
            queue: Queue::new(SIZE_MAX)?,
            call: None,
            kick: None,
            may_have_requests: false,
            in_flight: FuturesUnordered::new(),
            in_flight_bytes: 0,
        })
    }

    pub fn start(&mut self, kick: OwnedFd) -> io::Result<()> {
        self.kick = Some(pipe::Receiver::from_owned_fd_unchecked(kick)?);
        self.may_have_requests = true;
        Ok(())
    }

    /// Serves requests until the ring fails. Cancelling this loses nothing.
    pub async fn serve(&mut self, backend: &Arc<Backend>) -> ServeError {
        poll_fn(|cx| match self.turn(cx, backend) {
            Ok(()) => Poll::Pending,
            Err(error) => Poll::Ready(error),
        })
        .await
    }

    /// Takes no more requests, and completes those in flight.
    pub async fn stop(&mut self, backend: &Arc<Backend>) -> Result<(), ServeError> {
        self.kick = None;
        self.may_have_requests = false;
        poll_fn(|cx| match self.turn(cx, backend) {
            Ok(()) if !self.in_flight.is_empty() => Poll::Pending,
            result => Poll::Ready(result),
        })
        .await
    }

    fn turn(&mut self, cx: &mut Context<'_>, backend: &Arc<Backend>) -> Result<(), ServeError> {
        if let Some(kick) = &self.kick
            && let Poll::Ready(ready) = kick.poll_read_ready(cx)
        {
            ready?;
            self.may_have_requests = true;
            // Every write to an eventfd is an edge for epoll, so clearing the readiness needs no read.
            let _ = kick.try_io(|| io::Result::<()>::Err(ErrorKind::WouldBlock.into()));
            if kick.poll_read_ready(cx).is_ready() {
                return Err(io::Error::other("the kick descriptor is not an eventfd").into());
            }
        }
        if self.can_take() {
            self.take_requests(backend)?;
        }
        self.complete_requests(cx, backend)?;
        if self.can_take() {
            cx.waker().wake_by_ref();
        }
        Ok(())
    }

    fn can_take(&self) -> bool {
        self.may_have_requests
            && self.queue.ready()
            && self.in_flight.len() < usize::from(SIZE_MAX)
            && self.in_flight_bytes < IN_FLIGHT_BYTES_MAX
    }

    fn take_requests(&mut self, backend: &Arc<Backend>) -> Result<(), ServeError> {
        let memory = &backend.memory;
        self.queue.disable_notification(memory)?;
        let mut copied = 0;
        while copied < TURN_BYTES && self.can_take() {
            let next = self.queue.iter(memory)?.next();
            let Some(chain) = next else {
                self.may_have_requests = self.queue.enable_notification(memory)?;
                break;
            };
            let request = Request::parse(chain, memory)?;
            if request.is_write() {
                copied += request.bytes;
            }
            self.in_flight_bytes += request.bytes;
            self.in_flight
                .push(request.execute(backend.clone()).boxed());
        }
        Ok(())
    }

    fn complete_requests(
        &mut self,
        cx: &mut Context<'_>,
        backend: &Backend,
    ) -> Result<(), ServeError> {
        let memory = &backend.memory;
        let mut copied = 0;
        while let Poll::Ready(Some(completion)) = self.in_flight.poll_next_unpin(cx) {
            let Completion {
                head,
                bytes,
                written,
            } = completion?;
            self.queue.add_used(memory, head, written as u32)?;
            self.in_flight_bytes -= bytes;
            copied += written;
            if copied >= TURN_BYTES {
                cx.waker().wake_by_ref();
                break;
            }
        }
        if copied > 0
            && self.queue.needs_notification(memory)?
            && let Some(call) = &mut self.call
        {
            call.write_all(&1_u64.to_ne_bytes())?;
        }
        Ok(())
    }
}
