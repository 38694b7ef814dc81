//! Reads and writes the records of one connection.

use std::time::Duration;

use storage_disk::nfs::xdr::XdrError;

/// How long the rest of a call may take once it has begun to arrive, and a client to take a reply.
pub(super) const STALL_TIMEOUT: Duration = Duration::from_secs(60);

/// How much is read at once, and how much of small replies is gathered into one system call.
pub(super) const GATHER_BYTES: usize = 256 << 10;

/// Why a connection is not listened to any longer.
#[derive(Debug, thiserror::Error)]
pub(super) enum End {
    #[error("{0}")]
    Io(#[from] std::io::Error),
    #[error("invalid RPC call: {0}")]
    NoCall(#[from] XdrError),
    #[error("invalid RPC record: too long or too many fragments")]
    NoRecord,
    #[error("a call was not received completely within {STALL_TIMEOUT:?}")]
    Stalled,
    #[error("the client requested TLS and then continued unencrypted")]
    InClear,
    #[error("the TLS handshake failed: {0}")]
    Handshake(std::io::Error),
}
