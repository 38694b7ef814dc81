//! Saves the store in one file, to which changes are appended until it is rewritten.
//!
//! A record is a length, a checksum and encoded tracks. Appends are not synced, because the mirrors have the points that
//! a power failure loses, and a sync would delay the Raft log on the same disk.

use std::fs::{self, File};
use std::io::{self, BufReader, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use host_util::atomic_file;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::{History, codec};
use crate::resources::check::host::free_bytes;

const FILE: &str = "usage-history";
/// The Raft log needs the last space on the disk more, and releases its reserve at half of this.
const FREE_BYTES_MIN: u64 = 64 << 20;
/// The file is rewritten when it is twice as large as the store, plus this much.
const SLACK_BYTES: u64 = 4 << 20;
/// Larger than any record that is written, so that a damaged length allocates little.
const RECORD_BYTES_MAX: u32 = 8 << 20;

#[derive(Debug)]
pub(super) struct Journal {
    directory: PathBuf,
    /// Seeds the checksums, so that a file of another cluster or format is ignored.
    seed: u64,
    free_bytes_min: u64,
    is_loaded: bool,
    /// The open file and its size, while it lacks only the store's unsaved changes.
    file: Option<(File, u64)>,
}

impl Journal {
    pub(super) fn new(directory: &Path, cluster_id: &str) -> Journal {
        Journal {
            directory: directory.to_owned(),
            seed: xxh3_64(format!("1 {cluster_id}").as_bytes()),
            free_bytes_min: FREE_BYTES_MIN,
            is_loaded: false,
            file: None,
        }
    }

    /// Saves the store's changes. The first call loads the file. After a failure, the next call saves everything.
    pub(super) fn sync(&mut self, history: &History, now_s: u32) -> io::Result<()> {
        if !std::mem::replace(&mut self.is_loaded, true) {
            self.load(history, now_s);
        }
        let (unsaved, live_bytes) = {
            let mut store = history.lock();
            (store.take_unsaved(), store.bytes() as u64)
        };
        self.file = Some(match self.file.take().zip(unsaved) {
            Some(((mut file, bytes), unsaved)) if bytes <= 2 * live_bytes + SLACK_BYTES => {
                self.check_room(0)?;
                let appended = self.append(&mut file, &unsaved)?;
                (file, bytes + appended)
            }
            _ => {
                self.check_room(live_bytes)?;
                let temporary = self.directory.join(FILE).with_extension("new");
                let rewritten = self.rewrite(history, &temporary);
                rewritten.inspect_err(|_| drop(fs::remove_file(&temporary)))?
            }
        });
        Ok(())
    }

    /// Reads the records up to the first damaged one. The mirrors supply the rest.
    fn load(&self, history: &History, now_s: u32) {
        let Ok(file) = File::open(self.directory.join(FILE)) else {
            return;
        };
        let mut reader = BufReader::new(file);
        while let Some(tracks) = self
            .next_record(&mut reader)
            .and_then(|it| codec::decode(&it))
        {
            history.lock().merge(tracks, now_s);
        }
    }

    fn next_record(&self, reader: &mut impl Read) -> Option<Vec<u8>> {
        let (mut length, mut checksum) = ([0; 4], [0; 8]);
        reader.read_exact(&mut length).ok()?;
        reader.read_exact(&mut checksum).ok()?;
        let length = Some(u32::from_le_bytes(length)).filter(|it| *it <= RECORD_BYTES_MAX)?;
        let mut record = vec![0; length as usize];
        reader.read_exact(&mut record).ok()?;
        (xxh3_64_with_seed(&record, self.seed) == u64::from_le_bytes(checksum)).then_some(record)
    }

    /// Returns the number of bytes written.
    fn append(&self, file: &mut File, record: &[u8]) -> io::Result<u64> {
        if record.is_empty() {
            return Ok(0);
        }
        let length = (record.len() as u32).to_le_bytes();
        let checksum = xxh3_64_with_seed(record, self.seed).to_le_bytes();
        let framed = [&length[..], &checksum[..], record].concat();
        file.write_all(&framed)?;
        Ok(framed.len() as u64)
    }

    fn rewrite(&self, history: &History, temporary: &Path) -> io::Result<(File, u64)> {
        let mut file = File::options()
            .write(true)
            .create(true)
            .truncate(true)
            .mode(atomic_file::PRIVATE)
            .open(temporary)?;
        let mut keys = history.lock().keys();
        let mut bytes = 0;
        while !keys.is_empty() {
            let batch = history.lock().next_batch(&mut keys);
            bytes += self.append(&mut file, &batch)?;
            // One large sync at the end would stall the Raft log.
            file.sync_data()?;
        }
        fs::rename(temporary, self.directory.join(FILE))?;
        Ok((file, bytes))
    }

    fn check_room(&self, needed_bytes: u64) -> io::Result<()> {
        match free_bytes(&self.directory) {
            Some(free) if free.saturating_sub(needed_bytes) < self.free_bytes_min => {
                Err(io::Error::other("the data directory is almost full"))
            }
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tasks::history::store::tests::{NOW_S, VM, record};
    use crate::tasks::history::track::Tier;

    fn open(directory: &Path, cluster_id: &str) -> (Journal, History) {
        let (mut journal, history) = (Journal::new(directory, cluster_id), History::default());
        journal.free_bytes_min = 0;
        journal.sync(&history, NOW_S).unwrap();
        (journal, history)
    }

    fn points_after_restart(directory: &Path, cluster_id: &str) -> usize {
        let tracks = open(directory, cluster_id).1.lock().read(VM, Tier::Hour, 0);
        tracks.iter().map(|(_, points)| points.len()).sum()
    }

    #[test]
    fn a_restart_loses_only_a_torn_record() {
        let directory = tempfile::tempdir().unwrap();
        let (mut journal, history) = open(directory.path(), "a");
        for tick in 0..5 {
            record(&mut history.lock(), tick);
            journal.sync(&history, NOW_S).unwrap();
        }
        let (file, bytes) = journal.file.unwrap();
        file.set_len(bytes - 1).unwrap();
        assert_eq!(points_after_restart(directory.path(), "a"), 4);
        assert_eq!(points_after_restart(directory.path(), "a"), 4);
        assert_eq!(points_after_restart(directory.path(), "b"), 0);
    }

    #[test]
    fn points_recorded_on_a_full_disk_are_saved_later() {
        let directory = tempfile::tempdir().unwrap();
        let (mut journal, history) = open(directory.path(), "a");
        journal.free_bytes_min = u64::MAX;
        for tick in 0..3 {
            record(&mut history.lock(), tick);
            assert!(journal.sync(&history, NOW_S).is_err());
        }
        assert_eq!(directory.path().join(FILE).metadata().unwrap().len(), 0);
        journal.free_bytes_min = 0;
        journal.sync(&history, NOW_S).unwrap();
        assert_eq!(points_after_restart(directory.path(), "a"), 3);
    }

    #[test]
    fn the_file_stays_in_proportion_to_the_store() {
        let directory = tempfile::tempdir().unwrap();
        let (mut journal, history) = open(directory.path(), "a");
        for _ in 0..10 {
            for _ in 0..5_000 {
                record(&mut history.lock(), 0);
            }
            journal.sync(&history, NOW_S).unwrap();
            let bytes = directory.path().join(FILE).metadata().unwrap().len();
            assert!(bytes < SLACK_BYTES + (1 << 20), "{bytes}");
        }
    }
}
