//! Delta encoding for pages that are sent again: the XOR of the previous and the new contents, which compresses well.
//!
//! A page always uses the same channel, whose frames are applied in order, so the destination has exactly the contents that the
//! source has cached. Reconnecting breaks that order, so each set of connections starts with an empty cache.
//!
//! A *channel* is one of a migration's parallel connections. Its compressor on the source owns a [`PageCache`], and the
//! destination calls [`restore`].

use crate::frame::{BATCH_PAGES_MAX, PageRun};
use crate::pages::PAGE_SIZE;

/// The cache size over all channels: 32 MiB. Deltas help little with a larger working set.
const PAGES_MAX: usize = 8_192;

/// A bitmap of the delta-encoded pages in a batch.
pub type Changed = [u64; BATCH_PAGES_MAX / 64];

/// A direct-mapped cache of the last contents sent for each page.
#[derive(Debug, Default)]
pub struct PageCache {
    /// The region and page in each slot.
    pages: Vec<Option<(u32, u64)>>,
    contents: Vec<u8>,
}

impl PageCache {
    /// Enables the cache, with the share of one of `channels`.
    pub fn remember(&mut self, channels: u16) {
        if self.pages.is_empty() {
            let slots = PAGES_MAX / usize::from(channels.max(1));
            self.pages = vec![None; slots];
            self.contents = vec![0; slots * PAGE_SIZE];
        }
    }

    /// Whether the cache is enabled.
    pub fn remembers(&self) -> bool {
        !self.pages.is_empty()
    }

    fn slot(&self, region: u32, page: u64) -> Option<usize> {
        let slots = self.pages.len() as u64;
        // A channel sees only every nth chunk of memory. Without mixing, its pages would collide in a few slots.
        let mixed = page ^ (page >> 9).wrapping_mul(0x9e37_79b9) ^ u64::from(region) << 7;
        (slots != 0).then(|| (mixed % slots) as usize)
    }

    /// Removes a page that was sent without updating the cache.
    pub fn forget(&mut self, region: u32, page: u64) {
        if let Some(at) = self.slot(region, page)
            && self.pages[at] == Some((region, page))
        {
            self.pages[at] = None;
        }
    }

    /// Removes all pages of these runs.
    pub fn forget_all(&mut self, runs: &[PageRun]) {
        if self.pages.is_empty() {
            return;
        }
        for run in runs {
            let pages = run.first_page..run.first_page + u64::from(run.count);
            pages.for_each(|page| self.forget(run.region, page));
        }
    }

    /// Replaces each cached page in `contents` with its delta, and caches the new contents of all pages in `runs`.
    pub fn replace(&mut self, runs: &[PageRun], contents: &mut [u8]) -> Changed {
        let mut changed = Changed::default();
        let pages = runs.iter().flat_map(|run| {
            let pages = run.first_page..run.first_page + u64::from(run.count);
            pages.map(|page| (run.region, page))
        });
        for (index, ((region, page), new)) in pages.zip(contents.chunks_mut(PAGE_SIZE)).enumerate()
        {
            let Some(at) = self.slot(region, page) else {
                break;
            };
            let old = &mut self.contents[at * PAGE_SIZE..(at + 1) * PAGE_SIZE];
            if self.pages[at] == Some((region, page)) {
                changed[index / 64] |= 1 << (index % 64);
                for (old, new) in old.iter_mut().zip(new) {
                    let difference = *old ^ *new;
                    (*old, *new) = (*new, difference);
                }
            } else {
                old.copy_from_slice(new);
                self.pages[at] = Some((region, page));
            }
        }
        changed
    }
}

/// Turns a delta back into a page, given the previous contents.
pub fn restore(changes: &mut [u8], had: &[u8]) {
    for (change, had) in changes.iter_mut().zip(had) {
        *change ^= had;
    }
}

/// Whether a batch's page is delta-encoded.
pub fn is_changed(changed: &Changed, index: usize) -> bool {
    // Pages beyond the batch limit are never deltas.
    let word = changed.get(index / 64);
    word.is_some_and(|word| word >> (index % 64) & 1 == 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run(first_page: u64, count: u32) -> PageRun {
        PageRun {
            region: 0,
            count,
            first_page,
        }
    }

    #[test]
    fn resent_page_becomes_a_delta() {
        let mut sent = PageCache::default();
        let first: Vec<u8> = (0..2 * PAGE_SIZE).map(|at| (at / 7) as u8).collect();
        assert_eq!(
            sent.replace(&[run(5, 2)], &mut first.clone()),
            [0; 4],
            "nothing is remembered yet"
        );
        sent.remember(2);
        let mut contents = first.clone();
        assert_eq!(sent.replace(&[run(5, 2)], &mut contents), [0; 4]);
        assert_eq!(contents, first);

        let mut second = first.clone();
        second[10] ^= 0xff;
        let mut contents = second.clone();
        let changed = sent.replace(&[run(5, 1), run(6, 1)], &mut contents);
        assert!(is_changed(&changed, 0) && is_changed(&changed, 1) && !is_changed(&changed, 2));
        assert_eq!(contents.iter().filter(|byte| **byte != 0).count(), 1);
        restore(&mut contents, &first);
        assert_eq!(contents, second);

        sent.forget(0, 5);
        sent.forget_all(&[run(6, 1)]);
        assert_eq!(sent.replace(&[run(5, 2)], &mut second.clone()), [0; 4]);
    }
}
