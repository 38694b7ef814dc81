//! The storage that backups are written to.

use std::fs::{DirBuilder, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt};
use std::path::PathBuf;

use async_trait::async_trait;
use bytes::Bytes;
use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};
use tokio::sync::mpsc;

/// Write-back is started after this much data, so that it overlaps the transfer.
const WRITE_BACK_BYTES: usize = 8 << 20;

/// A flat directory of files that only their owner may read.
#[async_trait]
pub trait Directory: Send + Sync {
    /// Lists names and sizes. A directory that does not exist is empty.
    async fn list(&self) -> io::Result<Vec<(String, u64)>>;
    /// Reads up to 8 MiB. The result is short only at the end of the file.
    async fn read(&self, name: &str, offset: u64, length: u32) -> io::Result<Bytes>;
    /// Writes chunks, each at its offset, into a new file that replaces any other of that name, and syncs it.
    async fn write(&self, name: &str, chunks: mpsc::Receiver<(u64, Bytes)>) -> io::Result<()>;
    /// Renames a file durably.
    async fn rename(&self, from: &str, to: &str) -> io::Result<()>;
    /// Removes a file, which may already be gone.
    async fn remove(&self, name: &str) -> io::Result<()>;
}

/// A directory of this host. It is created with the first file.
#[derive(Clone, Debug)]
pub struct LocalDirectory(pub PathBuf);

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    let done = tokio::task::spawn_blocking(work).await;
    done.map_err(io::Error::other)?
}

fn ignore_missing(result: io::Result<()>) -> io::Result<()> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}

#[async_trait]
impl Directory for LocalDirectory {
    async fn list(&self) -> io::Result<Vec<(String, u64)>> {
        let directory = self.0.clone();
        blocking(move || {
            let entries = match directory.read_dir() {
                Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
                entries => entries?,
            };
            let mut files = Vec::new();
            for entry in entries {
                let entry = entry?;
                // Follows symbolic links, and skips a file that was just removed.
                let metadata = std::fs::metadata(entry.path()).ok();
                if let (Ok(name), Some(metadata)) = (entry.file_name().into_string(), metadata)
                    && metadata.is_file()
                {
                    files.push((name, metadata.len()));
                }
            }
            Ok(files)
        })
        .await
    }

    async fn read(&self, name: &str, offset: u64, length: u32) -> io::Result<Bytes> {
        let path = self.0.join(name);
        blocking(move || {
            // Opening a FIFO would block, so the length comes first.
            let left = std::fs::metadata(&path)?.len().saturating_sub(offset);
            let mut data = vec![0; left.min(length.into()) as usize];
            if !data.is_empty() {
                File::open(path)?.read_exact_at(&mut data, offset)?;
            }
            Ok(data.into())
        })
        .await
    }

    async fn write(&self, name: &str, mut chunks: mpsc::Receiver<(u64, Bytes)>) -> io::Result<()> {
        let (directory, path) = (self.0.clone(), self.0.join(name));
        blocking(move || {
            let mut builder = DirBuilder::new();
            builder.recursive(true).mode(0o700).create(&directory)?;
            ignore_missing(std::fs::remove_file(&path))?;
            let mut options = File::options();
            let file = options
                .write(true)
                .create_new(true)
                .mode(0o600)
                .open(path)?;
            let mut dirty_bytes = 0;
            while let Some((offset, data)) = chunks.blocking_recv() {
                file.write_all_at(&data, offset)?;
                dirty_bytes += data.len();
                if dirty_bytes >= WRITE_BACK_BYTES {
                    dirty_bytes = 0;
                    // Only a hint: it starts write-back and evicts the pages that are already clean.
                    let _ = posix_fadvise(&file, 0, 0, PosixFadviseAdvice::POSIX_FADV_DONTNEED);
                }
            }
            file.sync_all()?;
            File::open(directory)?.sync_all()
        })
        .await
    }

    async fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let (directory, from, to) = (self.0.clone(), self.0.join(from), self.0.join(to));
        blocking(move || {
            std::fs::rename(from, to)?;
            File::open(directory)?.sync_all()
        })
        .await
    }

    async fn remove(&self, name: &str) -> io::Result<()> {
        let path = self.0.join(name);
        blocking(move || ignore_missing(std::fs::remove_file(path))).await
    }
}
