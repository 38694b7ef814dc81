//! The file system interface of the log store, which a simulated disk can replace.
//!
//! Contents are durable after [`FileAt::sync_data`] (or `sync_all`, if the length matters), and a name after
//! [`Files::sync_dir`] of its directory. After a failed sync, the state of earlier writes is unknown.

use std::fs::File;
use std::io;
use std::os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};

pub(super) trait Files: Clone + Send + Sync + 'static {
    type File: FileAt;
    /// Opens a file that exists, for reading and writing.
    fn open(&self, path: &Path) -> io::Result<Self::File>;
    /// Opens a file for direct I/O. Buffers, offsets and lengths must be block-aligned.
    fn open_direct(&self, path: &Path) -> io::Result<Self::File>;
    /// Creates or truncates a file.
    fn create(&self, path: &Path) -> io::Result<Self::File>;
    fn exists(&self, path: &Path) -> io::Result<bool>;
    /// The paths in a directory.
    fn list(&self, dir: &Path) -> io::Result<Vec<PathBuf>>;
    /// Renames a file, replacing any existing target.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;
    fn remove(&self, path: &Path) -> io::Result<()>;
    /// Creates a directory whose parent exists.
    fn make_dir(&self, path: &Path) -> io::Result<()>;
    /// Makes a directory's names durable.
    fn sync_dir(&self, dir: &Path) -> io::Result<()>;
    /// Drops a file's cached pages, so that reads show the disk's contents.
    fn forget_cached(&self, path: &Path) -> io::Result<()>;

    /// Durably creates a directory and its missing parents.
    fn make_dirs(&self, dir: &Path) -> io::Result<()> {
        let Some(parent) = dir.parent().filter(|parent| *parent != Path::new("")) else {
            return Ok(());
        };
        if !self.exists(dir)? {
            self.make_dirs(parent)?;
            self.make_dir(dir)?;
        }
        // Sync even if the directory existed, because its creator may have died before doing so.
        self.sync_dir(parent)
    }

    /// Writes a whole file so that after any crash either the old or the new one is there.
    fn write_durably(&self, path: &Path, content: &[u8]) -> io::Result<()> {
        let temporary = path.with_extension(TEMPORARY);
        let file = self.create(&temporary)?;
        file.write_all_at(content, 0)?;
        file.sync_all()?;
        self.rename(&temporary, path)?;
        self.sync_dir(path.parent().unwrap_or(Path::new(".")))
    }
}

/// The extension of an incomplete file.
pub(super) const TEMPORARY: &str = "tmp";

/// An open file.
pub(super) trait FileAt: Send + 'static {
    fn length(&self) -> io::Result<u64>;
    fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()>;
    fn write_all_at(&self, content: &[u8], offset: u64) -> io::Result<()>;
    /// Makes what was written durable.
    fn sync_data(&self) -> io::Result<()>;
    /// Makes the data and all metadata durable.
    fn sync_all(&self) -> io::Result<()>;
}

/// The host's file system.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct OsFiles;

impl Files for OsFiles {
    type File = File;

    fn open(&self, path: &Path) -> io::Result<File> {
        File::options().read(true).write(true).open(path)
    }

    fn open_direct(&self, path: &Path) -> io::Result<File> {
        File::options()
            .read(true)
            .write(true)
            .custom_flags(libc::O_DIRECT)
            .open(path)
    }

    fn create(&self, path: &Path) -> io::Result<File> {
        File::create(path)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        path.try_exists()
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<PathBuf>> {
        std::fs::read_dir(dir)?
            .map(|entry| entry.map(|entry| entry.path()))
            .collect()
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        std::fs::rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        std::fs::remove_file(path)
    }

    fn make_dir(&self, path: &Path) -> io::Result<()> {
        // The log holds guests' cloud-init data.
        std::fs::DirBuilder::new().mode(0o700).create(path)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        File::open(dir)?.sync_all()
    }

    fn forget_cached(&self, path: &Path) -> io::Result<()> {
        let file = File::open(path)?;
        // A length of 0 means all of it; dirty pages are written, not dropped.
        posix_fadvise(&file, 0, 0, PosixFadviseAdvice::POSIX_FADV_DONTNEED).map_err(io::Error::from)
    }
}

impl FileAt for File {
    fn length(&self) -> io::Result<u64> {
        self.metadata().map(|metadata| metadata.len())
    }

    fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        FileExt::read_exact_at(self, buffer, offset)
    }

    fn write_all_at(&self, content: &[u8], offset: u64) -> io::Result<()> {
        FileExt::write_all_at(self, content, offset)
    }

    fn sync_data(&self) -> io::Result<()> {
        File::sync_data(self)
    }

    fn sync_all(&self) -> io::Result<()> {
        File::sync_all(self)
    }
}
