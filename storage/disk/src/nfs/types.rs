//! The arguments and results of NFSv3 calls: handles, attributes, replies and errors.

use bytes::Bytes;
use nfs3_types::nfs3::{self, Nfs3Option, nfsstat3, sattr3};
use nfs3_types::xdr_codec::{Opaque, Pack, Unpack};

use super::connection::CallError;
use crate::xdr::XdrError;

/// The limit on a READ or WRITE, even if the server accepts more.
pub const TRANSFER_BYTES_MAX: u32 = 1 << 20;

/// The server's identifier for a file: up to 64 opaque bytes.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct FileHandle(pub Bytes);

impl FileHandle {
    pub(super) fn wire(&self) -> nfs3::nfs_fh3 {
        nfs3::nfs_fh3 {
            data: Opaque::owned(self.0.to_vec()),
        }
    }
}

/// A failed NFS call.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NfsError {
    /// The server did not execute the call.
    #[error("{procedure}: the server answered {status}")]
    Status {
        procedure: &'static str,
        status: nfsstat3,
    },
    #[error("{procedure}: {source}")]
    Call {
        procedure: &'static str,
        source: CallError,
    },
    /// The call's outcome is unknown.
    #[error("{procedure}: cannot decode the server's reply: {source}")]
    BadReply {
        procedure: &'static str,
        source: XdrError,
    },
}

impl NfsError {
    /// Returns the server's status, if it replied with one.
    pub fn status(&self) -> Option<nfsstat3> {
        match self {
            NfsError::Status { status, .. } => Some(*status),
            _ => None,
        }
    }

    /// Whether the server may have executed the call, or may yet do so.
    pub fn is_unknown(&self) -> bool {
        match self {
            NfsError::Status { .. } => false,
            NfsError::Call { source, .. } => matches!(source, CallError::Unknown { .. }),
            NfsError::BadReply { .. } => true,
        }
    }
}

/// A file's attributes, as the server reports them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Attributes {
    /// Whether it is a regular file.
    pub is_file: bool,
    pub is_directory: bool,
    /// Permission bits.
    pub mode: u32,
    pub uid: u32,
    pub gid: u32,
    pub size_bytes: u64,
    /// The space allocated on the server.
    pub used_bytes: u64,
}

impl From<nfs3::fattr3> for Attributes {
    fn from(wire: nfs3::fattr3) -> Self {
        Attributes {
            is_file: wire.type_ == nfs3::ftype3::NF3REG,
            is_directory: wire.type_ == nfs3::ftype3::NF3DIR,
            mode: wire.mode & 0o7777,
            uid: wire.uid,
            gid: wire.gid,
            size_bytes: wire.size,
            used_bytes: wire.used,
        }
    }
}

/// Changes to attributes. `None` leaves one unchanged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SetAttributes {
    /// Permission bits.
    pub mode: Option<u32>,
    pub gid: Option<u32>,
    pub size_bytes: Option<u64>,
}

impl SetAttributes {
    pub(super) fn wire(self) -> sattr3 {
        sattr3 {
            mode: option(self.mode),
            gid: option(self.gid),
            size: option(self.size_bytes),
            ..sattr3::default()
        }
    }
}

fn option<T: Pack + Unpack>(value: Option<T>) -> Nfs3Option<T> {
    value.map_or(Nfs3Option::None, Nfs3Option::Some)
}

/// The result of a successful WRITE.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WriteReply {
    /// The bytes accepted, which may be fewer than were sent.
    pub count: u32,
    /// Whether the data is already on stable storage.
    pub committed: bool,
    /// A different value in a later COMMIT means that uncommitted data may have been lost.
    pub verifier: [u8; 8],
}

/// The result of a successful COMMIT.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CommitReply {
    /// Must equal the verifiers of the WRITEs for their data to be durable.
    pub verifier: [u8; 8],
}

/// The result of a successful READ.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReadReply {
    /// At most as many bytes as were requested.
    pub data: Bytes,
    /// Whether the data reaches the end of the file.
    pub eof: bool,
}

/// The size and free space of a file system.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FreeSpace {
    pub size_bytes: u64,
    /// Available to this user.
    pub free_bytes: u64,
}

impl FreeSpace {
    /// Omits the unused space that is reserved for other users, as `df` does in its percentage. Counting it as used would
    /// raise alerts, refuse copies and empty the trash too early.
    pub(crate) fn usable(total_bytes: u64, unused_bytes: u64, available_bytes: u64) -> FreeSpace {
        let reserved_bytes = unused_bytes.saturating_sub(available_bytes);
        FreeSpace {
            size_bytes: total_bytes.saturating_sub(reserved_bytes),
            free_bytes: available_bytes,
        }
    }
}

/// The largest transfers that a server accepts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    pub read_bytes_max: u32,
    pub write_bytes_max: u32,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reserved_space_does_not_count_as_used() {
        for (unused_bytes, size_bytes) in [(20, 250), (230, 40), (0, 250)] {
            let space = FreeSpace::usable(250, unused_bytes, 20);
            assert_eq!((space.size_bytes, space.free_bytes), (size_bytes, 20));
        }
    }
}
