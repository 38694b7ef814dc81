//! Tracks the pages that an outgoing migration must send again: those written by the guest (the accelerator's log) and
//! by devices (vm-memory's bitmap). A missed write would corrupt the guest on the destination.
//!
//! [`DirtyLog::fetch`] reads the log without clearing it. [`DirtyLog::clear`] clears a chunk just before its pages are read, so a
//! later write is logged again. vm-memory's bitmap can only be read and reset together, so its bits are kept here until they are
//! cleared. Both logs then behave alike, however often they are fetched.

use std::sync::{Arc, Mutex, MutexGuard};

use host_util::lock::MutexExt;
use vm_memory::bitmap::AtomicBitmap;
use vm_memory::{GuestMemoryBackend, GuestMemoryRegion, GuestRegionMmap};

use crate::builtin::accelerator::Vm;
use crate::builtin::kvm::error::{KvmError, kvm_error};
use crate::builtin::layout::PAGE_BYTES;

/// Pages that one word of a bitmap stands for; ranges to clear begin at a multiple.
pub const PAGES_PER_WORD: u64 = 64;

/// Dirty logging under way; ends when dropped.
#[derive(Debug)]
pub struct DirtyLog {
    vm: Arc<Vm>,
    /// For each slot, the pages that devices wrote and that were not cleared since.
    written: Mutex<Vec<Vec<u64>>>,
}

impl DirtyLog {
    /// Starts logging. Earlier writes need not appear in the log, so the caller must send all pages once. The devices'
    /// bitmap is reset, because an incoming migration has marked every page.
    pub fn begin(vm: Arc<Vm>) -> Result<DirtyLog, KvmError> {
        vm.log_dirty_pages(true)?;
        for region in vm.memory().iter() {
            region.bitmap_of_devices().reset();
        }
        let words = |pages: u64| vec![0; pages.div_ceil(PAGES_PER_WORD) as usize];
        let written = vm
            .memory()
            .iter()
            .map(|region| words(region.len() / PAGE_BYTES))
            .collect();
        Ok(DirtyLog {
            vm,
            written: Mutex::new(written),
        })
    }

    fn written(&self) -> MutexGuard<'_, Vec<Vec<u64>>> {
        self.written.locked()
    }

    /// Returns the dirty bitmap of a slot (a RAM region, in address order), including device writes. Bit 0 of word 0 is
    /// the first page. No bit beyond the slot's end is set.
    pub fn fetch(&self, slot: u32) -> Result<Vec<u64>, KvmError> {
        let region = self.region(slot)?;
        let mut words = self.vm.dirty_pages(slot, region.len())?;
        let mut written = self.written();
        let written = written
            .get_mut(slot as usize)
            .map_or(&mut [][..], |words| &mut words[..]);
        let fresh = region.bitmap_of_devices().get_and_reset();
        for ((word, written), fresh) in words.iter_mut().zip(written).zip(fresh) {
            *written |= fresh;
            *word |= *written;
        }
        let used = region.len() / PAGE_BYTES % PAGES_PER_WORD;
        if let Some(last) = words.last_mut()
            && used != 0
        {
            *last &= (1 << used) - 1;
        }
        Ok(words)
    }

    /// Clears the pages of a slot that are set in `bits`, whose first bit is `first_page`, so that the
    /// next write to them is logged.
    ///
    /// `first_page` must be a multiple of [`PAGES_PER_WORD`].
    pub fn clear(&self, slot: u32, first_page: u64, bits: &[u64]) -> Result<(), KvmError> {
        if bits.is_empty() {
            return Ok(());
        }
        if let Some(written) = self.written().get_mut(slot as usize) {
            let from = ((first_page / PAGES_PER_WORD) as usize).min(written.len());
            for (written, bits) in written[from..].iter_mut().zip(bits) {
                *written &= !bits;
            }
        }
        let left = (self.region(slot)?.len() / PAGE_BYTES).saturating_sub(first_page);
        let pages = left.min(bits.len() as u64 * PAGES_PER_WORD);
        self.vm.clear_dirty_pages(slot, first_page, pages, bits)
    }

    fn region(&self, slot: u32) -> Result<&GuestRegionMmap<AtomicBitmap>, KvmError> {
        let missing = || kvm_error("a memory slot")(kvm_ioctls::Error::new(libc::ENOENT));
        self.vm
            .memory()
            .iter()
            .nth(slot as usize)
            .ok_or_else(missing)
    }
}

impl Drop for DirtyLog {
    fn drop(&mut self) {
        if let Err(error) = self.vm.log_dirty_pages(false) {
            tracing::error!(%error, "cannot disable dirty logging; the guest will run slower");
        }
    }
}

/// The whole bitmap of a region, which the `GuestMemoryRegion` trait shows only in slices.
trait DeviceBitmap {
    fn bitmap_of_devices(&self) -> &AtomicBitmap;
}

impl DeviceBitmap for GuestRegionMmap<AtomicBitmap> {
    fn bitmap_of_devices(&self) -> &AtomicBitmap {
        use std::ops::Deref;
        self.deref().bitmap()
    }
}
