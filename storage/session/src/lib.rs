//! The interface to storage that fences a session instead of a token: SMB 3 shares and Ceph RBD pools.
//!
//! A *disk* has a fencing token, which is stored with it, and a lock that one session holds at a time. Only that session
//! can write the disk or change its token. The storage broker builds claims from these parts; see
//! `docs/design/storage.md`.
//!
//! A *private file* has a name that begins with [`PRIVATE_PREFIX`], may contain `/`, and has neither token nor lock. It
//! is written once, as a [`Draft`]. A *shared file* has such a name too, but every host overwrites parts of it.
//!
//! No implementation signs in again or takes a lock by itself. Callers poll every future of a [`File`] that changes
//! something to its end. They may drop any other future.

use std::ops::Range;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;

/// The beginning of every private file's name.
pub const PRIVATE_PREFIX: &str = ".baton-";

pub type Result<T> = std::result::Result<T, StoreError>;

/// A failed operation. Each text names the cause and, if there is one, the remedy. None contains a secret.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum StoreError {
    #[error("the file does not exist")]
    NotFound,
    #[error("another file has that name")]
    Exists,
    /// The disk has this newer token.
    #[error("the disk has fencing token {0}")]
    NewerToken(u32),
    /// Another session has the lock.
    #[error("{0}")]
    Locked(String),
    /// The session has ended or has lost the lock. An unanswered write may land until the next session has the lock.
    #[error("{0}")]
    Lost(String),
    /// The server rejected the credentials. Another attempt with them could lock the account.
    #[error("{0}")]
    Rejected(String),
    #[error("{0}")]
    ReadOnly(String),
    #[error("{0}")]
    Full(String),
    /// The request can never succeed, for example because of a name or size.
    #[error("{0}")]
    Invalid(String),
    /// A later attempt may succeed. The failed one has no further effect.
    #[error("{0}")]
    Unavailable(String),
}

/// A share or pool, with the credentials for it.
#[async_trait]
pub trait Storage: Send + Sync {
    /// Signs in, with one attempt.
    async fn connect(&self) -> Result<Arc<dyn Session>>;

    /// Removes what exited sessions have left on the storage. The broker calls this every few minutes.
    async fn tidy(&self) -> Result<()>;
}

/// The capacity of a share or pool.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Space {
    pub size_bytes: u64,
    pub free_bytes: u64,
}

/// The attributes of a disk or private file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FileInfo {
    /// Differs between two files that had the same name, as far as the storage can tell. Every host sees the same.
    pub identity: u64,
    pub size_bytes: u64,
    /// 0 for a private file, and for a disk that Baton has never locked.
    pub token: u32,
}

/// The kind of a new file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NewFile {
    /// A sparse disk that reads as zeroes.
    Disk {
        size_bytes: u64,
        token: u32,
    },
    Private,
}

/// One sign-in. It ends, without blocking, when it and its files are dropped.
#[async_trait]
pub trait Session: Send + Sync {
    /// Whether the session is not known to have ended.
    fn is_open(&self) -> bool;

    /// Whether the server granted write access at the sign-in, if it states that.
    fn is_writable(&self) -> bool {
        true
    }

    /// Whether the session is known to be encrypted.
    fn is_encrypted(&self) -> bool {
        false
    }

    /// Whether a client without an account is known to be able to read the file.
    async fn is_public(&self, _name: &str) -> Result<bool> {
        Ok(false)
    }

    /// Restarts any timeout after which this host would give the session up.
    fn keep_waiting(&self) {}

    /// Describes the connection and its limitations for `volume add`, one line each. A line may begin with `WARNING:`.
    async fn describe(&self) -> Result<Vec<String>>;

    async fn space(&self) -> Result<Space>;

    /// Reads a file's current attributes, without a lock and without any cache.
    async fn stat(&self, name: &str) -> Result<Option<FileInfo>>;

    /// Reads only a disk's token, in the same way.
    async fn token(&self, name: &str) -> Result<Option<u32>> {
        Ok(self.stat(name).await?.map(|it| it.token))
    }

    /// Overwrites a few KiB of a shared file in one request, and creates the file if it is missing. The write need not be
    /// durable, and may land after a failure.
    async fn write_shared(&self, name: &str, offset: u64, data: Bytes) -> Result<()>;

    /// Reads a few KiB of a shared file without any cache, or fewer at its end. A file that does not exist is empty.
    async fn read_shared(&self, name: &str, offset: u64, length: u32) -> Result<Bytes>;

    /// Lists the disks that have a token.
    async fn list_disks(&self) -> Result<Vec<(String, FileInfo)>>;

    /// Lists the files and subdirectories in a directory of private files, with the sizes of the files. A directory
    /// that does not exist is empty.
    async fn list_private(&self, directory: &str) -> Result<Vec<(String, u64)>>;

    /// Returns the space that a disk occupies.
    async fn used_bytes(&self, name: &str) -> Result<u64>;

    /// Opens a file without locking it. With `may_lock`, this does all it can to make a later lock fast.
    async fn open(&self, name: &str, may_lock: bool) -> Result<Box<dyn File>>;

    async fn create(&self, file: NewFile) -> Result<Box<dyn Draft>>;

    /// Ends, for good, every other session of Baton that has the disk's lock or is taking it. On success, the lock is
    /// free unless the server ignores evictions or another program has the disk open.
    async fn evict(&self, name: &str) -> Result<()>;

    /// Renames a private file within its directory, and replaces any file of the new name.
    async fn rename_private(&self, from: &str, to: &str) -> Result<()>;

    /// Removes a private file, which may already be gone.
    async fn remove_private(&self, name: &str) -> Result<()>;
}

/// An open file. Calls may overlap, except that nothing overlaps [`File::lock`], [`File::unlock`] or [`File::remove`].
#[async_trait]
pub trait File: Send + Sync {
    /// Reads `length` bytes, or fewer at the current end of the file. Sees every write that any session has completed.
    /// Never returns made-up zeroes for a file that was deleted meanwhile.
    async fn read(&self, offset: u64, length: u32) -> Result<Bytes>;

    /// Returns the first range at or after `offset` that may hold data, or `None` if only holes follow. An empty range
    /// means that the search ended at its start.
    async fn next_data(&self, offset: u64) -> Result<Option<Range<u64>>>;

    /// Takes the lock, unless this file has it, and durably raises the disk's token. It never evicts a live session.
    /// On success, no write of an earlier holder can land any more, and those that landed are durable. After an error
    /// the file is unlocked.
    ///
    /// # Errors
    /// [`StoreError::Locked`], or [`StoreError::NewerToken`] if the token that it read under the lock is higher.
    async fn lock(&mut self, token: u32) -> Result<()>;

    /// Gives the lock up. The caller has flushed. After an error the file counts as unlocked too.
    async fn unlock(&mut self) -> Result<()>;

    /// Whether a completed write or zeroing can be lost with the server until it is flushed.
    fn needs_flush(&self) -> bool;

    /// This and the following methods need the lock.
    async fn write(&self, offset: u64, data: Bytes) -> Result<()>;

    /// Makes a range read as zeroes, and frees its space if the storage can.
    async fn zero(&self, offset: u64, length: u64) -> Result<()>;

    /// If this fails, or the flush within another method does, the session ends: the server may have dropped the data.
    async fn flush(&self) -> Result<()>;

    /// Durably extends the disk. It never shortens it.
    async fn grow(&self, size_bytes: u64) -> Result<()>;

    /// Deletes the disk. Its name is free on return, even if others still read it.
    async fn remove(self: Box<Self>) -> Result<()>;
}

/// A file without a name. It is deleted, at the latest by [`Storage::tidy`], unless it is published.
#[async_trait]
pub trait Draft: Send + Sync {
    /// Calls may overlap.
    async fn write(&self, offset: u64, data: Bytes) -> Result<()>;

    /// Makes the completed writes durable, on storage that [needs that](File::needs_flush).
    async fn flush(&self) -> Result<()> {
        Ok(())
    }

    /// Durably gives the file its size and name, in one step as far as any reader can tell. A disk is unlocked afterwards.
    /// Only a private file may `replace` another.
    ///
    /// # Errors
    /// [`StoreError::Exists`] leaves the existing file and its token unchanged.
    async fn publish(self: Box<Self>, name: &str, size_bytes: u64, replace: bool) -> Result<()>;
}
