//! The file in which `host-stops` records what `host-started` must undo.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use host_util::atomic_file;
use serde::{Deserialize, Serialize};

/// The steps that remain to be undone.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Record {
    /// The node must be uncordoned.
    pub drained: bool,
    /// These VMs must be started.
    pub stopped: BTreeSet<String>,
}

/// The file format. Every version reads the first two variants.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum Stored {
    Drained,
    ShutDown(BTreeSet<String>),
    DrainedAndShutDown(BTreeSet<String>),
}

impl Record {
    pub(super) fn path(data_dir: &Path) -> PathBuf {
        data_dir.join("host-stop.json")
    }

    pub(super) fn load(data_dir: &Path) -> io::Result<Record> {
        let text = match fs::read(Record::path(data_dir)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Record::default()),
            text => text?,
        };
        let (drained, stopped) = match serde_json::from_slice(&text)? {
            Stored::Drained => (true, BTreeSet::new()),
            Stored::ShutDown(names) => (false, names),
            Stored::DrainedAndShutDown(names) => (true, names),
        };
        Ok(Record { drained, stopped })
    }

    /// Replaces the file durably, because the host may lose power next. An empty record removes the file.
    pub(super) fn save(&self, data_dir: &Path) -> io::Result<()> {
        let path = Record::path(data_dir);
        let stored = match (self.drained, self.stopped.is_empty()) {
            (false, true) if !path.try_exists()? => return Ok(()),
            (false, true) => return fs::remove_file(path),
            (true, true) => Stored::Drained,
            (false, false) => Stored::ShutDown(self.stopped.clone()),
            (true, false) => Stored::DrainedAndShutDown(self.stopped.clone()),
        };
        atomic_file::write(&path, &serde_json::to_vec(&stored)?, atomic_file::DEFAULT)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_file_format_is_stable() {
        let directory = tempfile::tempdir().unwrap();
        let path = Record::path(directory.path());
        for (text, expected) in [
            (r#""drained""#, (true, 0)),
            (r#"{"shut-down":["a","b"]}"#, (false, 2)),
            (r#"{"drained-and-shut-down":["a"]}"#, (true, 1)),
        ] {
            fs::write(&path, text).unwrap();
            let record = Record::load(directory.path()).unwrap();
            assert_eq!((record.drained, record.stopped.len()), expected);
            record.save(directory.path()).unwrap();
            assert_eq!(fs::read_to_string(&path).unwrap(), text);
        }
    }
}
