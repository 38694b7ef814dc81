//! Reads single files from VM backups.
//!
//! A guest controls its file systems, so the host never parses them. libguestfs mounts them in a disposable VM without
//! a network, the *appliance*, which reads the backup over NBD and keeps its own writes in a temporary overlay.
//! A checksum covers a whole file, so a session verifies the backup's chain before it starts the appliance.
//!
//! ```text
//!  request ─► session ─► guestfish ─► appliance ── NBD ─► backup_disk ─► the backup's files
//! ```

mod appliance;
mod backup_disk;
mod guestfish;
mod path;
mod sessions;

pub(crate) use appliance::{Entry, File, FileSystem, Host, Kind};
pub(crate) use path::GuestPath;
pub(crate) use sessions::{Session, Sessions, Source};

/// A failure to read files from a backup.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Error {
    #[error("the path must not contain `..` or a null character")]
    Escape,
    #[error("the path has more than {} bytes", path::BYTES_MAX)]
    LongPath,
    #[error("{path} does not exist in {place}")]
    NoFile { path: String, place: String },
    #[error("{path} is not a {expected}")]
    WrongKind {
        path: String,
        expected: &'static str,
    },
    #[error("the backup has no file system {0}")]
    NoFileSystem(String),
    #[error("several file systems match; choose one of {0}")]
    Ambiguous(String),
    #[error(
        "cannot mount {device}, which is damaged, encrypted or of an unsupported format: {reason}"
    )]
    Mount { device: String, reason: String },
    #[error("cannot read {path}, because its file system or the backup is damaged: {reason}")]
    Unreadable { path: String, reason: String },
    #[error("cannot read files from a damaged backup: {0}; use an earlier backup")]
    Damaged(String),
    #[error("cannot verify the backup: {0}")]
    Unverified(String),
    #[error("too many backups are open for browsing on this node; try again in a minute")]
    Busy,
    #[error("the session has ended; open the backup again")]
    NoSession,
    #[error(
        "file-level restore needs guestfish; install libguestfs on the nodes that reach the backups"
    )]
    NotInstalled,
    #[error("the VM that reads the backup failed: {0}")]
    Appliance(String),
}
