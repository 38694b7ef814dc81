//! Allocates guest memory, with huge pages if available. Uses `unsafe` for `madvise`.
#![allow(unsafe_code)]

use std::fs::File;
use std::io;
use std::sync::Arc;

use nix::sys::memfd::{MFdFlags, memfd_create};
use vm_memory::bitmap::{AtomicBitmap, Bitmap};
use vm_memory::{
    FileOffset, GuestAddress, GuestMemoryBackend, GuestMemoryMmap, GuestMemoryRegion,
    GuestRegionMmap, MmapRegion,
};

use crate::builtin::devices::GuestMemory;
use crate::builtin::layout::{HIGH_RAM_START, LOW_RAM_END, PAGE_BYTES};

#[derive(Debug, thiserror::Error)]
pub enum MemoryError {
    #[error("cannot reserve {mib} MiB of guest memory: {source}")]
    Reserve { mib: u64, source: io::Error },
    #[error("cannot map {mib} MiB of guest memory: {reason}")]
    Map { mib: u64, reason: String },
}

/// The regions of a guest with `bytes` of memory: first address and length.
pub fn regions(bytes: u64) -> Vec<(u64, u64)> {
    if bytes <= LOW_RAM_END {
        vec![(0, bytes)]
    } else {
        vec![(0, LOW_RAM_END), (HIGH_RAM_START, bytes - LOW_RAM_END)]
    }
}

/// The host memory behind guest RAM.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Backing {
    /// Private anonymous memory, the only kind that gets huge pages on most hosts. With small pages, a guest is slower,
    /// and filling a destination takes seconds per GiB.
    Own,
    /// A memfd, which can be mapped a second time.
    Shared,
}

/// Reserves and maps `mib` MiB; pages are filled in as they are touched.
pub fn allocate(mib: u64, backing: Backing) -> Result<GuestMemory, MemoryError> {
    let ranges = regions(mib << 20);
    let memory = match backing {
        Backing::Own => own(&ranges),
        Backing::Shared => {
            let reserve = |source: io::Error| MemoryError::Reserve { mib, source };
            let descriptor = memfd_create(c"guest-memory", MFdFlags::MFD_CLOEXEC)
                .map_err(|error| reserve(error.into()))?;
            let file = File::from(descriptor);
            file.set_len(mib << 20).map_err(reserve)?;
            shared(&ranges, Arc::new(file))
        }
    };
    let memory = memory.map_err(|error| MemoryError::Map {
        mib,
        reason: error.to_string(),
    })?;
    for region in memory.iter() {
        if let Err(error) = advise(region.as_ptr(), region.len() as usize, libc::MADV_DONTDUMP) {
            tracing::debug!(%error, "cannot exclude guest memory from core dumps");
        }
        // Refused where the host has no huge pages for it; small pages serve as well.
        if let Err(error) = advise(region.as_ptr(), region.len() as usize, libc::MADV_HUGEPAGE) {
            tracing::debug!(%error, "no huge pages for guest memory");
        }
    }
    Ok(Arc::new(memory))
}

#[derive(Debug, thiserror::Error)]
enum MapError {
    #[error(transparent)]
    Mmap(#[from] vm_memory::mmap::MmapRegionError),
    #[error("the region exceeds the address space")]
    AddressSpace,
    #[error(transparent)]
    Regions(#[from] vm_memory::GuestRegionCollectionError),
    #[error(transparent)]
    Ranges(#[from] vm_memory::mmap::FromRangesError),
}

fn own(ranges: &[(u64, u64)]) -> Result<GuestMemoryMmap<AtomicBitmap>, MapError> {
    let regions = ranges.iter().map(|&(start, length)| {
        let mapping = aligned(length as usize)?;
        GuestRegionMmap::new(mapping, GuestAddress(start)).ok_or(MapError::AddressSpace)
    });
    let regions = regions.collect::<Result<Vec<_>, _>>()?;
    Ok(GuestMemoryMmap::from_regions(regions)?)
}

/// Creates a mapping that is aligned to a huge page, which nested paging needs to use huge pages. Linux 6.7 and later
/// align it automatically. Older kernels put each mapping directly below the previous one, so a small filler shifts it
/// into place.
fn aligned(length: usize) -> Result<MmapRegion<AtomicBitmap>, vm_memory::mmap::MmapRegionError> {
    const HUGE_PAGE_BYTES: usize = 2 << 20;
    let mapping = MmapRegion::new(length)?;
    let excess = mapping.as_ptr() as usize % HUGE_PAGE_BYTES;
    if excess == 0 || length < HUGE_PAGE_BYTES {
        return Ok(mapping);
    }
    drop(mapping);
    let _filler = MmapRegion::<()>::new(excess)?;
    MmapRegion::new(length)
}

fn shared(
    ranges: &[(u64, u64)],
    file: Arc<File>,
) -> Result<GuestMemoryMmap<AtomicBitmap>, MapError> {
    let mut offset = 0;
    let ranges = ranges.iter().map(|&(start, length)| {
        let place = FileOffset::from_arc(file.clone(), offset);
        offset += length;
        (GuestAddress(start), length as usize, Some(place))
    });
    let ranges: Vec<_> = ranges.collect();
    Ok(GuestMemoryMmap::from_ranges_with_files(ranges)?)
}

/// Zeroes all memory by releasing it to the host. Marks every page dirty, so that a running migration sends it again.
pub fn clear(memory: &GuestMemory) -> io::Result<()> {
    for region in memory.iter() {
        advise(region.as_ptr(), region.len() as usize, unused(region))?;
        region.bitmap().mark_dirty(0, region.len() as usize);
    }
    Ok(())
}

/// Releases the whole pages in a range to the host. They become zero, and are marked dirty for a running migration.
pub fn give_back(memory: &GuestMemory, address: u64, bytes: u64) -> io::Result<()> {
    let first = address.next_multiple_of(PAGE_BYTES);
    let end = (address + bytes) & !(PAGE_BYTES - 1);
    let region = memory.find_region(GuestAddress(first));
    let region = region.ok_or(io::ErrorKind::InvalidInput)?;
    let start = first - region.start_addr().0;
    let pages = end.saturating_sub(first).min(region.len() - start) / PAGE_BYTES;
    if pages == 0 {
        return Ok(());
    }
    // The range was just checked against the mapping.
    let at = region.as_ptr().wrapping_add(start as usize);
    let bytes = (pages * PAGE_BYTES) as usize;
    advise(at, bytes, unused(region))?;
    region.bitmap().mark_dirty(start as usize, bytes);
    Ok(())
}

/// Returns the advice that zeroes pages in all mappings, including KVM's. A memfd needs a hole punched.
fn unused(region: &GuestRegionMmap<AtomicBitmap>) -> libc::c_int {
    match region.file_offset() {
        Some(_) => libc::MADV_REMOVE,
        None => libc::MADV_DONTNEED,
    }
}

/// Discards pages of one region. They then read as zero, or block if they are registered with
/// [`crate::builtin::userfault`].
pub fn forget(memory: &GuestMemory, region: usize, first_page: u64, pages: u64) -> io::Result<()> {
    let region = memory.iter().nth(region);
    let (start, bytes) = (first_page * PAGE_BYTES, pages * PAGE_BYTES);
    let region = region.filter(|region| start + bytes <= region.len());
    let region = region.ok_or(io::ErrorKind::InvalidInput)?;
    // The range was just checked against the mapping.
    let first = region.as_ptr().wrapping_add(start as usize);
    advise(first, bytes as usize, unused(region))
}

fn advise(start: *mut u8, length: usize, advice: libc::c_int) -> io::Result<()> {
    // SAFETY: the range is a mapping, or whole pages of one, that `GuestMemoryMmap` owns and keeps mapped while its caller borrows it; the
    // advice keeps the mapping, and its contents are only ever reached through volatile accesses.
    let answer = unsafe { libc::madvise(start.cast(), length, advice) };
    if answer == 0 {
        Ok(())
    } else {
        Err(io::Error::last_os_error())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_memory_continues_above_4_gib() {
        assert_eq!(regions(64 << 20), [(0, 64 << 20)]);
        assert_eq!(regions(LOW_RAM_END), [(0, LOW_RAM_END)]);
        assert_eq!(
            regions(4 << 30),
            [(0, LOW_RAM_END), (1 << 32, (4 << 30) - LOW_RAM_END)]
        );
    }

    #[test]
    fn memory_is_zero_and_a_write_marks_its_page() {
        for backing in [Backing::Own, Backing::Shared] {
            is_zero_and_a_write_marks_its_page(backing);
        }
    }

    #[test]
    fn memory_is_aligned_to_a_huge_page() {
        // Other mappings must not affect the alignment.
        let _small: Vec<_> = (0..5).map(|_| allocate(1, Backing::Own)).collect();
        let memory = allocate(6, Backing::Own).unwrap();
        let region = memory.iter().next().unwrap();
        assert_eq!(region.as_ptr() as usize % (2 << 20), 0);
    }

    fn is_zero_and_a_write_marks_its_page(backing: Backing) {
        use vm_memory::Bytes;
        let memory = allocate(4, backing).unwrap();
        assert_eq!(memory.read_obj::<u64>(GuestAddress(0x1234)).unwrap(), 0);
        memory.write_obj(7u64, GuestAddress(0x3000)).unwrap();
        let region = memory.iter().next().unwrap();
        assert!(region.bitmap().dirty_at(0x3000));
        assert!(!region.bitmap().dirty_at(0x4000));
        clear(&memory).unwrap();
        assert_eq!(memory.read_obj::<u64>(GuestAddress(0x3000)).unwrap(), 0);
        assert!(region.bitmap().dirty_at(0x4000), "it may have changed");
    }
}
