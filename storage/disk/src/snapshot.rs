//! Copy-on-write disk snapshots: the file format, its writer and its readers.
//!
//! ```text
//!  file:  table, 8 bytes for each 64 KiB block │ the blocks, each at its own offset; holes where none is preserved
//!         0 unchanged · 1 was all zeroes · 2 changed, contents not preserved · otherwise preserved, and this is its checksum
//! ```
//! A block's contents reach stable storage before its entry is written, and the entry does before the disk's block is overwritten.
//! An entry therefore implies the block after any crash, and readers need no coordination:
//!
//! ```text
//!  read:  entry? ── yes ─► the block in this file          no ─► the next newer snapshot's file … ─► the disk itself;
//!                                                          start again if an entry has appeared meanwhile
//! ```
//! A change tracker may also list blocks that were not written, but it never omits one that was.
//!
//! The caller supplies the list of files ([`cluster_model::storage::snapshots`]).

mod committer;
mod cow_disk;
mod merge;
pub(crate) mod status;
mod table;
mod view;
mod write_ahead;
mod writer;

#[cfg(test)]
mod tests;

pub use cluster_model::storage::snapshots::{BLOCK_BYTES, ENTRY_BYTES};
use xxhash_rust::xxh3::xxh3_64;

pub use self::committer::Observer;
pub use self::cow_disk::{CowDisk, WritePause};
pub use self::merge::Merge;
pub use self::view::{SnapshotLayer, SnapshotView, ViewError};
pub use self::write_ahead::ExactTracking;
pub use self::writer::SnapshotWriter;

/// The number of entries in a table page, which is read at once and covers 32 MiB of the disk.
pub(crate) const PAGE_ENTRIES: u64 = 512;

/// The table entry for one block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Entry {
    /// The block has not been written since the snapshot.
    Unchanged,
    /// The block was all zeroes.
    Zeroes,
    /// The block may have been written, and this file does not hold its old contents.
    Changed,
    /// The old contents are in this file, with this checksum.
    Preserved(u64),
}

impl Entry {
    /// Returns the entry for a block with these contents.
    fn of(block: &[u8]) -> Entry {
        if is_zeroes(block) {
            return Entry::Zeroes;
        }
        // Smaller values are reserved for the other kinds of entry.
        Entry::Preserved(xxh3_64(block).max(8))
    }

    fn from_number(number: u64) -> Entry {
        match number {
            0 => Entry::Unchanged,
            1 => Entry::Zeroes,
            2 => Entry::Changed,
            sum => Entry::Preserved(sum),
        }
    }

    fn number(self) -> u64 {
        match self {
            Entry::Unchanged => 0,
            Entry::Zeroes => 1,
            Entry::Changed => 2,
            Entry::Preserved(sum) => sum,
        }
    }
}

pub(crate) fn is_zeroes(bytes: &[u8]) -> bool {
    // Comparing slices calls memcmp, which is also fast in an unoptimized build.
    static ZEROES: [u8; 4096] = [0; 4096];
    let mut pieces = bytes.chunks(ZEROES.len());
    pieces.all(|piece| *piece == ZEROES[..piece.len()])
}

/// Decodes a part of a table.
fn entries(table: &[u8]) -> impl Iterator<Item = Entry> + '_ {
    let numbers = table.as_chunks().0.iter();
    numbers.map(|number| Entry::from_number(u64::from_le_bytes(*number)))
}
