//! Installs the pages that arrive during post-copy, and reports the guest's page faults to the migration engine.
//!
//! In post-copy, the guest resumes on the destination before all of its memory has arrived. It must never read an
//! outdated page, so those are discarded first. An access to one then blocks in userfaultfd until the page is
//! installed.

use std::sync::Arc;
use std::time::Duration;

use migration_core::{CHUNK_PAGES, HostError, PAGE_SIZE, PostCopyPages};
use vm_memory::{GuestMemoryBackend, GuestMemoryRegion};

use crate::builtin::machine::Machine;
use crate::builtin::memory;
use crate::builtin::userfault::UserFaults;
use crate::builtin::usermode;

/// A huge page with more missing ranges than this is fetched whole. Discarding a range costs a system call and splits
/// the huge page, while sending another page costs a few microseconds.
const PIECES_MAX: u32 = 4;

const CHUNK_WORDS: usize = CHUNK_PAGES as usize / 64;

/// The guest pages that have not arrived yet.
pub(super) struct MissingPages {
    machine: Arc<Machine>,
    faults: Arc<UserFaults>,
}

impl MissingPages {
    pub(super) fn new(machine: Arc<Machine>, faults: Arc<UserFaults>) -> MissingPages {
        MissingPages { machine, faults }
    }

    /// Address in this process, and length, of each region.
    fn ranges(&self) -> Vec<(u64, u64)> {
        let regions = self.machine.memory().iter();
        let range = |region: &vm_memory::GuestRegionMmap<_>| (region.as_ptr() as u64, region.len());
        regions.map(range).collect()
    }

    /// Start and length of a part of a region in the second mapping, through which a user-mode guest accesses its memory
    /// at guest-physical addresses. Only such a guest's memory is a file. The kernel tracks faults per mapping.
    fn guest_view(&self, region: usize, first_page: u64, len: u64) -> Option<(u64, u64)> {
        let region = self.machine.memory().iter().nth(region)?;
        region.file_offset()?;
        let start = region.start_addr().0 + first_page * PAGE_SIZE as u64;
        let (start, end) = (start.max(usermode::LOWEST), start + len);
        (start < end).then(|| (start, end - start))
    }

    fn wake_guest(&self, region: usize, first_page: u64, len: u64) -> Result<(), HostError> {
        if let Some((start, len)) = self.guest_view(region, first_page, len) {
            self.faults.wake(start, len)?;
        }
        Ok(())
    }

    fn address(&self, region: usize, page: u64) -> Result<u64, HostError> {
        let ranges = self.ranges();
        let (start, _) = ranges.get(region).ok_or("no such region")?;
        Ok(start + page * PAGE_SIZE as u64)
    }
}

/// Marks each chunk with more than [`PIECES_MAX`] missing ranges as entirely missing, in a region of `pages`.
fn widen(missing: &mut [u64], pages: u64) {
    for (chunk, words) in missing.chunks_mut(CHUNK_WORDS).enumerate() {
        let mut before = 0;
        let mut pieces = 0;
        for word in words.iter() {
            // A piece begins where a page is missing and the one before it is not.
            pieces += (word & !(word << 1 | before)).count_ones();
            before = word >> 63;
        }
        if pieces > PIECES_MAX {
            words.fill(u64::MAX);
            let end = chunk as u64 * CHUNK_PAGES + words.len() as u64 * 64;
            // The last word may go beyond the region's end.
            for page in pages..end.max(pages) {
                words[(page % CHUNK_PAGES / 64) as usize] &= !(1 << (page % 64));
            }
        }
    }
}

impl PostCopyPages for MissingPages {
    fn await_pages(&self, missing: &mut [Vec<u64>]) -> Result<(), HostError> {
        let memory = self.machine.memory();
        for (region, ((start, len), missing)) in self.ranges().into_iter().zip(missing).enumerate()
        {
            // Register before discarding, or the kernel could form a huge page and fill the holes with zeroes.
            self.faults.watch(start, len)?;
            if let Some((start, len)) = self.guest_view(region, 0, len) {
                self.faults.watch(start, len)?;
            }
            widen(missing, len / PAGE_SIZE as u64);
            let mut page = 0;
            let is_missing = |page: u64| missing[(page / 64) as usize] >> (page % 64) & 1 == 1;
            let pages = len / PAGE_SIZE as u64;
            while page < pages {
                let first = page;
                while page < pages && is_missing(page) {
                    page += 1;
                }
                if page > first {
                    memory::forget(memory, region, first, page - first)?;
                }
                page += 1;
            }
        }
        Ok(())
    }

    fn touched(&self, wait: Duration) -> Result<Vec<(usize, u64)>, HostError> {
        let touched = self.faults.touched(wait)?;
        let place = |address: u64| {
            let mut regions = self.machine.memory().iter().enumerate();
            regions.find_map(|(number, region)| {
                let guest_view = region.file_offset().map(|_| region.start_addr().0);
                let mut starts = guest_view.into_iter().chain([region.as_ptr() as u64]);
                let start =
                    starts.find(|start| (*start..start + region.len()).contains(&address))?;
                Some((number, (address - start) / PAGE_SIZE as u64))
            })
        };
        Ok(touched.into_iter().filter_map(place).collect())
    }

    fn put_pages(&self, region: usize, first_page: u64, data: &[u8]) -> Result<(), HostError> {
        let address = self.address(region, first_page)?;
        self.faults.copy(address, data)?;
        self.wake_guest(region, first_page, data.len() as u64)
    }

    fn put_zeroes(&self, region: usize, first_page: u64, count: u64) -> Result<(), HostError> {
        let address = self.address(region, first_page)?;
        self.faults.zero(address, count * PAGE_SIZE as u64)?;
        self.wake_guest(region, first_page, count * PAGE_SIZE as u64)
    }

    fn all_there(&self) -> Result<(), HostError> {
        for (region, (start, len)) in self.ranges().into_iter().enumerate() {
            self.faults.leave(start, len)?;
            if let Some((start, len)) = self.guest_view(region, 0, len) {
                self.faults.leave(start, len)?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fragmented_chunk_is_fetched_whole() {
        let mut missing = vec![0u64; 700usize.div_ceil(64)];
        missing[0] = u64::MAX;
        missing[1] = 0b101_0111;
        // The first bits of word 1 continue the range of word 0.
        let few = missing.clone();
        widen(&mut missing, 700);
        assert_eq!(missing, few, "four pieces");
        missing[CHUNK_WORDS] = 0b1_0101_0101;
        widen(&mut missing, 700);
        assert_eq!(missing[..CHUNK_WORDS], few[..CHUNK_WORDS]);
        let rest: u32 = missing[CHUNK_WORDS..]
            .iter()
            .map(|word| word.count_ones())
            .sum();
        assert_eq!(rest, 700 - 512);
        assert_eq!(missing[CHUNK_WORDS + 2], (1 << 60) - 1);
    }
}
