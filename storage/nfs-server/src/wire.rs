//! The limits and errors that the handshake and the connection share.

use std::time::Duration;

use storage_disk::xdr::XdrError;

/// The time for which a client may stall in the middle of a call, or while reading a reply.
pub(super) const STALL_TIMEOUT: Duration = Duration::from_secs(60);

/// The size of the read buffer, and of a batch of small replies.
pub(super) const GATHER_BYTES: usize = 256 << 10;

/// The reason why the server closes a connection.
#[derive(Debug, thiserror::Error)]
pub(super) enum CloseReason {
    #[error("{0}")]
    Io(#[from] std::io::Error),
    #[error("invalid RPC call: {0}")]
    NoCall(#[from] XdrError),
    #[error("invalid RPC record: too long or too many fragments")]
    NoRecord,
    #[error("a call was not received completely within {STALL_TIMEOUT:?}")]
    Stalled,
    #[error("the client requested TLS and then continued unencrypted")]
    Unencrypted,
    #[error("the TLS handshake failed: {0}")]
    Handshake(std::io::Error),
}
