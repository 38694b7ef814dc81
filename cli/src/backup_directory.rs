//! A local directory of VM backups, and the lock that keeps two commands from changing one VM's backups at once.

use std::fs::{DirBuilder, File, TryLockError};
use std::io::Read;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use vm_backup::{BackupKey, LocalDirectory, Repository};

use crate::client::CliError;

pub(crate) fn open(directory: &Path) -> Repository {
    Repository::new(LocalDirectory(directory.to_owned()))
}

/// Reads a key file.
pub(crate) fn read_key(file: &Path) -> Result<BackupKey, CliError> {
    /// A key in UTF-16, with plenty of white space.
    const BYTES_MAX: u64 = 4 << 10;
    let mut bytes = Vec::new();
    let read = File::open(file).and_then(|it| it.take(BYTES_MAX).read_to_end(&mut bytes));
    // The name is not shown, because a user may have given the key itself.
    read.map_err(|error| CliError::Local(format!("cannot read the key file: {error}")))?;
    let text = user_text::file::decode(&bytes).unwrap_or_default();
    Ok(text.parse::<BackupKey>()?)
}

/// Opens a directory that must exist, so that a typing error does not look like a directory without backups.
pub(crate) fn open_existing(directory: &Path) -> Result<Repository, CliError> {
    let listed = directory.read_dir();
    listed.map_err(|error| {
        CliError::Local(format!("cannot read {}: {error}", directory.display()))
    })?;
    Ok(open(directory))
}

/// The directory of each VM, if `directory` is a volume or a copy of its backups.
pub(crate) fn of_each_vm(directory: &Path) -> Vec<PathBuf> {
    let on_volume = Some(directory.join(".baton-vm-backups")).filter(|it| it.is_dir());
    let entries = on_volume
        .as_deref()
        .unwrap_or(directory)
        .read_dir()
        .into_iter()
        .flatten();
    let paths = entries.flatten().map(|entry| entry.path());
    let mut directories: Vec<PathBuf> = paths.filter(|path| path.read_dir().is_ok()).collect();
    directories.sort();
    directories
}

/// The directory that holds a VM's backups: its own if it has one, or else `directory`.
pub(crate) fn of_vm(directory: &Path, vm: &str) -> PathBuf {
    let mut directories = of_each_vm(directory).into_iter();
    let own = directories.find(|it| it.file_name().is_some_and(|name| name == vm));
    own.unwrap_or_else(|| directory.to_owned())
}

/// Held while a VM's backups are written or pruned. The kernel releases it if the process dies.
pub(crate) struct Lock {
    path: PathBuf,
    _file: File,
}

impl Lock {
    /// Creates the directory if necessary.
    pub(crate) fn take(directory: &Path, vm: &str) -> Result<Lock, CliError> {
        let failed = |error: std::io::Error| {
            CliError::Local(format!("cannot write to {}: {error}", directory.display()))
        };
        let mut builder = DirBuilder::new();
        builder
            .recursive(true)
            .mode(0o700)
            .create(directory)
            .map_err(failed)?;
        let path = directory.join(format!(".{vm}.lock"));
        loop {
            let mut options = File::options();
            let file = options
                .write(true)
                .create(true)
                .truncate(false)
                .mode(0o600)
                .open(&path);
            let file = file.map_err(failed)?;
            match file.try_lock() {
                Ok(()) => {}
                Err(TryLockError::Error(error)) => return Err(failed(error)),
                Err(TryLockError::WouldBlock) => {
                    return Err(CliError::Refused {
                        code: "E-BUSY".into(),
                        message: format!(
                            "another command is changing the backups of {vm} in {}; wait until it has ended",
                            directory.display()
                        ),
                    });
                }
            }
            // The previous holder may have removed the file after it was opened here.
            let inode = file.metadata().map_err(failed)?.ino();
            if path.metadata().is_ok_and(|current| current.ino() == inode) {
                return Ok(Lock { path, _file: file });
            }
        }
    }
}

impl Drop for Lock {
    fn drop(&mut self) {
        let _ = std::fs::remove_file(&self.path);
    }
}
