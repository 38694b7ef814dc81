//! The table's directories: sled writes to a working copy, and each checkpoint replaces the durable copy as a whole.
//!
//! ```text
//!  start        log ── copy ──► log.work                  sled opens only this directory
//!  checkpoint   log.work ── copy, sync ──► log.new        then log ─► log.old, and log.new ─► log
//! ```
//! sled's own files do not survive a power failure. It never syncs the blob files that hold its large pages, and it
//! flushes its data file with `sync_file_range`, which bypasses neither the disk's cache nor the file system's journal.
//! Syncing these files at a checkpoint would not be enough: its next writes move older entries to new pages, and then
//! delete the blobs and reuse the segments that held them. A power failure would lose entries that have left the journal.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

/// sled's data file, which is the only one that it changes in place.
pub(in super::super) const DATA: &str = "db";
/// The extension of a sled snapshot that a crash interrupted. sled would take it for a damaged one.
const INCOMPLETE_SNAPSHOT: &str = "generating";

/// The paths of one table.
pub(super) struct Directories {
    pub working: PathBuf,
    durable: PathBuf,
    new: PathBuf,
    /// The previous durable copy, which is the valid one while `durable` does not exist.
    pub old: PathBuf,
}

impl Directories {
    pub(super) fn of(durable: &Path) -> Directories {
        Directories {
            working: durable.with_extension("work"),
            durable: durable.to_owned(),
            new: durable.with_extension("new"),
            old: durable.with_extension("old"),
        }
    }

    /// Discards the working copy, and makes another from the last checkpoint.
    pub(super) fn restore(&self) -> io::Result<()> {
        if !self.durable.try_exists()? && self.old.try_exists()? {
            fs::rename(&self.old, &self.durable)?;
        }
        self.remove_leftovers()?;
        remove(&self.working)?;
        if self.durable.try_exists()? {
            copy(&self.durable, &self.working)?;
        }
        Ok(())
    }

    /// Makes the working copy the durable one, atomically. sled must be flushed, and receive no write meanwhile.
    pub(super) fn save(&self) -> io::Result<()> {
        for path in copy(&self.working, &self.new)? {
            sync(&path)?;
        }
        if self.durable.try_exists()? {
            fs::rename(&self.durable, &self.old)?;
            self.sync_names()?;
        }
        fs::rename(&self.new, &self.durable)?;
        self.remove_leftovers()
    }

    /// Removes the copies that a checkpoint leaves, after making sure that a power failure cannot bring them back into use.
    fn remove_leftovers(&self) -> io::Result<()> {
        self.sync_names()?;
        remove(&self.old)?;
        remove(&self.new)
    }

    fn sync_names(&self) -> io::Result<()> {
        sync(self.durable.parent().unwrap_or(Path::new(".")))
    }
}

/// Copies one of sled's directories, and returns all the paths that it created. Immutable files become hard links.
fn copy(from: &Path, to: &Path) -> io::Result<Vec<PathBuf>> {
    fs::create_dir(to)?;
    let mut created = Vec::new();
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let (source, target) = (entry.path(), to.join(entry.file_name()));
        if entry.file_type()?.is_dir() {
            created.extend(copy(&source, &target)?);
            continue;
        }
        if source.extension() == Some(INCOMPLETE_SNAPSHOT.as_ref()) {
            continue;
        }
        let is_data = entry.file_name() == DATA;
        if is_data || fs::hard_link(&source, &target).is_err() {
            match fs::copy(&source, &target) {
                // sled's threads delete the blobs that it no longer needs.
                Err(error) if error.kind() == ErrorKind::NotFound && !is_data => continue,
                copied => copied?,
            };
        }
        created.push(target);
    }
    created.push(to.to_owned());
    Ok(created)
}

fn sync(path: &Path) -> io::Result<()> {
    fs::File::open(path)?.sync_all()
}

fn remove(dir: &Path) -> io::Result<()> {
    match fs::remove_dir_all(dir) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        result => result,
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Change, LogDisk, SledDisk, TABLE};
    use super::*;

    /// Stores an entry in the table, lets `crash` change the directories, and expects the entry back.
    fn check(crash: impl FnOnce(&Directories) -> io::Result<()>) {
        let dir = tempfile::tempdir().unwrap();
        let mut disk = SledDisk::open(dir.path(), true).unwrap();
        let (index, value) = (1, vec![7]);
        disk.write(vec![Change::Put { index, value }]).unwrap();
        disk.sync().unwrap();
        disk.checkpoint().unwrap();
        drop(disk);
        crash(&Directories::of(&dir.path().join(TABLE))).unwrap();
        let mut disk = SledDisk::open(dir.path(), false).unwrap();
        assert_eq!(disk.load().unwrap().entries, [(1, vec![7])]);
    }

    #[test]
    fn a_checkpoint_may_stop_at_any_step() {
        check(|all| fs::create_dir(&all.new));
        check(|all| fs::create_dir(&all.new).and(fs::rename(&all.durable, &all.old)));
        check(|all| fs::create_dir_all(all.old.join("blobs")));
    }

    #[test]
    fn an_incomplete_snapshot_of_sled_is_ignored() {
        check(|all| fs::write(all.durable.join("snap.7FFFFFFFFFFFFFFF.generating"), ""));
    }
}
