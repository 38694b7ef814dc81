//! The errors of volume operations, each with a suggested next step.

use std::io;

use cluster_model::ids::Token;

use super::ImageError;
use crate::device::DeviceError;
use crate::fence::{ClaimError, VerifyError};
use crate::lun::wire::Failure;
use crate::nfs::{MountError, NfsError, Status};
use crate::tls::ClientTlsError;
use crate::volume::{DiskPath, DiskPathError, VolumeUrlError};

/// A failed volume operation.
#[derive(Debug, thiserror::Error)]
pub enum VolumeError {
    #[error(transparent)]
    Url(VolumeUrlError),
    #[error(transparent)]
    Path(DiskPathError),
    #[error(transparent)]
    Tls(#[from] ClientTlsError),
    #[error("the request has no cluster ID")]
    NoClusterId,
    #[error(
        "uid {uid} cannot own disks, because NFS servers map it to another user; use an ordinary uid"
    )]
    BrokerUid { uid: u32 },
    #[error("fencing token {token} is out of range (1 to {})", Token::LIMIT - 1)]
    Token { token: u32 },
    #[error(transparent)]
    Mount(#[from] MountError),
    #[error(
        "volume {volume} has no identity file: add it to the cluster first (`clusterctl volume add`)"
    )]
    NotAdopted { volume: String },
    #[error(
        "volume {volume} belongs to cluster {owner}, not to this one: use another export; if that cluster no longer exists, delete `{}` from the volume",
        crate::volume::IDENTITY_FILE
    )]
    OtherCluster { volume: String, owner: String },
    #[error(
        "the identity file `{}` of volume {volume} is invalid: {problem}",
        crate::volume::IDENTITY_FILE
    )]
    BadIdentity { volume: String, problem: String },
    #[error("cannot {what}: volume {volume} is read-only; export or mount it read-write")]
    ReadOnly { volume: String, what: String },
    #[error(
        "cannot {what}: volume {volume} is full; free space on it, grow it or raise the quota, then try again"
    )]
    Full { volume: String, what: String },
    #[error(
        "the server of volume {volume} does not let uid {uid} {what} ({status}): make the exported directory writable for that uid (chown {uid} on the server), and export it without all_squash"
    )]
    Permission {
        volume: String,
        uid: u32,
        what: String,
        status: Status,
    },
    #[error("volume {volume} has no disk `{path}`")]
    NotFound { volume: String, path: DiskPath },
    #[error(
        "volume {volume} already has a file `{path}`, and {why}: choose another name, or delete it first"
    )]
    Exists {
        volume: String,
        path: DiskPath,
        why: &'static str,
    },
    #[error("`{path}` was replaced since it was inspected: inspect it again before you delete it")]
    Replaced { path: DiskPath },
    #[error("disk `{path}` is already being created: wait for that request, or try again later")]
    Busy { path: DiskPath },
    #[error(
        "`{path}` has fencing token {present}, which is newer than {offered}: the caller is no longer its owner"
    )]
    NewerToken {
        path: DiskPath,
        present: Token,
        offered: Token,
    },
    #[error(
        "disk `{path}` cannot have {size_bytes} bytes: the size must be between 1 byte and {} TiB",
        super::DISK_BYTES_MAX >> 40
    )]
    Size { path: DiskPath, size_bytes: u64 },
    #[error(transparent)]
    Image(#[from] ImageError),
    #[error("cannot {what}: the server of volume {volume} restarted; try again")]
    Restarted { volume: String, what: String },
    /// The claim was not acknowledged, so its token is unusable.
    #[error(transparent)]
    Claim(#[from] ClaimError),
    #[error(transparent)]
    Verify(#[from] VerifyError),
    #[error("volume {volume}: cannot {what}: {source}{}", nfs_advice(.source))]
    Nfs {
        volume: String,
        what: String,
        source: NfsError,
    },
    #[error(transparent)]
    Device(DeviceError),
    #[error(
        "volume {volume}: cannot {what}: {source}{}", io_advice(.source)
    )]
    Io {
        volume: String,
        what: String,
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

fn lun_failure(error: &io::Error) -> Option<&Failure> {
    error.get_ref()?.downcast_ref()
}

fn io_advice(error: &io::Error) -> &'static str {
    match error.kind() {
        // These come with their own advice.
        _ if lun_failure(error).is_some() => "",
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

    /// Whether a claim would fail under any token until an administrator repairs the disk. Problems of the whole
    /// volume, such as being full or read-only, are retried instead of being blamed on the VM.
    pub fn is_permanent(&self) -> bool {
        match self {
            VolumeError::Permission { .. }
            | VolumeError::NotFound { .. }
            | VolumeError::BadIdentity { .. }
            | VolumeError::Device(_) => true,
            VolumeError::Io { source, .. } => {
                matches!(
                    lun_failure(source),
                    Some(Failure::Damaged(_) | Failure::Locked(_))
                )
            }
            VolumeError::Claim(ClaimError::Refused { for_good, .. }) => *for_good,
            // The group is correct, so the mode or the owner was changed.
            VolumeError::Verify(VerifyError::NotOurs { token, gid, .. }) => token.gid() == *gid,
            _ => false,
        }
    }

    /// Whether the server, directory or device could not be reached.
    pub fn is_unreachable(&self) -> bool {
        match self {
            VolumeError::Mount(_) | VolumeError::Io { .. } | VolumeError::Device(_) => true,
            VolumeError::Nfs { source, .. } => source.status().is_none(),
            _ => false,
        }
    }

    /// Classifies an NFS error from the operation `what`, which the broker ran as `uid`.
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

    /// Classifies a local file system error from the operation `what`.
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
