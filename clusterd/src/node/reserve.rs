//! Reserves space on the Raft log's disk. If other data fills the disk, the running node releases half of the reserve, so
//! that it can still follow the log and report the problem. The other half lets it start again.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::fcntl::posix_fallocate;

use crate::resources::check::host::{RELEASED_RESERVE_BYTES, free_bytes};

/// Enough for several hours of a busy log.
const BYTES: u64 = 2 * RELEASED_RESERVE_BYTES;
/// The reserve is released if less space is free.
const NEEDED_BYTES: u64 = 32 << 20;
/// Short, so that the reserve is back before the disk fills again.
const POLL_INTERVAL: Duration = Duration::from_secs(5);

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

/// Releases the space for a small file.
pub(crate) fn release_part(data_dir: &Path) -> io::Result<()> {
    const PART_BYTES: u64 = 256 << 10;
    let file = File::options().write(true).open(path(data_dir))?;
    file.set_len(file.metadata()?.len().saturating_sub(PART_BYTES))?;
    // A journaling file system reuses the blocks only after its commit.
    file.sync_all()
}

/// Shrinks the reserve when the disk is almost full, and recreates it whenever there is enough space.
pub(super) async fn keep(data_dir: PathBuf) {
    loop {
        let folder = data_dir.clone();
        let stored = host_util::spawn_blocking(move || {
            free_bytes(&folder).map_or(Ok(()), |free| adjust(&folder, free))
        })
        .await;
        if let Ok(Err(error)) = stored {
            tracing::debug!(%error, "cannot reserve disk space for the Raft log");
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn adjust(data_dir: &Path, free_bytes: u64) -> io::Result<()> {
    let path = path(data_dir);
    // A crash may have left an empty file.
    let whole = std::fs::metadata(&path).is_ok_and(|file| file.len() >= BYTES);
    if whole && free_bytes < NEEDED_BYTES {
        File::options()
            .write(true)
            .open(&path)?
            .set_len(BYTES - RELEASED_RESERVE_BYTES)?;
        tracing::error!(folder = %data_dir.display(), "the disk is full; released half of the space reserved for the Raft log. Free some space");
    }
    if whole || free_bytes <= 4 * BYTES {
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
        let reserved_with = |free_bytes| {
            adjust(folder.path(), free_bytes).unwrap();
            std::fs::metadata(path(folder.path())).map_or(0, |file| file.len())
        };
        assert_eq!(reserved_with(4 * BYTES), 0);
        for _ in 0..2 {
            assert_eq!(reserved_with(5 * BYTES), BYTES);
            assert_eq!(reserved_with(NEEDED_BYTES), BYTES);
            assert_eq!(reserved_with(0), BYTES / 2);
            assert_eq!(reserved_with(0), BYTES / 2);
        }
        let free = free_bytes(folder.path()).unwrap();
        release_if_needed(folder.path());
        assert_eq!(path(folder.path()).exists(), free >= NEEDED_BYTES);
    }
}
