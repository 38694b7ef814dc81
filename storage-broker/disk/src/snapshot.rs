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
//! The caller supplies the list of files ([`cluster_model::storage::snapshots`]).

mod cow_disk;
mod merge;
mod view;
mod writer;

#[cfg(test)]
mod tests;

pub use cluster_model::storage::snapshots::{BLOCK_BYTES, ENTRY_BYTES};
use xxhash_rust::xxh3::xxh3_64;

pub use self::cow_disk::{CowDisk, WritePause};
pub use self::merge::Merge;
pub use self::view::{SnapshotLayer, SnapshotView, ViewError};
pub use self::writer::{Observer, SnapshotWriter};

// Former names, kept for compatibility.
#[doc(hidden)]
pub use self::{
    cow_disk::CowDisk as KeepingDisk, cow_disk::WritePause as StandStill,
    view::SnapshotLayer as Through, writer::SnapshotWriter as Kept,
};

/// Entries that are read at a time, and how many bytes of the disk they stand for: 32 MiB.
pub(crate) const PAGE_ENTRIES: u64 = 512;

/// What a file says of a block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Entry {
    /// Nothing was written there since the snapshot.
    Unkept,
    /// It was all zeroes.
    Zeroes,
    /// Something was written there since; what was there before is not in this file.
    Noted,
    /// The block is in the file, and has this sum.
    Kept(u64),
}

impl Entry {
    /// Of a block with that content.
    fn of(block: &[u8]) -> Entry {
        if is_zeroes(block) {
            return Entry::Zeroes;
        }
        // Above the numbers that mean something else.
        Entry::Kept(xxh3_64(block).max(8))
    }

    fn from_number(number: u64) -> Entry {
        match number {
            0 => Entry::Unkept,
            1 => Entry::Zeroes,
            2 => Entry::Noted,
            sum => Entry::Kept(sum),
        }
    }

    fn number(self) -> u64 {
        match self {
            Entry::Unkept => 0,
            Entry::Zeroes => 1,
            Entry::Noted => 2,
            Entry::Kept(sum) => sum,
        }
    }
}

/// Whether all bytes are 0.
pub(crate) fn is_zeroes(bytes: &[u8]) -> bool {
    // In words, which compilers compare many at a time.
    let (first, words) = bytes.split_at(bytes.len() % 16);
    first.iter().all(|byte| *byte == 0) && words.chunks_exact(16).all(|word| word == [0; 16])
}

/// The entries that a piece of a table has.
fn entries(table: &[u8]) -> impl Iterator<Item = Entry> + '_ {
    let numbers = table.chunks_exact(ENTRY_BYTES as usize);
    numbers.map(|number| {
        let number = number.try_into().map(u64::from_le_bytes);
        Entry::from_number(number.unwrap_or(0))
    })
}
