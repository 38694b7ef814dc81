//! Handles the guest pages that are missing during a post-copy migration, with userfaultfd(2)
//! (Documentation/admin-guide/mm/userfaultfd.rst). Uses `unsafe` for its system calls.
//!
//! A thread or vCPU that touches a missing page blocks until the page is installed. KVM accesses guest memory from the kernel, and
//! handling those faults requires the right to trace any process or to open `/dev/userfaultfd`. The descriptor is therefore created
//! before the monitor drops its privileges.
#![allow(unsafe_code)]

use std::fs::File;
use std::io::{self, Read};
use std::os::fd::{AsRawFd, FromRawFd};
use std::time::Duration;

use linux_raw_sys::general::{
    UFFD_API, UFFD_EVENT_PAGEFAULT, UFFDIO_REGISTER_MODE_MISSING, uffdio_api, uffdio_copy,
    uffdio_range, uffdio_register, uffdio_zeropage,
};
use linux_raw_sys::ioctl::{
    UFFDIO_API, UFFDIO_COPY, UFFDIO_REGISTER, UFFDIO_UNREGISTER, UFFDIO_WAKE, UFFDIO_ZEROPAGE,
};

use crate::builtin::layout::PAGE_BYTES;

/// `_IO(0xaa, 0x00)`, of `/dev/userfaultfd` (linux/userfaultfd.h).
const USERFAULTFD_IOC_NEW: libc::c_ulong = 0xaa00;
/// The size of a message, and the offset of its fault address.
const MESSAGE_BYTES: usize = 32;
const ADDRESS_AT: usize = 16;
/// Messages that are read at once.
const MESSAGES_MAX: usize = 32;

/// A userfaultfd descriptor.
#[derive(Debug)]
pub struct UserFaults(File);

impl UserFaults {
    /// Creates the descriptor. Fails if the process lacks the privilege.
    pub fn open() -> io::Result<UserFaults> {
        let flags = libc::O_CLOEXEC | libc::O_NONBLOCK;
        // SAFETY: the call takes flags and returns a descriptor or -1.
        let made = unsafe { libc::syscall(libc::SYS_userfaultfd, flags) } as libc::c_int;
        let made = match made {
            0.. => made,
            _ => {
                let device = File::open("/dev/userfaultfd")?;
                // SAFETY: this request takes flags by value and returns a descriptor or -1.
                unsafe { libc::ioctl(device.as_raw_fd(), USERFAULTFD_IOC_NEW, flags) }
            }
        };
        if made < 0 {
            return Err(io::Error::last_os_error());
        }
        // SAFETY: the kernel has just created this descriptor, and nothing else owns it.
        let faults = UserFaults(unsafe { File::from_raw_fd(made) });
        let mut api = uffdio_api {
            api: UFFD_API.into(),
            features: 0,
            ioctls: 0,
        };
        faults.request(UFFDIO_API, &mut api)?;
        Ok(faults)
    }

    /// Performs an ioctl. `argument` must be the structure that `request` expects.
    fn request<T>(&self, request: u32, argument: &mut T) -> io::Result<()> {
        // SAFETY: each request is called with the structure that the kernel's header gives it, which the kernel reads and writes
        // during the call. Memory that the structures name is only given contents where it has none (see `copy` and `zero`).
        let answer = unsafe {
            libc::ioctl(
                self.0.as_raw_fd(),
                request.into(),
                std::ptr::from_mut(argument),
            )
        };
        match answer {
            0.. => Ok(()),
            _ => Err(io::Error::last_os_error()),
        }
    }

    /// Registers a range, so that accesses to its missing pages block.
    pub fn watch(&self, start: u64, len: u64) -> io::Result<()> {
        let mut register = uffdio_register {
            range: uffdio_range { start, len },
            mode: UFFDIO_REGISTER_MODE_MISSING.into(),
            ioctls: 0,
        };
        self.request(UFFDIO_REGISTER, &mut register)
    }

    /// Unregisters a range.
    pub fn leave(&self, start: u64, len: u64) -> io::Result<()> {
        self.request(UFFDIO_UNREGISTER, &mut uffdio_range { start, len })
    }

    /// Wakes the threads that wait in this range, after its pages were filled through another mapping.
    pub fn wake(&self, start: u64, len: u64) -> io::Result<()> {
        self.request(UFFDIO_WAKE, &mut uffdio_range { start, len })
    }

    /// Waits up to `wait` for faults, and returns their page addresses.
    pub fn touched(&self, wait: Duration) -> io::Result<Vec<u64>> {
        let mut poll = libc::pollfd {
            fd: self.0.as_raw_fd(),
            events: libc::POLLIN,
            revents: 0,
        };
        let wait_ms = wait.as_millis() as libc::c_int;
        // SAFETY: one structure, which lives during the call.
        let ready = unsafe { libc::poll(&raw mut poll, 1, wait_ms) };
        if ready < 0 {
            let error = io::Error::last_os_error();
            return match error.kind() {
                io::ErrorKind::Interrupted => Ok(Vec::new()),
                _ => Err(error),
            };
        }
        let mut messages = [0; MESSAGES_MAX * MESSAGE_BYTES];
        let read = match (&self.0).read(&mut messages) {
            Ok(read) => read,
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(Vec::new()),
            Err(error) => return Err(error),
        };
        let faults = messages[..read].as_chunks::<MESSAGE_BYTES>().0.iter();
        let faults = faults.filter(|message| u32::from(message[0]) == UFFD_EVENT_PAGEFAULT);
        let address = |message: &[u8; MESSAGE_BYTES]| {
            let bytes = message[ADDRESS_AT..].first_chunk().copied();
            u64::from_ne_bytes(bytes.unwrap_or_default()) & !(PAGE_BYTES - 1)
        };
        Ok(faults.map(address).collect())
    }

    /// Installs whole pages at `start` and wakes their waiters. Pages that are already present are unchanged.
    pub fn copy(&self, start: u64, data: &[u8]) -> io::Result<()> {
        self.fill(start, data.len() as u64, |done, left| {
            let mut copy = uffdio_copy {
                dst: start + done,
                src: data.as_ptr() as u64 + done,
                len: left,
                mode: 0,
                copy: 0,
            };
            let answer = self.request(UFFDIO_COPY, &mut copy);
            (answer, copy.copy)
        })
    }

    /// Installs zeroes for the missing pages of a range.
    pub fn zero(&self, start: u64, len: u64) -> io::Result<()> {
        self.fill(start, len, |done, left| {
            let range = uffdio_range {
                start: start + done,
                len: left,
            };
            let mut zero = uffdio_zeropage {
                range,
                mode: 0,
                zeropage: 0,
            };
            let answer = self.request(UFFDIO_ZEROPAGE, &mut zero);
            (answer, zero.zeropage)
        })
    }

    /// Repeats a request until the range is filled. A request stops at a present page, and when the address space
    /// changes concurrently.
    fn fill(
        &self,
        start: u64,
        len: u64,
        put: impl Fn(u64, u64) -> (io::Result<()>, i64),
    ) -> io::Result<()> {
        let mut done = 0;
        while done < len {
            let (answer, put) = put(done, len - done);
            done += u64::try_from(put).unwrap_or(0);
            match answer.map_err(|error| (error.raw_os_error(), error)) {
                Ok(()) | Err((Some(libc::EAGAIN), _)) => {}
                Err((Some(libc::EEXIST), _)) => {
                    // Wake any thread that faulted just before the page appeared.
                    self.wake(start + done, PAGE_BYTES)?;
                    done += PAGE_BYTES;
                }
                Err((_, error)) => return Err(error),
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use vm_memory::{Bytes, GuestAddress, GuestMemoryBackend, GuestMemoryRegion};

    use super::*;
    use crate::builtin::memory::{Backing, allocate, forget};

    #[test]
    fn only_missing_pages_block_and_are_filled() {
        let Ok(faults) = UserFaults::open() else {
            let test = "only_missing_pages_block_and_are_filled";
            host_util::skip!(test, "this user may not wait for pages (userfaultfd)");
            return;
        };
        let memory = allocate(4, Backing::Own).unwrap();
        let page = |number: u64| GuestAddress(number * PAGE_BYTES);
        for number in 0..8 {
            memory.write_obj(number + 1, page(number)).unwrap();
        }
        let region = memory.iter().next().unwrap();
        let (start, len) = (region.as_ptr() as u64, region.len());
        faults.watch(start, len).unwrap();
        forget(&memory, 0, 2, 3).unwrap();
        let touching = {
            let memory = Arc::clone(&memory);
            std::thread::spawn(move || {
                memory
                    .read_obj::<u64>(GuestAddress(3 * PAGE_BYTES))
                    .unwrap()
            })
        };
        let mut touched = Vec::new();
        while touched.is_empty() {
            touched = faults.touched(Duration::from_secs(1)).unwrap();
        }
        assert_eq!(touched, [start + 3 * PAGE_BYTES]);
        assert!(!touching.is_finished());
        // Two present pages, three missing ones, and another present one.
        let mut pages = vec![0u8; 6 * PAGE_BYTES as usize];
        for at in 0..6 {
            pages[at * PAGE_BYTES as usize] = 100 + at as u8;
        }
        faults.copy(start, &pages).unwrap();
        assert_eq!(touching.join().unwrap(), 103);
        let found = (0..7).map(|number| memory.read_obj::<u64>(page(number)).unwrap());
        assert_eq!(found.collect::<Vec<_>>(), [1, 2, 102, 103, 104, 6, 7]);
        forget(&memory, 0, 1, 1).unwrap();
        faults.zero(start, 3 * PAGE_BYTES).unwrap();
        let found = (0..3).map(|number| memory.read_obj::<u64>(page(number)).unwrap());
        assert_eq!(found.collect::<Vec<_>>(), [1, 0, 102]);
        faults.leave(start, len).unwrap();
        forget(&memory, 0, 5, 1).unwrap();
        assert_eq!(memory.read_obj::<u64>(page(5)).unwrap(), 0, "nobody waits");
    }
}
