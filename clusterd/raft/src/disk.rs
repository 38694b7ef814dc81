//! The log's storage trait, and its implementation on sled behind a journal.
//!
//! sled survives a process crash but not a power failure. A commit is therefore made durable in the
//! [journal](super::journal), with one write and one `fdatasync`. The journal's contents move to sled when the log is
//! idle. Before the journal is reused, a checkpoint saves a durable copy of all of sled's files (see [`directories`]).
//! Snapshots are plain files (see [`super::snapshot`]).
//!
//! The journal is preallocated, so a full disk affects only sled. Entries then stay in the journal and in memory.

mod change;
mod directories;
#[cfg(test)]
mod power_failures;
pub(super) mod table;

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};

use super::files::{Files, OsFiles};
use super::journal::{JOURNAL_BYTES, Journal, RECORD_BYTES_MAX};
pub(super) use change::{Change, Key};
use change::{decode, encode, encoded_bytes};
use directories::Directories;
use table::{SledTable, Table};

/// The largest entry, bytes. Every release enforces this limit, so a follower would reject a larger entry.
pub(super) const VALUE_BYTES_MAX: usize = 64 * 1024;
/// Proves that this directory once held a log: without it a lost log would look like a new node.
const MARKER: &str = "raft-store";
/// The journal's file.
const JOURNAL: &str = "journal";
/// sled's directory.
const TABLE: &str = "log";
/// The table key of the journal's generation. The table already contains all older generations.
pub(super) const KEY_GENERATION: &str = "journal";
/// The changes moved to sled in one idle step, which takes about a millisecond.
const SETTLE_MAX: usize = 64;
const MARKER_TEXT: &[u8] = b"baton raft store 1\n";

/// A store's entries, in order, and its metadata.
pub(super) struct Contents {
    pub entries: Vec<(u64, Vec<u8>)>,
    pub meta: Vec<(Key, Vec<u8>)>,
}

/// A store of log entries and metadata. The log thread owns it, so it may block.
pub(super) trait LogDisk: Send + 'static {
    /// Reads everything.
    fn load(&mut self) -> io::Result<Contents>;
    /// Makes `changes` in order; they need not be durable before [`LogDisk::sync`].
    fn write(&mut self, changes: Vec<Change>) -> io::Result<()>;
    /// Returns when everything written survives a loss of power.
    fn sync(&mut self) -> io::Result<()>;
    /// Does some deferred work, and returns whether more remains.
    fn settle(&mut self) -> io::Result<bool>;
    /// Reads the entries of a range.
    fn read(&mut self, range: Range<u64>) -> io::Result<Vec<(u64, Vec<u8>)>>;
    /// Whether the next sync may need space that the disk lacks.
    fn lacks_space(&self) -> bool {
        false
    }
}

/// A problem with the log that keeps this node from participating.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// The node had a log, which is now gone.
    #[error(
        "the Raft log in {dir} is missing, so this node must not vote; remove the node from the cluster and join it again"
    )]
    Lost { dir: PathBuf },
    /// There is no log, and the caller did not ask to create one.
    #[error(
        "there is no Raft log in {dir}; restore the directory, or remove the node from the cluster and join it again"
    )]
    Missing { dir: PathBuf },
    #[error("cannot open the Raft log in {dir}: {source}")]
    Open {
        dir: PathBuf,
        #[source]
        source: io::Error,
    },
    #[error(
        "the Raft log in {dir} is damaged ({what}), so this node must not vote; remove the node from the cluster and join it again"
    )]
    Damaged { dir: PathBuf, what: String },
    #[error(
        "the Raft log in {dir} belongs to {found}, but this is {expected}; check the data directory"
    )]
    OtherNode {
        dir: PathBuf,
        found: cluster_model::NodeId,
        expected: cluster_model::NodeId,
    },
}

/// The log in a table, behind a journal.
pub(super) struct JournaledDisk<F: Files, T> {
    table: T,
    journal: Journal<F::File>,
    sizes: Sizes,
    /// Written, not yet in the journal.
    unsynced: Vec<Change>,
    /// In the journal, not yet in the table; the journal's size bounds it. Entries and removals, in order.
    pending: VecDeque<Change>,
    /// The newest pending value of each metadata key. Their order relative to entries does not matter, because opening
    /// the store replays the journal first.
    metadata: BTreeMap<Key, Vec<u8>>,
}

/// The store of a real node.
pub(super) type SledDisk = JournaledDisk<OsFiles, SledTable>;

/// Journal sizes, which the crash tests reduce.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sizes {
    /// A new journal, bytes.
    pub journal_bytes: u64,
    /// The largest record's payload, bytes: at least one change.
    pub record_bytes_max: usize,
}

impl Default for Sizes {
    fn default() -> Sizes {
        Sizes {
            journal_bytes: JOURNAL_BYTES,
            record_bytes_max: RECORD_BYTES_MAX,
        }
    }
}

impl SledDisk {
    /// Opens the store in `dir`. Creates it only if `create` is set and none ever existed there.
    pub(super) fn open(dir: &Path, create: bool) -> Result<SledDisk, StoreError> {
        JournaledDisk::open_with(OsFiles, dir, create, Sizes::default(), SledTable::open)
    }
}

impl<F: Files, T: Table> JournaledDisk<F, T> {
    /// Opens the store in `dir` on these files, with the table that `open_table` opens.
    pub(super) fn open_with(
        files: F,
        dir: &Path,
        create: bool,
        sizes: Sizes,
        open_table: impl FnOnce(&Path) -> io::Result<T>,
    ) -> Result<JournaledDisk<F, T>, StoreError> {
        let failed = |source: io::Error| match source.kind() {
            io::ErrorKind::InvalidData => StoreError::Damaged {
                dir: dir.to_owned(),
                what: source.to_string(),
            },
            _ => StoreError::Open {
                dir: dir.to_owned(),
                source,
            },
        };
        let (marker, journal_path) = (dir.join(MARKER), dir.join(JOURNAL));
        let table_dir = dir.join(TABLE);
        let data_path = table_dir.join(table::DATA);
        let exists = |path: &Path| files.exists(path).map_err(failed);
        let marked = exists(&marker)?;
        let replaced_data_path = Directories::of(&table_dir).old.join(table::DATA);
        let has_table = exists(&data_path)? || exists(&replaced_data_path)?;
        match (marked, has_table && exists(&journal_path)?) {
            (true, false) => {
                return Err(StoreError::Lost {
                    dir: dir.to_owned(),
                });
            }
            (false, _) if !create => {
                return Err(StoreError::Missing {
                    dir: dir.to_owned(),
                });
            }
            _ => {}
        }
        files.make_dirs(dir).map_err(failed)?;
        if marked {
            // The previous process may have died before the marker was durable.
            files.sync_dir(dir).map_err(failed)?;
        }
        if exists(&data_path)? {
            // After a sync that failed the page cache may show what the disk does not have.
            files.forget_cached(&data_path).map_err(failed)?;
        }
        let table = open_table(&table_dir).map_err(failed)?;
        if !marked {
            Journal::create(&files, &journal_path, sizes.journal_bytes).map_err(failed)?;
        }
        let generation = generation(&table, marked).map_err(failed)?;
        let (journal, records) =
            Journal::open(&files, &journal_path, generation).map_err(failed)?;
        let mut disk = JournaledDisk {
            table,
            journal,
            sizes,
            unsynced: Vec::new(),
            pending: VecDeque::new(),
            metadata: BTreeMap::new(),
        };
        for record in records {
            let changes = decode(&record)
                .map_err(|error| failed(io::Error::new(io::ErrorKind::InvalidData, error)))?;
            disk.defer(changes);
        }
        disk.checkpoint().map_err(failed)?;
        files.sync_dir(&table_dir).map_err(failed)?;
        if !marked {
            // Write the marker last. A node that stops earlier has acknowledged nothing.
            files.write_durably(&marker, MARKER_TEXT).map_err(failed)?;
        }
        Ok(disk)
    }

    /// Moves the journal's contents durably to the table, and restarts the journal.
    fn checkpoint(&mut self) -> io::Result<()> {
        self.apply(usize::MAX)?;
        self.table.flush()?;
        // Flush the generation separately, so that it is never durable before the data that it covers.
        let generation = self.journal.generation() + 1;
        self.table
            .set_metadata(KEY_GENERATION, generation.to_le_bytes().to_vec())?;
        self.table.flush()?;
        self.journal.restart(generation);
        Ok(())
    }

    /// Moves up to `count` changes from the journal to the table.
    fn apply(&mut self, count: usize) -> io::Result<()> {
        let count = count.min(self.pending.len());
        // Entries that this batch later overwrites or removes never reach the table.
        let mut puts = BTreeMap::new();
        for change in self.pending.drain(..count) {
            match change {
                Change::Put { index, value } => drop(puts.insert(index, value)),
                Change::RemoveFrom(index) => {
                    puts.split_off(&index);
                    self.table.remove(index..u64::MAX)?;
                }
                Change::RemoveThrough(index) => {
                    puts = puts.split_off(&index.saturating_add(1));
                    self.table.remove(0..index.saturating_add(1))?;
                }
                Change::Meta { key, value } => drop(self.metadata.insert(key, value)),
            }
        }
        self.table.put(puts)?;
        if self.pending.is_empty() {
            for (key, value) in std::mem::take(&mut self.metadata) {
                self.table.set_metadata(key.text(), value)?;
            }
        }
        Ok(())
    }

    /// Queues journaled changes for the table. Entries that are purged meanwhile are skipped, which on a busy log is
    /// nearly all of them.
    fn defer(&mut self, changes: Vec<Change>) {
        for change in changes {
            match change {
                Change::Meta { key, value } => drop(self.metadata.insert(key, value)),
                Change::RemoveThrough(last) => {
                    while let Some(Change::Put { index, .. }) = self.pending.front()
                        && *index <= last
                    {
                        self.pending.pop_front();
                    }
                    self.pending.push_back(change);
                }
                Change::Put { .. } | Change::RemoveFrom(_) => self.pending.push_back(change),
            }
        }
    }

    /// Writes changes as one record. They must not reach the table before the record is durable, because a crash could
    /// leave an arbitrary subset there.
    fn record(&mut self, payload: &[u8], changes: Vec<Change>) -> io::Result<()> {
        if !self.journal.fits(payload.len()) {
            self.journal.sync()?;
            self.checkpoint()?;
        }
        self.journal.append(payload)?;
        self.defer(changes);
        Ok(())
    }
}

impl<F: Files, T: Table> LogDisk for JournaledDisk<F, T> {
    fn load(&mut self) -> io::Result<Contents> {
        self.apply(usize::MAX)?;
        let entries = self.table.entries(0..u64::MAX)?;
        let mut meta = Vec::new();
        for (name, value) in self.table.all_metadata()? {
            if name == KEY_GENERATION.as_bytes() {
                continue;
            }
            let key = Key::ALL
                .into_iter()
                .find(|key| key.text().as_bytes() == name);
            let key = key.ok_or_else(|| {
                io::Error::new(
                    io::ErrorKind::InvalidData,
                    format!("unknown metadata key {:?}", String::from_utf8_lossy(&name)),
                )
            })?;
            meta.push((key, value));
        }
        Ok(Contents { entries, meta })
    }

    fn write(&mut self, changes: Vec<Change>) -> io::Result<()> {
        self.unsynced.extend(changes);
        Ok(())
    }

    fn sync(&mut self) -> io::Result<()> {
        if self.unsynced.is_empty() {
            return Ok(());
        }
        let bytes: usize = self.unsynced.iter().map(encoded_bytes).sum();
        let mut payload = Vec::with_capacity(bytes.min(self.sizes.record_bytes_max));
        let mut written = Vec::with_capacity(self.unsynced.len());
        for change in std::mem::take(&mut self.unsynced) {
            if payload.len() + encoded_bytes(&change) > self.sizes.record_bytes_max {
                self.record(&payload, std::mem::take(&mut written))?;
                payload.clear();
            }
            encode(&mut payload, &change)?;
            written.push(change);
        }
        self.record(&payload, written)?;
        self.journal.sync()
    }

    fn settle(&mut self) -> io::Result<bool> {
        if !self.table.has_space() {
            return Ok(false);
        }
        self.apply(SETTLE_MAX)?;
        Ok(!self.pending.is_empty())
    }

    fn read(&mut self, range: Range<u64>) -> io::Result<Vec<(u64, Vec<u8>)>> {
        // The pending changes are merged in memory, because the disk may be full.
        let mut entries = BTreeMap::from_iter(self.table.entries(range.clone())?);
        for change in &self.pending {
            match change {
                Change::Put { index, value } if range.contains(index) => {
                    entries.insert(*index, value.clone());
                }
                Change::RemoveFrom(first) => entries.retain(|index, _| index < first),
                Change::RemoveThrough(last) => entries.retain(|index, _| index > last),
                Change::Put { .. } | Change::Meta { .. } => {}
            }
        }
        Ok(entries.into_iter().collect())
    }

    fn lacks_space(&self) -> bool {
        self.journal.is_almost_full() && !self.table.has_space()
    }
}

/// Reads the journal generation from the table. A new store starts at 1.
fn generation(table: &impl Table, marked: bool) -> io::Result<u64> {
    match table.metadata(KEY_GENERATION)? {
        Some(value) => value
            .try_into()
            .map(u64::from_le_bytes)
            .map_err(|_| damaged("the generation")),
        None if !marked => Ok(1),
        None => Err(damaged("the generation is missing")),
    }
}

fn damaged(what: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what)
}
