//! Gives the migration engine access to the built-in VMM's guest memory. The source reads pages and the log of *dirty*
//! pages, which were written since they were sent. The destination writes pages. The engine addresses a page by its RAM
//! region and its index there.

use std::sync::{Arc, Mutex, MutexGuard};

use host_util::lock::MutexExt;
use migration_core::{HostError, MemorySink, MemorySource, PAGE_SIZE, PostCopyPages, Region};
use vm_memory::bitmap::Bitmap;
use vm_memory::{Address, Bytes, GuestAddress, GuestMemoryBackend, GuestMemoryRegion};

use super::post_copy::MissingPages;
use crate::builtin::devices::GuestMemory;
use crate::builtin::dirty::DirtyLog;
use crate::builtin::machine::Machine;
use crate::builtin::userfault::UserFaults;

/// Guest memory on the source, for one migration attempt.
pub(super) struct OutgoingMemory {
    machine: Arc<Machine>,
    log: Mutex<Option<DirtyLog>>,
}

/// Guest memory on the destination.
pub(super) struct IncomingMemory {
    machine: Arc<Machine>,
    faults: Option<Arc<UserFaults>>,
}

fn regions(memory: &GuestMemory) -> Vec<Region> {
    memory
        .iter()
        .map(|region| Region {
            guest_address: region.start_addr().raw_value(),
            pages: region.len() / PAGE_SIZE as u64,
        })
        .collect()
}

/// Returns a page's guest-physical address. The engine names no page outside the regions.
fn address(memory: &GuestMemory, region: usize, page: u64) -> Result<GuestAddress, HostError> {
    let region = memory.iter().nth(region).ok_or("no such region")?;
    let offset = page
        .checked_mul(PAGE_SIZE as u64)
        .filter(|offset| *offset <= region.len());
    Ok(region
        .start_addr()
        .unchecked_add(offset.ok_or("no such page")?))
}

impl OutgoingMemory {
    pub(super) fn new(machine: Arc<Machine>) -> OutgoingMemory {
        OutgoingMemory {
            machine,
            log: Mutex::default(),
        }
    }

    fn log(&self) -> MutexGuard<'_, Option<DirtyLog>> {
        self.log.locked()
    }

    fn with_log<T>(
        &self,
        work: impl FnOnce(&DirtyLog) -> Result<T, HostError>,
    ) -> Result<T, HostError> {
        work(self.log().as_ref().ok_or("dirty logging is off")?)
    }
}

impl MemorySource for OutgoingMemory {
    fn regions(&self) -> Vec<Region> {
        regions(self.machine.memory())
    }

    fn start_dirty_log(&self) -> Result<(), HostError> {
        *self.log() = Some(DirtyLog::begin(self.machine.vm().clone())?);
        Ok(())
    }

    fn harvest_dirty(&self, region: usize) -> Result<Vec<u64>, HostError> {
        self.with_log(|log| Ok(log.fetch(region as u32)?))
    }

    fn clear_dirty(&self, region: usize, first_page: u64, bits: &[u64]) -> Result<(), HostError> {
        self.with_log(|log| Ok(log.clear(region as u32, first_page, bits)?))
    }

    fn read_pages(
        &self,
        region: usize,
        first_page: u64,
        buffer: &mut [u8],
    ) -> Result<(), HostError> {
        let memory = self.machine.memory();
        Ok(memory.read_slice(buffer, address(memory, region, first_page)?)?)
    }

    fn stop_dirty_log(&self) -> Result<(), HostError> {
        *self.log() = None;
        Ok(())
    }
}

impl IncomingMemory {
    pub(super) fn new(machine: Arc<Machine>, faults: Option<Arc<UserFaults>>) -> IncomingMemory {
        IncomingMemory { machine, faults }
    }

    /// Returns whether data was already received for a page.
    fn was_written(&self, region: usize, page: u64) -> bool {
        let region = self.machine.memory().iter().nth(region);
        let offset = page.saturating_mul(PAGE_SIZE as u64) as usize;
        region.is_none_or(|region| region.bitmap().dirty_at(offset))
    }
}

impl MemorySink for IncomingMemory {
    fn regions(&self) -> Vec<Region> {
        regions(self.machine.memory())
    }

    fn late_pages(&self) -> Option<Arc<dyn PostCopyPages>> {
        let faults = self.faults.clone()?;
        Some(Arc::new(MissingPages::new(self.machine.clone(), faults)))
    }

    fn write_pages(&self, region: usize, first_page: u64, data: &[u8]) -> Result<(), HostError> {
        let memory = self.machine.memory();
        Ok(memory.write_slice(data, address(memory, region, first_page)?)?)
    }

    fn arrived_pages(
        &self,
        region: usize,
        first_page: u64,
        buffer: &mut [u8],
    ) -> Result<(), HostError> {
        let memory = self.machine.memory();
        Ok(memory.read_slice(buffer, address(memory, region, first_page)?)?)
    }

    fn zero_pages(&self, region: usize, first_page: u64, count: u64) -> Result<(), HostError> {
        const ZEROES: [u8; PAGE_SIZE] = [0; PAGE_SIZE];
        for page in first_page..first_page.saturating_add(count) {
            // An unwritten page is already zero, and uses no host memory.
            if self.was_written(region, page) {
                self.write_pages(region, page, &ZEROES)?;
            }
        }
        Ok(())
    }
}
