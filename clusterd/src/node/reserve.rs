//! Reserves space on the Raft log's disk. If other data fills the disk, the node releases the reserve, so that it can
//! still start, follow the log and report the problem.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::fcntl::posix_fallocate;

use crate::check::host::free_bytes;

/// Enough for several hours of a busy log.
const BYTES: u64 = 64 << 20;
/// Startup releases the reserve if less space is free.
const NEEDED_BYTES: u64 = 32 << 20;
const POLL_INTERVAL: Duration = Duration::from_secs(60);

fn path(data_dir: &Path) -> PathBuf {
    data_dir.join("reserve")
}

/// Releases the reserve if the disk is almost full.
pub(super) fn release_if_needed(data_dir: &Path) {
    let path = path(data_dir);
    let is_short = free_bytes(data_dir).is_some_and(|free| free < NEEDED_BYTES);
    if is_short && std::fs::remove_file(&path).is_ok() {
        tracing::error!(folder = %data_dir.display(), "the disk is full; released the space reserved for the Raft log. Free some space, or this node will stop");
    }
}

/// Recreates the reserve whenever there is enough space.
pub(super) async fn keep(data_dir: PathBuf) {
    loop {
        let folder = data_dir.clone();
        let stored = tokio::task::spawn_blocking(move || reserve(&folder)).await;
        if let Ok(Err(error)) = stored {
            tracing::debug!(%error, "cannot reserve disk space for the Raft log");
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn reserve(data_dir: &Path) -> io::Result<()> {
    let path = path(data_dir);
    let enough = free_bytes(data_dir).is_some_and(|free| free > 4 * BYTES);
    // A crash may have left an empty file.
    let whole = std::fs::metadata(&path).is_ok_and(|file| file.len() >= BYTES);
    if whole || !enough {
        return Ok(());
    }
    let file = File::create(&path)?;
    let length = i64::try_from(BYTES).unwrap_or(i64::MAX);
    posix_fallocate(&file, 0, length).map_err(|error| {
        // A partial reserve is useless.
        let _ = std::fs::remove_file(&path);
        io::Error::from(error)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reserve_depends_on_free_space() {
        let folder = tempfile::tempdir().unwrap();
        reserve(folder.path()).unwrap();
        let there = path(folder.path()).exists();
        let free = free_bytes(folder.path()).unwrap();
        assert_eq!(there, free + BYTES > 4 * BYTES);
        release_if_needed(folder.path());
        assert_eq!(path(folder.path()).exists(), there && free >= NEEDED_BYTES);
    }
}
