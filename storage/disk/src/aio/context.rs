//! A kernel AIO context, which owns the buffers that the kernel is using (linux/aio_abi.h).

use std::collections::VecDeque;
use std::fs::File;
use std::io;
use std::ops::DerefMut;
use std::os::fd::{AsFd, AsRawFd, FromRawFd};
use std::sync::Arc;

use nix::libc;

const IOCB_CMD_PREAD: u16 = 0;
const IOCB_CMD_PWRITE: u16 = 1;
const IOCB_FLAG_RESFD: u32 = 1;

/// The kind of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    Read,
    Write,
}

pub(super) struct Request<B> {
    pub file: Arc<dyn AsFd + Send + Sync>,
    pub direction: Direction,
    pub buffer: B,
    pub offset: u64,
    pub done_bytes: usize,
    pub on_end: Box<dyn FnOnce(io::Result<B>) + Send>,
}

pub(super) struct Context<B> {
    id: libc::c_ulong,
    /// The requests in the kernel. None is moved or accessed until the kernel has reported or refused it.
    slots: Vec<Option<Request<B>>>,
    free: Vec<usize>,
    /// A `struct io_event` for each slot: `data`, `obj`, `res` and `res2`.
    events: Vec<[i64; 4]>,
}

impl<B: DerefMut<Target = [u8]>> Context<B> {
    pub(super) fn new(depth: usize) -> io::Result<Context<B>> {
        let mut id: libc::c_ulong = 0;
        // SAFETY: the kernel writes only to `id`.
        checked(unsafe { libc::syscall(libc::SYS_io_setup, depth, &raw mut id) })?;
        Ok(Context {
            id,
            slots: (0..depth).map(|_| None).collect(),
            free: (0..depth).collect(),
            events: vec![[0; 4]; depth],
        })
    }

    pub(super) fn is_idle(&self) -> bool {
        self.free.len() == self.slots.len()
    }

    /// Submits requests until none is waiting or all slots are in use. The kernel signals `event` for each completion.
    pub(super) fn submit(&mut self, waiting: &mut VecDeque<Request<B>>, event: &File) {
        while !waiting.is_empty() && !self.free.is_empty() {
            let count = waiting.len().min(self.free.len());
            let slots = self.free.split_off(self.free.len() - count);
            let mut blocks = Vec::with_capacity(count);
            for (slot, request) in slots.iter().zip(waiting.drain(..count)) {
                blocks.push(
                    self.slots[*slot]
                        .insert(request)
                        .control_block(*slot, event),
                );
            }
            let list: Vec<*mut libc::iocb> = blocks.iter_mut().map(std::ptr::from_mut).collect();
            let mut next = 0;
            while next < count {
                let rest = &list[next..];
                // SAFETY: the kernel uses the blocks only during the call, and `self.slots` keeps their buffers.
                let accepted = unsafe {
                    libc::syscall(libc::SYS_io_submit, self.id, rest.len(), rest.as_ptr())
                };
                match checked(accepted) {
                    Ok(accepted) => next += accepted,
                    // An error concerns the first block.
                    Err(error) => {
                        self.take(slots[next]).end(Err(error));
                        next += 1;
                    }
                }
            }
        }
    }

    /// Ends the completed requests, and returns partly completed ones to `waiting`. Does not block.
    pub(super) fn reap(&mut self, waiting: &mut VecDeque<Request<B>>) {
        if self.is_idle() {
            return;
        }
        let (capacity, events) = (self.events.len(), self.events.as_mut_ptr());
        let timeout = libc::timespec {
            tv_sec: 0,
            tv_nsec: 0,
        };
        // SAFETY: the kernel reads `timeout`, and writes at most `capacity` events.
        let count = unsafe {
            libc::syscall(
                libc::SYS_io_getevents,
                self.id,
                0usize,
                capacity,
                events,
                &raw const timeout,
            )
        };
        // With valid arguments, the only error is EINTR, which means that there was no event.
        for index in 0..checked(count).unwrap_or(0) {
            let [slot, _, result, _] = self.events[index];
            let mut request = self.take(slot as usize);
            request.done_bytes += result.max(0) as usize;
            match result {
                ..0 => request.end(Err(io::Error::from_raw_os_error(-result as i32))),
                _ if request.done_bytes == request.buffer.len() => request.end(Ok(())),
                0 => request.end(Err(io::ErrorKind::UnexpectedEof.into())),
                _ => waiting.push_front(request),
            }
        }
    }

    fn take(&mut self, slot: usize) -> Request<B> {
        self.free.push(slot);
        self.slots[slot].take().expect("a request ends only once")
    }
}

impl<B> Drop for Context<B> {
    fn drop(&mut self) {
        // SAFETY: this value owns the context. The call waits for all requests, so their buffers may be freed afterwards.
        unsafe { libc::syscall(libc::SYS_io_destroy, self.id) };
    }
}

impl<B: DerefMut<Target = [u8]>> Request<B> {
    fn control_block(&mut self, slot: usize, event: &File) -> libc::iocb {
        let rest = &mut self.buffer[self.done_bytes..];
        // SAFETY: the structure consists of integers.
        let mut block: libc::iocb = unsafe { std::mem::zeroed() };
        block.aio_data = slot as u64;
        block.aio_lio_opcode = match self.direction {
            Direction::Read => IOCB_CMD_PREAD,
            Direction::Write => IOCB_CMD_PWRITE,
        };
        block.aio_fildes = self.file.as_fd().as_raw_fd() as u32;
        block.aio_nbytes = rest.len() as u64;
        block.aio_buf = rest.as_mut_ptr().expose_provenance() as u64;
        block.aio_offset = (self.offset + self.done_bytes as u64) as i64;
        block.aio_flags = IOCB_FLAG_RESFD;
        block.aio_resfd = event.as_raw_fd() as u32;
        block
    }

    fn end(self, result: io::Result<()>) {
        // The caller may open the device exclusively as soon as it has the result.
        drop(self.file);
        let buffer = self.buffer;
        (self.on_end)(result.map(|()| buffer));
    }
}

pub(super) fn eventfd() -> io::Result<File> {
    // SAFETY: the call takes no pointer.
    let descriptor = unsafe { libc::eventfd(0, libc::EFD_CLOEXEC) };
    checked(descriptor.into())?;
    // SAFETY: the descriptor is open, and has no other owner.
    Ok(unsafe { File::from_raw_fd(descriptor) })
}

fn checked(result: libc::c_long) -> io::Result<usize> {
    usize::try_from(result).map_err(|_| io::Error::last_os_error())
}
