//! Memory that a broker shares with one client, so that large reads and writes do not pass through their socket.
//!
//! The client lends a window of it to a request, and leaves the window alone until the reply. The frame then has no data, and
//! its request ID names the window. A reply's ID keeps the window only if the reply's data is in it.
//!
//! ```text
//!  first unit: 8 bits │ length in bytes, or 0 without a window: 24 bits │ serial number: 32 bits
//! ```
//!
//! The broker creates the memory and seals its size, so a client cannot cause a SIGBUS. A faulty client can still change a
//! window at any time. The broker must therefore only copy a window or pass it to the kernel, and never interpret it.

#![allow(unsafe_code, reason = "slices of shared memory")]

use std::fs::File;
use std::io;
use std::ops::{Deref, DerefMut};
use std::sync::{Arc, Mutex};

use host_util::lock::MutexExt;
use memmap2::MmapRaw;
use rustix::fs::{MemfdFlags, SealFlags, fcntl_add_seals, memfd_create};
use tokio::sync::{Semaphore, SemaphorePermit};

use super::wire::{DATA_BYTES_MAX, Frame, Request};

const UNIT_BYTES: usize = 128 << 10;
const UNITS: usize = u128::BITS as usize;
/// Room for NBD's 16 requests at 1 MiB each. Further data uses the socket. Only pages that have been used take memory.
const MEMORY_BYTES: usize = UNITS * UNIT_BYTES;
/// Less data travels with its message, and leaves the units to larger requests.
const WINDOW_BYTES_MIN: usize = 16 << 10;
/// The serial number's bits in a request ID.
pub(super) const SERIAL_MASK: u64 = 0xffff_ffff;

/// The units that all connections of a client may use: 64 MiB. Their pages stay allocated until the connection ends, and a
/// monitor has a connection for each disk and snapshot file, but a fixed memory limit.
static BUDGET: Semaphore = Semaphore::const_new(4 * UNITS);

/// The shared memory of a connection, if it has any.
#[derive(Clone, Debug, Default)]
pub struct SharedBuffers(Option<Arc<Memory>>);

#[derive(Debug)]
struct Memory {
    map: MmapRaw,
    /// In the client, a bit for each unit that belongs to a window.
    lent: Mutex<u128>,
    /// In the client, a permit of the budget for each unit that has ever been lent.
    used: Mutex<Vec<SemaphorePermit<'static>>>,
}

/// The data of one request. It lies within the memory, and starts at a page boundary.
#[derive(Debug)]
pub struct Window {
    memory: Arc<Memory>,
    unit: usize,
    length: usize,
    /// Its bits in [`Memory::lent`].
    lent: u128,
}

impl SharedBuffers {
    pub(super) fn create_file() -> io::Result<File> {
        let flags = MemfdFlags::CLOEXEC | MemfdFlags::ALLOW_SEALING;
        let file = File::from(memfd_create(c"disk-buffers", flags)?);
        file.set_len(MEMORY_BYTES as u64)?;
        fcntl_add_seals(&file, SealFlags::SHRINK | SealFlags::GROW | SealFlags::SEAL)?;
        Ok(file)
    }

    pub(super) fn map(file: &File) -> io::Result<SharedBuffers> {
        let (map, lent) = (MmapRaw::map_raw(file)?, Mutex::new(0));
        if map.len() < MEMORY_BYTES {
            return Err(io::Error::other("the shared memory is too small"));
        }
        let used = Mutex::default();
        Ok(SharedBuffers(Some(Arc::new(Memory { map, lent, used }))))
    }

    /// In the client, reserves a window until it is dropped. Returns `None` if the data must use the socket.
    pub(super) fn lend(&self, length: usize) -> Option<Window> {
        self.lend_within(&BUDGET, length)
    }

    fn lend_within(&self, budget: &'static Semaphore, length: usize) -> Option<Window> {
        let fits = (WINDOW_BYTES_MIN..=DATA_BYTES_MAX).contains(&length);
        let memory = self.0.as_ref().filter(|_| fits)?;
        let count = length.div_ceil(UNIT_BYTES);
        let (bits, mut lent) = ((1u128 << count) - 1, memory.lent.locked());
        let unit = (0..=UNITS - count).find(|unit| *lent & (bits << *unit) == 0)?;
        let mut used = memory.used.locked();
        while used.len() < unit + count {
            used.push(budget.try_acquire().ok()?);
        }
        *lent |= bits << unit;
        Some(Window {
            memory: memory.clone(),
            unit,
            length,
            lent: bits << unit,
        })
    }

    /// In the broker, returns a request's window: the data of a write, or the place for that of a read. Call it once.
    pub fn window_of(&self, frame: &Frame<Request, usize>) -> io::Result<Option<Window>> {
        if self.0.is_none() || frame.id <= SERIAL_MASK {
            return Ok(None);
        }
        let window = self
            .named_by(frame.id)
            .filter(|window| match frame.message {
                Request::Read { length, .. } => length as usize == window.length,
                Request::Write { .. } => true,
                _ => false,
            });
        if window.is_none() || frame.data > 0 {
            return Err(io::Error::new(
                io::ErrorKind::InvalidData,
                "a request names an invalid buffer",
            ));
        }
        Ok(window)
    }

    /// In the broker, puts a reply's data into the request's window. If the data does not fill one, this removes the
    /// window from the ID and returns `false`.
    pub fn place_reply(&self, id: &mut u64, data: &[u8]) -> bool {
        let Some(mut window) = self.named_by(*id) else {
            return false;
        };
        if window.length != data.len() {
            *id &= SERIAL_MASK;
            return false;
        }
        if !std::ptr::eq(window.start(), data.as_ptr()) {
            window.copy_from_slice(data);
        }
        true
    }

    fn named_by(&self, id: u64) -> Option<Window> {
        let (unit, length) = ((id >> 56) as usize, (id >> 32) as usize & 0xff_ffff);
        let fits =
            (1..=DATA_BYTES_MAX).contains(&length) && unit * UNIT_BYTES + length <= MEMORY_BYTES;
        let memory = self.0.as_ref().filter(|_| fits)?.clone();
        Some(Window {
            memory,
            unit,
            length,
            lent: 0,
        })
    }
}

impl Window {
    /// Returns the window's part of a request ID.
    pub(super) fn id(&self) -> u64 {
        ((self.unit as u64) << 56) | ((self.length as u64) << 32)
    }

    fn start(&self) -> *mut u8 {
        self.memory
            .map
            .as_mut_ptr()
            .wrapping_add(self.unit * UNIT_BYTES)
    }
}

impl Deref for Window {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        // SAFETY: the window lies within a mapping that it keeps alive and that cannot shrink. The protocol gives it to
        // one side at a time.
        unsafe { std::slice::from_raw_parts(self.start(), self.length) }
    }
}

impl DerefMut for Window {
    fn deref_mut(&mut self) -> &mut [u8] {
        // SAFETY: as in `deref`, and `lend` gives each unit to one request at a time.
        unsafe { std::slice::from_raw_parts_mut(self.start(), self.length) }
    }
}

impl AsRef<[u8]> for Window {
    fn as_ref(&self) -> &[u8] {
        self
    }
}

impl Drop for Window {
    fn drop(&mut self) {
        *self.memory.lent.locked() &= !self.lent;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connections_share_one_budget() {
        static SMALL: Semaphore = Semaphore::const_new(2);
        let create = || SharedBuffers::map(&SharedBuffers::create_file().unwrap()).unwrap();
        let (first, second) = (create(), create());
        for _ in 0..2 {
            assert!(first.lend_within(&SMALL, 2 * UNIT_BYTES).is_some());
            assert!(second.lend_within(&SMALL, UNIT_BYTES).is_none());
        }
        drop(first);
        assert!(second.lend_within(&SMALL, UNIT_BYTES).is_some());
    }

    #[test]
    fn windows_are_disjoint_and_stay_within_sealed_memory() {
        let file = SharedBuffers::create_file().unwrap();
        file.set_len(0).unwrap_err();
        let buffers = SharedBuffers::map(&file).unwrap();
        let [first, last] = [DATA_BYTES_MAX; 2].map(|bytes| buffers.lend(bytes).unwrap());
        assert!(buffers.lend(WINDOW_BYTES_MIN).is_none());
        assert!(buffers.named_by(last.id()).is_some());
        assert!(buffers.named_by(last.id() + (1 << 56)).is_none());
        drop(first);
        assert_eq!(buffers.lend(WINDOW_BYTES_MIN).unwrap().unit, 0);
    }
}
