//! Detects a data directory that was restored from an older copy. Such a node has lost entries that it acknowledged,
//! and its vote could make the cluster lose them too.
//!
//! There are two checks. Copied files have different inode numbers, however recent they are. And as the log grows, a
//! counter increases in the directory and then in a marker file next to it, which reveals a rollback of the directory's
//! file system alone. A rollback of the whole host cannot be detected.

use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use host_util::atomic_file;
use serde::{Deserialize, Serialize};

use crate::base::log::Log;
use crate::member::NodeError;

const UPDATE_INTERVAL: Duration = Duration::from_secs(10);

/// The marker that is stored both in the data directory and next to it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct RollbackMarker {
    /// A random ID, which distinguishes this directory from earlier ones at the same path.
    folder: String,
    /// Increases while the log grows.
    count: u64,
    /// The inode of the log's journal, which is never recreated.
    journal: u64,
}

fn inside(data_dir: &Path) -> PathBuf {
    data_dir.join("age.json")
}

/// Returns the path of the outer marker, which a restore of the directory leaves unchanged.
fn beside(data_dir: &Path) -> PathBuf {
    let mut path = data_dir.as_os_str().to_owned();
    path.push(".age");
    path.into()
}

fn read(path: &Path) -> io::Result<Option<RollbackMarker>> {
    match std::fs::read(path) {
        // A damaged marker proves nothing.
        Ok(text) => Ok(serde_json::from_slice(&text).ok()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

fn write(path: &Path, age: &RollbackMarker) -> io::Result<()> {
    atomic_file::write(path, &serde_json::to_vec(age)?, atomic_file::DEFAULT)
}

fn journal(data_dir: &Path) -> io::Result<u64> {
    Ok(std::fs::metadata(data_dir.join("raft/journal"))?.ino())
}

/// Returns the evidence that the directory was restored from a copy, if any.
fn rollback_evidence(data_dir: &Path) -> io::Result<Option<String>> {
    let Some(age) = read(&inside(data_dir))? else {
        return Ok(None);
    };
    if age.journal != journal(data_dir)? {
        return Ok(Some("its files were copied here".into()));
    }
    let before = read(&beside(data_dir)).ok().flatten();
    let newer = before.filter(|before| before.folder == age.folder && before.count > age.count);
    Ok(newer.map(|_| {
        format!(
            "it is older than the marker file {} next to it",
            beside(data_dir).display()
        )
    }))
}

/// Refuses a data directory that was restored from a copy.
pub(super) fn check(data_dir: &Path) -> Result<(), NodeError> {
    let failed = |source| NodeError::DataDir {
        path: data_dir.to_owned(),
        source,
    };
    match rollback_evidence(data_dir).map_err(failed)? {
        None => Ok(()),
        Some(why) => Err(NodeError::PutBack {
            path: data_dir.to_owned(),
            why,
        }),
    }
}

/// Returns the evidence that a stopped node's directory was restored from a copy, if any.
pub fn put_back(data_dir: &Path) -> Result<Option<String>, NodeError> {
    rollback_evidence(data_dir).map_err(|source| NodeError::DataDir {
        path: data_dir.to_owned(),
        source,
    })
}

/// Marks a stopped member's directory as current, at an administrator's request.
pub fn accept_folder(data_dir: &Path) -> Result<(), NodeError> {
    accept(data_dir).map_err(|source| NodeError::DataDir {
        path: data_dir.to_owned(),
        source: match source.kind() {
            io::ErrorKind::NotFound => {
                io::Error::other("it contains no cluster member's Raft log; specify the node's directory with --data-dir")
            }
            _ => source,
        },
    })
}

/// Advances both markers, which marks the directory as current.
pub(super) fn accept(data_dir: &Path) -> io::Result<()> {
    let known = read(&inside(data_dir))?;
    let beside = read(&beside(data_dir)).ok().flatten();
    let counts = [&known, &beside].map(|age| age.as_ref().map_or(0, |age| age.count));
    let folder = known.map_or_else(|| uuid::Uuid::new_v4().to_string(), |age| age.folder);
    let age = RollbackMarker {
        folder,
        count: counts[0].max(counts[1]) + 1,
        journal: journal(data_dir)?,
    };
    write(&inside(data_dir), &age)?;
    write_outer_marker(data_dir, &age);
    Ok(())
}

/// Call this after writing the inner marker, which must never be behind.
fn write_outer_marker(data_dir: &Path, age: &RollbackMarker) {
    let path = beside(data_dir);
    if let Err(error) = write(&path, age) {
        tracing::debug!(path = %path.display(), %error, "cannot write the rollback marker next to the data directory");
    }
}

/// Advances the markers while the log grows.
pub(super) async fn count(data_dir: PathBuf, log: Log) {
    let mut seen = log.raft.applied();
    loop {
        tokio::time::sleep(UPDATE_INTERVAL).await;
        let now = log.raft.applied();
        if std::mem::replace(&mut seen, now) == now {
            continue;
        }
        let data_dir = data_dir.clone();
        let counted = host_util::spawn_blocking(move || accept(&data_dir)).await;
        if let Ok(Err(error)) = counted {
            tracing::warn!(%error, "cannot update the data directory's rollback marker");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn folder() -> (tempfile::TempDir, PathBuf) {
        let root = tempfile::tempdir().unwrap();
        let data_dir = root.path().join("n1");
        std::fs::create_dir_all(data_dir.join("raft")).unwrap();
        std::fs::write(data_dir.join("raft/journal"), "entries").unwrap();
        accept(&data_dir).unwrap();
        (root, data_dir)
    }

    fn is_put_back(data_dir: &Path) -> bool {
        matches!(check(data_dir), Err(NodeError::PutBack { .. }))
    }

    #[test]
    fn copy_is_refused_until_accepted() {
        let (root, data_dir) = folder();
        assert!(check(&data_dir).is_ok());
        let old = root.path().join("old");
        std::fs::rename(&data_dir, &old).unwrap();
        std::fs::create_dir_all(data_dir.join("raft")).unwrap();
        for file in ["age.json", "raft/journal"] {
            std::fs::copy(old.join(file), data_dir.join(file)).unwrap();
        }
        assert!(is_put_back(&data_dir));
        accept(&data_dir).unwrap();
        assert!(check(&data_dir).is_ok());
    }

    #[test]
    fn outer_marker_reveals_a_rollback() {
        let (_root, data_dir) = folder();
        let yesterday = std::fs::read(inside(&data_dir)).unwrap();
        accept(&data_dir).unwrap();
        assert!(check(&data_dir).is_ok());
        std::fs::write(inside(&data_dir), yesterday).unwrap();
        assert!(is_put_back(&data_dir));
    }

    #[test]
    fn former_members_marker_is_ignored() {
        let (_root, data_dir) = folder();
        for _ in 0..3 {
            accept(&data_dir).unwrap();
        }
        std::fs::remove_file(inside(&data_dir)).unwrap();
        assert!(check(&data_dir).is_ok());
        accept(&data_dir).unwrap();
        assert!(check(&data_dir).is_ok());
    }
}
