//! VM backups as files, in a local directory or on a volume.
//!
//! ```text
//!  db-20261223020000123.json          manifest: the VM's specification, and each file's length and checksum
//!  db-20261223020000123-disk0.qcow2   a full backup of disk 0
//!  db-20261224020000456-disk0.qcow2   the blocks written since, with the previous file as its backing file
//!  .db-20261225020000789.incomplete   marks a backup that is being written or removed
//!  .db-20261222020000012.deleted      marks a deleted backup whose files other backups still need
//!  .db-20261221020000345.MS.trashed   the manifest of a backup that was moved to the trash at that time
//!  .trash-ages                        the time that each backup has spent in the trash
//! ```
//!
//! A backup exists once its manifest does. The manifest is written last and removed first, so a crash leaves only marked
//! files, which the next backup or prune removes.
//!
//! The files are qcow2, written in one pass with the header last. The checksum covers each block that a file defines, rather
//! than the file's bytes, so writing and restoring need no second pass. A manifest lists its whole chain, and is ordered by
//! its sequence number. Names and retention periods use the wall clock.
//!
//! A marker is written before a backup's data and removed after its manifest. Pruning does the reverse, dependents first.
//! A deletion removes only the manifest, and leaves a marker of its own, which older releases ignore. Each deletion and prune
//! then removes the marked files that no manifest lists. A failed verification leaves `.FILE.damaged` beside the damaged file,
//! which starts a new chain.
//!
//! An encrypted file has a LUKS 1 header with a random master key, and its checksum covers that header and the ciphertext.
//! A backup key is 256 random bits, so the header uses the minimum of PBKDF2 iterations. The manifest has version 2. Its
//! specification is sealed, except for the UUID and tags that retention and access checks need.
//!
//! | Module | Purpose |
//! |---|---|
//! | `directory` | The storage that holds backups |
//! | `key` | The secret that encrypts backups |
//! | `luks` | Encrypts the data of one file |
//! | `manifest` | The JSON description of a backup |
//! | `qcow2` | Reads and writes one qcow2 file |
//! | `chain` | Reads and verifies a chain of files |
//! | `retention` | Decides which backups to keep |
//! | `repository` | Writes, lists, checks and removes backups |

#![forbid(unsafe_code)]

mod chain;
mod directory;
mod key;
mod luks;
mod manifest;
mod qcow2;
mod repository;
mod retention;
#[cfg(test)]
mod tests;

use std::io;

use bytes::Bytes;

pub use chain::Chain;
pub use directory::{Directory, LocalDirectory};
pub use key::{BackupKey, KeyError};
pub use manifest::{DiskBackup, Encryption, Layer, Manifest, split_name};
pub use repository::{DeleteError, DiskPlan, DiskReader, Listing, Plan, Repository, TrashEntry};
pub use retention::{Retention, Verdict};

/// The most files that a restore of one disk needs. The next backup after that is a full one.
pub const CHAIN_MAX: usize = 16;

/// The unit in which backups are stored, in bytes. Snapshots use the same.
pub const BLOCK_BYTES: u64 = 64 << 10;

/// A range of a disk. It starts at a block boundary, and ends at one or at the end of the disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Extent {
    pub offset: u64,
    pub length: u64,
    /// The contents; empty for all zeroes.
    pub data: Bytes,
}

/// A failure to write or read a backup.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    #[error("cannot {action} {file}: {source}")]
    Io {
        action: &'static str,
        file: String,
        source: io::Error,
    },
    #[error(
        "there is no backup {name}; list the backups with: clusterctl backup list --volume VOLUME (or --dir DIRECTORY)"
    )]
    NotFound { name: String },
    #[error("{file} is not a backup manifest: {problem}")]
    Manifest { file: String, problem: String },
    /// A file is missing, truncated or changed.
    #[error(
        "the backup file {file} is damaged: {problem}; use another backup or another copy of this file"
    )]
    Damaged { file: String, problem: String },
    /// Another program has rewritten a file in a format that Baton does not write.
    #[error("the backup file {file} was converted by another program: {feature}")]
    Converted { file: String, feature: &'static str },
    /// The extents of a disk are unaligned, out of order or out of range.
    #[error("received an invalid disk range: {length} bytes at offset {offset}")]
    Range { offset: u64, length: u64 },
}

impl BackupError {
    /// The API's code for this error.
    pub fn code(&self) -> &'static str {
        match self {
            BackupError::Io { .. } | BackupError::Range { .. } => "E-STORAGE",
            BackupError::NotFound { .. } => "E-NOTFOUND",
            BackupError::Manifest { .. }
            | BackupError::Damaged { .. }
            | BackupError::Converted { .. } => "E-DAMAGED",
        }
    }

    fn io(action: &'static str, file: &str) -> impl FnOnce(io::Error) -> BackupError {
        move |source| BackupError::Io {
            action,
            file: file.to_owned(),
            source,
        }
    }

    fn damaged(file: &str, problem: impl Into<String>) -> BackupError {
        BackupError::Damaged {
            file: file.to_owned(),
            problem: problem.into(),
        }
    }
}
