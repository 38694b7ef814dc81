//! The table behind the journal: entries by index, and a few metadata values by name.
//!
//! The store assumes only this of the table:
//!
//! - After [`Table::flush`], everything written survives any crash.
//! - After a power failure, each key written since then may independently be present or absent.
//! - A table that has lost more than that either rolls back as a whole or fails to open.
//!
//! sled alone provides none of this after a power failure, so it works on a [copy](super::directories) that a flush
//! makes durable. The third point is why the journal is checked against the table's generation.

use std::collections::BTreeMap;
use std::fs::{File, TryLockError};
use std::io;
use std::ops::Range;
use std::path::Path;
use std::time::{Duration, Instant};

use nix::sys::statvfs::fstatvfs;

pub(in super::super) use super::directories::DATA;
use super::directories::Directories;

/// sled's page cache, bytes: the tail of the log is in our own memory.
const CACHE_BYTES: u64 = 16 << 20;
/// The longest wait for the lock of a table that has just been closed.
const UNLOCK_TIMEOUT: Duration = Duration::from_secs(10);
const UNLOCK_POLL: Duration = Duration::from_millis(10);
/// The free space that writing to the table requires, besides that for a copy of the data file: several times the
/// entries of a typical journal.
const SPACE_BYTES_MIN: u64 = 16 << 20;
/// ext4 reports up to this much as free, but denies it even to root.
const UNUSABLE_BYTES_MAX: u64 = 16 << 20;

/// Entries by index and metadata by name, with the durability described above.
pub(in super::super) trait Table: Send + 'static {
    fn metadata(&self, name: &str) -> io::Result<Option<Vec<u8>>>;
    fn all_metadata(&self) -> io::Result<Vec<(Vec<u8>, Vec<u8>)>>;
    fn set_metadata(&mut self, name: &str, value: Vec<u8>) -> io::Result<()>;
    /// The entries of a range, in order.
    fn entries(&self, range: Range<u64>) -> io::Result<Vec<(u64, Vec<u8>)>>;
    fn put(&mut self, entries: BTreeMap<u64, Vec<u8>>) -> io::Result<()>;
    /// Removes the entries of a range.
    fn remove(&mut self, range: Range<u64>) -> io::Result<()>;
    /// Returns when everything written survives a loss of power.
    fn flush(&mut self) -> io::Result<()>;
    /// Whether the disk has space for writes. A write that fails makes the table unusable until it is reopened.
    fn has_space(&self) -> bool {
        true
    }
}

/// The table in sled.
pub(in super::super) struct SledTable {
    log: sled::Tree,
    meta: sled::Tree,
    db: sled::Db,
    /// sled's data file, opened a second time to measure it and its file system.
    data: File,
    directories: Directories,
}

impl SledTable {
    /// Opens or creates the table in `dir`.
    pub(super) fn open(dir: &Path) -> io::Result<SledTable> {
        let directories = Directories::of(dir);
        let data = directories.working.join(DATA);
        wait_until_unlocked(&data)?;
        directories.restore()?;
        let db = sled::Config::new()
            .path(&directories.working)
            .cache_capacity(CACHE_BYTES)
            // We flush; a timer's flush would only add latency at random.
            .flush_every_ms(None)
            .open()
            .map_err(to_io)?;
        Ok(SledTable {
            log: db.open_tree("log").map_err(to_io)?,
            meta: db.open_tree("meta").map_err(to_io)?,
            db,
            data: File::open(data)?,
            directories,
        })
    }
}

/// Waits for sled's file lock, which can outlast a closed table: in sled's background threads, or in a child process
/// between its fork and exec.
fn wait_until_unlocked(data: &Path) -> io::Result<()> {
    let Ok(file) = File::open(data) else {
        return Ok(());
    };
    let deadline = Instant::now() + UNLOCK_TIMEOUT;
    while matches!(file.try_lock(), Err(TryLockError::WouldBlock)) {
        if Instant::now() >= deadline {
            return Err(io::Error::other("another process is using it"));
        }
        std::thread::sleep(UNLOCK_POLL);
    }
    Ok(())
}

impl Table for SledTable {
    fn metadata(&self, name: &str) -> io::Result<Option<Vec<u8>>> {
        let value = self.meta.get(name).map_err(to_io)?;
        Ok(value.map(|value| value.to_vec()))
    }

    fn all_metadata(&self) -> io::Result<Vec<(Vec<u8>, Vec<u8>)>> {
        self.meta
            .iter()
            .map(|item| {
                item.map(|(name, value)| (name.to_vec(), value.to_vec()))
                    .map_err(to_io)
            })
            .collect()
    }

    fn set_metadata(&mut self, name: &str, value: Vec<u8>) -> io::Result<()> {
        self.meta.insert(name, value).map(drop).map_err(to_io)
    }

    fn entries(&self, range: Range<u64>) -> io::Result<Vec<(u64, Vec<u8>)>> {
        self.log
            .range(range.start.to_be_bytes()..range.end.to_be_bytes())
            .map(|item| {
                item.map_err(to_io)
                    .and_then(|(key, value)| Ok((index_of(&key)?, value.to_vec())))
            })
            .collect()
    }

    fn put(&mut self, entries: BTreeMap<u64, Vec<u8>>) -> io::Result<()> {
        let mut batch = sled::Batch::default();
        for (index, value) in entries {
            batch.insert(&index.to_be_bytes(), value);
        }
        self.log.apply_batch(batch).map_err(to_io)
    }

    fn remove(&mut self, range: Range<u64>) -> io::Result<()> {
        let mut batch = sled::Batch::default();
        for key in self
            .log
            .range(range.start.to_be_bytes()..range.end.to_be_bytes())
            .keys()
        {
            batch.remove(key.map_err(to_io)?);
        }
        self.log.apply_batch(batch).map_err(to_io)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.db.flush().map_err(to_io)?;
        self.directories.save()
    }

    fn has_space(&self) -> bool {
        // Some file systems report no size.
        let Some(disk) = fstatvfs(&self.data).ok().filter(|disk| disk.blocks() > 0) else {
            return true;
        };
        let bytes = |blocks: u64| blocks.saturating_mul(disk.fragment_size());
        let needed = SPACE_BYTES_MIN + self.data.metadata().map_or(0, |data| data.len());
        bytes(disk.blocks_available()) >= needed
            || (nix::unistd::geteuid().is_root()
                && bytes(disk.blocks_free()) >= needed + UNUSABLE_BYTES_MAX)
    }
}

fn index_of(key: &[u8]) -> io::Result<u64> {
    key.try_into().map(u64::from_be_bytes).map_err(|_| {
        io::Error::new(
            io::ErrorKind::InvalidData,
            format!("invalid index of {} bytes", key.len()),
        )
    })
}

fn to_io(error: sled::Error) -> io::Error {
    match error {
        sled::Error::Io(error) => error,
        other => io::Error::other(other.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_table_opens_although_its_predecessor_closes_late() {
        let dir = tempfile::tempdir().unwrap();
        let mut first = SledTable::open(dir.path()).unwrap();
        first.set_metadata("vote", vec![7]).unwrap();
        first.flush().unwrap();
        std::thread::spawn(move || {
            // The delay is the injected fault.
            std::thread::sleep(20 * UNLOCK_POLL);
            drop(first);
        });
        let second = SledTable::open(dir.path()).unwrap();
        assert_eq!(second.metadata("vote").unwrap(), Some(vec![7]));
    }
}
