//! The errors of volume operations, each with a suggested next step.

use std::io;

use cluster_model::ids::Token;

use super::ImageError;
use crate::device::DeviceError;
use crate::fence::{ClaimError, VerifyError};
use crate::nfs::{MountError, NfsError, Status};
use crate::tls::ClientTlsError;
use crate::volume::{DiskPath, DiskPathError, VolumeUrlError};

/// Why the metadata work on a volume was not done.
#[derive(Debug, thiserror::Error)]
pub enum VolumeError {
    /// The address is malformed.
    #[error(transparent)]
    Url(VolumeUrlError),
    /// The path is malformed.
    #[error(transparent)]
    Path(DiskPathError),
    /// Its TLS is not as its address says, or its authority is none.
    #[error(transparent)]
    Tls(#[from] ClientTlsError),
    /// The request names no cluster.
    #[error("the request has no cluster ID")]
    NoClusterId,
    /// A uid that servers treat specially.
    #[error(
        "uid {uid} cannot own disks, because NFS servers map it to another user; use an ordinary uid"
    )]
    BrokerUid {
        /// As asked for.
        uid: u32,
    },
    /// A token that cannot be.
    #[error("fencing token {token} is out of range (1 to {})", Token::LIMIT - 1)]
    Token {
        /// As asked for.
        token: u32,
    },
    /// The volume cannot be reached or mounted.
    #[error(transparent)]
    Mount(#[from] MountError),
    /// It carries no identity.
    #[error(
        "volume {volume} has no identity file: add it to the cluster first (`clusterctl volume add`)"
    )]
    NotAdopted {
        /// The volume.
        volume: String,
    },
    /// It is another cluster's.
    #[error(
        "volume {volume} belongs to cluster {owner}, not to this one: use another export; if that cluster no longer exists, delete `{}` from the volume",
        crate::volume::IDENTITY_FILE
    )]
    OtherCluster {
        /// The volume.
        volume: String,
        /// Whose it is.
        owner: String,
    },
    /// Its identity file cannot be read.
    #[error(
        "the identity file `{}` of volume {volume} is invalid: {problem}",
        crate::volume::IDENTITY_FILE
    )]
    BadIdentity {
        /// The volume.
        volume: String,
        /// What is wrong.
        problem: String,
    },
    /// It is read-only.
    #[error("cannot {what}: volume {volume} is read-only; export or mount it read-write")]
    ReadOnly {
        /// The volume.
        volume: String,
        /// What was tried.
        what: String,
    },
    /// It is full.
    #[error(
        "cannot {what}: volume {volume} is full; free space on it or raise the quota, then try again"
    )]
    Full {
        /// The volume.
        volume: String,
        /// What was tried.
        what: String,
    },
    /// The broker may not do that there.
    #[error(
        "the server of volume {volume} does not let uid {uid} {what} ({status}): make the exported directory writable for that uid (chown {uid} on the server), and export it without all_squash"
    )]
    Permission {
        /// The volume.
        volume: String,
        /// The broker.
        uid: u32,
        /// What was tried.
        what: String,
        /// The server's answer.
        status: Status,
    },
    /// There is no such file.
    #[error("volume {volume} has no disk `{path}`")]
    NotFound {
        /// The volume.
        volume: String,
        /// The disk.
        path: DiskPath,
    },
    /// There is another file of that name.
    #[error(
        "volume {volume} already has a file `{path}`, and {why}: choose another name, or delete it first"
    )]
    Exists {
        /// The volume.
        volume: String,
        /// The disk.
        path: DiskPath,
        /// Why it is not the one asked for.
        why: &'static str,
    },
    /// What has the name of a disk that is to be deleted is another file.
    #[error("`{path}` was replaced since it was inspected: inspect it again before you delete it")]
    Replaced {
        /// The disk.
        path: DiskPath,
    },
    /// The disk is being created by a request that has not ended.
    #[error("disk `{path}` is already being created: wait for that request, or try again later")]
    Busy {
        /// The disk.
        path: DiskPath,
    },
    /// Tokens only grow.
    #[error(
        "`{path}` has fencing token {present}, which is newer than {offered}: the caller is no longer its owner"
    )]
    NewerToken {
        /// The disk.
        path: DiskPath,
        /// Under which it is.
        present: Token,
        /// Which was presented.
        offered: Token,
    },
    /// A disk of that size cannot be.
    #[error(
        "disk `{path}` cannot have {size_bytes} bytes: the size must be between 1 byte and {} TiB",
        super::DISK_BYTES_MAX >> 40
    )]
    Size {
        /// The disk.
        path: DiskPath,
        /// As asked for.
        size_bytes: u64,
    },
    /// The image cannot be copied in.
    #[error(transparent)]
    Image(#[from] ImageError),
    /// The server restarted while data was being written.
    #[error("cannot {what}: the server of volume {volume} restarted; try again")]
    Restarted {
        /// The volume.
        volume: String,
        /// What was going on.
        what: String,
    },
    /// The claim is not acknowledged, and its token burnt.
    #[error(transparent)]
    Claim(#[from] ClaimError),
    /// A file is not what the takeover needs.
    #[error(transparent)]
    Verify(#[from] VerifyError),
    /// The server answered otherwise.
    #[error("volume {volume}: cannot {what}: {source}{}", nfs_advice(.source))]
    Nfs {
        /// The volume.
        volume: String,
        /// What was tried.
        what: String,
        /// What the server said.
        source: NfsError,
    },
    /// A device cannot be the disk.
    #[error(transparent)]
    Device(DeviceError),
    /// This host's file system answered otherwise.
    #[error(
        "volume {volume}: cannot {what}: {source}{}", io_advice(.source)
    )]
    Io {
        /// The volume.
        volume: String,
        /// What was tried.
        what: String,
        /// What it said.
        source: io::Error,
    },
}

const TOO_LARGE: &str = "; the volume's file system does not support a file this large (ext4: less than 16 TiB), so use a smaller disk or another volume";

fn nfs_advice(error: &NfsError) -> &'static str {
    match error.status() {
        Some(Status::NFS3ERR_FBIG) => TOO_LARGE,
        _ => "",
    }
}

fn io_advice(error: &io::Error) -> &'static str {
    match error.kind() {
        io::ErrorKind::FileTooLarge => TOO_LARGE,
        _ => "; check that the directory exists on this host and that this user can access it",
    }
}

impl VolumeError {
    /// Whether the file system rejects the request itself, such as its size or name, so that a retry cannot succeed.
    pub fn is_unsupported(&self) -> bool {
        use io::ErrorKind::{
            FileTooLarge, InvalidFilename, InvalidInput, IsADirectory, NotADirectory, Unsupported,
        };
        use nfs3_types::nfs3::nfsstat3::{
            NFS3ERR_FBIG, NFS3ERR_INVAL, NFS3ERR_ISDIR, NFS3ERR_NAMETOOLONG, NFS3ERR_NOTDIR,
            NFS3ERR_NOTSUPP,
        };
        match self {
            VolumeError::Nfs { source, .. } => matches!(
                source.status(),
                Some(
                    NFS3ERR_FBIG
                        | NFS3ERR_INVAL
                        | NFS3ERR_ISDIR
                        | NFS3ERR_NAMETOOLONG
                        | NFS3ERR_NOTDIR
                        | NFS3ERR_NOTSUPP
                )
            ),
            VolumeError::Io { source, .. } => matches!(
                source.kind(),
                FileTooLarge
                    | InvalidFilename
                    | InvalidInput
                    | IsADirectory
                    | NotADirectory
                    | Unsupported
            ),
            _ => false,
        }
    }

    /// Whether a claim that failed so would fail under any other token too, until a person acts on that disk. What
    /// ails the volume is not held against the machine: one that is full or read-only is asked again until it is not.
    pub fn is_for_good(&self) -> bool {
        match self {
            VolumeError::Permission { .. }
            | VolumeError::NotFound { .. }
            | VolumeError::BadIdentity { .. }
            | VolumeError::Device(_) => true,
            VolumeError::Claim(ClaimError::Refused { for_good, .. }) => *for_good,
            // Ours by its group, and yet no disk: its mode or its owner was changed.
            VolumeError::Verify(VerifyError::NotOurs { token, gid, .. }) => token.gid() == *gid,
            _ => false,
        }
    }

    /// Whether nobody answered: neither the server nor, of a directory, this host's file system.
    pub fn is_silence(&self) -> bool {
        match self {
            VolumeError::Mount(_) | VolumeError::Io { .. } | VolumeError::Device(_) => true,
            VolumeError::Nfs { source, .. } => source.status().is_none(),
            _ => false,
        }
    }

    /// The error for what an NFS server said to the broker `uid` about `what`.
    pub(super) fn from_nfs(volume: &str, uid: u32, what: &str, source: NfsError) -> VolumeError {
        let (volume, what) = (volume.to_owned(), what.to_owned());
        match source.status() {
            Some(Status::NFS3ERR_ROFS) => VolumeError::ReadOnly { volume, what },
            Some(Status::NFS3ERR_NOSPC | Status::NFS3ERR_DQUOT) => {
                VolumeError::Full { volume, what }
            }
            Some(status @ (Status::NFS3ERR_ACCES | Status::NFS3ERR_PERM)) => {
                VolumeError::Permission {
                    volume,
                    uid,
                    what,
                    status,
                }
            }
            _ => VolumeError::Nfs {
                volume,
                what,
                source,
            },
        }
    }

    /// The error for what this host's file system said about `what`.
    pub(super) fn from_io(volume: &str, what: &str, source: io::Error) -> VolumeError {
        let (volume, what) = (volume.to_owned(), what.to_owned());
        match source.kind() {
            io::ErrorKind::ReadOnlyFilesystem => VolumeError::ReadOnly { volume, what },
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => {
                VolumeError::Full { volume, what }
            }
            _ => VolumeError::Io {
                volume,
                what,
                source,
            },
        }
    }
}
