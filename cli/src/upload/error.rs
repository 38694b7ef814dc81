//! The errors of preparing a file for an upload.

use std::io;
use std::path::{Path, PathBuf};

use disk_image::{Defect, ImageError};

use crate::client::CliError;

#[derive(Debug, thiserror::Error)]
pub(super) enum OpenError {
    #[error(transparent)]
    Image(#[from] ImageError),
    #[error("cannot decompress {}: {source}; if the file is damaged, copy or download it again", path.display())]
    Decompress { path: PathBuf, source: io::Error },
    #[error("{} expands to more than {limit_gib} GiB; decompress it yourself, and import the result", path.display())]
    Expansion { path: PathBuf, limit_gib: u64 },
    #[error("{} {why}; extract the disk, and import that file", path.display())]
    Zip { path: PathBuf, why: String },
    #[error("{} lacks the changes in the snapshot {snapshot:?} beside it; merge the VM's snapshots or checkpoints, or move that file away if the VM does not use it", path.display())]
    Outdated { path: PathBuf, snapshot: String },
    #[error("the temporary directory {} is full; free some space, or set TMPDIR to a directory with room for the disk's data", std::env::temp_dir().display())]
    ScratchFull,
    #[error("cannot use the temporary directory {}: {}; set TMPDIR to another directory", std::env::temp_dir().display(), .0)]
    Scratch(io::Error),
    #[error("{} must be converted with qemu-img, which cannot be started: {source}; run: apt install qemu-utils, or dnf install qemu-img", path.display())]
    NoQemuImg { path: PathBuf, source: io::Error },
    #[error("qemu-img cannot read {}: {message}", path.display())]
    Convert { path: PathBuf, message: String },
}

impl OpenError {
    pub(super) fn read(path: &Path, source: io::Error) -> OpenError {
        let path = path.to_owned();
        ImageError::Read { path, source }.into()
    }

    pub(super) fn unusable(path: &Path, defect: Defect) -> OpenError {
        let path = path.to_owned();
        ImageError::Unusable { path, defect }.into()
    }

    /// A failure to read a compressed stream.
    pub(super) fn decompress(path: &Path, source: io::Error) -> OpenError {
        match source.kind() {
            io::ErrorKind::UnexpectedEof => OpenError::unusable(path, Defect::Truncated),
            _ => OpenError::Decompress {
                path: path.to_owned(),
                source,
            },
        }
    }

    /// A failure to write a temporary file.
    pub(super) fn scratch(error: io::Error) -> OpenError {
        match error.kind() {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => OpenError::ScratchFull,
            _ => OpenError::Scratch(error),
        }
    }

    /// Replaces the path of a temporary copy with the name that the user knows.
    pub(super) fn renamed(mut self, copy: &Path, name: &Path) -> OpenError {
        let (OpenError::Image(
            ImageError::Read { path, .. }
            | ImageError::NotAFile { path }
            | ImageError::Format { path, .. }
            | ImageError::TooLarge { path, .. }
            | ImageError::Unusable { path, .. },
        )
        | OpenError::Decompress { path, .. }
        | OpenError::Expansion { path, .. }
        | OpenError::Zip { path, .. }
        | OpenError::Outdated { path, .. }
        | OpenError::NoQemuImg { path, .. }
        | OpenError::Convert { path, .. }) = &mut self
        else {
            return self;
        };
        if path == copy {
            name.clone_into(path);
        }
        self
    }
}

impl From<OpenError> for CliError {
    fn from(error: OpenError) -> CliError {
        CliError::local(error)
    }
}
