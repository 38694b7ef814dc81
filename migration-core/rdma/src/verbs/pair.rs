//! A reliable-connected queue pair with its send and receive buffers.
//!
//! A *queue pair* is the RDMA equivalent of a socket; the RDMA stream is built on it. *Posting* a buffer hands it to
//! the network card, and a *completion* hands it back. [`Owner`] tracks this, so no slice ever refers to a buffer that
//! the card is using.

mod connect;

use std::alloc::{Layout, alloc_zeroed, dealloc, handle_alloc_error};
use std::ffi::{c_int, c_void};
use std::fmt;
use std::io;
use std::os::fd::{AsRawFd, BorrowedFd, OwnedFd};
use std::ptr::{NonNull, null_mut};
use std::sync::Arc;

use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

use super::abi::{
    Capacity, Completion, CompletionQueue, Domain, EventChannel, KIND_RELIABLE, LOCAL_WRITE,
    PairEntry, PairInit, Part, ReceiveRequest, Region, SEND_WITH_IMMEDIATE, SIGNALED, SendRequest,
    WITH_IMMEDIATE,
};
use super::{Device, Gid};

pub use connect::Peer;

/// Registered memory begins at a page, so that nothing else is pinned with it.
const PAGE_BYTES: usize = 4_096;
/// The most empty messages in flight, in addition to those with buffers.
const EMPTY_SENDS_MAX: usize = 4;
/// Flags in a request ID, above the buffer index.
const RECEIVE: u64 = 1 << 32;
const EMPTY: u64 = 1 << 33;
/// Completions that are taken at once.
const BATCH: usize = 16;

/// A finished send or receive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WorkCompletion {
    /// A message is in the peer's memory; its buffer is free again.
    Sent,
    /// A message has come. Its buffer stays the caller's until it is posted again.
    Received {
        buffer: usize,
        bytes: usize,
        /// The message's immediate data.
        immediate: u32,
    },
}

/// The cause of a broken connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Failure {
    /// No retransmission was acknowledged.
    #[error("the peer stopped responding")]
    Silent,
    #[error("the peer had no buffer for a message although it had granted a credit")]
    NotReady,
    /// Another value of `enum ibv_wc_status`.
    #[error("the queue pair failed with status {0}")]
    Status(u32),
}

impl Failure {
    fn of(status: u32) -> Failure {
        match status {
            12 => Failure::Silent,
            13 => Failure::NotReady,
            other => Failure::Status(other),
        }
    }
}

/// The party that may access a buffer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Owner {
    Card,
    Caller,
}

/// A queue pair with its resources. Pointers are null until their object is created.
pub struct QueuePair {
    device: Arc<Device>,
    at: Gid,
    memory: NonNull<u8>,
    layout: Layout,
    buffer_bytes: usize,
    /// In `memory`, the send buffers precede the receive buffers.
    sends: Vec<Owner>,
    receives: Vec<Owner>,
    empty_sends: usize,
    domain: *mut Domain,
    region: *mut Region,
    local_key: u32,
    channel: *mut EventChannel,
    queue: *mut CompletionQueue,
    pair: *mut PairEntry,
    number: u32,
}

// SAFETY: the pointers are this object's own, and libibverbs may be called from any thread.
unsafe impl Send for QueuePair {}

/// Converts a null pointer from the library into the last OS error.
fn check_created<T>(what: &str, pointer: *mut T) -> io::Result<*mut T> {
    if !pointer.is_null() {
        return Ok(pointer);
    }
    let error = io::Error::last_os_error();
    Err(io::Error::new(
        error.kind(),
        format!("cannot create {what}: {error}"),
    ))
}

/// Converts the errno that a verbs call returns.
fn done(what: &str, result: c_int) -> io::Result<()> {
    if result == 0 {
        return Ok(());
    }
    let error = io::Error::from_raw_os_error(result.abs());
    Err(io::Error::new(
        error.kind(),
        format!("cannot {what}: {error}"),
    ))
}

impl QueuePair {
    /// Creates a queue pair at this device address, and posts all its receive buffers.
    ///
    /// # Errors
    /// If the device or host lacks resources, typically locked memory (`RLIMIT_MEMLOCK`).
    pub fn new(
        device: Arc<Device>,
        at: Gid,
        sends: usize,
        receives: usize,
        buffer_bytes: usize,
    ) -> io::Result<QueuePair> {
        let layout = Layout::from_size_align((sends + receives) * buffer_bytes, PAGE_BYTES)
            .map_err(io::Error::other)?;
        if layout.size() == 0 {
            return Err(io::ErrorKind::InvalidInput.into());
        }
        // SAFETY: the layout's size is not zero.
        let memory = unsafe { alloc_zeroed(layout) };
        let memory = NonNull::new(memory).unwrap_or_else(|| handle_alloc_error(layout));
        let mut pair = QueuePair {
            device,
            at,
            memory,
            layout,
            buffer_bytes,
            sends: vec![Owner::Caller; sends],
            receives: vec![Owner::Caller; receives],
            empty_sends: 0,
            domain: null_mut(),
            region: null_mut(),
            local_key: 0,
            channel: null_mut(),
            queue: null_mut(),
            pair: null_mut(),
            number: 0,
        };
        pair.make()?;
        pair.set_up()?;
        for buffer in 0..receives {
            pair.post_receive(buffer)?;
        }
        Ok(pair)
    }

    fn make(&mut self) -> io::Result<()> {
        let library = self.device.library;
        let context = self.device.context.as_ptr();
        // SAFETY: an open device.
        let domain = unsafe { (library.alloc_pd)(context) };
        self.domain = check_created("a protection domain", domain)?;
        let memory = self.memory.as_ptr().cast::<c_void>();
        // SAFETY: memory of this object, which is freed after the region is gone.
        let region = unsafe { (library.reg_mr)(domain, memory, self.layout.size(), LOCAL_WRITE) };
        self.region = check_created(
            "a region of locked memory (see `ulimit -l`, LimitMEMLOCK=)",
            region,
        )?;
        // SAFETY: the region was just created, and its key does not change.
        self.local_key = unsafe { region.read() }.local_key;
        // SAFETY: an open device.
        let channel = unsafe { (library.create_comp_channel)(context) };
        self.channel = check_created("a completion channel", channel)?;
        let requests = self.sends.len() + EMPTY_SENDS_MAX + self.receives.len();
        // SAFETY: an open device and a channel of it; no user's pointer.
        let queue =
            unsafe { (library.create_cq)(context, requests as c_int, null_mut(), channel, 0) };
        self.queue = check_created("a completion queue", queue)?;
        let mut wanted = PairInit {
            user: null_mut(),
            send_queue: queue,
            receive_queue: queue,
            shared_receives: null_mut(),
            capacity: Capacity {
                sends: (self.sends.len() + EMPTY_SENDS_MAX) as u32,
                receives: self.receives.len() as u32,
                send_parts: 1,
                receive_parts: 1,
                inline_bytes: 0,
            },
            kind: KIND_RELIABLE,
            signal_all: 0,
        };
        // SAFETY: domain and queue are of the same device; the library writes into `wanted` what it grants.
        let pair = unsafe { (library.create_qp)(domain, &raw mut wanted) };
        self.pair = check_created("a queue pair", pair)?;
        // SAFETY: the queue pair was just created, and its number does not change.
        self.number = unsafe { pair.read() }.number;
        Ok(())
    }

    pub fn number(&self) -> u32 {
        self.number
    }

    /// Returns a descriptor that is readable when an event is pending. It needs a tokio runtime, and may outlive this
    /// object.
    pub fn events(&self) -> io::Result<AsyncFd<OwnedFd>> {
        // SAFETY: this object's channel; its descriptor does not change.
        let descriptor = unsafe { self.channel.read() }.descriptor;
        // SAFETY: it is open for as long as the channel, and so during this call.
        let descriptor = unsafe { BorrowedFd::borrow_raw(descriptor) };
        let owned = descriptor.try_clone_to_owned()?;
        // SAFETY: an open descriptor; it has no other flags that could be lost.
        let failed = unsafe { libc::fcntl(owned.as_raw_fd(), libc::F_SETFL, libc::O_NONBLOCK) };
        if failed != 0 {
            return Err(io::Error::last_os_error());
        }
        // SAFETY: an `OwnedFd` keeps the same descriptor until it is dropped.
        let events = unsafe { AsyncFd::register_with_interest(owned, Interest::READABLE) };
        Ok(events?)
    }

    /// Takes one event, if there is one; [`arm`](Self::arm) asks for the next.
    pub fn take_event(&mut self) -> io::Result<bool> {
        let (mut queue, mut user) = (null_mut(), null_mut());
        // SAFETY: this object owns the non-blocking channel, and both outputs are valid for writes.
        let failed = unsafe {
            (self.device.library.get_cq_event)(self.channel, &raw mut queue, &raw mut user)
        };
        if failed != 0 {
            let error = io::Error::last_os_error();
            let none = error.kind() == io::ErrorKind::WouldBlock;
            return if none { Ok(false) } else { Err(error) };
        }
        // SAFETY: `queue` raised this event, and cannot be destroyed while the event is unacknowledged.
        unsafe { (self.device.library.ack_cq_events)(queue, 1) };
        Ok(true)
    }

    /// Requests an event for the next completion. Earlier completions raise none, so poll again afterwards.
    pub fn arm(&mut self) -> io::Result<()> {
        // SAFETY: this object's queue; any completion counts.
        let failed = unsafe { (self.device.operations.notify)(self.queue, 0) };
        done("request completion notifications", failed)
    }

    fn buffer(&self, number: usize) -> NonNull<u8> {
        debug_assert!(number < self.sends.len() + self.receives.len());
        // SAFETY: `number` is a valid buffer index, so the offset is within the allocation.
        unsafe { self.memory.add(number * self.buffer_bytes) }
    }

    fn part(&self, number: usize, bytes: usize) -> Part {
        Part {
            address: self.buffer(number).as_ptr() as u64,
            length: bytes as u32,
            local_key: self.local_key,
        }
    }

    /// Sends the bytes that `fill` writes, with immediate data. Returns their count, or `None` if no buffer is free.
    pub fn send(
        &mut self,
        immediate: u32,
        fill: impl FnOnce(&mut [u8]) -> usize,
    ) -> io::Result<Option<usize>> {
        let Some(free) = self.sends.iter().position(|owner| *owner == Owner::Caller) else {
            return Ok(None);
        };
        let start = self.buffer(free).as_ptr();
        // SAFETY: this is one whole buffer of the zero-initialized allocation. The card does not own it, and `self` is
        // mutably borrowed for the slice's lifetime.
        let buffer = unsafe { std::slice::from_raw_parts_mut(start, self.buffer_bytes) };
        let bytes = fill(buffer).min(self.buffer_bytes);
        self.post_send(free as u64, immediate, &mut [self.part(free, bytes)])?;
        self.sends[free] = Owner::Card;
        Ok(Some(bytes))
    }

    /// Sends only immediate data. Returns `false` if too many such messages are in flight.
    pub fn send_empty(&mut self, immediate: u32) -> io::Result<bool> {
        if self.empty_sends == EMPTY_SENDS_MAX {
            return Ok(false);
        }
        self.post_send(EMPTY, immediate, &mut [])?;
        self.empty_sends += 1;
        Ok(true)
    }

    fn post_send(&mut self, id: u64, immediate: u32, parts: &mut [Part]) -> io::Result<()> {
        let mut request = SendRequest {
            id,
            next: null_mut(),
            parts: parts.as_mut_ptr(),
            part_count: parts.len() as c_int,
            operation: SEND_WITH_IMMEDIATE,
            flags: SIGNALED,
            immediate: immediate.to_be(),
            others: [0; 11],
        };
        let mut refused = null_mut();
        // SAFETY: this object's queue pair; the request is read during the call, the memory it names is the card's from now on.
        let failed = unsafe {
            (self.device.operations.post_send)(self.pair, &raw mut request, &raw mut refused)
        };
        done("send on a queue pair", failed)
    }

    /// Returns the number of data messages that have not reached the peer's memory.
    pub fn in_flight(&self) -> usize {
        let sends = self.sends.iter();
        sends.filter(|owner| **owner == Owner::Card).count()
    }

    /// Returns a receive buffer, or an empty slice while the card owns it.
    pub fn received(&self, buffer: usize) -> &[u8] {
        if self.receives.get(buffer) != Some(&Owner::Caller) {
            return &[];
        }
        let start = self.buffer(self.sends.len() + buffer).as_ptr();
        // SAFETY: this is one whole buffer of the zero-initialized allocation. The card does not own it, and gets it
        // only through `post_receive`, which needs `&mut self`.
        unsafe { std::slice::from_raw_parts(start, self.buffer_bytes) }
    }

    /// Gives a buffer to the card, for the next message.
    pub fn post_receive(&mut self, buffer: usize) -> io::Result<()> {
        if self.receives.get(buffer) != Some(&Owner::Caller) {
            return Err(io::ErrorKind::InvalidInput.into());
        }
        let mut part = self.part(self.sends.len() + buffer, self.buffer_bytes);
        let mut request = ReceiveRequest {
            id: RECEIVE | buffer as u64,
            next: null_mut(),
            parts: &raw mut part,
            part_count: 1,
        };
        let mut refused = null_mut();
        // SAFETY: as for a send; the card may write into that buffer from now on.
        let failed = unsafe {
            (self.device.operations.post_receive)(self.pair, &raw mut request, &raw mut refused)
        };
        done("post a receive buffer", failed)?;
        self.receives[buffer] = Owner::Card;
        Ok(())
    }

    /// Appends up to [`BATCH`] completions, in order.
    ///
    /// # Errors
    /// If the connection has broken, which is permanent. Earlier completions are still appended.
    pub(crate) fn poll_completions(&mut self, done: &mut Vec<WorkCompletion>) -> io::Result<()> {
        let mut batch = [Completion::default(); BATCH];
        // SAFETY: this object owns the queue, and `batch` has `BATCH` entries.
        let count = unsafe {
            (self.device.operations.poll)(self.queue, BATCH as c_int, batch.as_mut_ptr())
        };
        let count = usize::try_from(count)
            .map_err(|_| io::Error::other("cannot read the completion queue"))?;
        for one in batch.iter().take(count) {
            done.push(self.end(one)?);
        }
        Ok(())
    }

    fn end(&mut self, one: &Completion) -> io::Result<WorkCompletion> {
        if one.status != 0 {
            let failure = Failure::of(one.status);
            return Err(io::Error::new(io::ErrorKind::ConnectionReset, failure));
        }
        let number = (one.id & u64::from(u32::MAX)) as usize;
        if one.id & EMPTY != 0 {
            self.empty_sends -= 1;
            return Ok(WorkCompletion::Sent);
        }
        if one.id & RECEIVE == 0 {
            self.sends[number] = Owner::Caller;
            return Ok(WorkCompletion::Sent);
        }
        self.receives[number] = Owner::Caller;
        if one.flags & WITH_IMMEDIATE == 0 {
            let said = "the peer sent a message without immediate data";
            return Err(io::Error::new(io::ErrorKind::InvalidData, said));
        }
        Ok(WorkCompletion::Received {
            buffer: number,
            bytes: (one.bytes as usize).min(self.buffer_bytes),
            immediate: u32::from_be(one.immediate),
        })
    }
}

impl fmt::Debug for QueuePair {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "QueuePair({} of {:?})", self.number, self.device)
    }
}

impl Drop for QueuePair {
    fn drop(&mut self) {
        let library = self.device.library;
        let mut kept = 0;
        if !self.pair.is_null() {
            // SAFETY: made by this object, destroyed once. The card touches no buffer afterwards.
            kept |= unsafe { (library.destroy_qp)(self.pair) };
        }
        if !self.queue.is_null() {
            // SAFETY: as above; every event of it was acknowledged.
            kept |= unsafe { (library.destroy_cq)(self.queue) };
        }
        if !self.channel.is_null() {
            // SAFETY: as above.
            kept |= unsafe { (library.destroy_comp_channel)(self.channel) };
        }
        if !self.region.is_null() {
            // SAFETY: as above.
            kept |= unsafe { (library.dereg_mr)(self.region) };
        }
        if !self.domain.is_null() {
            // SAFETY: as above.
            kept |= unsafe { (library.dealloc_pd)(self.domain) };
        }
        if kept != 0 {
            // Leak the memory, because the card may still write to it.
            tracing::warn!(device = ?self.device, "cannot destroy a queue pair; its memory stays allocated");
            return;
        }
        // SAFETY: the memory was allocated with this layout, and nothing refers to it any more.
        unsafe { dealloc(self.memory.as_ptr(), self.layout) };
    }
}
