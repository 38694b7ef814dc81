//! The cached table of one snapshot file, and the plan for each commit to it. This module does no I/O.
//!
//! A *commit* writes entries and flushes the file once, for all waiting blocks. Only one commit runs at a time.
//!
//! ```text
//!  block:   free ─► being copied ─► copied ── commit ─► ready ── commit ─► has an entry, and may be overwritten
//!            └── nothing to copy: zeroes, or a tracker ───┘
//!
//!  region:  exact ── commit ─► marked ahead ── idle ─► to be trimmed ── commit ─► exact
//! ```
//! A *region* is the part of the disk that one table page covers. A busy tracker gives all its blocks an entry at once, and
//! notes in memory which of them are really written. A *trim* removes the other entries.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;
use std::ops::Range;

use cluster_model::SnapshotKind;

use super::{Entry, PAGE_ENTRIES};

/// Blocks that are copied together: 1 MiB, so that a large write waits for a few requests and not for hundreds.
const COPY_BATCH_MAX: usize = 16;

/// The regions that are marked ahead at a time. A crash adds them to the next incremental backup: at most 8 GiB per disk.
const REGIONS_MAX: usize = 256;

/// A tracker marks ahead once this many blocks were first written in the current and the previous period. Fewer flushes cost a
/// guest little, and a crash then adds nothing to its next backup.
const BUSY_BLOCKS_MIN: u64 = 32;

/// One bit for each block of a table page.
pub(super) type Page = [u64; PAGE_ENTRIES as usize / 64];

const FULL: Page = [u64::MAX; _];

pub(super) fn set(page: &mut Page, block: u64) {
    page[(block % PAGE_ENTRIES / 64) as usize] |= 1 << (block % 64);
}

fn is_set(page: &Page, block: u64) -> bool {
    page[(block % PAGE_ENTRIES / 64) as usize] & 1 << (block % 64) != 0
}

/// The cached state of a file's table.
#[derive(Debug)]
pub(super) struct Table {
    kind: SnapshotKind,
    disk_blocks: u64,
    /// For each page loaded so far, the blocks that have a stable entry and must keep it.
    pub(super) pages: BTreeMap<u64, Page>,
    /// The blocks that are between free and having an entry.
    busy: BTreeSet<u64>,
    /// The blocks whose contents are in the file, and not flushed.
    copied: Vec<(u64, Entry)>,
    /// The blocks whose entries may be written.
    ready: Vec<(u64, Entry)>,
    /// The regions that are marked ahead, by page.
    regions: BTreeMap<u64, Region>,
    /// The pages that are waiting for a trim, or being trimmed.
    trims: BTreeSet<u64>,
    /// The numbers of blocks first written in the previous and the current period.
    first_writes: [u64; 2],
}

#[derive(Debug)]
struct Region {
    /// Whether the commit that marks it has succeeded.
    is_stable: bool,
    /// Whether one of its blocks was first written in the current period.
    is_used: bool,
}

/// The next step before a range may be overwritten.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Next {
    Nothing,
    /// A block waits for a commit, or for another task's copy.
    Commit,
    /// This table page must be loaded first.
    LoadPage(u64),
    /// The caller must copy these blocks, and then call [`Table::enqueue`] or [`Table::release`].
    Copy(Vec<u64>),
}

/// The plan for one commit.
#[derive(Debug)]
pub(super) struct Commit {
    /// Runs of entries, each with its first block. They do not overlap.
    pub(super) writes: Vec<(u64, Vec<Entry>)>,
    /// The blocks that get their entries.
    pub(super) entered: Vec<u64>,
    /// The blocks whose contents the flush makes stable.
    copied: Vec<(u64, Entry)>,
    marked_pages: Vec<u64>,
    trimmed_pages: Vec<u64>,
}

impl Table {
    pub(super) fn new(kind: SnapshotKind, disk_blocks: u64) -> Table {
        Table {
            kind,
            disk_blocks,
            pages: BTreeMap::new(),
            busy: BTreeSet::new(),
            copied: Vec::new(),
            ready: Vec::new(),
            regions: BTreeMap::new(),
            trims: BTreeSet::new(),
            first_writes: [0; 2],
        }
    }

    /// Whether a block may be overwritten now. If so, its entry stays.
    pub(super) fn admit(&mut self, block: u64) -> bool {
        let page = block / PAGE_ENTRIES;
        if self.pages.get(&page).is_some_and(|it| is_set(it, block)) {
            return true;
        }
        let Some(region) = self.regions.get_mut(&page).filter(|it| it.is_stable) else {
            return false;
        };
        region.is_used = true;
        self.first_writes[1] += 1;
        self.keep_entry(block);
        true
    }

    fn keep_entry(&mut self, block: u64) {
        let page = block / PAGE_ENTRIES;
        if let Some(bits) = self.pages.get_mut(&page) {
            set(bits, block);
            if *bits == FULL {
                // Nothing is left to trim.
                self.regions.remove(&page);
            }
        }
    }

    pub(super) fn next(&mut self, blocks: Range<u64>) -> Next {
        let mut pages = blocks.start / PAGE_ENTRIES..blocks.end.div_ceil(PAGE_ENTRIES);
        if let Some(page) = pages.find(|page| !self.pages.contains_key(page)) {
            return Next::LoadPage(page);
        }
        let (mut copy, mut waits) = (Vec::new(), false);
        for block in blocks {
            if copy.len() == COPY_BATCH_MAX {
                break;
            }
            if self.admit(block) {
                continue;
            }
            waits = true;
            match (self.busy.insert(block), self.kind) {
                (false, _) => {}
                (true, SnapshotKind::Contents) => copy.push(block),
                (true, SnapshotKind::Changes) => {
                    self.first_writes[1] += 1;
                    self.ready.push((block, Entry::Changed));
                }
            }
        }
        match (copy.is_empty(), waits) {
            (false, _) => Next::Copy(copy),
            (true, true) => Next::Commit,
            (true, false) => Next::Nothing,
        }
    }

    /// Queues the entry of a block that has been copied.
    pub(super) fn enqueue(&mut self, block: u64, entry: Entry) {
        match entry {
            Entry::Preserved(_) => self.copied.push((block, entry)),
            _ => self.ready.push((block, entry)),
        }
    }

    /// Ends the work on a block. Without an entry, it is free again.
    pub(super) fn release(&mut self, block: u64) {
        self.busy.remove(&block);
    }

    /// Whether a new commit would have something to do.
    pub(super) fn has_work(&self) -> bool {
        self.has_trims() || !self.copied.is_empty() || !self.ready.is_empty()
    }

    pub(super) fn has_trims(&self) -> bool {
        !self.trims.is_empty()
    }

    /// Plans a commit of everything that waits. The previous commit must have ended.
    pub(super) fn plan(&mut self, may_mark_ahead: bool) -> Commit {
        let is_busy = self.first_writes.iter().sum::<u64>() >= BUSY_BLOCKS_MIN;
        let marks_ahead = may_mark_ahead && is_busy && self.kind == SnapshotKind::Changes;
        let trimmed = self.trims.iter().map(|page| (*page, self.pages[page]));
        let mut whole_pages: BTreeMap<u64, Page> = trimmed.collect();
        let (mut ready, mut single, mut marked_pages) = (take(&mut self.ready), vec![], vec![]);
        ready.sort_unstable_by_key(|(block, _)| *block);
        for &(block, entry) in &ready {
            let page = block / PAGE_ENTRIES;
            if let Some(bits) = whole_pages.get_mut(&page) {
                set(bits, block);
            } else if marks_ahead && self.regions.len() < REGIONS_MAX {
                let (is_stable, is_used) = (false, true);
                self.regions.insert(page, Region { is_stable, is_used });
                whole_pages.insert(page, FULL);
                marked_pages.push(page);
            } else {
                single.push((block, entry));
            }
        }
        // Only these entries are written: a merge may be writing their neighbours.
        let runs = single.chunk_by(|(one, _), (next, _)| one + 1 == *next);
        let runs = runs.map(|run| (run[0].0, run.iter().map(|(_, entry)| *entry).collect()));
        let whole_pages = whole_pages.iter();
        let whole_pages = whole_pages.map(|(page, bits)| self.tracker_page(*page, bits));
        Commit {
            writes: runs.chain(whole_pages).collect(),
            entered: ready.iter().map(|(block, _)| *block).collect(),
            copied: take(&mut self.copied),
            marked_pages,
            trimmed_pages: self.trims.iter().copied().collect(),
        }
    }

    /// Returns the first block and the entries of a tracker's page.
    fn tracker_page(&self, page: u64, bits: &Page) -> (u64, Vec<Entry>) {
        let first = page * PAGE_ENTRIES;
        let blocks = first..self.disk_blocks.min(first + PAGE_ENTRIES);
        let entries = blocks.map(|block| {
            if is_set(bits, block) {
                Entry::Changed
            } else {
                Entry::Unchanged
            }
        });
        (first, entries.collect())
    }

    pub(super) fn succeed(&mut self, commit: Commit) {
        for page in &commit.marked_pages {
            // A region that was given up meanwhile stays on the list of trims.
            if let Some(region) = self.regions.get_mut(page) {
                region.is_stable = true;
            }
        }
        for page in &commit.trimmed_pages {
            self.trims.remove(page);
        }
        for block in commit.entered {
            self.keep_entry(block);
            self.release(block);
        }
        // Blocks that arrived during the commit may lie in a region that it has marked.
        for (block, entry) in take(&mut self.ready) {
            if self.admit(block) {
                self.release(block)
            } else {
                self.ready.push((block, entry))
            }
        }
        self.ready.extend(commit.copied);
    }

    /// Forgets a commit of which any part may be in the file. Surplus entries are harmless, so a trim is not repeated.
    pub(super) fn fail(&mut self, commit: Commit) {
        for page in &commit.marked_pages {
            self.regions.remove(page);
        }
        for page in &commit.trimmed_pages {
            self.trims.remove(page);
        }
        let copied = commit.copied.into_iter().map(|(block, _)| block);
        for block in copied.chain(commit.entered) {
            self.release(block);
        }
    }

    /// Gives up the regions that had no first write in this period, and begins the next one.
    pub(super) fn end_period(&mut self) {
        self.first_writes = [self.first_writes[1], 0];
        let idle = self.regions.extract_if(.., |_, it| !take(&mut it.is_used));
        self.trims.extend(idle.map(|(page, _)| page));
    }

    /// Gives up all regions. Later first writes to them wait for a commit, which follows or includes the trim.
    pub(super) fn give_up_regions(&mut self) {
        self.trims.extend(take(&mut self.regions).into_keys());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A tracker of an empty table with this many pages.
    fn tracker(pages: u64) -> Table {
        let mut table = Table::new(SnapshotKind::Changes, pages * PAGE_ENTRIES);
        table.pages = (0..pages).map(|page| (page, Page::default())).collect();
        table
    }

    /// Writes these blocks at once, and returns the number of entries that their commit sets.
    fn write(table: &mut Table, blocks: impl Iterator<Item = u64>) -> usize {
        for block in blocks {
            table.next(block..block + 1);
        }
        let commit = table.plan(true);
        let entries = commit.writes.iter().flat_map(|(_, entries)| entries);
        let count = entries.filter(|it| **it == Entry::Changed).count();
        table.succeed(commit);
        count
    }

    #[test]
    fn regions_beyond_the_limit_get_single_entries() {
        let mut table = tracker(300);
        let set = write(&mut table, (0..300).map(|page| page * PAGE_ENTRIES));
        assert_eq!(set, 256 * 512 + 44);
    }

    #[test]
    fn a_slow_writer_is_never_marked_ahead() {
        let mut table = tracker(1);
        for period in 0..20 {
            assert_eq!(write(&mut table, period * 15..(period + 1) * 15), 15);
            table.end_period();
        }
    }

    #[test]
    fn only_idle_regions_are_trimmed() {
        let mut table = tracker(2);
        assert_eq!(write(&mut table, 492..532), 1024);
        table.end_period();
        assert!(table.admit(0) && !table.has_trims());
        table.end_period();
        assert!(table.admit(1) && !table.admit(600));
        let expected = [vec![Entry::Changed; 20], vec![Entry::Unchanged; 492]].concat();
        assert_eq!(table.plan(true).writes, [(512, expected)]);
    }

    #[test]
    fn a_sequential_writer_leaves_nothing_to_trim() {
        let mut table = tracker(300);
        for first in (0..300).map(|page| page * PAGE_ENTRIES) {
            assert_eq!(write(&mut table, first..first + 32), 512);
            assert_eq!(table.next(first..first + PAGE_ENTRIES), Next::Nothing);
        }
        table.give_up_regions();
        assert!(!table.has_work());
    }
}
