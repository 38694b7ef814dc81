//! Maps guest memory at the guest's addresses, and tracks dirty pages by write-protecting them until their first write.

use std::io;
use std::os::fd::AsRawFd;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use vm_memory::{Address, GuestMemoryBackend, GuestMemoryRegion};

use crate::builtin::devices::GuestMemory;
use crate::builtin::layout::PAGE_BYTES;

/// The lowest address that a process may map (vm.mmap_min_addr). User-mode guests use nothing below it.
pub(crate) const LOWEST: u64 = 0x1_0000;

const READ: libc::c_int = libc::PROT_READ | libc::PROT_EXEC;
const WRITE: libc::c_int = READ | libc::PROT_WRITE;

/// All regions of a guest's memory, in the order of their addresses.
#[derive(Debug)]
pub(crate) struct Views(Vec<View>);

#[derive(Debug)]
struct View {
    start: u64,
    bytes: u64,
    watched: AtomicBool,
    /// One bit per page that was written since it was cleared.
    dirty: Vec<AtomicU64>,
}

impl Views {
    /// Maps all of `memory`. Fails if its addresses are in use.
    pub(super) fn map(memory: &GuestMemory) -> io::Result<Views> {
        let views = memory.iter().map(View::map);
        Ok(Views(views.collect::<io::Result<_>>()?))
    }

    /// Starts or stops dirty tracking. Earlier writes are not dirty.
    pub(crate) fn log(&self, on: bool) {
        for view in &self.0 {
            for word in &view.dirty {
                word.store(0, Ordering::SeqCst);
            }
            view.watched.store(on, Ordering::SeqCst);
            view.protect(0, view.pages(), if on { READ } else { WRITE });
        }
    }

    /// The dirty pages of a region.
    pub(crate) fn dirty_pages(&self, region: u32) -> Vec<u64> {
        let view = self.0.get(region as usize);
        let words = view.map_or(&[][..], |view| &view.dirty);
        words
            .iter()
            .map(|word| word.load(Ordering::SeqCst))
            .collect()
    }

    /// Clears and write-protects the pages that are set in `bits`, which covers `pages` pages from `first`, a multiple
    /// of 64.
    pub(crate) fn clear(&self, region: u32, first: u64, pages: u64, bits: &[u64]) {
        let Some(view) = self.0.get(region as usize) else {
            return;
        };
        let end = (first + pages).min(view.pages());
        let from = ((first / 64) as usize).min(view.dirty.len());
        // Clear, then protect: a write in between precedes the caller's read of the page, and a later one traps. The
        // trap handler unprotects, then marks, so no interleaving loses a write.
        for (word, bits) in view.dirty[from..].iter().zip(bits) {
            word.fetch_and(!bits, Ordering::SeqCst);
        }
        let is_set = |page: u64| {
            let at = page - first;
            bits.get((at / 64) as usize)
                .is_some_and(|word| word >> (at % 64) & 1 != 0)
        };
        let mut page = first;
        while page < end {
            let run = (page..end).take_while(|page| is_set(*page)).count() as u64;
            if run > 0 {
                view.protect(page, run, READ);
            }
            page += run.max(1);
        }
    }

    /// Handles a write to a protected page. Returns `false` if `address` is not guest memory. Runs in a signal handler.
    pub(super) fn allow(&self, address: u64) -> bool {
        let view = self
            .0
            .iter()
            .find(|view| address >= view.start.max(LOWEST) && address - view.start < view.bytes);
        let Some(view) = view else {
            return false;
        };
        if view.watched.load(Ordering::SeqCst) {
            let page = (address - view.start) / PAGE_BYTES;
            if view.protect(page, 1, WRITE) {
                view.dirty[(page / 64) as usize].fetch_or(1 << (page % 64), Ordering::SeqCst);
            } else {
                // The process has too many mappings (vm.max_map_count), so make everything writable and dirty.
                view.protect(0, view.pages(), WRITE);
                for word in &view.dirty {
                    word.store(u64::MAX, Ordering::SeqCst);
                }
            }
        }
        true
    }
}

impl View {
    fn map(region: &impl GuestMemoryRegion) -> io::Result<View> {
        let (start, bytes) = (region.start_addr().raw_value(), region.len());
        let file = region
            .file_offset()
            .ok_or_else(|| io::Error::other("guest memory is not backed by a file"))?;
        let skipped = LOWEST.saturating_sub(start);
        // SAFETY: a new shared mapping of a file, at addresses where nothing lies: the kernel refuses them otherwise.
        let place = unsafe {
            libc::mmap(
                (start + skipped) as *mut libc::c_void,
                (bytes - skipped) as usize,
                WRITE,
                libc::MAP_SHARED | libc::MAP_FIXED_NOREPLACE,
                file.file().as_raw_fd(),
                (file.start() + skipped) as libc::off_t,
            )
        };
        if place == libc::MAP_FAILED {
            return Err(io::Error::last_os_error());
        }
        let words = (bytes / PAGE_BYTES).div_ceil(64);
        Ok(View {
            start,
            bytes,
            watched: AtomicBool::new(false),
            dirty: (0..words).map(|_| AtomicU64::new(0)).collect(),
        })
    }

    fn pages(&self) -> u64 {
        self.bytes / PAGE_BYTES
    }

    /// Sets the protection of `pages` pages from `first`, and returns whether that succeeded.
    fn protect(&self, first: u64, pages: u64, may: libc::c_int) -> bool {
        let start = (self.start + first * PAGE_BYTES).max(LOWEST);
        let end = self.start + (first + pages) * PAGE_BYTES;
        if end <= start {
            return true;
        }
        // SAFETY: the range lies within this view's own mapping, which only the guest's code uses.
        unsafe { libc::mprotect(start as *mut libc::c_void, (end - start) as usize, may) == 0 }
    }
}

impl Drop for View {
    fn drop(&mut self) {
        let start = self.start.max(LOWEST);
        let bytes = (self.start + self.bytes - start) as usize;
        // SAFETY: this view owns the mapping, and every thread that runs guest code keeps the views alive.
        unsafe { libc::munmap(start as *mut libc::c_void, bytes) };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writes_are_tracked_until_cleared() {
        let memory =
            crate::builtin::memory::allocate(2, crate::builtin::memory::Backing::Shared).unwrap();
        let views = Views::map(&memory).unwrap();
        assert!(Views::map(&memory).is_err(), "the addresses are taken");
        assert!(views.allow(0x5_1234), "it may write");
        assert_eq!(views.dirty_pages(0).iter().sum::<u64>(), 0);
        views.log(true);
        for page in [0x51, 0x52, 0x91] {
            assert!(views.allow(page << 12));
        }
        assert_eq!(views.dirty_pages(0)[1..3], [0b110 << 16, 0b10 << 16]);
        views.clear(0, 64, 64, &[0b10 << 16]);
        assert_eq!(views.dirty_pages(0)[1..3], [0b100 << 16, 0b10 << 16]);
        assert!(!views.allow(2 << 20), "there is no memory");
        assert!(!views.allow(0x1000), "nor is it for programs");
        views.log(false);
        assert_eq!(views.dirty_pages(0).iter().sum::<u64>(), 0);
    }
}
